//! `make bench-failover`: kills peers of a cluster with many pins, and measures how long the cluster takes to allocate
//! the lost replicas to other peers. All pins have identity CIDs, which contain the content itself, so the results do
//! not depend on the speed of the network. `disturbances` checks events that must not move any pins.

mod cluster;
mod disturbances;
mod follower;
mod repair;

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use ctl::local::cluster::Cluster;
use pinfold_common::config::Overrides;
use pinfold_common::security::tls::ServiceKind;
use serde_json::json;

use cluster::{all_pinned, all_pinned_at, fill, pinset, spread, status, until};
use repair::{FailureTest, is_away};

use crate::clusters::{current_leader, leader, single_pins, start_with};
use crate::report::Report;
use crate::rest::BenchError;

/// Timeout of every wait. It is so long that only a bug can exceed it.
const TIMEOUT: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const BATCH_SIZE: usize = 500;
const CLIENTS: usize = 4;
const RATE: u32 = 1000;
/// Default value of `repin.pins_per_second`.
const DEFAULT_RATE: u32 = 50;
/// Interval at which the current leader is killed.
const KILL_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which the cluster has no majority. It is several times the grace period, so that the cluster would have
/// enough time to move pins by mistake.
const WITHOUT_QUORUM: Duration = Duration::from_secs(20);

/// Number of clients that create pins during and after a repair.
const USERS: usize = 4;
/// Duration in seconds of each measurement with clients that create pins.
const USER_SECONDS: u64 = 8;

/// The values of `--failover`.
pub const RUNS: [&str; 11] = [
    "five",
    "seven",
    "foreground",
    "stepwise",
    "leaders",
    "quorum",
    "growth",
    "million",
    "flapping",
    "clocks",
    "starved",
];

pub async fn run(report: &mut Report, which: &[String], items: usize) -> Result<(), BenchError> {
    let folder = tempfile::Builder::new().prefix("pinfold-failover-").tempdir()?;
    for name in RUNS.into_iter().filter(|name| which.is_empty() || which.iter().any(|wanted| wanted == name)) {
        let folder = folder.path().join(name);
        match name {
            "five" => five(report, &folder).await?,
            "seven" => seven(report, &folder, items).await?,
            "foreground" => {
                foreground(report, &folder.join("default"), DEFAULT_RATE, 2_000).await?;
                foreground(report, &folder.join("fast"), RATE, 40_000).await?;
            }
            "stepwise" => stepwise(report, &folder, items).await?,
            "leaders" => leaders(report, &folder, items).await?,
            "quorum" => quorum(report, &folder, items).await?,
            "growth" => growth(report, &folder, items).await?,
            "million" => growth(report, &folder, 10 * items).await?,
            _ => disturbances::run(report, name, &folder).await?,
        }
        // Delete the data of each run, because it can take several gigabytes.
        let _ = std::fs::remove_dir_all(&folder);
    }
    Ok(())
}

fn settings(grace: &str) -> Overrides {
    vec![
        ("cluster.monitor_ping_interval", json!("2s")),
        ("repin.grace", json!(grace)),
        ("repin.pins_per_second", json!(RATE)),
        ("repin.max_unconfirmed_per_peer", json!(1_000_000)),
    ]
}

/// Kills two of five peers, including the leader. IPFS Cluster does not restore all replicas in this case.
async fn five(report: &mut Report, folder: &Path) -> Result<(), BenchError> {
    const PINS: usize = 600;
    let cluster = start_with(folder.to_owned(), 5, settings("5s")).await?;
    report.section("5 peers, 600 pins with two replicas; two peers killed at the same time, including the leader");
    fill(&cluster, "five", PINS, (2, 2), |_| Vec::new()).await?;
    let spread = spread(&cluster, &pinset(&cluster, 0).await?);
    let even = spread.iter().all(|count| (216..=264).contains(count));
    report.goal("each peer has 240 pins ± 10%", even, &format!("{spread:?}"));
    all_pinned(&cluster).await?;
    let leader = leader(&cluster).await;
    let mut test = FailureTest::new(&cluster, (leader + 2) % 5).await?;
    test.kill(&[leader, (leader + 1) % 5]).await;
    test.repaired().await?.report(report, "five");
    cluster.stop().await;
    Ok(())
}

/// Kills two of five peers, and compares the latency of new pins during and after the repair.
async fn foreground(report: &mut Report, folder: &Path, rate: u32, pins: usize) -> Result<(), BenchError> {
    let mut settings = settings("0s");
    settings.retain(|(key, _)| *key != "repin.pins_per_second");
    settings.push(("repin.pins_per_second", json!(rate)));
    let cluster = start_with(folder.to_owned(), 5, settings).await?;
    report.section(&format!(
        "5 peers, {pins} pins with two replicas; two peers killed, {rate} moves per second, \
         {USERS} clients create pins"
    ));
    fill(&cluster, "foreground", pins, (2, 2), |_| Vec::new()).await?;
    all_pinned(&cluster).await?;
    let leader = leader(&cluster).await;
    let (at, dead) = ((leader + 1) % 5, [(leader + 2) % 5, (leader + 3) % 5]);
    let counter = Arc::new(AtomicU64::new(0));
    let measure_pins = || single_pins(&cluster.peers[at].api, USERS, USER_SECONDS, &counter);
    futures::future::join_all(dead.map(|index| cluster.peers[index].kill())).await;
    let at_start =
        until("the repair has started", || async { status(&cluster, at).await.filter(|now| now.moved > 0) }).await?;
    let during = measure_pins().await?;
    let now = status(&cluster, at).await.ok_or("no status")?;
    let moves = (now.moved - at_start.moved) as f64 / USER_SECONDS as f64;
    report.figure(&format!("foreground.{rate}.moves"), "moves during the measurement", moves, "/s");
    report.goal(
        "the repair continues, with at least half of the configured rate",
        moves >= f64::from(rate) / 2.0 && now.under_replicated > 0,
        &format!("{moves:.0}/s, {} left", now.under_replicated),
    );
    until("the repair is complete", || async {
        status(&cluster, at).await.filter(|now| now.under_replicated == 0 && now.unconfirmed == 0)
    })
    .await?;
    all_pinned_at(&cluster, &(0..5).filter(|index| !dead.contains(index)).collect::<Vec<_>>()).await?;
    let after = measure_pins().await?;
    for (name, what, share) in [("p50", "median", 0.5), ("p99", "99th percentile", 0.99)] {
        let (during, after) = (during.quantile_ms(share), after.quantile_ms(share));
        report.figure(
            &format!("foreground.{rate}.{name}"),
            &format!("single pins during the repair, {what}"),
            during,
            "ms",
        );
        report.figure(
            &format!("foreground.{rate}.{name}.after"),
            &format!("single pins after the repair, {what}"),
            after,
            "ms",
        );
        let ratio = during / after;
        if rate == DEFAULT_RATE {
            report.goal(
                &format!("latency at most doubles during the repair, {what}"),
                ratio <= 2.0,
                &format!("{ratio:.2}"),
            );
        } else {
            report.figure(&format!("foreground.{rate}.{name}.ratio"), "latency during / after the repair", ratio, "x");
        }
    }
    report.goal(
        "all pins are accepted",
        during.failed + after.failed == 0,
        &format!("{} failed during and {} after the repair", during.failed, after.failed),
    );
    cluster.stop().await;
    Ok(())
}

/// Starts seven peers with two to three replicas of each pin. Returns the cluster and its leader.
async fn seven_peers(folder: &Path, items: usize) -> Result<(Cluster, usize), BenchError> {
    let cluster = start_with(folder.to_owned(), 7, settings("5s")).await?;
    fill(&cluster, "seven", items, (2, 3), |_| Vec::new()).await?;
    all_pinned(&cluster).await?;
    let leader = leader(&cluster).await;
    Ok((cluster, leader))
}

fn title(items: usize, what: &str) -> String {
    format!("7 peers, {items} pins with two to three replicas; {what}")
}

/// Kills three of seven peers at the same time, including the leader.
async fn seven(report: &mut Report, folder: &Path, items: usize) -> Result<(), BenchError> {
    report.section(&title(items, "three peers killed at the same time, including the leader"));
    let (cluster, leader) = seven_peers(folder, items).await?;
    let mut test = FailureTest::new(&cluster, (leader + 3) % 7).await?;
    test.kill(&[leader, (leader + 1) % 7, (leader + 2) % 7]).await;
    let repair = test.repaired().await?;
    repair.report(report, "seven");
    let since_away = repair.first_move.saturating_duration_since(repair.all_away);
    report.figure("seven.first", "from detection to the first move", since_away.as_secs_f64(), "s");
    let rate = repair.rate();
    report.figure("seven.rate", "moves", rate, "/s");
    let within = (f64::from(RATE) * 0.9..=f64::from(RATE) * 1.1).contains(&rate);
    report.goal("rate of moves as configured ± 10%", within, &format!("{rate:.0} of {RATE}"));
    cluster.stop().await;
    Ok(())
}

/// Kills three of seven peers one after the other, the last one during the repair.
async fn stepwise(report: &mut Report, folder: &Path, items: usize) -> Result<(), BenchError> {
    report.section(&title(items, "three peers killed one after the other, the leader first"));
    let (cluster, leader) = seven_peers(folder, items).await?;
    let mut test = FailureTest::new(&cluster, (leader + 3) % 7).await?;
    // After the first kill, every pin still has two replicas.
    test.kill(&[leader]).await;
    until("the first peer is considered away", || async {
        status(&cluster, test.at).await.filter(|now| is_away(now, 1))
    })
    .await?;
    test.kill(&[(leader + 1) % 7]).await;
    until("the repair has started", || async { (test.follower.pinset().moved > 0).then_some(()) }).await?;
    let left = test.below();
    report.goal("the third peer is killed during the repair", left > 0, &format!("{left} pins below their minimum"));
    test.kill(&[(leader + 2) % 7]).await;
    test.repaired().await?.report(report, "stepwise");
    cluster.stop().await;
    Ok(())
}

/// Kills three of seven peers at the same time. Once they are considered away, keeps killing the consensus-svc of the
/// current leader. Earlier kills would only delay the test, because each new leader restarts the timeouts.
async fn leaders(report: &mut Report, folder: &Path, items: usize) -> Result<(), BenchError> {
    report.section(&title(items, "three peers killed at the same time, then the current leader every 5 s"));
    let (cluster, leader) = seven_peers(folder, items).await?;
    let mut test = FailureTest::new(&cluster, (leader + 3) % 7).await?;
    test.kill(&[leader, (leader + 1) % 7, (leader + 2) % 7]).await;
    until("all killed peers are considered away", || async {
        status(&cluster, test.at).await.filter(|now| is_away(now, 3))
    })
    .await?;
    let killed = std::cell::Cell::new(0);
    let repair = tokio::select! {
        result = test.repaired() => result?,
        result = kill_leaders(&cluster, &killed) => match result? {},
    };
    repair.report(report, "leaders");
    let killed = killed.get();
    report.goal("leaders were killed during the repair", killed >= 2, &killed.to_string());
    cluster.stop().await;
    Ok(())
}

/// Repeatedly kills the current leader. Restarts it at once, because the cluster needs all remaining peers for a
/// majority, and the supervisor would wait longer after each kill.
async fn kill_leaders(cluster: &Cluster, killed: &std::cell::Cell<usize>) -> Result<Infallible, BenchError> {
    loop {
        tokio::time::sleep(KILL_INTERVAL).await;
        let Some(leader) = current_leader(cluster).await else { continue };
        let consensus = cluster.peers[leader].service(ServiceKind::Consensus).ok_or("no consensus service")?;
        consensus.kill().await;
        consensus.resume().await;
        killed.set(killed.get() + 1);
    }
}

/// Kills four of seven peers at the same time, so that no majority is left. No pin may move until two of them are
/// started again.
async fn quorum(report: &mut Report, folder: &Path, items: usize) -> Result<(), BenchError> {
    report.section(&title(items, "four peers killed at the same time, two of them return after 20 s"));
    let (cluster, leader) = seven_peers(folder, items).await?;
    let mut test = FailureTest::new(&cluster, (leader + 4) % 7).await?;
    let peer = |step: usize| (leader + step) % 7;
    test.kill(&[peer(0), peer(1), peer(2), peer(3)]).await;
    tokio::time::sleep(WITHOUT_QUORUM).await;
    let moved = test.follower.pinset().moved;
    report.goal("nothing moves without a majority", moved == 0, &moved.to_string());
    test.revive(&[peer(2), peer(3)]).await;
    test.repaired().await?.report(report, "quorum");
    cluster.stop().await;
    Ok(())
}

/// Kills three peers one after the other. They hold 1,000, 10,000 and 100,000 pins. The repair time must depend on the
/// number of these pins, not on the size of the pinset.
async fn growth(report: &mut Report, folder: &Path, items: usize) -> Result<(), BenchError> {
    let cluster = start_with(folder.to_owned(), 5, settings("0s")).await?;
    report.section(&format!("5 peers, {items} pins, no grace period: time from the kill to the last move"));
    let ids: Vec<Vec<u8>> = cluster.peers.iter().map(|peer| peer.peer_id.to_bytes()).collect();
    let (few, some) = (1000.min(items / 100), 10_000.min(items / 10));
    let many = 100_000.min(items - few - some);
    // Only peers 2 to 4 are killed. The leader is peer 0 or 1, so no kill causes an election.
    fill(&cluster, "few", few, (2, 2), |_| vec![ids[4].clone(), ids[0].clone()]).await?;
    fill(&cluster, "some", some, (2, 2), |_| vec![ids[3].clone(), ids[1].clone()]).await?;
    fill(&cluster, "many", many, (2, 2), |number| vec![ids[2].clone(), ids[number % 2].clone()]).await?;
    fill(&cluster, "rest", items - few - some - many, (1, 1), |number| vec![ids[number % 2].clone()]).await?;
    all_pinned(&cluster).await?;
    let mut additional = Vec::new();
    for victim in [4, 3, 2] {
        let mut test = FailureTest::new(&cluster, 0).await?;
        test.kill(&[victim]).await;
        let killed = std::time::Instant::now();
        let repair = test.repaired().await?;
        let took = (repair.last_move - killed).as_secs_f64();
        let name = format!("growth.{items}.{}", repair.needed);
        report.figure(&name, &format!("{} of {items} moved", repair.needed), took, "s");
        repair.check(report);
        additional.push(took - repair.needed as f64 / f64::from(RATE));
        cluster.peers[victim].resume().await;
        cluster.wait_ready(TIMEOUT, |_, _| {}).await?;
        until("all peers are back and all replicas are confirmed", || async {
            status(&cluster, 0).await.filter(|status| status.peers.is_empty() && status.unconfirmed == 0)
        })
        .await?;
    }
    // The cluster needs some time to detect the failure, in addition to the time for the moves.
    let worst = additional.iter().copied().fold(0.0, f64::max);
    report.figure("failover.additional", "time beyond what the moves need at the configured rate", worst, "s");
    cluster.stop().await;
    Ok(())
}
