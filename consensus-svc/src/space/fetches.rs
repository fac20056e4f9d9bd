//! Stops fetches that exceed a quota, on the leader. What a peer has fetched is recorded in the pin.

use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::names::payer;
use pinfold_common::model::pin::known_size;
use pinfold_common::model::requests::Requests;
use pinfold_common::size::size_text;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::{AllowanceReply, FetchedCall};
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::{MarkStored, Stored};
use tokio::time::Instant;

use super::charges::{Books, freed};
use super::unpinned;
use crate::cluster::{Cluster, Origin, Retry, unreadable};
use crate::pinset::names::size_limit;
use crate::pinset::tally::{charges, counted_copies};
use crate::space::limits::{account, outgoing_versions};

/// A fetch reports at least this often.
const STEP_BYTES: u64 = 8 << 20;
const UNLIMITED: AllowanceReply = AllowanceReply { report_at_bytes: u64::MAX };

/// Restricts an allowance to the size limit of a followed name. Fails if `bytes` exceeds the limit already.
fn within_limit(allowed: AllowanceReply, bytes: u64, limit: u64) -> Result<AllowanceReply> {
    if bytes > limit {
        return Err(Error::new(Code::OverQuota, format!("the content exceeds its limit of {}", size_text(limit))));
    }
    Ok(AllowanceReply { report_at_bytes: allowed.report_at_bytes.min(limit) })
}

/// The fetch may go on while at least one user of the pin can afford it.
pub async fn fetched(cluster: &Cluster, report: FetchedCall, origin: Origin) -> Result<AllowanceReply> {
    let as_leader = async |term| {
        let mut short_users = Vec::new();
        let verdict = judge(cluster, term, report.clone(), Some(&mut short_users)).await;
        if short_users.is_empty() {
            return verdict;
        }
        let deadline = Instant::now() + unpinned::SEARCH_TIME;
        for user in short_users {
            unpinned::find_room(cluster, &user, Some(&cid_from_bytes(&report.cid)?), deadline).await;
        }
        judge(cluster, term, report.clone(), None).await
    };
    cluster.at_leader(origin, &report, Retry::Never, as_leader).await
}

/// With `short_users`, a refusal is not final if it concerns users who have uploads without a pin. It then adds these.
async fn judge(
    cluster: &Cluster,
    term: u64,
    report: FetchedCall,
    short_users: Option<&mut Vec<String>>,
) -> Result<AllowanceReply> {
    let _turn = cluster.quota_turn.lock().await;
    let state = &cluster.state;
    let pin = state.get(&report.cid).await.map_err(unreadable)?;
    let Some(pin) = pin.filter(|pin| pin.metered && !pin.stored && known_size(pin).is_none()) else {
        return Ok(UNLIMITED);
    };
    let object_users = state.object_users(vec![&pin]).await.map_err(unreadable)?;
    let facts = state.facts();
    let books = Books::of(cluster, &facts);
    let bytes = report.bytes.max(pin.size_bytes);
    let growth = report.bytes.saturating_sub(pin.size_bytes);

    let size_limit = if pin.objects == 0 { size_limit(&facts.names, &pin.owners) } else { None };
    let mut verdict = None;
    let mut with_unpinned = Vec::new();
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
        let copies = counted_copies(charge.copies, books.storing);
        let own_names = || pin.owners.iter().filter(|owner| payer(owner) == name);
        let waiting = cluster.successions.predecessors(pin.cid());
        let predecessors = freed(cluster, waiting, &name, |request| request.is_replaced_by(pin.cid())).await?;
        let outgoing = own_names().flat_map(|owner| outgoing_versions(&facts.names, owner, pin.cid())).collect();
        let versions =
            freed(cluster, outgoing, &name, |request| pin.owners.iter().any(|owner| request.owner.is(owner))).await?;
        let needed = bytes.saturating_mul(copies);
        let mut others = books.charge(&name);
        others.without_pins(predecessors.max(versions).saturating_add(pin.size_bytes.saturating_mul(copies)));
        others.give_way(books.credit(&cluster.credits, &name, pin.cid()), needed);
        affordable = (others.room_beside(0).unwrap_or(0) / copies).max(affordable);
        match others.room_beside(needed) {
            Ok(left) => {
                let report_at_bytes = bytes.saturating_add(STEP_BYTES.min(left / copies));
                verdict = Some(Ok(AllowanceReply { report_at_bytes }));
            }
            Err(refusal) => {
                verdict.get_or_insert(Err(refusal));
                with_unpinned.extend((others.unpinned_bytes > 0).then(|| name.clone()));
            }
        }
    }
    let mut verdict = verdict.unwrap_or(Ok(UNLIMITED));
    if let Some(short_users) = short_users.filter(|_| verdict.is_err() && !with_unpinned.is_empty()) {
        *short_users = with_unpinned;
        return verdict;
    }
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
