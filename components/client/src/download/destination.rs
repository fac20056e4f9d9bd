//! Decides where a download is saved.

use std::path::PathBuf;

use ipfs_unixfs::content::{BlockSource, ReadError};
use ipfs_unixfs::{Entity, EntityKind};
use pinfold_base::Cid;

use super::blocks::{ClusterBlocks, explain, resolve};
use super::names::entry_name;
use super::path::ContentPath;
use super::save::parts_folder;
use super::save::{Conflict, Links, Saved, Saver, Unreadable};
use crate::connection::Client;
use crate::failure::{Failure, Outcome};
use crate::progress::Progress;

impl Client {
    /// Saves a folder as `folder`, or a file in it, and verifies every block. Repeating the call continues an interrupted
    /// download. Fails at a file that exists with other content; [`Download`] has more choices.
    pub async fn download(&self, path: &ContentPath, folder: impl Into<PathBuf>) -> Outcome<Saved> {
        let blocks = ClusterBlocks::new(self);
        let (resolved, entity) = resolve(&blocks, path).await?;
        let download = Download {
            blocks,
            path,
            name: None,
            output: Some(folder.into()),
            conflict: Conflict::Refuse,
            links: Links::Inside,
            unreadable: Unreadable::Stop,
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

/// Saves a file or a folder from any source of blocks.
pub struct Download<'a, S> {
    pub blocks: S,
    pub path: &'a ContentPath,
    /// What the content is saved as, if not as the last part of its path.
    pub name: Option<String>,
    /// A file is saved in this folder, and a folder as this folder. The default is the name, in the working directory.
    pub output: Option<PathBuf>,
    pub conflict: Conflict,
    pub links: Links,
    pub unreadable: Unreadable,
    /// Turns an error of `blocks` into one for people.
    pub explain: fn(&ContentPath, ReadError) -> Failure,
}

impl<S: BlockSource> Download<'_, S> {
    /// `entity` is the content of `cid`. Returns where it has been saved.
    pub async fn run(self, cid: Cid, entity: Entity, progress: &dyn Progress) -> Outcome<(PathBuf, Saved)> {
        let Download { blocks, path, name, output, conflict, links, unreadable, explain } = self;
        let name = name.map_or_else(|| file_name(path, &cid), Ok)?;
        let is_folder = match &entity.kind {
            EntityKind::Directory(_) | EntityKind::Shard(_) => true,
            EntityKind::File(_) | EntityKind::Symlink { .. } | EntityKind::Other(_) => false,
        };
        let top = output.unwrap_or_else(|| if is_folder { PathBuf::from(&name) } else { PathBuf::new() });
        let is_top_new = !top.exists();
        std::fs::create_dir_all(&top)
            .map_err(|error| Failure::local(format!("creating the folder {}", top.display()), error))?;
        let parts = parts_folder(&blocks, cid, (!is_folder).then_some(&name)).await;
        let saver =
            Saver { blocks, path, top: top.clone(), parts, conflict, links, unreadable, explain, is_top_new, progress };
        if is_folder {
            Ok((top, saver.save_folder(cid).await?))
        } else {
            Ok((top.join(&name), saver.save_file_as(&name, &cid, entity).await?))
        }
    }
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
