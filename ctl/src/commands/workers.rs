//! `ctl workers`: lists the maintenance of the peers, and pauses or throttles it.

use std::time::Duration;

use pinfold_common::ids;
use pinfold_common::program::workers::{State, details};
use pinfold_proto::api::{ChangeWorkerRequest, PeerWorkers, WorkersRequest};
use pinfold_proto::types::worker_change::Change;
use pinfold_proto::types::{Worker, WorkerChange};
use serde_json::{Value, json};

use crate::cli::{self, Encoding};
use crate::client::{Client, Failure, Outcome};
use crate::output::{self, Cell, Table, Tone};

#[derive(Clone, Debug, clap::Args)]
pub struct Workers {
    /// Show or change only the workers of the contacted peer
    #[arg(long, global = true)]
    pub local: bool,
    #[command(subcommand)]
    pub action: Option<Action>,
}

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Action {
    /// Stop a worker for a while
    Pause {
        /// Name of the worker, as shown by `ctl workers`
        name: String,
        /// Time after which the worker continues; at most 168h
        #[arg(long = "for", value_parser = cli::duration, default_value = "1h", value_name = "DURATION")]
        duration: Duration,
    },
    /// End the pause of a worker
    Resume {
        /// Name of the worker, as shown by `ctl workers`
        name: String,
    },
    /// Begin a new run of a worker now, such as `announce`, `scrub` or `content-backups`
    Start {
        /// Name of the worker, as shown by `ctl workers`
        name: String,
    },
    /// Let a worker rest between its steps
    Throttle {
        /// Name of the worker, as shown by `ctl workers`
        name: String,
        /// Share of its time that the worker may work, from 1% to 100%
        #[arg(value_parser = percent)]
        percent: u32,
    },
}

fn percent(text: &str) -> Result<u32, String> {
    let number = text.strip_suffix('%').unwrap_or(text).parse().ok();
    number.filter(|number| (1..=100).contains(number)).ok_or_else(|| "expected a number from 1 to 100".to_owned())
}

impl From<Action> for WorkerChange {
    fn from(action: Action) -> WorkerChange {
        let (name, change) = match action {
            Action::Pause { name, duration } => (name, Change::PauseSeconds(duration.as_secs_f64().ceil() as u64)),
            Action::Resume { name } => (name, Change::Resume(true)),
            Action::Start { name } => (name, Change::Start(true)),
            Action::Throttle { name, percent } => (name, Change::ThrottlePercent(percent)),
        };
        WorkerChange { name, change: Some(change) }
    }
}

pub async fn run(client: &Client, encoding: Encoding, Workers { local, action }: Workers) -> Outcome {
    let reply = match action {
        None => client.cluster().workers(WorkersRequest { local }).await?,
        Some(action) => {
            client.cluster().change_worker(ChangeWorkerRequest { local, change: Some(action.into()) }).await?
        }
    };
    print(encoding, reply.into_inner().peers)
}

/// Prints the workers. Fails if a peer has not answered.
pub fn print(encoding: Encoding, mut peers: Vec<PeerWorkers>) -> Outcome {
    peers.sort_by(|left, right| left.peername.cmp(&right.peername));
    match encoding {
        Encoding::Json => output::print_all_json(&peers.iter().map(peer_json).collect::<Outcome<Vec<_>>>()?)?,
        Encoding::Text => print_table(&peers)?,
    }
    if peers.iter().any(|peer| !peer.error.is_empty()) { Err(Failure::Exit(2)) } else { Ok(()) }
}

fn print_table(peers: &[PeerWorkers]) -> Outcome {
    let mut table = Table::new(&["PEER", "WORKER", "STATE", "DETAILS"]);
    for peer in peers {
        let name = match peer.peername.as_str() {
            "" => ids::peer_from_bytes(&peer.peer_id)?.to_string(),
            name => name.to_owned(),
        };
        for worker in &peer.workers {
            let state = State::of(worker);
            let tone = match state {
                State::Idle => Tone::Neutral,
                State::Running | State::Paused => Tone::Busy,
                State::Failed => Tone::Bad,
            };
            table.add(vec![
                (&name).into(),
                (&worker.name).into(),
                Cell::new(state.name(), tone),
                details(worker).into(),
            ])?;
        }
        if !peer.error.is_empty() {
            table.add(vec![name.into(), "-".into(), Cell::new("error", Tone::Bad), (&peer.error).into()])?;
        }
    }
    table.finish()
}

fn peer_json(peer: &PeerWorkers) -> Outcome<Value> {
    Ok(json!({
        "peer": ids::peer_from_bytes(&peer.peer_id)?.to_string(),
        "peername": peer.peername,
        "workers": peer.workers.iter().map(worker_json).collect::<Vec<_>>(),
        "error": peer.error,
    }))
}

fn worker_json(worker: &Worker) -> Value {
    let last_run = worker.last_run.as_ref().map(|run| {
        json!({
            "ended_ago_ms": run.ended_ago_ms,
            "duration_ms": run.duration_ms,
            "items": run.items,
            "damaged": run.damaged,
            "error": run.error,
        })
    });
    json!({
        "name": worker.name,
        "state": State::of(worker).name(),
        "unit": worker.unit,
        "throttle_percent": worker.throttle_percent,
        "paused_for_ms": worker.paused_for_ms,
        "running_items": worker.running_items,
        "last_run": last_run,
        "next_run_in_ms": worker.next_run_in_ms,
    })
}
