//! Judges a pin by its complete copies. Contains only pure functions.
//!
//! Connectors report only the copies that are not complete. Every other copy on an available peer therefore counts.

use pinfold_common::model::copies::{CopyState, Count, Purpose, min_factor};
use pinfold_proto::connector::incomplete_copy::State;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::{monitor, types};

use super::{HolderState, Holders, factors, moves};

/// What one peer has reported about its copy of a pin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub peer: PeerBytes,
    pub state: State,
    /// Whether the peer cannot repair the copy, or has no space for it.
    pub is_stuck: bool,
    /// How much its last attempt has fetched.
    pub bytes: u64,
    /// Whether none of the peer's pending copies has advanced for a long time.
    pub has_peer_stalled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// There are fewer complete copies than the minimum, but the others are being made.
    Copying,
    /// There are fewer complete copies than the minimum, and some of the others have failed or are not planned.
    TooFew,
    /// No available peer has a complete copy, but the cluster had one, or an unavailable peer may have one.
    Lost,
    /// The cluster has never had the content, and cannot fetch it.
    Unavailable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Judgement {
    /// Number of complete copies on available peers.
    pub copies: usize,
    pub shortage: Option<Shortage>,
    pub has_damaged_copy: bool,
}

/// `reports` contains the incomplete copies of this pin.
pub fn judge(pin: &types::Pin, holders: &Holders, reports: &[Report]) -> Judgement {
    let minimum = factors(pin).map(|(min, _)| min);
    let named: Vec<&PeerBytes> = match minimum {
        Some(_) => pin.allocations().iter().chain(pin.leaving()).collect(),
        None => holders.members.keys().collect(),
    };
    let available = || named.iter().copied().filter(|peer| holders.state_of(peer).has_copies());
    let state_of = |peer: &PeerBytes| reports.iter().find(|report| report.peer == *peer).map(|report| report.state);
    let any_is = |state: State| available().any(|peer| state_of(peer) == Some(state));
    let copies = available().filter(|peer| state_of(peer).is_none()).count();

    let working: Vec<&PeerBytes> = match minimum {
        Some(_) => available().filter(|peer| holders.state_of(peer) != HolderState::IpfsDown).collect(),
        None => holders.live().collect(),
    };
    let is_short = |counts: &dyn Fn(Option<State>) -> bool| {
        let state =
            |peer: &&PeerBytes| if counts(state_of(peer)) { CopyState::Complete } else { CopyState::Incomplete };
        Count::of(min_factor(pin), Purpose::Protection, working.iter().map(state)).is_short()
    };
    let is_stuck = reports.iter().any(|report| report.is_stuck && named.contains(&&report.peer));
    let has_failures = is_stuck || is_short(&|state| state.is_none_or(|state| state == State::Pending));
    let too_few = if has_failures { Shortage::TooFew } else { Shortage::Copying };

    let has_missing_holder = minimum.is_some() && available().count() < named.len();
    let has_damaged_copy = any_is(State::Damaged);
    // A peer that has no room will not complete its copy, and nobody can complete one from a damaged source.
    let is_coming = |report: &Report| {
        report.state == State::Pending
            && !(report.is_stuck && pin.stored)
            && available().any(|peer| *peer == report.peer)
    };
    let shortage = if copies > 0 {
        is_short(&|state| state.is_none()).then_some(too_few)
    } else if reports.iter().any(is_coming) && !has_missing_holder && !has_damaged_copy {
        Some(too_few)
    } else if pin.stored || has_damaged_copy || has_missing_holder {
        Some(Shortage::Lost)
    } else {
        Some(Shortage::Unavailable)
    };
    Judgement { copies, shortage, has_damaged_copy }
}

/// Whether a copy that is being made does not advance. A failed move counts too, although the former holders hide it.
pub fn has_stalled(pin: &types::Pin, judged: &Judgement, reports: &[Report]) -> bool {
    let is_hidden = !pin.leaving.is_empty() && judged.shortage.is_none();
    reports.iter().any(|report| match report.state {
        State::Pending => report.has_peer_stalled,
        State::Failed => is_hidden && pin.allocations().contains(&report.peer),
        State::Damaged => false,
    })
}

/// Returns the request to the allocator that replaces the holders which are stuck. `None` if there is no such holder, or
/// if the copy is damaged and there is no complete one from which another peer could fetch the content.
pub fn replacement(pin: &types::Pin, holders: &Holders, reports: &[Report]) -> Option<monitor::Item> {
    let stuck = || reports.iter().filter(|report| report.is_stuck).map(|report| &report.peer);
    let judged = judge(pin, holders, reports);
    let has_stuck_holder = stuck().any(|peer| pin.allocations().contains(peer));
    let lacks_source = judged.copies == 0 && (judged.has_damaged_copy || pin.stored);
    if !has_stuck_holder || lacks_source {
        return None;
    }

    let mut question = moves::question(pin, holders);
    question.exclude.extend(PeerBytes::into_list(stuck().cloned()));
    question.priority.retain(|peer| !question.exclude.contains(peer));
    if !pin.measured {
        question.size_bytes = reports.iter().map(|report| report.bytes).fold(pin.size_bytes, u64::max);
    }
    question.set_growth(monitor::item::Growth::ToMax);
    Some(question)
}

#[cfg(test)]
mod tests {
    use super::super::Member;
    use super::*;

    /// Peers 1 to 3 are live, and peer 4 is away.
    fn holders() -> Holders {
        let state = |peer| if peer == 4 { HolderState::Away } else { HolderState::Live };
        Holders {
            members: (1..=4).map(|peer| (vec![peer].into(), Member { state: state(peer), back_index: 0 })).collect(),
        }
    }

    fn pin(factor: i32, allocations: &[u8], leaving: &[u8]) -> types::Pin {
        let options =
            types::PinOptions { replication_factor_min: factor, replication_factor_max: factor, ..Default::default() };
        let peers = |list: &[u8]| list.iter().map(|peer| vec![*peer]).collect();
        let (allocations, leaving) = (peers(allocations), peers(leaving));
        types::Pin { options: Some(options), allocations, leaving, ..types::Pin::default() }
    }

    fn reports(list: &[(u8, State)]) -> Vec<Report> {
        let report = |(peer, state): &(u8, State)| Report {
            has_peer_stalled: false,
            peer: vec![*peer].into(),
            state: *state,
            is_stuck: *state == State::Damaged,
            bytes: 0,
        };
        list.iter().map(report).collect()
    }

    fn shortage(pin: &types::Pin, list: &[(u8, State)]) -> Option<Shortage> {
        judge(pin, &holders(), &reports(list)).shortage
    }

    // guarantees: H10, P1
    #[test]
    fn only_complete_copies_count() {
        let two = pin(2, &[1, 2], &[]);
        assert_eq!(shortage(&two, &[]), None);
        assert_eq!(shortage(&two, &[(3, State::Damaged)]), None, "peer 3 is not a holder");
        for (state, expected) in
            [(State::Pending, Shortage::Copying), (State::Failed, Shortage::TooFew), (State::Damaged, Shortage::TooFew)]
        {
            assert_eq!(shortage(&two, &[(1, state)]), Some(expected));
            assert_eq!(shortage(&pin(2, &[1, 2], &[3]), &[(1, state)]), None, "the former holder has a copy");
            assert_eq!(shortage(&pin(-1, &[], &[]), &[(1, state)]), Some(expected));
        }
        assert_eq!(shortage(&pin(2, &[1, 4], &[]), &[]), Some(Shortage::TooFew));
        assert_eq!(shortage(&pin(-1, &[], &[]), &[]), None);
    }

    #[test]
    fn content_that_the_cluster_has_had_is_lost_and_other_content_is_unavailable() {
        let (new, failed) = (pin(1, &[1], &[]), [(1, State::Failed)]);
        let stored = types::Pin { stored: true, ..new.clone() };
        assert_eq!(shortage(&new, &failed), Some(Shortage::Unavailable));
        assert_eq!(shortage(&stored, &failed), Some(Shortage::Lost));
        assert_eq!(shortage(&new, &[(1, State::Damaged)]), Some(Shortage::Lost));
        assert_eq!(shortage(&stored, &[(1, State::Pending)]), Some(Shortage::Copying), "an upload in the queue");
        assert_eq!(shortage(&pin(1, &[4], &[]), &[]), Some(Shortage::Lost));
        assert_eq!(shortage(&pin(1, &[1], &[4]), &[(1, State::Pending)]), Some(Shortage::Lost));
        let nowhere = [1, 2, 3].map(|peer| (peer, State::Failed));
        assert_eq!(shortage(&pin(-1, &[], &[]), &nowhere), Some(Shortage::Unavailable));
    }

    #[test]
    fn a_copy_that_cannot_be_completed_does_not_hide_a_loss() {
        let two = types::Pin { stored: true, ..pin(2, &[1, 2], &[]) };
        assert_eq!(shortage(&two, &[(1, State::Damaged), (2, State::Pending)]), Some(Shortage::Lost));
        let mut found = reports(&[(1, State::Failed), (2, State::Pending)]);
        assert_eq!(judge(&two, &holders(), &found).shortage, Some(Shortage::TooFew));
        found[1].is_stuck = true;
        assert_eq!(judge(&two, &holders(), &found).shortage, Some(Shortage::Lost));
    }

    #[test]
    fn a_stuck_holder_is_replaced_only_if_there_is_a_complete_copy() {
        let two = pin(2, &[1, 2], &[]);
        let question = replacement(&two, &holders(), &reports(&[(1, State::Damaged)])).unwrap();
        assert_eq!(question.exclude, [[4], [1]]);
        assert_eq!(replacement(&two, &holders(), &reports(&[(1, State::Damaged), (2, State::Damaged)])), None);
        assert_eq!(replacement(&two, &holders(), &reports(&[(1, State::Pending)])), None);
    }
}
