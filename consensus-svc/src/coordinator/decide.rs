//! Processes batches of requests on the leader: reads the existing pins, checks the rules, asks for allocations once,
//! and proposes the changes. If a pin has changed before its proposal is applied, the result is *stale*, and the leader
//! tries again.
//!
//! A new leader processes requests only after it has applied the first log entry of its term. Every proposal contains
//! this term, and fails if another leader has taken over.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use pinfold_common::model::names::payer;
use pinfold_common::model::pin::PinRequest;
use pinfold_common::model::requests::Requests;
use pinfold_common::model::reservation::PIN_OF_LINK_REMOVED;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::UnpinCall;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::{monitor, storage, types};
use prost::Message as _;
use tokio::time::Instant;

use super::batch::{Item, MAX_ATTEMPTS, OpenJob, Retries, finish, settle};
use super::proposal::{self, Proposal, Rows};
use super::quotas::Ledger;
use super::repetitions::Repetitions;
use super::rules::{self, RuleContext};
use super::{Draft, Job, Work, propose};
use crate::allocation::{Allocator, shortage};
use crate::cluster::{Cluster, unreadable};
use crate::coordinator::object_users;
use crate::pinset::{self, owners};
use crate::space::charges::Books;
use crate::space::{limits, unpinned};
use crate::store::{self, Facts, ObjectUsers};

/// Maximum total size of the pins in the answer to one job, so that the answer fits in a message.
const MAX_ANSWER_BYTES: usize = 6 << 20;
/// If the stored results of a request key are larger than this, the key cannot be used to remove further pins above
/// [`SMALL_PIN_BYTES`], because every command with the key reads and writes all its results.
const MAX_KEY_BYTES: u64 = 1 << 20;
/// [`MAX_KEY_BYTES`] does not apply to pins up to this size. They take little space, because the number of results per
/// key is limited.
const SMALL_PIN_BYTES: usize = 1 << 10;

/// Processes requests while this peer leads.
pub(super) struct Decider {
    cluster: Arc<Cluster>,
    allocator: Arc<Allocator>,
    /// Whether nearly all pins of the last batch were new. If so, the next batch starts with [`ReadScope::AssumeNew`].
    expect_new_items: AtomicBool,
    repetitions: Mutex<Repetitions>,
}

impl Decider {
    pub fn new(cluster: Arc<Cluster>, allocator: Arc<Allocator>) -> Decider {
        Decider { cluster, allocator, expect_new_items: AtomicBool::new(true), repetitions: Mutex::default() }
    }

    /// Fails if a request may not take back what it names. Returns the change if that gives a pin its earlier state.
    fn check_taking_back(&self, work: &Work, rows: Rows, facts: &Facts) -> Result<Option<Proposal>> {
        let Work::Unpin(call) = work else { return Ok(None) };
        let Some(pin) = rows.pins.get(call.cid()).filter(|_| call.takes_back_revision != 0) else { return Ok(None) };
        let repetitions = self.repetitions.lock();
        if !call.restores_earlier {
            return repetitions.check_may_take_back(pin, call.takes_back_revision).map(|()| None);
        }
        let earlier = repetitions.before_change(pin, call.takes_back_revision)?;
        Ok(Some(Proposal::Put(Box::new(Draft::reverting(pin.clone(), &earlier, &facts.peers)))))
    }

    /// Processes the jobs and answers them. Returns unfinished jobs, so that the next leader can process them. Retrying
    /// them is safe, because they wrote nothing or have a request key.
    pub async fn batch(&self, term: u64, jobs: Vec<Job>, retries: &mut Retries) -> Vec<Job> {
        let started = Instant::now();
        self.repetitions.lock().prepare(term, self.cluster.state.applied_index());
        let mut open: Vec<OpenJob> = jobs.into_iter().map(OpenJob::new).collect();
        let mut undecided: Vec<Item> = (0..)
            .zip(&open)
            .flat_map(|(job, open)| open.job.open_items().into_iter().map(move |offset| Item { job, offset }))
            .collect();
        metrics::histogram!("pinfold_consensus_batch_items").record(undecided.len() as f64);
        for attempt in 1.. {
            let is_last = attempt == MAX_ATTEMPTS;
            // Recompute the size of each answer, because it includes operations of the previous attempt that are now
            // tried again.
            open.iter_mut().for_each(OpenJob::count_answer);
            undecided = match self.attempt_items(term, &mut open, undecided, attempt).await {
                Ok(stale) => stale,
                Err((error, items)) => {
                    items.iter().for_each(|item| settle(&mut open, item, 0, Err(error.clone())));
                    Vec::new()
                }
            };
            if undecided.is_empty() || is_last {
                break;
            }
        }
        metrics::histogram!("pinfold_consensus_batch_seconds").record(started.elapsed().as_secs_f64());
        finish(open, retries).await
    }

    /// Tries once to commit the operations, and returns those that must be tried again. On failure, returns the error
    /// and the operations that were not proposed.
    async fn attempt_items(
        &self,
        term: u64,
        open: &mut [OpenJob],
        items: Vec<Item>,
        attempt: usize,
    ) -> Result<Vec<Item>, (Error, Vec<Item>)> {
        let facts = self.cluster.state.facts();

        let is_limited = |item: &Item| {
            let requester = open[item.job].job.work.requester(item.offset);
            requester.is_some_and(|requester| limits::limited(&facts.accounts, payer(&requester.user)).is_some())
        };
        let quota_turn = if items.iter().any(is_limited) { Some(self.cluster.quota_turn.lock().await) } else { None };
        // The reservations may have changed while the batch has waited for its turn.
        let facts = self.cluster.state.facts();
        let now = Timestamp::now();
        let read_index = self.cluster.state.applied_index();
        let count = items.len();
        // Saved objects keep their IDs only in their order, so none of them may be put off to a second attempt.
        let saved_objects = saved_objects(open, &items);
        let assumes_new = attempt == 1
            && quota_turn.is_none()
            && saved_objects.is_empty()
            && !open.iter().any(|open| open.job.is_indivisible)
            && self.expect_new_items.load(Ordering::Relaxed);
        let scope = if assumes_new { ReadScope::AssumeNew } else { ReadScope::All };
        let mut cids = cids(open, &items, scope);
        if quota_turn.is_some() {
            cids.extend(outgoing_versions(open, &items, &facts));
        }
        let existing = match self.read_pins(&cids).await {
            Ok(pins) => pins,
            Err(error) => return Err((unreadable(error), items)),
        };
        // Read the objects after the pins. If an object changes in between, its pin gets a new revision, and the result
        // is stale.
        let objects = match self.cluster.state.objects_by_id(&named_objects(open, &items)).await {
            Ok(objects) => objects,
            Err(error) => return Err((unreadable(error), items)),
        };
        let restored = match self.cluster.state.restored_objects(&saved_objects).await {
            Ok(ids) => ids,
            Err(error) => return Err((unreadable(error), items)),
        };
        let object_users = match quota_turn {
            Some(_) => match self.cluster.state.object_users(existing.values().map(Arc::as_ref).collect()).await {
                Ok(users) => users,
                Err(error) => return Err((unreadable(error), items)),
            },
            None => ObjectUsers::default(),
        };
        let other_labels = match self.read_other_labels(&objects, &existing).await {
            Ok(labels) => labels,
            Err(error) => return Err((unreadable(error), items)),
        };
        let rows = Rows {
            pins: &existing,
            objects: &objects,
            restored: &restored,
            object_users: &object_users,
            other_labels: &other_labels,
        };
        let books = Books::of(&self.cluster, &facts);
        let mut ledger = Ledger { books: &books, credits: &self.cluster.credits, added: Default::default() };

        let mut to_read = Vec::new();
        // The results of operations that need no log entry.
        let mut results: Vec<(Item, Result<types::Pin>)> = Vec::new();
        let mut proposals: Vec<(Item, Proposal)> = Vec::with_capacity(count);
        for item in items {
            if let Some(refusal) = refusal_of_whole(open, &results, &item) {
                results.push((item, Err(refusal)));
                continue;
            }
            let job = &open[item.job].job;
            let checked = match &job.work {
                Work::Pin(requests) => check_link(&self.cluster, &requests[item.offset], rows, now).await,
                Work::Unpin(call) => check_key(&self.cluster, job, call, rows, now).await,
            };
            let checked = checked.and_then(|()| self.check_taking_back(&job.work, rows, &facts));
            let context = RuleContext { defaults: self.cluster.config.factors, now, peers: &facts.peers };
            let proposal = checked
                .transpose()
                .unwrap_or_else(|| proposal::of(&job.work, item.offset, rows, &facts, &mut ledger, context));
            match proposal {
                Ok(Proposal::Put(draft)) => {
                    std::iter::once(&draft.pin)
                        .chain(&draft.predecessor)
                        .for_each(|pin| self.cluster.successions.note_all(pin));
                    let job = &mut open[item.job];
                    job.answer_bytes += draft.pin.encoded_len();
                    if job.answer_bytes > MAX_ANSWER_BYTES {
                        let error = "the answer to this batch would be too large: use smaller batches";
                        settle(open, &item, read_index, Err(Error::new(Code::Exhausted, error)));
                    } else {
                        proposals.push((item, Proposal::Put(draft)));
                    }
                }
                Ok(proposal) => proposals.push((item, proposal)),
                Err(_) if scope == ReadScope::AssumeNew => to_read.push(item),
                Err(error) => {
                    let first = first_result(&self.cluster, &open[item.job].job, item.offset, now).await;
                    results.push((item, first.unwrap_or(Err(error))));
                }
            }
        }
        let origin = if attempt == 1 { AllocationOrigin::Prefetched } else { AllocationOrigin::Monitor };
        let proposals = match self.allocate_drafts(open, proposals, scope, origin, &mut to_read).await {
            Ok(proposals) => proposals,
            Err((_, items)) if scope == ReadScope::AssumeNew => {
                to_read.extend(items);
                Vec::new()
            }
            Err((error, mut items)) => {
                items.extend(results.into_iter().map(|(item, _)| item));
                return Err((error, items));
            }
        };
        let mut changed = Vec::with_capacity(proposals.len());
        for (item, proposal) in proposals {
            if let Some(refusal) = refusal_of_whole(open, &results, &item) {
                results.push((item, Err(refusal)));
                continue;
            }
            match &proposal {
                Proposal::Put(draft) => match draft.unchanged() {
                    Some(existing) => {
                        self.repetitions.lock().note(existing);
                        results.push((item, Ok(existing.as_ref().clone())));
                    }
                    None => {
                        self.repetitions.lock().note_change(draft);
                        changed.push((item, proposal));
                    }
                },
                Proposal::Unpin { .. } => changed.push((item, proposal)),
            }
        }
        // These results are correct only if this peer still led when it read the pins. Confirm that with a majority,
        // because another peer may have become the leader a moment ago.
        let confirming = async {
            if results.is_empty() { Ok(read_index) } else { self.cluster.raft.read_index_in_term(term).await }
        };
        let proposing = propose::propose(&self.cluster, term, open, changed, attempt == MAX_ATTEMPTS);
        let (mut undecided, confirmed) = tokio::join!(proposing, confirming);
        for (item, result) in results {
            match &confirmed {
                Ok(index) => settle(open, &item, *index, result),
                Err(error) => open[item.job].fail_proposal(item.offset, error),
            }
        }
        undecided.append(&mut to_read);
        // If fewer than one in eight pins of this batch existed already, the pins of the next batch are probably new,
        // too.
        let known = match scope {
            ReadScope::AssumeNew => undecided.len(),
            ReadScope::All => existing.len(),
        };
        self.expect_new_items.store(known * 8 < count, Ordering::Relaxed);
        Ok(undecided)
    }

    /// Returns the pins with the users of their objects, even if these are not stored with them yet.
    async fn read_pins(&self, cids: &[CidBytes]) -> store::Result<HashMap<CidBytes, Arc<types::Pin>>> {
        let mut pins = HashMap::new();
        for (cid, pin) in self.cluster.state.get_many(cids).await? {
            let attributed = object_users::attributed(&self.cluster, &pin).await?;
            pins.insert(cid, Arc::new(attributed.unwrap_or(pin)));
        }
        Ok(pins)
    }

    /// See [`Rows::other_labels`].
    async fn read_other_labels(
        &self,
        removed: &HashMap<i64, types::PinObject>,
        pins: &HashMap<CidBytes, Arc<types::Pin>>,
    ) -> store::Result<HashMap<i64, types::Labels>> {
        let mut labels = HashMap::new();
        for object in removed.values().filter(|object| pins.get(object.cid()).is_some_and(|pin| pin.objects > 1)) {
            let others = self.cluster.state.objects_beside(object).await?;
            labels.extend(owners::labels_of_objects(others).map(|found| (object.id, found)));
        }
        Ok(labels)
    }

    /// Requests all missing allocations in one call. An operation fails if there are not enough peers for its pin.
    /// Operations that skipped the look-up of their pin go to `to_read` instead, because the pin may already have
    /// holders.
    async fn allocate_drafts(
        &self,
        open: &mut [OpenJob],
        proposals: Vec<(Item, Proposal)>,
        scope: ReadScope,
        origin: AllocationOrigin,
        to_read: &mut Vec<Item>,
    ) -> Result<Vec<(Item, Proposal)>, (Error, Vec<Item>)> {
        let mut wanted: Vec<monitor::Item> = Vec::new();
        for (item, proposal) in &proposals {
            let Proposal::Put(draft) = proposal else { continue };
            let Some(mut question) = draft.allocate.clone() else { continue };
            let user = payer(owners::name_of(open[item.job].job.work.requester(item.offset)));
            let has_named_peers = !question.priority.is_empty();
            unpinned::prefer_keepers(&self.cluster, user, &mut question).await;
            if !has_named_peers {
                draft.give_way_to_preferred(&mut question);
            }
            wanted.push(question);
        }
        if wanted.is_empty() {
            return Ok(proposals);
        }
        let answers = match origin {
            AllocationOrigin::Prefetched => self.allocator.choose_fast(wanted).await,
            AllocationOrigin::Monitor => self.allocator.choose(wanted).await,
        };
        let mut answers = match answers {
            Ok(results) => results.into_iter(),
            Err(error) => {
                // Fail the whole batch, even operations that need no allocation. Clients can retry all of them.
                return Err((error, proposals.into_iter().map(|(item, _)| item).collect()));
            }
        };
        let mut allocated = Vec::with_capacity(proposals.len());
        for (item, proposal) in proposals {
            match proposal {
                Proposal::Put(mut draft) if draft.allocate.is_some() => {
                    match answers.next().and_then(|result| result.result) {
                        Some(monitor::result::Result::Peers(peers)) if !peers.peers.is_empty() => {
                            draft.set_allocations(PeerBytes::from_list(peers.peers));
                            allocated.push((item, Proposal::Put(draft)));
                        }
                        Some(monitor::result::Result::TooFew(_)) if scope == ReadScope::AssumeNew => to_read.push(item),
                        Some(monitor::result::Result::TooFew(too_few)) => {
                            let facts = self.cluster.state.facts();
                            if draft.use_fallback(&facts.peers) {
                                allocated.push((item, Proposal::Put(draft)));
                                continue;
                            }
                            let unsuitable =
                                shortage::unsuitable(&too_few.unsuitable, &facts.peers, shortage::MAX_LOGGED_NAMES);
                            tracing::warn!(unsuitable, "there are not enough peers for a pin");
                            settle(open, &item, 0, Err(shortage::error(&too_few, &facts.peers)));
                        }
                        Some(monitor::result::Result::Peers(_)) | None => {
                            settle(open, &item, 0, Err(Error::internal("the monitor chose no peers")));
                        }
                    }
                }
                Proposal::Put(_) | Proposal::Unpin { .. } => allocated.push((item, proposal)),
            }
        }
        Ok(allocated)
    }
}

/// Which existing pins the leader reads before it decides about a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadScope {
    /// Assumes that the CIDs to pin are not pinned yet, and does not look them up. If one is pinned, the result is
    /// stale, and the next attempt uses [`ReadScope::All`]. In batches, this allows 30% to 50% more new pins per
    /// second.
    AssumeNew,
    All,
}

/// The error of another operation, if `item` belongs to an indivisible job. `results` have not been recorded yet.
fn refusal_of_whole(open: &[OpenJob], results: &[(Item, Result<types::Pin>)], item: &Item) -> Option<Error> {
    let job = &open[item.job].job;
    if !job.is_indivisible {
        return None;
    }
    let unrecorded = results.iter().filter(|(other, _)| other.job == item.job).map(|(_, result)| result);
    job.results().chain(unrecorded).find_map(|result| result.as_ref().err()).cloned()
}

/// The CIDs to read for these operations.
fn cids(open: &[OpenJob], items: &[Item], scope: ReadScope) -> Vec<CidBytes> {
    let mut cids = Vec::with_capacity(items.len());
    for item in items {
        match &open[item.job].job.work {
            Work::Pin(requests) => {
                let request = &requests[item.offset];
                if scope == ReadScope::All {
                    cids.push(request.cid.into());
                }
                cids.extend(rules::other_cids(request));
            }
            Work::Unpin(call) => cids.push(call.cid().clone()),
        }
    }
    cids
}

/// The versions of names that these operations will replace.
fn outgoing_versions(open: &[OpenJob], items: &[Item], facts: &Facts) -> Vec<CidBytes> {
    let requests = items.iter().filter_map(|item| match &open[item.job].job.work {
        Work::Pin(requests) => Some(&requests[item.offset]),
        Work::Unpin(_) => None,
    });
    let outgoing = |request: &PinRequest| {
        limits::outgoing_versions(&facts.names, owners::name_of(request.requester.as_ref()), &request.cid.into())
    };
    requests.flat_map(outgoing).collect()
}

/// IDs of the pin objects that these operations remove or restore.
fn named_objects(open: &[OpenJob], items: &[Item]) -> Vec<i64> {
    let named = items.iter().map(|item| match &open[item.job].job.work {
        Work::Pin(requests) => requests[item.offset].object.as_ref().map_or(0, |object| object.replaced_id),
        Work::Unpin(call) => call.object,
    });
    named.filter(|id| *id != 0).collect()
}

/// The objects from a backup that these operations bring back, each with the number of its twins.
fn saved_objects(open: &[OpenJob], items: &[Item]) -> Vec<(types::PinObject, u32)> {
    let saved = items.iter().filter_map(|item| match &open[item.job].job.work {
        Work::Pin(requests) => {
            let object = requests[item.offset].object.as_ref()?;
            Some((object.saved.clone()?, object.twins))
        }
        Work::Unpin(_) => None,
    });
    saved.collect()
}

/// An upload link creates its pin once. A repeated upload may bring the content back, but not the pin.
async fn check_link(cluster: &Cluster, request: &PinRequest, rows: Rows<'_>, now: Timestamp) -> Result<()> {
    let Some(link) = request.upload.as_ref().and_then(|upload| upload.link.as_ref()) else { return Ok(()) };
    let requests = rows.pins.get(&request.cid.into()).map(|pin| Requests::of(pin)).unwrap_or_default();
    if rules::request_of_uploader(request, &requests, now).is_some() {
        return Ok(());
    }
    if cluster.state.link(&link.id, link.expire_at_seconds).await.map_err(unreadable)?.is_pinned {
        return Err(Error::rejected(PIN_OF_LINK_REMOVED));
    }
    Ok(())
}

/// Fails if a large pin is to be removed with a key whose stored results are too large already. The removed pin would
/// become one of these results.
async fn check_key(cluster: &Cluster, job: &Job, call: &UnpinCall, rows: Rows<'_>, now: Timestamp) -> Result<()> {
    let is_large = rows.pins.get(call.cid()).is_some_and(|pin| pin.encoded_len() > SMALL_PIN_BYTES);
    if job.key.is_empty() || !is_large {
        return Ok(());
    }
    match cluster.state.outcome_size(&job.stored_key()).await.map_err(unreadable)? {
        Some((size_bytes, at_seconds)) if size_bytes > MAX_KEY_BYTES && is_valid(at_seconds, now) => {
            Err(Error::invalid("request_key: already used to remove many large pins; use a new key for each request"))
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether a request key is still valid, given the time of its last use.
fn is_valid(at_seconds: i64, now: Timestamp) -> bool {
    (now.seconds - at_seconds).abs() <= pinset::KEY_LIFE_SECONDS
}

/// Returns the result of an earlier request with the same key, if there was one. Call this when the rules reject a
/// request, because the request may be a retry. For example, unpinning a CID is rejected if the first attempt has
/// already removed the pin.
async fn first_result(cluster: &Cluster, job: &Job, offset: usize, now: Timestamp) -> Option<Result<types::Pin>> {
    if job.key.is_empty() {
        return None;
    }
    let stored = match cluster.state.outcome_of(&job.stored_key()).await {
        Ok(stored) => stored?,
        Err(error) => return Some(Err(Error::internal(format!("look up a request key: {error}")))),
    };
    if !is_valid(stored.at_seconds, now) {
        return None;
    }
    let cid = match &job.work {
        Work::Pin(requests) => requests[offset].cid.to_bytes(),
        Work::Unpin(call) => call.cid.clone(),
    };
    // A key for removing a pin object has only one result. Do not compare its CID, because the request may lack the
    // CID.
    let removes_object = job.work.removed_object().is_some();
    let item = stored.items?.items.into_iter().find(|item| removes_object || item.cid == cid)?;
    match item.result? {
        storage::item_outcome::Result::Removed(pin) => Some(Ok(pin)),
        storage::item_outcome::Result::Written(revision) => {
            let found = cluster.state.get(&item.cid).await.ok()?;
            let existing_pin = match found {
                Some(pin) => pin,
                // When this object was removed, other objects still needed the pin. By now, the pin has been removed too.
                None if removes_object => types::Pin { cid: item.cid, ..types::Pin::default() },
                None => return None,
            };
            let is_final = match &job.work {
                // If others still need the pin, unpinning does not remove it, but writes a new version.
                Work::Unpin(_) => true,
                Work::Pin(requests) => requests[offset].object.is_some() || existing_pin.revision == revision,
            };
            is_final.then_some(Ok(types::Pin { revision, ..existing_pin }))
        }
        storage::item_outcome::Result::Absent(_) | storage::item_outcome::Result::Stale(_) => None,
    }
}

/// Where allocations come from.
#[derive(Clone, Copy)]
enum AllocationOrigin {
    /// Use prefetched allocations. If there are too few, ask the monitor.
    Prefetched,
    /// Ask the monitor. Needed after a stale result, because prefetched allocations may be out of date.
    Monitor,
}
