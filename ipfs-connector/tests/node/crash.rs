//! Tests the embedded node after a crash: dropped without a shutdown, with an index that does not match the files, with
//! a damaged file, and killed while writing.

use std::path::PathBuf;

use cid::multibase::Base;
use ipfs_connector::node::{Block, IpfsNode, PinAdd, PinState, RepoStat};
use ipfs_node::EmbeddedNode;
use pinfold_common::pin::PinMode;
use tempfile::TempDir;

use crate::dag::*;
use crate::embedded::{config, open};

/// The path of a block's file, as documented in the module `files`.
pub fn file_of(folder: &TempDir, block: &Block) -> PathBuf {
    let name = Base::Base32Lower.encode(block.cid.hash().to_bytes());
    let letter = |from_end: usize| &name[name.len() - from_end..=name.len() - from_end];
    folder.path().join("ipfs/blocks").join(letter(3)).join(letter(2)).join(&name)
}

/// Opens the folder again. Retries while the tasks of the dropped node still hold the lock.
async fn reopen(folder: &TempDir) -> EmbeddedNode {
    loop {
        match EmbeddedNode::open(config(folder), Vec::new()).await {
            Ok(node) => return node,
            Err(error) => assert!(error.to_string().contains("lock"), "{error}"),
        }
        tokio::task::yield_now().await;
    }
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

/// A power failure may remove or damage the files of small blocks, because only the journal was synced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_blocks_are_restored_from_the_journal_after_a_power_failure() {
    let folder = tempfile::tempdir().unwrap();
    let node = open(&folder, Vec::new()).await;
    let blocks: Vec<_> = (0..100).map(|_| leaf(500)).collect();
    put(&node, &blocks).await;
    drop(node);
    for (number, block) in blocks.iter().enumerate() {
        match number % 3 {
            0 => std::fs::remove_file(file_of(&folder, block)).unwrap(),
            1 => std::fs::write(file_of(&folder, block), b"").unwrap(),
            _ => {}
        }
    }
    let node = reopen(&folder).await;
    for block in &blocks {
        assert_eq!(node.get_block_local(&block.cid).await.unwrap().as_ref(), Some(&block.data));
    }
    assert_eq!(std::fs::read_dir(folder.path().join("ipfs/journal")).unwrap().count(), 0);
}

/// After a crash, a file may have no index row, or a row may have no file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_index_is_repaired_after_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    let node = open(&folder, Vec::new()).await;
    let kept = [leaf(100), leaf(200), leaf(300)];
    put(&node, &kept).await;
    drop(node);
    // Delete the journal, because the next start would restore missing blocks from it.
    std::fs::remove_dir_all(folder.path().join("ipfs/journal")).unwrap();
    let orphan = leaf(1000);
    let path = file_of(&folder, &orphan);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, &orphan.data).unwrap();
    std::fs::remove_file(file_of(&folder, &kept[0])).unwrap();

    let node = reopen(&folder).await;
    while node.repo_stat().await.unwrap().size_bytes != 1500 {
        tokio::task::yield_now().await;
    }
    assert_eq!(node.repo_stat().await.unwrap().blocks, Some(3));
    assert!(has(&node, &orphan).await && !has(&node, &kept[0]).await);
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
        std::fs::write(file_of(&folder, block), vec![7u8; block.data.len()]).unwrap();
        assert_eq!(node.get_block_local(&block.cid).await.unwrap(), None);
    }
    assert_eq!(std::fs::read_dir(folder.path().join("ipfs/damaged")).unwrap().count(), 2);
    assert_eq!(node.repo_stat().await.unwrap().blocks, Some(0));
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
    node.close().await.unwrap();
    assert!(node.pin_state(&block.cid).await.is_err());
    drop(node);
    let node = reopen(&folder).await;
    assert!(has(&node, &block).await);
}

const CHILD: &str = "PINFOLD_TEST_CRASH_FOLDER";

/// Not a test by itself. `a_killed_node_loses_no_acknowledged_block` runs this function in a separate process, and
/// kills the process. Prints the CIDs of the stored blocks.
#[tokio::test]
async fn writes_until_killed() {
    let Some(folder) = std::env::var_os(CHILD) else { return };
    let config =
        ipfs_node::EmbeddedConfig { storage_max_bytes: Some(1_000_000_000), ..ipfs_node::EmbeddedConfig::new(folder) };
    let node = EmbeddedNode::open(config, Vec::new()).await.unwrap();
    loop {
        let blocks = [leaf(50_000), leaf(10)];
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
            .args(["crash::writes_until_killed", "--exact", "--nocapture", "--test-threads=1"])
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
    // The repair runs in the background. Wait until the counter matches the files.
    let on_disk = |folder: &TempDir| -> u64 {
        let mut bytes = 0;
        let mut pending = vec![folder.path().join("ipfs/blocks")];
        while let Some(path) = pending.pop() {
            for entry in std::fs::read_dir(path).unwrap().map(Result::unwrap) {
                match entry.metadata().unwrap() {
                    metadata if metadata.is_dir() => pending.push(entry.path()),
                    metadata => bytes += metadata.len(),
                }
            }
        }
        bytes
    };
    while node.repo_stat().await.unwrap().size_bytes != on_disk(&folder) {
        tokio::task::yield_now().await;
    }
}
