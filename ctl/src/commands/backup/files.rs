//! `ctl backup restore <target> <path> --to <folder>`: saves files from a target, without a cluster.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::path::Path;

use ipfs_unixfs::content::{self, ReadError};
use ipfs_unixfs::{Entity, EntityKind};
use pinfold_backup::{Snapshot, Target, TargetBlocks};
use pinfold_client::download::{AfterFailure, Conflict, Download, Links, Merged, Output, Place};
use pinfold_common::Cid;

use super::{BackupRestore, failed, lookup};
use crate::cli::{ContentPath, Encoding};
use crate::client::{Failure, Outcome};
use crate::commands::get::{self, Unsaved};
use crate::named::ContentArg;
use crate::output::{self, count};

/// A file or a folder that the user has asked for.
struct Wanted {
    path: ContentPath,
    /// What it is saved as.
    name: String,
    cid: Cid,
    entity: Entity,
}

pub async fn run(encoding: Encoding, target: &Target, arguments: &BackupRestore, folder: &Path) -> Outcome {
    let paths = paths(target, arguments).await?;
    let blocks = TargetBlocks::open(target).await.map_err(failed)?;
    let mut unsaved = Unsaved::default();
    let mut all_wanted: Vec<Wanted> = Vec::new();
    for (argument, path) in arguments.cids.iter().zip(paths) {
        match find(&blocks, argument, &path).await {
            Ok(wanted) if all_wanted.iter().any(|other| other.name == wanted.name && other.cid == wanted.cid) => {}
            Ok(wanted) => all_wanted.push(wanted),
            Err(failure) => report(&path, failure, &mut unsaved)?,
        }
    }

    let is_alone = arguments.cids.len() == 1;
    let names: Vec<&OsStr> = all_wanted.iter().map(|wanted| OsStr::new(&wanted.name)).collect();
    let places = Place::all_in(folder, &names);
    let mut seen = HashSet::new();
    let repeated: HashSet<String> =
        all_wanted.iter().map(|wanted| &wanted.name).filter(|name| !seen.insert(*name)).cloned().collect();
    let merged = Merged::default();
    let mut folder_names = HashSet::new();
    for (Wanted { path, name, cid, entity }, place) in all_wanted.into_iter().zip(places) {
        let is_folder = matches!(entity.kind, EntityKind::Directory(_) | EntityKind::Shard(_));
        let is_merged = is_folder && folder_names.contains(&name);
        if !is_alone
            && !is_merged
            && let Err(error) = place.earlier()
        {
            report(&path, Failure::local(format!("saving {}", place.path.display()), error), &mut unsaved)?;
            continue;
        }
        if is_folder {
            folder_names.insert(name.clone());
        }
        let download = Download {
            merged: repeated.contains(&name).then_some(&merged),
            name: Some(name),
            blocks: blocks.clone(),
            path: &path,
            output: if is_alone { Output::Folder(folder.to_owned()) } else { Output::Inside(folder.to_owned()) },
            conflict: if arguments.force { Conflict::Replace } else { Conflict::Refuse },
            links: if arguments.all_links { Links::All } else { Links::Inside },
            after_failure: AfterFailure::Skip,
            explain,
        };
        match get::save(download, encoding, cid, entity).await {
            Ok(entries) => {
                unsaved.unreadable += entries.unreadable;
                unsaved.refused += entries.refused;
            }
            Err(failure) => report(&path, failure, &mut unsaved)?,
        }
    }

    let mut problems = Vec::new();
    if unsaved.refused > 0 {
        problems.push(format!("{} could not be saved", count(unsaved.refused, "path")));
    }
    if unsaved.unreadable > 0 {
        problems.push(format!(
            "{} could not be read; `ctl backup verify {target}` shows whether the backup is damaged",
            count(unsaved.unreadable, "path")
        ));
    }
    if problems.is_empty() { Ok(()) } else { Err(Failure::local("restoring", problems.join(", and "))) }
}

/// CIDs need no snapshot, so they work even if all snapshots are damaged.
async fn paths(target: &Target, arguments: &BackupRestore) -> Outcome<Vec<ContentPath>> {
    let typed: Option<Vec<ContentPath>> = arguments.cids.iter().map(|argument| argument.typed().cloned()).collect();
    if let Some(paths) = typed.filter(|_| arguments.name.is_none()) {
        return Ok(paths);
    }
    let manifest = pinfold_backup::choose(target, arguments.name.as_deref()).await.map_err(failed)?;
    let mut snapshot = Snapshot::fetch(target, manifest).await.map_err(failed)?;
    lookup::resolve(&target.to_string(), &mut snapshot, &arguments.cids)
}

async fn find(blocks: &TargetBlocks, argument: &ContentArg, path: &ContentPath) -> Outcome<Wanted> {
    let resolved = content::resolve(blocks, path.root, &path.segments).await.map_err(|error| match error {
        // These say nothing about the state of the backup.
        ReadError::NoSuchLink { .. } | ReadError::Unsupported(_) => Failure::local("reading the path", error),
        ReadError::Invalid(_) | ReadError::Source(_) => explain(path, error),
    })?;
    if !resolved.remainder.is_empty() {
        return Err(Failure::local("reading the path", format_args!("{path} is neither a file nor a folder")));
    }
    let cid = resolved.cid;
    let entity = content::load(blocks, &cid).await.map_err(|error| explain(path, error))?;
    Ok(Wanted { path: path.clone(), name: get::name_for(argument, path, &cid)?, cid, entity })
}

/// Fails unless the other paths may still be restored.
fn report(path: &ContentPath, failure: Failure, unsaved: &mut Unsaved) -> Outcome {
    match failure {
        Failure::Api(_) => unsaved.unreadable += 1,
        Failure::Local { .. } => unsaved.refused += 1,
        Failure::Network(_) | Failure::Broken(_) | Failure::WaitTimedOut | Failure::Exit(_) => return Err(failure),
    }
    output::note(format_args!("cannot restore {path}: {failure}"));
    Ok(())
}

fn explain(_path: &ContentPath, error: ReadError) -> Failure {
    Failure::Api(error.into())
}
