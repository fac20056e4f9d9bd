//! The report of `ctl usage`.

use std::collections::BTreeSet;

use pinfold_common::time::Timestamp;
use pinfold_proto::types::{PeerUsage, UsageCall, UsageReply, UserUsage};

use super::charges::Books;
use super::growth::History;
use crate::cluster::{Cluster, Leader, Origin};
use crate::pinset::tally::{Subject, charged_bytes};
use crate::repin::Repin;
use crate::space::limits::limited;

/// The leader has the newest numbers, but this also works without one.
pub async fn report(cluster: &Cluster, repin: &Repin, request: UsageCall, origin: Origin) -> UsageReply {
    let leader = cluster.leadership.borrow().leader.clone();
    if origin == Origin::Own
        && let Leader::Other(leader) = leader
        && let Ok(reply) = cluster.forward(&leader, request).await
    {
        return reply;
    }
    local_report(cluster, repin).await
}

/// Leaves out the largest pins, which the gateway's index knows.
async fn local_report(cluster: &Cluster, repin: &Repin) -> UsageReply {
    let sites = repin.read_sites().await.unwrap_or_default();
    let facts = cluster.state.facts();
    let books = Books::of(cluster, &facts);
    let tallies = &books.tallies;
    let all = tallies.of(&Subject::All);
    let storing = books.storing;

    let with_pins = tallies.0.iter().filter_map(|(subject, tally)| match subject {
        Subject::User(name) if tally.pins > 0 => Some(name),
        Subject::User(_) | Subject::All | Subject::Peer(_) | Subject::Copies(_) | Subject::Private => None,
    });
    let names: BTreeSet<&String> = with_pins.chain(facts.accounts.users.iter().map(|user| &user.name)).collect();
    let user = |name: &String| {
        let tally = tallies.of(&Subject::User(name.clone()));
        let limits = limited(&facts.accounts, name);
        let charge = books.charge(name);
        let charged_bytes = if charge.quota_bytes.is_some() { charge.bytes() } else { charge.pinned_bytes };
        UserUsage {
            name: name.clone(),
            pins: tally.pins,
            content_bytes: tally.bytes,
            charged_bytes,
            unpinned_bytes: charged_bytes - charge.pinned_bytes,
            unmeasured: tally.unmeasured,
            quota_bytes: limits.and_then(|user| user.quota_bytes),
            max_pins: limits.and_then(|user| user.max_pins),
        }
    };

    let mut peers: Vec<PeerUsage> = facts
        .peers
        .members()
        .map(|row| {
            let tally = tallies.of(&Subject::Peer(row.peer_id().clone()));
            let (pins, bytes) = if row.witness { (0, 0) } else { (all.everywhere_pins, all.everywhere_bytes) };
            PeerUsage {
                peer_id: row.peer_id.clone(),
                peername: row.name.clone(),
                pins: tally.pins + pins,
                pinned_bytes: tally.bytes.saturating_add(bytes),
                disk: sites.disk(row.peer_id()),
                witness: row.witness,
            }
        })
        .collect();
    peers.sort_by(|left, right| left.peer_id.cmp(&right.peer_id));

    let with_known_disk = facts.peers.storing().filter(|row| sites.disk(row.peer_id()).is_some());
    let free_per_peer = with_known_disk.map(|row| sites.free_bytes(row.peer_id()));
    // Pins on all peers stop fitting when the first disk is full.
    let is_mostly_everywhere = all.everywhere_bytes.saturating_mul(storing) > all.copy_bytes;
    let free_bytes = if is_mostly_everywhere {
        free_per_peer.min().map(|free| free.saturating_mul(storing))
    } else {
        free_per_peer.reduce(u64::saturating_add)
    };
    let copy_bytes = charged_bytes(all, storing);
    UsageReply {
        pins: all.pins,
        unmeasured: all.unmeasured,
        content_bytes: all.bytes,
        copy_bytes,
        users: names.into_iter().map(user).collect(),
        peers,
        largest: Vec::new(),
        growth: History::of(&facts.settings).growth(Timestamp::now().seconds, copy_bytes, free_bytes),
    }
}
