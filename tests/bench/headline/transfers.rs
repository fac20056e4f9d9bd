//! Uploads, copies and reads of much content.

use std::io::Write as _;
use std::path::Path;

use pinfold_tests::content;

use super::table::{Row, Table, Unit};
use super::{ROUNDS, needed};
use crate::clusters::start_with;
use crate::load::Http;
use crate::node::Node;
use crate::rest::BenchError;
use crate::store::{MIB, Pair, timed};

const SMALL_BLOCKS: usize = 500_000;

/// The seconds for the upload, the copy, the first read through the gateway, and `cat`.
type Times = [f64; 4];

pub async fn large_file(table: &mut Table<'_>, folder: &Path, mebibytes: usize) -> Result<(), BenchError> {
    let path = folder.join("large");
    let mut file = std::fs::File::create(&path)?;
    for _ in 0..mebibytes {
        file.write_all(&content::bytes(rand::random(), MIB))?;
    }
    let bytes = (mebibytes * MIB) as u64;

    let (mut ours, mut theirs, mut synced) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        ours.push(with_peers(tempfile::tempdir_in(folder)?.path(), &path, bytes).await?);
        theirs.extend(with_kubo(tempfile::tempdir_in(folder)?.path(), &path, bytes).await?);
        synced.extend(upload_with_syncs(tempfile::tempdir_in(folder)?.path(), &path).await?);
    }

    let rows = [
        ("large.upload", format!("upload of {mebibytes} MiB"), 0.8),
        ("large.copy", "its copy to a second peer".to_owned(), 1.5),
        ("large.read", "its first read through the IPFS gateway".to_owned(), 1.0),
        ("large.cat", "its first read with `/api/v0/cat`".to_owned(), 1.0),
    ];
    let rate = |seconds: f64| bytes as f64 / 1e6 / seconds;
    let (name, work) = ("large.upload.synced".to_owned(), rows[0].1.clone());
    let row = Row { name, work, beside: "Kubo with syncs", unit: Unit::Rate("MB/s"), goal: 1.0 };
    table.add(row, ours.iter().map(|times| rate(times[0])).collect(), synced.into_iter().map(rate).collect());
    for (step, (name, work, goal)) in rows.into_iter().enumerate() {
        let rates = |rounds: &[Times]| rounds.iter().map(|times| rate(times[step])).collect();
        let row = Row { name: name.to_owned(), work, beside: "Kubo", unit: Unit::Rate("MB/s"), goal };
        table.add(row, rates(&ours), rates(&theirs));
    }
    Ok(())
}

async fn with_peers(folder: &Path, path: &Path, bytes: u64) -> Result<Times, BenchError> {
    let pair = Pair(start_with(folder.join("peers"), 2, Vec::new()).await?);
    let first = pair.0.peers[0].peer_id.to_string();
    let add =
        ["add", "-Q", "--wait", "--cid-version=1", "--replication=1", "--allocations", &first, &path.to_string_lossy()];
    let (cid, upload) = pair.ctl(&add).await?;
    let copy = pair.pin_on_both(&cid).await?;

    let node = Node::Embedded(pair.0);
    let [read, cat] = reads(&node, &cid, bytes).await?;
    node.stop().await;
    Ok([upload, copy, read, cat])
}

/// Kubo has its default store here, which does not sync.
async fn with_kubo(folder: &Path, path: &Path, bytes: u64) -> Result<Option<Times>, BenchError> {
    let Some(first) = Node::kubo(&folder.join("first")).await? else { return Ok(None) };
    let second = needed(Node::kubo(&folder.join("second")).await?, "ipfs")?;
    let (cid, upload) = add_to_kubo(&first, path).await?;
    second.call(&["swarm", "connect", &first.swarm_address().await?]).await?;
    let (_, copy) = timed(second.pin(&cid)).await?;
    second.stop().await;

    let [read, cat] = reads(&first, &cid, bytes).await?;
    first.stop().await;
    Ok(Some([upload, copy, read, cat]))
}

async fn upload_with_syncs(folder: &Path, path: &Path) -> Result<Option<f64>, BenchError> {
    let Some(kubo) = Node::kubo_with_syncs(folder).await? else { return Ok(None) };
    let (_, seconds) = add_to_kubo(&kubo, path).await?;
    kubo.stop().await;
    Ok(Some(seconds))
}

async fn add_to_kubo(kubo: &Node, path: &Path) -> Result<(String, f64), BenchError> {
    timed(kubo.call(&["add", "-Q", "--progress=false", "--cid-version=1", &path.to_string_lossy()])).await
}

/// Neither system remembers that it has read a large block. The files are in the cache of the kernel.
async fn reads(node: &Node, cid: &str, bytes: u64) -> Result<[f64; 2], BenchError> {
    let read = async |authority: String, method: &str, target: String| {
        node.wait_until_idle().await;
        let request = async { Ok(Http::new(&authority).size_of(method, &target).await?) };
        match timed(request).await? {
            (size, seconds) if size == bytes => Ok(seconds),
            (size, _) => Err(BenchError::from(format!("{target} has returned {size} of {bytes} bytes"))),
        }
    };
    let gateway = read(node.gateway()?, "GET", format!("/ipfs/{cid}")).await?;
    Ok([gateway, read(node.rpc()?, "POST", format!("/api/v0/cat?arg={cid}")).await?])
}

/// The goal is half of the time that 0.5.0 takes on the same machine.
pub async fn small_blocks(table: &mut Table<'_>) -> Result<(), BenchError> {
    crate::huge_pin::run(table.report, SMALL_BLOCKS).await?;
    for (step, label) in [("upload", "upload"), ("copy", "copy"), ("collection", "garbage collection")] {
        let name = format!("huge.{step}");
        let (ours, theirs) = (table.report.get(&name), table.report.baseline(&name));
        let work = format!("{label} of 500,000 small blocks");
        let row = Row { name, work, beside: "the baseline", unit: Unit::Cost("s"), goal: 2.0 };
        table.add(row, Vec::from_iter(ours), Vec::from_iter(theirs));
    }
    Ok(())
}
