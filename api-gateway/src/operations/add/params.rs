//! The options of an upload and their defaults. Error messages are those of IPFS Cluster, because clients compare them.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipfs_unixfs::{Attributes, Chunker, CidFormat, HashFunction, Layout, Profile, Sharding};
use pinfold_common::pin::PinOptions;
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::types::{Kept, Pin, Requester};

/// The format of an upload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Files and directories, imported as UnixFS.
    #[default]
    Unixfs,
    /// CAR files, version 1 or 2, whose blocks are stored unchanged.
    Car,
}

impl Format {
    /// Parses a format; empty means UnixFS.
    pub fn parse(text: &str) -> Result<Format> {
        match text {
            "" | "unixfs" => Ok(Format::Unixfs),
            "car" => Ok(Format::Car),
            _ => Err(Error::invalid("format parameter is invalid")),
        }
    }
}

/// What to pin if no CAR file of an upload names a root.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WithoutRoots {
    /// The block that no other one links to. The upload fails if there are several.
    #[default]
    PinTop,
    /// Nothing, as in Kubo.
    PinNothing,
}

/// Limits on the number of links in a block. 0 stands for the default of the profile.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkLimits {
    pub file: u32,
    /// A directory with more entries is sharded.
    pub directory: u32,
    /// Number of children in a node of a sharded directory.
    pub hamt_fanout: u32,
}

/// The options of one upload. `cid_version` and `hash` are validated by `add`, because IPFS Cluster reports errors in
/// them only after it has sent status 200.
#[derive(Clone, Debug, PartialEq)]
pub struct AddParams {
    pub profile: Profile,
    pub link_limits: LinkLimits,
    pub layout: Layout,
    pub chunker: Chunker,
    /// `None` means raw leaves for CID version 1 only.
    pub raw_leaves: Option<bool>,
    /// The profile of 2025 has version 1 even if this is 0.
    pub cid_version: u32,
    /// The name of a hash function, in upper or lower case. Empty means sha2-256.
    pub hash: String,
    pub wrap_with_directory: bool,
    /// Whether to store the mode of entries. If not, modes that the client sends are ignored, as in Kubo.
    pub preserve_mode: bool,
    /// Whether to store the modification time of entries.
    pub preserve_mtime: bool,
    /// Attributes for all entries whose own are not preserved.
    pub attributes: Attributes,
    /// Leave out directories without entries, except at the top level.
    pub skip_empty_directories: bool,
    /// Report only directories.
    pub silent: bool,
    /// Whether progress events have whole paths, as in Kubo. IPFS Cluster leaves out the top-level entry.
    pub progress_has_paths: bool,
    /// Compute the CIDs, but store nothing.
    pub only_hash: bool,
    pub without_roots: WithoutRoots,
    pub no_pin: bool,
    /// Send the blocks only to this peer. The other peers of the pin fetch them later.
    pub local: bool,
    pub progress: bool,
    pub format: Format,
    /// Options of the pin. `pin_update` is ignored, and the mode is always recursive.
    pub pin: PinOptions,
    /// Options that keep their values if the content is already pinned.
    pub kept: Kept,
    pub user_allocations: Vec<PeerId>,
    /// Idempotency key of the final pin request; empty for none.
    pub request_key: Vec<u8>,
    /// The approximate size, so that the upload goes to peers with enough space. 0 if it is unknown.
    pub expected_bytes: u64,
    /// For a restore: the pins of the roots, as they are in the backup.
    pub saved: Arc<BTreeMap<Cid, Pin>>,
    /// For a version of a name: the owner of the pin, in place of the user.
    pub holder: Option<Requester>,
}

impl Default for AddParams {
    fn default() -> AddParams {
        AddParams {
            profile: Profile::default(),
            link_limits: LinkLimits::default(),
            layout: Layout::default(),
            chunker: Chunker::default(),
            raw_leaves: None,
            cid_version: 0,
            hash: DEFAULT_HASH.to_owned(),
            wrap_with_directory: false,
            preserve_mode: false,
            preserve_mtime: false,
            attributes: Attributes::default(),
            skip_empty_directories: false,
            silent: false,
            progress_has_paths: false,
            only_hash: false,
            without_roots: WithoutRoots::default(),
            no_pin: false,
            local: false,
            progress: false,
            format: Format::default(),
            pin: PinOptions::default(),
            kept: Kept::default(),
            user_allocations: Vec::new(),
            request_key: Vec::new(),
            expected_bytes: 0,
            saved: Arc::default(),
            holder: None,
        }
    }
}

const DEFAULT_HASH: &str = "sha2-256";

impl AddParams {
    pub(super) fn cid_format(&self) -> Result<CidFormat> {
        let hash = HashFunction::of_name(&self.hash)?;
        let defaults = self.profile.format();
        let version = match self.cid_version {
            0 => defaults.version,
            1 => cid::Version::V1,
            other => return Err(Error::invalid(format!("bad CID Version: {other} is not 0 or 1"))),
        };
        if version == cid::Version::V0 && hash != HashFunction::SHA2_256 {
            return Err(Error::invalid(format!("bad CID Version: 0 allows {DEFAULT_HASH} only, not {}", self.hash)));
        }
        // Raw blocks cannot store attributes.
        let keeps_attributes = self.preserve_mode || self.preserve_mtime || self.attributes != Attributes::default();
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

    /// The attributes that this upload stores.
    pub(super) fn stored_attributes(&self, attributes: Attributes) -> Attributes {
        let mode = if self.preserve_mode { attributes.mode } else { self.attributes.mode };
        let mtime = if self.preserve_mtime { attributes.mtime } else { self.attributes.mtime };
        Attributes { mode: mode.filter(|mode| *mode > 0), mtime }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_functions_other_than_sha2_256_need_cid_version_1() {
        let format = AddParams::default().cid_format().unwrap();
        assert_eq!(format, CidFormat::V0);
        let v1 = AddParams { cid_version: 1, hash: "BLAKE3".to_owned(), ..AddParams::default() };
        assert_eq!(
            v1.cid_format().unwrap(),
            CidFormat { hash: HashFunction::of_name("blake3").unwrap(), ..CidFormat::V1 }
        );
        let plain = AddParams { raw_leaves: Some(false), ..v1 };
        assert!(!plain.cid_format().unwrap().raw_leaves);
        let with_times = AddParams { cid_version: 1, preserve_mtime: true, ..AddParams::default() };
        assert!(!with_times.cid_format().unwrap().raw_leaves);
        assert!(AddParams { raw_leaves: Some(true), ..with_times }.cid_format().is_err());
        for (version, hash) in [(0, "blake3"), (7, "sha2-256"), (1, "identity"), (1, "nothing")] {
            let bad = AddParams { cid_version: version, hash: hash.to_owned(), ..AddParams::default() };
            assert!(bad.cid_format().is_err(), "{version} {hash}");
        }
    }
}
