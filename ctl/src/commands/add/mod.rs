//! `ctl add <path or URL>…`: uploads files, folders and URLs, and prints their CIDs.

pub mod arguments;

use std::path::Path;

use indicatif::{ProgressBar, ProgressDrawTarget};
use ipfs_unixfs::Profile;
use pinfold_client::upload::{Added, Input, Summary, Upload};
use pinfold_common::formats::json::AddedJson;
use pinfold_common::model::privacy;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::{Cid, ids};
use pinfold_proto::api;

use super::gateway;
use super::pin::notes;
use super::pin::{options, user_allocations};
use super::wait::{self, Target};
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::add::arguments::Add;
use crate::peer_names::Members;
use crate::{output, progress};

pub async fn run(client: &Client, encoding: Encoding, arguments: Add) -> Outcome {
    let client = &mut client.clone();
    let (done, mut summary) =
        add(client, encoding, &arguments, |added| print_added(encoding, &arguments, added)).await?;
    summary.sizes = summary.sizes.filter(|sizes| sizes.present_bytes > 0);
    let is_brief = arguments.quiet || arguments.quieter || encoding == Encoding::Json;
    if let Some(text) = summary.text().filter(|_| !is_brief || summary.left_out.is_surprising()) {
        output::note(text);
    }

    super::name::show::warn(&summary.left_out.warnings());
    let root = ids::cid_from_bytes(&done.root)?;
    let file_name = if let [path] = &arguments.paths[..] { path.file_name().filter(|_| path.exists()) } else { None };
    notes::upload(&root, &done, file_name.and_then(|name| name.to_str()));
    // A pin without allocations belongs on every peer, including those that did not store the blocks.
    let is_everywhere = done.pin.as_ref().is_some_and(|pin| pin.allocations.is_empty());
    let consequence = if is_everywhere { "the peer will fetch the blocks later" } else { "other peers store the pin" };
    for failed in &done.failed {
        let peer = Members::for_messages(client).await.label(&ids::peer_from_bytes(&failed.peer)?);
        output::note(format_args!("warning: {peer} did not store the blocks ({}); {consequence}", failed.error));
    }
    let is_private =
        done.request.as_ref().map_or_else(|| done.pin.as_ref().is_some_and(privacy::is_private), |own| own.private);
    if !arguments.only_hash {
        let was_public = done.earlier_request.as_ref().is_some_and(|earlier| !earlier.private);
        arguments.options.privacy.report_on_pin(client, &root, is_private, was_public).await?;
    }

    if arguments.quieter {
        return output::print(&format!("{root}\n"));
    }
    if encoding == Encoding::Text
        && !arguments.quiet
        && !arguments.only_hash
        && !is_private
        && !arguments.options.privacy.private
    {
        gateway::show_url(client, &root).await;
    }
    Ok(())
}

/// Adds the inputs, passes the results to `show` in batches, and waits if `--wait` is given. `client` is replaced if its
/// connection fails.
pub async fn add(
    client: &mut Client,
    encoding: Encoding,
    arguments: &Add,
    mut show: impl FnMut(&[api::Added]) -> Outcome + Send,
) -> Outcome<(api::Done, Summary)> {
    let inputs = arguments.paths.iter().map(|path| input(path, arguments)).collect::<Outcome<_>>()?;
    let mut upload = Upload::new(inputs, &arguments.files.selection(), add_options(client, arguments).await?)?;
    // The JSON names the peers that would get the content, which only the cluster knows.
    if arguments.only_hash && encoding == Encoding::Json {
        upload = upload.built_by_peer();
    }
    let bar = progress::bytes(encoding, upload.total_bytes());
    if arguments.quieter {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }

    let adding = async {
        let mut roots = Vec::new();
        let show = |batch: &[api::Added]| {
            // Every result of a CAR file is a root.
            if arguments.format == "car" {
                roots.extend(batch.iter().map(|added| added.cid.clone()));
            }
            bar.suspend(|| show(batch))
        };
        let Added { done, summary, .. } =
            upload.with_progress(progress::shown_in(&bar)).run_and_list(client, show).await?;
        if arguments.wait && arguments.is_pinned() {
            for root in roots.iter().filter(|root| **root != done.root).chain([&done.root]) {
                wait_for(client, &ids::cid_from_bytes(root)?, &done, arguments, &bar).await?;
            }
        }
        Ok::<_, Failure>((done, summary))
    };
    let done = adding.await;
    bar.finish_and_clear();
    done
}

fn input(path: &Path, arguments: &Add) -> Outcome<Input> {
    if path == Path::new("-") {
        return Ok(Input::Stdin { name: arguments.stdin_name.clone().unwrap_or_default() });
    }
    if let Some(url) = path.to_str().filter(|text| text.starts_with("http://") || text.starts_with("https://")) {
        return Input::url(url);
    }
    if path.is_dir() && !arguments.recursive {
        let message = "is a directory, but Recursive option is not set: use --recursive";
        return Err(Failure::local(format!("adding {}", path.display()), message));
    }
    Input::path(path)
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
        replication_factor_min: arguments.replication.or(given.replication_min),
        replication_factor_max: arguments.replication.or(given.replication_max),
        name: given.name.clone(),
        metadata: options.metadata,
        expire_at_seconds: given.expire_in.map(|_| options.expire_at_seconds),
        origins: options.origins,
        clear_origins: given.origins.is_some(),
        private: options.private,
    };
    Ok(api::AddOptions {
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
        report_change: arguments.is_pinned(),
        format: arguments.format.clone(),
        ..api::AddOptions::default()
    })
}
