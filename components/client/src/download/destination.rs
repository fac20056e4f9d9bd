//! Decides where a download is saved.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Once;

use ipfs_unixfs::content::{BlockSource, ReadError};
use ipfs_unixfs::{Entity, EntityKind};
use pinfold_base::Cid;

use super::attributes::OpenFolders;
use super::blocks::{ClusterBlocks, explain, resolve};
use super::disk::{Conflict, create_folder, failed};
use super::names::entry_name;
use super::parts::Parts;
use super::path::ContentPath;
use super::places::{Merged, Place};
use super::save::{AfterFailure, Links, Saved, Saver};
use crate::connection::Client;
use crate::failure::{Failure, Outcome};
use crate::progress::Progress;

impl Client {
    /// Saves a folder as `folder`, or a file in it, and verifies every block. Repeating the call continues an interrupted
    /// download. Fails at the first entry that cannot be saved, such as a file that exists with other content.
    pub async fn download(&self, path: &ContentPath, folder: impl Into<PathBuf>) -> Outcome<Saved> {
        let blocks = ClusterBlocks::new(self);
        let (resolved, entity) = resolve(&blocks, path).await?;
        let download = Download {
            blocks,
            path,
            name: None,
            output: Output::Folder(folder.into()),
            merged: None,
            conflict: Conflict::Refuse,
            links: Links::Inside,
            after_failure: AfterFailure::Stop,
            explain,
        };
        Ok(download.run(resolved.cid, entity, &()).await?.1)
    }
}

/// The name under which the content at a path is saved. `cid` is what the path leads to.
pub fn file_name(path: &ContentPath, cid: &Cid) -> Outcome<String> {
    let name = path.segments.last().cloned().unwrap_or_else(|| cid.to_string());
    if entry_name(name.as_bytes()).is_none() {
        return Err(Failure::local("reading the path", format!("{name:?} cannot be the name of a file")));
    }
    Ok(name)
}

/// The folder that the user has chosen. It may be a symlink.
pub enum Output {
    /// A folder is saved as this folder, and a file in it.
    Folder(PathBuf),
    /// Both are saved in this folder.
    Inside(PathBuf),
}

/// Saves a file or a folder from any source of blocks.
pub struct Download<'a, S> {
    pub blocks: S,
    pub path: &'a ContentPath,
    /// What the content is saved as, if not as the last part of its path.
    pub name: Option<String>,
    pub output: Output,
    /// Set if other downloads of the same command go into the same folder.
    pub merged: Option<&'a Merged>,
    pub conflict: Conflict,
    pub links: Links,
    pub after_failure: AfterFailure,
    /// Turns an error of `blocks` into one for people.
    pub explain: fn(&ContentPath, ReadError) -> Failure,
}

impl<S: BlockSource> Download<'_, S> {
    /// `entity` is the content of `cid`. Returns where it has been saved.
    pub async fn run(self, cid: Cid, entity: Entity, progress: &dyn Progress) -> Outcome<(PathBuf, Saved)> {
        let Download { blocks, path, name, output, merged, conflict, links, after_failure, explain } = self;
        let name = name.map_or_else(|| file_name(path, &cid), Ok)?;
        let is_folder = match &entity.kind {
            EntityKind::Directory(_) | EntityKind::Shard(_) => true,
            EntityKind::File(_) | EntityKind::Symlink { .. } | EntityKind::Other(_) => false,
        };
        // A later version would be saved through such a link.
        if let (EntityKind::Symlink { target }, Output::Inside(parent), Links::Inside) = (&entity.kind, &output, links)
            && parent.join(OsStr::from_bytes(target)).is_dir()
        {
            let why = "this is a link to one of your folders, and could expose your files; --all-links creates it";
            return Err(Failure::local(format!("saving {}", parent.join(&name).display()), why));
        }
        let (top, is_top_new) = match output {
            Output::Inside(parent) if is_folder => {
                create_chosen_folder(&parent)?;
                let place = Place::alone(parent.join(&name));
                // This follows a link, with which the user may keep the folder on another disk.
                let was_folder = place.path.is_dir();
                if !was_folder {
                    create_folder(&place, conflict).map_err(|error| failed(&place.path, error))?;
                }
                (place.path, !was_folder)
            }
            Output::Inside(folder) | Output::Folder(folder) => {
                let is_new = !folder.exists();
                create_chosen_folder(&folder)?;
                (folder, is_new)
            }
        };
        let saver = Saver {
            blocks,
            path,
            top: top.clone(),
            parts: Parts::new(&top, cid),
            merged: merged.map(|merged| (merged, cid)),
            conflict,
            links,
            after_failure: if is_folder { after_failure } else { AfterFailure::Stop },
            explain,
            is_top_new,
            progress,
            open_folders: OpenFolders::default(),
            attributes_warning: Once::new(),
        };
        if is_folder {
            Ok((top, saver.save_folder(cid).await?))
        } else {
            Ok((top.join(&name), saver.save_file_as(&name, &cid, entity).await?))
        }
    }
}

fn create_chosen_folder(folder: &Path) -> Outcome {
    std::fs::create_dir_all(folder)
        .map_err(|error| Failure::local(format!("creating the folder {}", folder.display()), error))
}

/// About how many bytes a download will save. The size of a large folder is not known before all of it has been read.
pub fn expected_bytes(entity: &Entity) -> Option<u64> {
    match &entity.kind {
        EntityKind::Shard(_) => None,
        EntityKind::Directory(entries) => {
            Some(entries.iter().fold(0, |sum: u64, entry| sum.saturating_add(entry.dag_bytes)))
        }
        EntityKind::File(node) => Some(node.size_bytes()),
        EntityKind::Symlink { .. } | EntityKind::Other(_) => Some(0),
    }
}
