//! Tests the embedded node after a crash: dropped without a shutdown, with an index that does not match the files, with
//! a damaged file, and killed while writing.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use cid::multibase::Base;
use ipfs_blockstore::key::Key;
use ipfs_blockstore::packs::{self, Place};
use ipfs_connector::node::{Block, IpfsNode, PinAdd, PinState, RepoStat};
use ipfs_node::EmbeddedNode;
use pinfold_common::model::pin::PinMode;
use pinfold_test_support::wait::eventually;
use tempfile::TempDir;

use crate::dag::*;
use crate::embedded::{config, open, scrub};

/// The path of a large block's file in formats 1 to 3, as documented in the module `files`.
pub fn file_of(folder: &TempDir, block: &Block) -> PathBuf {
    let name = Base::Base32Lower.encode(block.cid.hash().to_bytes());
    let letter = |from_end: usize| &name[name.len() - from_end..=name.len() - from_end];
    folder.path().join("ipfs/blocks").join(letter(3)).join(letter(2)).join(&name)
}

/// The pack with the data of a block, and the offset of the data.
pub fn pack_of(folder: &TempDir, block: &Block) -> (PathBuf, u64) {
    for (path, pack) in packs::open_all(&folder.path().join("ipfs")).unwrap().into_iter().rev() {
        let entries = pack.scan(0..Place::MAX_OFFSET).unwrap().blocks;
        if let Some(entry) = entries.iter().rfind(|entry| entry.header.key == Key::of(&block.cid)) {
            return (path, entry.end() - block.data.len() as u64);
        }
    }
    panic!("no pack has {}", block.cid);
}

/// Changes the data of a block on the disk.
pub fn damage(folder: &TempDir, block: &Block) {
    let (path, offset) = pack_of(folder, block);
    File::options().write(true).open(path).unwrap().write_all_at(&vec![8; block.data.len()], offset).unwrap();
}

/// Opens the folder again. Retries while the tasks of the dropped node still hold the lock.
pub async fn reopen(folder: &TempDir) -> EmbeddedNode {
    eventually("the lock of the folder", || async {
        let opened = EmbeddedNode::open(config(folder), Vec::new()).await;
        opened.inspect_err(|error| assert!(error.to_string().contains("lock"), "{error}"))
    })
    .await
}

/// Blocks, pins, counters and the identity survive a crash. An unfinished pin and half-written files do not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_dropped_without_shutdown_keeps_what_it_acknowledged() {
    let folder = tempfile::tempdir().unwrap();
    let node = open(&folder, Vec::new()).await;
    let (blocks, other) = (tree(2, 5), leaf(10));
    put(&node, &blocks).await;
    put(&node, std::slice::from_ref(&other)).await;
    pin(&node, blocks[0].cid, PinMode::Recursive).await.unwrap();
    pin(&node, other.cid, PinMode::Direct).await.unwrap();
    let unfinished = tree(1, 1);
    drop(node.pin_add(PinAdd::new(unfinished[0].cid, PinMode::Recursive)));
    let (stat, id) = (node.repo_stat().await.unwrap(), node.id().await.unwrap());
    drop(node);
    std::fs::write(folder.path().join("ipfs/incoming/17"), b"half a block").unwrap();

    let node = reopen(&folder).await;
    assert_eq!(std::fs::read_dir(folder.path().join("ipfs/incoming")).unwrap().count(), 0);
    assert_eq!(count_here(&node, &blocks).await, blocks.len());
    assert_eq!(node.pin_state(&blocks[0].cid).await.unwrap(), PinState::Recursive);
    assert_eq!(node.pin_state(&other.cid).await.unwrap(), PinState::Direct);
    assert_eq!(node.pin_state(&unfinished[0].cid).await.unwrap(), PinState::NotPinned);
    // Ignore the free space of the disk, which also depends on other processes.
    let stat = RepoStat { disk: None, ..stat };
    assert_eq!(RepoStat { disk: None, ..node.repo_stat().await.unwrap() }, stat);
    assert_eq!(node.id().await.unwrap(), id);
}

/// After a crash of an earlier release, a file may have no row in the index.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_without_a_row_is_served_and_scrubbing_counts_it() {
    let folder = tempfile::tempdir().unwrap();
    let node = open(&folder, Vec::new()).await;
    put(&node, &[leaf(100)]).await;
    drop(node);
    let orphan = leaf(100_000);
    let path = file_of(&folder, &orphan);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, &orphan.data).unwrap();

    let node = reopen(&folder).await;
    assert!(has(&node, &orphan).await);
    scrub(&node).await;
    assert_eq!(node.repo_stat().await.unwrap().size_bytes, 100_100);
}

#[tokio::test]
async fn a_damaged_block_is_never_returned_and_can_be_stored_again() {
    let folder = tempfile::tempdir().unwrap();
    let node = open(&folder, Vec::new()).await;
    let blocks = [leaf(1000), leaf(100_000)];
    put(&node, &blocks).await;
    for block in &blocks {
        // The damage must be noticed even if the node has just verified the block.
        assert!(has(&node, block).await);
        damage(&folder, block);
        assert_eq!(node.get_block_local(&block.cid).await.unwrap(), None);
    }

    put(&node, &blocks).await;
    assert_eq!(count_here(&node, &blocks).await, 2);
}

#[tokio::test]
async fn an_open_folder_is_locked_and_a_closed_one_can_be_reopened() {
    let folder = tempfile::tempdir().unwrap();
    let node = open(&folder, Vec::new()).await;
    let block = leaf(10);
    put(&node, std::slice::from_ref(&block)).await;
    let error = EmbeddedNode::open(config(&folder), Vec::new()).await.err().unwrap();
    assert!(error.to_string().contains("lock"), "{error}");
    node.close().await;
    assert!(node.pin_state(&block.cid).await.is_err());
    drop(node);
    let node = reopen(&folder).await;
    assert!(has(&node, &block).await);
}

const CHILD: &str = "PINFOLD_TEST_CRASH_FOLDER";

/// Not a test by itself. `a_killed_node_loses_no_acknowledged_block` runs this function in a separate process, and
/// kills the process. Prints the CIDs of the stored blocks.
#[tokio::test]
#[ignore = "started and killed by the test below"]
async fn writes_until_killed() {
    let Some(folder) = std::env::var_os(CHILD) else { return };
    let config =
        ipfs_node::EmbeddedConfig { storage_max_bytes: Some(1_000_000_000), ..ipfs_node::EmbeddedConfig::new(folder) };
    let node = EmbeddedNode::open(config, Vec::new()).await.unwrap();
    loop {
        let blocks = [leaf(70_000), leaf(100)];
        put(&node, &blocks).await;
        pin(&node, blocks[0].cid, PinMode::Recursive).await.unwrap();
        println!("\nSTORED {} {}", blocks[0].cid, blocks[1].cid);
    }
}

/// After `kill -9`, all acknowledged blocks and pins exist, and the size counter is exact.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_node_loses_no_acknowledged_block() {
    use std::io::{BufRead as _, BufReader};
    let folder = tempfile::tempdir().unwrap();
    let mut stored = Vec::new();
    for round in 1..=3 {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["crash::writes_until_killed", "--exact", "--ignored", "--nocapture", "--test-threads=1"])
            .env(CHILD, folder.path().join("ipfs"))
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        for line in lines.map_while(Result::ok).filter(|line| line.starts_with("STORED ")) {
            stored.extend(line.split(' ').skip(1).map(|text| text.parse::<cid::Cid>().unwrap()));
            if stored.len() >= round * 100 {
                break;
            }
        }
        child.kill().unwrap();
        child.wait().unwrap();
    }
    let node = reopen(&folder).await;
    for (at, cid) in stored.iter().enumerate() {
        assert!(node.get_block_local(cid).await.unwrap().is_some(), "{cid} of {}", stored.len());
        if at % 2 == 0 {
            assert_eq!(node.pin_state(cid).await.unwrap(), PinState::Recursive);
        }
    }
    scrub(&node).await;
    node.store().erase_removed().await.unwrap();
    let packs = packs::open_all(&folder.path().join("ipfs")).unwrap();
    let records = packs.iter().flat_map(|(_, pack)| pack.scan(0..Place::MAX_OFFSET).unwrap().blocks);
    let sizes: Vec<u64> = records.map(|entry| entry.header.data_bytes.into()).collect();
    let stat = node.repo_stat().await.unwrap();
    assert_eq!((stat.blocks, stat.size_bytes), (Some(sizes.len() as u64), sizes.iter().sum()));
}
