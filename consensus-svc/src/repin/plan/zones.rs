//! Keeps the zones of the members in the replicated settings, so that all peers agree on who should vote. Contains only
//! pure functions.

use std::collections::BTreeMap;

use pinfold_common::model::zone::is_zone;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::Setting;

use crate::pinset::votes::{ZONE, zone_key};
use crate::pinset::{PeerTable, versions};

/// `tags` are those of the members from which some have arrived.
pub fn changes(
    peers: &PeerTable,
    settings: &BTreeMap<String, String>,
    tags: &BTreeMap<PeerBytes, BTreeMap<String, String>>,
    zone_tag: &str,
) -> Vec<Setting> {
    // A learner with 0.5.0 would wait for its vote.
    if !versions::all_have(peers, versions::VOTES_BY_ZONE) {
        return Vec::new();
    }
    let recorded = settings.keys().filter(|key| key.starts_with(ZONE));
    let mut wanted: BTreeMap<String, String> = recorded.map(|key| (key.clone(), String::new())).collect();
    for row in peers.members() {
        let key = zone_key(row.node_id);
        let zone = tags.get(row.peer_id()).map_or(settings.get(&key), |tags| tags.get(zone_tag));
        wanted.insert(key, zone.filter(|zone| is_zone(zone)).cloned().unwrap_or_default());
    }
    wanted.retain(|key, zone| settings.get(key).map_or("", String::as_str) != zone);
    wanted.into_iter().map(|(key, value)| Setting { key, value }).collect()
}
