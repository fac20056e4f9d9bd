mod comparing;
mod distant;
mod properties;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::{Stream, TryStreamExt as _};
use ipld_core::ipld;
use ipld_dagpb::{PbLink, PbNode};
use multihash_codetable::{Code, MultihashDigest as _};
use parking_lot::Mutex;
use pinfold_base::memory::{MemoryLimit, ReaderMemory};
use pinfold_base::shutdown::Shutdown;
use pinfold_base::{Cid, Error, Result};
use tokio::sync::{Semaphore, watch};

use super::walk::{Visit, Walk};
use super::*;
use crate::car::CarReader;
use crate::{
    Attributes, Block, CidFormat, DirectoryEntries, EntityKind, FileBuilder, FileNode, Layout, Node, Verified, codec,
};

const FORMAT: CidFormat = CidFormat::V1;

/// Blocks in memory.
#[derive(Clone, Default)]
struct Memory {
    blocks: Arc<Mutex<BTreeMap<Cid, Bytes>>>,
    /// The blocks of each call.
    calls: Arc<Mutex<Vec<Vec<Cid>>>>,
}

impl BlockSource for Memory {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        self.calls.lock().push(cids.clone());
        let blocks = self.blocks.lock();
        let found = cids.iter().map_while(|cid| Some(Verified::check(*cid, blocks.get(cid)?.clone()).unwrap()));
        match found.collect::<Vec<_>>() {
            found if found.is_empty() => Err(Error::not_found(format!("no block {}", cids[0]))),
            found => Ok(found),
        }
    }
}

/// A source of blocks for a reader with limited memory.
#[derive(Clone)]
struct Limited {
    source: Memory,
    memory: ReaderMemory,
}

impl BlockSource for Limited {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        self.source.blocks(cids).await
    }

    fn memory(&self) -> ReaderMemory {
        self.memory.clone()
    }
}

/// A source in which each request waits until the test allows its first block. Blocks are identified by their first
/// byte.
#[derive(Clone)]
struct Slow {
    source: Memory,
    /// The first bytes of the blocks that the test has allowed.
    answers: Arc<watch::Sender<BTreeSet<u8>>>,
    requests: Arc<AtomicUsize>,
}

impl Slow {
    fn allow(&self, first_byte: u8) {
        self.answers.send_modify(|allowed| {
            allowed.insert(first_byte);
        });
    }
}

impl BlockSource for Slow {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        self.requests.fetch_add(1, Ordering::SeqCst);
        let blocks = self.source.blocks(cids).await?;
        let first_byte = blocks[0].data()[0];
        self.answers.subscribe().wait_for(|allowed| allowed.contains(&first_byte)).await.unwrap();
        Ok(blocks)
    }
}

impl Memory {
    fn put(&self, blocks: Vec<Block>) {
        self.blocks.lock().extend(blocks.into_iter().map(|block| (block.cid, block.data)));
    }

    fn requested(&self) -> BTreeSet<Cid> {
        self.calls.lock().drain(..).flatten().collect()
    }

    /// Adds a file with the given number of chunks. Returns its root and its chunks.
    fn add_file(&self, layout: Layout, chunks: u32) -> (Node, Vec<Bytes>) {
        let chunks: Vec<Bytes> = (0..chunks).map(|number| Bytes::from(format!("<{number}>"))).collect();
        let mut builder = FileBuilder::new(FORMAT, layout, Attributes::default());
        let mut blocks = Vec::new();
        for chunk in &chunks {
            builder.push(chunk.clone(), &mut blocks);
        }
        let root = builder.finish(&mut blocks);
        self.put(blocks);
        (root, chunks)
    }

    /// Adds a file of large chunks with different content.
    async fn add_large_file(&self, chunks: u8, chunk_bytes: usize) -> FileNode {
        let mut builder = FileBuilder::new(FORMAT, Layout::Balanced, Attributes::default());
        let mut blocks = Vec::new();
        for number in 0..chunks {
            builder.push(vec![number; chunk_bytes].into(), &mut blocks);
        }
        let root = builder.finish(&mut blocks).cid;
        self.put(blocks);
        let node = self.file(&root).await;
        self.requested();
        node
    }

    /// Adds a directory of files. The content of each file is its name.
    fn add_directory(&self, names: &[String]) -> Cid {
        let mut entries = DirectoryEntries::default();
        for name in names {
            let cid = self.add(codec::RAW, name.as_bytes().to_vec());
            entries.push(name, &cid.to_bytes(), name.len() as u64);
        }
        let blocks: Vec<(Block, Node)> =
            entries.into_blocks(FORMAT, Attributes::default()).collect::<Result<_>>().unwrap();
        let root = blocks.last().unwrap().0.cid;
        self.put(blocks.into_iter().map(|(block, _)| block).collect());
        root
    }

    fn add(&self, codec: u64, data: Vec<u8>) -> Cid {
        let cid = Cid::new_v1(codec, Code::Sha2_256.digest(&data));
        self.put(vec![Block { cid, data: data.into() }]);
        cid
    }

    /// Adds a dag-pb node without UnixFS data.
    fn add_node(&self, links: &[Cid]) -> Cid {
        let link = |(index, cid): (usize, &Cid)| PbLink { cid: *cid, name: Some(format!("{index:05}")), size: Some(1) };
        let links = links.iter().enumerate().map(link).collect();
        self.add(codec::DAG_PB, PbNode { links, data: None }.into_bytes())
    }

    async fn file(&self, cid: &Cid) -> FileNode {
        match load(self, cid).await.unwrap().kind {
            EntityKind::File(node) => node,
            other => panic!("not a file: {other:?}"),
        }
    }

    /// The CIDs in a CAR file.
    async fn car(&self, resolved: &Resolved, scope: Scope, duplicates: Duplicates) -> Vec<Cid> {
        let mut reader = CarReader::default();
        reader.feed(&collect(write_car(self.clone(), resolved, scope, duplicates)).await.unwrap());
        let cids = std::iter::from_fn(|| reader.next_block().unwrap()).map(|block| block.cid).collect();
        assert_eq!(reader.finish().unwrap(), [resolved.cid]);
        cids
    }
}

async fn collect(stream: impl Stream<Item = Result<Bytes, ReadError>>) -> Result<Vec<u8>, ReadError> {
    stream
        .try_fold(Vec::new(), |mut all, data| async move {
            all.extend_from_slice(&data);
            Ok(all)
        })
        .await
}

#[tokio::test]
async fn any_range_of_a_file_can_be_read() {
    let source = Memory::default();
    for layout in [Layout::Balanced, Layout::Trickle] {
        for chunks in [0, 1, 2, 200, 1000] {
            let (root, chunks) = source.add_file(layout, chunks);
            let content = chunks.concat();
            let node = source.file(&root.cid).await;
            assert_eq!(node.size_bytes(), content.len() as u64);
            let size = content.len();
            for (from, to) in [(0, size), (size / 3, size / 2), (size.saturating_sub(7), size), (5.min(size), size + 9)]
            {
                let read = collect(read_file(source.clone(), &node, from as u64..to as u64)).await.unwrap();
                assert_eq!(read, content[from..to.min(size)], "{layout:?} {from}..{to} of {size}");
            }
        }
    }
}

#[tokio::test]
async fn only_the_blocks_of_a_range_are_requested() {
    let source = Memory::default();
    let (root, chunks) = source.add_file(Layout::Balanced, 1000);
    let node = source.file(&root.cid).await;
    source.requested();
    let start: usize = chunks[..500].iter().map(Bytes::len).sum();
    let read = collect(read_file(source.clone(), &node, start as u64..start as u64 + 1)).await.unwrap();
    assert_eq!(read, b"<");
    assert_eq!(source.requested().len(), 2, "an inner node and a leaf");
}

// guarantees: K6
#[tokio::test]
async fn only_a_few_blocks_are_read_ahead() {
    const CHUNK_BYTES: usize = 100_000;
    let source = Memory::default();
    let node = source.add_large_file(100, CHUNK_BYTES).await;
    let mut stream = std::pin::pin!(read_file(source.clone(), &node, 0..node.size_bytes()));
    let mut most = 0;
    for read in 1..=100 {
        assert_eq!(stream.try_next().await.unwrap().unwrap().len(), CHUNK_BYTES);
        let requested = source.calls.lock().iter().flatten().count();
        most = most.max(requested - read);
    }
    assert!((5..=25).contains(&most), "{most} blocks ahead");
}

/// The reader must send the next request itself. On the single thread of this test, a spawned task would send it too
/// late.
#[tokio::test]
async fn the_next_block_is_requested_before_the_current_one_is_used() {
    let source = Memory::default();
    let node = source.add_large_file(3, 1_000_000).await;
    let mut stream = std::pin::pin!(read_file(source.clone(), &node, 0..node.size_bytes()));
    stream.try_next().await.unwrap();
    assert_eq!(source.requested().len(), 2);
}

/// If several requests run at the same time, the source can read and verify their blocks in parallel.
#[tokio::test]
async fn several_batches_are_requested_in_parallel() {
    let source = Memory::default();
    let node = source.add_large_file(8, 1_000_000).await;
    let slow = Slow { source, answers: Arc::default(), requests: Arc::default() };
    let mut stream = std::pin::pin!(read_file(slow.clone(), &node, 0..node.size_bytes()));
    slow.allow(0);
    assert_eq!(stream.try_next().await.unwrap().unwrap()[0], 0);
    assert_eq!(slow.requests.load(Ordering::SeqCst), 4, "the current block, and three more");
    for number in 1..8 {
        slow.allow(number);
        assert_eq!(stream.try_next().await.unwrap().unwrap()[0], number);
    }
    assert!(stream.try_next().await.unwrap().is_none());
}

#[tokio::test]
async fn content_before_a_missing_block_is_returned() {
    let source = Memory::default();
    let (root, chunks) = source.add_file(Layout::Balanced, 100);
    let node = source.file(&root.cid).await;
    source.blocks.lock().remove(&Cid::new_v1(codec::RAW, Code::Sha2_256.digest(&chunks[50])));
    let mut stream = std::pin::pin!(read_file(source.clone(), &node, 0..node.size_bytes()));
    for chunk in &chunks[..50] {
        assert_eq!(stream.try_next().await.unwrap().as_ref(), Some(chunk));
    }
    assert!(matches!(stream.try_next().await, Err(ReadError::Source(_))));
}

#[tokio::test]
async fn a_file_that_is_larger_than_its_parent_says_is_refused() {
    let source = Memory::default();
    let leaf = source.add(codec::RAW, b"0123456789".to_vec());
    let parts = vec![crate::Part { cid: leaf, bytes: 4 }];
    let node = FileNode::new(&leaf, Bytes::new(), parts).unwrap();
    assert!(matches!(collect(read_file(source, &node, 0..4)).await, Err(ReadError::Invalid(_))));
}

/// Otherwise, a client could make a server read gigabytes of blocks for a small response.
#[tokio::test]
async fn a_file_whose_blocks_contain_almost_nothing_of_it_is_refused() {
    let source = Memory::default();
    let empty = source.add(codec::RAW, Vec::new());
    let padding = PbLink { cid: empty, name: Some("x".repeat(1_000_000)), size: Some(0) };
    // UnixFS data of a file with the content "a", followed by an empty part.
    let data = Some(Bytes::from_static(&[0x08, 2, 0x12, 1, b'a', 0x18, 1, 0x20, 0]));
    let leaf = source.add(codec::DAG_PB, PbNode { links: vec![padding], data }.into_bytes());
    let parts = vec![crate::Part { cid: leaf, bytes: 1 }; 100];
    let node = FileNode::new(&leaf, Bytes::new(), parts).unwrap();
    assert_eq!(collect(read_file(source.clone(), &node, 0..5)).await.unwrap(), b"aaaaa");
    assert!(matches!(collect(read_file(source, &node, 0..100)).await, Err(ReadError::Invalid(_))));
}

fn many_names() -> Vec<String> {
    (10_000..20_000).map(|number| format!("file {number}")).collect()
}

#[tokio::test]
async fn entries_of_plain_and_sharded_directories_are_found() {
    let source = Memory::default();
    for (names, max_blocks) in [(vec!["a".to_owned(), "b".to_owned()], 1), (many_names(), 3)] {
        let root = source.add_directory(&names);
        let entries = list(source.clone(), load(&source, &root).await.unwrap().kind);
        let mut listed: Vec<_> = entries.try_collect::<Vec<_>>().await.unwrap();
        listed.sort_by(|one, other| one.name.cmp(&other.name));
        assert!(listed.iter().map(|link| &link.name[..]).eq(names.iter().map(String::as_bytes)));
        source.requested();
        let name = names.last().unwrap();
        let found = resolve(&source, root, std::slice::from_ref(name)).await.unwrap();
        assert_eq!(found.cid, Cid::new_v1(codec::RAW, Code::Sha2_256.digest(name.as_bytes())));
        assert_eq!(found.roots, [root, found.cid]);
        let read = source.requested();
        assert!(read.len() <= max_blocks, "{} blocks read", read.len());
        assert_eq!(read, found.proof.iter().copied().collect());
        let missing = resolve(&source, root, &["c".to_owned()]).await;
        assert_eq!(missing, Err(ReadError::NoSuchLink { cid: Box::new(root), name: "c".to_owned() }));
    }
}

#[tokio::test]
async fn paths_lead_through_several_codecs() {
    let source = Memory::default();
    let directory = source.add_directory(&["a".to_owned()]);
    let document = ipld!({"list": [{"folder": directory}], "text": "x"});
    let document = source.add(codec::DAG_CBOR, serde_ipld_dagcbor::to_vec(&document).unwrap());
    let path = |text: &str| text.split('/').map(str::to_owned).collect::<Vec<_>>();
    let found = resolve(&source, document, &path("list/0/folder/a")).await.unwrap();
    assert_eq!((found.roots.len(), found.remainder.len()), (3, 0));
    assert_eq!(found.proof, [document, directory]);
    assert_eq!(resolve(&source, document, &path("list/0")).await.unwrap().remainder, path("list/0"));
    assert!(resolve(&source, document, &path("text/x")).await.is_err());
}

#[tokio::test]
async fn a_car_file_has_the_blocks_of_its_scope_in_depth_first_order() {
    let source = Memory::default();
    let (file, chunks) = source.add_file(Layout::Balanced, 3);
    let leaves: Vec<Cid> = chunks.iter().map(|chunk| Cid::new_v1(codec::RAW, Code::Sha2_256.digest(chunk))).collect();
    let mut entries = DirectoryEntries::default();
    for name in ["a", "b"] {
        entries.push(name, &file.cid.to_bytes(), file.dag_bytes);
    }
    let blocks: Vec<_> = entries.into_blocks(FORMAT, Attributes::default()).map(|block| block.unwrap().0).collect();
    let root = blocks[0].cid;
    source.put(blocks);
    let here = resolve(&source, root, &[""; 0]).await.unwrap();
    let below = resolve(&source, root, &["b".to_owned()]).await.unwrap();
    let whole_file = [&[file.cid][..], &leaves].concat();

    assert_eq!(source.car(&here, Scope::Block, Duplicates::Omit).await, [root]);
    assert_eq!(source.car(&here, Scope::Entity(ByteRange::ALL), Duplicates::Omit).await, [root]);
    assert_eq!(source.car(&here, Scope::All, Duplicates::Omit).await, [&[root][..], &whole_file].concat());
    let twice = [&[root][..], &whole_file, &whole_file].concat();
    assert_eq!(source.car(&here, Scope::All, Duplicates::Send).await, twice);
    let range = ByteRange { first: 3, last: Some(3) };
    assert_eq!(source.car(&below, Scope::Entity(range), Duplicates::Omit).await, [root, file.cid, leaves[1]]);

    let large = source.add_directory(&many_names());
    let large = resolve(&source, large, &[""; 0]).await.unwrap();
    let shards = source.car(&large, Scope::Entity(ByteRange::ALL), Duplicates::Omit).await;
    assert!(shards.len() > 100 && shards.iter().all(|cid| cid.codec() == codec::DAG_PB));
}

/// If blocks were read more often, a request for a few megabytes could make the server read terabytes.
#[tokio::test]
async fn a_car_file_without_duplicates_needs_each_block_at_most_twice() {
    let source = Memory::default();
    let leaf = source.add(codec::RAW, b"leaf".to_vec());
    let wide = source.add_node(&[leaf; 1000]);
    // Each node links to the next one, and then to the leaf.
    let deep = (0..1000).fold(leaf, |next, _| source.add_node(&[next, leaf]));
    let mut builder = FileBuilder::new(FORMAT, Layout::Balanced, Attributes::default());
    let mut blocks = Vec::new();
    for _ in 0..1000 {
        builder.push(Bytes::from_static(b"same"), &mut blocks);
    }
    let file = builder.finish(&mut blocks).cid;
    source.put(blocks);
    for (root, scope) in [(wide, Scope::All), (deep, Scope::All), (file, Scope::Entity(ByteRange::ALL))] {
        let resolved = resolve(&source, root, &[""; 0]).await.unwrap();
        source.requested();
        let sent = source.car(&resolved, scope, Duplicates::Omit).await;
        let mut requests: BTreeMap<Cid, usize> = BTreeMap::new();
        for cid in source.calls.lock().drain(..).flatten() {
            *requests.entry(cid).or_default() += 1;
        }
        assert_eq!(requests.len(), sent.len());
        assert!(requests.values().all(|count| *count <= 2), "{requests:?}");
    }
}

#[tokio::test]
async fn a_car_file_has_the_children_of_a_node_that_was_first_linked_as_raw_data() {
    let source = Memory::default();
    let leaf = source.add(codec::RAW, b"leaf".to_vec());
    let node = source.add_node(&[leaf]);
    let data = source.blocks.lock()[&node].to_vec();
    let raw = source.add(codec::RAW, data);
    let root = source.add_node(&[raw, node]);
    let resolved = resolve(&source, root, &[""; 0]).await.unwrap();
    assert_eq!(source.car(&resolved, Scope::All, Duplicates::Omit).await, [root, raw, leaf]);
}

/// If nodes link to the same child several times, even a small DAG has billions of paths.
#[tokio::test]
async fn a_directory_that_repeats_its_nodes_is_not_followed_forever() {
    let source = Memory::default();
    // UnixFS data of a sharded directory with the hash function murmur3 and a fan-out of 256.
    let data = Bytes::from_static(&[0x08, 5, 0x28, 0x22, 0x30, 0x80, 2]);
    let add = |links| source.add(codec::DAG_PB, PbNode { links, data: Some(data.clone()) }.into_bytes());
    let mut root = add(Vec::new());
    for _ in 0..20 {
        let link = |index| PbLink { cid: root, name: Some(format!("{index:02X}")), size: Some(1) };
        root = add((0..8).map(link).collect());
    }
    let resolved = resolve(&source, root, &[""; 0]).await.unwrap();
    assert_eq!(source.car(&resolved, Scope::Entity(ByteRange::ALL), Duplicates::Omit).await.len(), 21);
    let entries = list(source.clone(), load(&source, &root).await.unwrap().kind);
    assert!(matches!(entries.try_collect::<Vec<_>>().await, Err(ReadError::Invalid(_))));
}

#[tokio::test]
async fn blocks_that_are_larger_than_announced_are_not_all_kept() {
    let source = Memory::default();
    let cids: Vec<Cid> = (0..10).map(|number| source.add(codec::RAW, vec![number; 1_000_000])).collect();
    let mut walk = Walk::new(source.clone());
    walk.push(cids.iter().map(|cid| Visit { cid: *cid, expected_bytes: 1, tag: () }));
    walk.next().await.unwrap();
    assert_eq!(source.requested().len(), 10);
    for cid in &cids[1..] {
        assert_eq!(walk.next().await.unwrap().unwrap().1.cid(), cid);
    }
    let requested_again = source.calls.lock().iter().flatten().count();
    assert_eq!(requested_again, 5, "the second request for a block considers its size");
}

/// While a client is not reading, the links of a large directory stay in memory, so they must count towards the memory
/// limit.
// guarantees: K6
#[tokio::test]
async fn links_count_as_memory_of_the_reader() {
    const LINKS: usize = 10_000;
    let source = Memory::default();
    let leaf = source.add(codec::RAW, b"x".to_vec());
    let link = PbLink { cid: leaf, name: Some("a".to_owned()), size: Some(1) };
    // UnixFS data of a directory.
    let data = Some(Bytes::from_static(&[0x08, 1]));
    let root = source.add(codec::DAG_PB, PbNode { links: vec![link; LINKS], data }.into_bytes());
    let resolved = resolve(&source, root, &[""; 0]).await.unwrap();
    for (bytes_per_link, is_too_much) in [(100, true), (1000, false)] {
        let limit = MemoryLimit::new(LINKS * bytes_per_link);
        let (exporting, listing) = (Shutdown::new(), Shutdown::new());
        let limited = |end: &Shutdown| Limited { source: source.clone(), memory: limit.reader(end.clone()) };
        collect(write_car(limited(&exporting), &resolved, Scope::All, Duplicates::Omit)).await.unwrap();
        let entries = list(limited(&listing), load(&source, &root).await.unwrap().kind);
        assert_eq!(entries.try_collect::<Vec<_>>().await.unwrap().len(), LINKS);
        assert_eq!((exporting.is_triggered(), listing.is_triggered()), (is_too_much, is_too_much));
    }
}

#[tokio::test]
async fn only_a_limited_number_of_walks_request_several_blocks_at_once() {
    static ONE: Semaphore = Semaphore::const_new(1);
    let source = Memory::default();
    let cids: Vec<Cid> = (0..4).map(|number| source.add(codec::RAW, vec![number])).collect();
    let start = || {
        let mut walk = Walk::with_permits(source.clone(), &ONE);
        walk.push(cids.iter().map(|cid| Visit { cid: *cid, expected_bytes: 1, tag: () }));
        walk
    };
    let (mut first, mut second) = (start(), start());
    first.next().await.unwrap();
    second.next().await.unwrap();
    drop(first);
    second.next().await.unwrap();
    let sizes: Vec<usize> = source.calls.lock().iter().map(Vec::len).collect();
    assert_eq!(sizes, [4, 1, 3]);
}
