//! `ctl ipfs scrub`: starts a pass of the worker `scrub`, and follows it.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use pinfold_common::Code;
use pinfold_proto::api::{ChangeWorkerRequest, PeerWorkers, SummaryRequest, WorkersRequest};
use pinfold_proto::types::worker_change::Change;
use pinfold_proto::types::{Worker, WorkerChange};

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::workers;
use crate::output::count;
use crate::{output, progress};

const WORKER: &str = "scrub";
/// The worker that rebuilds a damaged index, after the connector has restarted.
const REBUILDER: &str = "conversion";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum time for which a peer may be silent during its pass.
const SILENCE_DEADLINE: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, clap::Args)]
pub struct IpfsScrub {
    /// Wait for the result. The exit code is 0 only if every peer has hashed all its blocks, and nothing is damaged or
    /// lost
    #[arg(long)]
    pub wait: bool,
    /// Scrub only the node of the contacted peer
    #[arg(long)]
    pub local: bool,
}

pub async fn run(client: &Client, encoding: Encoding, IpfsScrub { wait, local }: IpfsScrub) -> Outcome {
    let peers = start(client, local).await?;
    if !wait {
        output::note("scrubbing has begun; `ctl workers` shows its progress");
        return workers::print(encoding, peers);
    }

    // A peer that did not answer has not begun, so its earlier passes must not count.
    let (mut others, started): (Vec<_>, Vec<_>) = peers.into_iter().partition(|peer| peer.workers.is_empty());
    let mut peers = follow(client, encoding, local, &started).await?;
    let mut problems: Vec<String> = peers.iter().filter_map(problem).collect();
    for peer in others.iter().filter(|peer| !peer.error.is_empty()) {
        problems.push(format!("{} has not begun, so its blocks are not checked", peer.peername));
    }
    if !local {
        problems.extend(lost_pins(client).await);
    }
    let runs = || peers.iter().filter_map(|peer| named(peer, WORKER)?.last_run.as_ref());
    let blocks: u64 = runs().map(|run| run.items).sum();
    let damaged: u64 = runs().map(|run| run.damaged).sum();
    if damaged > 0 {
        let found = count(damaged, "damaged block");
        problems.push(format!("found {found}; the peers repair what they can, and `ctl health` shows what is left"));
    }

    for peer in &mut peers {
        peer.workers.retain(|worker| worker.name == WORKER);
    }
    let checked = count(peers.len(), "peer");
    peers.append(&mut others);
    let printed = workers::print(encoding, peers);
    if problems.is_empty() {
        output::note(format_args!("hashed {} on {checked}: 0 damaged", count(blocks, "block")));
        return printed;
    }
    for problem in problems {
        output::note(problem);
    }
    Err(Failure::Exit(2))
}

/// Says why a peer has not checked all of its blocks.
fn problem(peer: &PeerWorkers) -> Option<String> {
    let name = &peer.peername;
    let Some(worker) = named(peer, WORKER) else { return Some(format!("{name} has stopped answering")) };
    match &worker.last_run {
        Some(run) if run.error.is_empty() => None,
        Some(run) => Some(format!("the pass of {name} has failed: {}", run.error)),
        None if named(peer, REBUILDER).is_some() => {
            Some(format!("the index of {name} was damaged, and has been rebuilt; check its disk, and scrub again"))
        }
        None => Some(format!("{name} has restarted during its pass; scrub again")),
    }
}

/// A block that no peer has any more is in no pass.
async fn lost_pins(client: &Client) -> Option<String> {
    let lost = match client.cluster().summary(SummaryRequest {}).await {
        Ok(summary) => summary.into_inner().lost,
        Err(status) => return Some(format!("cannot tell whether pins are lost: {}", status.message())),
    };
    (lost > 0).then(|| format!("no available peer has a complete copy of {}; see `ctl health`", count(lost, "pin")))
}

async fn start(client: &Client, local: bool) -> Outcome<Vec<PeerWorkers>> {
    let change = Some(WorkerChange { name: WORKER.to_owned(), change: Some(Change::Start(true)) });
    match client.cluster().change_worker(ChangeWorkerRequest { local, change }).await.map_err(Failure::from) {
        Ok(reply) => Ok(reply.into_inner().peers),
        Err(Failure::Api(error)) if error.code == Code::NotFound => {
            Err(Failure::local("scrubbing", "only embedded nodes can do this; with Kubo, use `ctl pin verify <cid>`"))
        }
        Err(failure) => Err(failure),
    }
}

/// Shows the progress until the passes of the `started` peers have ended, and returns the last state of these peers.
async fn follow(
    client: &Client,
    encoding: Encoding,
    local: bool,
    started: &[PeerWorkers],
) -> Outcome<Vec<PeerWorkers>> {
    let bar = progress::items(encoding, "blocks hashed");
    let mut heard: HashMap<&[u8], Instant> =
        started.iter().map(|peer| (peer.peer_id.as_slice(), Instant::now())).collect();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut peers = client.cluster().workers(WorkersRequest { local }).await?.into_inner().peers;
        peers.retain(|peer| heard.contains_key(peer.peer_id.as_slice()));
        let mut is_waiting = false;
        for peer in &mut peers {
            let Some(heard_at) = heard.get_mut(peer.peer_id.as_slice()) else { continue };
            if named(peer, WORKER).is_none() {
                is_waiting |= heard_at.elapsed() < SILENCE_DEADLINE;
                continue;
            }
            *heard_at = Instant::now();
            is_waiting |= is_busy(peer);
            // It does not matter if another service of the peer is down.
            peer.error.clear();
        }
        bar.set_position(peers.iter().filter_map(|peer| named(peer, WORKER)).map(hashed_blocks).sum());
        if !is_waiting {
            bar.finish_and_clear();
            return Ok(peers);
        }
    }
}

fn named<'a>(peer: &'a PeerWorkers, name: &str) -> Option<&'a Worker> {
    peer.workers.iter().find(|worker| worker.name == name)
}

/// The number of blocks in the running pass, or else in the last one.
fn hashed_blocks(worker: &Worker) -> u64 {
    let last_items = worker.last_run.as_ref().map(|run| run.items);
    worker.running_items.or(last_items).unwrap_or(0)
}

/// Whether a pass or a rebuild is running or about to begin.
fn is_busy(peer: &PeerWorkers) -> bool {
    let is_scrubbing = |worker: &Worker| worker.running_items.is_some() || worker.next_run_in_ms == Some(0);
    let is_rebuilding = |worker: &Worker| worker.running_items.is_some() || worker.last_run.is_none();
    named(peer, WORKER).is_some_and(is_scrubbing) || named(peer, REBUILDER).is_some_and(is_rebuilding)
}
