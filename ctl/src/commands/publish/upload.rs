//! Sends the blocks of a version that the current version lacks.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::PathBuf;

use futures::StreamExt as _;
use indicatif::ProgressBar;
use ipfs_unixfs::Block;
use ipfs_unixfs::content::inventory;
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::names::current;
use pinfold_proto::api::{NameRequest, StatusRequest, UploadVersionRequest, VersionBlock};
use pinfold_proto::types::{Name, PublishName, TrackerStatus};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::blocks::Builder;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::add::folders::Walk;
use crate::content::ClusterBlocks;
use crate::progress;

/// Maximum number of blocks that are remembered, with about 100 bytes each. Others are sent even if the cluster has them.
const MAX_KNOWN_BLOCKS: usize = 4_000_000;
/// A message is sent when it has this size.
const MESSAGE_BYTES: usize = 512 * 1024;
const QUEUED_MESSAGES: usize = 4;

type Sender = mpsc::Sender<UploadVersionRequest>;

pub struct LocalVersion {
    pub path: PathBuf,
    pub is_car: bool,
    pub walk: Walk,
}

/// Returns the name, and the number of bytes that were sent.
pub async fn run(
    client: &Client,
    encoding: Encoding,
    publish: PublishName,
    version: LocalVersion,
) -> Outcome<(Name, u64)> {
    let mut total = 0;
    version.walk.visit(&version.path, |found| {
        if found.metadata.is_file() {
            total += found.metadata.len();
        }
        Ok(())
    })?;
    let bar = progress::bytes(encoding, Some(total));
    let known = known_blocks(client, &publish.name).await.unwrap_or_default();

    let (sender, mut messages) = mpsc::channel(QUEUED_MESSAGES);
    let reading = tokio::task::spawn_blocking({
        let bar = bar.clone();
        move || read(&version, known, &bar, &sender)
    });
    // The call begins with the first message, because the peer ends an upload that pauses. It also publishes nothing
    // without the last one.
    let uploaded = match messages.recv().await {
        Some(first) => {
            let first = futures::stream::iter([UploadVersionRequest { publish: Some(publish), ..first }]);
            client.names().upload(first.chain(ReceiverStream::new(messages))).await.map_err(Failure::from)
        }
        None => Err(Failure::local("reading the files", "nothing to publish")),
    };
    bar.finish_and_clear();

    let sent = reading.await.map_err(|error| Failure::local("reading the files", error))?;
    match (uploaded, sent) {
        (Ok(name), Ok(sent_bytes)) => Ok((name.into_inner(), sent_bytes)),
        // If the peer has ended the upload, its answer says why.
        (Err(failure), Ok(_) | Err(Failure::Network(_))) => Err(failure),
        (_, Err(failure)) => Err(failure),
    }
}

/// The blocks of the current version, if a peer has all of them. With CID version 0, leaves look like other blocks, so
/// listing them would download the content.
async fn known_blocks(client: &Client, name: &str) -> Option<HashSet<Vec<u8>>> {
    let name = client.names().get(NameRequest { name: name.to_owned() }).await.ok()?.into_inner();
    let root = cid_from_bytes(current(&name)).ok()?;
    if root.version() != cid::Version::V1 {
        return None;
    }
    let request = StatusRequest { cid: root.to_bytes(), local: false, former_holders: false };
    let status = client.pins().status(request).await.ok()?.into_inner();
    let has_complete_copy = status.peers.iter().any(|peer| peer.status() == TrackerStatus::Pinned);
    if !has_complete_copy {
        return None;
    }
    inventory(&ClusterBlocks::new(client), root, MAX_KNOWN_BLOCKS).await.ok()
}

/// Turns a version into blocks, and sends the new ones. Returns their size.
fn read(version: &LocalVersion, known: HashSet<Vec<u8>>, bar: &ProgressBar, sender: &Sender) -> Outcome<u64> {
    let mut outbox = Outbox::new(known, sender)?;
    let mut builder = Builder { emit: &mut |block| outbox.push(block), bar, buffer: Vec::new() };
    let root =
        if version.is_car { builder.car(&version.path)? } else { builder.files(&version.path, &version.walk)? };
    outbox.finish(root, bar)
}

/// Collects the blocks that the cluster lacks in messages.
struct Outbox<'a> {
    sender: &'a Sender,
    /// The binary CIDs of the blocks that the cluster has, or that are in a message already.
    known: HashSet<Vec<u8>>,
    /// Comparing a large folder can take long without finding any new block, so full messages wait in this temporary
    /// file until all are known. `None` if there is nothing to compare with.
    spool: Option<File>,
    /// The message that is being filled.
    message: UploadVersionRequest,
    message_bytes: usize,
    /// The size of all new blocks.
    new_bytes: u64,
}

impl<'a> Outbox<'a> {
    fn new(known: HashSet<Vec<u8>>, sender: &'a Sender) -> Outcome<Outbox<'a>> {
        let spool = if known.is_empty() { None } else { Some(tempfile::tempfile().map_err(spool_failed)?) };
        Ok(Outbox { sender, known, spool, message: UploadVersionRequest::default(), message_bytes: 0, new_bytes: 0 })
    }

    fn push(&mut self, block: Block) -> Outcome {
        let cid = block.cid.to_bytes();
        if self.known.contains(&cid) {
            return Ok(());
        }
        if self.known.len() < MAX_KNOWN_BLOCKS {
            self.known.insert(cid.clone());
        }
        self.message_bytes += cid.len() + block.data.len();
        self.new_bytes += block.data.len() as u64;
        self.message.blocks.push(VersionBlock { cid, data: block.data });
        if self.message_bytes >= MESSAGE_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Outcome {
        let message = std::mem::take(&mut self.message);
        self.message_bytes = 0;
        match &mut self.spool {
            Some(file) => write_spooled(file, &message).map_err(spool_failed),
            None => send(self.sender, message),
        }
    }

    /// Sends the spooled messages, and then the last one with the root. Returns the size of all new blocks.
    fn finish(self, root: Cid, bar: &ProgressBar) -> Outcome<u64> {
        if let Some(mut file) = self.spool {
            file.rewind().map_err(spool_failed)?;
            bar.set_position(0);
            bar.set_length(self.new_bytes);
            while let Some(message) = next_spooled(&mut file).map_err(spool_failed)? {
                bar.inc(message.encoded_len() as u64);
                send(self.sender, message)?;
            }
        }
        send(self.sender, UploadVersionRequest { root: root.to_bytes(), ..self.message })?;
        Ok(self.new_bytes)
    }
}

fn send(sender: &Sender, message: UploadVersionRequest) -> Outcome {
    sender.blocking_send(message).map_err(|_| Failure::Network("the peer has ended the upload".to_owned()))
}

fn spool_failed(error: io::Error) -> Failure {
    Failure::local("keeping the changes in a temporary file; TMPDIR chooses its folder", error)
}

/// Appends the length of a message, and the message.
fn write_spooled(file: &mut File, message: &UploadVersionRequest) -> io::Result<()> {
    let encoded = message.encode_to_vec();
    file.write_all(&encoded.len().to_be_bytes())?;
    file.write_all(&encoded)
}

fn next_spooled(file: &mut File) -> io::Result<Option<UploadVersionRequest>> {
    let mut length = [0; size_of::<usize>()];
    match file.read_exact(&mut length) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    let mut bytes = vec![0; usize::from_be_bytes(length)];
    file.read_exact(&mut bytes)?;
    Ok(Some(UploadVersionRequest::decode(bytes::Bytes::from(bytes))?))
}
