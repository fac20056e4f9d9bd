//! The key of a block in the embedded node: its multihash. Different CIDs of the same block, such as CIDv0 and CIDv1,
//! therefore share one file and one index entry.

use cid::multibase::Base;
use ipfs_unixfs::{HashFunction, codec};
use pinfold_base::Cid;

/// A multihash in binary form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Box<[u8]>);

/// Maximum length of a file name that can be a key. A multihash of 64 bytes needs 108 characters.
const MAX_NAME_CHARACTERS: usize = 160;
/// Number of bits for the code of a hash function in [`function_number`].
const LENGTH_SHIFT: u32 = 32;
/// The length of a short key. The SQL statements contain twice this number as a literal.
pub(crate) const SHORT_BYTES: usize = 6;

/// Shows quickly that the data of a large block is what it was when its hash was checked.
pub type Checksum = [u8; 16];

impl Key {
    pub fn of(cid: &Cid) -> Key {
        Key(cid.hash().to_bytes().into())
    }

    pub fn from_bytes(bytes: Vec<u8>) -> Key {
        Key(bytes.into())
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Nobody can choose this, although a link may name any hash. Several keys may have the same one.
    pub(crate) fn short(&self) -> [u8; SHORT_BYTES] {
        start_of(blake3::hash(&self.0))
    }

    /// The short key and the key, in hexadecimal.
    pub(crate) fn for_lookup(&self) -> String {
        let mut text = vec![0; 2 * (SHORT_BYTES + self.0.len())];
        let (short, key) = text.split_at_mut(2 * SHORT_BYTES);
        // The lengths are right. This is several times as fast as `hex::encode`.
        let _ = hex::encode_to_slice(self.short(), short).and(hex::encode_to_slice(&self.0, key));
        String::from_utf8(text).unwrap_or_default()
    }

    /// It depends on the key, so that the data and the checksum of another block do not match.
    pub(crate) fn checksum(&self, data: &[u8]) -> Checksum {
        start_of(blake3::keyed_hash(blake3::hash(&self.0).as_bytes(), data))
    }

    /// The name of the block's file: the key in lower-case base32.
    pub fn name(&self) -> String {
        Base::Base32Lower.encode(&self.0)
    }

    /// Parses the name of a block's file. Returns `None` if it is not a key.
    pub fn from_name(name: &str) -> Option<Key> {
        if name.len() > MAX_NAME_CHARACTERS {
            return None;
        }
        let bytes = Base::Base32Lower.decode(name).ok()?;
        // Accept only valid multihashes, and only in the spelling that `name` produces.
        let key = Key(multihash::Multihash::<64>::from_bytes(&bytes).ok()?.to_bytes().into());
        (key.name() == name).then_some(key)
    }

    /// The key as a CIDv1 with the codec `raw`. Kubo's garbage collection reports blocks in the same way.
    pub fn to_cid(&self) -> Option<Cid> {
        multihash::Multihash::from_bytes(&self.0).ok().map(|hash| Cid::new_v1(codec::RAW, hash))
    }
}

fn start_of<const BYTES: usize>(hash: blake3::Hash) -> [u8; BYTES] {
    std::array::from_fn(|at| hash.as_bytes()[at])
}

/// The value of the column `small.function`: the code of the hash function, and above it the length of the digest if
/// that is not the usual one.
pub(crate) fn function_number(cid: &Cid) -> i64 {
    let hash = cid.hash();
    let is_usual = HashFunction::of_hash(hash) == HashFunction::of_code(hash.code());
    let length = if is_usual { 0 } else { u64::from(hash.size()) };
    (hash.code() | (length << LENGTH_SHIFT)).cast_signed()
}

/// The reverse of [`function_number`].
pub(crate) fn hash_function(number: i64) -> Option<HashFunction> {
    let number = number.cast_unsigned();
    let function = HashFunction::of_code(number % (1 << LENGTH_SHIFT))?;
    match number >> LENGTH_SHIFT {
        0 => Some(function),
        length => function.with_length(length as usize),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_cid_versions_have_the_same_key() {
        let v0: Cid = "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG".parse().unwrap();
        let v1 = Cid::new_v1(v0.codec(), *v0.hash());
        let key = Key::of(&v0);
        assert_eq!(key, Key::of(&v1));
        assert_eq!(Key::from_name(&key.name()), Some(key.clone()));
        assert_eq!(key.to_cid().unwrap().hash(), v0.hash());
        assert_eq!(Key::from_name("lock"), None);
        assert_eq!(Key::from_name(&key.name().to_uppercase()), None);
    }
}
