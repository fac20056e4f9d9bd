//! `ctl rebalance`: shows how evenly the peers are filled, and starts and stops rebalancing. The cluster continues to
//! rebalance when this command ends.

use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use pinfold_common::ids;
use pinfold_common::model::phrases::load_change;

use pinfold_proto::types::repin_change_call::Switch;
use pinfold_proto::types::repin_status_reply::Phase;
use pinfold_proto::types::{PeerLoad, RepinChangeCall, RepinStatusCall, RepinStatusReply};

use super::repin::status::phase;
use super::usage::bar;
use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::output;
use crate::peer_names::Members;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum time to retry while the cluster has no leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time to wait for the next complete copy, after all pins have been assigned to their new peers.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Each pin keeps its number of copies: an old copy is removed only after the new one is complete. \
                          Pins move at the rate set with `ctl repin rate`, and only while no pin is under-replicated. \
                          Pins that are replicated to every peer do not move."
)]
pub struct Rebalance {
    #[command(flatten)]
    pub action: RebalanceAction,
    /// With --apply: return at once instead of showing the progress
    #[arg(long, requires = "apply")]
    pub no_wait: bool,
}

#[derive(Clone, Copy, Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct RebalanceAction {
    /// Show how full each peer is now and would be afterwards, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Start rebalancing and show the progress
    #[arg(long)]
    pub apply: bool,
    /// Stop rebalancing. Copies that have already started are still completed
    #[arg(long)]
    pub stop: bool,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: &Rebalance) -> Outcome {
    if arguments.action.stop {
        change(client, Switch::StopRebalance).await?;
        return print_message(encoding, "rebalancing stopped; copies in progress are completed");
    }
    let (plan, before) = Plan::read(client).await?;
    if arguments.action.dry_run {
        if encoding == Encoding::Text && before.rebalance.unwrap_or_default().running {
            output::note("Rebalancing is in progress; `ctl rebalance --stop` stops it.");
        }
        return plan.print(encoding);
    }
    let started = change(client, Switch::Rebalance).await?;
    if arguments.no_wait {
        return print_message(
            encoding,
            "rebalancing started; `--dry-run` shows the remaining moves, and `--stop` stops it",
        );
    }
    if encoding == Encoding::Text && plan.moves() > 0 {
        output::note("The cluster continues even if this command is interrupted; `ctl rebalance --stop` stops it.");
    }
    follow(client, started, plan.moves()).await?;
    let (result, _) = Plan::read(client).await?;
    result.print(encoding)
}

fn print_message(encoding: Encoding, message: &str) -> Outcome {
    match encoding {
        Encoding::Text => output::print(&format!("{message}\n")),
        Encoding::Json => output::print_json(&serde_json::json!({ "message": message })),
    }
}

async fn status(client: &Client) -> Outcome<RepinStatusReply> {
    Ok(client.repin().status(RepinStatusCall { loads: true }).await?.into_inner())
}

async fn change(client: &Client, switch: Switch) -> Outcome<RepinStatusReply> {
    let call = RepinChangeCall { switch: switch as i32, ..RepinChangeCall::default() };
    Ok(client.repin().change(call).await?.into_inner())
}

/// Shows the progress until all pins are moved and their old copies are removed. Gives up if no copy has completed for
/// [`STALL_TIMEOUT`], for example because a peer is down.
async fn follow(client: &Client, mut now: RepinStatusReply, moves: u64) -> Outcome {
    let bar = progress_bar(moves);
    let missing_before = now.missing;
    let moved_before = now.rebalance.unwrap_or_default().moved;
    let mut last_progress = (Instant::now(), now.unconfirmed);
    loop {
        let run = now.rebalance.unwrap_or_default();
        if run.running || now.unconfirmed != last_progress.1 {
            last_progress = (Instant::now(), now.unconfirmed);
        }
        if !run.running && (now.unconfirmed == 0 || last_progress.0.elapsed() >= STALL_TIMEOUT) {
            bar.finish_and_clear();
            if now.unconfirmed > 0 {
                output::note(format_args!(
                    "Old copies that are kept until the new ones are complete: {}",
                    now.unconfirmed
                ));
            }
            // `missing` may be lower than before, because a new leader starts counting from zero.
            if now.missing > missing_before {
                let missing = output::count(now.missing - missing_before, "pin");
                output::note(format_args!(
                    "{missing} moved, but no peer has the content; see `ctl status --filter error`"
                ));
            }
            return Ok(());
        }
        bar.set_position(run.moved.saturating_sub(moved_before).min(moves));
        let is_blocked = match now.phase() {
            Phase::Moving | Phase::Idle | Phase::Unspecified => false,
            Phase::Waiting | Phase::Paused | Phase::Stopped | Phase::Disabled => run.running,
        };
        bar.set_message(if is_blocked {
            format!("waiting: re-replication is {} ({})", phase(&now), now.reason)
        } else {
            format!("incomplete copies: {}", now.unconfirmed)
        });
        now = next_status(client).await?;
    }
}

/// Requests the status. Retries errors for up to [`LEADER_TIMEOUT`], because the next leader continues the rebalancing.
async fn next_status(client: &Client) -> Outcome<RepinStatusReply> {
    let started = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match client.repin().status(RepinStatusCall::default()).await {
            Ok(reply) => return Ok(reply.into_inner()),
            Err(_) if started.elapsed() < LEADER_TIMEOUT => {}
            Err(status) => return Err(status.into()),
        }
    }
}

fn progress_bar(moves: u64) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new(moves);
    if let Ok(style) = ProgressStyle::with_template("{bar:30} {pos}/{len} {per_sec} {eta} {wide_msg}") {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

/// What each peer holds, and what it would hold after a rebalance.
struct Plan {
    loads: Vec<PeerLoad>,
    members: Members,
}

impl Plan {
    async fn read(client: &Client) -> Outcome<(Plan, RepinStatusReply)> {
        let status = status(client).await?;
        let members = Members::for_results(client).await;
        Ok((Plan { loads: status.loads.clone(), members }, status))
    }

    fn moves(&self) -> u64 {
        self.loads.iter().map(|load| load.gives).sum()
    }

    fn bytes(&self) -> u64 {
        self.loads.iter().map(|load| load.gives_bytes).sum()
    }

    fn print(&self, encoding: Encoding) -> Outcome {
        let mut rows = Vec::new();
        let mut text = String::new();
        for load in &self.loads {
            let peer = ids::peer_from_bytes(&load.peer_id)?;
            let fill = |bytes: u64| {
                if load.capacity_bytes == 0 { output::size_text(bytes) } else { bar(bytes, load.capacity_bytes) }
            };
            let after =
                if load.gives + load.takes > 0 { format!(" → {}", fill(load.share_bytes)) } else { String::new() };
            let name = self.members.label(&peer);
            let size = output::size_text(load.bytes);
            let _ = writeln!(
                text,
                "{name} | Pins: {}, {size} | Fill: {}{after} | {}",
                load.pins,
                fill(load.bytes),
                load_change(load)
            );
            rows.push(serde_json::json!({
                "peer": peer.to_string(), "items": load.pins, "share": load.share, "takes_part": load.takes_part,
                "gives": load.gives, "takes": load.takes, "gives_bytes": load.gives_bytes,
                "capacity": load.capacity_bytes, "size": load.bytes, "size_after": load.share_bytes,
            }));
        }

        match (encoding, self.moves()) {
            (Encoding::Json, moves) => {
                output::print_json(&serde_json::json!({ "moves": moves, "bytes": self.bytes(), "peers": rows }))
            }
            (Encoding::Text, 0) => output::print(&format!("{text}Nothing to move\n")),
            (Encoding::Text, moves) => output::print(&format!(
                "{text}{} to move, {}\n",
                output::count(moves, "copy"),
                output::size_text(self.bytes())
            )),
        }
    }
}
