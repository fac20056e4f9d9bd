//! Before a peer is removed, checks the pins that are replicated to all peers. For each such pin, a remaining peer
//! must have hashed its copy. Re-pinning ignores these pins, because they have no allocations. While re-pinning is
//! disabled, the peer's other pins are checked in the same way.

use std::time::{Duration, Instant};

use pinfold_common::ids::cid_from_bytes;
use pinfold_common::{Error, Result};
use pinfold_proto::connector::holdings_reply::Answer;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types;

use super::Membership;
use crate::cluster::changes;
use crate::cluster::holdings::{self, Proof};
use crate::cluster::{Cluster, unreadable};
use crate::pinset::PeerTable;
use crate::repin::plan::factors;
use crate::repin::plan::settle::has_nothing;

/// Number of pins read at once.
const PAGE: usize = 500;
/// Maximum duration of one step of the check. Between two steps, the leader can continue with other removals.
const STEP_DURATION: Duration = Duration::from_secs(1);
/// Pause after a failed check, for example because no other peer holds a pin yet.
const PAUSE: Duration = Duration::from_secs(2);
/// If a check has not succeeded after this time, it is extended to the pins that were added since it began.
const MAX_LAG: Duration = Duration::from_secs(10);
/// How long the result of a completed check is valid.
const RESULT_TTL: Duration = Duration::from_secs(600);

/// The progress of the check for one peer.
#[derive(Debug, Default)]
pub(super) struct EverywhereCheck {
    /// The last CID that was checked.
    after: CidBytes,
    checked: u64,
    /// The log index at which the check began. Copies count if they were hashed since then.
    began_at: Option<u64>,
    /// The changes of all log entries up to this index have been checked. `None` before the check begins.
    index: Option<u64>,
    /// The last log entry whose changes are being checked, and when it was the newest one. It stays the same until all
    /// changes up to this entry have been checked, or checks have failed for [`MAX_LAG`]. Otherwise, the check would
    /// never end while clients keep adding pins, because the newest pins do not have a second copy yet.
    last: Option<(u64, Instant)>,
    /// When all pins had been checked once. Pins that change later are checked again.
    completed_at: Option<Instant>,
    /// The error that stopped the check, and when to try again.
    paused: Option<(Instant, Error)>,
}

impl EverywhereCheck {
    /// Continues the check for at most [`STEP_DURATION`]. Succeeds when all pins have been checked and none would be
    /// lost. This includes the pins that were added or changed since the check began.
    pub async fn advance(&mut self, membership: &Membership, peers: &PeerTable, removed: &types::Peer) -> Result<()> {
        if self.completed_at.is_some_and(|at| at.elapsed() > RESULT_TTL) {
            *self = EverywhereCheck::default();
        }
        if let Some((until, error)) = &self.paused
            && Instant::now() < *until
        {
            return Err(error.clone());
        }
        self.paused = None;
        let started = Instant::now();
        while started.elapsed() < STEP_DURATION {
            if !self.check_changes(membership, peers, removed).await? {
                continue;
            }
            if self.completed_at.is_some() {
                return Ok(());
            }
            self.check_page(membership, peers, removed).await?;
        }
        Err(Error::unavailable(format!(
            "looking for other copies of the pins that are replicated to all peers: {} pins checked",
            self.checked
        )))
    }

    /// Checks some of the pins that have changed since the check began. Returns whether these were the last ones.
    async fn check_changes(
        &mut self,
        membership: &Membership,
        peers: &PeerTable,
        removed: &types::Peer,
    ) -> Result<bool> {
        let cluster = &membership.cluster;
        let applied = cluster.state.applied_index();
        let index = *self.index.get_or_insert(applied);
        let (last, _) = *self.last.get_or_insert((applied, Instant::now()));
        let changed = changes::changed_between(&cluster.raft.stores().log, index, last).await;
        let Some((cids, to)) = changed.map_err(unreadable)? else {
            // The log no longer has these changes, so check all pins again.
            *self = EverywhereCheck::default();
            return Ok(false);
        };
        let pins = cluster.state.get_many(CidBytes::of_list(&cids)).await.map_err(unreadable)?;
        self.check(membership, peers, removed, pins.into_values().collect()).await?;
        self.index = Some(to);
        if to < last {
            return Ok(false);
        }
        self.last = None;
        Ok(true)
    }

    /// Checks the next pins in CID order.
    async fn check_page(&mut self, membership: &Membership, peers: &PeerTable, removed: &types::Peer) -> Result<()> {
        let chunk = membership.cluster.state.list(&self.after, PAGE, &[]).await.map_err(unreadable)?;
        let pins = changes::decode(&chunk).map_err(unreadable)?;
        let count = pins.len() as u64;
        self.check(membership, peers, removed, pins).await?;
        self.checked += count;
        match chunk.next {
            Some(next) => self.after = next.into(),
            None => self.completed_at = Some(Instant::now()),
        }
        Ok(())
    }

    /// Fails if one of these pins would be lost by removing the peer. The check then pauses before it tries again.
    async fn check(
        &mut self,
        membership: &Membership,
        peers: &PeerTable,
        removed: &types::Peer,
        mut pins: Vec<types::Pin>,
    ) -> Result<()> {
        let names_peer =
            |pin: &types::Pin| pin.allocations().iter().chain(pin.leaving()).any(|peer| *peer == removed.peer_id);
        pins.retain(|pin| (factors(pin).is_none() && !removed.witness) || names_peer(pin));
        let began_at = *self.began_at.get_or_insert(membership.cluster.state.applied_index());
        for page in pins.chunks(PAGE) {
            if let Err(error) = check_copies(membership, peers, removed, page, began_at).await {
                self.paused = Some((Instant::now() + PAUSE, error.clone()));
                self.last = self.last.filter(|(_, since)| since.elapsed() < MAX_LAG);
                return Err(error);
            }
        }
        Ok(())
    }
}

/// Fails if one of these pins has no confirmed copy on a remaining peer, unless the removed peer has no copy either.
async fn check_copies(
    membership: &Membership,
    peers: &PeerTable,
    removed: &types::Peer,
    pins: &[types::Pin],
    began_at: u64,
) -> Result<()> {
    let Membership { cluster, repin, .. } = membership;
    let holders = repin.holders(peers);
    let mut unconfirmed: Vec<&types::Pin> = pins.iter().collect();
    let stays = |peer: &&PeerBytes| **peer != removed.peer_id && peers.member(peer).is_some_and(|row| !row.removing);
    // The copies of a failed peer could not replace damaged ones, so there is no need to look for damage.
    let has_copies = holders.state_of(removed.peer_id()).has_copies();
    let proof = if has_copies { Proof::HashedSince(began_at) } else { Proof::Pinned };
    for peer in holders.live().filter(stays) {
        if unconfirmed.is_empty() {
            return Ok(());
        }
        unconfirmed = without_confirmed(cluster, peers, peer, unconfirmed, proof).await?;
    }
    if unconfirmed.is_empty() {
        return Ok(());
    }
    let lost = first_with_remains(cluster, peers, removed, has_copies, unconfirmed).await;
    match lost {
        None => Ok(()),
        Some(pin) => Err(Error::unavailable(format!(
            "{} is pinned {}, but no remaining peer has confirmed that it has the content",
            cid_from_bytes(&pin.cid)?,
            if factors(pin).is_none() { "everywhere" } else { "on this peer" }
        ))),
    }
}

/// Returns a pin of which the removed peer may have something that counts: a copy, or a part of lost content.
async fn first_with_remains<'a>(
    cluster: &Cluster,
    peers: &PeerTable,
    removed: &types::Peer,
    can_be_asked: bool,
    pins: Vec<&'a types::Pin>,
) -> Option<&'a types::Pin> {
    let first = pins.first().copied();
    if !can_be_asked {
        return first;
    }
    let (answers, lacks) = tokio::join!(
        holdings::ask(cluster, peers, removed.peer_id(), &pins, Proof::Pinned),
        holdings::lacks(cluster, peers, removed.peer_id(), &pins),
    );
    let (Ok(answers), Ok(lacks)) = (answers, lacks) else { return first };
    let mut answered = pins.into_iter().zip(answers).zip(lacks);
    answered.find(|((pin, answer), lacks)| !has_nothing(pin, *answer, *lacks)).map(|((pin, _), _)| pin)
}

/// Returns the pins for which `peer` does not confirm that it has the content. Fails while the peer is hashing copies,
/// so that no further peer starts to hash the same content.
async fn without_confirmed<'a>(
    cluster: &Cluster,
    peers: &PeerTable,
    peer: &PeerBytes,
    pins: Vec<&'a types::Pin>,
    proof: Proof,
) -> Result<Vec<&'a types::Pin>> {
    match holdings::ask(cluster, peers, peer, &pins, proof).await {
        Ok(copies) if copies.contains(&Answer::Verifying) => {
            Err(Error::unavailable(format!("{} is verifying its copies of the peer's pins", peers.name(peer))))
        }
        Ok(copies) => {
            let answered = pins.into_iter().zip(copies);
            Ok(answered.filter(|(_, answer)| *answer != Answer::Held).map(|(pin, _)| pin).collect())
        }
        Err(error) => {
            tracing::debug!(%error, "cannot ask a peer which pins it holds");
            Ok(pins)
        }
    }
}
