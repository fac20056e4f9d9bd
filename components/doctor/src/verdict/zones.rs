//! Finds peers without a zone, and zones whose failure would stop the cluster. Contains only pure functions.

use std::collections::BTreeMap;

use pinfold_common::PeerId;
use pinfold_common::model::peerset::PeerSet;
use pinfold_common::model::zone;
use pinfold_proto::monitor::VerdictsReply;
use pinfold_proto::types::KeyValue;

use crate::finding::{Finding, Severity};

/// A member with its last known tags.
pub struct TaggedPeer {
    pub id: PeerId,
    pub name: String,
    pub is_voter: bool,
    /// Whether the peer stores content, and its metrics have arrived.
    pub is_storing: bool,
    pub tags: Vec<KeyValue>,
}

impl TaggedPeer {
    fn has(&self, tag: &str) -> bool {
        self.tags.iter().any(|entry| entry.key == tag)
    }
}

pub fn tagged_peers(peerset: &PeerSet, monitor: &VerdictsReply) -> Vec<TaggedPeer> {
    let tagged = peerset.peers.iter().map(|peer| {
        let id = peer.peer_id.to_bytes();
        let verdict = monitor.verdicts.iter().find(|verdict| verdict.peer_id == id);
        let has_disk = monitor.sites.iter().any(|site| site.peer_id == id && site.disk.is_some());
        TaggedPeer {
            id: peer.peer_id,
            name: peer.display_name(),
            is_voter: peer.voter,
            is_storing: !peer.witness && has_disk,
            tags: verdict.map(|verdict| verdict.tags.clone()).unwrap_or_default(),
        }
    });
    tagged.collect()
}

/// Reports the peers that lack a zone or a `required` tag, although other peers have one.
pub fn missing(peers: &[TaggedPeer], zone_tag: &str, required: &[String]) -> Vec<Finding> {
    const SET_ZONE: &str = "run `ctl config set zone <room or site>`, and restart the peer";
    const SHOW_TAGS: &str = "ctl peers ls";
    let has_zones = peers.iter().any(|peer| peer.is_storing && zone::in_tags(&peer.tags, zone_tag).is_some());
    let mut findings = Vec::new();
    for peer in peers.iter().filter(|peer| peer.is_storing) {
        let name = &peer.name;
        let lacked = required.iter().find(|tag| !peer.has(tag) && peers.iter().any(|other| other.has(tag)));
        if let Some(tag) = lacked {
            let action = if tag == zone_tag {
                format!("On {name}, {SET_ZONE}.")
            } else {
                format!("On {name}, add `{tag}` to {}, and restart the peer.", zone::TAGS_KEY)
            };
            let what = format!("{name} gets no pins, because it lacks the tag `{tag}`.");
            let why = "The cluster spreads copies by this tag, and leaves out the peers that do not have it.";
            findings.push(
                Finding::new(Severity::Failure, "zone", what, why, action).with_command(SHOW_TAGS).about(peer.id),
            );
        } else if has_zones && zone::in_tags(&peer.tags, zone_tag).is_none() {
            findings.push(
                Finding::new(
                    Severity::Risk,
                    "zone",
                    format!("{name} has no zone, but other peers have one."),
                    "The peers without a zone count as a further zone, so all copies of a pin may end up in one place.",
                    format!("On {name}, {SET_ZONE}."),
                )
                .with_command(SHOW_TAGS)
                .about(peer.id),
            );
        }
    }
    findings
}

/// Notes a zone with the majority of the voters, if there are several zones.
pub fn majority(peers: &[TaggedPeer], zone_tag: &str) -> Option<Finding> {
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    for peer in peers {
        if let Some(zone) = zone::in_tags(&peer.tags, zone_tag) {
            *zones.entry(zone).or_default() += usize::from(peer.is_voter);
        }
    }
    let voters = peers.iter().filter(|peer| peer.is_voter).count();
    let (zone, held) = zones.iter().find(|(_, held)| 2 * **held > voters).filter(|_| zones.len() > 1)?;
    Some(Finding::new(
        Severity::Advice,
        "zone-majority",
        format!("The zone {zone} has {held} of the {voters} voters."),
        "While that zone is down, the copies in other zones can be read, but nothing can be changed.",
        "If that matters, spread the voters over three zones. A witness is enough for the third: `ctl join --witness --zone <name>`.",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(name: &str, tag: &str, value: &str) -> TaggedPeer {
        let tags = vec![KeyValue { key: tag.to_owned(), value: value.to_owned() }];
        TaggedPeer { id: PeerId::random(), name: name.to_owned(), is_voter: true, is_storing: true, tags }
    }

    #[test]
    fn a_peer_without_its_zone_is_reported_only_if_others_have_one() {
        let severities = |peers: &[TaggedPeer], tag: &str| -> Vec<Severity> {
            missing(peers, tag, &[tag.to_owned()]).iter().map(|finding| finding.severity).collect()
        };
        let plain = || peer("b", "group", "default");
        assert_eq!(severities(&[peer("a", "group", "default"), plain()], "group"), []);
        assert_eq!(severities(&[peer("a", "group", "attic"), plain()], "group"), [Severity::Risk]);
        assert_eq!(severities(&[peer("a", "room", "attic"), plain()], "room"), [Severity::Failure]);
        let witness = TaggedPeer { is_storing: false, ..plain() };
        assert_eq!(severities(&[peer("a", "room", "attic"), witness], "room"), []);
    }

    #[test]
    fn a_zone_with_most_voters_is_noted_if_there_are_others() {
        let noted = |zones: [&str; 3]| majority(&zones.map(|zone| peer("p", "group", zone)), "group");
        assert_eq!(noted(["a", "a", "b"]).unwrap().what, "The zone a has 2 of the 3 voters.");
        assert_eq!((noted(["a", "a", "a"]), noted(["a", "b", "c"])), (None, None));
    }
}
