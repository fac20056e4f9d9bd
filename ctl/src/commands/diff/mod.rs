//! `ctl diff <old> <new>`: lists the files that have been added, changed or removed.

mod local;

use std::path::{Path, PathBuf};

use bstr::BString;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::{Change, Entry, EntryKind, ReadError, changes, has_same_content};
use pinfold_client::download::{ClusterBlocks, explain, resolve};
use pinfold_client::upload::{Selection, Walk};
use pinfold_common::Error;
use pinfold_common::model::pin::PinMode;
use pinfold_proto::api::StatusRequest;
use pinfold_proto::types::TrackerStatus;
use serde::Serialize;

use crate::cli::{ContentPath, Encoding};
use crate::client::{Client, Failure, Outcome};
use crate::named::ContentArg;
use crate::named::Meaning;
use crate::output;

/// 1 and 2 mean that the command has failed.
const EXIT_DIFFERENT: u8 = 3;
const PARALLEL_FILES: usize = 8;

#[derive(Clone, Debug, clap::Args)]
pub struct Diff {
    /// A CID, a name such as letters or letters@3, a path below one of them, or a path on this machine such as ./letters
    pub old: PathBuf,
    /// The same; only one of the two can be on this machine
    pub new: PathBuf,
    /// Leave out the files on this machine that match this rule, as in .gitignore; repeatable
    #[arg(long, value_name = "RULE")]
    pub ignore: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Added,
    Changed,
    /// Only its attributes or its blocks differ.
    #[serde(rename = "changed")]
    Touched,
    Removed,
}

struct Difference {
    /// The names below the top.
    path: Vec<BString>,
    kind: Kind,
    is_folder: bool,
}

#[derive(Serialize)]
struct DifferenceJson {
    change: Kind,
    path: String,
    folder: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    same_content: bool,
}

#[expect(clippy::large_enum_variant, reason = "there are two for each command")]
enum Side {
    Cluster(ContentPath, Entry, Meaning),
    Local(PathBuf),
}

impl Side {
    /// A name has precedence over a folder of the same name, which can be written with `./`.
    async fn of(client: &Client, path: &Path) -> Outcome<Side> {
        let text = path.to_str().filter(|_| !path.starts_with(".") && !path.starts_with(".."));
        let named = text.filter(|text| !text.starts_with('/') || !path.exists()).map(str::parse::<ContentArg>);
        let Some(named) = named else { return Ok(Side::Local(path.to_owned())) };
        let named = named.map_err(|why| Failure::local(format!("reading {}", path.display()), why))?;
        let (found, meaning) = match named.find(client).await? {
            Some(found) => found,
            None if path.exists() || path.is_absolute() => return Ok(Side::Local(path.to_owned())),
            None => (named.resolve(client).await?, Meaning::Cid),
        };
        let (resolved, entity) = resolve(&ClusterBlocks::new(client), &found).await?;
        Ok(Side::Cluster(found, Entry::new(resolved.cid, &entity.kind), meaning))
    }
}

pub async fn run(client: &Client, encoding: Encoding, arguments: Diff) -> Outcome {
    let blocks = ClusterBlocks::new(client);
    let walk = Walk::new(&Selection { hidden: true, ignore: arguments.ignore, ..Selection::default() })?;
    let (stored, top, folder, of_local) =
        match (Side::of(client, &arguments.old).await?, Side::of(client, &arguments.new).await?) {
            (Side::Cluster(old_path, old, old_meaning), Side::Cluster(path, new, new_meaning)) => {
                check_not_local(&arguments.old, &old_path, old_meaning, &arguments.new)?;
                check_not_local(&arguments.new, &path, new_meaning, &arguments.old)?;
                let found = changes(blocks.clone(), Some(old), Some(new)).map_ok(|change| difference(&blocks, change));
                return print_all(encoding, found.try_buffered(PARALLEL_FILES).map_err(|error| explain(&path, error)))
                    .await;
            }
            (Side::Cluster(stored, top, _), Side::Local(folder)) => (stored, top, folder, Kind::Added),
            (Side::Local(folder), Side::Cluster(stored, top, _)) => (stored, top, folder, Kind::Removed),
            (Side::Local(_), Side::Local(_)) => {
                return Err(Failure::local("comparing", "both paths are on this machine; one must be a CID or a name"));
            }
        };
    check_stored(client, &stored).await?;
    print_all(encoding, local::compare(blocks, stored, top, folder, walk, of_local)).await
}

async fn difference(blocks: &ClusterBlocks, change: Change) -> Result<Difference, ReadError> {
    let kind = match (&change.old, &change.new) {
        (None, _) => Kind::Added,
        (_, None) => Kind::Removed,
        // The blocks of a file may be gone although its folder is not.
        (Some(_), Some(_)) if has_same_content(blocks, &change).await.unwrap_or(false) => Kind::Touched,
        (Some(_), Some(_)) => Kind::Changed,
    };
    let is_folder = change.new.or(change.old).is_some_and(|entry| entry.kind == EntryKind::Folder);
    Ok(Difference { path: change.path, kind, is_folder })
}

/// Fails if a word may stand for a local folder. Otherwise, the user would believe that this folder is in the cluster. The
/// user's own published name stands for itself, unless it is on both sides, or a shell has completed it with a slash.
fn check_not_local(name: &Path, found: &ContentPath, meaning: Meaning, other: &Path) -> Outcome {
    let text = name.to_string_lossy();
    let is_uncertain = matches!(meaning, Meaning::OwnPin | Meaning::ForeignName);
    if name.exists() && (is_uncertain || name == other || text.ends_with('/')) {
        let why = format!(
            "{text} is both in the cluster and on this machine; for the former, write {found}, and for the latter, write ./{text}"
        );
        return Err(Failure::local("comparing", why));
    }
    let is_beside_its_version = other.to_string_lossy().starts_with(&format!("{text}@"));
    if name.exists() && !is_beside_its_version {
        output::note(format_args!("{text} means the content in the cluster; for the local path, write ./{text}"));
    }
    Ok(())
}

/// The comparison uses the hashes of the blocks, which says nothing about whether the cluster still has them.
async fn check_stored(client: &Client, path: &ContentPath) -> Outcome {
    let root = path.root;
    let pin = super::pin::find(client, &root).await?;
    if pin.is_none_or(|pin| PinMode::of_depth(pin.max_depth) == PinMode::Direct) {
        output::note(format_args!(
            "warning: {root} is not pinned recursively, so the cluster may lack some of its content"
        ));
        return Ok(());
    }
    let status =
        client.pins().status(StatusRequest { cid: root.to_bytes(), local: false, former_holders: false }).await?;
    if status.into_inner().peers.iter().any(|peer| peer.status() == TrackerStatus::Pinned) {
        return Ok(());
    }
    Err(Failure::Api(Error::unavailable(format!(
        "no peer has a complete copy of {root}; see `ctl pin explain {root}`"
    ))))
}

async fn print_all(encoding: Encoding, differences: impl Stream<Item = Outcome<Difference>>) -> Outcome {
    let mut differences = std::pin::pin!(differences);
    let mut is_equal = true;
    while let Some(Difference { path, kind, is_folder }) = differences.next().await.transpose()? {
        is_equal = false;
        let path = if path.is_empty() { ".".to_owned() } else { BString::from(bstr::join("/", path)).to_string() };
        let printed = if encoding == Encoding::Json {
            output::print_json(&DifferenceJson {
                change: kind,
                path,
                folder: is_folder,
                same_content: kind == Kind::Touched,
            })
        } else {
            let word = match kind {
                Kind::Added => "added",
                Kind::Changed => "changed",
                Kind::Touched => "touched",
                Kind::Removed => "removed",
            };
            output::print(&format!("{word:<7} {}{}\n", output::one_line(&path), if is_folder { "/" } else { "" }))
        };
        match printed {
            // The reader has closed the pipe.
            Err(Failure::Exit(0)) => break,
            printed => printed?,
        }
    }
    if !is_equal {
        return Err(Failure::Exit(EXIT_DIFFERENT));
    }
    if encoding == Encoding::Text {
        output::note("no differences");
    }
    Ok(())
}
