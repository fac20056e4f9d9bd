//! The settings that determine the CID of a file or directory, and the profiles of
//! [IPIP-499](https://specs.ipfs.tech/ipips/ipip-0499/), which name combinations of them.

use cid::Version;
use pinfold_base::ids::shorten;
use pinfold_base::{Error, Result};

use super::chunker::Chunker;
use super::hash::HashFunction;

/// Maximum number of links that a node of a file may be given. More would not fit into a block.
const MAX_FILE_LINKS: usize = 16 * 1024;

/// How CIDs are computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CidFormat {
    /// Version 0 requires SHA2-256.
    pub version: Version,
    pub hash: HashFunction,
    /// Store the content of files in raw blocks instead of UnixFS nodes.
    pub raw_leaves: bool,
    /// Maximum number of children of a node in a file.
    pub max_file_links: usize,
    pub sharding: Sharding,
}

/// When and how a directory is split into several blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sharding {
    pub size: DirectorySize,
    /// A directory with more entries is sharded even if it is small.
    pub max_entries: usize,
    /// Number of children of a node.
    pub fanout: usize,
}

/// What counts as the size of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectorySize {
    NamesAndCids,
    Block,
}

impl CidFormat {
    /// The defaults of Kubo.
    pub const V0: CidFormat = CidFormat {
        version: Version::V0,
        hash: HashFunction::SHA2_256,
        raw_leaves: false,
        max_file_links: 174,
        sharding: Sharding { size: DirectorySize::NamesAndCids, max_entries: usize::MAX, fanout: 256 },
    };
    /// The defaults of Kubo with CID version 1.
    pub const V1: CidFormat = CidFormat { version: Version::V1, raw_leaves: true, ..CidFormat::V0 };

    /// Fails if no DAG can have this shape.
    pub fn check_shape(&self) -> Result<()> {
        if !(2..=MAX_FILE_LINKS).contains(&self.max_file_links) {
            return Err(Error::invalid(format!("max-file-links: must be between 2 and {MAX_FILE_LINKS}")));
        }
        if !self.sharding.fanout.is_power_of_two() || !(8..=1024).contains(&self.sharding.fanout) {
            return Err(Error::invalid("max-hamt-fanout: must be a power of 2 between 8 and 1024"));
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    #[default]
    V0Of2015,
    V1Of2025,
}

impl Profile {
    /// Parses the name of a profile. Empty means the default.
    pub fn parse(name: &str) -> Result<Profile> {
        match name {
            "" | "unixfs-v0-2015" => Ok(Profile::V0Of2015),
            "unixfs-v1-2025" => Ok(Profile::V1Of2025),
            _ => {
                Err(Error::invalid(format!("profile {:?} is neither unixfs-v0-2015 nor unixfs-v1-2025", shorten(name))))
            }
        }
    }

    pub fn format(self) -> CidFormat {
        match self {
            Profile::V0Of2015 => CidFormat::V0,
            Profile::V1Of2025 => {
                let sharding = Sharding { size: DirectorySize::Block, ..CidFormat::V1.sharding };
                CidFormat { max_file_links: 1024, sharding, ..CidFormat::V1 }
            }
        }
    }

    /// Parses the name of a chunker. Empty means that of this profile.
    pub fn chunker(self, text: &str) -> Result<Chunker> {
        match (self, text) {
            (Profile::V1Of2025, "" | "default") => Ok(Chunker::Size { bytes: 1024 * 1024 }),
            (Profile::V0Of2015 | Profile::V1Of2025, _) => Chunker::parse(text),
        }
    }
}
