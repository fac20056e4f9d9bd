//! Receives a snapshot from the leader: writes the chunks to a file, verifies the file and lets `openraft` install it.
//! A failed transfer changes nothing and leaves no files behind.

use std::time::Instant;

use openraft::Snapshot;
use openraft::async_runtime::watch::WatchReceiver as _;
use pinfold_common::{Code, Error, PeerId};
use pinfold_proto::consensus as wire;
use pinfold_proto::consensus::snapshot_chunk::Part;
use tonic::Streaming;

use super::Service;
use crate::raft::network::meta_to_proto;
use crate::raft::state_machine::SnapshotData;
use crate::raft::types::{Vote, snapshot_meta, vote_to_proto, vote_to_store};
use crate::store::{self, ReplacedState, StateSnapshot};

type Messages = Streaming<wire::SnapshotChunk>;

impl Service {
    pub(super) async fn receive_snapshot(
        &self,
        peer: PeerId,
        mut messages: Messages,
    ) -> Result<wire::SnapshotReply, Error> {
        let header = match self.next_part(&mut messages).await? {
            Some(Part::Header(header)) => header,
            Some(Part::Data(_) | Part::Checksum(_)) | None => {
                return Err(Error::invalid("snapshot: the header is missing"));
            }
        };
        let vote = self.gate.admit_vote(peer, header.target.as_ref(), header.vote.as_ref())?;
        let own_vote = self.raft.metrics().borrow_watched().vote;
        if own_vote > vote {
            // This node already follows another leader, so the sender can stop early.
            return Ok(wire::SnapshotReply { vote: Some(vote_to_proto(&own_vote)) });
        }
        if header.format > StateSnapshot::FORMAT {
            let found = header.format;
            let known = StateSnapshot::FORMAT;
            tracing::warn!(found, known, "refused a snapshot of a later Pinfold: upgrade this peer");
            let why = format!("snapshot: has format {found}, but this peer supports up to {known}: upgrade it");
            return Err(Error::new(Code::Incompatible, why));
        }
        let permit = tokio::time::timeout(self.response_timeout, self.incoming_snapshots.acquire()).await;
        let _permit = permit.map_err(|_| Error::unavailable("other snapshots are being received"))?;
        tracing::info!(node = vote.leader_id.node_id, bytes = header.size_bytes, "receiving a snapshot");
        let copy = self.receive_file(&header, &mut messages).await?;
        self.install(vote, copy).await
    }

    async fn next_part(&self, messages: &mut Messages) -> Result<Option<Part>, Error> {
        let message = tokio::time::timeout(self.response_timeout, messages.message()).await;
        let message = message.map_err(|_| Error::unavailable("snapshot: the sender stopped sending"))?;
        let message = message.map_err(|status| Error::unavailable(format!("snapshot: {}", status.message())))?;
        Ok(message.and_then(|message| message.part))
    }

    async fn receive_file(
        &self,
        header: &wire::SnapshotHeader,
        messages: &mut Messages,
    ) -> Result<StateSnapshot, Error> {
        let started = Instant::now();
        let incoming = self.state.receive(header.size_bytes).await;
        let mut incoming =
            incoming.inspect_err(|error| tracing::warn!(%error, "cannot receive a snapshot")).map_err(on_disk)?;
        let received = loop {
            match self.next_part(messages).await? {
                Some(Part::Data(data)) => {
                    if incoming.size_bytes() + data.len() as u64 > header.size_bytes {
                        return Err(Error::invalid("snapshot: larger than its header says"));
                    }
                    incoming.write(data).await.map_err(on_disk)?;
                }
                Some(Part::Checksum(checksum)) => {
                    let received = incoming.end().await.map_err(on_disk)?;
                    if received.size_bytes != header.size_bytes || received.sha256 != checksum[..] {
                        return Err(Error::invalid("snapshot: corrupted in transit"));
                    }
                    break received;
                }
                Some(Part::Header(_)) => return Err(Error::invalid("snapshot: received a second header")),
                None => return Err(Error::unavailable("snapshot: the stream ended early")),
            }
        };
        let received_in = started.elapsed();
        let replaced = if self.state.pin_count() == 0 { ReplacedState::Empty } else { ReplacedState::WithPins };
        let checked = received.check(replaced).await;
        let copy = checked.inspect_err(|error| tracing::warn!(%error, "cannot use a snapshot")).map_err(on_disk)?;
        let checked_in = started.elapsed() - received_in;
        tracing::info!(pins = copy.pin_count, ?received_in, ?checked_in, "received a snapshot");
        if Some(meta_to_proto(&copy.meta)) != header.meta {
            return Err(Error::invalid("snapshot: the contents do not match the header"));
        }
        Ok(copy)
    }

    async fn install(&self, vote: Vote, copy: StateSnapshot) -> Result<wire::SnapshotReply, Error> {
        let leader = vote_to_store(&vote);
        if copy.meta.applied.is_some_and(|applied| (applied.term, applied.node) > (leader.term, leader.node)) {
            return Err(Error::invalid("snapshot: contains entries of a newer leader than its sender"));
        }
        let meta = snapshot_meta(&copy.meta).map_err(on_disk)?;
        let snapshot = Snapshot { meta, snapshot: SnapshotData::Received(copy) };
        let answer = self.raft.install_full_snapshot(vote, snapshot).await;
        let answer = answer.map_err(|error| Error::unavailable(format!("install a snapshot: {error}")))?;
        Ok(wire::SnapshotReply { vote: Some(vote_to_proto(&answer.vote)) })
    }
}

/// Converts the error for a rejected snapshot.
fn on_disk(error: store::Error) -> Error {
    let code = match &error {
        _ if error.is_disk_full() => Code::StorageFull,
        store::Error::Refused(_) | store::Error::Newer(_) => Code::Incompatible,
        store::Error::Damaged(_) => Code::InvalidArgument,

        store::Error::Io { .. }
        | store::Error::Sqlite { .. }
        | store::Error::InUse(_)
        | store::Error::Halt(_)
        | store::Error::Closed => Code::Internal,
    };
    Error::new(code, format!("snapshot: {error}"))
}
