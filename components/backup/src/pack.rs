//! Packs and their indexes. A pack is a plain CAR file. Its index says where each block is and what it links to, so that
//! a DAG can be walked without reading any content. An index can be made again from its pack.

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use ipfs_unixfs::{Verified, car, stored_links};
use pinfold_common::{Cid, Error, Result};
use prost::Message as _;
use tokio_util::task::AbortOnDropHandle;

use crate::layout::{INDEXES, PACKS, index_file};
use crate::target::Target;

/// A pack is closed when it has this size, or this many blocks.
const PACK_BYTES: usize = 16 << 20;
const PACK_BLOCKS: usize = 20_000;
/// Extra capacity for the last block of a pack, which exceeds [`PACK_BYTES`].
const SPARE_BYTES: usize = 4 << 20;
const SHA256_BYTES: usize = 32;
const PARALLEL_UPLOADS: usize = 3;
/// The root in the header of each pack: the CID of no data, so that `ipfs dag import` finds it complete.
const NO_ROOT: [u8; 4] = [1, 0x55, 0, 0];

#[derive(Clone, PartialEq, prost::Message)]
pub struct Index {
    #[prost(message, repeated, tag = "1")]
    pub entries: Vec<Entry>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Entry {
    /// See [`key`].
    #[prost(bytes = "vec", tag = "1")]
    pub cid: Vec<u8>,
    /// The position of the block's data in the pack.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    #[prost(uint64, tag = "3")]
    pub length: u64,
    #[prost(bytes = "vec", repeated, tag = "4")]
    pub links: Vec<Vec<u8>>,
    /// The links of the block cannot be read.
    #[prost(bool, tag = "5")]
    pub opaque: bool,
    /// The block was damaged or unreadable when it was last checked. Readers still try it.
    #[prost(bool, tag = "6")]
    pub damaged: bool,
}

/// Both versions of a CID name the same block.
pub fn key(cid: &Cid) -> Vec<u8> {
    Cid::new_v1(cid.codec(), *cid.hash()).to_bytes()
}

pub fn pack_path(name: &str) -> String {
    format!("{PACKS}/{name}.car")
}

pub fn index_path(name: &str, revision: u16) -> String {
    format!("{INDEXES}/{}", index_file(name, revision))
}

impl Entry {
    pub fn of(block: &Verified, offset: usize) -> Entry {
        let links = stored_links(block.cid(), block.data());
        Entry {
            cid: key(block.cid()),
            offset: offset as u64,
            length: block.data().len() as u64,
            opaque: links.is_err(),
            links: links.iter().flatten().map(key).collect(),
            damaged: false,
        }
    }

    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.length)
    }

    /// Returns the block, unless it or this entry is damaged. `bytes` is the part of the pack that begins at `start`.
    pub fn block(&self, bytes: &Bytes, start: u64) -> Option<Verified> {
        let from = usize::try_from(self.offset.checked_sub(start)?).ok()?;
        let to = from.checked_add(usize::try_from(self.length).ok()?)?;
        if to > bytes.len() {
            return None;
        }
        let cid = Cid::try_from(self.cid.as_slice()).ok()?;
        Verified::check(cid, bytes.slice(from..to)).ok()
    }

    pub fn has_links_of(&self, block: &Verified) -> bool {
        let actual = Entry::of(block, 0);
        self.links == actual.links && self.opaque == actual.opaque
    }
}

impl Index {
    /// The SHA-256 hash of the encoded index, followed by the index.
    pub fn to_file(&self) -> Bytes {
        let bytes = self.encode_to_vec();
        [crate::sha256(&bytes), bytes].concat().into()
    }

    /// Replaces the latest revision of a pack's index. A locked bucket refuses that, and gets a further revision. Returns
    /// the revision that was written.
    pub async fn replace(&self, target: &Target, pack: &str, revision: u16) -> Result<u16> {
        let file = self.to_file();
        let Err(error) = target.put(&index_path(pack, revision), file.clone()).await else { return Ok(revision) };
        let Some(next) = revision.checked_add(1).filter(|_| !target.is_folder()) else { return Err(error) };
        target.put(&index_path(pack, next), file).await?;
        Ok(next)
    }

    pub fn from_file(file: &[u8]) -> Option<Index> {
        let (hash, bytes) = file.split_at_checked(SHA256_BYTES)?;
        let index = Index::decode(bytes).ok()?;
        if crate::sha256(bytes) == hash { Some(index) } else { None }
    }
}

/// Collects blocks in packs, and uploads these in the background.
pub struct Packer<'a> {
    target: &'a Target,
    pack: Vec<u8>,
    index: Index,
    uploads: FuturesUnordered<AbortOnDropHandle<Result<()>>>,
    /// The size of all closed packs and their indexes.
    written_bytes: u64,
}

impl Packer<'_> {
    pub fn new(target: &Target) -> Packer<'_> {
        Packer { target, pack: Vec::new(), index: Index::default(), uploads: FuturesUnordered::new(), written_bytes: 0 }
    }

    pub async fn add(&mut self, block: &Verified) -> Result<Entry> {
        if self.pack.is_empty() {
            self.pack.reserve(PACK_BYTES + SPARE_BYTES);
            self.pack.extend(car::writer::header(&Cid::try_from(&NO_ROOT[..]).unwrap_or_default()));
        }

        car::writer::begin_section(block.cid(), block.data().len(), &mut self.pack);
        let entry = Entry::of(block, self.pack.len());
        self.pack.extend_from_slice(block.data());
        self.index.entries.push(entry.clone());
        if self.pack.len() >= PACK_BYTES || self.index.entries.len() >= PACK_BLOCKS {
            self.close().await?;
        }
        Ok(entry)
    }

    async fn close(&mut self) -> Result<()> {
        self.wait_until(PARALLEL_UPLOADS - 1).await?;
        let pack = std::mem::take(&mut self.pack);
        let index = std::mem::take(&mut self.index).to_file();
        self.written_bytes += (pack.len() + index.len()) as u64;

        let target = self.target.clone();
        let name = crate::random_name();
        self.uploads.push(AbortOnDropHandle::new(tokio::spawn(async move {
            target.put(&pack_path(&name), pack.into()).await?;
            target.put(&index_path(&name, 0), index).await
        })));
        Ok(())
    }

    async fn wait_until(&mut self, running: usize) -> Result<()> {
        while self.uploads.len() > running
            && let Some(ended) = self.uploads.next().await
        {
            ended.map_err(|error| Error::internal(format!("upload a pack: {error}")))??;
        }
        Ok(())
    }

    /// Waits until all blocks are stored. Returns the size of the new files.
    pub async fn finish(mut self) -> Result<u64> {
        if !self.pack.is_empty() {
            self.close().await?;
        }
        self.wait_until(0).await?;
        Ok(self.written_bytes)
    }
}
