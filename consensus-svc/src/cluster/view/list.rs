//! What one connector has reported about its copies. Contains only pure functions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use pinfold_common::model::copies::CopyState;
use pinfold_proto::connector::incomplete_copy::State;
use pinfold_proto::connector::{IncompleteCall, IncompleteCopy, IncompleteReply, StatusCursor};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Pin;

type Copies = HashMap<CidBytes, IncompleteCopy>;

/// The incomplete copies of a peer.
#[derive(Clone, Debug)]
pub struct List {
    pub copies: Arc<Copies>,
    /// The copies that are not listed are complete as of this log index. `None` if that is not known.
    index: Option<u64>,
    /// `None` if the connector can only send its whole list.
    pub cursor: Option<StatusCursor>,
    pub is_node_down: bool,
    /// When the peer last had nothing to fetch, or got further with a pending copy. New work is no progress.
    pub advanced_at: Instant,
}

impl List {
    pub fn new(now: Instant) -> List {
        List { copies: Arc::default(), index: None, cursor: None, is_node_down: false, advanced_at: now }
    }

    /// The list after the reply to `call`, which has this list's cursor.
    pub fn after(&self, call: &IncompleteCall, reply: IncompleteReply, now: Instant) -> List {
        let mut copies = if reply.only_changes { self.copies.clone() } else { Arc::default() };
        for cid in CidBytes::of_list(&reply.ended) {
            if copies.contains_key(cid) {
                Arc::make_mut(&mut copies).remove(cid);
            }
        }
        let mut is_cut = false;
        for copy in reply.copies {
            if copies.len() >= call.limit as usize && !copies.contains_key(copy.cid()) {
                is_cut = true;
            } else if copies.get(copy.cid()) != Some(&copy) {
                Arc::make_mut(&mut copies).insert(copy.cid().clone(), copy);
            }
        }

        // Connectors before 0.6.0 name no index.
        let index = reply.index.or((!reply.more).then_some(call.min_index));
        // A node that is down is a problem of its own.
        let has_advanced = reply.node_down || has_advanced(&self.copies, &copies);
        List {
            copies,
            index: index.filter(|_| !is_cut),
            cursor: reply.cursor.filter(|_| !is_cut),
            is_node_down: reply.node_down,
            advanced_at: if has_advanced { now } else { self.advanced_at },
        }
    }

    /// Whether the list has every incomplete copy of the pins as they were at a log index.
    pub fn covers(&self, index: u64) -> bool {
        self.index.is_some_and(|own| own >= index)
    }

    /// Whether all other copies of these pins count.
    pub fn confirms(&self, index: u64) -> bool {
        self.covers(index) && !self.is_node_down
    }

    /// The peer must be a holder or a former holder of the pin.
    pub fn state_of(&self, pin: &Pin) -> CopyState {
        if self.copies.contains_key(pin.cid()) {
            CopyState::Incomplete
        } else if self.confirms(pin.revision) {
            CopyState::Complete
        } else {
            CopyState::Unknown
        }
    }
}

fn has_advanced(before: &Copies, now: &Copies) -> bool {
    let progress = |copy: &IncompleteCopy| (copy.state, copy.stuck, copy.bytes, copy.running_blocks);
    let mut pending = before.values().filter(|copy| copy.state() == State::Pending).peekable();
    pending.peek().is_none() || pending.any(|copy| now.get(copy.cid()).map(progress) != Some(progress(copy)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pinfold_common::model::copies::CopyState::{Complete, Incomplete, Unknown};

    use super::*;

    const CALL: IncompleteCall = IncompleteCall { min_index: 5, cursor: None, limit: 3 };

    /// A whole list of pending copies, each with its blocks.
    fn whole(copies: &[(u8, u64)]) -> IncompleteReply {
        let copy = |(cid, blocks): &(u8, u64)| IncompleteCopy {
            cid: vec![*cid],
            running_blocks: Some(*blocks),
            ..IncompleteCopy::default()
        };
        let (copies, cursor) = (copies.iter().map(copy).collect(), Some(StatusCursor::default()));
        IncompleteReply { copies, index: Some(7), cursor, ..IncompleteReply::default() }
    }

    fn changes(copies: &[(u8, u64)], ended: &[u8]) -> IncompleteReply {
        IncompleteReply { only_changes: true, ended: ended.iter().map(|cid| vec![*cid]).collect(), ..whole(copies) }
    }

    fn after<const N: usize>(replies: [IncompleteReply; N]) -> List {
        let now = Instant::now();
        replies.into_iter().fold(List::new(now), |list, reply| list.after(&CALL, reply, now))
    }

    /// The states of the copies 1 to 4.
    fn states(list: &List, revision: u64) -> [CopyState; 4] {
        [1, 2, 3, 4].map(|cid| list.state_of(&Pin { cid: vec![cid], revision, ..Pin::default() }))
    }

    #[test]
    fn changes_amend_a_list_and_a_whole_list_replaces_it() {
        let amended = after([whole(&[(1, 0), (2, 0)]), changes(&[(3, 0)], &[1, 4])]);
        assert_eq!(states(&amended, 7), [Complete, Incomplete, Incomplete, Complete]);
        let replaced = after([whole(&[(1, 0), (2, 0)]), whole(&[(3, 0)])]);
        assert_eq!(states(&replaced, 7), [Complete, Complete, Incomplete, Complete]);
    }

    #[test]
    fn a_copy_that_is_not_listed_is_unknown_unless_its_peer_can_confirm_it() {
        let unknown = [Incomplete, Unknown, Unknown, Unknown];
        let one = || whole(&[(1, 0)]);
        assert_eq!(states(&after([one()]), 8), unknown, "the peer is behind");
        assert_eq!(states(&after([IncompleteReply { node_down: true, ..one() }]), 0), unknown);
        assert_eq!(states(&after([IncompleteReply { more: true, index: None, ..one() }]), 0), unknown);

        let of_0_5_0 = after([IncompleteReply { index: None, cursor: None, ..one() }]);
        assert_eq!([states(&of_0_5_0, 5), states(&of_0_5_0, 6)], [[Incomplete, Complete, Complete, Complete], unknown]);
    }

    #[test]
    fn a_list_that_outgrows_its_limit_confirms_nothing_and_is_read_anew() {
        let list = after([whole(&[(1, 0), (2, 0)]), changes(&[(3, 0), (4, 0)], &[])]);
        assert_eq!((states(&list, 0), list.cursor), ([Incomplete, Incomplete, Incomplete, Unknown], None));
    }

    #[test]
    fn a_peer_advances_if_a_copy_ends_or_gains_blocks_but_not_if_it_only_gets_more_work() {
        let later = Instant::now() + Duration::from_secs(60);
        let advances =
            |before: &[(u8, u64)], reply| after([whole(before)]).after(&CALL, reply, later).advanced_at == later;
        let before = [(1, 5), (2, 0)];
        assert!(advances(&before, changes(&[(1, 6)], &[])));
        assert!(advances(&before, changes(&[], &[1])));
        assert!(advances(&[], whole(&before)));
        assert!(!advances(&before, changes(&[(1, 5), (3, 0)], &[])));
    }
}
