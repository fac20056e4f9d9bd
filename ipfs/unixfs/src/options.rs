//! The options of an upload that decide how its blocks look. Error messages are those of IPFS Cluster, because clients
//! compare them.

use pinfold_base::{Error, Result};

use crate::{Attributes, CidFormat, HashFunction, Profile, Sharding};

/// Limits on the number of links in a block. 0 stands for the default of the profile.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkLimits {
    pub file: u32,
    /// A directory with more entries is sharded.
    pub directory: u32,
    /// Number of children in a node of a sharded directory.
    pub hamt_fanout: u32,
}

/// Which attributes an upload stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredAttributes {
    pub preserve_mode: bool,
    pub preserve_mtime: bool,
    /// For all entries whose own are not preserved.
    pub fixed: Attributes,
}

impl StoredAttributes {
    pub fn of(&self, own: Attributes) -> Attributes {
        let mode = if self.preserve_mode { own.mode } else { self.fixed.mode };
        let mtime = if self.preserve_mtime { own.mtime } else { self.fixed.mtime };
        Attributes { mode: mode.filter(|mode| *mode > 0), mtime }
    }
}

pub struct FormatOptions<'a> {
    pub profile: Profile,
    /// The profile of 2025 has version 1 even if this is 0.
    pub cid_version: u32,
    /// The name of a hash function, in upper or lower case. Empty means sha2-256.
    pub hash: &'a str,
    /// `None` means raw leaves for CID version 1 only.
    pub raw_leaves: Option<bool>,
    pub link_limits: LinkLimits,
    pub attributes: StoredAttributes,
}

impl FormatOptions<'_> {
    pub fn format(&self) -> Result<CidFormat> {
        let hash = HashFunction::of_name(self.hash)?;
        let defaults = self.profile.format();
        let version = match self.cid_version {
            0 => defaults.version,
            1 => cid::Version::V1,
            other => return Err(Error::invalid(format!("bad CID Version: {other} is not 0 or 1"))),
        };
        if version == cid::Version::V0 && hash != HashFunction::SHA2_256 {
            return Err(Error::invalid(format!("bad CID Version: 0 allows sha2-256 only, not {}", self.hash)));
        }
        // Raw blocks cannot store attributes.
        let keeps_attributes = self.attributes != StoredAttributes::default();
        if keeps_attributes && self.raw_leaves == Some(true) {
            let message = "raw-leaves can't be used with UnixFS metadata like mode or modification time";
            return Err(Error::invalid(message));
        }
        let raw_leaves = self.raw_leaves.unwrap_or(version == cid::Version::V1 && !keeps_attributes);

        let or_default = |limit: u32, default: usize| if limit == 0 { default } else { limit as usize };
        let sharding = Sharding {
            max_entries: or_default(self.link_limits.directory, defaults.sharding.max_entries),
            fanout: or_default(self.link_limits.hamt_fanout, defaults.sharding.fanout),
            ..defaults.sharding
        };
        let max_file_links = or_default(self.link_limits.file, defaults.max_file_links);
        let format = CidFormat { version, hash, raw_leaves, max_file_links, sharding };
        format.check_shape()?;
        Ok(format)
    }
}
