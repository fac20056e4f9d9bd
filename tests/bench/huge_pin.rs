//! Takes a pin of millions of blocks through its life, and measures what that costs the other users of its peers.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ctl::local::cluster::Cluster;
use pinfold_tests::content;
use pinfold_tests::process::{peak_bytes, reset_peak};
use tokio::process::Command;

use crate::clusters::start_with;
use crate::report::Report;
use crate::rest::BenchError;
use crate::store::at_most;

const BLOCK_BYTES: usize = 32;
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
const ONE_COPY: [&str; 2] = ["--replication-min=1", "--replication-max=1"];
const TWO_COPIES: [&str; 2] = ["--replication-min=2", "--replication-max=2"];

pub async fn run(report: &mut Report, blocks: usize) -> Result<(), BenchError> {
    let folder = tempfile::Builder::new().prefix("pinfold-bench-huge-").tempdir()?;
    let cluster = start_with(folder.path().join("peers"), 2, Vec::new()).await?;
    let measured = measure(report, &cluster, folder.path(), blocks).await;
    cluster.stop().await;
    measured
}

async fn measure(report: &mut Report, cluster: &Cluster, folder: &Path, blocks: usize) -> Result<(), BenchError> {
    std::fs::write(folder.join("huge"), content::bytes(1, blocks * BLOCK_BYTES))?;
    let mut step = async |what: &str, arguments: &[&str]| {
        report.section(&format!("A pin of {blocks} blocks: {what}"));
        disturb(report, cluster, folder, what, arguments).await
    };
    let chunker = format!("--chunker=size-{BLOCK_BYTES}");
    let add = ["add", "-Q", "--wait", "--cid-version=1", &chunker, "huge"];
    let cid = step("upload", &[&add[..], &ONE_COPY].concat()).await?;
    step("copy", &[&["pin", "add", "--wait", &cid][..], &TWO_COPIES].concat()).await?;
    step("export", &["export", &cid, "--output", "huge.car"]).await?;
    step("removal", &["pin", "rm", "--wait", &cid]).await?;
    step("collection", &["ipfs", "gc"]).await?;
    Ok(())
}

async fn ctl(cluster: &Cluster, folder: &Path, arguments: &[&str]) -> Result<String, BenchError> {
    let mut command = Command::new(cluster.options.programs.path("ctl")?);
    command.args(["--host", &cluster.peers[0].api]).args(arguments).current_dir(folder).kill_on_drop(true);
    let output = command.output().await?;
    if !output.status.success() {
        return Err(format!("ctl {arguments:?}: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Runs a command, while another user adds small files to both peers.
async fn disturb(
    report: &mut Report,
    cluster: &Cluster,
    folder: &Path,
    what: &str,
    arguments: &[&str],
) -> Result<String, BenchError> {
    let pids: Vec<u32> = cluster.peers.iter().flat_map(|peer| peer.services().filter_map(|one| one.pid())).collect();
    pids.iter().try_for_each(|pid| reset_peak(*pid))?;
    let began = Instant::now();
    let is_done = AtomicBool::new(false);
    let working = async {
        let output = ctl(cluster, folder, arguments).await;
        is_done.store(true, Ordering::Relaxed);
        output
    };
    let probing = async {
        let mut longest = Duration::ZERO;
        while !is_done.load(Ordering::Relaxed) {
            std::fs::write(folder.join("small"), format!("{what} {:?}", began.elapsed()))?;
            let asked_at = Instant::now();
            ctl(cluster, folder, &[&["add", "--wait", "small"][..], &TWO_COPIES].concat()).await?;
            longest = longest.max(asked_at.elapsed());
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
        Ok(longest)
    };
    let (output, longest) = tokio::try_join!(working, probing)?;

    report.figure(&format!("huge.{what}"), "duration", began.elapsed().as_secs_f64(), "s");
    let slowest = "the slowest `ctl add --wait` of a small file";
    report.figure(&format!("huge.{what}.slowest"), slowest, longest.as_secs_f64(), "s");
    let peak = pids.into_iter().map(peak_bytes).max().unwrap_or(0);
    at_most(report, "peak memory of a service in MB", peak as f64 / 1e6, 300.0);
    Ok(output)
}
