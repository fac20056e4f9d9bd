//! Copies content from a Kubo node to the cluster as uploads, so that the IPFS nodes need no connection to each other.

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use ipfs_unixfs::car::{CarReader, writer};
use ipfs_unixfs::{Block, is_identity};
use pinfold_client::upload::send_and_receive;
use pinfold_common::Cid;
use pinfold_common::model::pin::PinMode;
use pinfold_proto::api::{self, add_reply::Reply, add_request::Part};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::Planned;
use super::complete_part::CompletePart;
use super::kubo::Kubo;
use crate::client::{Client, Failure, Outcome};
use crate::commands::pin::bulk::{Bulk, complete_pins};
use crate::commands::pin::request_key;
use crate::output;

const PARALLEL_COPIES: usize = 8;
const QUEUED_MESSAGES: usize = 8;
const MAX_MESSAGE_BYTES: usize = 256 * 1024;

type Sender = mpsc::Sender<api::AddRequest>;

/// Copies the content that the cluster lacks. A pin whose content cannot be copied is still imported, because the
/// cluster may find the content elsewhere. Returns the CIDs of these pins.
pub(super) async fn all(client: &Client, kubo: &Kubo, pins: &[Planned], bulk: &Bulk<'_>) -> Outcome<Vec<Cid>> {
    let existing = pins.iter().filter(|pin| pin.existing.is_some()).map(|pin| pin.cid.to_bytes());
    let complete = complete_pins(client, existing.collect()).await?;
    let is_needed = |pin: &&Planned| !complete.contains(&pin.cid) && !is_identity(&pin.cid);
    let needed: Vec<&Planned> = pins.iter().filter(is_needed).collect();
    let copies = stream::iter(&needed).map(|pin| async { (pin.cid, copy(client, kubo, pin).await) });
    let mut copies = copies.buffer_unordered(PARALLEL_COPIES).enumerate();
    let mut failed = Vec::new();
    while let Some((done, (cid, result))) = copies.next().await {
        bulk.set_activity(format!("copied the content of {} of the next {}", done + 1, needed.len()));
        match result {
            Ok(()) => {}
            Err(failure @ Failure::Network(_)) => return Err(failure),
            Err(failure) => {
                output::note(format_args!("warning: the content of {cid} was not copied: {failure}"));
                failed.push(cid);
            }
        }
    }
    bulk.set_activity(String::new());
    Ok(failed)
}

async fn copy(client: &Client, kubo: &Kubo, pin: &Planned) -> Outcome {
    let is_direct = pin.mode == PinMode::Direct || pin.existing.as_ref().is_some_and(|pin| pin.max_depth == 0);
    // An upload can pin only recursively.
    let options = api::AddOptions { no_pin: is_direct, ..options_of(pin) };
    upload(client, kubo, &pin.cid, if is_direct { PinMode::Direct } else { PinMode::Recursive }, options).await
}

fn options_of(pin: &Planned) -> api::AddOptions {
    let options = api::RootPinOptions {
        replication_factor_min: pin.request.replication_factor_min,
        replication_factor_max: pin.request.replication_factor_max,
        name: pin.request.name.clone(),
        private: pin.request.private,
        ..api::RootPinOptions::default()
    };
    api::AddOptions { pin: Some(options), ..api::AddOptions::default() }
}

/// Uploads new folders together with their entries from Kubo, unless the cluster has all of that. `pin` is their root.
pub(super) async fn part(client: &Client, kubo: &Kubo, pin: &Planned, part: &CompletePart) -> Outcome {
    if pin.existing.is_some() && !complete_pins(client, vec![pin.cid.to_bytes()]).await?.is_empty() {
        return Ok(());
    }
    let write = async |sender: &Sender| -> Outcome {
        begin(sender, &pin.cid, options_of(pin)).await?;
        send_data(sender, writer::encode(&pin.cid, &part.folders).into()).await?;
        for entry in part.entries.iter().filter(|entry| !is_identity(entry)) {
            send_blocks(kubo, entry, sender).await?;
        }
        Ok(())
    };
    run_upload(client, write).await
}

/// Uploads a DAG of Kubo, or only its first block.
pub(super) async fn upload(
    client: &Client,
    kubo: &Kubo,
    root: &Cid,
    mode: PinMode,
    options: api::AddOptions,
) -> Outcome {
    run_upload(client, async |sender: &Sender| send(kubo, root, mode, options, sender).await).await
}

/// Makes an upload of the messages that `write` sends.
async fn run_upload(client: &Client, write: impl AsyncFnOnce(&Sender) -> Outcome) -> Outcome {
    let (sender, receiver) = mpsc::channel(QUEUED_MESSAGES);
    let reading = async move { write(&sender).await.map_err(|failure| (failure, sender)) };
    let receiving = async {
        let mut replies = client.add().add(ReceiverStream::new(receiver)).await?.into_inner();
        while let Some(reply) = replies.message().await? {
            if let Some(Reply::Done(done)) = reply.reply {
                return Ok(done);
            }
        }
        Err(Failure::Network("the connection was lost".to_owned()))
    };
    send_and_receive(reading, receiving).await?;
    Ok(())
}

async fn send(kubo: &Kubo, root: &Cid, mode: PinMode, options: api::AddOptions, sender: &Sender) -> Outcome {
    if mode == PinMode::Direct {
        let data = kubo.rpc.block(root).await.map_err(unreadable)?;
        begin(sender, root, options).await?;
        return send_data(sender, writer::encode(root, &[Block { cid: *root, data }]).into()).await;
    }

    let mut body = kubo.rpc.export(root).await.map_err(unreadable)?;
    begin(sender, root, options).await?;
    while let Some(data) = body.next().await.map_err(unreadable)? {
        send_data(sender, data).await?;
    }
    Ok(())
}

/// Appends the blocks of a DAG to the CAR file of an upload. A CAR file of their own would make their root a pin.
async fn send_blocks(kubo: &Kubo, root: &Cid, sender: &Sender) -> Outcome {
    let mut body = kubo.rpc.export(root).await.map_err(unreadable)?;
    let mut reader = CarReader::default();
    while let Some(data) = body.next().await.map_err(unreadable)? {
        reader.feed(&data);
        while let Some(block) = reader.next_block().map_err(unreadable)? {
            let mut section = Vec::new();
            writer::begin_section(&block.cid, block.data.len(), &mut section);
            section.extend_from_slice(&block.data);
            send_data(sender, section.into()).await?;
        }
    }
    reader.finish().map(drop).map_err(unreadable)
}

fn unreadable(error: impl ToString) -> Failure {
    Failure::local("reading from Kubo", error)
}

/// Announces one CAR file.
async fn begin(sender: &Sender, root: &Cid, options: api::AddOptions) -> Outcome {
    let options = api::AddOptions { format: "car".to_owned(), request_key: request_key(), ..options };
    send_part(sender, Part::Options(options)).await?;
    send_part(sender, Part::Entry(api::Entry { path: root.to_string(), ..api::Entry::default() })).await
}

async fn send_data(sender: &Sender, mut data: Bytes) -> Outcome {
    while !data.is_empty() {
        let piece = data.split_to(data.len().min(MAX_MESSAGE_BYTES));
        send_part(sender, Part::Data(piece)).await?;
    }
    Ok(())
}

async fn send_part(sender: &Sender, part: Part) -> Outcome {
    let sent = sender.send(api::AddRequest { part: Some(part) }).await;
    sent.map_err(|_| Failure::Network("the gateway ended the upload".to_owned()))
}
