//! Saves files and folders. A file is first written to the folder of [`Parts`], and moved to its final place when it is
//! complete and verified.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Once;

use futures::stream::{self, FuturesUnordered};
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::{BlockSource, ReadError, list, load, read_file};
use ipfs_unixfs::{Attributes, Child, Entity, EntityKind, FileNode, Link, MAX_BLOCK_BYTES, Shard, Verified};
use pinfold_base::{Cid, Code, Error};
use pinfold_proto::phrases::OUT_OF_REACH;
use tokio::sync::Semaphore;

use super::attributes::{OpenFolders, restore};
use super::disk::{Conflict, create_folder, failed, install};
use super::names::{entry_name, stays_inside};
use super::parts::Parts;
use super::path::ContentPath;
use super::places::{Merged, Place};
use super::verify::{is_leaf_with, verified_bytes};
use crate::failure::{Failure, Outcome};
use crate::progress::Progress;

/// Maximum number of entries in a group. The entries of a group are saved one after the other.
const GROUP_ENTRIES: usize = 32;
/// Number of groups that are saved in parallel, and of folders from which they come.
const PARALLEL_GROUPS: usize = 32;
/// Number of files with several blocks that are saved in parallel. Each of them reads ahead.
const PARALLEL_LARGE_FILES: usize = 4;
/// Approximate total size of the blocks in one request.
const REQUEST_BYTES: u64 = 1024 * 1024;
/// Estimated size of the root block of a file that has several blocks.
const INNER_NODE_BYTES: u64 = 16 * 1024;
const OTHER_CONTENT: &str = "this path exists and has other content";

/// Which symlinks are created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Links {
    Inside,
    All,
}

/// What to do with an entry of a folder whose blocks are missing or damaged, or that the disk does not take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterFailure {
    Stop,
    /// Name it, and go on with the others.
    Skip,
}

/// Saves content in one folder, and never writes outside of it.
pub struct Saver<'a, S> {
    pub blocks: S,
    /// The requested path, for messages.
    pub path: &'a ContentPath,
    /// The destination folder.
    pub top: PathBuf,
    pub parts: Parts,
    /// The other downloads into this folder, and the CID of this one.
    pub merged: Option<(&'a Merged, Cid)>,
    pub conflict: Conflict,
    pub links: Links,
    pub after_failure: AfterFailure,
    pub explain: fn(&ContentPath, ReadError) -> Failure,
    /// Whether this download has created the destination folder. Otherwise, the folder keeps its attributes.
    pub is_top_new: bool,
    pub progress: &'a dyn Progress,
    pub open_folders: OpenFolders,
    /// A file system without attributes would cause a warning for each entry.
    pub attributes_warning: Once,
}

/// The result of saving some entries.
#[derive(Debug, Default)]
pub struct Saved {
    pub files: u64,
    pub bytes: u64,
    /// Number of files that were already complete.
    pub unchanged_files: u64,
    /// Number of entries that could not be read.
    pub skipped: u64,
    /// Number of entries that the disk has not taken.
    #[doc(hidden)]
    pub refused: u64,
    /// Folders whose entries are not saved yet.
    folders: Vec<(PathBuf, Cid)>,
    /// Symlinks with their targets. They are created at the end, so that nothing is written through them.
    links: Vec<Symlink>,
}

/// Limits the parallel work of all folders together.
struct Turns {
    groups: Semaphore,
    large_files: Semaphore,
}

#[derive(Debug)]
struct Symlink {
    place: Place,
    cid: Cid,
    target: PathBuf,
    attributes: Attributes,
}

/// Why a file could not be written.
enum WriteError {
    Content(ReadError),
    Disk(io::Error),
}

impl From<ReadError> for WriteError {
    fn from(error: ReadError) -> WriteError {
        WriteError::Content(error)
    }
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> WriteError {
        WriteError::Disk(error)
    }
}

impl Saved {
    #[doc(hidden)]
    pub fn file(bytes: u64) -> Saved {
        Saved { files: 1, bytes, ..Saved::default() }
    }

    fn add(&mut self, other: Saved) {
        self.files += other.files;
        self.bytes += other.bytes;
        self.unchanged_files += other.unchanged_files;
        self.skipped += other.skipped;
        self.refused += other.refused;
        self.folders.extend(other.folders);
        self.links.extend(other.links);
    }

    fn unchanged(&mut self, bytes: u64) {
        self.files += 1;
        self.unchanged_files += 1;
        self.bytes += bytes;
    }
}

impl<S: BlockSource> Saver<'_, S> {
    /// Saves a file or a symlink in the destination folder.
    pub async fn save_file_as(&self, name: &str, cid: &Cid, entity: Entity) -> Outcome<Saved> {
        let mut saved = Saved::default();
        self.parts.avoid([OsStr::new(name)]);
        let place = Place::alone(self.top.join(self.checked_name(&self.top, name.as_bytes())?));
        self.open_folders.unlock(&self.top, Attributes::default(), self.conflict);
        self.save_entity(place, cid, entity, &mut saved).await?;
        self.finish(saved)
    }

    /// Saves the entries of a folder in the destination folder.
    pub async fn save_folder(&self, cid: Cid) -> Outcome<Saved> {
        let mut saved = Saved { folders: vec![(self.top.clone(), cid)], ..Saved::default() };
        let turns =
            Turns { groups: Semaphore::new(PARALLEL_GROUPS), large_files: Semaphore::new(PARALLEL_LARGE_FILES) };
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < PARALLEL_GROUPS
                && let Some((folder, cid)) = saved.folders.pop()
            {
                running.push(self.save_entries(folder, cid, &turns));
            }
            let Some(entries) = running.try_next().await? else { return self.finish(saved) };
            saved.add(entries);
        }
    }

    /// Saves the files of one folder, and creates its subfolders.
    async fn save_entries(&self, folder: PathBuf, cid: Cid, turns: &Turns) -> Outcome<Saved> {
        let mut saved = Saved::default();
        let Entity { kind, attributes, .. } = load(&self.blocks, &cid).await.map_err(|error| self.unread(error))?;
        self.open_folders.unlock(&folder, attributes, self.conflict);
        if self.is_top_new || folder != self.top {
            self.open_folders.set_later(&folder, attributes);
        }
        let entries = match kind {
            EntityKind::Shard(shard) if self.after_failure == AfterFailure::Skip => {
                self.readable_entries(shard, &folder, &mut saved).await?
            }
            other => list(self.blocks.clone(), other).try_collect().await.map_err(|error| self.unread(error))?,
        };

        let groups = stream::iter(self.place_entries(&folder, entries, &mut saved)?).chunks(GROUP_ENTRIES);
        let saving = groups.map(|entries| self.save_group(entries, turns)).buffer_unordered(PARALLEL_GROUPS);
        let mut saving = std::pin::pin!(saving);
        while let Some(group) = saving.try_next().await? {
            saved.add(group);
        }
        Ok(saved)
    }

    /// Leaves out the entries whose names cannot be used.
    fn place_entries(&self, folder: &Path, entries: Vec<Link>, saved: &mut Saved) -> Outcome<Vec<(Place, Link)>> {
        if folder == self.top {
            self.parts.avoid(entries.iter().map(|entry| OsStr::from_bytes(&entry.name)));
        }
        let mut usable = Vec::with_capacity(entries.len());
        for entry in entries {
            match self.checked_name(folder, &entry.name) {
                Ok(_) => usable.push(entry),
                Err(failure) => self.skip(folder, failure, saved)?,
            }
        }
        let names: Vec<&OsStr> = usable.iter().map(|entry| OsStr::from_bytes(&entry.name)).collect();
        let mut places = Place::all_in(folder, &names);
        if let Some((merged, root)) = self.merged {
            places.iter_mut().for_each(|place| merged.claim(place, root));
        }
        Ok(places.into_iter().zip(usable).collect())
    }

    /// Unlike [`list`], goes on after a node of a sharded folder that cannot be read.
    async fn readable_entries(&self, top: Shard, folder: &Path, saved: &mut Saved) -> Outcome<Vec<Link>> {
        let mut entries = Vec::new();
        let mut seen = HashSet::new();
        let mut pending: Vec<Child> = top.children().collect();
        while let Some(child) = pending.pop() {
            match child {
                Child::Entry(entry) => entries.push(entry),
                Child::Shard(cid) if !seen.insert(cid) => {}
                Child::Shard(cid) => match load(&self.blocks, &cid).await.map(|entity| entity.kind) {
                    Ok(EntityKind::Shard(shard)) => pending.extend(shard.children()),
                    Ok(_) => self.skip(
                        folder,
                        Failure::Api(Error::rejected(format!("{cid} is no part of a folder"))),
                        saved,
                    )?,
                    Err(error) => self.skip(folder, self.unread(error), saved)?,
                },
            }
        }
        Ok(entries)
    }

    fn finish(&self, mut saved: Saved) -> Outcome<Saved> {
        for link in std::mem::take(&mut saved.links) {
            if let Err(error) = self.save_link(&link) {
                self.skip(&link.place.path, failed(&link.place.path, error), &mut saved)?;
            }
        }
        self.parts.remove_if_empty();
        self.open_folders.close(|folder, attributes| self.set_attributes(folder, attributes));
        Ok(saved)
    }

    async fn save_group(&self, entries: Vec<(Place, Link)>, turns: &Turns) -> Outcome<Saved> {
        let _turn = turns.groups.acquire().await;
        let mut saved = Saved::default();
        let mut missing = Vec::new();
        for (place, entry) in entries {
            match saved_leaf(&place, &entry.cid) {
                Some(bytes) => {
                    saved.unchanged(bytes);
                    self.progress.advance(bytes);
                }
                None => missing.push((place, entry)),
            }
        }
        let mut missing = missing.as_slice();
        while !missing.is_empty() {
            let together = requested_together(missing.iter().map(|(_, entry)| entry.dag_bytes));
            let cids = missing[..together].iter().map(|(_, entry)| entry.cid).collect();
            let found = match self.blocks.blocks(cids).await {
                Ok(found) => found,
                Err(error) => {
                    self.skip(&missing[0].0.path, self.unread(error.into()), &mut saved)?;
                    missing = &missing[1..];
                    continue;
                }
            };
            let (now, later) = missing.split_at(found.len());
            for ((place, entry), block) in now.iter().zip(&found) {
                let is_large = entry.dag_bytes > MAX_BLOCK_BYTES as u64;
                let _turn = if is_large { Some(turns.large_files.acquire().await) } else { None };
                let result = match decode(block) {
                    Ok(entity) => self.save_entity(place.clone(), &entry.cid, entity, &mut saved).await,
                    Err(error) => Err(self.unread(error)),
                };
                if let Err(failure) = result {
                    self.skip(&place.path, failure, &mut saved)?;
                }
            }
            missing = later;
        }
        Ok(saved)
    }

    fn unread(&self, error: ReadError) -> Failure {
        (self.explain)(self.path, error)
    }

    /// Fails unless the failure is about this entry alone, and such entries are skipped.
    fn skip(&self, path: &Path, failure: Failure, saved: &mut Saved) -> Outcome {
        let is_about_content = |error: &Error| {
            matches!(error.code, Code::NotFound | Code::Rejected) || error.message.contains(OUT_OF_REACH)
        };
        match failure {
            Failure::Api(error) if self.after_failure == AfterFailure::Skip && is_about_content(&error) => {
                self.progress.warn(&format!("cannot save {}: {error}", path.display()));
                saved.skipped += 1;
                Ok(())
            }
            Failure::Local { message, .. } if self.after_failure == AfterFailure::Skip => {
                self.progress.warn(&format!("cannot save {}: {message}", path.display()));
                saved.refused += 1;
                Ok(())
            }
            other => Err(other),
        }
    }

    /// Fails if the name of an entry could lead out of its folder.
    fn checked_name<'n>(&self, folder: &Path, name: &'n [u8]) -> Outcome<&'n OsStr> {
        entry_name(name).filter(|name| folder.join(name) != self.parts.folder()).ok_or_else(|| {
            let name = String::from_utf8_lossy(name);
            let why = format!("the name {name:?} cannot be used for a file; `ctl export` saves the content as it is");
            Failure::local(format!("saving {}", folder.display()), why)
        })
    }

    async fn save_entity(&self, place: Place, cid: &Cid, entity: Entity, saved: &mut Saved) -> Outcome {
        match entity.kind {
            EntityKind::File(node) => match self.save_file(&place, cid, &node, entity.attributes, saved).await {
                Ok(()) => Ok(()),
                Err(WriteError::Content(error)) => Err(self.unread(error)),
                Err(WriteError::Disk(error)) => Err(failed(&place.path, error)),
            },
            EntityKind::Directory(_) | EntityKind::Shard(_) => {
                create_folder(&place, self.conflict).map_err(|error| failed(&place.path, error))?;
                saved.folders.push((place.path, *cid));
                Ok(())
            }
            EntityKind::Symlink { target } => {
                let target = OsStr::from_bytes(&target).into();
                saved.links.push(Symlink { place, cid: *cid, target, attributes: entity.attributes });
                Ok(())
            }
            EntityKind::Other(_) => {
                let why = "this is neither a file nor a folder; use `ctl export` to save it";
                Err(Failure::local(format!("saving {}", place.path.display()), why))
            }
        }
    }

    async fn save_file(
        &self,
        place: &Place,
        cid: &Cid,
        node: &FileNode,
        attributes: Attributes,
        saved: &mut Saved,
    ) -> Result<(), WriteError> {
        let size = node.size_bytes();
        if let Some(earlier) = place.earlier()? {
            if earlier.is_file()
                && earlier.len() == size
                && let Ok(file) = File::open(&place.path)
                && verified_bytes(&self.blocks, node, &file).await? == size
            {
                self.update_attributes(&place.path, attributes);
                saved.unchanged(size);
                self.progress.advance(size);
                return Ok(());
            }
            self.conflict.check(place, OTHER_CONTENT)?;
        }

        // The file stays open, and thus locked, until it is in its place.
        let (part, mut file) = self.parts.open(&place.path, cid)?;
        let written = self.write(&mut file, node).await;
        if let Err(WriteError::Disk(error)) = &written
            && self.after_failure == AfterFailure::Skip
        {
            self.parts.give_up(&part, error);
        }
        written?;
        self.install(&part, place, attributes)?;
        saved.files += 1;
        saved.bytes += size;
        Ok(())
    }

    /// Writes a file, or completes it after an interrupted download.
    async fn write(&self, file: &mut File, node: &FileNode) -> Result<(), WriteError> {
        let start = verified_bytes(&self.blocks, node, file).await?;
        file.set_len(start)?;
        self.parts.check_space(node.size_bytes().saturating_sub(start))?;
        self.progress.advance(start);
        let mut content = std::pin::pin!(read_file(self.blocks.clone(), node, start..node.size_bytes()));
        while let Some(data) = content.try_next().await? {
            file.write_all(&data)?;
            self.progress.advance(data.len() as u64);
        }
        Ok(())
    }

    fn save_link(&self, link: &Symlink) -> io::Result<()> {
        let Symlink { place, cid, target, attributes } = link;
        let folder = place.path.parent().and_then(|folder| folder.strip_prefix(&self.top).ok());
        let is_inside = folder.is_some_and(|folder| stays_inside(folder.components().count(), target));
        if self.links == Links::Inside && !is_inside {
            self.progress.warn(&format!(
                "skipped the link {}: it leads out of the folder, to {target:?}; --all-links creates it",
                place.path.display()
            ));
            return Ok(());
        }
        if place.earlier()?.is_some() {
            if std::fs::read_link(&place.path).is_ok_and(|existing| existing == *target) {
                self.update_attributes(&place.path, *attributes);
                return Ok(());
            }
            self.conflict.check(place, OTHER_CONTENT)?;
        }
        // What the link replaces stays if the file system has no links.
        let part = self.parts.link(&place.path, cid, target)?;
        self.install(&part, place, *attributes)
    }

    fn install(&self, part: &Path, place: &Place, attributes: Attributes) -> io::Result<()> {
        if let Err(error) = restore(part, attributes) {
            self.warn_of_attributes(&place.path, &error);
        }
        install(part, place, self.progress).inspect_err(|error| self.parts.give_up(part, error))
    }

    /// For an entry whose content is unchanged.
    fn update_attributes(&self, path: &Path, attributes: Attributes) {
        if self.conflict == Conflict::Replace {
            self.set_attributes(path, attributes);
        }
    }

    fn set_attributes(&self, path: &Path, attributes: Attributes) {
        if let Err(error) = restore(path, attributes) {
            self.warn_of_attributes(path, &error);
        }
    }

    fn warn_of_attributes(&self, path: &Path, error: &io::Error) {
        self.attributes_warning.call_once(|| {
            let path = path.display();
            self.progress
                .warn(&format!("cannot set the permissions or the time of {path}, and maybe of others: {error}"));
        });
    }
}

fn decode(block: &Verified) -> Result<Entity, ReadError> {
    Ok(Entity::decode(block.cid(), block.data())?)
}

/// Returns the size of the file if its content matches this block. The block then need not be fetched.
fn saved_leaf(place: &Place, cid: &Cid) -> Option<u64> {
    let found = place.earlier().ok()??;
    if !found.is_file() || found.len() > MAX_BLOCK_BYTES as u64 {
        return None;
    }
    let data = std::fs::read(&place.path).ok()?.into();
    is_leaf_with(cid, &data).then_some(found.len())
}

/// Returns how many of the next entries to request together, at least one. `dag_bytes` are the sizes that the folder
/// lists for its entries. They may be wrong.
fn requested_together(dag_bytes: impl Iterator<Item = u64>) -> usize {
    let first_blocks = dag_bytes.map(|bytes| if bytes > MAX_BLOCK_BYTES as u64 { INNER_NODE_BYTES } else { bytes });
    let sums = first_blocks.scan(0, |sum, bytes| {
        *sum += bytes;
        Some(*sum)
    });
    sums.take_while(|sum| *sum <= REQUEST_BYTES).count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_files_are_requested_together_and_large_ones_by_their_first_block() {
        assert_eq!(requested_together([300_000; 32].into_iter()), 3);
        assert_eq!(requested_together([1000; 32].into_iter()), 32);
        assert_eq!(requested_together([u64::MAX; 32].into_iter()), 32);
        assert_eq!(requested_together([2_000_000, 1].into_iter()), 1);
    }
}
