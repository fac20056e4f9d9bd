//! Asks a monitor which peers should hold a pin: first this peer's own monitor, then the monitors of other voters.

mod prefetch;
pub mod shortage;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Error, Result};
use pinfold_proto::monitor::allocation_client::AllocationClient;
use pinfold_proto::{monitor, types};
use tokio::time::{Instant, timeout};

use self::prefetch::Prefetcher;
use crate::cluster::Cluster;
use crate::pinset::PeerTable;

/// Deadline for the answer of one monitor. An answer normally takes milliseconds, but can take much longer on a busy
/// machine.
const ALLOCATE_DEADLINE: Duration = Duration::from_secs(1);
/// If no monitor has answered after this time, another one is asked as well. A monitor that hangs therefore delays pins
/// only briefly.
const PATIENCE: Duration = Duration::from_millis(200);
/// Maximum time to retry while no monitor answers, for example because all of them have just started. Kept short,
/// because a pin request may wait twice as long, and clients give up after 10 seconds.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before the monitors are asked again.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of other voters whose monitors are asked.
const MAX_OTHERS: usize = 2;
/// Maximum number of pins in one request to a monitor.
const MAX_ITEMS: usize = 1000;

/// Chooses peers for pins.
pub struct Allocator {
    cluster: Arc<Cluster>,
    prefetcher: Prefetcher,
}

impl Allocator {
    pub fn new(cluster: Arc<Cluster>) -> Allocator {
        Allocator { cluster, prefetcher: Prefetcher::default() }
    }

    /// Like [`Allocator::choose`], but uses prefetched allocations if there are enough. They are at most
    /// `prefetch::MAX_AGE` old.
    pub async fn choose_fast(&self, items: Vec<monitor::Item>) -> Result<Vec<monitor::Result>> {
        match self.prefetcher.take(&items, Instant::now()) {
            Some(results) => Ok(results),
            None => self.choose(items).await,
        }
    }

    /// Asks a monitor to choose peers for each pin. Returns the results in the order of `items`. Retries for up to
    /// [`RETRY_TIMEOUT`].
    pub async fn choose(&self, items: Vec<monitor::Item>) -> Result<Vec<monitor::Result>> {
        let sums = self.cluster.state.unpinned_sums();
        let keeping = sums.of_peers.iter().filter(|(_, sum)| sum.kept_bytes > 0);
        let displaceable: Vec<monitor::Displaceable> = keeping
            .map(|(peer, sum)| monitor::Displaceable { peer_id: peer.to_vec(), bytes: sum.kept_bytes })
            .collect();
        if displaceable.is_empty() {
            return self.choose_with_room(items).await;
        }

        let mut results = self.choose_with_room(items.clone()).await?;
        for (item, result) in items.into_iter().zip(&mut results) {
            // An upload may yet be refused, so it displaces nothing.
            let may_displace = item.size_bytes > 0 && item.growth() != monitor::item::Growth::ForBlocks;
            let lacks_room = matches!(&result.result, Some(monitor::result::Result::TooFew(few)) if few.full > 0);
            if may_displace && lacks_room {
                let item = monitor::Item { displaceable: displaceable.clone(), ..item };
                *result = self.choose_with_room(vec![item]).await?.swap_remove(0);
            }
        }
        Ok(results)
    }

    /// The same, but never counts on the space of uploads without a pin.
    pub async fn choose_with_room(&self, items: Vec<monitor::Item>) -> Result<Vec<monitor::Result>> {
        let mut results = Vec::with_capacity(items.len());
        let mut rest = items.into_iter().peekable();
        while rest.peek().is_some() {
            let chunk: Vec<monitor::Item> = rest.by_ref().take(MAX_ITEMS).collect();
            let asked = chunk.len();
            let answers = ask(&self.cluster, monitor::AllocateRequest { items: chunk }).await?;
            if answers.len() != asked {
                let answered = answers.len();
                return Err(Error::internal(format!("allocate: the monitor sent {answered} results for {asked} pins")));
            }
            results.extend(answers);
        }
        Ok(results)
    }

    /// Prefetches allocations while this peer leads, until `shutdown`.
    pub async fn prefetch(self: Arc<Allocator>, shutdown: Shutdown) {
        let work = async {
            loop {
                self.prefetcher.low().await;
                while self.cluster.leading_term().is_some()
                    && let Some((request, items)) = self.prefetcher.wanted(Instant::now())
                {
                    let asked = Instant::now();
                    let is_useful = match round(&self.cluster, &monitor::AllocateRequest { items }).await {
                        Ok(answers) => self.prefetcher.put(&request, asked, answers),
                        Err(error) => {
                            tracing::debug!(%error, "cannot prefetch allocations");
                            false
                        }
                    };
                    if !is_useful {
                        break;
                    }
                }
            }
        };
        shutdown.race(work).await;
    }
}

async fn ask(cluster: &Cluster, request: monitor::AllocateRequest) -> Result<Vec<monitor::Result>> {
    let started = Instant::now();
    loop {
        match round(cluster, &request).await {
            Ok(results) => {
                metrics::histogram!("pinfold_consensus_allocate_seconds").record(started.elapsed().as_secs_f64());
                return Ok(results);
            }
            Err(error) if started.elapsed() + PAUSE > RETRY_TIMEOUT => {
                metrics::counter!("pinfold_consensus_allocate_failures_total").increment(1);
                // Choosing peers changes nothing, so the client may always retry.
                return Err(Error::unavailable(format!("no monitor can choose peers for the pin: {error}")));
            }
            Err(error) => {
                tracing::debug!(%error, "no monitor answered; asking again");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Asks this peer's monitor. Each time a monitor fails, or none has answered within [`PATIENCE`], also asks the monitor
/// of another voter. Returns the first answer, or an error that says why each monitor failed.
async fn round(cluster: &Cluster, request: &monitor::AllocateRequest) -> Result<Vec<monitor::Result>> {
    let facts = cluster.state.facts();
    let mut others = other_voters(&facts.peers, cluster.node_id, &cluster.raft.contacts().all()).into_iter();
    let mut asked = FuturesUnordered::new();
    let mut failures = Vec::new();
    let mut own = cluster.own_monitor();
    let answer = async move {
        let reply = call("allocate", ALLOCATE_DEADLINE, own.allocate(request.clone())).await;
        (&cluster.own_bytes, reply)
    };
    asked.push(answer.boxed());
    loop {
        match timeout(PATIENCE, asked.next()).await {
            Ok(Some((peer, Ok(reply)))) => {
                if *peer != cluster.own_bytes {
                    tracing::debug!(peer = facts.peers.name(peer), "another peer's monitor answered");
                }
                return Ok(reply.results);
            }
            Ok(Some((peer, Err(error)))) => failures.push(format!("{}: {error}", facts.peers.name(peer))),
            Ok(None) | Err(_) => {}
        }
        let Some(row) = others.next() else {
            if asked.is_empty() {
                return Err(Error::unavailable(failures.join("; ")));
            }
            continue;
        };
        let address = row.addresses.as_ref().map(|addresses| addresses.monitor.as_str()).unwrap_or_default();
        let Ok(peer) = peer_from_bytes(&row.peer_id) else { continue };
        let channel = cluster.channels.to(ServiceKind::Monitor, &peer, address);
        let mut client = AllocationClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let answer = async move {
            let reply = call("allocate", ALLOCATE_DEADLINE, client.allocate(request.clone())).await;
            (row.peer_id(), reply)
        };
        asked.push(answer.boxed());
    }
}

/// Returns the voters whose monitors are asked if the monitor of the node `own` does not answer. Prefers those with the
/// most recent contact, because the others may have failed.
fn other_voters<'a>(
    peers: &'a PeerTable,
    own: u64,
    contacts: &HashMap<u64, std::time::Instant>,
) -> Vec<&'a types::Peer> {
    let mut voters: Vec<&types::Peer> = peers.members().filter(|row| row.voter && row.node_id != own).collect();
    voters.sort_by_key(|row| Reverse(contacts.get(&row.node_id).copied()));
    voters.truncate(MAX_OTHERS);
    voters
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_voters_are_not_asked_as_long_as_others_are_running() {
        let voter = |node_id| (node_id, types::Peer { node_id, voter: true, ..types::Peer::default() });
        let peers = PeerTable { rows: (1..=5).map(voter).collect(), index: 1 };
        let start = std::time::Instant::now();
        let contacts =
            [(2, 0), (3, 60), (5, 61)].map(|(node_id, second)| (node_id, start + Duration::from_secs(second)));
        let asked = other_voters(&peers, 4, &HashMap::from(contacts));
        assert_eq!(asked.iter().map(|row| row.node_id).collect::<Vec<_>>(), [5, 3]);
    }
}
