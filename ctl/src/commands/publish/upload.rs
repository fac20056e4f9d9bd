//! Sends the blocks of a version that the current version lacks.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::PathBuf;

use futures::StreamExt as _;
use indicatif::ProgressBar;
use ipfs_unixfs::Block;
use ipfs_unixfs::content::inventory;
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
        total += if found.metadata.is_file() { found.metadata.len() } else { 0 };
        Ok(())
    })?;
    let bar = progress::bytes(encoding, Some(total));
    let known = known_blocks(client, &publish.name).await.unwrap_or_default();
    let (sender, mut messages) = mpsc::channel(QUEUED_MESSAGES);
    let reading = tokio::task::spawn_blocking({
        let bar = bar.clone();
        move || {
            read(&version, known, &bar, &|message| {
                sender.blocking_send(message).map_err(|_| Failure::Network("the peer has ended the upload".to_owned()))
            })
        }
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
    match (uploaded, reading.await.map_err(|error| Failure::local("reading the files", error))?) {
        (Ok(name), Ok(sent)) => Ok((name.into_inner(), sent)),
        (Err(failure), Ok(_) | Err(Failure::Network(_))) | (_, Err(failure)) => Err(failure),
    }
}

/// The blocks of the current version, if a peer has all of them. With CID version 0, leaves look like other blocks, so
/// listing them would download the content.
async fn known_blocks(client: &Client, name: &str) -> Option<HashSet<Vec<u8>>> {
    let name = client.names().get(NameRequest { name: name.to_owned() }).await.ok()?.into_inner();
    let root = cid_from_bytes(current(&name)).ok().filter(|root| root.version() == cid::Version::V1)?;
    let request = StatusRequest { cid: root.to_bytes(), local: false, former_holders: false };
    let status = client.pins().status(request).await.ok()?.into_inner();
    status.peers.iter().find(|peer| peer.status() == TrackerStatus::Pinned)?;
    inventory(&ClusterBlocks::new(client), root, MAX_KNOWN_BLOCKS).await.ok()
}

/// Returns the size of the new blocks. Comparing a large folder can take long without finding any, so they wait in a
/// temporary file until all are known.
fn read(
    version: &LocalVersion,
    mut known: HashSet<Vec<u8>>,
    bar: &ProgressBar,
    send: &dyn Fn(UploadVersionRequest) -> Outcome,
) -> Outcome<u64> {
    let failed =
        |error: io::Error| Failure::local("keeping the changes in a temporary file; TMPDIR chooses its folder", error);
    let mut spool = (!known.is_empty()).then(tempfile::tempfile).transpose().map_err(failed)?;
    let mut message = UploadVersionRequest::default();
    let mut message_bytes = 0;
    let mut sent = 0;
    let mut emit = |Block { cid, data }| {
        let cid = cid.to_bytes();
        if known.contains(&cid) {
            return Ok(());
        }
        known.extend((known.len() < MAX_KNOWN_BLOCKS).then(|| cid.clone()));
        (message_bytes, sent) = (message_bytes + cid.len() + data.len(), sent + data.len() as u64);
        message.blocks.push(VersionBlock { cid, data });
        if message_bytes < MESSAGE_BYTES {
            return Ok(());
        }
        message_bytes = 0;
        match (std::mem::take(&mut message), &mut spool) {
            (full, Some(file)) => file
                .write_all(&[&full.encoded_len().to_be_bytes(), full.encode_to_vec().as_slice()].concat())
                .map_err(failed),
            (full, None) => send(full),
        }
    };
    let mut builder = Builder { emit: &mut emit, bar, buffer: Vec::new() };
    let root = if version.is_car { builder.car(&version.path) } else { builder.files(&version.path, &version.walk) }?;
    if let Some(mut file) = spool {
        file.rewind().map_err(failed)?;
        bar.set_position(0);
        bar.set_length(sent);
        while let Some(full) = next_spooled(&mut file).map_err(failed)? {
            bar.inc(full.encoded_len() as u64);
            send(full)?;
        }
    }
    send(UploadVersionRequest { root: root.to_bytes(), ..message }).map(|()| sent)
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
