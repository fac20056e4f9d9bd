//! Benchmarks adding files. Uploads through the cluster to Kubo nodes are compared with `ipfs add`. Uploads to an
//! embedded node are compared with the speed of the disk and of SHA-256.
//!
//! The compared programs take turns for several rounds, and the medians are compared, so that other load on the machine
//! affects all programs equally.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ctl::local::cluster::{Cluster, Ipfs};
use futures::future::try_join_all;
use ipfs_unixfs::HashFunction;
use pinfold_test_http::{Client, Request};
use pinfold_tests::content;
use tokio_util::io::ReaderStream;

use crate::clusters::start_on;
use crate::node::ipfs;
use crate::report::{Report, median};
use crate::rest::BenchError;

/// Number of measurements of each program.
const ROUNDS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(600);
const HASHED_BYTES: usize = 64 << 20;
const WRITTEN_PIECE_BYTES: usize = 1 << 20;
/// Size of the chunks in which a file is uploaded.
const PIECE_BYTES: usize = 256 << 10;

/// Creates a new random file for each measurement, so that no node already has the content.
struct Files {
    folder: tempfile::TempDir,
    mib: usize,
}

impl Files {
    fn make(&self) -> std::io::Result<PathBuf> {
        let path = self.folder.path().join("content");
        let mut file = std::fs::File::create(&path)?;
        for _ in 0..self.mib {
            file.write_all(&content::bytes(rand::random(), 1 << 20))?;
        }
        // Sync now, so that the disk is idle during the measurement.
        file.sync_all()?;
        Ok(path)
    }

    fn rate(&self, took: Duration) -> f64 {
        self.mib as f64 * 1.048_576 / took.as_secs_f64()
    }
}

/// Runs all comparisons. Without `ipfs` on the PATH, skips the comparisons with Kubo.
pub async fn run(report: &mut Report, mib: usize) -> Result<(), BenchError> {
    let files = Files { folder: tempfile::Builder::new().prefix("pinfold-bench-add-").tempdir()?, mib };
    embedded(report, &files).await?;
    if ctl::local::on_path("ipfs").is_none() {
        println!("\nAdding to Kubo: skipped, because `ipfs` is not on the PATH");
        return Ok(());
    }
    let cluster = start_on(files.folder.path().join("kubos"), 3, Ipfs::StartKubo, Vec::new()).await?;
    let measured = beside_kubo(report, &cluster, &files).await;
    cluster.stop().await;
    measured
}

async fn beside_kubo(report: &mut Report, cluster: &Cluster, files: &Files) -> Result<(), BenchError> {
    for (copies, goal) in [(1, 0.6), (3, 0.8)] {
        report.section(&format!("Adding {} MiB to {copies} of 3 Kubo nodes, CIDv1 with raw leaves", files.mib));
        let repositories: Vec<PathBuf> =
            cluster.peers.iter().take(copies).map(|peer| peer.folder.join("kubo")).collect();
        let (mut through_cluster_rates, mut direct_rates) = (Vec::new(), Vec::new());
        for round in 0..ROUNDS {
            let (mut added, mut added_directly) = (String::new(), String::new());
            for turn in 0..2 {
                let path = files.make()?;
                if (round + turn) % 2 == 0 {
                    let (took, cid) = add_through_cluster(&cluster.peers[0].api, &path, copies).await?;
                    through_cluster_rates.push(files.rate(took));
                    added = cid;
                } else {
                    let (took, cid) = add_directly(&repositories, &path).await?;
                    direct_rates.push(files.rate(took));
                    added_directly = cid;
                }
            }
            delete_content(&cluster.peers[0].api, &added, &repositories, &added_directly).await?;
        }
        println!("    {}", describe_rounds(&through_cluster_rates, &direct_rates));
        let (through_cluster, direct) = (median(through_cluster_rates), median(direct_rates));
        let what = if copies == 1 { "`ipfs add` on one node" } else { "`ipfs add` on all nodes in parallel" };
        report.figure(&format!("add.kubo.{copies}.direct"), what, direct, "MB/s");
        report.figure(
            &format!("add.kubo.{copies}"),
            "through the cluster, stored on all of these nodes",
            through_cluster,
            "MB/s",
        );
        let detail = format!("{:.2} x", through_cluster / direct);
        report.goal(
            &format!("at least {goal} x the speed of `ipfs add`, copies: {copies}"),
            through_cluster >= goal * direct,
            &detail,
        );
    }
    Ok(())
}

/// Benchmarks a peer with an embedded node. The node hashes and syncs every block, so either SHA-256 on one core or the
/// disk limits its speed. The goal is at least half the speed of the slower of the two.
async fn embedded(report: &mut Report, files: &Files) -> Result<(), BenchError> {
    report.section(&format!("Adding {} MiB to an embedded node, CIDv1 with raw leaves", files.mib));
    let ipfs = Ipfs::Embedded { gateways: Vec::new() };
    let cluster = start_on(files.folder.path().join("embedded"), 1, ipfs, Vec::new()).await?;
    let (mut added, mut written, mut hashed) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let path = files.make()?;
        let (took, _) = add_through_cluster(&cluster.peers[0].api, &path, 1).await?;
        added.push(files.rate(took));
        written.push(files.rate(write_rate(files)?));
        hashed.push(hash_rate());
    }
    cluster.stop().await;
    let (added, written, hashed) = (median(added), median(written), median(hashed));
    report.figure("add.disk", "writing and syncing one file", written, "MB/s");
    report.figure("add.sha256", "SHA-256 on one core", hashed, "MB/s");
    report.figure("add.embedded", "through the cluster, every block synced", added, "MB/s");
    let limit = written.min(hashed);
    let detail = format!("{:.2} x", added / limit);
    report.goal("at least 0.5 x the speed of disk or SHA-256, whichever is slower", added >= 0.5 * limit, &detail);
    Ok(())
}

/// Uploads a file. Returns the time until it is pinned, and its CID.
async fn add_through_cluster(authority: &str, path: &Path, copies: usize) -> Result<(Duration, String), BenchError> {
    let client = Client::with_timeout(authority, TIMEOUT);
    let pieces = ReaderStream::with_capacity(tokio::fs::File::open(path).await?, PIECE_BYTES);
    let target = format!("/add?cid-version=1&stream-channels=false&replication={copies}");
    let started = Instant::now();
    let reply = client.upload(&target, "content", pieces).await?;
    let took = started.elapsed();
    if reply.status == 200
        && let Some(cid) = reply.json()[0]["cid"].as_str()
    {
        return Ok((took, cid.to_owned()));
    }
    Err(format!("add: {} {}", reply.status, reply.text()).into())
}

/// Runs `ipfs add` on all Kubo nodes in parallel. Returns the CID, and the time until the last node has finished.
async fn add_directly(repositories: &[PathBuf], path: &Path) -> Result<(Duration, String), BenchError> {
    let path = path.to_string_lossy();
    let arguments = ["add", "--quieter", "--progress=false", "--cid-version=1", "--raw-leaves", &path];
    let started = Instant::now();
    let cids = try_join_all(repositories.iter().map(|repository| ipfs(repository, &arguments))).await?;
    let took = started.elapsed();
    Ok((took, cids.into_iter().next().unwrap_or_default()))
}

/// Unpins the files and collects the garbage, to free disk space.
async fn delete_content(
    authority: &str,
    added: &str,
    repositories: &[PathBuf],
    added_directly: &str,
) -> Result<(), BenchError> {
    let client = Client::with_timeout(authority, TIMEOUT);
    let expect_ok = async |line: &str| match client.send(&Request::line(line)).await? {
        reply if reply.status == 200 => Ok(()),
        reply => Err(BenchError::from(format!("{line}: {} {}", reply.status, reply.text()))),
    };
    expect_ok(&format!("DELETE /pins/{added}")).await?;
    for repository in repositories {
        ipfs(repository, &["pin", "rm", added_directly]).await?;
    }
    expect_ok("POST /ipfs/gc").await
}

fn write_rate(files: &Files) -> std::io::Result<Duration> {
    let path = files.folder.path().join("written");
    let piece = content::bytes(1, WRITTEN_PIECE_BYTES);
    let started = Instant::now();
    let mut file = std::fs::File::create(&path)?;
    for _ in 0..files.mib {
        file.write_all(&piece)?;
    }
    file.sync_all()?;
    let took = started.elapsed();
    std::fs::remove_file(&path)?;
    Ok(took)
}

/// Speed of SHA-256 on one core in MB/s.
fn hash_rate() -> f64 {
    let data = content::bytes(1, HASHED_BYTES);
    let started = Instant::now();
    let _digest = std::hint::black_box(HashFunction::SHA2_256.digest(&data));
    HASHED_BYTES as f64 / 1e6 / started.elapsed().as_secs_f64()
}

/// Lists the results of all rounds, to show how much they vary.
fn describe_rounds(through_cluster_rates: &[f64], direct_rates: &[f64]) -> String {
    let rounds = through_cluster_rates
        .iter()
        .zip(direct_rates)
        .map(|(through_cluster, direct)| format!("{through_cluster:.0} and {direct:.0}"));
    format!("rounds, cluster and `ipfs add`: {}", rounds.collect::<Vec<_>>().join(", "))
}
