//! Carries out removals on the leader. A removal must wait if the remaining voters would have no majority, or if a pin
//! has no confirmed copy on another peer. The results of these checks are not replicated, so a new leader repeats them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pinfold_common::formats::departure::COPYING;
use pinfold_common::idle::doze;
use pinfold_common::ids::{optional_cid, peer_from_bytes};
use pinfold_common::machine::terminal::shell_word;
use pinfold_common::model::phrases;
use pinfold_common::model::requests::is_direct;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::connector::UnapprovedReply;
use pinfold_proto::types;
use pinfold_proto::types::peer::State;

use super::Membership;
use super::checks::{check_no_only_copy, is_only_voter};
use super::departure::{Condition, POLL_INTERVAL, remove_if_quorum_remains};
use super::pinned_everywhere::EverywhereCheck;
use super::supervise::add_second_voter;
use crate::cluster::{Cluster, Leader, holdings, unreadable};
use crate::pinset::{PeerTable, RESTORED};

/// Maximum time for which a removal waits for the connector of a peer that is not away.
const CONNECTOR_PATIENCE: Duration = Duration::from_secs(20);

/// Carries out removals while this peer leads, one at a time, until `shutdown`.
pub async fn finish_removals(membership: Arc<Membership>, shutdown: Shutdown) {
    let cluster = &membership.cluster;
    let mut facts = cluster.state.watch_facts();
    let work = async {
        let mut removals = Removals::default();
        loop {
            let leader = cluster.leadership.borrow().leader.clone();
            match leader {
                Leader::This { term } => {
                    if removals.term != term {
                        removals = Removals { term, ..Removals::default() };
                    }
                    removals.advance(&membership).await;
                }
                Leader::Other(_) | Leader::Nobody => removals = Removals::default(),
            }
            *membership.waiting_removals.lock() = removals.reasons();
            tokio::select! {
                () = doze(POLL_INTERVAL) => {}
                changed = facts.changed() => if changed.is_err() { return },
            }
        }
    };
    shutdown.race(work).await;
}

/// The leader's pending removals, by node ID. A new term starts with an empty list.
#[derive(Default)]
struct Removals {
    term: u64,
    pending: BTreeMap<u64, Removal>,
}

#[derive(Default)]
struct Removal {
    /// The progress of checking the pins that every peer holds.
    everywhere: EverywhereCheck,
    /// Why the removal is delayed.
    waits_for: Option<String>,
    /// Since when the connector of the peer has not said what it holds.
    silent_since: Option<Instant>,
    /// Whether its last answer has delayed the removal.
    was_holding: bool,
}

impl Removals {
    fn reasons(&self) -> BTreeMap<u64, String> {
        let reason = |(node_id, removal): (&u64, &Removal)| Some((*node_id, removal.waits_for.clone()?));
        self.pending.iter().filter_map(reason).collect()
    }

    /// Removes the first peer that passes all checks.
    async fn advance(&mut self, membership: &Membership) {
        let cluster = &membership.cluster;
        let facts = cluster.state.facts();
        self.pending.retain(|node_id, _| facts.peers.node(*node_id).is_some_and(|row| row.removing));
        // Wait until Raft's configuration reflects the previous removal. Until then, the remaining voters would be
        // counted wrongly.
        let is_changing = {
            let status = cluster.raft.status();
            let status = status.borrow();
            status.is_joint || status.nodes.keys().any(|node_id| facts.peers.is_removed(*node_id))
        };
        if is_changing || !facts.peers.members().any(|row| row.removing) {
            return;
        }
        for row in facts.peers.members().filter(|row| row.removing) {
            let removal = self.pending.entry(row.node_id).or_default();
            let advanced = match removal.check(membership, &facts.peers, row).await {
                // The next round repeats the checks, and then removes the peer.
                Ok(()) if is_only_voter(cluster, row.node_id) => add_second_voter(membership, row.node_id).await,
                Ok(()) => remove_if_quorum_remains(membership, row, self.term, Condition::StillOrdered).await,
                Err(error) => Err(error),
            };
            let Err(error) = advanced else { return };
            match removal.waits_for.replace(error.message.clone()) {
                None => tracing::info!(peer = row.name, node = row.node_id, %error, "a removal is delayed"),
                Some(_) => tracing::debug!(peer = row.name, %error, "a removal is still delayed"),
            }
        }
    }
}

impl Removal {
    /// Fails with the reason if the removal has to wait for copies of pins on other peers.
    async fn check(&mut self, membership: &Membership, peers: &PeerTable, row: &types::Peer) -> Result<()> {
        let cluster = &membership.cluster;
        if cluster.config.repin.is_disabled {
            check_no_only_copy(cluster, &peer_from_bytes(&row.peer_id)?, peers).await?;
        } else if !cluster.state.holds_nothing(&row.peer_id).await.map_err(unreadable)? {
            let Some(obstacle) = membership.repin.obstacle() else { return Err(Error::unavailable(COPYING)) };
            return Err(Error::unavailable(format!(
                "{obstacle}. If the machine is gone, a new one can take its place without room elsewhere: `ctl peers \
                 invite --replace {}`",
                shell_word(&peers.name(row.peer_id()))
            )));
        }
        self.everywhere.advance(membership, peers, row).await?;
        self.check_nothing_held(cluster, peers, row).await
    }

    /// Such content may be on no other peer. Some unpins come on hold only when their pins have moved away.
    async fn check_nothing_held(&mut self, cluster: &Cluster, peers: &PeerTable, row: &types::Peer) -> Result<()> {
        if row.witness {
            return Ok(());
        }
        let held = match holdings::unapproved(cluster, peers, row.peer_id()).await {
            Ok(held) => held,
            // 0.5.0 does not know the call.
            Err(error) if error.code == Code::Incompatible => return Ok(()),
            Err(error) => return self.check_silent(cluster, row, error),
        };
        self.silent_since = None;

        let checked = check_answer(cluster, &held).await;
        self.was_holding = checked.is_err();
        checked
    }

    /// A peer that is down can be removed, unless it is known to keep content. After a restore, it has the time for a restart.
    fn check_silent(&mut self, cluster: &Cluster, row: &types::Peer, error: Error) -> Result<()> {
        if self.was_holding {
            return Err(Error::unavailable(
                "the peer has stopped answering while it kept content that may be on no other peer; start it again, or go \
                 on with --force",
            ));
        }
        let is_recent = self.silent_since.get_or_insert_with(Instant::now).elapsed() < CONNECTOR_PATIENCE;
        if is_recent && was_restored(cluster) && row.state() != State::Away { Err(error) } else { Ok(()) }
    }
}

fn was_restored(cluster: &Cluster) -> bool {
    cluster.state.facts().settings.contains_key(RESTORED)
}

async fn check_answer(cluster: &Cluster, held: &UnapprovedReply) -> Result<()> {
    if held.count > 0 {
        return Err(Error::unavailable(format!(
            "the peer keeps the content of {} for approval; `ctl approve` lists it, so pin what you want to keep, and \
                 approve the rest",
            phrases::count(held.count, "unpin")
        )));
    }
    let Some(cid) = optional_cid(&held.weakened)? else { return Ok(()) };
    // A peer that has lost its tracker reports expiring pins too, but only a restore brings back an expiry.
    let pins = cluster.state.get_many(&[cid.into()]).await.map_err(unreadable)?;
    if was_restored(cluster) || pins.values().any(|pin| is_direct(pin.max_depth)) {
        return Err(Error::unavailable(format!(
            "a restore may have left only a direct or expiring pin of {cid}, which this peer keeps whole; keep it with `ctl pin \
                 add --mode recursive --expire-in never {cid}`, or go on with --force"
        )));
    }
    Ok(())
}
