//! Compares content in the cluster with files on this machine, byte for byte. It hashes the local files the way the
//! stored ones were split, so their content is not downloaded.

use std::cmp::Ordering;
use std::fs::{File, Metadata};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use bstr::BString;
use futures::stream::{self, BoxStream, Stream, StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::{Entry, EntryKind, changes, load};
use ipfs_unixfs::{EntityKind, MAX_BLOCK_BYTES};
use pinfold_client::download::{ClusterBlocks, explain, is_leaf_with, verified_bytes};
use pinfold_client::upload::{Walk, failed};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{Difference, Kind, PARALLEL_FILES};
use crate::cli::ContentPath;
use crate::client::{Failure, Outcome};

const QUEUED_ENTRIES: usize = 1024;

struct LocalEntry {
    path: PathBuf,
    metadata: Metadata,
}

/// Entries with the names below their top, sorted by them.
type Sorted<T> = BoxStream<'static, Outcome<(Vec<BString>, T)>>;

struct Pair {
    names: Vec<BString>,
    stored: Option<Entry>,
    local: Option<LocalEntry>,
}

/// `of_local` is reported for what only this machine has.
pub(super) fn compare(
    blocks: ClusterBlocks,
    stored: ContentPath,
    top: Entry,
    folder: PathBuf,
    walk: Walk,
    of_local: Kind,
) -> impl Stream<Item = Outcome<Difference>> {
    let of_stored = if of_local == Kind::Added { Kind::Removed } else { Kind::Added };
    let named = stored.clone();
    let listed = changes(blocks.clone(), None, Some(top)).map_err(move |error| explain(&named, error));
    let listed = listed.try_filter_map(async |change| Ok(change.new.map(|entry| (change.path, entry))));

    let judged = merge(listed.boxed(), local_entries(folder, walk)).map_ok(move |pair| {
        let blocks = blocks.clone();
        let stored = stored.clone();
        async move {
            let (kind, is_folder) = match (&pair.stored, &pair.local) {
                (Some(entry), Some(local)) if is_same(&blocks, &stored, entry, local).await? => return Ok(None),
                (Some(_), Some(local)) => (Kind::Changed, local.metadata.is_dir()),
                (Some(entry), None) => (of_stored, entry.kind == EntryKind::Folder),
                (None, local) => (of_local, local.as_ref().is_some_and(|local| local.metadata.is_dir())),
            };
            Ok(Some(Difference { path: pair.names, kind, is_folder }))
        }
    });
    judged.try_buffered(PARALLEL_FILES).try_filter_map(async |difference| Ok(difference))
}

fn local_entries(folder: PathBuf, walk: Walk) -> Sorted<LocalEntry> {
    let (sender, entries) = mpsc::channel(QUEUED_ENTRIES);
    std::thread::spawn(move || {
        let visited = walk.visit(&folder, |found| {
            let names = found.below.iter().map(|name| name.as_bytes().into()).collect();
            let entry = LocalEntry { path: found.path.clone(), metadata: found.metadata.clone() };
            sender.blocking_send(Ok((names, entry))).map_err(|_| Failure::Exit(0))
        });
        if let Err(failure) = visited {
            let _ = sender.blocking_send(Err(failure));
        }
    });
    ReceiverStream::new(entries).boxed()
}

fn merge(stored: Sorted<Entry>, local: Sorted<LocalEntry>) -> impl Stream<Item = Outcome<Pair>> {
    stream::try_unfold(
        (stored.fuse(), local.fuse(), None, None),
        |(mut stored, mut local, mut one, mut other)| async move {
            if one.is_none() {
                one = stored.try_next().await?;
            }
            if other.is_none() {
                other = local.try_next().await?;
            }
            let order = match (&one, &other) {
                (None, None) => return Ok(None),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some((one, _)), Some((other, _))) => Vec::<BString>::cmp(one, other),
            };
            let (stored_names, stored_entry) = one.take_if(|_| order.is_le()).unzip();
            let (local_names, local_entry) = other.take_if(|_| order.is_ge()).unzip();
            let pair = Pair {
                names: stored_names.or(local_names).unwrap_or_default(),
                stored: stored_entry,
                local: local_entry,
            };
            Ok(Some((pair, (stored, local, one, other))))
        },
    )
}

async fn is_same(blocks: &ClusterBlocks, stored: &ContentPath, entry: &Entry, local: &LocalEntry) -> Outcome<bool> {
    let LocalEntry { path, metadata } = local;
    match &entry.kind {
        EntryKind::Folder => Ok(metadata.is_dir()),
        EntryKind::Symlink { target } if metadata.is_symlink() => {
            Ok(std::fs::read_link(path).map_err(|error| failed(path, error))?.as_os_str().as_bytes() == target)
        }
        EntryKind::File { bytes } if metadata.is_file() && metadata.len() == *bytes => {
            has_same_content(blocks, stored, entry, path, *bytes).await
        }
        EntryKind::File { .. } | EntryKind::Symlink { .. } | EntryKind::Other => Ok(false),
    }
}

async fn has_same_content(
    blocks: &ClusterBlocks,
    stored: &ContentPath,
    entry: &Entry,
    path: &Path,
    bytes: u64,
) -> Outcome<bool> {
    let unreadable = |error| failed(path, error);
    if bytes <= MAX_BLOCK_BYTES as u64 && is_leaf_with(&entry.cid, &std::fs::read(path).map_err(unreadable)?.into()) {
        return Ok(true);
    }
    let unread = |error| explain(stored, error);
    let EntityKind::File(node) = load(blocks, &entry.cid).await.map_err(unread)?.kind else { return Ok(false) };
    let file = File::open(path).map_err(unreadable)?;
    Ok(node.size_bytes() == bytes && verified_bytes(blocks, &node, &file).await.map_err(unread)? == bytes)
}
