//! UnixFS, the format of files and directories on IPFS. Converts files to blocks with the same CIDs as Kubo, decodes
//! blocks, and reads and writes CAR files. [`content`] reads whole files from any source of blocks, and [`edit`]
//! changes folders.

pub mod car;
mod chunker;
pub mod codec;
pub mod content;
mod convert;
mod dag;
mod directory;
mod document;
pub mod edit;
mod file;
mod file_node;
mod format;
mod hash;
mod link;
mod links;
mod many;
mod murmur3;
mod node;
mod options;
pub mod path;
mod shard;
mod tree;
mod verified;

pub use chunker::{Chunker, MAX_CHUNK_BYTES, Splitter};
pub use convert::convert;
pub use dag::{Block, Node, is_identity};
pub use directory::{DirectoryBlocks, DirectoryEntries, symlink};
pub use file::FileBuilder;
pub use file_node::{FileNode, Part, Piece};
pub use format::{CidFormat, DirectorySize, Profile, Sharding};
pub use hash::HashFunction;
pub use link::Link;
pub use links::{check_codec_known, is_leaf, links, stored_links};
pub use node::{Entity, EntityKind, dag_pb_links};
pub use options::{FormatOptions, LinkLimits, StoredAttributes};
pub use shard::{Child, Shard};
pub use tree::{ClosedDirectory, TreeBuilder};
pub use verified::{InvalidBlock, Verified, check_bounds, check_hash_known, inline_data};

use pinfold_base::{Error, Result};

/// How the leaves of a file are joined into a tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layout {
    #[default]
    Balanced,
    Trickle,
}

impl Layout {
    /// Parses the `layout` parameter of an upload. Empty means balanced.
    pub fn parse(text: &str) -> Result<Layout> {
        match text {
            "" | "balanced" => Ok(Layout::Balanced),
            "trickle" => Ok(Layout::Trickle),
            _ => Err(Error::invalid("layout parameter is invalid")),
        }
    }
}

/// Optional metadata of a file, directory or symlink (UnixFS 1.5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// Unix permissions, 1 to [`MAX_MODE`].
    pub mode: Option<u32>,
    pub mtime: Option<Mtime>,
}

impl Attributes {
    /// Checks what a client has sent. The mode 0 stands for none.
    pub fn checked(mode: u32, mtime: Option<Mtime>) -> Result<Attributes> {
        if mode > MAX_MODE {
            return Err(Error::invalid(format!("mode: {mode:o}, at most {MAX_MODE:o} allowed")));
        }
        if let Some(Mtime { nanoseconds, .. }) = mtime.filter(|time| time.nanoseconds > MAX_NANOSECONDS) {
            return Err(Error::invalid(format!("mtime: {nanoseconds} nanoseconds, at most {MAX_NANOSECONDS} allowed")));
        }
        Ok(Attributes { mode: Some(mode).filter(|mode| *mode > 0), mtime })
    }
}

/// Maximum number of top-level entries in one upload. Each becomes a pin.
pub const MAX_UPLOAD_ROOTS: usize = 100_000;
/// Maximum size of a block. Larger blocks cannot be sent to other peers.
pub const MAX_BLOCK_BYTES: usize = 2 * 1024 * 1024;

pub const MAX_MODE: u32 = 0o7777;
pub const MAX_NANOSECONDS: u32 = 999_999_999;

/// Modification time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mtime {
    /// Unix time.
    pub seconds: i64,
    /// At most [`MAX_NANOSECONDS`].
    pub nanoseconds: u32,
}
