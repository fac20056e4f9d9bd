//! Measures how long a cluster cannot accept writes after its leader has failed, and after all peers were restarted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ctl::local::cluster::Cluster;
use pinfold_common::security::tls::ServiceKind;

use crate::clusters::{TIMEOUT, leader};
use crate::load::{Http, closed_loop};
use crate::report::Report;
use crate::rest::{BenchError, fresh_cid};

const KILLS: usize = 20;

/// How the cluster loses its leader.
#[derive(Clone, Copy)]
pub enum LeaderLoss {
    Killed,
    /// The leader transfers the leadership and then stops cleanly.
    Stopped,
}

/// Stops or kills the leader while 16 clients pin through the other peers. Measures the longest time in which no pin
/// was accepted.
pub async fn gap(report: &mut Report, cluster: &Cluster, loss: LeaderLoss) -> Result<(), BenchError> {
    let (title, name, first) = match loss {
        LeaderLoss::Killed => ("Leader killed under load", "gap", 1 << 46),
        LeaderLoss::Stopped => ("Leader stopped under load", "gap.stopped", 3 << 45),
    };
    report.section(title);
    let leader = leader(cluster).await;
    let others: Vec<String> = cluster
        .peers
        .iter()
        .enumerate()
        .filter(|(index, _)| *index != leader)
        .map(|(_, peer)| peer.api.clone())
        .collect();
    let connections: Arc<Vec<Http>> =
        Arc::new((0..16).map(|client| Http::new(&others[client % others.len()])).collect());
    let accepted = Arc::new(std::sync::Mutex::new(Vec::new()));
    let counter = Arc::new(AtomicU64::new(first));
    let (seen, load) = (accepted.clone(), counter.clone());
    let time = Duration::from_secs(8);
    let end = Instant::now() + time;
    let load = tokio::spawn(async move {
        closed_loop(16, time, &load, move |client, number| {
            let (connections, seen) = (connections.clone(), seen.clone());
            async move {
                let path = format!("/pins/{}?replication-min=1&replication-max=2", fresh_cid(number));
                let answer = connections[client].send("POST", &path).await;
                let is_accepted = answer.is_some_and(|(status, _, _)| status == 200);
                if is_accepted {
                    seen.lock().expect("not poisoned").push(Instant::now());
                }
                is_accepted
            }
        })
        .await
    });
    tokio::time::sleep(Duration::from_secs(3)).await;
    let service = cluster.peers[leader].service(ServiceKind::Consensus).ok_or("no consensus service")?;
    match loss {
        LeaderLoss::Killed => service.kill().await,
        LeaderLoss::Stopped => service.stop().await,
    }
    load.await?;
    service.resume().await;
    cluster.wait_ready(TIMEOUT, |_, _| {}).await?;
    let mut times = accepted.lock().expect("not poisoned").clone();
    // The time between the last accepted pin and the end of the load also counts.
    times.push(end);
    let longest = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(TIMEOUT);
    report.figure(name, "longest time without an accepted pin", longest.as_secs_f64(), "s");
    Ok(())
}

/// Kills the leader repeatedly and measures the time until the next accepted pin.
pub async fn kills(report: &mut Report, cluster: &Cluster) -> Result<(), BenchError> {
    report.section(&format!("Leader killed {KILLS} times"));
    let mut times = Vec::new();
    for _ in 0..KILLS {
        times.push(kill_leader(cluster).await?);
    }
    times.sort_unstable();
    let (median, worst) = (times[KILLS / 2], times[KILLS - 1]);
    report.figure("kills.median", "until the next accepted pin, median", median.as_secs_f64(), "s");
    report.figure("kills.worst", "until the next accepted pin, maximum", worst.as_secs_f64(), "s");
    Ok(())
}

/// Kills the leader's consensus-svc, and measures the time until another peer accepts a pin. Then restarts the killed
/// process, and waits until all peers are ready.
pub async fn kill_leader(cluster: &Cluster) -> Result<Duration, BenchError> {
    let leader = leader(cluster).await;
    let service = cluster.peers[leader].service(ServiceKind::Consensus).ok_or("no consensus service")?;
    let other = &cluster.peers[(leader + 1) % cluster.peers.len()];
    let killed = Instant::now();
    service.kill().await;
    let gap = write_until_accepted(&other.api).await - killed;
    service.resume().await;
    cluster.wait_ready(TIMEOUT, |_, _| {}).await?;
    Ok(gap)
}

/// Kills and restarts all peers. Measures the time until a pin is accepted, and the time until the full list is
/// available.
pub async fn restart(report: &mut Report, cluster: &Cluster) -> Result<(), BenchError> {
    report.section("All peers killed and restarted");
    let authority = cluster.peers[0].api.clone();
    let before = Http::new(&authority).send("GET", "/allocations").await.ok_or("no list")?.2;
    futures::future::join_all(cluster.peers.iter().map(|peer| peer.kill())).await;
    let started = Instant::now();
    futures::future::join_all(cluster.peers.iter().map(|peer| peer.resume())).await;
    let written = write_until_accepted(&authority).await;
    report.figure("restart.write", "until the first accepted pin", (written - started).as_secs_f64(), "s");
    let after = Http::new(&authority).send("GET", "/allocations").await.ok_or("no list")?.2;
    let took = started.elapsed();
    report.figure("restart.list", &format!("until the full list of {after} pins"), took.as_secs_f64(), "s");
    report.goal("no pin is lost", after > before, &format!("{before} pins before, {after} after adding one"));
    Ok(())
}

pub async fn write_until_accepted(authority: &str) -> Instant {
    static NUMBER: AtomicU64 = AtomicU64::new(1 << 47);
    let started = Instant::now();
    loop {
        let path = format!("/pins/{}", fresh_cid(NUMBER.fetch_add(1, Ordering::Relaxed)));
        let answer = Http::new(authority).send("POST", &path).await;
        if answer.is_some_and(|(status, _, _)| status == 200) || started.elapsed() > TIMEOUT {
            return Instant::now();
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
