//! Stops fetches that exceed a quota, on the leader. What a peer has fetched is recorded in the pin.

use pinfold_common::model::names::payer;
use pinfold_common::model::pin::known_size;
use pinfold_common::model::requests::Requests;
use pinfold_common::model::reservation::is_for_blocks;
use pinfold_common::size::size_text;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::{AllowanceReply, FetchedCall};
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::{MarkStored, Stored};

use super::charges::freed;
use super::meter::{Meter, STEP_BYTES, UNLIMITED, allowance};
use crate::cluster::{Cluster, Origin, Retry, unreadable};
use crate::coordinator::quotas::{account, limited, outgoing_versions, over_quota_with};
use crate::pinset::names::size_limit;
use crate::pinset::reservations;
use crate::pinset::tally::{Subject, charged_bytes, charges, counted_copies};

/// Restricts an allowance to the size limit of a followed name. Fails if `bytes` exceeds the limit already.
fn within_limit(allowed: AllowanceReply, bytes: u64, limit: u64) -> Result<AllowanceReply> {
    if bytes > limit {
        return Err(Error::new(Code::OverQuota, format!("the content exceeds its limit of {}", size_text(limit))));
    }
    Ok(AllowanceReply { report_at_bytes: allowed.report_at_bytes.min(limit) })
}

/// The fetch may go on while at least one user of the pin can afford it.
pub async fn fetched(cluster: &Cluster, meter: &Meter, report: FetchedCall, origin: Origin) -> Result<AllowanceReply> {
    let as_leader = |term| fetched_as_leader(cluster, meter, term, report.clone());
    cluster.at_leader(origin, &report, Retry::Never, as_leader).await
}

async fn fetched_as_leader(cluster: &Cluster, meter: &Meter, term: u64, report: FetchedCall) -> Result<AllowanceReply> {
    let _turn = cluster.quota_turn.lock().await;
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
        meter.take_kept(&name, growth.saturating_mul(copies));
        let quota = limited(&facts.accounts, &name).and_then(|user| user.quota_bytes).unwrap_or(u64::MAX);
        let charged = charged_bytes(tallies.of(&Subject::User(name.clone())), storing);
        let own_names = || pin.owners.iter().filter(|owner| payer(owner) == name);
        let waiting = cluster.successions.predecessors(pin.cid());
        let predecessors = freed(cluster, waiting, &name, |request| request.is_replaced_by(pin.cid())).await?;
        let outgoing = own_names().flat_map(|owner| outgoing_versions(&facts.names, owner, pin.cid())).collect();
        let versions =
            freed(cluster, outgoing, &name, |request| pin.owners.iter().any(|owner| request.owner.is(owner))).await?;
        let staying = charged.saturating_sub(predecessors.max(versions));
        // Blocks without a pin give way, because they are usually what is fetched.
        let uploads: Vec<_> =
            reservations::of_user(&facts.reservations, &name).filter(|other| !is_for_blocks(other)).collect();
        let reserved = reservations::sum(uploads.iter().copied());
        let used = staying.saturating_sub(pin.size_bytes.saturating_mul(copies)).saturating_add(reserved);
        let needed = bytes.saturating_mul(copies);
        affordable = (quota.saturating_sub(used) / copies).max(affordable);
        match quota.checked_sub(used.saturating_add(needed)) {
            Some(left) => verdict = Some(Ok(allowance(bytes, left, copies))),
            None if verdict.is_none() => verdict = Some(Err(over_quota_with(&name, quota, used, needed, uploads))),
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
