//! The versions of a name share most of their blocks, so those on the same peers move together. Pure functions.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use pinfold_common::model::names::pinned;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types::Pin;

use crate::pinset::names::Names;

/// For each version of a name, the CIDs of all its versions.
#[derive(Debug, Default)]
pub struct Versions(HashMap<CidBytes, Arc<[CidBytes]>>);

/// Pins that move together.
pub struct Group {
    /// Stands for all of them in a plan.
    pub merged: Pin,
    pub pins: Vec<Pin>,
}

impl Versions {
    /// A version that several names have belongs to the first of them.
    pub fn new(names: &Names) -> Versions {
        let mut versions = HashMap::new();
        for name in names.values() {
            let cids: BTreeSet<&CidBytes> = pinned(name).filter(|cid| !versions.contains_key(*cid)).collect();
            let cids: Arc<[CidBytes]> = cids.into_iter().cloned().collect();
            versions.extend(cids.iter().map(|cid| (cid.clone(), cids.clone())));
        }
        Versions(versions)
    }

    /// Includes this CID, unless it is no version.
    pub fn beside(&self, cid: &CidBytes) -> &[CidBytes] {
        self.0.get(cid).map_or(&[], |cids| cids)
    }

    /// Each group has the CID of its first pin.
    pub fn group(&self, pins: Vec<Pin>) -> Vec<Group> {
        let mut groups: Vec<Group> = Vec::new();
        let mut positions: BTreeMap<(&CidBytes, BTreeSet<PeerBytes>), usize> = BTreeMap::new();
        for pin in pins {
            let key = self.beside(pin.cid()).first().map(|name| (name, pin.allocations().iter().cloned().collect()));
            let position = key.map_or(groups.len(), |key| *positions.entry(key).or_insert(groups.len()));
            let Some(group) = groups.get_mut(position) else {
                groups.push(Group { merged: pin.clone(), pins: vec![pin] });
                continue;
            };
            group.merged.size_bytes = group.merged.size_bytes.saturating_add(pin.size_bytes);
            group.merged.leaving.extend(pin.leaving.iter().cloned());
            group.merged.owner_options.extend(pin.owner_options.iter().cloned());
            group.merged.stored &= pin.stored;
            group.pins.push(pin);
        }
        groups
    }
}

#[cfg(test)]
mod tests {
    use pinfold_proto::types::{Name, NameVersion};

    use super::*;

    #[test]
    fn versions_on_the_same_peers_form_one_group() {
        let versions =
            (1..=3).map(|cid| NameVersion { cid: vec![cid], kept: true, ..NameVersion::default() }).collect();
        let names = Names::from([("blog".to_owned(), Arc::new(Name { versions, ..Name::default() }))]);
        let pin = |cid: u8, peers: [u8; 2]| Pin {
            cid: vec![cid],
            allocations: peers.map(|peer| vec![peer]).into(),
            size_bytes: 10,
            ..Pin::default()
        };
        let pins = vec![pin(1, [7, 8]), pin(2, [7, 9]), pin(3, [8, 7]), pin(4, [7, 8]), pin(5, [7, 8])];
        let groups = Versions::new(&names).group(pins);
        let found: Vec<_> = groups.iter().map(|group| (group.merged.cid[0], group.merged.size_bytes)).collect();
        assert_eq!(found, [(1, 20), (2, 10), (4, 10), (5, 10)]);
    }
}
