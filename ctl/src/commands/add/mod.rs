//! `ctl add <path or URL>…`: streams files, folders and URLs to the gateway, and shows the progress.

pub mod arguments;
pub mod folders;

mod inputs;

use futures::{StreamExt as _, stream};
use indicatif::{ProgressBar, ProgressDrawTarget};
use ipfs_unixfs::Profile;
use pinfold_common::json::AddedJson;
use pinfold_common::status::TrackerStatus;
use pinfold_common::{Cid, ids};
use pinfold_proto::api::{self, add_reply, add_request};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use self::folders::Walk;
use self::inputs::{inputs, read_all, total_size};
use super::gateway;
use super::pin::{options, request_key, user_allocations};
use super::wait::{self, Target};
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::add::arguments::Add;
use crate::peer_names::Members;
use crate::{output, progress};

/// Maximum number of batches of messages waiting to be sent.
const QUEUED_BATCHES: usize = 8;
/// Maximum number of replies that are printed together.
const REPLIES_AT_ONCE: usize = 256;

pub async fn run(client: &Client, encoding: Encoding, arguments: Add) -> Outcome {
    let done = add(client, encoding, &arguments, |added| print_added(encoding, &arguments, added)).await?;
    let root = ids::cid_from_bytes(&done.root)?;
    // A pin without allocations belongs on every peer, including those that did not store the blocks.
    let is_everywhere = done.pin.as_ref().is_some_and(|pin| pin.allocations.is_empty());
    let consequence = if is_everywhere { "the peer will fetch the blocks later" } else { "other peers store the pin" };
    for failed in &done.failed {
        let peer = Members::for_messages(client).await.label(&ids::peer_from_bytes(&failed.peer)?);
        output::note(format_args!("warning: {peer} did not store the blocks ({}); {consequence}", failed.error));
    }
    if arguments.quieter {
        return output::print(&format!("{root}\n"));
    }
    if encoding == Encoding::Text && !arguments.quiet && !arguments.only_hash {
        gateway::show_url(client, &root).await;
    }
    Ok(())
}

/// Adds the inputs, passes the results to `show` in batches, and waits if `--wait` is given.
pub async fn add(
    client: &Client,
    encoding: Encoding,
    arguments: &Add,
    mut show: impl FnMut(&[api::Added]) -> Outcome,
) -> Outcome<api::Done> {
    let inputs = inputs(arguments)?;
    let walk = Walk::new(&arguments.files)?;
    let total = total_size(&inputs, &walk)?;
    let bar = progress::bytes(encoding, total);
    if arguments.quieter {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    let (sender, receiver) = mpsc::channel(QUEUED_BATCHES);
    // Do not request progress events if no progress bar is visible.
    let options = api::AddOptions {
        progress: !bar.is_hidden(),
        expected_bytes: total.unwrap_or(0),
        ..add_options(client, arguments).await?
    };
    let first = api::AddRequest { part: Some(add_request::Part::Options(options)) };
    let reading = read_all(inputs, walk, first, sender, bar.clone());
    let adding = async {
        let mut roots = Vec::new();
        let show = |batch: &[api::Added]| {
            // Every result of a CAR file is a root.
            if arguments.format == "car" {
                roots.extend(batch.iter().map(|added| added.cid.clone()));
            }
            show(batch)
        };
        let done = upload(reading, receive(client, receiver, &bar, show)).await?;
        if arguments.wait && arguments.is_pinned() {
            for root in roots.iter().filter(|root| **root != done.root).chain([&done.root]) {
                wait_for(client, &ids::cid_from_bytes(root)?, &done, arguments, &bar).await?;
            }
        }
        Ok::<_, Failure>(done)
    };
    let done = adding.await;
    bar.finish_and_clear();
    done
}

/// Sends the upload and receives the replies concurrently. If an input cannot be read, the call is cancelled before its
/// request stream ends. Otherwise, the gateway would take the truncated content for a complete upload, and pin it.
pub async fn upload<S>(
    reading: impl Future<Output = Result<(), (Failure, S)>>,
    receiving: impl Future<Output = Outcome<api::Done>>,
) -> Outcome<api::Done> {
    let mut reading = std::pin::pin!(reading);
    let mut receiving = Box::pin(receiving);
    tokio::select! {
        read = &mut reading => match read {
            Ok(()) => receiving.await,
            // The gateway ended the upload. Its reply contains the reason.
            Err((Failure::Network(_), _)) => receiving.await,
            Err((failure, sender)) => {
                drop(receiving);
                drop(sender);
                Err(failure)
            }
        },
        done = &mut receiving => done,
    }
}

async fn receive(
    client: &Client,
    requests: mpsc::Receiver<Vec<api::AddRequest>>,
    bar: &ProgressBar,
    mut show: impl FnMut(&[api::Added]) -> Outcome,
) -> Outcome<api::Done> {
    let requests = ReceiverStream::new(requests).flat_map(stream::iter);
    let mut replies = client.add().add(requests).await?.into_inner().ready_chunks(REPLIES_AT_ONCE);
    let mut progress = UploadProgress { file: String::new(), finished_bytes: 0, file_bytes: 0 };
    while let Some(batch) = replies.next().await {
        let mut results = Vec::new();
        let mut end = None;
        for reply in batch {
            match reply.map(|reply| reply.reply) {
                Ok(Some(add_reply::Reply::Added(added))) => {
                    progress.finish_file();
                    results.push(added);
                }
                Ok(Some(add_reply::Reply::Progress(event))) => progress.update(&event),
                Ok(Some(add_reply::Reply::Done(done))) => end = Some(Ok(done)),
                Ok(None) => {}
                Err(status) => end = Some(Err(status.into())),
            }
        }
        bar.set_position(progress.finished_bytes + progress.file_bytes);
        if !results.is_empty() {
            bar.suspend(|| show(&results))?;
        }
        if let Some(end) = end {
            return end;
        }
    }
    Err(Failure::Network("the connection was lost: the content may or may not have been added".to_owned()))
}

/// Counts how many bytes the gateway has processed.
struct UploadProgress {
    file: String,
    /// Total size of the completed files.
    finished_bytes: u64,
    /// Processed bytes of the current file.
    file_bytes: u64,
}

impl UploadProgress {
    fn update(&mut self, event: &api::Progress) {
        if self.file != event.name || event.bytes < self.file_bytes {
            self.finish_file();
            self.file.clone_from(&event.name);
        }
        self.file_bytes = event.bytes;
    }

    fn finish_file(&mut self) {
        self.finished_bytes += std::mem::take(&mut self.file_bytes);
    }
}

fn print_added(encoding: Encoding, arguments: &Add, batch: &[api::Added]) -> Outcome {
    if arguments.quieter {
        return Ok(());
    }
    if encoding == Encoding::Json {
        let documents: Vec<AddedJson> = batch.iter().map(json).collect::<Outcome<_>>()?;
        return output::print_all_json(&documents);
    }
    let mut lines = String::new();
    for added in batch {
        let cid = ids::cid_from_bytes(&added.cid)?;
        match arguments.quiet {
            true => lines.extend([&cid.to_string(), "\n"]),
            false => lines.push_str(&format!("added {cid} {}\n", output::one_line(&added.name))),
        }
    }
    output::print(&lines)
}

/// The JSON of an added file or folder.
pub fn json(added: &api::Added) -> Outcome<AddedJson> {
    let allocations = ids::peers_from_bytes(&added.allocations)?;
    Ok(AddedJson::added(&added.name, &ids::cid_from_bytes(&added.cid)?, added.size_bytes, &allocations))
}

async fn wait_for(client: &Client, root: &Cid, done: &api::Done, arguments: &Add, bar: &ProgressBar) -> Outcome {
    let minimum = done.pin.as_ref().and_then(|pin| pin.options.as_ref()).map_or(0, |pin| pin.replication_factor_min);
    bar.set_message("pinning");
    wait::until(client, root, Target::Pinned { minimum }, &arguments.waiting, |info| {
        let pinned = |peer: &&api::PeerStatus| TrackerStatus::from_proto(peer.status) == TrackerStatus::Pinned;
        bar.set_message(format!("pinned on {}", output::count(info.peers.iter().filter(pinned).count(), "peer")));
    })
    .await?;
    Ok(())
}

async fn add_options(client: &Client, arguments: &Add) -> Outcome<api::AddOptions> {
    let files = &arguments.files;
    let shape = &arguments.shape;
    if arguments.wrap_with_directory && arguments.format == "car" {
        return Err(Failure::local("reading --format", "CAR files cannot be added with --wrap-with-directory"));
    }
    let profile = Profile::parse(shape.profile.as_deref().unwrap_or_default());
    let profile_has_v1 = profile.is_ok_and(|profile| profile.format().version == cid::Version::V1);
    if shape.cid_version == Some(0) && profile_has_v1 {
        return Err(Failure::local("reading --cid-version", "this profile has CID version 1"));
    }
    let given = &arguments.options;
    let options = options(given)?;
    let pin = api::RootPinOptions {
        replication_factor_min: given.replication_min,
        replication_factor_max: given.replication_max,
        name: given.name.clone(),
        metadata: options.metadata,
        expire_at_seconds: given.expire_in.map(|_| options.expire_at_seconds),
        origins: options.origins,
        clear_origins: given.origins.is_some(),
    };
    Ok(api::AddOptions {
        expected_bytes: 0,
        pin: Some(pin),
        user_allocations: user_allocations(client, given).await?,
        profile: shape.profile.clone().unwrap_or_default(),
        layout: if shape.trickle { "trickle".to_owned() } else { shape.layout.clone() },
        chunker: shape.chunker.clone().unwrap_or_default(),
        raw_leaves: shape.raw_leaves.unwrap_or_default(),
        raw_leaves_set: shape.raw_leaves.is_some(),
        cid_version: if shape.hash == "sha2-256" { shape.cid_version.unwrap_or_default() } else { 1 },
        hash: shape.hash.clone(),
        max_file_links: shape.max_file_links.unwrap_or_default(),
        max_directory_links: shape.max_directory_links.unwrap_or_default(),
        max_hamt_fanout: shape.max_hamt_fanout.unwrap_or_default(),
        wrap_with_directory: arguments.wrap_with_directory || (arguments.paths.len() > 1 && arguments.format != "car"),
        preserve_mode: files.preserve_mode,
        preserve_mtime: files.preserve_mtime,
        mode: files.mode.unwrap_or_default(),
        mtime: files.mtime.map(|seconds| api::Mtime { seconds, nanoseconds: files.mtime_nsecs.unwrap_or_default() }),
        skip_empty_directories: files.empty_dirs == Some(false),
        only_hash: arguments.only_hash,
        no_pin: !arguments.is_pinned(),
        local: arguments.local,
        format: arguments.format.clone(),
        request_key: request_key(),
        ..api::AddOptions::default()
    })
}
