//! One peer on a model of a hard disk. The rates follow from the time for which the disk is busy.

use std::path::Path;

use pinfold_test_http::{Client, Part, Request};
use pinfold_tests::content;

use super::disk_model::{BYTES_PER_SECOND, Costs, HardDisk};
use super::table::{Row, Table, Unit};
use crate::clusters::start_with;
use crate::load::Http;
use crate::node::Node;
use crate::rest::BenchError;
use crate::store::{MIB, Pair};

const FILE_BYTES: usize = 128 * MIB;
/// Number of files that are uploaded at the same time, and then read one by one.
const CONCURRENT_FILES: usize = 4;
const SMALL_UPLOADS: u32 = 50;
/// Until the WAL of the Raft log has its full size, each upload costs two more seeks.
const EARLIER_UPLOADS: u32 = 1000;
const SEEKS_GOAL: f64 = 3.0;

pub async fn run(table: &mut Table<'_>, folder: &Path) -> Result<(), BenchError> {
    let disk = match HardDisk::mount(folder).await {
        Ok(disk) => disk,
        Err(error) => {
            println!("\nThe hard disk is left out, because its model needs root, FUSE and a loop device: {error}");
            return Ok(());
        }
    };
    let [upload, read, scrub] = upload_and_read(&disk, folder).await?;
    let rows = [
        ("upload", "upload", upload),
        ("copy", "copy from another peer", copy(&disk, folder).await?),
        ("read", "read", read),
        ("mixed", "read of files that were uploaded together", read_concurrent(&disk, folder).await?),
        ("scrub", "scrub", scrub),
    ];
    for (name, work, costs) in rows {
        let (name, work) = (format!("disk.{name}"), format!("hard disk: {work}"));
        let row = Row { name, work, beside: "half of the disk's rate", unit: Unit::Rate("MB/s"), goal: 1.0 };
        table.add(row, vec![FILE_BYTES as f64 / 1e6 / costs.busy.as_secs_f64()], vec![BYTES_PER_SECOND / 2e6]);
    }

    let (name, work) = ("disk.seeks".to_owned(), "hard disk: upload of 4 KiB".to_owned());
    let row = Row { name, work, beside: "the goal", unit: Unit::Cost("seeks"), goal: 1.0 };
    table.add(row, vec![seeks_of_small_uploads(&disk).await?], vec![SEEKS_GOAL]);
    super::two_disks::run(table, folder).await
}

pub async fn start(folder: &Path, peers: u16) -> Result<Pair, BenchError> {
    let cluster = Pair(start_with(folder.to_owned(), peers, Vec::new()).await?);
    // A peer does some work after its start.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    Ok(cluster)
}

/// Starts a peer again, with nothing of its disk in memory.
async fn restart(peer: Pair, disk: &HardDisk, folder: &Path) -> Result<Pair, BenchError> {
    peer.0.stop().await;
    // It has locked its folder.
    drop(peer);
    disk.remount().await?;
    start(folder, 1).await
}

pub async fn upload(cluster: &Pair, path: &Path) -> Result<String, BenchError> {
    let first = cluster.0.peers[0].peer_id.to_string();
    let add =
        ["add", "-Q", "--wait", "--cid-version=1", "--replication=1", "--allocations", &first, &path.to_string_lossy()];
    Ok(cluster.ctl(&add).await?.0)
}

async fn read(peer: &Pair, cids: &[String]) -> Result<(), BenchError> {
    let gateway = crate::node::gateway_of(&peer.0)?;
    let mut bytes = 0;
    for cid in cids {
        bytes += Http::new(&gateway).size_of("GET", &format!("/ipfs/{cid}")).await?;
    }
    if bytes == FILE_BYTES as u64 { Ok(()) } else { Err(format!("only {bytes} bytes could be read").into()) }
}

async fn upload_and_read(disk: &HardDisk, outside: &Path) -> Result<[Costs; 3], BenchError> {
    let (path, folder) = (outside.join("large"), disk.folder.join("large"));
    std::fs::write(&path, content::bytes(1, FILE_BYTES))?;
    let peer = start(&folder, 1).await?;
    let (cid, uploaded) = disk.costs_of(upload(&peer, &path)).await?;
    let peer = restart(peer, disk, &folder).await?;
    let ((), read) = disk.costs_of(read(&peer, &[cid])).await?;
    let peer = restart(peer, disk, &folder).await?;
    let (_, scrubbed) = disk.costs_of(peer.ctl(&["ipfs", "scrub", "--wait"])).await?;
    peer.0.stop().await;
    Ok([uploaded, read, scrubbed])
}

async fn read_concurrent(disk: &HardDisk, outside: &Path) -> Result<Costs, BenchError> {
    let paths: Vec<_> = (0..CONCURRENT_FILES).map(|number| outside.join(format!("part{number}"))).collect();
    for path in &paths {
        std::fs::write(path, content::bytes(rand::random(), FILE_BYTES / CONCURRENT_FILES))?;
    }
    let folder = disk.folder.join("mixed");
    let peer = start(&folder, 1).await?;
    let cids = futures::future::try_join_all(paths.iter().map(|path| upload(&peer, path))).await?;
    let peer = restart(peer, disk, &folder).await?;
    let ((), costs) = disk.costs_of(read(&peer, &cids)).await?;
    peer.0.stop().await;
    Ok(costs)
}

/// Only the store of the receiving peer is on the disk.
async fn copy(disk: &HardDisk, outside: &Path) -> Result<Costs, BenchError> {
    let pair = Pair(start_with(outside.join("pair"), 2, Vec::new()).await?);
    pair.0.stop().await;
    let (store, moved) = (pair.0.peers[1].folder.join("ipfs"), disk.folder.join("copy"));
    crate::node::run(tokio::process::Command::new("mv").args([&store, &moved])).await?;
    std::os::unix::fs::symlink(moved, store)?;
    drop(pair);

    let pair = start(&outside.join("pair"), 2).await?;
    let cid = upload(&pair, &outside.join("large")).await?;
    let (_, costs) = disk.costs_of(pair.pin_on_both(&cid)).await?;
    pair.0.stop().await;
    Ok(costs)
}

async fn seeks_of_small_uploads(disk: &HardDisk) -> Result<f64, BenchError> {
    let node = Node::Embedded(start(&disk.folder.join("small"), 1).await?.0);
    let client = Client::new(&node.rpc()?);
    let upload_many = async |count: u32| {
        for _ in 0..count {
            let data = content::bytes(rand::random(), 4096);
            let reply = client.send(&Request::line("POST /api/v0/add").multipart(&[Part::file("f", &data)])).await?;
            if !reply.text().contains("\"Hash\"") {
                return Err(reply.text().into());
            }
        }
        Ok(())
    };
    upload_many(EARLIER_UPLOADS).await?;
    let ((), costs) = disk.costs_of(upload_many(SMALL_UPLOADS)).await?;
    node.stop().await;
    Ok(costs.seeks as f64 / f64::from(SMALL_UPLOADS))
}
