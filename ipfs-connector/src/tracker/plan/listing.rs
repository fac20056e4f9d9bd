//! A compact copy of the node's list of pins.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hash, Hasher};

use pinfold_common::model::pin::PinMode;
use pinfold_proto::ids::CidBytes;

/// A list of 64-bit hashes, one for each pin. If two pins have the same hash, the loss of one of them goes unnoticed
/// until the next list, which uses another hash key.
#[derive(Default)]
pub struct Listing {
    keys: RandomState,
    hashes: Vec<u64>,
    sorted: bool,
}

impl Listing {
    pub fn add(&mut self, cid: &CidBytes, mode: PinMode) {
        let hash = self.hash(cid, mode);
        self.hashes.push(hash);
        self.sorted = false;
    }

    pub fn len(&self) -> usize {
        self.hashes.len()
    }

    /// Sorts the hashes. Must be called after the last `add` and before the first look-up.
    pub fn sort(&mut self) {
        self.hashes.sort_unstable();
        self.sorted = true;
    }

    /// Whether the CID is pinned in this mode. A recursive pin also counts as a direct one.
    pub fn covers(&self, cid: &CidBytes, mode: PinMode) -> bool {
        self.contains(cid, mode) || (mode == PinMode::Direct && self.contains(cid, PinMode::Recursive))
    }

    /// Whether the CID is not pinned in any mode.
    pub fn lacks(&self, cid: &CidBytes) -> bool {
        !self.covers(cid, PinMode::Direct)
    }

    fn contains(&self, cid: &CidBytes, mode: PinMode) -> bool {
        debug_assert!(self.sorted, "the list must be sorted before a look-up");
        self.hashes.binary_search(&self.hash(cid, mode)).is_ok()
    }

    fn hash(&self, cid: &CidBytes, mode: PinMode) -> u64 {
        let mut hasher = self.keys.build_hasher();
        cid.hash(&mut hasher);
        (mode == PinMode::Direct).hash(&mut hasher);
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recursive_pin_includes_a_direct_one_but_not_vice_versa() {
        let mut listing = Listing::default();
        listing.add(&b"b".to_vec().into(), PinMode::Direct);
        listing.add(&b"a".to_vec().into(), PinMode::Recursive);
        listing.sort();
        assert!(
            listing.contains(&b"a".to_vec().into(), PinMode::Recursive)
                && listing.contains(&b"b".to_vec().into(), PinMode::Direct)
        );
        assert!(
            !listing.contains(&b"a".to_vec().into(), PinMode::Direct)
                && !listing.contains(&b"b".to_vec().into(), PinMode::Recursive)
        );
        assert!(
            listing.covers(&b"a".to_vec().into(), PinMode::Direct)
                && !listing.covers(&b"b".to_vec().into(), PinMode::Recursive)
        );
        assert!(
            !listing.lacks(&b"a".to_vec().into())
                && !listing.lacks(&b"b".to_vec().into())
                && listing.lacks(&b"c".to_vec().into())
        );
    }
}
