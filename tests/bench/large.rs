//! `make bench-peers`: measures how long peers take to join a large cluster and to replace its leader, and the resource
//! usage of this cluster when it is idle.

use std::time::{Duration, Instant};

use ctl::local::cluster::Cluster;
use pinfold_proto::api;
use pinfold_tests::machine::cpu_time;
use pinfold_tests::process::resident_bytes;

use crate::clusters::{cluster_client, start_with};
use crate::outages::kill_leader;
use crate::report::Report;
use crate::rest::{self, BenchError};

/// Maximum time until all peers have the same pinset.
const SAME_DEADLINE: Duration = Duration::from_secs(600);
/// Duration of the measurement of an idle cluster.
const IDLE: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const ITEMS: usize = 10_000;
const VOTERS: usize = 7;

pub async fn run(report: &mut Report, peers: u16) -> Result<(), BenchError> {
    let folder = tempfile::Builder::new().prefix("pinfold-bench-").tempdir()?;
    report.section(&format!("{peers} peers with four services each on this machine"));
    let started = Instant::now();
    let cluster = start_with(folder.path().to_owned(), peers, Vec::new()).await?;
    let joined = started.elapsed().as_secs_f64();
    report.figure("peers.joined", "until all peers have joined and are ready", joined, "s");
    let (voters, learners) = roles(&cluster).await?;
    let wanted = VOTERS.min(usize::from(peers));
    let goal = voters == wanted && voters + learners == usize::from(peers);
    report.goal(
        &format!("{wanted} voters, all others are learners"),
        goal,
        &format!("{voters} voters, {learners} learners"),
    );

    let filling = Instant::now();
    rest::fill(&cluster.peers[0].api, ITEMS).await?;
    report.figure("peers.fill", &format!("{ITEMS} pins, 64 clients"), filling.elapsed().as_secs_f64(), "s");
    same_digest(report, &cluster, "all peers have the same pinset", ITEMS as u64).await?;
    idle(report, &cluster).await;
    report.section("The leader is killed");
    let gap = kill_leader(&cluster).await?;
    report.figure("peers.gap", "until the next accepted pin", gap.as_secs_f64(), "s");
    same_digest(report, &cluster, "all peers have the same pinset after the loss of the leader", ITEMS as u64).await?;
    cluster.stop().await;
    Ok(())
}

async fn roles(cluster: &Cluster) -> Result<(usize, usize), BenchError> {
    let mut peers = cluster_client(&cluster.peers[0].api)?.peers(api::PeersRequest {}).await?.into_inner();
    let (mut voters, mut learners) = (0, 0);
    while let Some(peer) = peers.message().await? {
        match peer.role.as_str() {
            "leader" | "follower" => voters += 1,
            "learner" => learners += 1,
            _ => {}
        }
    }
    Ok((voters, learners))
}

/// Waits until all peers have the same pinset, and reports whether they reach this state in time.
pub async fn same_digest(report: &mut Report, cluster: &Cluster, what: &str, items: u64) -> Result<(), BenchError> {
    let started = Instant::now();
    loop {
        let mut digests = Vec::new();
        for peer in &cluster.peers {
            digests.push(cluster_client(&peer.api)?.digest(api::DigestRequest {}).await?.into_inner());
        }
        let same = digests.windows(2).all(|pair| pair[0].sha256 == pair[1].sha256 && pair[0].pins == pair[1].pins);
        if same || started.elapsed() > SAME_DEADLINE {
            let pins = digests.first().map_or(0, |digest| digest.pins);
            report.goal(what, same && pins >= items, &format!("{pins} pins on each of {} peers", digests.len()));
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Measures the CPU time and the memory of all processes while no requests arrive.
async fn idle(report: &mut Report, cluster: &Cluster) {
    report.section(&format!("Idle cluster for {IDLE:?}"));
    let pids = || cluster.peers.iter().flat_map(|peer| peer.services().filter_map(|service| service.pid()));
    let spent = || pids().map(cpu_time).sum::<Duration>();
    let before = spent();
    tokio::time::sleep(IDLE).await;
    let cores = spent().saturating_sub(before).as_secs_f64() / IDLE.as_secs_f64();
    let peers = cluster.peers.len() as f64;
    report.figure("peers.idle.cpu", "CPU usage of all peers", cores, "cores");
    report.figure("peers.idle.cpu.peer", "CPU usage per peer", cores / peers * 100.0, "% of a core");
    let memory: u64 = pids().map(resident_bytes).sum();
    report.figure("peers.idle.memory", "memory of all peers", memory as f64 / 1e6, "MB");
    report.figure("peers.idle.memory.peer", "memory per peer", memory as f64 / 1e6 / peers, "MB");
}
