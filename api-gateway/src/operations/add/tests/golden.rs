//! Compares CIDs, sizes and the order of events with those of Kubo, which are recorded in tests/testdata/cids.

use ipfs_unixfs::{Chunker, Layout, Mtime};
use serde::Deserialize;

use super::content::Content;
use super::*;

/// Maximum size of the files in these tests. Larger files are tested in api-gateway/tests/constant_memory.rs.
const MAX_BYTES: u64 = 64 * 1024 * 1024;

#[derive(Clone, Debug, Deserialize)]
struct Options {
    cid_version: u32,
    raw_leaves: bool,
    hash: String,
    chunker: String,
    layout: String,
    #[serde(default)]
    wrap: bool,
    /// Whether mode and modification time are stored.
    #[serde(default)]
    preserve: bool,
}

impl Options {
    fn params(&self) -> AddParams {
        AddParams {
            shape: Shape {
                layout: Layout::parse(&self.layout).unwrap(),
                chunker: Chunker::parse(&self.chunker).unwrap(),
                raw_leaves: (!self.preserve).then_some(self.raw_leaves),
                preserve_mode: self.preserve,
                preserve_mtime: self.preserve,
                cid_version: self.cid_version,
                hash: self.hash.clone(),
                wrap_with_directory: self.wrap,
                ..Shape::default()
            },
            no_pin: true,
            ..AddParams::default()
        }
    }
}

#[derive(Debug, Deserialize)]
struct FileVector {
    bytes: u64,
    seed: u64,
    #[serde(flatten)]
    options: Options,
    #[serde(flatten)]
    attributes: EntryAttributes,
    cid: String,
    size: u64,
}

/// Mode and modification time of an entry; 0 for none.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
struct EntryAttributes {
    mode: u32,
    mtime: i64,
    mtime_nsecs: u32,
}

impl EntryAttributes {
    fn attributes(self) -> Attributes {
        Attributes {
            mode: Some(self.mode).filter(|mode| *mode > 0),
            mtime: (self.mtime != 0).then_some(Mtime { seconds: self.mtime, nanoseconds: self.mtime_nsecs }),
        }
    }
}

#[derive(Debug, Deserialize)]
struct TreeVector {
    tree: String,
    entries: Vec<TreeEntry>,
    #[serde(flatten)]
    options: Options,
    events: Vec<Added>,
}

#[derive(Debug, Deserialize)]
struct TreeEntry {
    path: String,
    kind: String,
    #[serde(default)]
    seed: u64,
    #[serde(default)]
    bytes: usize,
    #[serde(default)]
    target: String,
    #[serde(flatten)]
    attributes: EntryAttributes,
}

#[derive(Debug, Deserialize, PartialEq)]
struct Added {
    name: String,
    cid: String,
    size: u64,
}

#[derive(Debug, Deserialize)]
struct DirectoryVector {
    count: u64,
    name_bytes: usize,
    last_name_longer_by: usize,
    #[serde(flatten)]
    options: Options,
    /// Attributes of the directory itself.
    #[serde(flatten)]
    attributes: EntryAttributes,
    #[serde(default)]
    file_attributes: EntryAttributes,
    cid: String,
    size: u64,
}

/// Uploads `input`, and returns the name, CID and size of each reported entry.
async fn added_entries(options: &Options, input: Vec<Result<Input>>) -> Vec<Added> {
    let cluster = FakeCluster { keep_blocks: false, ..FakeCluster::new(&peers(1), 1) };
    let (done, events) = run(Arc::new(cluster), PeerId::random(), options.params(), input).await;
    let done = done.unwrap();
    let added: Vec<Added> = events
        .into_iter()
        .map(|event| match event {
            Event::Added { name, cid, size, .. } => Added { name, cid: cid.to_string(), size },
            Event::Progress { .. } => panic!("progress was not asked for"),
        })
        .collect();
    assert_eq!(added.last().unwrap().cid, done.root.to_string(), "the last event is the root");
    added
}

#[tokio::test(flavor = "multi_thread")]
async fn files_have_the_cids_and_sizes_of_kubo() {
    let vectors: Vec<FileVector> = read(include_str!("../../../../../tests/testdata/cids/files.json"));
    check_files(&vectors).await;
    let edges: Vec<FileVector> = read(include_str!("../../../../../tests/testdata/cids/edges.json"));
    check_files(&edges).await;
    let kept: AttributeVectors = read(include_str!("../../../../../tests/testdata/cids/attributes.json"));
    check_files(&kept.files).await;
    assert!(vectors.len() + edges.len() + kept.files.len() >= 300);
}

async fn check_files(vectors: &[FileVector]) {
    let mut content = (u64::MAX, Vec::new());
    for vector in vectors.iter().filter(|vector| vector.bytes <= MAX_BYTES) {
        // Consecutive vectors often have the same content, so it is generated only when it changes.
        if (content.0, content.1.len() as u64) != (vector.seed, vector.bytes) {
            content = (vector.seed, Content::new(vector.seed).take(vector.bytes as usize));
        }
        let input = file_with("x", vector.attributes.attributes(), &content.1);
        let added = added_entries(&vector.options, input).await;
        let expected = Added { name: "x".to_owned(), cid: vector.cid.clone(), size: vector.size };
        assert_eq!(added, [expected], "{vector:?}");
    }
}

#[tokio::test]
async fn directory_trees_have_the_cids_sizes_and_event_order_of_kubo() {
    let mut vectors: Vec<TreeVector> = read(include_str!("../../../../../tests/testdata/cids/trees.json"));
    let kept: AttributeVectors = read(include_str!("../../../../../tests/testdata/cids/attributes.json"));
    vectors.extend(kept.trees);
    assert!(vectors.len() >= 36);
    for vector in &vectors {
        let mut entries: Vec<&TreeEntry> = vector.entries.iter().collect();
        // Kubo reads the entries of each directory in order of name.
        entries.sort_by_key(|entry| entry.path.split('/').collect::<Vec<_>>());
        let input = entries.into_iter().flat_map(inputs).collect();
        assert_eq!(added_entries(&vector.options, input).await, vector.events, "{} {:?}", vector.tree, vector.options);
    }
}

fn inputs(entry: &TreeEntry) -> Vec<Result<Input>> {
    let (path, attributes) = (entry.path.clone(), entry.attributes.attributes());
    match entry.kind.as_str() {
        "directory" => vec![Ok(Input::Directory { path: path.into(), attributes })],
        "symlink" => vec![Ok(Input::Symlink { path: path.into(), target: entry.target.clone().into(), attributes })],
        "file" => file_with(&path, attributes, &Content::new(entry.seed).take(entry.bytes)),
        other => panic!("{other}"),
    }
}

#[tokio::test]
async fn large_directories_are_sharded_like_in_kubo() {
    let mut vectors: Vec<DirectoryVector> = read(include_str!("../../../../../tests/testdata/cids/directories.json"));
    let kept: AttributeVectors = read(include_str!("../../../../../tests/testdata/cids/attributes.json"));
    vectors.extend(kept.directories);
    assert!(vectors.len() >= 10);
    for vector in &vectors {
        let name = |number: u64| {
            let longer = if number + 1 == vector.count { vector.last_name_longer_by } else { 0 };
            format!("top/{number:0width$}", width = vector.name_bytes + longer)
        };
        let top = Input::Directory { path: "top".into(), attributes: vector.attributes.attributes() };
        let files = (0..vector.count).flat_map(|number| {
            file_with(&name(number), vector.file_attributes.attributes(), &Content::new(number).take(10))
        });
        let input = [Ok(top)].into_iter().chain(files).collect();
        let added = added_entries(&vector.options, input).await;
        let expected = Added { name: "top".to_owned(), cid: vector.cid.clone(), size: vector.size };
        assert_eq!(added.last(), Some(&expected), "{vector:?}");
    }
}

/// The test vectors with modes and modification times.
#[derive(Debug, Deserialize)]
struct AttributeVectors {
    files: Vec<FileVector>,
    trees: Vec<TreeVector>,
    directories: Vec<DirectoryVector>,
}

fn read<T: for<'a> Deserialize<'a>>(text: &str) -> T {
    serde_json::from_str(text).unwrap()
}
