//! Decides about the records of uploads without a pin. See docs/reference/quotas.md#uploads-without-a-pin.
//!
//! `covering` finds the records that lie within a DAG, `displacing` gives their space to pins, and `upkeep` ends those
//! whose time is over, whose user is removed, or that a pin has replaced.

mod covering;
mod displacing;
pub mod upkeep;

use std::collections::HashMap;

use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::identity;
use pinfold_common::model::reservation::{MAX_DESCRIPTION_BYTES, UNPINNED_SECONDS, account_of, identify, is_kept};
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::consensus::ended_holds_reply::Ended;
use pinfold_proto::consensus::report_holds_reply::Recorded;
use pinfold_proto::consensus::{
    DecideCall, DecideReply, EndedHoldsReply, HoldOfUpload, KeepUploadCall, ReportHoldsCall, ReportHoldsReply,
    UnpinnedCall, WithinCall, WithinReply, decide_call, decide_reply,
};
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::upload_change::Change;
use pinfold_proto::storage::{ChangeUploads, EndUpload, UploadChange, UploaderPin};
use pinfold_proto::types::{Accounts, Reservation, ReservationsReply, UploadCopy, UploadEnd, UploadPosition};
use prost::Message as _;
use tokio::time::Instant;

pub use self::covering::{SEARCH_TIME, prefer_keepers};
use super::charges::{Books, freed};
use crate::allocation::Allocator;
use crate::cluster::changes::group_by_size;
use crate::cluster::{Cluster, Origin, Retry, unreadable};
use crate::pinset::unpinned::removed_accounts;
use crate::pinset::{privacy, versions};
use crate::space::limits::{account, cancelled_upload};

/// Number of roots of each record in a list for people.
const LISTED_ROOTS: usize = 16;
/// The time of an upload of 0.5.0 is rounded twice.
const TAKEOVER_TOLERANCE_SECONDS: i64 = 2;
/// Approximate maximum size of a page of records.
const PAGE_BYTES: usize = 1 << 20;

pub async fn decide(cluster: &Cluster, allocator: &Allocator, call: DecideCall, origin: Origin) -> Result<DecideReply> {
    use decide_call::Call;

    let what =
        call.call.as_ref().ok_or_else(|| Error::new(Code::Incompatible, "the leader does not know this call"))?;
    // A late repetition could bring back copies that another upload of the same content has replaced.
    let retry = if matches!(what, Call::KeepUpload(_)) { Retry::Never } else { Retry::Always };
    let as_leader = |term| async move {
        let mut reply = None;
        match what {
            Call::KeepUpload(call) => {
                let user = call.record.as_ref().map_or("", |record| &record.owner);
                with_room(cluster, user, || keep(cluster, term, call)).await?;
            }
            Call::ReportHolds(call) => {
                reply = Some(decide_reply::Reply::ReportHolds(report(cluster, term, call).await?))
            }
            Call::EndUploads(call) => {
                let ends = call.ids.iter().map(|id| ending(*id, call.up_to_index, UploadEnd::Cancelled));
                commit(cluster, term, ends.collect(), 0).await?;
            }
            Call::Displace(call) => displacing::displace(cluster, allocator, term, call).await?,
            Call::ReportPrivate(call) => {
                let unlisted = privacy::unlisted_mark(PeerBytes::of(&call.peer_id), call.has_unlisted);
                cluster.propose(term, Kind::Setting(unlisted)).await?;
                cluster.propose(term, Kind::Setting(privacy::mark_of_use())).await?;
            }
        }
        Ok(DecideReply { reply })
    };
    cluster.at_leader(origin, &call, retry, as_leader).await
}

/// Makes a request once more if it has exceeded a quota only because pins have not replaced their uploads yet.
pub async fn with_room<T, F>(cluster: &Cluster, user: &str, request: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let outcome = request().await;
    let is_over_quota = outcome.as_ref().is_err_and(|error| error.code == Code::OverQuota);
    if is_over_quota && find_room(cluster, user, None, Instant::now() + SEARCH_TIME).await {
        return request().await;
    }
    outcome
}

/// Ends the records that pins of this user have replaced, and finds the credit for the pin `cid`. Returns whether a
/// refused request is worth another attempt.
pub async fn find_room(cluster: &Cluster, user: &str, cid: Option<&Cid>, deadline: Instant) -> bool {
    let account = account_of(&cluster.state.facts().accounts, user);
    let sum = || cluster.state.unpinned_sums().of_accounts.get(&account).map(|sum| sum.bytes);
    let before = sum();
    let Some(term) = cluster.leading_term().filter(|_| before.is_some()) else { return false };
    let halfway = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
    let _ = tokio::time::timeout_at(halfway, upkeep::end_pinned_now(cluster, term, account)).await;
    let has_credit = match cid {
        Some(cid) => covering::find_credit(cluster, account, user, cid, deadline).await,
        None => false,
    };
    // The records that pay for a running fetch must end with it, even if they are newer than its pin.
    if let Some(cid) = cid.filter(|_| has_credit).map(CidBytes::from)
        && cluster.state.get(&cid).await.is_ok_and(|pin| pin.is_some_and(|pin| !pin.stored))
    {
        let whole = UploaderPin { account, user: user.to_owned(), cid: cid.into(), ..UploaderPin::default() };
        let _ = commit(cluster, term, vec![Change::AwaitPin(whole)], 0).await;
    }
    has_credit || sum() < before
}

async fn keep(cluster: &Cluster, term: u64, call: &KeepUploadCall) -> Result<()> {
    let mut record = call.record.clone().filter(|record| !record.copies.is_empty());
    let record = record.as_mut().ok_or_else(|| Error::invalid("record: missing"))?;
    record.description.truncate(record.description.floor_char_boundary(MAX_DESCRIPTION_BYTES));
    record.started_seconds = Timestamp::now().seconds;
    if !is_kept(record) {
        record.expire_at_seconds = record.started_seconds + UNPINNED_SECONDS;
    }

    let has_quota = Books::of(cluster, &cluster.state.facts()).charge(&record.owner).quota_bytes.is_some();
    let _turn = if has_quota { Some(cluster.quota_turn.lock().await) } else { None };
    let facts = cluster.state.facts();
    let unfinished = facts.reservations.get(&call.reservation);
    let is_cancelled =
        |upload: &Reservation| upload.cancelled && upload.attempts.iter().any(|one| one.id == call.attempt);
    if unfinished.is_some_and(|upload| is_cancelled(upload))
        || record.account != account_of(&facts.accounts, &record.owner)
    {
        return Err(cancelled_upload());
    }
    let earlier = cluster.state.records([record.id]).await.map_err(unreadable)?.pop().unwrap_or_default();
    if earlier.id != 0 && earlier.key != record.key {
        return Err(Error::rejected("another upload has the same ID"));
    }

    let roots = CidBytes::of_list(&record.roots);
    let pinned = covering::pinned_by(cluster, &record.owner, roots, record.is_single_block).await?;
    let copies = record.copies.len().max(earlier.copies.len()) as u64;
    let needed = record.size_bytes.max(earlier.size_bytes).saturating_mul(copies) - earlier.kept_bytes;
    // Pins that are about to replace the record pay for it, as far as they are charged.
    let is_replaced = has_quota && pinned.len() == roots.len() && !record.has_more_roots;
    let paid = if is_replaced { freed(cluster, pinned.clone(), &record.owner, |_| true).await? } else { 0 };
    let needed = needed.saturating_sub(paid);
    if needed > 0 {
        let books = Books::of(cluster, &facts);
        let mut charge = books.charge(&record.owner);
        charge.uploads.retain(|upload| upload.id != call.reservation);
        charge.room_beside(needed)?;
    }

    let changes = [vec![Change::Keep(record.clone())], awaiting(record.account, &record.owner, pinned)].concat();
    let ends_reservation = unfinished.filter(|upload| !upload.cancelled).map_or(0, |upload| upload.id);
    commit(cluster, term, changes, ends_reservation).await
}

async fn report(cluster: &Cluster, term: u64, call: &ReportHoldsCall) -> Result<ReportHoldsReply> {
    let state = &cluster.state;
    cluster.wait_applied(cluster.raft.read_index_in_term(term).await?).await?;
    let facts = state.facts();
    if facts.peers.member(call.peer_id()).is_none() {
        return Err(Error::rejected("this peer is no member"));
    }
    let mut claimed = call.claimed.clone();
    let ended_earlier = take_over(cluster, call.peer_id(), &mut claimed).await?;
    // 0.5.0 knows only the names of users. The upload of an earlier user stays, but belongs to no account.
    for record in claimed.iter_mut().filter(|record| record.account == 0) {
        let is_own = account(&facts.accounts, &record.owner).is_some_and(|user| {
            identity::belongs_to(user.created, record.started_seconds + TAKEOVER_TOLERANCE_SECONDS)
        });
        let accounts = if is_own { facts.accounts.as_ref() } else { &Accounts::default() };
        identify(record, account_of(accounts, &record.owner));
    }
    let hold_of = |record: &Reservation| HoldOfUpload {
        hold: record.copies.first().map_or(0, |copy| copy.hold),
        upload: record.id,
    };
    let wanted: Vec<HoldOfUpload> = claimed.iter().map(hold_of).chain(call.asked.iter().copied()).collect();

    let known = recorded(cluster, call.peer_id(), &wanted).await?;
    let ended = state.ended_among(call.peer_id(), wanted.iter().map(|one| one.hold)).await.map_err(unreadable)?;
    claimed.retain(|record| {
        let hold = hold_of(record).hold;
        known.iter().all(|known| known.hold != hold)
            && ended.iter().chain(&ended_earlier).all(|ended| ended.hold != hold)
    });
    let mut changes: Vec<Change> =
        call.ended.iter().map(|hold| ending_copy(call.peer_id(), hold, UploadEnd::Reported)).collect();
    for record in claimed {
        changes.push(Change::Adopt(record.clone()));
        if record.account == account_of(&facts.accounts, &record.owner) {
            let roots = CidBytes::of_list(&record.roots);
            let pinned = covering::pinned_by(cluster, &record.owner, roots, record.is_single_block).await?;
            changes.extend(awaiting(record.account, &record.owner, pinned));
        }
    }
    commit(cluster, term, changes, 0).await?;
    Ok(ReportHoldsReply { recorded: recorded(cluster, call.peer_id(), &wanted).await?, ended: ended_earlier })
}

/// Gives `peer` the copies that an earlier peer has left on its disk. Returns the holds that the earlier peer had to end.
async fn take_over(cluster: &Cluster, peer: &PeerBytes, claimed: &mut [Reservation]) -> Result<Vec<Ended>> {
    let mut ended = Vec::new();
    for record in claimed {
        let Some(copy) = record.copies.first_mut() else { continue };
        if copy.peer_id() != peer {
            ended.extend(cluster.state.ended_among(copy.peer_id(), [copy.hold]).await.map_err(unreadable)?);
            copy.peer_id = peer.to_vec();
        }
    }
    Ok(ended)
}

/// Returns those of the holds that their records list.
async fn recorded(cluster: &Cluster, peer: &PeerBytes, holds: &[HoldOfUpload]) -> Result<Vec<Recorded>> {
    let records = cluster.state.records(holds.iter().map(|hold| hold.upload)).await.map_err(unreadable)?;
    let records: HashMap<u64, Reservation> = records.into_iter().map(|record| (record.id, record)).collect();
    let find = |HoldOfUpload { hold, upload }: &HoldOfUpload| {
        let Reservation { expire_at_seconds, account, copies, .. } = records.get(upload)?;
        let is_listed = copies.iter().any(|copy| copy.peer_id() == peer && copy.hold == *hold);
        is_listed.then_some(Recorded { hold: *hold, expire_at_seconds: *expire_at_seconds, account: *account })
    };
    Ok(holds.iter().filter_map(find).collect())
}

/// Returns the record that it has cancelled. With `user`, it must belong to this user.
pub async fn cancel(cluster: &Cluster, term: u64, id: u64, user: Option<&str>) -> Result<Option<Reservation>> {
    let account = user.map(|user| account_of(&cluster.state.facts().accounts, user));
    let record = cluster.state.records([id]).await.map_err(unreadable)?.pop();
    let Some(record) = record.filter(|record| account.is_none_or(|own| own == record.account)) else { return Ok(None) };
    commit(cluster, term, vec![ending(id, 0, UploadEnd::Cancelled)], 0).await?;
    Ok(Some(record))
}

/// Makes these pins replace the records of their own roots.
fn awaiting(account: u64, user: &str, pins: Vec<CidBytes>) -> Vec<Change> {
    let change = |cid: CidBytes| {
        Change::AwaitPin(UploaderPin { account, user: user.to_owned(), cid: cid.into(), index: 0, only_root: true })
    };
    pins.into_iter().map(change).collect()
}

fn ending(id: u64, up_to_index: u64, reason: UploadEnd) -> Change {
    Change::End(EndUpload { id, up_to_index, copy: None, reason: reason.into() })
}

fn ending_copy(peer: &PeerBytes, hold: &HoldOfUpload, reason: UploadEnd) -> Change {
    let copy = UploadCopy { peer_id: peer.to_vec(), hold: hold.hold, parts: Vec::new() };
    Change::End(EndUpload { id: hold.upload, up_to_index: 0, copy: Some(copy), reason: reason.into() })
}

async fn commit(cluster: &Cluster, term: u64, changes: Vec<Change>, ends_reservation: u64) -> Result<()> {
    let changes = changes.into_iter().map(|change| UploadChange { change: Some(change) });
    for changes in group_by_size(changes.map(|change| (change.encoded_len(), change))) {
        if !changes.is_empty() {
            let (index, _) =
                cluster.propose(term, Kind::ChangeUploads(ChangeUploads { changes, ends_reservation })).await?;
            cluster.wait_applied(index).await.map_err(|error| Error::outcome_unknown(error.message))?;
        }
    }
    Ok(())
}

pub async fn list(cluster: &Cluster, call: UnpinnedCall) -> Result<ReservationsReply> {
    cluster.wait_applied(cluster.read_index(Origin::Own).await?).await?;
    let facts = cluster.state.facts();
    let account = call.user.as_deref().map(|user| account_of(&facts.accounts, user));
    let removed = removed_accounts(&facts.settings);
    let mut reply = ReservationsReply::default();
    let mut bytes = 0;
    for mut record in cluster.state.records_after(account, call.after).await.map_err(unreadable)? {
        reply.next = Some(UploadPosition { started_seconds: record.started_seconds, id: record.id });
        if !call.with_departed {
            record.departed.clear();
        }
        if call.peer_id.is_empty() {
            record.has_more_roots |= record.roots.len() > LISTED_ROOTS;
            record.roots.truncate(LISTED_ROOTS);
            record.copies.iter_mut().for_each(|copy| copy.parts.clear());
        } else {
            record.copies.retain(|copy| copy.peer_id == call.peer_id);
        }
        let has_copies = !record.copies.is_empty() || !record.departed.is_empty();
        if has_copies && !removed.contains(&record.account) {
            bytes += record.encoded_len();
            reply.reservations.push(record);
        }
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    Ok(reply)
}

pub async fn within(cluster: &Cluster, call: WithinCall) -> Result<WithinReply> {
    let root = cid_from_bytes(&call.cid)?;
    let index = cluster.read_index(Origin::Own).await?;
    cluster.wait_applied(index).await?;
    let account = call.user.as_deref().map(|user| account_of(&cluster.state.facts().accounts, user));
    if !cluster.state.unpinned_sums().has_records(account) {
        return Ok(WithinReply { index, ..WithinReply::default() });
    }
    let search = covering::Search { dags: vec![(root, index)], account, ..covering::Search::default() };
    let covering::Found { records, has_root, is_cut, .. } = search.run(cluster, Instant::now() + SEARCH_TIME).await?;
    Ok(WithinReply { ids: records.into_iter().map(|(id, _)| id).collect(), index, has_root, is_cut })
}

pub async fn ended_holds(cluster: &Cluster) -> Result<EndedHoldsReply> {
    let facts = cluster.state.facts();
    let has_records =
        facts.has_admitted(cluster.node_id) && versions::all_have(&facts.peers, versions::UNPINNED_UPLOADS);
    let holds = cluster.state.ended_holds(&cluster.own_bytes).await.map_err(unreadable)?;
    Ok(EndedHoldsReply { holds, has_records, withdrawn_at: cluster.state.unpinned_sums().withdrawn_at })
}
