//! The options of an upload and their defaults. Error messages are those of IPFS Cluster, because clients compare them.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipfs_unixfs::{Attributes, Chunker, CidFormat, FormatOptions, Layout, LinkLimits, Profile, StoredAttributes};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::PinOptions;
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::consensus::UseLinkCall;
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

/// The options of one upload.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AddParams {
    pub shape: Shape,
    pub placing: Placing,
    pub reports: Reports,
    /// Compute the CIDs, but store nothing.
    pub only_hash: bool,
    pub without_roots: WithoutRoots,
    pub no_pin: bool,
    /// Whether the upload waits for an edit, which ends it.
    pub is_for_edit: bool,
    /// Whether the user is known to be allowed to edit the name, perhaps with a token for nothing else.
    pub is_name_checked: bool,
    /// Whether content that gets no pin stays until a garbage collection is requested, or pins need its space.
    pub keeps_unpinned: bool,
    pub format: Format,
    /// Options of the pin. `pin_update` is ignored, and the mode is always recursive.
    pub pin: PinOptions,
    /// Replaces the default privacy of the user.
    pub is_private_by_default: bool,
    /// Options that keep their values if the content is already pinned.
    pub kept: Kept,
    /// Idempotency key of the final pin request; empty for none.
    pub request_key: Vec<u8>,
    /// Identifies an upload that can be continued, among those of all users; empty for others.
    pub upload_key: Vec<u8>,
    /// For a restore: the pins of the roots, as they are in the backup.
    pub saved: Arc<BTreeMap<Cid, Pin>>,
    /// For a restore: pins that exist get the saved requests that they lack.
    pub merges: bool,
    /// What is uploaded, for the list of unfinished uploads.
    pub description: String,
    /// Find out what the upload changes of an earlier request.
    pub reports_change: bool,
    /// For a version of a name: the owner of the pin, in place of the user.
    pub holder: Option<Requester>,
    /// The upload link that this upload uses up.
    pub link: Option<UseLinkCall>,
}

/// How files become blocks. `cid_version` and `hash` are validated by `add`, because IPFS Cluster reports errors in them
/// only after it has sent status 200.
#[derive(Clone, Debug, PartialEq)]
pub struct Shape {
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
}

/// What decides which peers get the blocks.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Placing {
    /// Send the blocks only to this peer. The other peers of the pin fetch them later.
    pub local: bool,
    pub user_allocations: Vec<PeerId>,
    /// The approximate size, so that the upload goes to peers with enough space. 0 if it is unknown.
    pub expected_bytes: u64,
    /// The holders of an earlier version, unless the user has chosen peers, and the size of that version.
    pub preferred_peers: Vec<PeerId>,
    pub present_bytes: u64,
}

/// What the client is told during the upload.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Reports {
    pub progress: bool,
    /// Whether progress events have whole paths, as in Kubo. IPFS Cluster leaves out the top-level entry.
    pub progress_has_paths: bool,
    /// Report only directories.
    pub silent: bool,
}

impl Default for Shape {
    fn default() -> Shape {
        Shape {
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
        }
    }
}

const DEFAULT_HASH: &str = "sha2-256";
const MAX_RESTORED_PINS: usize = 1000;

impl AddParams {
    /// For pins from a backup, which all have the same replication factors. `peers` are preferred.
    pub fn for_restore(pins: Vec<Pin>, peers: Vec<PeerId>, expected_bytes: u64, merges: bool) -> Result<AddParams> {
        if !(1..=MAX_RESTORED_PINS).contains(&pins.len()) {
            return Err(Error::invalid(format!("pins: the first message must have 1 to {MAX_RESTORED_PINS}")));
        }
        let options = pins[0].options.clone().unwrap_or_default();
        let saved = pins.into_iter().map(|pin| Ok((cid_from_bytes(&pin.cid)?, pin)));
        Ok(AddParams {
            pin: PinOptions {
                replication_factor_min: options.replication_factor_min,
                replication_factor_max: options.replication_factor_max,
                ..PinOptions::default()
            },
            placing: Placing { user_allocations: peers, expected_bytes, ..Placing::default() },
            saved: Arc::new(saved.collect::<Result<_>>()?),
            merges,
            description: "restore from a backup".to_owned(),
            ..AddParams::default()
        })
    }
}

impl Shape {
    pub fn cid_format(&self) -> Result<CidFormat> {
        let Shape { profile, cid_version, raw_leaves, link_limits, .. } = *self;
        FormatOptions { profile, cid_version, hash: &self.hash, raw_leaves, link_limits, attributes: self.stored() }
            .format()
    }

    fn stored(&self) -> StoredAttributes {
        StoredAttributes {
            preserve_mode: self.preserve_mode,
            preserve_mtime: self.preserve_mtime,
            fixed: self.attributes,
        }
    }

    /// The attributes that this upload stores.
    pub fn stored_attributes(&self, attributes: Attributes) -> Attributes {
        self.stored().of(attributes)
    }
}

#[cfg(test)]
mod tests {
    use ipfs_unixfs::HashFunction;

    use super::*;

    #[test]
    fn hash_functions_other_than_sha2_256_need_cid_version_1() {
        let format = Shape::default().cid_format().unwrap();
        assert_eq!(format, CidFormat::V0);
        let v1 = Shape { cid_version: 1, hash: "BLAKE3".to_owned(), ..Shape::default() };
        assert_eq!(
            v1.cid_format().unwrap(),
            CidFormat { hash: HashFunction::of_name("blake3").unwrap(), ..CidFormat::V1 }
        );
        let plain = Shape { raw_leaves: Some(false), ..v1 };
        assert!(!plain.cid_format().unwrap().raw_leaves);
        let with_times = Shape { cid_version: 1, preserve_mtime: true, ..Shape::default() };
        assert!(!with_times.cid_format().unwrap().raw_leaves);
        assert!(Shape { raw_leaves: Some(true), ..with_times }.cid_format().is_err());
        for (version, hash) in [(0, "blake3"), (7, "sha2-256"), (1, "identity"), (1, "nothing")] {
            let bad = Shape { cid_version: version, hash: hash.to_owned(), ..Shape::default() };
            assert!(bad.cid_format().is_err(), "{version} {hash}");
        }
    }
}
