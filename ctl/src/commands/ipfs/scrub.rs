//! `ctl ipfs scrub`: starts a pass of the worker `scrub`, and follows it.

use std::time::Duration;

use pinfold_common::Code;
use pinfold_common::workers::State;
use pinfold_proto::api::{ChangeWorkerRequest, PeerWorkers, WorkersRequest};
use pinfold_proto::types::worker_change::Change;
use pinfold_proto::types::{Worker, WorkerChange};

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::workers;
use crate::{output, progress};

const WORKER: &str = "scrub";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, clap::Args)]
pub struct IpfsScrub {
    /// Wait for the result. The exit code is 2 if a pass has failed or has found damage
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
    let (mut absent, started): (Vec<_>, Vec<_>) = peers.into_iter().partition(|peer| peer.workers.is_empty());
    let mut peers = follow(client, encoding, local, &started).await?;
    let damaged: u64 = scrubbers(&peers).filter_map(|worker| worker.last_run.as_ref()).map(|run| run.damaged).sum();
    let has_failed = scrubbers(&peers).any(|worker| State::of(worker) == State::Failed || worker.last_run.is_none());
    peers.append(&mut absent);
    workers::print(encoding, peers)?;
    if damaged > 0 {
        let blocks = output::count(damaged, "damaged block");
        output::note(format_args!(
            "found {blocks}; the peers repair what they can, and `ctl health` shows what is left"
        ));
    }
    if damaged > 0 || has_failed { Err(Failure::Exit(2)) } else { Ok(()) }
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
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut peers = client.cluster().workers(WorkersRequest { local }).await?.into_inner().peers;
        peers.retain(|peer| started.iter().any(|other| other.peer_id == peer.peer_id));
        for peer in &mut peers {
            peer.workers.retain(|worker| worker.name == WORKER);
        }
        bar.set_position(scrubbers(&peers).map(hashed_blocks).sum());
        if scrubbers(&peers).all(has_ended) {
            bar.finish_and_clear();
            return Ok(peers);
        }
    }
}

fn scrubbers(peers: &[PeerWorkers]) -> impl Iterator<Item = &Worker> {
    peers.iter().flat_map(|peer| &peer.workers)
}

/// The number of blocks in the running pass, or else in the last one.
fn hashed_blocks(worker: &Worker) -> u64 {
    let last_items = worker.last_run.as_ref().map(|run| run.items);
    worker.running_items.or(last_items).unwrap_or(0)
}

/// Whether no pass is running or about to begin.
fn has_ended(worker: &Worker) -> bool {
    worker.running_items.is_none() && worker.next_run_in_ms != Some(0)
}
