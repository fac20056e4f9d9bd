//! Reads the files of a name. A [`Folder`] is one state of it, so that the parts of a request agree with each other.

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::{Entry, EntryKind, ReadError, describe_with_attributes, list, load, resolve};
use ipfs_unixfs::{Attributes, Link};
use pinfold_common::ids::{cid_from_bytes, parse_cid};
use pinfold_common::memory::ReaderMemory;
use pinfold_common::model::names::current;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::types::Name;

use super::edits::RecentBlocks;
use super::{ClusterBlocks, Operations};
use crate::auth::User;

/// What a name without a version has.
const EMPTY_FOLDER: &str = "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn";
/// Number of entries that are described together.
const ENTRIES_AT_ONCE: usize = 256;

#[derive(Clone)]
pub struct Folder {
    pub name: Name,
    pub root: Cid,
    pub blocks: ClusterBlocks,
    recent: RecentBlocks,
}

/// A file, a folder or a symlink.
#[derive(Clone, Debug)]
pub struct Found {
    pub cid: Cid,
    pub kind: EntryKind,
    pub attributes: Attributes,
}

impl Found {
    fn new((Entry { cid, kind }, attributes): (Entry, Attributes)) -> Found {
        Found { cid, kind, attributes }
    }

    pub fn is_folder(&self) -> bool {
        self.kind == EntryKind::Folder
    }

    /// 0 for a folder.
    pub fn size_bytes(&self) -> u64 {
        match &self.kind {
            EntryKind::File { bytes } => *bytes,
            EntryKind::Symlink { target } => target.len() as u64,
            EntryKind::Folder | EntryKind::Other => 0,
        }
    }
}

impl Operations {
    /// The current state of a name, with the edits through all peers.
    pub async fn folder(&self, user: &User, label: &str) -> Result<Folder> {
        self.folder_of(user, self.name(user, label).await?)
    }

    pub fn folder_of(&self, user: &User, name: Name) -> Result<Folder> {
        let root = match current(&name) {
            [] => parse_cid(EMPTY_FOLDER)?,
            cid => cid_from_bytes(cid)?,
        };
        Ok(Folder {
            name,
            root,
            blocks: self.blocks(user, ReaderMemory::default())?.below(root),
            recent: self.recent_blocks.clone(),
        })
    }
}

impl Folder {
    /// The same name as it was in this version.
    pub fn at_version(&self, number: u64) -> Result<Folder> {
        let version = self.name.versions.iter().find(|version| version.number == number && version.kept);
        let missing = || Error::not_found(format!("{} does not keep a version {number}", self.name.name));
        let root = cid_from_bytes(&version.ok_or_else(missing)?.cid)?;
        Ok(Folder { root, blocks: self.blocks.below(root), ..self.clone() })
    }

    pub async fn find(&self, path: &[Bytes]) -> Result<Option<Found>> {
        let blocks = self.recent.below(Some(self.root), self.blocks.clone());
        let cid = match resolve(&blocks, self.root, path).await {
            Ok(resolved) if resolved.remainder.is_empty() => resolved.cid,
            Ok(_) | Err(ReadError::NoSuchLink { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let entity = load(&blocks, &cid).await?;
        Ok(Some(Found::new((Entry::new(cid, &entity.kind), entity.attributes))))
    }

    /// The entries of a folder in the order of its blocks.
    pub async fn links(&self, folder: &Found) -> Result<BoxStream<'static, Result<Link>>> {
        Ok(list(self.blocks.clone(), load(&self.blocks, &folder.cid).await?.kind).map_err(Error::from).boxed())
    }

    /// Finds out what each link leads to, and returns that with its name.
    pub fn describe(&self, links: BoxStream<'static, Result<Link>>) -> BoxStream<'static, Result<(Bytes, Found)>> {
        let blocks = self.blocks.clone();
        let described = links.try_chunks(ENTRIES_AT_ONCE).map_err(|error| error.1).and_then(move |links| {
            let blocks = blocks.clone();
            async move {
                let found = describe_with_attributes(&blocks, &links).await?.into_iter().map(Found::new);
                Ok(stream::iter(links.into_iter().map(|link| link.name).zip(found)).map(Ok))
            }
        });
        described.try_flatten().boxed()
    }
}
