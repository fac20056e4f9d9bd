//! Stops uploads and fetches that exceed a quota, on the leader.
//!
//! What a peer has fetched is recorded in the pin. Running uploads and blocks without a pin are counted in memory, so a
//! new leader forgets the blocks that were stored without a pin, until their upload is continued.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pinfold_common::model::factors::Factors;
use pinfold_common::model::names::{holder, payer};
use pinfold_common::model::pin::known_size;
use pinfold_common::model::request::Request;
use pinfold_common::model::requests::Requests;
use pinfold_common::size::size_text;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::uploaded_call::State;
use pinfold_proto::consensus::{AllowanceReply, FetchedCall, UploadedCall};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::{MarkStored, Stored};
use pinfold_proto::types::Name;

use crate::cluster::{Cluster, Origin, Retry, unreadable};
use crate::coordinator::quotas::{account, freed_bytes, limited, outgoing_of, outgoing_versions, over_quota};
use crate::pinset::names::size_limit;
use crate::pinset::tally::{Subject, charged_bytes, charges, counted_copies};

/// A transfer reports at least this often. Concurrent transfers can exceed a quota by this much each.
const STEP_BYTES: u64 = 8 << 20;
/// An upload that has not reported for this long has probably ended with its gateway.
const SILENCE: Duration = Duration::from_secs(600);
/// How long blocks without a pin are kept.
const LEASE: Duration = Duration::from_secs(3600);
/// How long peers keep an upload that can be continued.
const UNFINISHED: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of the unfinished uploads of a user, and of the attempts of one upload.
const MAX_UNFINISHED: usize = 10_000;
/// Blocks that are stored within this time share one entry.
const GRAIN: Duration = Duration::from_secs(60);

const UNLIMITED: AllowanceReply = AllowanceReply { report_at_bytes: u64::MAX };

#[derive(Default)]
pub struct Meter(Mutex<HashMap<String, Unpinned>>);

/// What one user stores besides pins, counting all copies.
#[derive(Default)]
struct Unpinned {
    /// The running uploads, each with the time of its last report.
    running: HashMap<u64, (Instant, u64)>,
    /// The uploads that can be continued, whether they run or not.
    unfinished: HashMap<u64, Unfinished>,
    /// Blocks without a pin, the oldest first.
    kept: VecDeque<(Instant, u64)>,
}

struct Unfinished {
    reported: Instant,
    /// What each attempt has sent, for one copy.
    sent: HashMap<u64, u64>,
    /// This includes what has been skipped, because the upload keeps it even if its pin is removed.
    charged: u64,
}

impl Unpinned {
    fn bytes(&mut self) -> u64 {
        self.running.retain(|_, (reported, _)| reported.elapsed() < SILENCE);
        self.kept.retain(|(stored, _)| stored.elapsed() < LEASE + GRAIN);
        self.unfinished.retain(|_, upload| upload.reported.elapsed() < UNFINISHED);
        let unfinished = self.unfinished.values().map(|upload| upload.charged);
        self.running.values().chain(&self.kept).map(|(_, bytes)| *bytes).chain(unfinished).fold(0, u64::saturating_add)
    }

    /// Adds the charge that no list of pins shows to the error about a quota.
    fn explain(&self, error: Error) -> Error {
        let unfinished = self.unfinished.values().map(|upload| upload.charged).fold(0, u64::saturating_add);
        let kept = self.kept.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
        let hints = [
            (
                unfinished,
                "belong to unfinished uploads, which count for 24 hours unless the same command finishes them",
            ),
            (kept, "were stored without a pin, and count for an hour"),
        ];
        let mut message = error.message;
        for (bytes, hint) in hints.into_iter().filter(|(bytes, _)| *bytes > 0) {
            message.push_str(&format!("; {} {hint}", size_text(bytes)));
        }
        Error::new(error.code, message)
    }

    fn keep(&mut self, bytes: u64) {
        match self.kept.back_mut().filter(|(stored, _)| stored.elapsed() < GRAIN) {
            Some((_, sum)) => *sum = sum.saturating_add(bytes),
            None => self.kept.push_back((Instant::now(), bytes)),
        }
    }

    /// Blocks are usually stored without a pin in order to pin them later, and must not count twice.
    fn take_kept(&mut self, mut bytes: u64) {
        for (_, kept) in self.kept.iter_mut().rev() {
            let taken = bytes.min(*kept);
            *kept -= taken;
            bytes -= taken;
        }
    }
}

fn allowance(bytes: u64, left: u64, copies: u64) -> AllowanceReply {
    AllowanceReply { report_at_bytes: bytes.saturating_add(STEP_BYTES.min(left / copies)) }
}

/// Restricts an allowance to the size limit of a followed name. Fails if `bytes` exceeds the limit already.
fn within_limit(allowed: AllowanceReply, bytes: u64, limit: u64) -> Result<AllowanceReply> {
    if bytes > limit {
        return Err(Error::new(Code::OverQuota, format!("the content exceeds its limit of {}", size_text(limit))));
    }
    Ok(AllowanceReply { report_at_bytes: allowed.report_at_bytes.min(limit) })
}

/// How much less a user is charged for these pins when the owners leave that satisfy `is_leaving`.
async fn freed(
    cluster: &Cluster,
    cids: Vec<CidBytes>,
    user: &str,
    is_leaving: impl Fn(&Request) -> bool,
) -> Result<u64> {
    if cids.is_empty() {
        return Ok(0);
    }
    let pins = cluster.state.get_many(&cids).await.map_err(unreadable)?;
    let object_users = cluster.state.object_users(pins.values().collect()).await.map_err(unreadable)?;
    let storing = cluster.state.facts().peers.storing().count() as u64;
    let freed = pins.values().map(|pin| freed_bytes(pin, user, &is_leaving, object_users.of(pin), storing));
    Ok(freed.fold(0, u64::saturating_add))
}

/// Fails if the owner of a name cannot afford the version `cid`, which `name` has already. Its pin is admitted as the
/// successor of an older version. That does not hold for a preview, or if the name is to keep more versions.
pub async fn check_version(cluster: &Cluster, name: &Name, cid: &CidBytes) -> Result<()> {
    let facts = cluster.state.facts();
    let Some(quota) = limited(&facts.accounts, &name.owner).and_then(|user| user.quota_bytes) else { return Ok(()) };
    let storing = facts.peers.storing().count() as u64;
    let owner = holder(name).user;
    let freed = freed(cluster, outgoing_of(name, cid), &name.owner, |request| request.owner.is(&owner)).await?;
    let charged = charged_bytes(cluster.state.tallies().of(&Subject::User(name.owner.clone())), storing);

    // A version of unknown size is metered while it is fetched.
    let Some(pin) = cluster.state.get(cid).await.map_err(unreadable)? else { return Ok(()) };
    let copies = Factors::new(name.replication_factor_min, name.replication_factor_max, cluster.config.factors)?.max;
    let object_users = cluster.state.object_users(vec![&pin]).await.map_err(unreadable)?;
    let present = charges(&pin, &Requests::without_labels(&pin), object_users.of(&pin)).remove(&name.owner);
    let present = present.map_or(0, |own| charged_bytes(own.tally(&pin), storing));
    let needed = known_size(&pin).unwrap_or(0).saturating_mul(counted_copies(copies, storing)).max(present);
    let used = charged.saturating_sub(freed).saturating_sub(present);
    if used.saturating_add(needed) > quota {
        return Err(over_quota(&name.owner, quota, used, needed));
    }
    Ok(())
}

impl Meter {
    pub fn unpinned_bytes(&self, user: &str) -> u64 {
        self.0.lock().get_mut(user).map_or(0, Unpinned::bytes)
    }

    /// Reports the progress of an upload to the leader. Fails if its user has exceeded the quota.
    pub async fn uploaded(&self, cluster: &Cluster, report: UploadedCall, origin: Origin) -> Result<AllowanceReply> {
        let as_leader = |_term| async {
            let facts = cluster.state.facts();
            let owner = facts.names.get(&report.name).map(|name| holder(name).user).unwrap_or_default();
            let versions = outgoing_versions(&facts.names, &owner, CidBytes::EMPTY);
            let freed = freed(cluster, versions, &report.user, |request| request.owner.is(&owner)).await?;
            self.uploaded_as_leader(cluster, &report, freed)
        };
        cluster.at_leader(origin, &report, Retry::Never, as_leader).await
    }

    fn uploaded_as_leader(&self, cluster: &Cluster, report: &UploadedCall, freed: u64) -> Result<AllowanceReply> {
        let facts = cluster.state.facts();
        let mut users = self.0.lock();
        let Some(quota) = limited(&facts.accounts, &report.user).and_then(|user| user.quota_bytes) else {
            users.remove(&report.user);
            return Ok(UNLIMITED);
        };
        let unpinned = users.entry(report.user.clone()).or_default();
        unpinned.running.remove(&report.upload);
        let mut sent = unpinned.unfinished.remove(&report.upload).map(|upload| upload.sent).unwrap_or_default();
        if report.state() == State::Ended {
            return Ok(UNLIMITED);
        }

        let storing = facts.peers.storing().count() as u64;
        let copies = counted_copies(report.copies, storing);
        let pinned = charged_bytes(cluster.state.tallies().of(&Subject::User(report.user.clone())), storing);
        let used = pinned.saturating_sub(freed).saturating_add(unpinned.bytes());
        let of_attempt = sent.entry(report.attempt).or_default();
        *of_attempt = report.bytes.max(*of_attempt);
        let needed = sent.values().copied().fold(0, u64::saturating_add).saturating_mul(copies);
        if sent.len().max(unpinned.unfinished.len()) > MAX_UNFINISHED {
            let why = format!(
                "quota exceeded: {} has begun too many uploads in 24 hours without finishing them",
                report.user
            );
            return Err(Error::new(Code::OverQuota, why));
        }

        let charged = needed.max(report.bytes.saturating_add(report.skipped_bytes).saturating_mul(copies));
        let can_continue = report.attempt != 0;
        let unfinished = Unfinished { reported: Instant::now(), sent, charged };
        let Some(left) = quota.checked_sub(used.saturating_add(needed)) else {
            let refusal = unpinned.explain(over_quota(&report.user, quota, used, needed));
            // The peers keep these blocks until the gateway gives the upload up, and reports that.
            if can_continue {
                unpinned.unfinished.insert(report.upload, unfinished);
            }
            return Err(refusal);
        };
        match report.state() {
            State::Kept => unpinned.keep(charged),
            State::Running if can_continue => {
                unpinned.unfinished.insert(report.upload, unfinished);
            }
            State::Running | State::Ended => {
                unpinned.running.insert(report.upload, (Instant::now(), needed));
            }
        }
        Ok(allowance(report.bytes, left, copies))
    }

    /// The fetch may go on while at least one user of the pin can afford it.
    pub async fn fetched(&self, cluster: &Cluster, report: FetchedCall, origin: Origin) -> Result<AllowanceReply> {
        let as_leader = |term| self.fetched_as_leader(cluster, term, report.clone());
        cluster.at_leader(origin, &report, Retry::Never, as_leader).await
    }

    async fn fetched_as_leader(&self, cluster: &Cluster, term: u64, report: FetchedCall) -> Result<AllowanceReply> {
        let state = &cluster.state;
        let pin = state.get(&report.cid).await.map_err(unreadable)?;
        let Some(pin) = pin.filter(|pin| pin.metered && !pin.stored && known_size(pin).is_none()) else {
            return Ok(UNLIMITED);
        };
        let object_users = state.object_users(vec![&pin]).await.map_err(unreadable)?;
        let facts = state.facts();
        let tallies = state.tallies();
        let storing = facts.peers.storing().count() as u64;
        let bytes = report.bytes.max(pin.size_bytes);
        let growth = report.bytes.saturating_sub(pin.size_bytes);

        let size_limit = if pin.objects == 0 { size_limit(&facts.names, &pin.owners) } else { None };
        let mut verdict = None;
        // The largest size that one of the users can afford.
        let mut affordable = 0;
        for (name, charge) in charges(&pin, &Requests::without_labels(&pin), object_users.of(&pin)) {
            if charge.is_only_root {
                continue;
            }
            if account(&facts.accounts, &name).is_none() && size_limit.is_none() {
                let why = format!("quota exceeded: {name} has been removed, and gets no further content");
                verdict.get_or_insert(Err(Error::new(Code::OverQuota, why)));
                continue;
            }
            let copies = counted_copies(charge.copies, storing);
            if let Some(unpinned) = self.0.lock().get_mut(&name) {
                unpinned.take_kept(growth.saturating_mul(copies));
            }
            let quota = limited(&facts.accounts, &name).and_then(|user| user.quota_bytes).unwrap_or(u64::MAX);
            let charged = charged_bytes(tallies.of(&Subject::User(name.clone())), storing);
            let own_names = || pin.owners.iter().filter(|owner| payer(owner) == name);
            let waiting = cluster.successions.predecessors(pin.cid());
            let predecessors = freed(cluster, waiting, &name, |request| request.is_replaced_by(pin.cid())).await?;
            let outgoing = own_names().flat_map(|owner| outgoing_versions(&facts.names, owner, pin.cid())).collect();
            let versions =
                freed(cluster, outgoing, &name, |request| pin.owners.iter().any(|owner| request.owner.is(owner)))
                    .await?;
            let staying = charged.saturating_sub(predecessors.max(versions));
            let used = staying.saturating_sub(pin.size_bytes.saturating_mul(copies));
            let needed = bytes.saturating_mul(copies);
            affordable = (quota.saturating_sub(used) / copies).max(affordable);
            match quota.checked_sub(used.saturating_add(needed)) {
                Some(left) => verdict = Some(Ok(allowance(bytes, left, copies))),
                None if verdict.is_none() => verdict = Some(Err(over_quota(&name, quota, used, needed))),
                None => {}
            }
        }
        let mut verdict = verdict.unwrap_or(Ok(UNLIMITED));
        if let Some(limit) = size_limit {
            verdict = verdict.and_then(|allowed| within_limit(allowed, bytes, limit));
        }

        // What a refused fetch has stored counts too, until its pin is removed. A pin protects no more than that, so it
        // is limited like a transfer.
        let measured = report.complete && verdict.is_ok();
        if measured || growth > 0 {
            let mark = Stored {
                cid: report.cid,
                expected_revision: pin.revision,
                size_bytes: report.bytes.min(affordable.saturating_add(STEP_BYTES)),
                measured,
                unfinished: !measured,
                root_bytes: None,
            };
            cluster.propose(term, Kind::MarkStored(MarkStored { pins: vec![mark] })).await?;
        }
        verdict
    }
}
