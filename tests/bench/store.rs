//! Measures the block store of embedded nodes beside Kubo: space, adding, copying, collecting, restarting and scrubbing.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use ctl::local::cluster::Cluster;

use ipfs_unixfs::HashFunction;
use pinfold_common::Cid;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::connector::blocks_client::BlocksClient;
use pinfold_tests::cluster::internal_channel;
use pinfold_tests::content;
use pinfold_tests::process::peak_bytes;
use tokio::process::Command;

use crate::clusters::{TIMEOUT, start_with};
use crate::node::{self, Node};
use crate::report::Report;
use crate::rest::BenchError;

const FILES_PER_UPLOAD: u64 = 100_000;
const FILES_PER_FOLDER: u64 = 1_000;
pub const MIB: usize = 1 << 20;
const DAG_CBOR: u8 = 0x71;

/// Two peers. Content is added to the first one, and copied to the second one.
pub struct Pair(pub Cluster);

impl Pair {
    pub async fn ctl(&self, arguments: &[&str]) -> Result<(String, f64), BenchError> {
        let mut command = Command::new(self.0.options.programs.path("ctl")?);
        timed(node::run(command.args(["--host", &self.0.peers[0].api]).args(arguments))).await
    }

    pub async fn add(&self, path: &Path) -> Result<(String, f64), BenchError> {
        let (first, path) = (self.0.peers[0].peer_id.to_string(), path.to_string_lossy());
        let added = self
            .ctl(&[
                "add",
                "-r",
                "-Q",
                "--cid-version=1",
                "--replication-min=1",
                "--replication-max=1",
                "--allocations",
                &first,
                &path,
            ])
            .await?;
        self.ctl(&["pin", "add", "--replication-min=1", "--replication-max=1", "--wait", &added.0]).await?;
        Ok(added)
    }

    pub async fn pin_on_both(&self, cid: &str) -> Result<f64, BenchError> {
        Ok(self.ctl(&["pin", "add", "--replication-min=2", "--replication-max=2", "--wait", cid]).await?.1)
    }

    fn peak_megabytes(&self) -> f64 {
        let pids = self.0.peers.iter().filter_map(|peer| peer.service(ServiceKind::Connector)?.pid());
        pids.map(peak_bytes).max().unwrap_or(0) as f64 / 1e6
    }
}

/// Returns the result and the seconds. What earlier work has left unwritten does not count.
pub async fn timed<T>(work: impl Future<Output = Result<T, BenchError>>) -> Result<(T, f64), BenchError> {
    rustix::fs::sync();
    let started = Instant::now();
    Ok((work.await?, started.elapsed().as_secs_f64()))
}

pub async fn run(report: &mut Report, files: u64, mebibytes: usize) -> Result<(), BenchError> {
    for is_large in [false, true] {
        let folder = tempfile::Builder::new().prefix("pinfold-bench-store-").tempdir()?;
        let kubo = Node::kubo(folder.path()).await?.ok_or("this benchmark needs Kubo's `ipfs` on the PATH")?;
        let pair = Pair(start_with(folder.path().join("peers"), 2, Vec::new()).await?);
        let measured = match is_large {
            false => small_files(report, &pair, &kubo, folder.path(), files).await,
            true => large_file(report, &pair, &kubo, folder.path(), mebibytes).await,
        };
        kubo.stop().await;
        pair.0.stop().await;
        measured?;
    }
    Ok(())
}

async fn small_files(
    report: &mut Report,
    pair: &Pair,
    kubo: &Node,
    folder: &Path,
    files: u64,
) -> Result<(), BenchError> {
    report.section(&format!("{files} files of 1.5 kB, in uploads of {FILES_PER_UPLOAD}"));
    let (mut bytes, mut root, mut times) = (0, String::new(), Vec::new());
    for first in (0..files).step_by(FILES_PER_UPLOAD as usize) {
        let source = folder.join("source");
        bytes += write_files(&source, first..files.min(first + FILES_PER_UPLOAD))?;
        // Kubo gets only the first upload, which favours it.
        if first == 0 {
            report.figure("store.kubo", "`ipfs add`, first upload", kubo.add(&source).await?.took.as_secs_f64(), "s");
        }
        let (cid, added) = pair.add(&source).await?;
        times.push((added, pair.pin_on_both(&cid).await?));
        root = cid;
        std::fs::remove_dir_all(source)?;
    }
    let ((add, copy), (last_add, last_copy)) = (times[0], times[times.len() - 1]);
    report.figure("store.add", "`ctl add`, first upload", add, "s");
    at_most(report, "adding, against Kubo", add / report.get("store.kubo").unwrap_or(add), 0.33);
    report.figure("store.copy", "copying it to a second peer", copy, "s");
    if times.len() > 1 {
        report.figure("store.add.last", "`ctl add`, last upload", last_add, "s");
        report.figure("store.copy.last", "copying it to a second peer", last_copy, "s");
    }
    let (disk_bytes, inodes) = disk_usage(&pair.0.peers[0].folder.join("ipfs"))?;
    at_most(report, "disk space, against the content", disk_bytes as f64 / bytes as f64, 1.3);
    at_most(report, "inodes", inodes as f64, 1000.0);

    let idle = pair.ctl(&["version"]).await?.1;
    report.figure("store.ctl", "`ctl version`, for comparison", idle * 1e3, "ms");
    report.figure("store.gc", "`ctl ipfs gc` with nothing to collect", pair.ctl(&["ipfs", "gc"]).await?.1 * 1e3, "ms");
    let version = pair.pin_on_both(&new_root(&root.parse()?)?.to_string()).await?;
    report.figure("store.version", "pinning a new root above the last upload, on both peers", version * 1e3, "ms");
    at_most(report, "peak memory of a connector in MB", pair.peak_megabytes(), 256.0);

    let peer = &pair.0.peers[0];
    let connector = peer.service(ServiceKind::Connector).ok_or("no connector")?;
    let (mut blocks, root) = (BlocksClient::new(internal_channel(peer, ServiceKind::Connector)), root.parse()?);
    connector.kill().await;
    let start = async {
        connector.resume().await;
        while content::get_block(&mut blocks, &root).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    };
    let seconds = tokio::time::timeout(TIMEOUT, timed(start)).await??.1;
    report.figure("store.start", "from `kill -9` to the first block", seconds * 1e3, "ms");
    Ok(())
}

async fn large_file(
    report: &mut Report,
    pair: &Pair,
    kubo: &Node,
    folder: &Path,
    mebibytes: usize,
) -> Result<(), BenchError> {
    report.section(&format!("One file of {mebibytes} MiB"));
    let (path, data) = (folder.join("large"), content::bytes(rand::random(), mebibytes * MIB));
    std::fs::write(&path, &data)?;
    let started = Instant::now();
    data.chunks(MIB).for_each(|chunk| {
        std::hint::black_box(HashFunction::SHA2_256.digest(chunk));
    });
    let hashing = started.elapsed().as_secs_f64();
    drop(data);

    let second = folder.join("second");
    std::fs::create_dir(&second)?;
    let second = Node::kubo(&second).await?.ok_or("no Kubo")?;
    let bitswap = copy_with_bitswap(kubo, &second, &path).await;
    second.stop().await;
    let (bitswap, copy) = (bitswap?, pair.pin_on_both(&pair.add(&path).await?.0).await?);
    report.figure("store.bitswap", "copying between Kubo nodes", bitswap, "s");
    report.figure("store.stream", "copying between peers", copy, "s");

    let scrub = pair.ctl(&["ipfs", "scrub", "--local", "--wait"]).await?.1;
    report.figure("store.hash", "hashing in memory, on one core", hashing, "s");
    report.figure("store.scrub", "`ctl ipfs scrub`", scrub, "s");
    report.goal("at least 0.7 x the speed of hashing", hashing / scrub >= 0.7, &format!("{:.2} x", hashing / scrub));
    at_most(report, "peak memory of a connector in MB", pair.peak_megabytes(), 256.0);
    Ok(())
}

async fn copy_with_bitswap(from: &Node, to: &Node, path: &Path) -> Result<f64, BenchError> {
    let cid = from.add(path).await?.cid;
    to.call(&["swarm", "connect", &from.swarm_address().await?]).await?;
    Ok(timed(to.pin(&cid)).await?.1)
}

pub fn at_most(report: &mut Report, what: &str, value: f64, goal: f64) {
    report.goal(&format!("{what}, at most {goal}"), value <= goal, &format!("{value:.2}"));
}

/// A CID that contains a DAG-CBOR link to `old`.
fn new_root(old: &Cid) -> Result<Cid, BenchError> {
    let link = [vec![0xd8, 42, 0x58, old.encoded_len() as u8 + 1, 0], old.to_bytes()].concat();
    Ok(Cid::try_from([vec![1, DAG_CBOR, 0, link.len() as u8], link].concat())?)
}

/// Returns the total size.
pub fn write_files(folder: &Path, numbers: std::ops::Range<u64>) -> std::io::Result<u64> {
    let mut total = 0;
    for number in numbers {
        let folder = folder.join((number / FILES_PER_FOLDER).to_string());
        if number.is_multiple_of(FILES_PER_FOLDER) {
            std::fs::create_dir_all(&folder)?;
        }
        let bytes = 1000 + number * 7919 % 1000;
        std::fs::write(folder.join(number.to_string()), content::bytes(number, bytes as usize))?;
        total += bytes;
    }
    rustix::fs::sync();
    Ok(total)
}

/// Returns the allocated bytes and the number of inodes.
fn disk_usage(path: &Path) -> std::io::Result<(u64, u64)> {
    let (mut bytes, mut inodes) = (path.metadata()?.blocks() * 512, 1);
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            let below = disk_usage(&entry?.path())?;
            (bytes, inodes) = (bytes + below.0, inodes + below.1);
        }
    }
    Ok((bytes, inodes))
}
