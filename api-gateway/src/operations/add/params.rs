//! The options of an upload and their defaults. Error messages are those of IPFS Cluster, because clients compare them.

use ipfs_unixfs::{Attributes, Chunker, CidFormat, Layout};
use multihash_codetable::Code;
use pinfold_common::pin::PinOptions;
use pinfold_common::{Error, PeerId, Result};
use pinfold_proto::types::Kept;

/// The format of an upload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Files and directories, imported as UnixFS.
    #[default]
    Unixfs,
    /// One CAR file, version 1 or 2, whose blocks are stored unchanged.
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

/// The options of one upload. `cid_version` and `hash` are validated by `add`, because IPFS Cluster reports errors in
/// them only after it has sent status 200.
#[derive(Clone, Debug, PartialEq)]
pub struct AddParams {
    pub layout: Layout,
    pub chunker: Chunker,
    /// `None` means raw leaves for CID version 1 only.
    pub raw_leaves: Option<bool>,
    pub cid_version: u32,
    /// The name of a hash function, in upper or lower case. Empty means sha2-256.
    pub hash: String,
    pub wrap_with_directory: bool,
    /// Whether to store the mode of entries. If not, modes that the client sends are ignored, as in Kubo.
    pub preserve_mode: bool,
    /// Whether to store the modification time of entries.
    pub preserve_mtime: bool,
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
}

impl Default for AddParams {
    fn default() -> AddParams {
        AddParams {
            layout: Layout::default(),
            chunker: Chunker::default(),
            raw_leaves: None,
            cid_version: 0,
            hash: DEFAULT_HASH.to_owned(),
            wrap_with_directory: false,
            preserve_mode: false,
            preserve_mtime: false,
            no_pin: false,
            local: false,
            progress: false,
            format: Format::default(),
            pin: PinOptions::default(),
            kept: Kept::default(),
            user_allocations: Vec::new(),
            request_key: Vec::new(),
        }
    }
}

const DEFAULT_HASH: &str = "sha2-256";

impl AddParams {
    pub(super) fn cid_format(&self) -> Result<CidFormat> {
        let hash = hash_of_name(&self.hash)?;
        let version = match self.cid_version {
            0 => cid::Version::V0,
            1 => cid::Version::V1,
            other => return Err(Error::invalid(format!("bad CID Version: {other} is not 0 or 1"))),
        };
        if version == cid::Version::V0 && hash != Code::Sha2_256 {
            return Err(Error::invalid(format!("bad CID Version: 0 allows {DEFAULT_HASH} only, not {}", self.hash)));
        }
        // Raw blocks cannot store attributes.
        let keeps_attributes = self.preserve_mode || self.preserve_mtime;
        if keeps_attributes && self.raw_leaves == Some(true) {
            let message = "raw-leaves can't be used with UnixFS metadata like mode or modification time";
            return Err(Error::invalid(message));
        }
        let raw_leaves = self.raw_leaves.unwrap_or(version == cid::Version::V1 && !keeps_attributes);
        Ok(CidFormat { version, hash, raw_leaves })
    }

    /// The attributes that this upload stores.
    pub(super) fn stored_attributes(&self, attributes: Attributes) -> Attributes {
        Attributes {
            mode: attributes.mode.filter(|mode| self.preserve_mode && *mode > 0),
            mtime: attributes.mtime.filter(|_| self.preserve_mtime),
        }
    }
}

/// Parses the name of a hash function. Supports all functions that Kubo and the `multihash` crate have in common. This
/// excludes sha1, keccak-224 and keccak-384.
pub fn hash_of_name(name: &str) -> Result<Code> {
    match name.to_lowercase().as_str() {
        "" | DEFAULT_HASH => Ok(Code::Sha2_256),
        "sha2-512" => Ok(Code::Sha2_512),
        "sha3" | "sha3-512" => Ok(Code::Sha3_512),
        "sha3-224" => Ok(Code::Sha3_224),
        "sha3-256" => Ok(Code::Sha3_256),
        "sha3-384" => Ok(Code::Sha3_384),
        "keccak-256" => Ok(Code::Keccak256),
        "keccak-512" => Ok(Code::Keccak512),
        "blake2b-256" => Ok(Code::Blake2b256),
        "blake2b-512" => Ok(Code::Blake2b512),
        "blake2s-256" => Ok(Code::Blake2s256),
        "blake3" => Ok(Code::Blake3_256),
        _ => Err(Error::invalid("hash function name not known")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_functions_other_than_sha2_256_need_cid_version_1() {
        let format = AddParams::default().cid_format().unwrap();
        assert_eq!(format, CidFormat { version: cid::Version::V0, hash: Code::Sha2_256, raw_leaves: false });
        let v1 = AddParams { cid_version: 1, hash: "BLAKE3".to_owned(), ..AddParams::default() };
        assert_eq!(
            v1.cid_format().unwrap(),
            CidFormat { version: cid::Version::V1, hash: Code::Blake3_256, raw_leaves: true }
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
