//! The hash functions of blocks: those that Kubo accepts.

use multihash::Multihash;
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_base::ids::MIN_DIGEST_BYTES;
use pinfold_base::{Error, Result};
use sha1::Digest as _;
use shake::digest::ExtendableOutput as _;

/// Maximum length of a digest in a CID.
const MAX_DIGEST_BYTES: usize = 64;

const SHA1: u64 = 0x11;
const SHA2_256: u64 = 0x12;
const SHAKE_256: u64 = 0x19;
const BLAKE3: u64 = 0x1e;
const DOUBLE_SHA2_256: u64 = 0x56;
/// BLAKE2 has a code for each length: this number plus the number of bytes.
const BLAKE2B: u64 = 0xb200;
const BLAKE2S: u64 = 0xb240;
const BLAKE2B_FIRST: u64 = BLAKE2B + 1;
const BLAKE2B_LAST: u64 = BLAKE2B + 64;
const BLAKE2S_FIRST: u64 = BLAKE2S + 1;
const BLAKE2S_LAST: u64 = BLAKE2S + 32;

/// The names, codes and default lengths of all functions except BLAKE2.
const NAMED: [(&str, u64, usize); 15] = [
    ("sha2-256", SHA2_256, 32),
    ("sha2-512", 0x13, 64),
    ("sha1", SHA1, 20),
    ("sha3", 0x14, 64),
    ("sha3-512", 0x14, 64),
    ("sha3-384", 0x15, 48),
    ("sha3-256", 0x16, 32),
    ("sha3-224", 0x17, 28),
    ("shake-256", SHAKE_256, 64),
    ("keccak-224", 0x1a, 28),
    ("keccak-256", 0x1b, 32),
    ("keccak-384", 0x1c, 48),
    ("keccak-512", 0x1d, 64),
    ("blake3", BLAKE3, 32),
    ("dbl-sha2-256", DOUBLE_SHA2_256, 32),
];

/// A hash function, and the length of its digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashFunction {
    code: u64,
    bytes: usize,
}

impl HashFunction {
    pub const SHA2_256: HashFunction = HashFunction { code: SHA2_256, bytes: 32 };

    /// Parses a name in upper or lower case. Empty means sha2-256.
    pub fn of_name(name: &str) -> Result<HashFunction> {
        let name = name.to_ascii_lowercase();
        let blake2 = |prefix: &str, first: u64, max_bits: u64| {
            let bits = name.strip_prefix(prefix)?.parse::<u64>().ok()?;
            (bits.is_multiple_of(8) && bits <= max_bits).then_some(first + bits / 8)
        };
        let named = NAMED.iter().find(|(known, ..)| name.is_empty() || *known == name).map(|(_, code, _)| *code);
        let code = named.or_else(|| blake2("blake2b-", BLAKE2B, 512)).or_else(|| blake2("blake2s-", BLAKE2S, 256));
        let function = code.and_then(HashFunction::of_code).filter(|function| function.bytes >= MIN_DIGEST_BYTES);
        // This is the message of IPFS Cluster.
        function.ok_or_else(|| Error::invalid("hash function name not known"))
    }

    /// Returns the function with this multihash code, with its default length.
    pub fn of_code(code: u64) -> Option<HashFunction> {
        let bytes = match code {
            BLAKE2B_FIRST..=BLAKE2B_LAST => (code - BLAKE2B) as usize,
            BLAKE2S_FIRST..=BLAKE2S_LAST => (code - BLAKE2S) as usize,
            _ => {
                let (_, _, default_bytes) = NAMED.iter().find(|(_, known, _)| *known == code)?;
                *default_bytes
            }
        };
        Some(HashFunction { code, bytes })
    }

    /// Returns the function that computes hashes like this one.
    pub fn of_hash(hash: &Multihash<64>) -> Option<HashFunction> {
        HashFunction::of_code(hash.code())?.with_length(usize::from(hash.size()))
    }

    /// Changes the length of the digests. Returns `None` if they would be insecure, or longer than is possible.
    pub fn with_length(self, bytes: usize) -> Option<HashFunction> {
        let default_bytes = HashFunction::of_code(self.code)?.bytes;
        let max_bytes = if self.code == BLAKE3 { MAX_DIGEST_BYTES } else { default_bytes };
        (MIN_DIGEST_BYTES..=max_bytes).contains(&bytes).then_some(HashFunction { bytes, ..self })
    }

    pub fn digest(self, data: &[u8]) -> Multihash<64> {
        let mut digest = [0; MAX_DIGEST_BYTES];
        let mut copy = |bytes: &[u8]| digest[..bytes.len()].copy_from_slice(bytes);
        match self.code {
            SHA1 => copy(&sha1::Sha1::digest(data)),
            SHA2_256 => copy(sha256(data).as_ref()),
            DOUBLE_SHA2_256 => copy(sha256(sha256(data).as_ref()).as_ref()),
            SHAKE_256 => shake::Shake256::digest_xof(data, &mut digest),
            BLAKE3 => blake3::Hasher::new().update(data).finalize_xof().fill(&mut digest),
            code @ BLAKE2B_FIRST..=BLAKE2B_LAST => {
                copy(blake2b_simd::Params::new().hash_length((code - BLAKE2B) as usize).hash(data).as_bytes());
            }
            code @ BLAKE2S_FIRST..=BLAKE2S_LAST => {
                copy(blake2s_simd::Params::new().hash_length((code - BLAKE2S) as usize).hash(data).as_bytes());
            }
            code => match Code::try_from(code) {
                Ok(function) => copy(function.digest(data).digest()),
                Err(error) => unreachable!("the library has all other functions of the table: {error}"),
            },
        }
        Multihash::wrap(self.code, &digest[..self.bytes]).unwrap_or_else(|error| unreachable!("64 bytes fit: {error}"))
    }
}

/// Unlike the crate `sha2`, `ring` has vector code for processors without SHA extensions.
fn sha256(data: &[u8]) -> ring::digest::Digest {
    ring::digest::digest(&ring::digest::SHA256, data)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The digests of "abc" begin like this in the standards of the functions.
    #[test]
    fn every_function_computes_its_digest() {
        let cases = [
            ("SHA1", 20, [0xa9, 0x99, 0x3e]),
            ("", 32, [0xba, 0x78, 0x16]),
            ("dbl-sha2-256", 32, [0x4f, 0x8b, 0x42]),
            ("shake-256", 64, [0x48, 0x33, 0x66]),
            ("blake2b-160", 20, [0x38, 0x42, 0x64]),
            ("blake2b-384", 48, [0x6f, 0x56, 0xa8]),
            ("blake2s-256", 32, [0x50, 0x8c, 0x5e]),
            ("blake3", 32, [0x64, 0x37, 0xb3]),
        ];
        for (name, bytes, start) in cases {
            let hash = HashFunction::of_name(name).unwrap().digest(b"abc");
            assert_eq!((hash.digest().len(), &hash.digest()[..3]), (bytes, &start[..]), "{name}");
        }
        for (name, _, bytes) in NAMED {
            assert_eq!(HashFunction::of_name(name).unwrap().digest(b"").digest().len(), bytes);
        }
        for name in ["md5", "blake2b-8", "blake2b-161", "blake2b-520", "identity"] {
            assert!(HashFunction::of_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn only_blake3_can_be_longer_than_its_default() {
        let blake3 = HashFunction::of_name("blake3").unwrap();
        let long = blake3.with_length(64).unwrap().digest(b"abc");
        assert_eq!(&long.digest()[..32], blake3.digest(b"abc").digest());
        assert_eq!(HashFunction::of_hash(&long).unwrap().digest(b"abc"), long);
        assert!(HashFunction::SHA2_256.with_length(20).is_some());
        assert!([19, 33].iter().all(|bytes| HashFunction::SHA2_256.with_length(*bytes).is_none()));
    }
}
