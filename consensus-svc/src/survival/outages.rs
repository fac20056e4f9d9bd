//! Computes what the failure of some peers would cost. Contains only pure functions.
//!
//! The result is never too good: a copy counts only if its peer has just confirmed it, and a vote only if its peer is
//! ready. The copies of former holders do not count, because nobody knows whether they were ever complete.

use std::collections::{BTreeMap, HashMap};

use pinfold_proto::connector::incomplete_copy::State;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types::outage::Scope;
use pinfold_proto::types::{Outage, Pin, Placed};

use super::room::Demand;
use crate::pinset::census::{Census, PeerNumber};

/// Maximum number of CIDs that an outage names.
pub const MAX_NAMED: usize = 5;

/// A member, with what it has just answered.
#[derive(Clone, Debug, Default)]
pub struct Member {
    pub placed: Placed,
    /// Whether it has listed all of its incomplete copies, so that the others are complete.
    pub has_confirmed: bool,
    /// The space that it has for new copies. `None` if it takes none.
    pub room_bytes: Option<u64>,
    /// The voters that it has failed to reach.
    pub unreachable: Vec<PeerBytes>,
}

impl Member {
    /// A peer that has not answered may only be slow. Stopping it then costs its copies, which are not lost yet.
    pub fn assume_serving(&mut self) {
        self.placed.serves |= !self.placed.witness;
    }
}

/// A pin, with the peers that have reported their copies as incomplete.
pub struct IncompletePin {
    pub pin: Pin,
    pub reports: Vec<(PeerBytes, State)>,
}

/// Pins that have their copies on the same peers. Peers are positions in [`Situation::members`].
struct Copies {
    pins: u64,
    bytes: u64,
    examples: Vec<CidBytes>,
    /// 0 for pins on all peers.
    min_copies: usize,
    /// The serving peers that have confirmed their copies.
    complete: Vec<usize>,
    /// The serving peers to which the pins are allocated.
    holders: Vec<usize>,
    /// These, and the serving former holders.
    involved: Vec<usize>,
    /// Whether the content cannot be read now, as far as anybody knows.
    is_unreadable: bool,
}

/// Where the copies and the votes are at one moment.
pub struct Situation {
    members: Vec<Member>,
    positions: HashMap<PeerBytes, usize>,
    copies: Vec<Copies>,
    /// For each member, the positions in `copies` in which it is involved.
    by_member: Vec<Vec<usize>>,
    unreadable_pins: u64,
}

impl Situation {
    /// The copies of the pins in `census` count as complete, so it must not contain the `incomplete` ones.
    pub fn new(members: Vec<Member>, census: &Census, incomplete: &[IncompletePin]) -> Situation {
        let positions =
            members.iter().enumerate().map(|(at, member)| (member.placed.peer_id.clone().into(), at)).collect();
        let by_member = vec![Vec::new(); members.len()];
        let mut situation = Situation { members, positions, copies: Vec::new(), by_member, unreadable_pins: 0 };

        let serving: Vec<Option<usize>> = census.peers().iter().map(|peer| situation.serving(peer)).collect();
        let among = |numbers: &[PeerNumber]| numbers.iter().filter_map(|number| serving[*number as usize]).collect();
        for (placement, group) in census.groups() {
            let min_copies = placement.min_copies as usize;
            let copies = situation.copies_on(min_copies, among(&placement.holders), among(&placement.former_holders));
            situation.add(Copies { pins: group.pins, bytes: group.bytes, examples: group.examples.clone(), ..copies });
        }
        for pin in incomplete {
            if let Some(copies) = situation.incomplete_copies(pin) {
                situation.add(copies);
            }
        }
        situation
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The outage of each peer, of each machine and of each zone.
    pub fn single_outages(&self) -> Vec<Outage> {
        let mut outages = Vec::new();
        let mut machines: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        let mut zones: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (at, Member { placed, .. }) in self.members.iter().enumerate() {
            outages.push(self.outage(Scope::Peer, &placed.peername, &[at]));
            machines.entry(&placed.machine).or_default().push(at);
            if !placed.zone.is_empty() {
                zones.entry(&placed.zone).or_default().push(at);
            }
        }
        outages.extend(machines.iter().map(|(name, stopped)| self.outage(Scope::Machine, name, stopped)));
        outages.extend(zones.iter().map(|(name, stopped)| self.outage(Scope::Zone, name, stopped)));
        outages
    }

    /// `stopped` has positions in [`Situation::members`], each once.
    pub fn outage(&self, scope: Scope, name: &str, stopped: &[usize]) -> Outage {
        let mut is_stopped = vec![false; self.members.len()];
        for at in stopped {
            is_stopped[*at] = true;
        }
        let mut outage = Outage {
            scope: scope.into(),
            name: name.to_owned(),
            peers: stopped.iter().map(|at| self.members[*at].placed.peer_id.clone()).collect(),
            changes_stop: !self.has_majority(&is_stopped),
            other_unreadable_pins: self.unreadable_pins,
            ..Outage::default()
        };
        let rooms = self
            .members
            .iter()
            .zip(&is_stopped)
            .map(|(member, is_stopped)| member.room_bytes.filter(|_| member.placed.serves && !is_stopped));
        let mut demand = Demand::new(rooms.collect());
        for copies in self.affected(stopped, &is_stopped) {
            if copies.complete.iter().any(|at| !is_stopped[*at]) {
                demand.add(copies.min_copies, &copies.holders, copies.pins, copies.bytes);
                continue;
            }
            outage.unreadable_pins += copies.pins;
            outage.unreadable_bytes = outage.unreadable_bytes.saturating_add(copies.bytes);
            if copies.min_copies == 1 && copies.holders.len() == 1 {
                outage.single_copy_pins += copies.pins;
            }
            if copies.is_unreadable {
                outage.other_unreadable_pins -= copies.pins;
                outage.already_unreadable_pins += copies.pins;
            }
            if scope == Scope::Chosen {
                let wanted = MAX_NAMED - outage.unreadable_cids.len();
                outage.unreadable_cids.extend(CidBytes::into_list(copies.examples.iter().take(wanted).cloned()));
            }
        }
        outage.repair_bytes = demand.bytes();
        outage.lacking_bytes = demand.lacking_bytes();
        outage.unrepairable_pins = demand.unrepairable_pins();
        outage
    }

    /// Whether too few peers with room would remain for a new pin with this minimum of copies.
    pub fn refuses_new_pins(&self, outage: &Outage, min_copies: usize) -> bool {
        let remaining = self.members.iter().filter(|member| !outage.peers.contains(&member.placed.peer_id));
        remaining.filter(|member| member.placed.serves && member.room_bytes > Some(0)).count() < min_copies.max(1)
    }

    /// Whether a pin without incomplete copies has no confirmed copy apart from those on the stopped peers.
    pub fn depends_on(&self, pin: &Pin, stopped: &[usize]) -> bool {
        self.copies_of(pin).complete.iter().all(|at| stopped.contains(at))
    }

    /// Whether a member is a holder or a former holder of a pin, and no other peer has confirmed a copy.
    pub fn is_only_on(&self, pin: &IncompletePin, member: usize) -> bool {
        self.incomplete_copies(pin)
            .is_some_and(|copies| copies.involved.contains(&member) && copies.complete.iter().all(|at| *at == member))
    }

    /// The copies in which a stopped peer is involved, each once.
    fn affected<'a>(&'a self, stopped: &'a [usize], is_stopped: &'a [bool]) -> impl Iterator<Item = &'a Copies> {
        stopped.iter().flat_map(move |member| {
            let own = self.by_member[*member].iter().map(|at| &self.copies[*at]);
            own.filter(move |copies| copies.involved.iter().find(|at| is_stopped[**at]) == Some(member))
        })
    }

    fn has_majority(&self, is_stopped: &[bool]) -> bool {
        let voters = || self.members.iter().zip(is_stopped).filter(|(member, _)| member.placed.voter);
        let working =
            || voters().filter(|(member, is_stopped)| member.placed.follows && !**is_stopped).map(|(member, _)| member);
        let misses = |one: &Member, other: &Member| one.unreachable.contains(other.placed.peer_id());
        working().any(|candidate| {
            let reached = working().filter(|voter| !misses(candidate, voter) && !misses(voter, candidate));
            2 * reached.count() > voters().count()
        })
    }

    fn serving(&self, peer: &PeerBytes) -> Option<usize> {
        self.positions.get(peer).copied().filter(|at| self.members[*at].placed.serves)
    }

    fn copies_on(&self, min_copies: usize, mut holders: Vec<usize>, former_holders: Vec<usize>) -> Copies {
        if min_copies == 0 {
            holders = (0..self.members.len()).filter(|at| self.members[*at].placed.serves).collect();
        }
        let mut involved = [&holders[..], &former_holders].concat();
        involved.sort_unstable();
        involved.dedup();
        let complete = holders.iter().copied().filter(|at| self.members[*at].has_confirmed).collect();
        let is_unreadable = involved.is_empty();
        Copies { pins: 0, bytes: 0, examples: Vec::new(), min_copies, complete, holders, involved, is_unreadable }
    }

    fn copies_of(&self, pin: &Pin) -> Copies {
        let among = |peers: &[PeerBytes]| peers.iter().filter_map(|peer| self.serving(peer)).collect();
        let min_copies = pin.options.as_ref().map_or(0, |options| options.replication_factor_min);
        let copies =
            self.copies_on(usize::try_from(min_copies).unwrap_or(0), among(pin.allocations()), among(pin.leaving()));
        Copies { pins: 1, bytes: pin.size_bytes, examples: vec![pin.cid().clone()], ..copies }
    }

    /// `None` for content that the cluster has never had, and cannot fetch.
    fn incomplete_copies(&self, incomplete: &IncompletePin) -> Option<Copies> {
        let IncompletePin { pin, reports } = incomplete;
        let mut copies = self.copies_of(pin);
        let state_of = |at: &usize| {
            reports.iter().find(|(peer, _)| *peer == self.members[*at].placed.peer_id).map(|(_, state)| *state)
        };
        copies.complete.retain(|at| state_of(at).is_none());
        if !pin.stored
            && !copies.involved.is_empty()
            && copies.involved.iter().all(|at| state_of(at) == Some(State::Failed))
        {
            return None;
        }
        // A pending copy may be an upload that is being checked. After a failure, it is more likely to wait for a source.
        let has_absent_peer = pin.allocations().iter().chain(pin.leaving()).any(|peer| self.serving(peer).is_none());
        let has_damage = reports.iter().any(|(_, state)| *state == State::Damaged);
        let may_be_complete = |at: &usize| match state_of(at) {
            None => true,
            Some(State::Pending) => !has_absent_peer && !has_damage,
            Some(State::Failed | State::Damaged) => false,
        };
        copies.is_unreadable = !copies.involved.iter().any(may_be_complete);
        Some(copies)
    }

    fn add(&mut self, copies: Copies) {
        if copies.is_unreadable {
            self.unreadable_pins += copies.pins;
        }
        for member in &copies.involved {
            self.by_member[*member].push(self.copies.len());
        }
        self.copies.push(copies);
    }
}
