//! `ctl rebalance`: shows how evenly pins are distributed, and starts and stops rebalancing. The cluster continues to
//! rebalance when this command ends.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use pinfold_common::ids;
use pinfold_common::metric::{FREESPACE, REPOSIZE};
use pinfold_proto::api::MetricsRequest;
use pinfold_proto::types::repin_change_call::Switch;
use pinfold_proto::types::repin_status_reply::Phase;
use pinfold_proto::types::{Metric, PeerLoad, RepinChangeCall, RepinStatusCall, RepinStatusReply};

use super::repin::status::phase;
use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::output;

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
    /// Show how many pins each peer holds and how many would move, without changing anything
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
    let before = status(client).await?;
    let plan = Plan::of(&before.loads, &average_pin_sizes(client).await);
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
    let plan = Plan::of(&status(client).await?.loads, &average_pin_sizes(client).await);
    plan.print(encoding)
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

/// Returns the average size of the pins on each peer: the size of its repository divided by its number of pins. Used to
/// estimate how much data will move.
async fn average_pin_sizes(client: &Client) -> BTreeMap<Vec<u8>, u64> {
    let mut sizes = BTreeMap::new();
    for name in [FREESPACE, REPOSIZE] {
        let asked = client.cluster().metrics(MetricsRequest { name: name.to_owned() }).await;
        let metrics = asked.map(|reply| reply.into_inner().metrics).unwrap_or_default();
        let size = |metric: Metric| Some((metric.peer, metric.used_bytes.checked_div(metric.pinned_items)?));
        sizes.extend(metrics.into_iter().filter_map(size));
    }
    sizes
}

/// Shows the progress until all pins are moved and their old copies are removed. Gives up if no copy has completed for
/// [`STALL_TIMEOUT`], for example because a peer is down.
async fn follow(client: &Client, mut now: RepinStatusReply, moves: u64) -> Outcome {
    let bar = progress_bar(moves);
    let missing_before = now.missing;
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
        // `left` is 0 until the cluster has counted the pins to move.
        if run.left > 0 || !run.running {
            bar.set_position(moves.saturating_sub(run.left));
        }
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

/// The number of pins that each peer has, sends and receives.
#[derive(Debug, PartialEq, Eq)]
struct Plan(Vec<Row>);

#[derive(Debug, PartialEq, Eq)]
struct Row {
    peer: String,
    pins: u64,
    share: u64,
    is_included: bool,
    outgoing: u64,
    incoming: u64,
    /// Estimated total size of the pins that will leave the peer.
    outgoing_bytes: Option<u64>,
}

impl Plan {
    fn of(loads: &[PeerLoad], sizes: &BTreeMap<Vec<u8>, u64>) -> Plan {
        let row = |load: &PeerLoad| {
            let is_included = load.takes_part;
            let outgoing = if is_included { load.pins.saturating_sub(load.share) } else { 0 };
            let average = sizes.get(&load.peer_id);
            Row {
                peer: ids::peer_from_bytes(&load.peer_id).map(|id| id.to_string()).unwrap_or_default(),
                pins: load.pins,
                share: load.share,
                is_included,
                outgoing,
                incoming: if is_included { load.share.saturating_sub(load.pins) } else { 0 },
                outgoing_bytes: average.map(|average| average.saturating_mul(outgoing)),
            }
        };
        Plan(loads.iter().map(row).collect())
    }

    fn moves(&self) -> u64 {
        self.0.iter().map(|row| row.outgoing).sum()
    }

    /// Estimated size of all moves, or `None` if a sending peer does not report its repository size.
    fn bytes(&self) -> Option<u64> {
        self.0.iter().filter(|row| row.outgoing > 0).map(|row| row.outgoing_bytes).sum()
    }

    fn print(&self, encoding: Encoding) -> Outcome {
        match encoding {
            Encoding::Text => output::print(&self.text()),
            Encoding::Json => output::print_json(&self.json()),
        }
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for row in &self.0 {
            let _ = write!(text, "{} | Pins: {} | ", row.peer, row.pins);
            let share = row.share;
            let _ = match (row.is_included, row.outgoing, row.incoming) {
                (false, _, _) => {
                    writeln!(text, "excluded: unavailable, draining, in maintenance, or its IPFS node is down")
                }
                (true, 0, 0) => writeln!(text, "Share: {share}"),
                (true, 0, incoming) => writeln!(text, "Share: {share} | receives up to {incoming}"),
                (true, outgoing, _) => match row.outgoing_bytes {
                    Some(bytes) => {
                        writeln!(text, "Share: {share} | sends {outgoing}, about {}", output::size_text(bytes))
                    }
                    None => writeln!(text, "Share: {share} | sends {outgoing}"),
                },
            };
        }
        let _ = match (self.moves(), self.bytes()) {
            (0, _) => writeln!(text, "Nothing to move"),
            (moves, Some(bytes)) => writeln!(
                text,
                "{} to move, about {} (estimated from repository sizes)",
                output::count(moves, "pin"),
                output::size_text(bytes)
            ),
            (moves, None) => {
                writeln!(
                    text,
                    "{} to move; size unknown, because a sending peer does not report its repository size",
                    output::count(moves, "pin")
                )
            }
        };
        text
    }

    fn json(&self) -> serde_json::Value {
        let rows: Vec<serde_json::Value> = self
            .0
            .iter()
            .map(|row| {
                serde_json::json!({
                    "peer": row.peer, "items": row.pins, "share": row.share, "takes_part": row.is_included,
                    "gives": row.outgoing, "takes": row.incoming, "gives_bytes": row.outgoing_bytes,
                })
            })
            .collect();
        serde_json::json!({ "moves": self.moves(), "bytes": self.bytes(), "peers": rows })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(peer: u8, pins: u64, share: u64) -> PeerLoad {
        PeerLoad { peer_id: vec![peer], pins, share, takes_part: share > 0 }
    }

    #[test]
    fn the_plan_shows_counts_and_estimated_sizes_per_peer() {
        let loads = [load(1, 90, 40), load(2, 10, 40), load(3, 20, 40), load(4, 7, 0)];
        let sizes = BTreeMap::from([(vec![1], 1_000_000)]);
        let plan = Plan::of(&loads, &sizes);
        assert_eq!((plan.moves(), plan.bytes()), (50, Some(50_000_000)));
        let text = plan.text();
        assert!(text.contains("Share: 40 | sends 50, about 50 MB") && text.contains("receives up to 30"), "{text}");
        assert!(text.contains("excluded") && text.contains("50 pins to move, about"), "{text}");
        assert_eq!(plan.json()["peers"][1]["takes"], 30);

        let plan = Plan::of(&loads, &BTreeMap::new());
        assert_eq!(plan.bytes(), None);
        assert!(plan.text().contains("size unknown"));
        let even = Plan::of(&[load(1, 4, 4), load(2, 3, 4)], &BTreeMap::new());
        assert!(even.text().contains("Nothing to move"), "{}", even.text());
    }
}
