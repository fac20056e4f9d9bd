//! Changes some entries of a tree of folders. Only the folder blocks on the changed paths are read and written, and the
//! result has the CID that an upload of the same tree would have. A folder keeps its attributes.

mod error;
mod folders;
mod rewrite;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pinfold_base::Cid;
use pinfold_base::ids::MAX_PATH_BYTES;

pub use self::error::{EditError, path_text};
use self::folders::Folders;
use self::rewrite::Updates;
use crate::content::{BlockSource, MAX_SEGMENTS};
use crate::{Attributes, Block, CidFormat, DirectoryEntries};

/// Maximum number of changes in one edit.
pub const MAX_CHANGES: usize = 1000;
/// Maximum number of entries that one change may merge into existing folders.
pub const MAX_MERGED_ENTRIES: usize = 100_000;
pub const MAX_NAME_BYTES: usize = 255;

type Result<T> = std::result::Result<T, EditError>;

/// The names from the top of the tree to an entry.
pub type Path = Vec<Bytes>;

/// What an entry links to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    pub cid: Cid,
    /// See [`crate::Link::dag_bytes`].
    pub dag_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Put {
        target: Target,
        to: Destination,
    },
    Copy {
        from: Path,
        to: Destination,
    },
    Move {
        from: Path,
        to: Destination,
    },
    /// With [`IfExists::Merge`], an existing folder stays as it is.
    MakeFolder {
        attributes: Attributes,
        to: Destination,
    },
    Remove {
        path: Path,
        is_recursive: bool,
        may_be_missing: bool,
    },
    /// A condition: the path has this CID, or does not exist.
    Expect {
        path: Path,
        cid: Option<Cid>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    pub path: Path,
    pub if_exists: IfExists,
    pub makes_parents: bool,
    /// If `path` is a folder, the entry goes into it under this name.
    pub name_within: Option<Bytes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfExists {
    Fail,
    /// A file replaces a file, and the entries of a folder join those of a folder. Neither replaces the other.
    Merge,
    Replace,
}

/// What an edit has done to the entries that were there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    KeepsAll,
    /// It has removed or overwritten some.
    Destroys,
}

pub struct Edited {
    pub root: Target,
    /// The folder blocks that have been written.
    pub blocks: Vec<Block>,
}

/// Applies edits one after the other, and writes each changed folder once.
pub struct Editor<S> {
    folders: Folders<S>,
    root: Target,
    /// The folders with updates that are not written yet, and all folders above them.
    open: BTreeMap<Path, Arc<OpenFolder>>,
}

#[derive(Clone)]
struct OpenFolder {
    stored: Target,
    updates: Updates,
}

impl Change {
    fn paths(&self) -> Vec<&Path> {
        match self {
            Change::Put { to, .. } | Change::MakeFolder { to, .. } => vec![&to.path],
            Change::Copy { from, to } | Change::Move { from, to } => vec![from, &to.path],
            Change::Remove { path, .. } | Change::Expect { path, .. } => vec![path],
        }
    }
}

/// Fails if an edit is wrong for every tree.
pub fn check(changes: &[Change]) -> Result<()> {
    if changes.len() > MAX_CHANGES {
        return Err(EditError::Invalid(format!(
            "{} changes in one edit, at most {MAX_CHANGES} allowed",
            changes.len()
        )));
    }
    changes.iter().flat_map(Change::paths).try_for_each(|path| check_path(path))
}

pub fn check_path(path: &[Bytes]) -> Result<()> {
    let invalid = |why: String| Err(EditError::Invalid(format!("the path {:?} {why}", path_text(path))));
    if path.len() > MAX_SEGMENTS || path.iter().map(|name| name.len() + 1).sum::<usize>() > MAX_PATH_BYTES {
        return invalid(format!("has more than {MAX_SEGMENTS} parts, or more than {MAX_PATH_BYTES} bytes"));
    }
    for name in path {
        match name.as_ref() {
            b"" => return invalid("has an empty part".to_owned()),
            b"." | b".." => return invalid("has the part . or ..".to_owned()),
            name if name.len() > MAX_NAME_BYTES => {
                return invalid(format!("has a part of {} bytes, at most {MAX_NAME_BYTES} allowed", name.len()));
            }
            name if name.contains(&b'/') || name.contains(&0) => {
                return invalid("has a part with a slash or a NUL character".to_owned());
            }
            _ => {}
        }
    }
    Ok(())
}

impl<S: BlockSource> Editor<S> {
    /// `format` applies to the folder blocks that are written. Without a `root`, the tree begins as an empty folder.
    pub async fn new(source: S, format: CidFormat, root: Option<Cid>) -> Result<Editor<S>> {
        let mut folders = Folders::new(source, format);
        let root = match root {
            Some(cid) => folders.top(cid).await?,
            None => folders.write(DirectoryEntries::default(), Attributes::default())?,
        };
        Ok(Editor { folders, root, open: BTreeMap::new() })
    }

    /// Applies all changes, or none.
    pub async fn apply(&mut self, changes: &[Change]) -> Result<Effect> {
        check(changes)?;
        let before = (self.root, self.open.clone());
        let mut effect = Effect::KeepsAll;
        for change in changes {
            match self.change(change).await {
                Ok(own) => effect = effect.max(own),
                Err(error) => {
                    (self.root, self.open) = before;
                    return Err(error);
                }
            }
        }
        Ok(effect)
    }

    pub async fn finish(mut self) -> Result<Edited> {
        self.close(&[]).await?;

        Ok(Edited { root: self.root, blocks: self.folders.into_blocks(&self.root.cid)? })
    }

    async fn change(&mut self, change: &Change) -> Result<Effect> {
        match change {
            Change::Put { target, to } => {
                let to = self.resolved(to).await?;
                self.put(*target, &to).await
            }
            Change::Copy { from, to } => {
                let target = self.written(from).await?.ok_or_else(|| EditError::Missing(from.clone()))?;
                let to = self.resolved(to).await?;
                self.put(target, &to).await
            }
            Change::Move { from, to } => {
                let to = self.resolved(to).await?;
                self.move_entry(from, &to).await
            }
            Change::MakeFolder { attributes, to } => {
                let empty = self.folders.write(DirectoryEntries::default(), *attributes)?;
                self.put(empty, to).await
            }
            Change::Remove { path, is_recursive, may_be_missing } => match self.find(path).await? {
                None if *may_be_missing => Ok(Effect::KeepsAll),
                None => Err(EditError::Missing(path.clone())),
                Some(found) if !is_recursive && self.folders.is_folder(&found.cid).await? => {
                    Err(EditError::IsFolder(path.clone()))
                }
                Some(_) => self.set(path, None).await.map(|()| Effect::Destroys),
            },
            Change::Expect { path, cid } => {
                if self.written(path).await?.map(|found| found.cid) != *cid {
                    return Err(EditError::Changed(path.clone()));
                }
                Ok(Effect::KeepsAll)
            }
        }
    }

    /// The destination without `name_within`.
    async fn resolved(&mut self, to: &Destination) -> Result<Destination> {
        let mut to = to.clone();
        if let Some(name) = to.name_within.take()
            && let Some(existing) = self.find(&to.path).await?
            && self.folders.is_folder(&existing.cid).await?
        {
            to.path.push(name);
            check_path(&to.path)?;
        }
        Ok(to)
    }

    async fn move_entry(&mut self, from: &Path, to: &Destination) -> Result<Effect> {
        let target = self.written(from).await?.ok_or_else(|| EditError::Missing(from.clone()))?;
        if to.path.starts_with(from) {
            return Err(EditError::Invalid(format!("{:?} cannot be moved into itself", path_text(from))));
        }
        self.set(from, None).await?;
        self.put(target, to).await
    }

    async fn put(&mut self, target: Target, to: &Destination) -> Result<Effect> {
        let Some(existing) = self.find(&to.path).await? else {
            self.check_parents(to).await?;
            return self.set(&to.path, Some(target)).await.map(|()| Effect::KeepsAll);
        };
        match to.if_exists {
            IfExists::Fail => Err(EditError::Exists(to.path.clone())),
            IfExists::Merge => self.merge(target, to.path.clone()).await,
            IfExists::Replace if existing.cid == target.cid && !self.open.contains_key(&to.path) => {
                Ok(Effect::KeepsAll)
            }
            IfExists::Replace => self.set(&to.path, Some(target)).await.map(|()| Effect::Destroys),
        }
    }

    /// Makes sure that the folders above a new entry exist.
    async fn check_parents(&mut self, to: &Destination) -> Result<()> {
        let found = self.walk(&to.path).await?;
        let deepest = &to.path[..found.len() - 1];
        if !self.folders.is_folder(&found[deepest.len()].cid).await? {
            return Err(EditError::NotFolder(deepest.to_vec()));
        }
        for depth in found.len()..to.path.len() {
            if !to.makes_parents {
                return Err(EditError::NoParent(to.path[..depth].to_vec()));
            }
            let empty = self.folders.write(DirectoryEntries::default(), Attributes::default())?;
            self.set(&to.path[..depth], Some(empty)).await?;
        }
        Ok(())
    }

    async fn merge(&mut self, source: Target, path: Path) -> Result<Effect> {
        let mut effect = Effect::KeepsAll;
        let mut room = MAX_MERGED_ENTRIES;
        let mut pending = vec![(path, source)];
        while let Some((path, source)) = pending.pop() {
            let Some(existing) = self.find(&path).await? else {
                self.set(&path, Some(source)).await?;
                continue;
            };
            if existing.cid == source.cid && !self.open.contains_key(&path) {
                continue;
            }
            match (self.folders.is_folder(&existing.cid).await?, self.folders.is_folder(&source.cid).await?) {
                (true, false) => return Err(EditError::IsFolder(path)),
                (false, true) => return Err(EditError::NotFolder(path)),
                (false, false) => {
                    self.set(&path, Some(source)).await?;
                    effect = Effect::Destroys;
                }
                (true, true) => {
                    let entries = self.folders.list(source.cid, |_, count| count <= room).await?;
                    let entries = entries.filter(|_| path.len() < MAX_SEGMENTS).ok_or_else(error::too_large)?;
                    room -= entries.len();
                    pending.extend(entries.into_iter().map(|(name, entry)| ([&path[..], &[name]].concat(), entry)));
                }
            }
        }
        Ok(effect)
    }

    /// The top, and each entry on a path as far as it exists. An open folder has the target from before its updates.
    async fn walk(&mut self, path: &[Bytes]) -> Result<Vec<Target>> {
        let mut found = vec![self.root];
        for (depth, name) in path.iter().enumerate() {
            let next = match self.open.get(&path[..depth]).and_then(|folder| folder.updates.get(name)) {
                Some(updated) => *updated,
                None => self.folders.find(found[depth].cid, name).await?,
            };
            let Some(next) = next else { break };
            found.push(next);
        }
        Ok(found)
    }

    async fn find(&mut self, path: &[Bytes]) -> Result<Option<Target>> {
        Ok(self.walk(path).await?.get(path.len()).copied())
    }

    /// Like [`Editor::find`], but the target includes all updates.
    async fn written(&mut self, path: &[Bytes]) -> Result<Option<Target>> {
        self.close(path).await?;
        self.find(path).await
    }

    /// Replaces or removes an entry of an existing folder.
    async fn set(&mut self, path: &[Bytes], target: Option<Target>) -> Result<()> {
        let Some((_, parent)) = path.split_last() else {
            return Err(EditError::Invalid("the top folder cannot be removed or replaced".to_owned()));
        };
        for (depth, stored) in self.walk(parent).await?.into_iter().enumerate() {
            if !self.open.contains_key(&parent[..depth]) {
                self.open.insert(parent[..depth].to_vec(), Arc::new(OpenFolder { stored, updates: Updates::new() }));
            }
        }
        self.forget_open(path);
        self.update(path, target);
        Ok(())
    }

    /// The folder of the entry must be open.
    fn update(&mut self, path: &[Bytes], target: Option<Target>) {
        match (path.split_last(), target) {
            (Some((name, parent)), _) => {
                if let Some(folder) = self.open.get_mut(parent) {
                    Arc::make_mut(folder).updates.insert(name.clone(), target);
                }
            }
            (None, Some(root)) => self.root = root,
            (None, None) => {}
        }
    }

    /// The paths of the open folders at and below a path, each before those below it.
    fn open_below(&self, path: &[Bytes]) -> Vec<Path> {
        let later = self.open.range(path.to_vec()..).map(|(open, _)| open);
        later.take_while(|open| open.starts_with(path)).cloned().collect()
    }

    /// Drops the updates at and below a path.
    fn forget_open(&mut self, path: &[Bytes]) {
        for open in self.open_below(path) {
            self.open.remove(&open);
        }
    }

    /// Writes the open folders at and below a path.
    async fn close(&mut self, path: &[Bytes]) -> Result<()> {
        for open in self.open_below(path).into_iter().rev() {
            let Some(folder) = self.open.remove(&open) else { continue };
            let target = rewrite::folder(&mut self.folders, folder.stored, &folder.updates).await?;
            self.update(&open, Some(target));
        }
        Ok(())
    }
}
