//! Lists of pins for mirrors. On the acting peer, [`share`] writes the lists of this cluster, and [`mirror`] pins its
//! part of the lists of others. Both compare the whole pinset with the list, so they can be interrupted at any time.

mod mirror;
mod pinset;
mod reading;
mod share;
mod takeover;
mod writer;

use std::collections::HashMap;
use std::time::Duration;

use pinfold_common::idle::doze;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::model::names::{NamesView, current};
use pinfold_common::program::workers::{Run, Worker};
use pinfold_common::rpc::channel::call;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_common::{PeerId, Result};
use pinfold_proto::consensus::{Consistency, ReadNamesCall};
use pinfold_proto::monitor::{AlertsCall, PeerTroubles, ReportsCall};
use pinfold_proto::types::{Name, Slice};
use tokio::time::{Instant, sleep};

use super::acting;
use crate::cluster::READ_DEADLINE;
use crate::operations::Operations;

const TICK: Duration = Duration::from_millis(500);
/// Additional pause on the peers that do not act.
const STANDBY_PAUSE: Duration = Duration::from_secs(2);
/// While a list keeps changing or failing, the pause doubles up to this limit.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// The pause after a round is at least this many times as long as the round, up to [`MAX_REST`].
const REST_FACTOR: u32 = 10;
const MAX_REST: Duration = Duration::from_secs(600);
/// A slow round with few items has not worked but waited, for a disk or a leader, and needs no rest.
const MAX_REST_PER_ITEM: Duration = Duration::from_millis(10);
/// A shared list is not replaced for this long while it waits for its copies.
const PENDING_SECONDS: u64 = 60;
/// A mirror compares its pins with an unchanged list at this interval.
const MIRROR_SECONDS: i64 = 3600;
/// The binary CID of the empty block.
const ANY_CID: [u8; 4] = [1, 0x55, 0, 0];

pub struct Lists {
    pub operations: Operations,
    pub names: NamesView,
    pub worker: Worker,
}

/// The last round for one name.
struct Round {
    /// What its result depends on. `None` if it must be repeated.
    input: Option<Input>,
    pause: Duration,
    next: Instant,
}

/// What is left after a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// Nothing, until the input changes.
    Done,
    /// The same, but the next list should not follow at once.
    Published,
    /// The round has changed something, and the next one goes on from there.
    Advanced,
    /// The round has changed nothing, but a later one may.
    Waiting,
}

#[derive(PartialEq)]
enum Input {
    Share { log_index: u64 },
    Mirror { list: Vec<u8>, approved: Vec<u8>, space_bytes: u64, slice: Option<Slice>, period: i64 },
}

impl Lists {
    pub async fn run(self, shutdown: Shutdown) {
        let work = || async {
            let mut rounds: HashMap<String, Round> = HashMap::new();
            loop {
                doze(TICK).await;
                self.run_due_rounds(&mut rounds).await;
            }
        };
        shutdown.race(self.worker.supervise(work)).await;
    }

    /// Runs a round for each name whose pause is over and whose input has changed. `rounds` has the last round of each.
    async fn run_due_rounds(&self, rounds: &mut HashMap<String, Round>) {
        let names = self.names.borrow().clone().unwrap_or_default();
        let has_lists = names.iter().any(|name| name.sharing.is_some() || name.mirroring.is_some());
        if !has_lists || !self.is_acting().await {
            rounds.clear();
            if has_lists {
                sleep(STANDBY_PAUSE).await;
            }
            return;
        }

        rounds.retain(|label, _| names.iter().any(|name| name.name == *label && !is_fresh_mirror(name)));
        for name in names.iter() {
            let last = rounds.get(&name.name);
            if last.is_some_and(|last| last.next > Instant::now()) {
                continue;
            }
            let Some(input) = self.input(name).await else { continue };
            if last.is_some_and(|last| last.input.as_ref() == Some(&input)) {
                continue;
            }
            let last_pause = last.map_or(TICK, |last| last.pause);
            let round = self.round(name, input, last_pause).await;
            rounds.insert(name.name.clone(), round);
        }
    }

    async fn is_acting(&self) -> bool {
        let cluster = &self.operations.cluster;
        let view = cluster.view();
        let alerts = if view.leader == Some(cluster.own) {
            Vec::new()
        } else {
            let reply = call("list alerts", READ_DEADLINE, cluster.monitor().alerts(AlertsCall {})).await;
            reply.map(|reply| reply.alerts).unwrap_or_default()
        };
        let limited = if alerts.is_empty() { Vec::new() } else { self.refusing_writes().await };
        acting::acts_before(&limited, &cluster.own, &view, &alerts, |peer| acting::may_stand_in_for_lists(peer, &view))
    }

    /// These peers cannot upload a shared list.
    async fn refusing_writes(&self) -> Vec<PeerId> {
        let mut troubles = self.operations.cluster.troubles();
        let reply = call("read the reports of the peers", READ_DEADLINE, troubles.reports(ReportsCall {})).await;
        let refuses = |peer: &PeerTroubles| {
            peer.report.as_ref().and_then(|report| report.duties.as_ref()).is_some_and(|duties| duties.refuses_writes)
        };
        let peers = reply.unwrap_or_default().peers.into_iter().filter(refuses);
        peers.filter_map(|peer| peer_from_bytes(&peer.peer_id).ok()).collect()
    }

    /// `None` if there is nothing to do for this name.
    async fn input(&self, name: &Name) -> Option<Input> {
        let now = Timestamp::now().seconds;
        if let Some(mirroring) = &name.mirroring
            && !name.versions.is_empty()
        {
            let list = current(name).to_vec();
            let approved = mirroring.approved.clone();
            return Some(Input::Mirror {
                list,
                approved,
                space_bytes: mirroring.space_bytes,
                slice: mirroring.slice,
                period: now / MIRROR_SECONDS,
            });
        }

        if name.sharing.is_none() || is_waiting_for_copies(name) {
            return None;
        }
        let reply = self.operations.cluster.get(ANY_CID.to_vec(), Consistency::Local).await.ok()?;
        Some(Input::Share { log_index: reply.index })
    }

    /// Reads the names again, because this peer may lag behind the leader, and works on one of them.
    async fn update(&self, label: &str, input: &Input, run: &Run) -> Result<Progress> {
        let cluster = &self.operations.cluster;
        let index = cluster.get(ANY_CID.to_vec(), Consistency::Linearizable).await?.index;
        cluster.note_index(index);
        let all = cluster.read_names(ReadNamesCall::default()).await?.names;
        let Some(name) = all.iter().find(|name| name.name == label) else { return Ok(Progress::Waiting) };
        match (input, &name.sharing) {
            (Input::Share { .. }, Some(sharing)) if sharing.is_taking_over => {
                takeover::update(&self.operations, name, &all).await
            }
            (Input::Share { .. }, Some(_)) if !is_waiting_for_copies(name) => {
                share::update(&self.operations, name, &all, run).await
            }
            (Input::Mirror { .. }, None) if name.mirroring.is_some() && !name.versions.is_empty() => {
                mirror::update(&self.operations, name, index, run).await
            }
            (Input::Share { .. } | Input::Mirror { .. }, _) => Ok(Progress::Waiting),
        }
    }

    async fn round(&self, name: &Name, input: Input, last_pause: Duration) -> Round {
        let run = self.worker.begin().await;
        let started = Instant::now();
        let progress = self.update(&name.name, &input, &run).await;
        let progress = progress.map_err(|error| error.context(format!("the list {}", name.name)));
        let rest = rest_after(started.elapsed(), run.items());
        run.finish(&progress);

        let pause = match progress {
            Ok(Progress::Done | Progress::Advanced) => TICK,
            Ok(Progress::Published | Progress::Waiting) | Err(_) => (last_pause * 2).min(MAX_PAUSE),
        };
        let next = Instant::now() + pause.max(rest);
        let is_done = matches!(progress, Ok(Progress::Done | Progress::Published));
        Round { input: is_done.then_some(input), pause, next }
    }
}

/// Keeps rounds over many pins from occupying the peer.
fn rest_after(round: Duration, items: u64) -> Duration {
    let for_items = MAX_REST_PER_ITEM * u32::try_from(items).unwrap_or(u32::MAX);
    (round * REST_FACTOR).min(for_items).min(MAX_REST)
}

fn is_waiting_for_copies(name: &Name) -> bool {
    let pending_since = name.pending.as_ref().and_then(|pending| pending.time);
    pending_since.is_some_and(|since| Timestamp::now().seconds.abs_diff(since.seconds) < PENDING_SECONDS)
}

/// Whether the name is a mirror that waits for its first list. It may have been removed and created again.
fn is_fresh_mirror(name: &Name) -> bool {
    name.mirroring.is_some() && name.versions.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_round_with_many_items_is_followed_by_a_long_rest() {
        let slow = Duration::from_secs(8);
        assert!(rest_after(slow, 30) < TICK);
        assert_eq!(rest_after(slow, 1_000_000), Duration::from_secs(80));
    }
}
