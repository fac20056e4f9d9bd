//! Compares two trees of folders. It skips equal subtrees, also within sharded folders, so its cost follows the change.
//! A tree that is compared with nothing is simply listed.

use std::collections::{BTreeMap, HashSet};

use bstr::BString;
use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt as _, TryStreamExt as _};
use pinfold_base::ids::MAX_PATH_BYTES;
use pinfold_base::{Cid, Error};
use tokio_util::task::AbortOnDropHandle;

use super::ReadError;
use super::directory::shard_of;
use super::entries::{Entry, EntryKind, describe};
use super::file::load;
use super::source::BlockSource;
use crate::{Child, EntityKind, Link};

/// Number of folders that are read in advance, and of the steps among which they are sought.
const FOLDERS_AHEAD: usize = 16;
const STEPS_AHEAD: usize = 256;
const PARALLEL_SHARDS: usize = 16;

/// A path whose entries differ. Folders that exist on both sides are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The names below the top.
    pub path: Vec<BString>,
    pub old: Option<Entry>,
    pub new: Option<Entry>,
}

enum Step {
    Report(Change),
    /// The folders at this path, old and new.
    Compare(Vec<BString>, [Option<Cid>; 2]),
    Comparing(AbortOnDropHandle<Result<Vec<Step>, ReadError>>),
}

/// Returns the changes depth first and sorted by name, each folder before its entries.
pub fn changes<S: BlockSource>(
    source: S,
    old: Option<Entry>,
    new: Option<Entry>,
) -> impl Stream<Item = Result<Change, ReadError>> + Send + use<S> {
    let mut pending = Vec::new();
    push_steps(&mut pending, Change { path: Vec::new(), old, new });
    pending.reverse();
    stream::try_unfold((source, pending), |(source, mut pending)| async move {
        loop {
            match pending.pop() {
                None => return Ok(None),
                Some(Step::Report(change)) => return Ok(Some((change, (source, pending)))),
                Some(Step::Compare(path, folders)) => pending.push(start(&source, path, folders)),
                Some(Step::Comparing(task)) => {
                    let steps = task.await.map_err(|error| Error::internal(error.to_string()))??;
                    pending.extend(steps.into_iter().rev());
                    read_ahead(&source, &mut pending);
                }
            }
        }
    })
}

fn start<S: BlockSource>(source: &S, path: Vec<BString>, folders: [Option<Cid>; 2]) -> Step {
    Step::Comparing(AbortOnDropHandle::new(tokio::spawn(compare(source.clone(), path, folders))))
}

fn read_ahead<S: BlockSource>(source: &S, pending: &mut [Step]) {
    let folders = pending.iter_mut().rev().take(STEPS_AHEAD).filter(|step| !matches!(step, Step::Report(_)));
    for step in folders.take(FOLDERS_AHEAD) {
        if let Step::Compare(path, folders) = step {
            *step = start(source, std::mem::take(path), *folders);
        }
    }
}

fn push_steps(steps: &mut Vec<Step>, change: Change) {
    if change.old == change.new {
        return;
    }
    let folder =
        |entry: &Option<Entry>| entry.as_ref().filter(|entry| entry.kind == EntryKind::Folder).map(|entry| entry.cid);
    match [folder(&change.old), folder(&change.new)] {
        [None, None] => steps.push(Step::Report(change)),
        folders @ [Some(_), Some(_)] => steps.push(Step::Compare(change.path, folders)),
        folders => {
            let path = change.path.clone();
            steps.extend([Step::Report(change), Step::Compare(path, folders)]);
        }
    }
}

async fn compare<S: BlockSource>(
    source: S,
    path: Vec<BString>,
    folders: [Option<Cid>; 2],
) -> Result<Vec<Step>, ReadError> {
    if path.iter().map(|name| name.len() + 1).sum::<usize>() > MAX_PATH_BYTES {
        return Err(ReadError::Unsupported("the folders are nested too deeply".to_owned()));
    }
    let [mut old, mut new] = differing_links(&source, folders).await?;
    old.retain(|name, link| {
        let is_equal = new.get(name).is_some_and(|other| other.cid == link.cid);
        if is_equal {
            new.remove(name);
        }
        !is_equal
    });

    let mut pairs: BTreeMap<Bytes, [Option<Entry>; 2]> = BTreeMap::new();
    for (side, links) in [old, new].into_iter().enumerate() {
        let links: Vec<Link> = links.into_values().collect();
        let entries = describe(&source, &links).await?;
        for (link, entry) in links.into_iter().zip(entries) {
            pairs.entry(link.name).or_default()[side] = Some(entry);
        }
    }

    let mut steps = Vec::new();
    for (name, [old, new]) in pairs {
        let path = path.iter().cloned().chain([name.to_vec().into()]).collect();
        push_steps(&mut steps, Change { path, old, new });
    }
    Ok(steps)
}

/// Returns the links of two folders by name, without those below the nodes that both have.
async fn differing_links<S: BlockSource>(
    source: &S,
    folders: [Option<Cid>; 2],
) -> Result<[BTreeMap<Bytes, Link>; 2], ReadError> {
    let mut links: [BTreeMap<Bytes, Link>; 2] = Default::default();
    let mut level: [HashSet<Cid>; 2] = folders.map(|folder| folder.into_iter().collect());
    for depth in 0.. {
        let [old, new] = std::mem::take(&mut level);
        let only_old = old.difference(&new).map(|cid| (0, *cid));
        let nodes: Vec<(usize, Cid)> = only_old.chain(new.difference(&old).map(|cid| (1, *cid))).collect();
        if nodes.is_empty() {
            break;
        }
        let source = source.clone();
        let loading = stream::iter(nodes).map(move |(side, cid)| children(source.clone(), side, cid, depth));
        let mut loading = loading.buffer_unordered(PARALLEL_SHARDS).boxed();
        while let Some((side, children)) = loading.try_next().await? {
            for child in children {
                match child {
                    Child::Entry(link) => drop(links[side].insert(link.name.clone(), link)),
                    Child::Shard(cid) => drop(level[side].insert(cid)),
                }
            }
        }
    }
    Ok(links)
}

async fn children<S: BlockSource>(
    source: S,
    side: usize,
    cid: Cid,
    depth: u32,
) -> Result<(usize, Vec<Child>), ReadError> {
    match load(&source, &cid).await?.kind {
        EntityKind::Directory(links) if depth == 0 => Ok((side, links.into_iter().map(Child::Entry).collect())),
        kind => Ok((side, shard_of(&cid, kind, depth)?.children().collect())),
    }
}
