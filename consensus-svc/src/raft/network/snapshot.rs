//! Sends a snapshot to a node that needs log entries which were already purged. The snapshot is a copy of the state
//! file, sent in chunks and followed by its SHA-256.

use std::fs::File;
use std::io::Read as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use openraft::errors::{StreamingError, Unreachable};
use openraft::raft::SnapshotResponse;
use pinfold_common::Error;
use pinfold_common::rpc::channel::{call, explain};
use pinfold_proto::consensus as wire;
use pinfold_proto::consensus::raft_client::RaftClient;
use pinfold_proto::consensus::snapshot_chunk::Part;
use pinfold_proto::storage;
use ring::digest::{Context as Digest, SHA256};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::Context;
use crate::raft::state_machine::{LiveState, RaftSnapshot, SnapshotData};
use crate::raft::types::{Types, Vote, vote_to_proto, vote_to_store};
use crate::store::{LogId, Meta, StateSnapshot};

pub const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of chunks that have been read from the file but not sent yet.
const MAX_CHUNKS_AHEAD: usize = 8;
/// Snapshots above this size are sent at a limited rate, so that enough processor time, disk and network capacity is
/// left for writes.
const LARGE_BYTES: u64 = 512 << 20;
/// Minimum time per chunk of a large snapshot. This allows about 180 MiB per second, which is more than a gigabit
/// connection can carry.
const MIN_CHUNK_INTERVAL: Duration = Duration::from_micros(1_400);

/// Copies the state, sends it, and waits until the other node has installed it.
pub async fn send(
    context: &Arc<Context>,
    target: u64,
    client: Result<RaftClient<Channel>, Error>,
    vote: Vote,
    snapshot: RaftSnapshot,
) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
    let mut client = client.map_err(unreachable)?;
    // Copying the state is expensive, so first check that the node answers. For this, send an empty stream of log
    // entries, which has no effect.
    let reached =
        call("reach a node that needs a snapshot", context.response_timeout, client.append(stream::empty())).await;
    drop(context.observe(target, reached)?);
    // While a transfer is running, the log is not purged. Begin the transfer before copying the state, because the
    // receiver needs all log entries that follow the copy.
    let _transfer = context.transfers.begin();
    let started = Instant::now();
    let copy = match snapshot.snapshot {
        SnapshotData::Live(LiveState(state)) => {
            let copied = state.copy().await;
            let copied = copied.inspect_err(|error| {
                tracing::warn!(node = target, %error, "cannot send a snapshot to a node that needs one");
            });
            // For this kind of error, openraft waits before it tries again.
            copied.map_err(unreachable)?
        }
        SnapshotData::Received(copy) => copy,
    };
    let leader = vote_to_store(&vote);
    if copy.meta.applied.is_some_and(|applied| (applied.term, applied.node) > (leader.term, leader.node)) {
        // The copied state has entries of a later leader, so this node no longer leads.
        return Err(unreachable("this node no longer leads: its state has entries of a newer leader"));
    }
    let copied_in = started.elapsed();
    tracing::info!(node = target, bytes = copy.size_bytes, index = ?copy.meta.applied, ?copied_in, "sending a snapshot");
    let header = wire::SnapshotHeader {
        target: Some(context.target_with_proof(target)),
        vote: Some(vote_to_proto(&vote)),
        meta: Some(meta_to_proto(&copy.meta)),
        size_bytes: copy.size_bytes,
        format: StateSnapshot::FORMAT,
    };
    let progress = Arc::new(AtomicU64::new(0));
    // A failed transfer deletes the copy, possibly before the thread that reads it has started.
    let opened = tokio::fs::File::open(&copy.path).await;
    let opened = opened.inspect_err(|error| tracing::warn!(%error, "cannot open the snapshot that is to be sent"));
    let chunks = chunks(header, opened.map_err(unreachable)?.into_std().await, progress.clone());
    let size = copy.size_bytes;
    let sending = async { client.snapshot(chunks).await.map_err(explain) };
    let answer = tokio::select! {
        answer = sending => answer,
        stalled = stall(context, &progress, size) => Err(stalled),
    };
    let reply = context.observe(target, answer)?.into_inner();
    drop_copy(copy).await;
    let answered = reply.vote.ok_or_else(|| unreachable("the answer to a snapshot has no vote"))?;
    Ok(SnapshotResponse::new(context.checked_vote(target, &vote, &answered).map_err(unreachable)?))
}

fn unreachable(why: impl ToString) -> StreamingError<Types> {
    StreamingError::Unreachable(Unreachable::from_string(why))
}

/// Deletes the file on a blocking thread, because deleting a large file takes a while.
async fn drop_copy(copy: StateSnapshot) {
    let _ = tokio::task::spawn_blocking(move || drop(copy)).await;
}

pub fn meta_to_proto(meta: &Meta) -> storage::SnapshotMeta {
    let index = meta.applied.map_or(0, |id| id.index);
    storage::SnapshotMeta {
        last_log_id: meta.applied.map(LogId::to_proto),
        membership: Some(storage::StoredMembership {
            log_id: meta.membership.log_id.map(LogId::to_proto),
            membership: Some(meta.membership.membership.as_ref().clone()),
        }),
        id: index.to_string(),
    }
}

/// Returns an error when the transfer stalls: the receiver has taken no chunk for `response_timeout`, or it takes too
/// long to install the snapshot.
async fn stall(context: &Context, progress: &AtomicU64, size: u64) -> Error {
    let mut last = 0;
    let mut idle = Duration::ZERO;
    let step = context.response_timeout / 4;
    loop {
        tokio::time::sleep(step).await;
        let now = progress.load(Ordering::Acquire);
        idle = if now == last { idle + step } else { Duration::ZERO };
        last = now;
        let allowed = if now >= size { context.install_timeout } else { context.response_timeout };
        if idle >= allowed {
            return Error::outcome_unknown(format!(
                "the transfer of a snapshot has stalled after {now} of {size} bytes"
            ));
        }
    }
}

/// Returns the messages of one transfer. A separate thread reads and hashes the file. If it cannot read the file, the
/// stream ends without a checksum, and the receiver reports an error.
fn chunks(
    header: wire::SnapshotHeader,
    file: File,
    progress: Arc<AtomicU64>,
) -> impl Stream<Item = wire::SnapshotChunk> + Send + 'static {
    let (parts, sent) = mpsc::channel(MAX_CHUNKS_AHEAD);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = read(file, &parts) {
            tracing::warn!(%error, "could not read the snapshot that is being sent");
        }
    });
    let parts = stream::once(std::future::ready(Part::Header(header))).chain(ReceiverStream::new(sent));
    parts.map(move |part| {
        if let Part::Data(data) = &part {
            progress.fetch_add(data.len() as u64, Ordering::AcqRel);
        }
        wire::SnapshotChunk { part: Some(part) }
    })
}

/// Reads the file to its end, or until the receiver has disconnected.
fn read(mut file: File, parts: &mpsc::Sender<Part>) -> std::io::Result<()> {
    let min_interval = if file.metadata()?.len() > LARGE_BYTES { MIN_CHUNK_INTERVAL } else { Duration::ZERO };
    let mut digest = Digest::new(&SHA256);
    loop {
        let started = Instant::now();
        let mut data = Vec::with_capacity(CHUNK_BYTES);
        (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut data)?;
        if data.is_empty() {
            break;
        }
        digest.update(&data);
        if parts.blocking_send(Part::Data(Bytes::from(data))).is_err() {
            return Ok(());
        }
        std::thread::sleep(min_interval.saturating_sub(started.elapsed()));
    }
    // An error means that the receiver has disconnected.
    let _ = parts.blocking_send(Part::Checksum(digest.finish().as_ref().to_vec()));
    Ok(())
}
