//! `ctl add <path or URL>…`: turns files, folders and URLs into blocks, and sends those that the cluster lacks.
//! `ctl publish` uses the same upload.

pub mod arguments;
pub mod as_files;
pub mod attempt;
mod backlog;
mod build;
pub mod content;
pub mod folders;
pub mod inputs;
mod outbox;
pub mod recipe;
pub mod sending;
mod site_links;
pub mod steps;
pub mod tally;
pub mod unchanged;

use std::collections::HashSet;
use std::sync::Arc;

use indicatif::{ProgressBar, ProgressDrawTarget};
use ipfs_unixfs::Profile;
use pinfold_common::json::AddedJson;
use pinfold_common::status::TrackerStatus;
use pinfold_common::{Cid, ids};
use pinfold_proto::api;

use self::attempt::Uploaded;
use self::content::{Content, Reading};
use self::folders::Walk;
use self::inputs::{Input, inputs, total_size};
use self::recipe::Recipe;
use self::sending::{Sending, Source, Summary};
use self::steps::Step;
use self::tally::Tally;
use super::gateway;
use super::pin::{options, request_key, user_allocations};
use super::wait::{self, Target};
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::add::arguments::Add;
use crate::peer_names::Members;
use crate::{output, progress};

/// Less content is sent at once, because offering it would take longer than sending it.
const MIN_OFFERED_BYTES: u64 = 1024 * 1024;

pub async fn run(client: &Client, encoding: Encoding, arguments: Add) -> Outcome {
    let client = &mut client.clone();
    let (done, mut summary) =
        add(client, encoding, &arguments, |added| print_added(encoding, &arguments, added)).await?;
    summary.sizes = summary.sizes.filter(|sizes| sizes.present_bytes > 0);
    let is_brief = arguments.quiet || arguments.quieter || encoding == Encoding::Json;
    if let Some(text) = summary.text().filter(|_| !is_brief || summary.left_out.is_surprising()) {
        output::note(text);
    }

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

/// Adds the inputs, passes the results to `show` in batches, and waits if `--wait` is given. `client` is replaced if its
/// connection fails.
pub async fn add(
    client: &mut Client,
    encoding: Encoding,
    arguments: &Add,
    mut show: impl FnMut(&[api::Added]) -> Outcome,
) -> Outcome<(api::Done, Summary)> {
    let inputs = inputs(arguments)?;
    let walk = Walk::new(&arguments.files)?;
    let total = total_size(&inputs, &walk)?;
    let options = api::AddOptions { expected_bytes: total.unwrap_or(0), ..add_options(client, arguments).await? };
    let recipe = if matches!(&*options.format, "" | "unixfs") { Some(Recipe::of(&options)?) } else { None };
    let content = Arc::new(Content { inputs, walk, recipe, cache: None });
    let bar = progress::bytes(encoding, total);
    if arguments.quieter {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }

    let adding = async {
        let mut roots = Vec::new();
        let mut show = |batch: &[api::Added]| {
            // Every result of a CAR file is a root.
            if arguments.format == "car" {
                roots.extend(batch.iter().map(|added| added.cid.clone()));
            }
            show(batch)
        };
        // The JSON names the peers that would get the content, which only the cluster knows.
        let as_blocks = if options.only_hash && encoding == Encoding::Json {
            None
        } else {
            as_blocks(client, &options, &content, total, &mut Tally::new(bar.clone(), &mut show)).await?
        };
        let (done, summary) = match as_blocks {
            Some(added) => added,
            None => {
                let (done, left_out) = as_files::run(client, options, content, &bar, show).await?;
                (done, Summary { sizes: None, left_out })
            }
        };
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

/// Returns `None` if the content must be sent as files.
async fn as_blocks(
    client: &mut Client,
    options: &api::AddOptions,
    content: &Arc<Content>,
    total: Option<u64>,
    tally: &mut Tally<'_>,
) -> Outcome<Option<(api::Done, Summary)>> {
    let is_small = total.is_some_and(|bytes| bytes < MIN_OFFERED_BYTES);
    let is_car = content.recipe.is_none();
    let is_plain_car = !is_small && !options.no_pin && content.inputs.iter().all(is_file);
    let can_be_built = if is_car { is_plain_car } else { have_plain_names(&content.inputs) };
    if !can_be_built {
        return Ok(None);
    }
    if options.only_hash {
        return only_hash(content, tally).await.map(Some);
    }

    let folder_name = match &content.inputs[..] {
        [Input::Path { path, name }] if path.is_dir() => name.to_string_lossy().into_owned(),
        _ => String::new(),
    };
    let key = if is_small { Vec::new() } else { content.key().as_bytes().to_vec() };
    let start = api::UploadStart { options: Some(options.clone()), key, folder_name, ..api::UploadStart::default() };
    let sending = Sending { start, needs_check: is_car };
    match sending.run(client, Source::Files(content.clone(), Reading::All), tally).await? {
        Some((Uploaded::Pinned(done), summary)) => Ok(Some((done, summary))),
        Some((Uploaded::Published(_), _)) => Err(Failure::local("reading the answer", "the pin is missing")),
        None => Ok(None),
    }
}

fn is_file(input: &Input) -> bool {
    matches!(input, Input::Path { path, .. } if path.is_file())
}

/// Whether each input becomes an entry of its own.
fn have_plain_names(inputs: &[Input]) -> bool {
    let mut seen = HashSet::new();
    inputs
        .iter()
        .map(Input::name)
        .all(|name| !name.contains(&b'/') && !matches!(name, b"." | b"..") && seen.insert(name))
}

async fn only_hash(content: &Arc<Content>, tally: &mut Tally<'_>) -> Outcome<(api::Done, Summary)> {
    tally.set_holders(Vec::new())?;
    let mut steps = content.steps(Reading::All);
    let built = loop {
        match steps.next().await? {
            Step::Batch(batch) => {
                tally.bar.set_position(batch.read_bytes);
                tally.show(batch.added)?;
            }
            Step::Done(built) => break built,
        }
    };
    tally.show(built.last)?;
    let root = built.roots.into_iter().next_back().unwrap_or_default().cid;
    Ok((api::Done { root, ..api::Done::default() }, Summary { sizes: None, left_out: built.left_out }))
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
