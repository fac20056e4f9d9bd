//! Checks that the data of a block matches its CID. Blocks from other peers, gateways and uploads are used only after
//! this check.

use bytes::Bytes;

use pinfold_base::ids::{Cid, IDENTITY, MIN_DIGEST_BYTES};
use pinfold_base::{Code as ErrorCode, Error};

use super::MAX_BLOCK_BYTES;
use super::dag::Block;
use super::hash::HashFunction;
use super::many;

/// A block that can never be used: its data does not match its CID, its encoding is invalid, or it exceeds a limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("block {cid}: {reason}")]
pub struct InvalidBlock {
    pub cid: Box<Cid>,
    pub reason: String,
}

impl InvalidBlock {
    pub fn new(cid: &Cid, reason: impl Into<String>) -> InvalidBlock {
        InvalidBlock { cid: Box::new(*cid), reason: reason.into() }
    }
}

impl From<InvalidBlock> for Error {
    fn from(error: InvalidBlock) -> Error {
        Error::new(ErrorCode::Rejected, error.to_string())
    }
}

/// A block with a checked size and hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified(Block);

impl Verified {
    pub fn check(cid: Cid, data: Bytes) -> Result<Verified, InvalidBlock> {
        check_bounds(&cid, &data)?;
        if data_matches(&cid, &data) {
            Ok(Verified(Block { cid, data }))
        } else {
            Err(InvalidBlock::new(&cid, "the data does not match the CID"))
        }
    }

    /// Like [`check`](Verified::check) for each block, but faster.
    pub fn check_all(blocks: &[Block]) -> Vec<Result<Verified, InvalidBlock>> {
        /// A pass is most efficient with 16 blocks of the usual size.
        const PASS_BYTES: usize = 4 * 1024 * 1024;

        let is_together = many::is_together_faster();
        let bytes = blocks.iter().map(|block| block.data.len()).sum();
        many::on_all_cores(blocks, bytes, if is_together { PASS_BYTES } else { many::THREAD_BYTES }, |part| {
            let are_confirmed = if is_together { many::confirm_together(part) } else { vec![false; part.len()] };
            let check = |(block, is_confirmed): (&Block, bool)| match is_confirmed {
                true => check_bounds(&block.cid, &block.data).map(|()| Verified(block.clone())),
                false => Verified::check(block.cid, block.data.clone()),
            };
            part.iter().zip(are_confirmed).map(check).collect()
        })
    }

    /// Creates a block from data that has been checked before and cannot have changed since then.
    pub fn unchanged(cid: Cid, data: Bytes) -> Verified {
        Verified(Block { cid, data })
    }

    /// Returns the block of an identity CID, which contains its own data. Returns `None` for other CIDs.
    pub fn inline(cid: &Cid) -> Option<Verified> {
        inline_data(cid).map(|data| Verified(Block { cid: *cid, data: Bytes::copy_from_slice(data) }))
    }

    /// Returns the block of zero bytes or of the empty folder, if this is its CID. Every Kubo node has both.
    pub fn empty(cid: &Cid) -> Option<Verified> {
        const FOLDER: &[u8] = &[0x0a, 2, 8, 1];

        check_hash_known(cid).ok()?;
        let data = [&[], FOLDER].into_iter().find(|data| data_matches(cid, data))?;
        Some(Verified(Block { cid: *cid, data: Bytes::from_static(data) }))
    }

    /// Whether a CID stands for an empty file or an empty folder, without attributes.
    pub fn has_no_content(cid: &Cid) -> bool {
        const FILE: &[u8] = &[0x0a, 4, 8, 2, 0x18, 0];

        Verified::empty(cid).is_some() || (check_hash_known(cid).is_ok() && data_matches(cid, FILE))
    }

    pub fn cid(&self) -> &Cid {
        &self.0.cid
    }

    pub fn data(&self) -> &Bytes {
        &self.0.data
    }

    pub fn into_data(self) -> Bytes {
        self.0.data
    }
}

/// Checks the size and the hash function of a block, but not its data. This is enough if an IPFS node verifies the data
/// itself.
pub fn check_bounds(cid: &Cid, data: &[u8]) -> Result<(), InvalidBlock> {
    check_hash_known(cid)?;
    if data.len() > MAX_BLOCK_BYTES {
        let reason = format!("the data has {} bytes, at most {MAX_BLOCK_BYTES} are allowed", data.len());
        return Err(InvalidBlock::new(cid, reason));
    }
    Ok(())
}

/// Returns the data that an identity CID contains, or `None` for other CIDs.
pub fn inline_data(cid: &Cid) -> Option<&[u8]> {
    (cid.hash().code() == IDENTITY).then(|| cid.hash().digest())
}

/// Refuses unknown hash functions, and digests that are too short to be secure.
pub fn check_hash_known(cid: &Cid) -> Result<(), InvalidBlock> {
    let hash = cid.hash();
    if hash.code() == IDENTITY {
        return Ok(());
    }
    if HashFunction::of_code(hash.code()).is_none() {
        return Err(InvalidBlock::new(cid, format!("unknown hash function 0x{:x}", hash.code())));
    }
    if usize::from(hash.size()) < MIN_DIGEST_BYTES {
        let reason = format!("the digest has {} bytes, at least {MIN_DIGEST_BYTES} are required", hash.size());
        return Err(InvalidBlock::new(cid, reason));
    }
    Ok(())
}

/// Whether the hash of the data matches the CID. Compares only as many bytes as the CID contains, because digests may
/// be truncated.
fn data_matches(cid: &Cid, data: &[u8]) -> bool {
    let hash = cid.hash();
    if hash.code() == IDENTITY {
        return hash.digest() == data;
    }
    HashFunction::of_hash(hash).is_some_and(|function| function.digest(data) == *hash)
}

#[cfg(test)]
mod tests {
    use multihash::Multihash;
    use multihash_codetable::{Code, MultihashDigest as _};

    use super::*;
    use crate::codec;

    /// Truncated digests are accepted down to the minimum length. Short digests and unknown hash functions are refused.
    // guarantees: K3
    #[test]
    fn every_supported_hash_is_checked() {
        let data = Bytes::from_static(b"block");
        let hashes = [
            Code::Sha2_256,
            Code::Sha2_512,
            Code::Sha3_256,
            Code::Keccak256,
            Code::Blake2b256,
            Code::Blake2s256,
            Code::Blake3_256,
        ];
        for code in hashes {
            let cid = Cid::new_v1(codec::RAW, code.digest(&data));
            assert!(Verified::check(cid, data.clone()).is_ok(), "{code:?}");
            assert!(matches!(Verified::check(cid, Bytes::from_static(b"other")), Err(InvalidBlock { .. })));
        }
        let whole = Code::Sha2_512.digest(&data);
        let cut = Multihash::<64>::wrap(whole.code(), &whole.digest()[..20]).unwrap();
        assert!(Verified::check(Cid::new_v1(codec::RAW, cut), data.clone()).is_ok());
        let too_short = Multihash::<64>::wrap(whole.code(), &whole.digest()[..4]).unwrap();
        assert!(Verified::check(Cid::new_v1(codec::RAW, too_short), data.clone()).is_err());
        let unknown = Multihash::<64>::wrap(0x7012, &whole.digest()[..32]).unwrap();
        let error = Verified::check(Cid::new_v1(codec::RAW, unknown), data.clone()).unwrap_err();
        assert!(error.to_string().contains("unknown hash function 0x7012"), "{error}");
        let inline = Cid::new_v1(codec::RAW, Multihash::wrap(IDENTITY, &data).unwrap());
        assert!(Verified::check(inline, data.clone()).is_ok());
        assert_eq!(inline_data(&inline), Some(data.as_ref()));
    }

    #[test]
    fn a_block_above_the_limit_is_refused() {
        let data = Bytes::from(vec![0; MAX_BLOCK_BYTES + 1]);
        let cid = Cid::new_v1(codec::RAW, Code::Sha2_256.digest(b""));
        assert!(Verified::check(cid, data).unwrap_err().to_string().contains("at most"));
    }
}
