//! Imports files of very many chunks and measures the memory of the process. This test has its own executable, so that
//! other tests do not affect the measurement.

#[path = "../src/operations/add/tests/content.rs"]
mod content;

use std::sync::Arc;

use api_gateway::add::{AddContext, AddParams, Allocation, Input, Pinned, Shape, Target, add};
use bytes::Bytes;
use futures::stream;
use ipfs_unixfs::{Attributes, Chunker};
use pinfold_common::model::pin::{PinOptions, PinRequest};
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::connector::{PinnedCall, PutBlocks, PutBlocksReply};
use pinfold_proto::types::PinInfo;
use serde::Deserialize;
use tokio::sync::mpsc;

use self::content::Content;

/// Size of the data in one input.
const PIECE_BYTES: u64 = 1 << 20;
/// Minimum size of the test vectors that are used here.
const MIN_VECTOR_BYTES: u64 = 1 << 30;
/// Maximum growth of the process while a file is imported.
const MAX_GROWTH_BYTES: u64 = 64 << 20;

#[derive(Deserialize)]
struct FileVector {
    bytes: u64,
    seed: u64,
    cid_version: u32,
    raw_leaves: bool,
    cid: String,
}

/// A cluster that discards all blocks.
struct DiscardingTarget;

#[tonic::async_trait]
impl Target for DiscardingTarget {
    fn members(&self) -> Vec<PeerId> {
        Vec::new()
    }

    async fn report_pinned(&self, _: PeerId, _: PinnedCall) -> Result<()> {
        Err(Error::internal("nothing is pinned here"))
    }
    async fn allocate(&self, _: &PinOptions, _: &[PeerId], _: u64) -> Result<Allocation> {
        let peers = vec![PeerId::random(), PeerId::random(), PeerId::random()];
        Ok(Allocation { peers, everywhere: false, replication_factor_min: 2 })
    }

    async fn put(&self, _: PeerId, mut batches: mpsc::Receiver<PutBlocks>) -> Result<PutBlocksReply> {
        let mut reply = PutBlocksReply::default();
        while let Some(batch) = batches.recv().await {
            reply.blocks += batch.blocks.len() as u64;
        }
        Ok(reply)
    }

    async fn status(&self, _: PeerId, _: &Cid, _: u64) -> Result<PinInfo> {
        Err(Error::internal("nothing is pinned here"))
    }

    async fn pin(&self, _: PinRequest, _: Vec<u8>) -> Result<Pinned> {
        Err(Error::rejected("nothing is pinned here"))
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn a_gigabyte_is_imported_in_constant_memory_with_the_cid_of_kubo() {
    let vectors: Vec<FileVector> = serde_json::from_str(include_str!("../../tests/testdata/cids/files.json")).unwrap();
    let large: Vec<FileVector> = vectors.into_iter().filter(|vector| vector.bytes >= MIN_VECTOR_BYTES).collect();
    assert_eq!(large.len(), 2);
    for vector in large {
        let before = memory("VmRSS:");
        let mut content = Content::new(vector.seed);
        let data =
            (0..vector.bytes / PIECE_BYTES).map(move |_| Input::Data(Bytes::from(content.take(PIECE_BYTES as usize))));
        let begin = [Input::File { path: "x".into(), attributes: Attributes::default() }];
        let input = stream::iter(begin.into_iter().chain(data).chain([Input::EndOfFile]).map(Ok));
        let params = AddParams {
            shape: Shape { cid_version: vector.cid_version, raw_leaves: Some(vector.raw_leaves), ..Shape::default() },
            no_pin: true,
            ..AddParams::default()
        };
        let context = AddContext::with_target(Arc::new(DiscardingTarget), PeerId::random());
        let (output, _events) = mpsc::channel(16);
        let done = add(&context, params, input, output).await.unwrap();
        assert_eq!(done.root.to_string(), vector.cid);
        let growth = memory("VmHWM:").saturating_sub(before);
        assert!(growth < MAX_GROWTH_BYTES, "memory grew by {growth} bytes");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn chunks_of_one_byte_are_imported_in_constant_memory() {
    let before = memory("VmRSS:");
    let begin = Input::File { path: "x".into(), attributes: Attributes::default() };
    let data = Input::Data(Bytes::from(Content::new(1).take(PIECE_BYTES as usize / 2)));
    let input = stream::iter([begin, data, Input::EndOfFile].map(Ok));
    let shape = Shape { chunker: Chunker::Size { bytes: 1 }, ..Shape::default() };
    let params = AddParams { shape, no_pin: true, ..AddParams::default() };
    let context = AddContext::with_target(Arc::new(DiscardingTarget), PeerId::random());
    let (output, _events) = mpsc::channel(16);

    add(&context, params, input, output).await.unwrap();

    let growth = memory("VmHWM:").saturating_sub(before);
    assert!(growth < MAX_GROWTH_BYTES, "memory grew by {growth} bytes");
}

/// Reads a value of /proc/self/status, in bytes.
fn memory(key: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(key)).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}
