//! The versions of a name pay once for what each shares with the next. Contains only pure functions.

use std::collections::HashMap;

use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::{Name, NameVersion};

use crate::pinset::names::Names;
use crate::pinset::tally::counted_copies;

/// The versions that a name keeps, the newest first, and each CID once.
pub fn chain(name: &Name) -> Vec<&NameVersion> {
    let mut chain: Vec<&NameVersion> = Vec::new();
    for version in name.versions.iter().filter(|version| version.kept) {
        if chain.iter().all(|newer| newer.cid != version.cid) {
            chain.push(version);
        }
    }
    chain
}

/// How much less than their pins a user is charged for old versions, with all copies.
pub fn discounts<'a>(names: &'a Names, user: &str, storing: u64) -> HashMap<&'a CidBytes, u64> {
    let mut discounts = HashMap::new();
    for name in names.values().filter(|name| name.owner == user) {
        let mut newer: Option<&NameVersion> = None;
        for version in chain(name) {
            let overlap =
                version.overlap.as_ref().filter(|overlap| newer.is_some_and(|newer| newer.cid == overlap.cid));
            let bytes = overlap.map_or(0, |overlap| {
                overlap.bytes.min(version.size_bytes).saturating_mul(counted_copies(overlap.copies, storing))
            });
            // A CID is charged once. If several names have it, each could leave the payment to the other.
            discounts.entry(version.cid()).and_modify(|discount| *discount = 0).or_insert(bytes);
            newer = Some(version);
        }
    }
    discounts
}

/// The discounts that end with these pins.
pub fn discount_for(names: &Names, user: &str, storing: u64, cids: &[CidBytes]) -> u64 {
    if cids.is_empty() {
        return 0;
    }
    let discounts = discounts(names, user, storing);
    cids.iter().filter_map(|cid| discounts.get(cid).copied()).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pinfold_proto::types::Overlap;

    use super::*;

    /// Each version has 100 bytes, and shares 90 with the one before it in the list.
    fn name(label: &str, cids: &[u8]) -> (String, Arc<Name>) {
        let version = |(at, cid): (usize, &u8)| NameVersion {
            cid: vec![*cid],
            kept: true,
            size_bytes: 100,
            overlap: at.checked_sub(1).map(|newer| Overlap { cid: vec![cids[newer]], bytes: 90, copies: 2 }),
            ..NameVersion::default()
        };
        let versions = cids.iter().enumerate().map(version).collect();
        (label.to_owned(), Arc::new(Name { owner: "ann".to_owned(), versions, ..Name::default() }))
    }

    #[test]
    fn shared_blocks_are_paid_once_but_never_by_nobody() {
        let total = |names: Names| discounts(&names, "ann", 3).into_values().sum::<u64>();
        assert_eq!(total([name("a", &[3, 2, 1])].into()), 360);
        assert_eq!(total([name("a", &[8, 2, 1]), name("b", &[9, 1, 2])].into()), 0);

        let (label, mut thinned) = name("a", &[3, 2, 1]);
        Arc::make_mut(&mut thinned).versions[1].kept = false;
        assert_eq!(total([(label, thinned)].into()), 0, "1 and 3 have not been compared");
    }
}
