//! Saves files and folders. A file is first written to the folder [`PARTS`], and moved to its final place when it is
//! complete and verified.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::resolve;
use ipfs_unixfs::content::{BlockSource, ReadError, list, load, read_file};
use ipfs_unixfs::{Attributes, Child, Entity, EntityKind, FileNode, Link, MAX_BLOCK_BYTES, Shard, Verified, codec};
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_base::{Cid, Code as ErrorCode, Error};
use pinfold_proto::phrases::OUT_OF_REACH;
use tokio::sync::Semaphore;

use super::attributes::restore;
use super::names::{entry_name, stays_inside};
use super::path::ContentPath;
use super::verify::{is_leaf_with, verified_bytes};
use crate::failure::{Failure, Outcome};
use crate::progress::Progress;

/// Folder for incomplete files, inside the destination folder. It is removed when it is empty. See [`parts_folder`].
const PARTS: &str = ".ctl-get";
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

/// What to do if a file already exists and has other content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    Refuse,
    Replace,
}

/// Which symlinks are created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Links {
    Inside,
    All,
}

/// What to do with an entry of a folder whose blocks are missing or damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreadable {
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
    /// The name of the folder for incomplete files.
    pub parts: String,
    pub conflict: Conflict,
    pub links: Links,
    pub unreadable: Unreadable,
    pub explain: fn(&ContentPath, ReadError) -> Failure,
    /// Whether this download has created the destination folder. Otherwise, the folder keeps its attributes.
    pub is_top_new: bool,
    pub progress: &'a dyn Progress,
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
    /// Folders whose entries are not saved yet.
    folders: Vec<(PathBuf, Cid)>,
    /// Symlinks with their targets. They are created at the end, so that nothing is written through them.
    links: Vec<Symlink>,
    /// Folders with attributes, parents first. They get them at the end, because saving an entry needs the permission
    /// to write, and changes the time.
    attributes: Vec<(PathBuf, Attributes)>,
}

/// Limits the parallel work of all folders together.
struct Turns {
    groups: Semaphore,
    large_files: Semaphore,
}

#[derive(Debug)]
struct Symlink {
    path: PathBuf,
    target: PathBuf,
    attributes: Attributes,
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
        self.folders.extend(other.folders);
        self.links.extend(other.links);
        self.attributes.extend(other.attributes);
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
        self.save_entity(self.entry(&self.top, name.as_bytes())?, cid, entity, &mut saved).await?;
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
        if attributes != Attributes::default() && (self.is_top_new || folder != self.top) {
            saved.attributes.push((folder.clone(), attributes));
        }
        let kind = match kind {
            EntityKind::Shard(shard) if self.unreadable == Unreadable::Skip => {
                EntityKind::Directory(self.readable_entries(shard, &folder, &mut saved).await?)
            }
            other => other,
        };

        let groups = list(self.blocks.clone(), kind).ready_chunks(GROUP_ENTRIES);
        let saving = groups.map(|entries| self.save_group(&folder, entries, turns)).buffer_unordered(PARALLEL_GROUPS);
        let mut saving = std::pin::pin!(saving);
        while let Some(group) = saving.try_next().await? {
            saved.add(group);
        }
        Ok(saved)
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
        for Symlink { path, target, attributes } in std::mem::take(&mut saved.links) {
            self.save_link(&path, &target, attributes)?;
        }
        // Ignore errors: the folder may not exist, or still contain files of another incomplete download.
        let _ = std::fs::remove_dir(self.top.join(&self.parts));
        for (folder, attributes) in saved.attributes.drain(..).rev() {
            restore(&folder, attributes).map_err(|error| failed(&folder, error))?;
        }
        Ok(saved)
    }

    async fn save_group(&self, folder: &Path, entries: Vec<Result<Link, ReadError>>, turns: &Turns) -> Outcome<Saved> {
        let _turn = turns.groups.acquire().await;
        let mut saved = Saved::default();
        let mut missing = Vec::new();
        for entry in entries {
            let entry = entry.map_err(|error| self.unread(error))?;
            let path = self.entry(folder, &entry.name)?;
            match saved_leaf(&path, &entry.cid) {
                Some(bytes) => {
                    saved.unchanged(bytes);
                    self.progress.advance(bytes);
                }
                None => missing.push((path, entry)),
            }
        }
        let mut missing = missing.as_slice();
        while !missing.is_empty() {
            let together = requested_together(missing.iter().map(|(_, entry)| entry.dag_bytes));
            let cids = missing[..together].iter().map(|(_, entry)| entry.cid).collect();
            let found = match self.blocks.blocks(cids).await {
                Ok(found) => found,
                Err(error) => {
                    self.skip(&missing[0].0, self.unread(error.into()), &mut saved)?;
                    missing = &missing[1..];
                    continue;
                }
            };
            let (now, later) = missing.split_at(found.len());
            for ((path, entry), block) in now.iter().zip(&found) {
                let is_large = entry.dag_bytes > MAX_BLOCK_BYTES as u64;
                let _turn = if is_large { Some(turns.large_files.acquire().await) } else { None };
                let result = match decode(block) {
                    Ok(entity) => self.save_entity(path.clone(), &entry.cid, entity, &mut saved).await,
                    Err(error) => Err(self.unread(error)),
                };
                if let Err(failure) = result {
                    self.skip(path, failure, &mut saved)?;
                }
            }
            missing = later;
        }
        Ok(saved)
    }

    fn unread(&self, error: ReadError) -> Failure {
        (self.explain)(self.path, error)
    }

    /// Fails unless the failure is about the content of this entry, and such entries are skipped.
    fn skip(&self, path: &Path, failure: Failure, saved: &mut Saved) -> Outcome {
        let is_about_content = |error: &Error| {
            matches!(error.code, ErrorCode::NotFound | ErrorCode::Rejected) || error.message.contains(OUT_OF_REACH)
        };
        match failure {
            Failure::Api(error) if self.unreadable == Unreadable::Skip && is_about_content(&error) => {
                self.progress.warn(&format!("cannot save {}: {error}", path.display()));
                saved.skipped += 1;
                Ok(())
            }
            other => Err(other),
        }
    }

    /// Returns the path of an entry. Fails if its name could lead out of the folder.
    fn entry(&self, folder: &Path, name: &[u8]) -> Outcome<PathBuf> {
        let path = entry_name(name).map(|name| folder.join(name));
        path.filter(|path| *path != self.top.join(&self.parts)).ok_or_else(|| {
            let name = String::from_utf8_lossy(name);
            let why = format!("the name {name:?} cannot be used for a file; `ctl export` saves the content as it is");
            Failure::local(format!("saving {}", folder.display()), why)
        })
    }

    async fn save_entity(&self, path: PathBuf, cid: &Cid, entity: Entity, saved: &mut Saved) -> Outcome {
        match entity.kind {
            EntityKind::File(node) => self.save_file(&path, cid, &node, entity.attributes, saved).await,
            EntityKind::Directory(_) | EntityKind::Shard(_) => {
                create_folder(&path).map_err(|error| failed(&path, error))?;
                saved.folders.push((path, *cid));
                Ok(())
            }
            EntityKind::Symlink { target } => {
                let target = OsStr::from_bytes(&target).into();
                saved.links.push(Symlink { path, target, attributes: entity.attributes });
                Ok(())
            }
            EntityKind::Other(_) => {
                let why = "this is neither a file nor a folder; use `ctl export` to save it";
                Err(Failure::local(format!("saving {}", path.display()), why))
            }
        }
    }

    async fn save_file(
        &self,
        path: &Path,
        cid: &Cid,
        node: &FileNode,
        attributes: Attributes,
        saved: &mut Saved,
    ) -> Outcome {
        let size = node.size_bytes();
        match std::fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(path, error)),
            Ok(found) => {
                if found.is_file() && found.len() == size && self.verified(path, node).await? == size {
                    saved.unchanged(size);
                    self.progress.advance(size);
                    return Ok(());
                }
                self.check_conflict(path)?;
            }
        }
        let part = self.part(path, cid).map_err(|error| failed(path, error))?;
        self.write(&part, node).await?;
        restore(&part, attributes).map_err(|error| failed(path, error))?;
        std::fs::rename(&part, path).map_err(|error| failed(path, error))?;
        saved.files += 1;
        saved.bytes += size;
        Ok(())
    }

    async fn verified(&self, path: &Path, node: &FileNode) -> Outcome<u64> {
        let file = File::open(path).map_err(|error| failed(path, error))?;
        verified_bytes(&self.blocks, node, &file).await.map_err(|error| self.unread(error))
    }

    /// Writes a file, or completes it after an interrupted download.
    async fn write(&self, part: &Path, node: &FileNode) -> Outcome {
        let unwritable = |error: io::Error| failed(part, error);
        let open = OpenOptions::new().read(true).append(true).create(true).open(part);
        let mut file = open.map_err(unwritable)?;
        let start = self.verified(part, node).await?;
        file.set_len(start).map_err(unwritable)?;
        self.progress.advance(start);
        let mut content = std::pin::pin!(read_file(self.blocks.clone(), node, start..node.size_bytes()));
        while let Some(data) = content.try_next().await.map_err(|error| self.unread(error))? {
            file.write_all(&data).map_err(unwritable)?;
            self.progress.advance(data.len() as u64);
        }
        Ok(())
    }

    /// Returns the path at which a file is stored until it is complete. The same download always uses the same path, so
    /// it can continue after an interruption.
    fn part(&self, path: &Path, cid: &Cid) -> io::Result<PathBuf> {
        let parts = self.top.join(&self.parts);
        create_folder(&parts)?;
        let identity = [path.strip_prefix(&self.top).unwrap_or(path).as_os_str().as_bytes(), &cid.to_bytes()].concat();
        Ok(parts.join(Cid::new_v1(codec::RAW, Code::Sha2_256.digest(&identity)).to_string()))
    }

    fn save_link(&self, path: &Path, target: &Path, attributes: Attributes) -> Outcome {
        let folder = path.parent().and_then(|folder| folder.strip_prefix(&self.top).ok());
        let is_inside = folder.is_some_and(|folder| stays_inside(folder.components().count(), target));
        if self.links == Links::Inside && !is_inside {
            self.progress.warn(&format!(
                "skipped the link {}: it leads out of the folder, to {target:?}; --all-links creates it",
                path.display()
            ));
            return Ok(());
        }
        match std::fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(path, error)),
            Ok(_) if std::fs::read_link(path).is_ok_and(|existing| existing == target) => return Ok(()),
            Ok(_) => {
                self.check_conflict(path)?;
                std::fs::remove_file(path).map_err(|error| failed(path, error))?;
            }
        }
        std::os::unix::fs::symlink(target, path).map_err(|error| failed(path, error))?;
        restore(path, attributes).map_err(|error| failed(path, error))
    }

    fn check_conflict(&self, path: &Path) -> Outcome {
        match self.conflict {
            Conflict::Replace => Ok(()),
            Conflict::Refuse => Err(Failure::local(
                format!("saving {}", path.display()),
                "the file exists and has other content; use --force to replace it, or save into another folder",
            )),
        }
    }
}

/// Returns a name for the folder of incomplete files that the content `root` does not have. No content contains its own
/// CID. `file_name` is `None` for a folder.
pub async fn parts_folder(blocks: &impl BlockSource, root: Cid, file_name: Option<&str>) -> String {
    let is_taken = match file_name {
        Some(name) => name == PARTS,
        None => resolve(blocks, root, &[PARTS]).await.is_ok(),
    };
    if is_taken { format!("{PARTS}-{root}") } else { PARTS.to_owned() }
}

fn failed(path: &Path, error: io::Error) -> Failure {
    Failure::local(format!("saving {}", path.display()), error)
}

fn decode(block: &Verified) -> Result<Entity, ReadError> {
    Ok(Entity::decode(block.cid(), block.data())?)
}

/// Returns the size of the file if its content matches this block. The block then need not be fetched.
fn saved_leaf(path: &Path, cid: &Cid) -> Option<u64> {
    let found = std::fs::symlink_metadata(path).ok()?;
    if !found.is_file() || found.len() > MAX_BLOCK_BYTES as u64 {
        return None;
    }
    let data = std::fs::read(path).ok()?.into();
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

/// Creates a folder unless it exists. Refuses symlinks, which could lead anywhere.
fn create_folder(path: &Path) -> io::Result<()> {
    match std::fs::create_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => match std::fs::symlink_metadata(path)?.is_dir() {
            true => Ok(()),
            false => {
                Err(io::Error::other("this path exists and is not a folder; remove it, or save into another folder"))
            }
        },
        created => created,
    }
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

    #[test]
    fn a_symlink_is_not_taken_for_a_folder() {
        let outer = tempfile::tempdir().unwrap();
        let (folder, link) = (outer.path().join("folder"), outer.path().join("link"));
        create_folder(&folder).unwrap();
        create_folder(&folder).unwrap();
        std::os::unix::fs::symlink(&folder, &link).unwrap();
        assert!(create_folder(&link).is_err());
    }
}
