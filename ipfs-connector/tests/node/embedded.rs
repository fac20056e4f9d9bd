//! Tests of the embedded node: the common test cases, and guarantees that only this node gives. Missing blocks come
//! from a second embedded node.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use cid::Cid;
use futures::StreamExt as _;
use ipfs_blockstore::Release;
use ipfs_blockstore::store::{Hold, Holding};
use ipfs_connector::node::{Block, GcEvent, IpfsNode, NodeError, PinAdd, PinState};
use ipfs_network::exchange::{BlockExchange, Want};
use ipfs_node::{EmbeddedConfig, EmbeddedNode, Reach};
use ipfs_unixfs::Verified;
use ipfs_unixfs::content::read_block;
use multihash::Multihash;
use pinfold_base::worker::Change;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::pin::Privacy;
use pinfold_test_support::wait::{eventually, progress};
use tempfile::TempDir;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use crate::cases::{CASES, Fixture, PIN_TIMEOUT};
use crate::crash::{damage, pack_of, reopen};
use crate::dag::*;

/// Another node in the same process, which plays the role of another peer.
pub struct NodeExchange {
    pub node: EmbeddedNode,
    /// Number of blocks that this source still returns. After that, requests wait.
    pub allowed: Arc<Semaphore>,
    pub requests: Arc<AtomicUsize>,
}

impl NodeExchange {
    pub fn new(node: EmbeddedNode) -> NodeExchange {
        NodeExchange { node, allowed: Arc::new(Semaphore::new(1_000_000)), requests: Arc::default() }
    }
}

#[async_trait]
impl BlockExchange for NodeExchange {
    fn name(&self) -> &'static str {
        "exchange"
    }

    async fn fetch(&self, want: Want) -> ipfs_network::Result<Option<Verified>> {
        self.requests.fetch_add(1, Ordering::SeqCst);
        let data = self.node.get_block_local(&want.cid).await.unwrap();
        let Some(data) = data else { return Ok(None) };
        self.allowed.acquire().await.unwrap().forget();
        Ok(Some(Verified::check(want.cid, data).unwrap()))
    }
}

pub fn config(folder: &TempDir) -> EmbeddedConfig {
    EmbeddedConfig {
        storage_max_bytes: Some(1_000_000_000),
        pin_timeout: PIN_TIMEOUT,
        ..EmbeddedConfig::new(folder.path().join("ipfs"))
    }
}

pub async fn open(folder: &TempDir, exchanges: Vec<Arc<dyn BlockExchange>>) -> EmbeddedNode {
    EmbeddedNode::open(config(folder), exchanges).await.unwrap()
}

/// Hashes all blocks, and returns the number of damaged ones.
pub async fn scrub(node: &EmbeddedNode) -> u64 {
    let worker = node.workers().into_iter().find(|worker| worker.name() == "scrub").unwrap();
    let before = worker.status().last_run;
    worker.change(Change::Start).unwrap();
    eventually("the end of the scrub", || async { worker.status().last_run != before }).await;
    let run = worker.status().last_run.unwrap();
    assert_eq!(run.error, None);
    run.damaged
}

struct Pair {
    node: EmbeddedNode,
    other: EmbeddedNode,
    allowed: Arc<Semaphore>,
    requests: Arc<AtomicUsize>,
    folders: [TempDir; 2],
}

async fn pair() -> Pair {
    pair_with(|_| {}).await
}

async fn pair_with(change: impl FnOnce(&mut EmbeddedConfig)) -> Pair {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let other = open(&folders[1], Vec::new()).await;
    let exchange = NodeExchange::new(other.clone());
    let (allowed, requests) = (exchange.allowed.clone(), exchange.requests.clone());
    let mut config = config(&folders[0]);
    change(&mut config);
    let node = EmbeddedNode::open(config, vec![Arc::new(exchange)]).await.unwrap();
    Pair { node, other, allowed, requests, folders }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_embedded_node_passes_the_common_cases() {
    for (name, case) in CASES {
        let pair = pair().await;
        let fixture = Fixture { node: Box::new(pair.node), other: Box::new(pair.other) };
        println!("embedded: {name}");
        case(&fixture).await;
        drop(pair.folders);
    }
}

#[tokio::test]
async fn an_error_does_not_quote_a_file_that_contains_only_the_private_key() {
    let folder = tempfile::tempdir().unwrap();
    let identity = folder.path().join("ipfs/identity");
    std::fs::create_dir_all(&identity).unwrap();
    std::fs::write(identity.join("identity.json"), "\"hunter2\"").unwrap();
    let error = EmbeddedNode::open(config(&folder), Vec::new()).await.err().unwrap().to_string();
    assert!(error.contains("private_key") && !error.contains("hunter2"), "{error}");
}

#[tokio::test]
async fn the_storage_limit_holds_and_gc_frees_space() {
    let folder = tempfile::tempdir().unwrap();
    let config = EmbeddedConfig { storage_max_bytes: Some(250_000), ..self::config(&folder) };
    let node = EmbeddedNode::open(config, Vec::new()).await.unwrap();
    let fits = [leaf(100_000), leaf(100_000)];
    put(&node, &fits).await;
    let error = node.put_blocks(stream(&[leaf(100_000)])).await.unwrap_err();
    assert!(matches!(error, NodeError::DiskFull(_)), "{error:?}");
    assert_eq!(node.repo_stat().await.unwrap().size_bytes, 200_000);
    put(&node, &fits).await;
    assert_eq!(gc(&node).await.len(), 2);
    assert_eq!(node.repo_stat().await.unwrap().size_bytes, 0);
    put(&node, &[leaf(100_000)]).await;
}

#[tokio::test]
async fn a_pin_beyond_the_storage_limit_fails() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let other = open(&folders[1], Vec::new()).await;
    let config = EmbeddedConfig { storage_max_bytes: Some(5_000), ..config(&folders[0]) };
    let node = EmbeddedNode::open(config, vec![Arc::new(NodeExchange::new(other.clone()))]).await.unwrap();
    let blocks = tree(1, 10);
    put(&other, &blocks).await;
    let error = pin(&node, blocks[0].cid, PinMode::Recursive).await.unwrap_err();
    assert!(matches!(error, NodeError::DiskFull(_)), "{error:?}");
    assert!(node.repo_stat().await.unwrap().size_bytes <= 5_000);
}

async fn put_under_hold(node: &EmbeddedNode, blocks: &[Block]) -> u64 {
    let upload = node.upload(b"", 0, Holding::Dags).await.unwrap();
    upload.put(stream(blocks)).await.unwrap();
    upload.finish(Hold::default(), &[blocks[0].cid], Privacy::Public).await.unwrap()
}

#[tokio::test]
async fn new_blocks_survive_gc_until_they_are_unpinned() {
    let folder = tempfile::tempdir().unwrap();
    let node = open(&folder, Vec::new()).await;
    let held = tree(1, 3);
    let hold = put_under_hold(&node, &held).await;
    assert_eq!(gc(&node).await, []);
    assert_eq!(count_here(&node, &held).await, held.len());
    pin(&node, held[0].cid, PinMode::Recursive).await.unwrap();
    node.end_holds(&[hold], Release::Unwanted).await.unwrap();
    assert_eq!(gc(&node).await, []);
    node.pin_rm(&held[0].cid).await.unwrap();
    assert_eq!(gc(&node).await.len(), held.len());
}

/// Garbage collection removes no blocks of a running pin, whether it found them on disk or fetched them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gc_takes_no_blocks_from_a_running_pin() {
    let pair = pair_with(|_| ()).await;
    let blocks = tree(1, 100);
    // The root and half of the leaves exist nowhere else, and only the running pin protects them.
    put(&pair.other, &blocks[50..]).await;
    put(&pair.node, &blocks[..50]).await;
    pair.allowed.forget_permits(1_000_000);
    let mut events = pair.node.pin_add(PinAdd::new(blocks[0].cid, PinMode::Recursive));
    eventually("the first request", || async { pair.requests.load(Ordering::SeqCst) > 0 }).await;
    for _ in 0..60 {
        gc(&pair.node).await;
        pair.allowed.add_permits(1);
    }
    pair.allowed.add_permits(1000);
    while let Some(event) = events.next().await {
        event.unwrap();
        gc(&pair.node).await;
    }
    assert_eq!(pair.node.pin_state(&blocks[0].cid).await.unwrap(), PinState::Recursive);
    gc(&pair.node).await;
    assert_eq!(count_here(&pair.node, &blocks).await, blocks.len());
}

/// Garbage collection runs repeatedly during parallel uploads. No upload loses blocks, and unpinned DAGs are removed.
// guarantees: D3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parallel_uploads_lose_no_blocks_to_repeated_gc() {
    const ADDERS: usize = 3;
    const ADDS: usize = 8;
    let folder = tempfile::tempdir().unwrap();
    let node = Arc::new(open(&folder, Vec::new()).await);
    let gc_runs = Arc::new(AtomicUsize::new(0));
    let adders: Vec<_> = (0..ADDERS)
        .map(|_| {
            let (node, gc_runs) = (Arc::clone(&node), Arc::clone(&gc_runs));
            tokio::spawn(async move {
                let (mut kept, mut nth) = (Vec::new(), 0);
                // Continue until at least one garbage collection has begun and ended during the uploads.
                while nth < ADDS || gc_runs.load(Ordering::SeqCst) < 2 {
                    nth += 1;
                    let blocks = tree(2, 10);
                    let hold = put_under_hold(&node, &blocks).await;
                    pin(&*node, blocks[0].cid, PinMode::Recursive).await.unwrap();
                    node.end_holds(&[hold], Release::Unwanted).await.unwrap();
                    match nth % 2 {
                        0 => kept.push(blocks),
                        _ => node.pin_rm(&blocks[0].cid).await.unwrap(),
                    }
                }
                kept
            })
        })
        .collect();
    while !adders.iter().all(tokio::task::JoinHandle::is_finished) {
        gc(&*node).await;
        gc_runs.fetch_add(1, Ordering::SeqCst);
    }
    gc(&*node).await;
    let mut left = 0;
    for adder in adders {
        for blocks in adder.await.unwrap() {
            assert_eq!(count_here(&*node, &blocks).await, blocks.len());
            assert_eq!(node.pin_state(&blocks[0].cid).await.unwrap(), PinState::Recursive);
            left += blocks.len() as u64;
        }
    }
    assert_eq!(node.repo_stat().await.unwrap().blocks, Some(left), "unpinned blocks are removed");
}

/// An upload does not write blocks that are already on disk. These blocks must stay if their pin is removed before the
/// upload is pinned.
// guarantees: D3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gc_keeps_the_old_blocks_that_an_upload_needs() {
    let folder = tempfile::tempdir().unwrap();
    let node = Arc::new(open(&folder, Vec::new()).await);
    let old = tree(2, 3);
    let (new, root) = (leaf(10), dag_pb(&[("old", &old[0])], None));
    put(&*node, &old).await;
    let pin_unpin_and_collect = async |leased: Option<Cid>| {
        let pins = [old[0].cid, v0(&old[0].cid)];
        for cid in pins {
            pin(&*node, cid, PinMode::Recursive).await.unwrap();
        }
        for cid in pins {
            node.pin_rm(&cid).await.unwrap();
        }
        let events = node.gc(futures::stream::iter(leased.map(Ok)).boxed());
        assert!(events.all(async |event| event.is_ok()).await);
        assert_eq!(count_here(&*node, &old).await, old.len());
    };

    let (sender, blocks) = mpsc::channel(100);
    for block in old.iter().chain([&new]) {
        sender.send(Ok(block.clone())).await.unwrap();
    }
    let uploading = tokio::spawn({
        let node = node.clone();
        async move { node.put_blocks(ReceiverStream::new(blocks).boxed()).await }
    });
    eventually("the new block", || has(&*node, &new)).await;
    pin_unpin_and_collect(None).await;
    sender.send(Ok(root.clone())).await.unwrap();
    drop(sender);
    uploading.await.unwrap().unwrap();
    pin_unpin_and_collect(Some(root.cid)).await;

    pin(&*node, root.cid, PinMode::Recursive).await.unwrap();
    assert_eq!(gc(&*node).await, []);
    node.pin_rm(&root.cid).await.unwrap();
    assert_eq!(gc(&*node).await.len(), 1 + old.len());
}

/// Blocks that an interrupted pin has fetched survive a garbage collection, and the next attempt fetches only the
/// others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_pin_continues_where_it_stopped() {
    let pair = pair().await;
    let blocks = tree(4, 25);
    put(&pair.other, &blocks).await;
    pair.allowed.forget_permits(1_000_000);
    pair.allowed.add_permits(40);
    let events = pair.node.pin_add(PinAdd::new(blocks[0].cid, PinMode::Recursive));
    eventually("40 blocks", || async { progress(pair.node.repo_stat().await.unwrap().blocks) == Some(40) }).await;
    drop(events);
    gc(&pair.node).await;
    assert_eq!(count_here(&pair.node, &blocks).await, 40);
    pair.allowed.add_permits(1000);
    pair.requests.store(0, Ordering::SeqCst);
    pin(&pair.node, blocks[0].cid, PinMode::Recursive).await.unwrap();
    assert_eq!(pair.requests.load(Ordering::SeqCst), blocks.len() - 40);
    // After an unpin, the blocks are garbage.
    pair.node.pin_rm(&blocks[0].cid).await.unwrap();
    assert_eq!(gc(&pair.node).await.len(), blocks.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pin_without_progress_is_stalled() {
    let pair = pair().await;
    let blocks = tree(1, 20);
    put(&pair.other, &blocks).await;
    pair.allowed.forget_permits(1_000_000);
    pair.allowed.add_permits(10);
    let error = pin(&pair.node, blocks[0].cid, PinMode::Recursive).await.unwrap_err();
    assert!(
        matches!(&error, NodeError::Stalled(text) if text.contains("after 10 blocks"))
            || matches!(&error, NodeError::NoProviders(text) if text.contains("no answer within")),
        "{error:?}"
    );
}

#[tokio::test]
async fn a_dag_with_an_unknown_codec_or_hash_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let node = open(&folder, Vec::new()).await;
    let bitcoin = block(0xb0, multihash_codetable::Code::Sha2_256, unique(50));
    let root = dag_cbor(&ipld_core::ipld!([bitcoin.cid]));
    put(&node, &[bitcoin, root.clone()]).await;
    let error = pin(&node, root.cid, PinMode::Recursive).await.unwrap_err();
    assert!(matches!(&error, NodeError::Refused(text) if text.contains("unknown codec 0xb0")), "{error:?}");
    let unknown = cid::Cid::new_v1(RAW, multihash_codetable::Multihash::wrap(0x7012, &[1; 32]).unwrap());
    let root = dag_cbor(&ipld_core::ipld!([unknown]));
    put(&node, std::slice::from_ref(&root)).await;
    let error = pin(&node, root.cid, PinMode::Recursive).await.unwrap_err();
    assert!(matches!(&error, NodeError::Refused(text) if text.contains("unknown hash function 0x7012")), "{error:?}");
    assert_eq!(node.pin_state(&root.cid).await.unwrap(), PinState::NotPinned);
}

/// An abandoned garbage collection does not block the next one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_gc_runs_at_a_time() {
    let folder = tempfile::tempdir().unwrap();
    let node = open(&folder, Vec::new()).await;
    let leaves: Vec<_> = (0..500).map(|_| leaf(20)).collect();
    put(&node, &leaves).await;
    // The test reads no events of this garbage collection, so the collection pauses before its end.
    let mut first = node.gc(futures::stream::empty().boxed());
    assert!(matches!(first.next().await, Some(Ok(GcEvent::Removed(_)))));
    let second: Vec<_> = node.gc(futures::stream::empty().boxed()).collect().await;
    assert!(matches!(second.as_slice(), [Err(NodeError::Refused(_))]), "{second:?}");
    drop(first);
    eventually("the next garbage collection", || async {
        let events: Vec<_> = node.gc(futures::stream::empty().boxed()).collect().await;
        !matches!(events.as_slice(), [Err(NodeError::Refused(_))])
    })
    .await;
    assert_eq!(node.repo_stat().await.unwrap().blocks, Some(0));
    assert_eq!(count_here(&node, &leaves).await, 0);
}

/// The leaves may be the only copies.
#[tokio::test]
async fn gc_keeps_the_blocks_below_a_lost_node() {
    let folder = tempfile::tempdir().unwrap();
    let node = open(&folder, Vec::new()).await;
    let (blocks, garbage) = (tree(2, 2), tree(1, 1));
    for dag in [&blocks, &garbage] {
        put(&node, dag).await;
        pin(&node, dag[0].cid, PinMode::Recursive).await.unwrap();
    }
    node.pin_rm(&garbage[0].cid).await.unwrap();
    damage(&folder, &blocks[1]);
    assert!(!has(&node, &blocks[1]).await);
    assert_eq!(gc(&node).await.len(), garbage.len());
    assert_eq!(count_here(&node, &blocks).await, blocks.len() - 1);
}

// guarantees: K3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrubbing_finds_missing_and_damaged_blocks_and_they_are_fetched_again() {
    let pair = pair().await;
    let blocks = tree(2, 2);
    put(&pair.other, &blocks).await;
    pin(&pair.node, blocks[0].cid, PinMode::Recursive).await.unwrap();
    damage(&pair.folders[0], &blocks[1]);
    damage(&pair.folders[0], &blocks[5]);
    assert_eq!(scrub(&pair.node).await, 2);
    eventually("all blocks", || async { progress(count_here(&pair.node, &blocks).await) == blocks.len() }).await;
    assert_eq!(scrub(&pair.node).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_version_of_a_dag_reads_only_what_has_changed() {
    let pair = pair().await;
    let old = tree(10, 20);
    let file = leaf(100);
    let links: Vec<_> = old[1..=10].iter().chain([&file]).map(|block| ("", block)).collect();
    let new = [dag_pb(&links, None), file.clone()];
    put(&pair.other, &[&new[..], &old].concat()).await;
    pin(&pair.node, old[0].cid, PinMode::Recursive).await.unwrap();
    assert_eq!(pin(&pair.node, new[0].cid, PinMode::Recursive).await.unwrap().blocks, 2);
    pair.node.pin_rm(&old[0].cid).await.unwrap();
    assert_eq!(gc(&pair.node).await.len(), 1);
}

/// Replaces a file by one that cannot be read. Reading the memory of a process at address 0 fails with EIO, like
/// reading a broken disk.
fn make_unreadable(file: &Path) {
    std::fs::remove_file(file).unwrap();
    std::os::unix::fs::symlink("/proc/self/mem", file).unwrap();
}

// guarantees: K3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_block_that_the_disk_cannot_read_comes_from_another_peer_and_is_replaced() {
    let pair = pair().await;
    let block = leaf(100_000);
    for node in [&pair.node, &pair.other] {
        put_under_hold(node, std::slice::from_ref(&block)).await;
    }
    let (file, _) = pack_of(&pair.folders[0], &block);
    make_unreadable(&file);
    let source = pair.node.blocks(block.cid, Reach::Cluster, ReaderMemory::default());
    assert_eq!(*read_block(&source, &block.cid).await.unwrap().data(), block.data);
    eventually("the repaired block", || has(&pair.node, &block)).await;
    assert_ne!(pack_of(&pair.folders[0], &block).0, file);
}

/// A temporary problem of the disk does not destroy the only copy of a block.
// guarantees: K3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_block_that_can_be_read_again_needs_no_other_copy() {
    let folder = tempfile::tempdir().unwrap();
    let blocks = [leaf(100_000), leaf(100_000)];
    // Each start begins a new pack.
    for block in &blocks {
        let node = reopen(&folder).await;
        put(&node, std::slice::from_ref(block)).await;
        pin(&node, block.cid, PinMode::Recursive).await.unwrap();
        node.close().await;
    }
    let node = reopen(&folder).await;
    let files = blocks.each_ref().map(|block| pack_of(&folder, block).0);
    let intact = folder.path().join("intact");
    std::fs::copy(&files[0], &intact).unwrap();
    make_unreadable(&files[0]);
    assert!(!has(&node, &blocks[0]).await);
    std::fs::rename(&intact, &files[0]).unwrap();
    // Damage another block, so that the node tries to replace all damaged blocks again.
    make_unreadable(&files[1]);
    assert!(!has(&node, &blocks[1]).await);
    eventually("only the second pin is damaged", || async {
        progress(node.damaged_pins().await) == Some(vec![blocks[1].cid])
    })
    .await;
}

/// If more than 100 blocks are damaged, the disk may be failing. The blocks are then replaced slowly, but pins do not
/// wait for that.
// guarantees: K3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pin_replaces_the_damaged_blocks_that_it_needs_on_a_failing_disk() {
    let pair = pair().await;
    let (others, needed) = (tree(1, 100), tree(1, 1));
    for blocks in [&others, &needed] {
        put(&pair.node, blocks).await;
    }
    put(&pair.other, &needed).await;
    for block in others.iter().chain(&needed) {
        damage(&pair.folders[0], block);
        assert!(!has(&pair.node, block).await);
    }
    pin(&pair.node, needed[0].cid, PinMode::Recursive).await.unwrap();
    assert_eq!(count_here(&pair.node, &needed).await, needed.len());
}

#[tokio::test]
async fn paths_are_resolved_through_directories_and_cbor() {
    let folder = tempfile::tempdir().unwrap();
    let node = open(&folder, Vec::new()).await;
    let file = leaf(10);
    let root = dag_pb(&[("file", &file)], Some(&[0x08, 0x01]));
    let cbor = dag_cbor(&ipld_core::ipld!({"a": [1, {"b": root.cid}]}));
    put(&node, &[root.clone(), cbor.clone()]).await;
    assert_eq!(node.resolve(&format!("/ipfs/{}/file", root.cid)).await.unwrap(), file.cid);
    assert_eq!(node.resolve(&format!("/ipfs/{}/a/1/b/file", cbor.cid)).await.unwrap(), file.cid);
    for missing in [format!("/ipfs/{}/fil", root.cid), format!("/ipfs/{}/a/1", cbor.cid)] {
        let error = node.resolve(&missing).await.unwrap_err();
        assert!(matches!(error, NodeError::NotFound(_)), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_blocks_are_pinned_and_collected() {
    let pair = pair().await;
    let blocks = tree(100, 100);
    let start = std::time::Instant::now();
    put(&pair.other, &blocks).await;
    println!("embedded: {} blocks put in {:?}", blocks.len(), start.elapsed());
    let start = std::time::Instant::now();
    let done = pin(&pair.node, blocks[0].cid, PinMode::Recursive).await.unwrap();
    println!("embedded: {} blocks fetched and pinned in {:?}", done.blocks, start.elapsed());
    assert_eq!(done.blocks, blocks.len() as u64);
    assert_eq!(pair.node.repo_stat().await.unwrap().blocks, Some(blocks.len() as u64));
    let start = std::time::Instant::now();
    assert_eq!(gc(&pair.node).await, []);
    println!("embedded: gc that keeps everything in {:?}", start.elapsed());
    pair.node.pin_rm(&blocks[0].cid).await.unwrap();
    let start = std::time::Instant::now();
    assert_eq!(gc(&pair.node).await.len(), blocks.len());
    println!("embedded: gc that removes everything in {:?}", start.elapsed());
    let stat = pair.node.repo_stat().await.unwrap();
    assert_eq!((stat.size_bytes, stat.blocks), (0, Some(0)));
}

// guarantees: P8
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pin_of_many_batches_fetches_each_block_once() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let blocks = tree(10, 5);
    let source = open(&folders[0], Vec::new()).await;
    put(&source, &blocks).await;
    let exchange = Arc::new(NodeExchange::new(source));
    let config = EmbeddedConfig { batch_blocks: 4, pin_timeout: Duration::from_secs(120), ..config(&folders[1]) };
    let node = EmbeddedNode::open(config, vec![exchange.clone()]).await.unwrap();
    pin(&node, blocks[0].cid, PinMode::Recursive).await.unwrap();
    assert_eq!(count_here(&node, &blocks).await, blocks.len());
    assert_eq!(exchange.requests.load(Ordering::SeqCst), blocks.len());
}

/// Nearly 300,000 links wait at the same time. The files are in their CIDs, so that the test need not write them.
// guarantees: P8
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wide_folder_is_pinned_and_kept() {
    let file = |number: u32| {
        let node = [&[0x0a, 4][..], &number.to_be_bytes()].concat();
        Block { cid: Cid::new_v1(DAG_PB, Multihash::wrap(0, &node).unwrap()), data: node.into() }
    };
    let mut blocks = Vec::new();
    let mut folders = Vec::new();
    for folder in 0..256 {
        let files: Vec<Block> = (0..1150).map(|number| file(folder * 1150 + number)).chain([leaf(10)]).collect();
        folders.push(dag_pb(&files.iter().map(|file| ("", file)).collect::<Vec<_>>(), None));
        blocks.extend(files.last().cloned());
    }
    let root = dag_pb(&folders.iter().map(|folder| ("", folder)).collect::<Vec<_>>(), None);
    blocks.extend(folders.into_iter().chain([root.clone()]));

    let folder = tempfile::tempdir().unwrap();
    let node = open(&folder, Vec::new()).await;
    put(&node, &blocks).await;
    pin(&node, root.cid, PinMode::Recursive).await.unwrap();
    assert_eq!(gc(&node).await, []);
    node.pin_rm(&root.cid).await.unwrap();
    assert_eq!(gc(&node).await.len(), blocks.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pin_does_not_finish_over_damage_that_was_found_meanwhile() {
    let (folders, blocks) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), tree(1, 1));
    let source = open(&folders[0], Vec::new()).await;
    put(&source, &blocks).await;
    let exchange = Arc::new(NodeExchange { allowed: Arc::new(Semaphore::new(1)), ..NodeExchange::new(source) });
    let config = EmbeddedConfig { pin_timeout: Duration::from_secs(120), ..config(&folders[1]) };
    let node = EmbeddedNode::open(config, vec![exchange.clone()]).await.unwrap();
    let healing = node.workers().into_iter().find(|worker| worker.name() == "healing").unwrap();
    healing.change(Change::Pause(Duration::from_secs(600))).unwrap();
    let damage_root = async {
        // Links are followed when their block is on disk.
        eventually("a request for the links", || async { progress(exchange.requests.load(Ordering::SeqCst)) >= 2 })
            .await;
        damage(&folders[1], &blocks[0]);
        assert!(!has(&node, &blocks[0]).await);
        exchange.allowed.add_permits(100);
    };
    let (pinned, ()) = tokio::join!(pin(&node, blocks[0].cid, PinMode::Recursive), damage_root);
    assert!(pinned.unwrap_err().to_string().contains("damaged on disk"));
    pin(&node, blocks[0].cid, PinMode::Recursive).await.unwrap();
    assert_eq!(count_here(&node, &blocks).await, blocks.len());
}

#[tokio::test]
async fn a_closed_node_frees_its_folder_although_a_clone_is_left() {
    let folder = tempfile::tempdir().unwrap();
    let config = || EmbeddedConfig::new(folder.path().join("ipfs"));
    let closed = EmbeddedNode::open(config(), Vec::new()).await.unwrap();
    closed.close().await;

    assert!(EmbeddedNode::open(config(), Vec::new()).await.is_ok());
}
