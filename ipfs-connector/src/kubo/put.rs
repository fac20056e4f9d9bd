//! Stores blocks in Kubo with a single `dag/import`, which uploads a CAR file while the blocks arrive. `block/put`
//! would be simpler, but it applies one codec and hash function to all blocks of a request.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use ipfs_unixfs::car::writer;
use ipfs_unixfs::{check_bounds, inline_data};
use parking_lot::Mutex;
use reqwest::{Body, multipart};
use serde::Deserialize;

use super::rpc::{Call, Rpc};
use super::stall::Upload;
use crate::node::{Block, Blocks, NodeError, PutReport, Result};

/// The CARv1 header `{roots: [], version: 1}` in DAG-CBOR, preceded by its length.
const CAR_HEADER: &[u8] = b"\x11\xa2\x65roots\x80\x67version\x01";

/// State of the blocks that were sent to Kubo.
#[derive(Default)]
struct Sent {
    report: PutReport,
    /// The error that ended the stream of blocks, if any.
    failed: Option<NodeError>,
}

/// Stores all blocks. Their durability depends on the configuration of Kubo's datastore. Fails with `Timeout` if Kubo
/// accepts no data for `stall_timeout`.
pub async fn put(rpc: &Rpc, blocks: Blocks, stall_timeout: Duration) -> Result<PutReport> {
    let mut blocks = bounded(blocks);
    let Some(first) = blocks.next().await else { return Ok(PutReport::default()) };
    let first = first?;
    let upload = Upload::new();
    let sent = Arc::new(Mutex::new(Sent::default()));
    let blocks = stream::once(async { Ok(first) }).chain(blocks).boxed();
    let form = multipart::Form::new().part(
        "file",
        multipart::Part::stream(Body::wrap_stream(car(blocks, upload.clone(), sent.clone()))).file_name("blocks.car"),
    );
    let call = Call::new("dag/import")
        .option("pin-roots", false)
        .option("allow-big-block", true)
        .option("silent", true)
        .option("stats", true);
    let answered = tokio::select! {
        answered = import(rpc, call, form) => answered,
        () = upload.stalled(stall_timeout) => {
            Err(NodeError::Timeout(format!("ipfs node: dag/import: no data accepted for {stall_timeout:?}")))
        }
    };
    let sent = sent.lock();
    if let Some(error) = &sent.failed {
        return Err(error.clone());
    }
    match answered? {
        Some(count) if count != sent.report.blocks => {
            Err(NodeError::Other(format!("ipfs node: dag/import: stored {count} of {} blocks", sent.report.blocks)))
        }
        Some(_) | None => Ok(sent.report),
    }
}

/// Checks the size and the hash function of each block. `dag/import` verifies the data itself. Identity CIDs are
/// skipped, because they need no block.
fn bounded(blocks: Blocks) -> stream::BoxStream<'static, Result<Block>> {
    blocks
        .map(|block| {
            block.and_then(|block| check_bounds(&block.cid, &block.data).map(|()| block).map_err(NodeError::from))
        })
        .filter(|block| {
            let stored = match block {
                Ok(block) => inline_data(&block.cid).is_none(),
                Err(_) => true,
            };
            std::future::ready(stored)
        })
        .boxed()
}

#[derive(Deserialize)]
struct ImportLine {
    #[serde(rename = "Stats")]
    stats: Option<Stats>,
}

#[derive(Deserialize)]
struct Stats {
    #[serde(rename = "BlockCount")]
    block_count: u64,
}

/// Returns the number of stored blocks, or `None` if Kubo does not report it.
async fn import(rpc: &Rpc, call: Call, form: multipart::Form) -> Result<Option<u64>> {
    let mut lines = rpc.upload(call, form).await?;
    let mut count = None;
    while let Some(line) = lines.next::<ImportLine>().await? {
        count = line.stats.map(|stats| stats.block_count).or(count);
    }
    Ok(count)
}

type CarChunk = Result<Bytes, std::io::Error>;

/// The CAR file as a stream. An error in `blocks` aborts the request, so that Kubo does not treat the file as complete.
fn car(
    blocks: stream::BoxStream<'static, Result<Block>>,
    upload: Upload,
    sent: Arc<Mutex<Sent>>,
) -> impl futures::Stream<Item = CarChunk> + Send + 'static {
    let header = stream::once(async { Ok(Bytes::from_static(CAR_HEADER)) });
    let sections = stream::unfold((blocks, upload, sent), |(mut blocks, upload, sent)| async move {
        upload.wait_for_source();
        let next = blocks.next().await;
        upload.wait_for_kubo();
        let mut state = sent.lock();
        let chunks: Vec<CarChunk> = match next? {
            Ok(block) => {
                state.report.blocks += 1;
                state.report.bytes += block.data.len() as u64;
                let mut head = Vec::new();
                writer::begin_section(&block.cid, block.data.len(), &mut head);
                vec![Ok(head.into()), Ok(block.data)]
            }
            Err(error) => {
                let broken = std::io::Error::other(error.to_string());
                state.failed = Some(error);
                vec![Err(broken)]
            }
        };
        drop(state);
        Some((stream::iter(chunks), (blocks, upload, sent)))
    });
    header.chain(sections.flatten())
}
