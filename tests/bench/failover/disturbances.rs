//! Tests disturbances that must not cause any pin to move: a peer that repeatedly stops responding, clocks that jump,
//! and processes that get very little CPU time. `tests/simulation` covers such disturbances over longer times.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ctl::local::cluster::{Cluster, Ipfs};
use ctl::local::peer::Peer;
use pinfold_proto::types::peer_repin::State;
use pinfold_test_http::Request;
use pinfold_tests::clock::{self, ShiftableClocks};
use pinfold_tests::process;
use rustix::process::Signal;

use super::cluster::{all_pinned, fill, spread, status};
use super::repair::FailureTest;
use super::settings;
use crate::clusters::{leader, start_of, start_with};
use crate::report::Report;
use crate::rest::BenchError;

const DURATION: Duration = Duration::from_secs(60);
const ITEMS: usize = 2000;
const PEERS: u16 = 5;
/// Interval at which the flapping peer is paused. Each pause lasts for half of this time, which is less than the grace
/// period.
const FLAP: Duration = Duration::from_secs(20);
const FLAP_GRACE: &str = "15s";
/// Interval at which a slowed-down process is resumed. It then runs for a short time and is paused again.
const CYCLE: Duration = Duration::from_millis(400);
/// A slowed-down process runs for 1/`SHARE` of each interval.
const SHARE: u32 = 20;
const JUMP_INTERVAL: Duration = Duration::from_secs(5);
const HOUR: i64 = 3600;
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

pub async fn run(report: &mut Report, name: &str, folder: &Path) -> Result<(), BenchError> {
    match name {
        "flapping" => flapping(report, folder).await,
        "clocks" => clocks(report, folder).await,
        _ => starved(report, folder).await,
    }
}

/// How often the status checks during a disturbance have found a problem.
struct Observations {
    moved: usize,
    /// Number of status checks in which a peer was considered away.
    away: usize,
    /// Number of status checks in which a peer was suspected.
    suspected: usize,
    checks: usize,
}

async fn watch(
    cluster: &Cluster,
    at: usize,
    disturbance: impl Future<Output = BenchError>,
) -> Result<Observations, BenchError> {
    fill(cluster, "calm", ITEMS, (2, 3), |_| Vec::new()).await?;
    all_pinned(cluster).await?;
    let test = FailureTest::new(cluster, at).await?;
    let observe = async {
        let mut observed = Observations { moved: 0, away: 0, suspected: 0, checks: 0 };
        let started = Instant::now();
        while started.elapsed() < DURATION {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(now) = status(cluster, at).await else { continue };
            let is = |state: State| now.peers.iter().any(|peer| peer.state() == state);
            observed.checks += 1;
            observed.away += usize::from(is(State::Away));
            observed.suspected += usize::from(is(State::Doubted));
        }
        observed.moved = test.follower.pinset().moved;
        observed
    };
    tokio::select! {
        observed = observe => Ok(observed),
        failed = disturbance => Err(failed),
    }
}

impl Observations {
    fn check(&self, report: &mut Report, allowed: usize) {
        let Observations { moved, away, suspected, checks } = self;
        report.goal(
            "no peer is considered away",
            *away == 0,
            &format!("suspected in {suspected} of {checks} status checks"),
        );
        report.goal(&format!("at most {allowed} pins are moved"), *moved <= allowed, &format!("{moved} moved"));
    }
}

fn signal(peer: &Peer, signal: Signal) -> Result<(), BenchError> {
    for service in peer.services() {
        service.signal(signal)?;
    }
    Ok(())
}

/// Whether all processes of the peer are stopped.
fn is_stopped(peer: &Peer) -> bool {
    peer.services().filter_map(|service| service.pid()).all(process::is_stopped)
}

async fn flapping(report: &mut Report, folder: &Path) -> Result<(), BenchError> {
    report.section(&format!(
        "5 peers, {ITEMS} pins; one peer is paused for half of every {FLAP:?}, for one minute \
         (grace period {FLAP_GRACE})"
    ));
    let cluster = start_with(folder.to_owned(), PEERS, settings(FLAP_GRACE)).await?;
    let at = leader(&cluster).await;
    let peer = &cluster.peers[(at + 1) % usize::from(PEERS)];
    let flaps = AtomicUsize::new(0);
    let flap = async {
        loop {
            tokio::time::sleep(FLAP / 2).await;
            if let Err(failed) = signal(peer, Signal::STOP) {
                return failed;
            }
            tokio::time::sleep(FLAP / 2).await;
            flaps.fetch_add(usize::from(is_stopped(peer)), Ordering::Relaxed);
            if let Err(failed) = signal(peer, Signal::CONT) {
                return failed;
            }
        }
    };
    let observed = watch(&cluster, at, flap).await?;
    signal(peer, Signal::CONT)?;
    let own = spread(&cluster, &super::pinset(&cluster, at).await?)[(at + 1) % usize::from(PEERS)];
    report.goal("the peer was paused and suspected", observed.suspected > 0, &format!("{} times", flaps.into_inner()));
    observed.check(report, own / 1000);
    cluster.stop().await;
    Ok(())
}

/// Every few seconds, sets the wall clock of another peer an hour forward or back. The monotonic clocks do not change.
async fn clocks(report: &mut Report, folder: &Path) -> Result<(), BenchError> {
    report.section(&format!("5 peers, {ITEMS} pins; every 5 s the clock of one peer jumps an hour forward or back"));
    let clocks = ShiftableClocks::compile();
    let ipfs = Ipfs::Embedded { gateways: Vec::new() };
    let cluster = start_of(clocks.programs(), folder.to_owned(), PEERS, ipfs, settings("5s")).await?;
    let at = leader(&cluster).await;
    let jumps_seen = AtomicUsize::new(0);
    let jump = async {
        for number in 0..usize::MAX {
            let peer = &cluster.peers[number % usize::from(PEERS)];
            clock::shift(peer, if number.is_multiple_of(2) { HOUR } else { -HOUR });
            tokio::time::sleep(JUMP_INTERVAL).await;
            jumps_seen.fetch_add(usize::from(is_off(&peer.api).await), Ordering::Relaxed);
        }
        unreachable!("numbers do not end")
    };
    let observed = watch(&cluster, at, jump).await?;
    let jumps_seen = jumps_seen.into_inner();
    report.goal(
        "the jumps took effect",
        jumps_seen >= 5,
        &format!("{jumps_seen} jumps were visible in the answers of the peers"),
    );
    observed.check(report, 0);
    cluster.stop().await;
    Ok(())
}

/// Whether the `Date` header of the peer differs from the real time by more than half an hour.
async fn is_off(authority: &str) -> bool {
    let Ok(reply) = Request::line("GET /id").send(authority).await else { return false };
    let date = reply.header("date").first().and_then(|date| httpdate::parse_http_date(date).ok());
    let Some(date) = date else { return false };
    let now = std::time::SystemTime::now();
    let difference = now.duration_since(date).or_else(|_| date.duration_since(now)).unwrap_or_default();
    difference.as_secs() * 2 > HOUR.unsigned_abs()
}

/// Repeatedly pauses the processes of the leader and of another peer, so that they run for only 5% of the time.
async fn starved(report: &mut Report, folder: &Path) -> Result<(), BenchError> {
    report.section(&format!(
        "5 peers, {ITEMS} pins; the leader and one more peer run for only 5% of the time, for one minute"
    ));
    let cluster = start_with(folder.to_owned(), PEERS, settings("5s")).await?;
    let first = leader(&cluster).await;
    let peer = |step: usize| &cluster.peers[(first + step) % usize::from(PEERS)];
    let stops = AtomicUsize::new(0);
    let starve = async {
        loop {
            for starved in [peer(0), peer(1)] {
                if let Err(failed) = signal(starved, Signal::STOP) {
                    return failed;
                }
            }
            tokio::time::sleep(CYCLE - CYCLE / SHARE).await;
            stops.fetch_add(usize::from(is_stopped(peer(0)) && is_stopped(peer(1))), Ordering::Relaxed);
            for starved in [peer(0), peer(1)] {
                if let Err(failed) = signal(starved, Signal::CONT) {
                    return failed;
                }
            }
            tokio::time::sleep(CYCLE / SHARE).await;
        }
    };
    let observed = watch(&cluster, (first + 2) % usize::from(PEERS), starve).await?;
    signal(peer(0), Signal::CONT)?;
    signal(peer(1), Signal::CONT)?;
    let stops = stops.into_inner();
    report.goal("both peers were paused 95% of the time", stops > 100, &format!("{stops} rounds"));
    observed.check(report, 0);
    cluster.stop().await;
    Ok(())
}
