//! Decides which peers announce a pin. Each peer computes this by itself from the pinset and the peerset, so no decision
//! is replicated. This module does no I/O.

use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types;
use prost::Message as _;

use crate::tracker::plan::item::{Assignment, Item};

/// Number of peers that announce a pin. The second one keeps it findable from the moment at which the first one dies.
const ANNOUNCERS: usize = 2;

/// The peers that can announce.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Candidates {
    pub own: PeerBytes,
    /// The IDs of the other peers that are public, and neither cut off, away nor draining.
    pub others: Vec<PeerBytes>,
}

impl Candidates {
    /// Whether this peer announces a pin once it is complete somewhere. Peers that do not hold it step in only if no holder
    /// can announce.
    pub fn announces(&self, item: &Item) -> bool {
        let holders = || {
            let allocations = types::Pin::decode(item.pin.as_slice()).unwrap_or_default().allocations;
            self.others.iter().filter(move |peer| allocations.is_empty() || allocations.contains(peer))
        };
        match item.assignment {
            Assignment::Removed | Assignment::Meta => false,
            // A holder borrows the blocks that its own copy lacks.
            Assignment::Local | Assignment::Leaving => self.is_among_first(&item.cid, holders()),
            Assignment::Remote => holders().next().is_none() && self.is_among_first(&item.cid, self.others.iter()),
        }
    }

    /// Rendezvous hashing: when a peer goes, only its own pins get another announcer.
    fn is_among_first<'a>(&self, cid: &CidBytes, rivals: impl Iterator<Item = &'a PeerBytes>) -> bool {
        let rank = |peer: &PeerBytes| Code::Sha2_256.digest(&[peer.as_slice(), cid.as_slice()].concat());
        let own = rank(&self.own);
        let ahead = rivals.filter(|rival| rank(rival) < own);
        ahead.take(ANNOUNCERS).count() < ANNOUNCERS
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::model::pin::PinMode;
    use pinfold_common::model::status::TrackerStatus;
    use pinfold_proto::types::Reason;

    use super::*;
    use crate::tracker::plan::item::{Fetched, Ownership};

    fn item(number: u16, holders: &[u8], assignment: Assignment) -> Item {
        let pin = types::Pin { allocations: holders.iter().map(|peer| vec![*peer]).collect(), ..types::Pin::default() };
        Item {
            id: 0,
            cid: number.to_be_bytes().to_vec().into(),
            revision: 1,
            assignment,
            status: TrackerStatus::Pinned,
            pending: None,
            ownership: Ownership::Claimed,
            hold: None,
            mode: PinMode::Recursive,
            priority: false,
            next_try_ms: None,
            attempts: 0,
            reason: Reason::None,
            error: String::new(),
            fetched: Fetched::default(),
            changed_ms: 0,
            pin: pin.encode_to_vec(),
        }
    }

    fn announcers(number: u16, holders: &[u8], public: &[u8]) -> Vec<u8> {
        let announces = |own: &u8| {
            let others = public.iter().filter(|peer| *peer != own).map(|peer| vec![*peer].into()).collect();
            let assignment =
                if holders.is_empty() || holders.contains(own) { Assignment::Local } else { Assignment::Remote };
            Candidates { own: vec![*own].into(), others }.announces(&item(number, holders, assignment))
        };
        public.iter().copied().filter(announces).collect()
    }

    #[test]
    fn two_holders_announce_and_the_next_one_replaces_only_the_one_that_goes() {
        let mut shares = [0; 5];
        for number in 0..1000 {
            let before = announcers(number, &[], &[0, 1, 2, 3, 4]);
            let after = announcers(number, &[], &[1, 2, 3, 4]);
            assert_eq!((before.len(), after.len()), (2, 2));
            assert!(before.iter().all(|peer| *peer == 0 || after.contains(peer)));
            before.iter().for_each(|peer| shares[usize::from(*peer)] += 1);
        }
        assert!(shares.iter().all(|share| (340..460).contains(share)), "{shares:?}");
    }

    #[test]
    fn other_peers_announce_only_what_no_public_peer_holds() {
        assert_eq!(announcers(1, &[0, 9], &[0, 1, 2]), [0]);
        assert_eq!(announcers(1, &[8, 9], &[0, 1, 2]).len(), 2);
    }
}
