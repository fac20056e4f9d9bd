//! `ctl pin add`: pins a CID, a path, or all pins of a list.

use std::path::{Path, PathBuf};

use pinfold_common::content_address::Content;
use pinfold_common::formats::json::{PinSource, mode_from_name};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::{Pin, PinMode};
use pinfold_common::model::privacy::is_private;
use pinfold_proto::{api, types};

use super::bulk::{Bulk, Failures, Run};
use super::list_file::{Entry, List};
use super::options::{PinOptions, PinResult};
use super::{change, find, print_result, request_key};
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::wait::Target;
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct PinAdd {
    /// Content to pin: a CID, /ipfs/<cid>/a/b, /ipns/<name>, or a URL of these
    #[arg(value_name = "CID|PATH")]
    pub target: Option<String>,
    /// Pin all CIDs in this file, or from standard input if FILE is -. The file has a CID and an optional label on each
    /// line, or is CSV, TSV, JSON, or the output of `pin ls` or `add` of `ipfs` or a cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["target", "no_status", "wait_limit"])]
    pub from_file: Option<PathBuf>,
    /// With --from-file: list what would be pinned, without changing anything
    #[arg(long, requires = "from_file")]
    pub dry_run: bool,
    /// Number of copies; 0 for the configured default, -1 for a copy on every peer. Sets both --replication-min and
    /// --replication-max
    #[arg(short, long, allow_negative_numbers = true, value_name = "N")]
    pub replication: Option<i32>,
    /// Pin mode: `recursive`, or `direct` for only a single block [default: recursive]
    #[arg(long, value_parser = ["recursive", "direct"])]
    pub mode: Option<String>,
    #[command(flatten)]
    pub options: PinOptions,
    /// Remove the pin's existing metadata before applying --metadata
    #[arg(long)]
    pub clear_metadata: bool,
    /// Change only the request of this user. Without this option, an administrator who gives a CID changes the pin for
    /// all users
    #[arg(long, value_name = "USER")]
    pub owner: Option<String>,
    #[command(flatten)]
    pub result: PinResult,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: PinAdd) -> Outcome {
    let request = api::PinRequest {
        max_depth: arguments.mode.as_deref().map(|mode| mode_from_name(mode).depth()),
        clear_metadata: arguments.clear_metadata,
        owner: arguments.owner.clone(),
        ..change(client, arguments.replication, &arguments.options).await?
    };
    if let Some(path) = &arguments.from_file {
        return add_file(client, encoding, &arguments, path, &request).await;
    }
    let target = arguments.target.ok_or_else(|| Failure::local("pinning", "a CID or a path is required"))?;
    let preferred = request.user_allocations.clone();
    let (content, caller) = super::own_target(client, &target).await?;
    let owner = arguments.owner.or(caller);
    let privacy = arguments.options.privacy;
    let earlier = match &content {
        Content::Cid(cid) if privacy.private => find(client, cid).await?,
        Content::Cid(_) | Content::Path(_) => None,
    };
    let item = submit(client, content, api::PinRequest { owner, ..request.clone() }).await?;
    super::notes::expiry_of(&request, &item);
    if let Some(pin) = &item.pin {
        let was_public = earlier.is_some_and(|earlier| !is_private(&earlier));
        privacy.report_on_pin(client, &cid_from_bytes(&pin.cid)?, is_private(pin), was_public).await?;
    }
    if let Some(pin) = &item.pin
        && !pin.allocations.is_empty()
        && !output::is_original()
        && !preferred.iter().all(|peer| pin.allocations.contains(peer))
    {
        output::note(
            "not all peers in --allocations hold the pin: it is only a preference, and moves no existing copy; \
             to move the pin, use `ctl pin move <cid> --to <peers>`",
        );
    }
    let source = PinSource::Submitted { user_allocations: &[] };
    let target = |pin: &Pin| Target::Pinned { minimum: pin.options.replication_factor_min };
    print_result(client, encoding, item, &arguments.result, source, target).await
}

/// Sends a pin request for this content.
pub async fn submit(client: &Client, content: Content, request: api::PinRequest) -> Outcome<api::PinnedItem> {
    let request_key = request_key();
    let item = match content {
        Content::Cid(cid) => {
            let request = Some(api::PinRequest { cid: cid.to_bytes(), ..request });
            client.pins().pin(api::PinItem { request, request_key }).await?
        }
        Content::Path(path) => {
            client.pins().pin_path(api::PinPathRequest { path, request: Some(request), request_key }).await?
        }
    };
    Ok(item.into_inner())
}

/// Pins all CIDs in a file with the same options.
async fn add_file(
    client: &Client,
    encoding: Encoding,
    arguments: &PinAdd,
    path: &Path,
    options: &api::PinRequest,
) -> Outcome {
    let (source, list) = match path == Path::new("-") {
        true => ("standard input".to_owned(), List::read(std::io::stdin())),
        false => (path.display().to_string(), std::fs::File::open(path).and_then(List::read)),
    };
    let list = list.map_err(|error| Failure::local(format!("reading {source}"), error))?;
    output::note(format_args!("reading {source} as {}", list.description()));
    super::notes::expiry("the pins", options.expire_at_seconds.unwrap_or(0));
    let mut bulk = Bulk::new(client, encoding, Run::of(arguments.dry_run), "pinned");
    if arguments.result.wait {
        bulk.track_content()?;
    }
    let mut work = add_entries(client, &list, options, &mut bulk).await;
    if work.is_ok() {
        work = bulk.wait(arguments.result.waiting.wait_timeout, Failures::Report).await;
    }
    bulk.finish(work)
}

/// Pins the entries of a list. An entry that cannot be pinned does not stop the others.
async fn add_entries(client: &Client, list: &List, options: &api::PinRequest, bulk: &mut Bulk<'_>) -> Outcome {
    let failed = |error| Failure::local("reading the list", error);
    for entry in list.entries().map_err(failed)? {
        let Entry { line, address, name, mode } = entry.map_err(failed)?;
        let name = name.or_else(|| options.name.clone());
        let mut request = api::PinRequest { name, ..options.clone() };
        match Content::parse(&address) {
            Ok(Content::Cid(cid)) => {
                request.cid = cid.to_bytes();
                request.max_depth = options.max_depth.or(mode.map(PinMode::depth));
                if mode.is_some() || request.name.as_ref().is_some_and(|name| name.contains('\\')) {
                    keep_existing(find(client, &cid).await?, options, &mut request);
                }
                bulk.pin(request).await?;
            }
            Ok(Content::Path(path)) => bulk.pin_path(path, request).await?,
            Err(error) => bulk.refuse(&address, &format!("line {line}: {}", error.message))?,
        }
    }
    bulk.flush().await
}

/// Keeps the mode of an existing pin, and its name if the list has only the printed form of it.
fn keep_existing(pin: Option<types::Pin>, options: &api::PinRequest, request: &mut api::PinRequest) {
    let Some(pin) = pin else { return };
    request.max_depth = options.max_depth;
    let printed = output::one_line(&pin.options.unwrap_or_default().name);
    if let Some(name) = &request.name
        && (*name == printed || *name == output::visible(&printed))
    {
        request.name = None;
    }
}
