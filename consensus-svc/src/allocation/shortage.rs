//! Describes why there are not enough peers for a pin.

use pinfold_common::{Code, Error};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::monitor::{TooFew, Unsuitable};

use crate::pinset::PeerTable;

/// Maximum number of reasons in a message.
const MAX_REASONS: usize = 4;
/// Maximum number of peers named for each reason. Clients of gRPC receive the message in a header, so it must be short.
pub const MAX_NAMES: usize = 3;
/// Maximum number of peers named for each reason in the log.
pub const MAX_LOGGED_NAMES: usize = 20;

/// Returns the error for a pin without enough peers. It begins with the message of IPFS Cluster, because clients
/// compare it. If more disk space on the peers would solve the problem, the error code is `StorageFull`.
pub fn error(too_few: &TooFew, peers: &PeerTable) -> Error {
    let mut message = format!(
        "not enough peers to allocate CID. Needed at least: {}. Wanted at most: {}. Available candidates: {}. \
         See logs for more info.",
        too_few.needed, too_few.wanted, too_few.candidates
    );
    if !too_few.unsuitable.is_empty() {
        message.push_str(&format!(" Not available: {}.", unsuitable(&too_few.unsuitable, peers, MAX_NAMES)));
    }
    let is_full = too_few.full > 0 && too_few.candidates.saturating_add(too_few.full) >= too_few.needed;
    Error::new(if is_full { Code::StorageFull } else { Code::NotEnoughPeers }, message)
}

/// Lists peers with their reasons, such as "peer1, peer2 and 17 more (disk full); peer3 (away)". Names at most
/// `max_names` peers for each reason.
pub fn unsuitable(groups: &[Unsuitable], peers: &PeerTable, max_names: usize) -> String {
    let texts = groups.iter().take(MAX_REASONS).map(|group| group_text(group, peers, max_names));
    let mut parts: Vec<String> = texts.collect();
    let others: u32 = groups.iter().skip(MAX_REASONS).map(|group| group.count).sum();
    if others > 0 {
        parts.push(format!("{others} more for other reasons"));
    }
    parts.join("; ")
}

fn group_text(group: &Unsuitable, peers: &PeerTable, max_names: usize) -> String {
    let names: Vec<String> = group.peers.iter().take(max_names).map(|peer| peers.name(PeerBytes::of(peer))).collect();
    let more = usize::try_from(group.count).unwrap_or(usize::MAX).saturating_sub(names.len());
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("{}{more} ({})", names.join(", "), group.reason)
}

#[cfg(test)]
mod tests {
    use pinfold_common::security::identity::Identity;
    use pinfold_proto::types;

    use super::*;

    fn group(reason: &str, count: u32, peers: &[&[u8]]) -> Unsuitable {
        Unsuitable { reason: reason.to_owned(), count, peers: peers.iter().map(|peer| peer.to_vec()).collect() }
    }

    fn table(names: &[&str]) -> PeerTable {
        let mut table = PeerTable::default();
        for (node_id, name) in (1..).zip(names) {
            let peer = types::Peer {
                peer_id: name.as_bytes().to_vec(),
                name: (*name).to_owned(),
                node_id,
                ..Default::default()
            };
            table.rows.insert(node_id, peer);
        }
        table
    }

    /// If no peer was rejected, the message is exactly that of IPFS Cluster.
    #[test]
    fn the_error_names_the_peers_that_are_left_out_and_why() {
        let original = "not enough peers to allocate CID. Needed at least: 7. Wanted at most: 7. Available candidates: 1. \
                        See logs for more info.";
        let peers = table(&["a", "b"]);
        let mut too_few = TooFew { needed: 7, wanted: 7, candidates: 1, full: 2, ..TooFew::default() };
        assert_eq!(error(&too_few, &peers), Error::new(Code::NotEnoughPeers, original));
        too_few.unsuitable = vec![group("disk full", 1, &[b"b"]), group("away", 1, &[b"a"])];
        assert_eq!(error(&too_few, &peers).message, format!("{original} Not available: b (disk full); a (away)."));
    }

    // guarantees: D6
    #[test]
    fn full_disks_are_reported_with_their_own_error_code() {
        let too_few = TooFew { needed: 2, wanted: 3, candidates: 0, full: 3, ..TooFew::default() };
        assert_eq!(error(&too_few, &PeerTable::default()).code, Code::StorageFull);
    }

    #[test]
    fn the_message_stays_short_in_a_large_cluster() {
        let unnamed = Identity::generate().peer_id;
        let long = "é".repeat(128);
        let mut groups = vec![group("away", 990, &[b"a", long.as_bytes(), &unnamed.to_bytes(), b"b"])];
        groups.extend((0..20).map(|number| group(&format!("reason {number}"), 2, &[b"a"])));
        let text = unsuitable(&groups, &table(&["a", "b", &long]), MAX_NAMES);
        assert!(text.starts_with("a, é") && text.contains(&format!("…, {unnamed} and 987 more (away); ")), "{text}");
        assert!(text.ends_with("a and 1 more (reason 2); 34 more for other reasons") && text.len() < 1000, "{text}");
    }
}
