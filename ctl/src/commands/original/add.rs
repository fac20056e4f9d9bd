//! `ipfs-cluster-ctl add`.

use std::path::PathBuf;

use pinfold_common::formats::json::AddedJson;
use pinfold_common::ids::{cid_from_bytes, parse_peer_id};
use pinfold_proto::api;

use super::flags::Given;
use super::pins::{expire_in, metadata};
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::add;
use crate::commands::add::arguments::{Add, Files, Shape};
use crate::commands::pin::options::Expiry;
use crate::commands::pin::options::PinOptions;
use crate::commands::privacy::PrivacyFlags;
use crate::commands::wait::Wait;
use crate::commands::wait::{self, Target};
use crate::output;
use crate::peer_names::PeerArg;

/// Selects which results are printed, and when.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    selection: Selection,
    /// Whether results are printed at the end, as one JSON array.
    is_buffered: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Selection {
    Everything,
    Cids,
    LastCid,
}

impl Output {
    pub fn of(given: &Given) -> Output {
        let selection = match (given.is_on("quieter"), given.is_on("quiet")) {
            (true, _) => Selection::LastCid,
            (false, true) => Selection::Cids,
            (false, false) => Selection::Everything,
        };
        Output { selection, is_buffered: given.is_on("no-stream") }
    }

    fn print(self, encoding: Encoding, added: &AddedJson) -> Outcome {
        let cid = added.cid.as_deref().unwrap_or_default();
        match (encoding, self.selection) {
            (Encoding::Json, _) => output::print_json(added),
            (Encoding::Text, Selection::Everything) => output::print(&format!("added {cid} {}\n", added.name)),
            (Encoding::Text, Selection::Cids | Selection::LastCid) => output::print(&format!("{cid}\n")),
        }
    }
}

/// Converts the flags to those of `ctl add`. Sets every pin option, because `ipfs-cluster-ctl` resets the options that
/// are not given.
pub fn arguments(given: &Given) -> Outcome<Add> {
    if given.arguments.is_empty() {
        return Err(Failure::local("", "need at least one path"));
    }
    if given.is_on("nocopy") {
        return Err(Failure::local("", "--nocopy is not supported, because peers do not read URLs"));
    }
    // As in IPFS Cluster, invalid peer IDs are ignored here.
    let allocations =
        given.text("allocations").unwrap_or_default().split(',').filter_map(|text| parse_peer_id(text).ok());
    let cid_version = given.integer("cid-version").unwrap_or(0);
    let text = |name: &str, default: &str| given.text(name).unwrap_or(default).to_owned();
    Ok(Add {
        paths: given.arguments.iter().map(PathBuf::from).collect(),
        recursive: given.is_on("recursive"),
        wait: given.is_on("wait"),
        quiet: given.is_on("quiet"),
        quieter: given.is_on("quieter"),
        wrap_with_directory: given.is_on("wrap-with-directory"),
        files: Files { hidden: given.is_on("hidden"), ..Files::default() },
        stdin_name: None,
        only_hash: false,
        pin: None,
        local: given.is_on("local"),
        no_pin: given.is_on("no-pin"),
        format: text("format", "unixfs"),
        shape: Shape {
            layout: text("layout", "balanced"),
            chunker: given.text("chunker").map(str::to_owned),
            raw_leaves: given.is_on("raw-leaves").then_some(true),
            cid_version: Some(
                u32::try_from(cid_version).map_err(|_| Failure::local("", "cid-version must be 0 or 1"))?,
            ),
            hash: text("hash", "sha2-256"),
            ..Shape::default()
        },
        replication: None,
        options: PinOptions {
            privacy: PrivacyFlags::default(),
            replication_min: Some(given.integer("replication-min").unwrap_or(0)),
            replication_max: Some(given.integer("replication-max").unwrap_or(0)),
            allocations: allocations.map(PeerArg::Id).collect(),
            name: Some(text("name", "")),
            expire_in: Some(expire_in(given)?.map_or(Expiry::Never, |duration| Expiry::After(duration.into()))),
            origins: Some(Vec::new()),
            metadata: metadata(given)?,
        },
        waiting: Wait { wait_limit: 0, wait_timeout: given.duration("wait-timeout").unwrap_or_default() },
    })
}

/// Unlike `ctl add`, prints all results before it waits for the pin.
pub async fn run(client: &Client, encoding: Encoding, arguments: Add, form: Output) -> Outcome {
    let mut kept: Vec<AddedJson> = Vec::new();
    let show = |batch: &[api::Added]| {
        for added in batch {
            let json = add::json(added)?;
            if form.selection == Selection::LastCid {
                kept.clear();
            }
            if form.is_buffered || form.selection == Selection::LastCid {
                kept.push(json);
            } else {
                form.print(encoding, &json)?;
            }
        }
        Ok(())
    };
    let client = &mut client.clone();
    let (done, _) = add::add(client, encoding, &Add { wait: false, ..arguments.clone() }, show).await?;
    match encoding {
        Encoding::Json if form.is_buffered => output::print_json(&kept)?,
        Encoding::Json | Encoding::Text => kept.iter().try_for_each(|added| form.print(encoding, added))?,
    }
    if let Some(pin) = done.pin.filter(|_| arguments.wait) {
        let minimum = pin.options.map_or(0, |options| options.replication_factor_min);
        let root = cid_from_bytes(&done.root)?;
        wait::until(client, &root, Target::Pinned { minimum }, &arguments.waiting, |_| {}).await?;
    }
    Ok(())
}
