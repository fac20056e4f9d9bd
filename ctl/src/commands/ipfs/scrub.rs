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
    let change = Some(WorkerChange { name: WORKER.to_owned(), change: Some(Change::Start(true)) });
    let mut peers =
        match client.cluster().change_worker(ChangeWorkerRequest { local, change }).await.map_err(Failure::from) {
            Err(Failure::Api(error)) if error.code == Code::NotFound => {
                return Err(Failure::local(
                    "scrubbing",
                    "only embedded nodes can do this; with Kubo, use `ctl pin verify <cid>`",
                ));
            }
            reply => reply?.into_inner().peers,
        };
    if !wait {
        output::note("scrubbing has begun; `ctl workers` shows its progress");
        return workers::print(encoding, peers);
    }
    // A peer that did not answer has not begun, so its earlier passes must not count.
    let (mut absent, started): (Vec<_>, Vec<_>) = peers.into_iter().partition(|peer| peer.workers.is_empty());
    let bar = progress::items(encoding, "blocks hashed");
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        peers = client.cluster().workers(WorkersRequest { local }).await?.into_inner().peers;
        peers.retain(|peer| started.iter().any(|other| other.peer_id == peer.peer_id));
        peers.iter_mut().for_each(|peer| peer.workers.retain(|worker| worker.name == WORKER));
        bar.set_position(
            scrubbers(&peers).map(|worker| worker.running_items.or(last_items(worker)).unwrap_or(0)).sum(),
        );
        if scrubbers(&peers).all(|worker| worker.running_items.is_none() && worker.next_run_in_ms != Some(0)) {
            break;
        }
    }
    bar.finish_and_clear();
    let damaged: u64 = scrubbers(&peers).filter_map(|worker| worker.last_run.as_ref()).map(|run| run.damaged).sum();
    let has_failed = scrubbers(&peers).any(|worker| State::of(worker) == State::Failed || worker.last_run.is_none());
    peers.append(&mut absent);
    workers::print(encoding, peers)?;
    if damaged > 0 {
        let blocks = output::count(damaged, "damaged block");
        output::note(format_args!(
            "found {blocks}; the peers repair what they can, and `ctl health replication` shows what is left"
        ));
    }
    if damaged > 0 || has_failed { Err(Failure::Exit(2)) } else { Ok(()) }
}

fn scrubbers(peers: &[PeerWorkers]) -> impl Iterator<Item = &Worker> {
    peers.iter().flat_map(|peer| &peer.workers)
}

fn last_items(worker: &Worker) -> Option<u64> {
    worker.last_run.as_ref().map(|run| run.items)
}
