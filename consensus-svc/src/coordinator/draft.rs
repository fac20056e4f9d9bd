//! A pin that is about to be proposed, and how it gets its peers. Contains only pure functions.

use std::sync::Arc;

use pinfold_common::model::factors::Factors;
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::request::{Copies, NOBODY, Request};
use pinfold_common::model::requests::has_root_everywhere;
use pinfold_common::model::requests::{Requests, is_direct};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::{monitor, storage, types};

use super::holders;
use crate::pinset::census::is_chosen;
use crate::pinset::{PeerTable, versions};

#[derive(Clone, Debug, PartialEq)]
pub struct Draft {
    /// The new pin. If `allocate` is set, its allocations are still missing. Its timestamp includes nanoseconds, as in
    /// the replies of IPFS Cluster, but only whole seconds are stored.
    pub pin: types::Pin,
    pub existing: Option<Arc<types::Pin>>,
    /// The request to the allocator, if the pin needs one.
    pub allocate: Option<monitor::Item>,
    /// The pin object to add. It does not have an ID yet.
    pub object: Option<types::PinObject>,
    /// The removal of the pin object that the new one replaces.
    pub replaced: Option<storage::Unpin>,
    /// The new version of the pin in `replaced`.
    pub predecessor: Option<types::Pin>,
    /// Who has removed the requests that the pin no longer has.
    pub ending: Option<storage::Unpin>,
    /// Peers that hold the existing pin.
    holders: Vec<PeerBytes>,
    /// Peers that have only the root block of the existing pin.
    with_only_root: Vec<PeerBytes>,
    /// The upload link whose result the pin is.
    pub link: Option<types::UsedLink>,
    /// Members that have received the blocks of an upload.
    pub receivers: Vec<PeerBytes>,
    /// Whether named peers are recorded only if they get a copy. For a tenant, that would reveal the requests of others.
    pub forgets_choices: bool,
    /// The allocations if the allocator finds too few peers.
    pub fallback: Option<Vec<PeerBytes>>,
    /// Whether the pin is allocated to peers that cannot take it.
    pub keeps_absent_holders: bool,
    /// The ID of the reservation that the pin replaces, or 0.
    pub ends_reservation: u64,
}

/// Whether peers that were chosen earlier replace the holders of an existing pin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holders {
    Stay,
    /// A user has named the peers, and may move the pin.
    Move,
}

impl Draft {
    pub fn new(pin: types::Pin, existing: Option<Arc<types::Pin>>, peers: &PeerTable) -> Draft {
        let holders = match &existing {
            None => Vec::new(),
            Some(existing) if is_everywhere(existing) => peers.storing().map(|row| row.peer_id().clone()).collect(),
            Some(existing) => existing.allocations().to_vec(),
        };
        let with_only_root = existing.as_deref().map(|pin| with_only_root(pin, &holders, peers)).unwrap_or_default();
        Draft {
            pin,
            existing,
            allocate: None,
            object: None,
            replaced: None,
            predecessor: None,
            ending: None,
            holders,
            with_only_root,
            link: None,
            receivers: Vec::new(),
            forgets_choices: false,
            fallback: None,
            keeps_absent_holders: false,
            ends_reservation: 0,
        }
    }

    /// Makes the members that held a removed pin keep its blocks, even if they are not allocated again.
    pub fn add_former_holders(&mut self, removed: &types::Pin, peers: &PeerTable) {
        let former = removed.allocations().iter().chain(removed.leaving());
        self.holders.extend(former.filter(|peer| peers.storing().any(|row| row.peer_id() == *peer)).cloned());
        self.with_only_root.retain(|peer| !removed.allocations().contains(peer) && !removed.leaving().contains(peer));
    }

    /// Lets a restored pin have too few copies. Its `saved` holders then stand for the missing ones, as they would if
    /// they had failed, so that re-pinning finds the pin when there are more peers.
    pub fn allow_too_few_peers(&mut self, saved: &[PeerBytes], peers: &PeerTable) {
        if let Some(existing) = &self.existing {
            self.fallback = Some(existing.allocations().to_vec());
            return;
        }
        let Some((min, _)) = counts(factors_of(&self.pin)) else { return };
        let mut allocations = self.pin.allocations().to_vec();
        for peer in saved {
            let is_refused = peers.member(peer).is_some_and(|row| row.removing || row.witness);
            if allocations.len() < min && !allocations.contains(peer) && !is_refused {
                allocations.push(peer.clone());
            }
        }
        if allocations.len() >= min {
            self.fallback = Some(allocations);
        }
    }

    /// Returns false if the pin needs more peers than there are.
    pub fn use_fallback(&mut self, peers: &PeerTable) -> bool {
        let Some(allocations) = self.fallback.take() else { return false };
        self.keeps_absent_holders = self.existing.is_none() && !allocations.iter().all(|peer| peers.can_take(peer));
        self.set_allocations(allocations);
        true
    }

    /// Changes an existing pin after some of its requests have ended. If the others need fewer copies, the pin leaves
    /// some of its peers. This needs no allocator, so it works even if all disks are full.
    pub fn with_requests(existing: Arc<types::Pin>, requests: &Requests, peers: &PeerTable) -> Draft {
        let mut pin = types::Pin { revision: 0, ..existing.as_ref().clone() };
        if !requests.has_unattributed_objects() {
            pin.objects = requests.0.iter().map(Request::objects).sum();
        }
        requests.apply_to(&mut pin);
        let before = factors_of(&existing);
        let was_everywhere = is_everywhere(&existing);
        let had_root_elsewhere = has_root_everywhere(&existing) || !existing.root_holders.is_empty();
        let mut draft = Draft::new(pin, Some(existing), peers);
        if had_root_elsewhere && is_direct(draft.pin.max_depth) {
            draft.place_root(requests, peers);
            return draft;
        }
        let Some((min, max)) = counts(factors_of(&draft.pin)) else { return draft };
        if !was_everywhere && draft.holders.len() <= max {
            return draft;
        }

        let mut candidates = eligible(draft.holders.clone(), peers);
        if candidates.len() < min {
            // Keep all copies while so few peers are available.
            let options = draft.pin.options.get_or_insert_default();
            options.replication_factor_min = before.min;
            options.replication_factor_max = before.max;
        } else {
            if was_everywhere {
                // The end of a CID is random, so such pins are spread over the peers.
                let first = usize::from(draft.pin.cid.last().copied().unwrap_or(0)) % candidates.len();
                candidates.rotate_left(first);
            }
            let staying = holders::needed(requests, &candidates);
            holders::make_room(&mut draft.pin, staying.len());
            draft.set_allocations(staying);
        }
        requests.record_in(&mut draft.pin);
        draft
    }

    /// Gives a pin the state that it had before its last change. The earlier holders still have what they had, even if
    /// they are away now.
    pub fn reverting(existing: Arc<types::Pin>, earlier: &types::Pin, peers: &PeerTable) -> Draft {
        let mut draft = Draft::new(types::Pin { revision: 0, ..earlier.clone() }, Some(existing), peers);
        draft.keeps_absent_holders = !earlier.allocations().iter().all(|peer| peers.can_take(peer));
        draft.set_allocations(earlier.allocations().to_vec());
        draft
    }

    /// Gives direct requests holders of their own, after the last recursive one has ended. Other peers have the root block.
    fn place_root(&mut self, requests: &Requests, peers: &PeerTable) {
        if is_everywhere(&self.pin) {
            return self.set_allocations(Vec::new());
        }
        let others = peers.storing().filter(|row| !row.removing).map(|row| row.peer_id());
        let mut candidates = self.holders.clone();
        candidates.extend(others.filter(|peer| !self.holders.contains(peer)).cloned());
        candidates.sort_by_key(|peer| !peers.can_take(peer));
        let staying = holders::needed(requests, &candidates);
        self.keeps_absent_holders = staying.iter().any(|peer| !peers.can_take(peer) && !self.holders.contains(peer));
        holders::make_room(&mut self.pin, staying.len());
        self.set_allocations(staying);
        requests.record_in(&mut self.pin);
    }

    /// Places a pin that has several requests. Each keeps its holders, and `chosen` are added for the new one. `preset`
    /// are peers that have the blocks; without them, the allocator chooses further peers.
    pub fn share(&mut self, requests: &Requests, chosen: &[PeerBytes], preset: Vec<PeerBytes>, peers: &PeerTable) {
        let added = chosen.iter().filter(|peer| !self.holders.contains(peer));
        let candidates = eligible(self.holders.iter().chain(added).cloned().collect(), peers);
        let mut needed = holders::needed(requests, &candidates);
        holders::make_room(&mut self.pin, needed.len());
        requests.record_in(&mut self.pin);

        if preset.is_empty() {
            let mut current = self.holders.clone();
            current.retain(|peer| needed.contains(peer) || !peers.can_take(peer));
            self.allocate = Some(self.question(current, chosen.to_vec(), monitor::item::Growth::ToMax, peers));
            return;
        }
        // The holders of a direct pin have only the root block.
        if self.existing.as_ref().is_some_and(|pin| is_direct(pin.max_depth)) {
            needed.retain(|peer| requests.0.iter().any(|request| request.chosen_peers.contains(peer)));
        }
        let others: Vec<PeerBytes> = preset.into_iter().filter(|peer| !needed.contains(peer)).collect();
        self.use_preset([needed, others].concat(), Holders::Move, peers);
    }

    /// Lets a request succeed if the present holders satisfy it, even if there are too few peers for other requests.
    pub fn be_content_with(&mut self, copies: Copies, peers: &PeerTable) {
        let available = eligible(self.holders.clone(), peers).len();
        if matches!(copies, Copies::Between { min, .. } if min as usize <= available) {
            self.fallback = self.existing.as_ref().map(|pin| pin.allocations().to_vec());
        }
    }

    pub fn to_put(&self) -> storage::Put {
        let mut pin = self.pin.clone();
        if let Some(existing) = self.existing.as_ref().filter(|_| self.forgets_choices) {
            holders::forget_choices_without_effect(&mut pin, existing);
        }
        let mut predecessor = self.predecessor.clone();
        // These pins no longer count the replaced object, but `apply` subtracts it.
        for changed in std::iter::once(&mut pin).chain(&mut predecessor) {
            if self.replaced.as_ref().is_none_or(|replaced| replaced.cid != changed.cid) {
                continue;
            }
            // It then removes a pin that has neither objects nor owners.
            if changed.objects == 0 && changed.owners.is_empty() {
                changed.owners.push(NOBODY.to_owned());
            }
            changed.objects += 1;
        }
        let uses_link = self.link.clone().map(|types::UsedLink { id, expire_at_seconds }| {
            Box::new(storage::UseLink { id, expire_at_seconds, root: pin.cid.clone(), is_pinned: true })
        });
        storage::Put {
            pin: Some(pin),
            uses_link,
            expected_revision: self.expected_revision(),
            object: self.object.clone().map(Box::new),
            replaced: self.replaced.clone().map(Box::new),
            predecessor: predecessor.map(Box::new),
            ending: self.ending.clone().map(Box::new),
            keeps_absent_holders: self.keeps_absent_holders,
            ends_reservation: self.ends_reservation,
            ..storage::Put::default()
        }
    }

    /// The revision that the existing pin must have when the new one is applied. 0: the CID must not be pinned yet.
    pub fn expected_revision(&self) -> u64 {
        self.existing.as_ref().map_or(0, |pin| pin.revision)
    }

    /// Sets the allocations. Other peers that have a copy are added to the pin's `leaving` list. They keep their copies
    /// until the new holders have the content. Peers that have only the root block must not fetch the rest, so they are
    /// added to `root_holders`.
    pub fn set_allocations(&mut self, mut allocations: Vec<PeerBytes>) {
        if self.pin.owners.len() as u64 + self.pin.objects > 1 {
            // The oldest holders come first, because they stay when later requests end.
            let age = |peer: &PeerBytes| self.holders.iter().position(|holder| holder == peer).unwrap_or(usize::MAX);
            allocations.sort_by_key(age);
        }
        self.pin.allocations = PeerBytes::into_list(allocations);
        self.pin.leaving = Vec::new();
        self.pin.root_holders = Vec::new();
        if is_everywhere(&self.pin) {
            return;
        }
        let former = self.existing.iter().flat_map(|existing| existing.leaving());
        for peer in former.chain(&self.holders).chain(&self.receivers).chain(&self.with_only_root) {
            let listed = [self.pin.allocations(), self.pin.leaving(), self.pin.root_holders()];
            if listed.iter().any(|list| list.contains(peer)) {
                continue;
            }
            if !is_direct(self.pin.max_depth) && self.with_only_root.contains(peer) && !self.receivers.contains(peer) {
                self.pin.root_holders.push(peer.to_vec());
            } else {
                self.pin.leaving.push(peer.to_vec());
            }
        }
    }

    /// Lets the allocator choose the peers. It keeps the present ones, and prefers those in `priority` to all others.
    pub fn ask_allocator(&mut self, priority: Vec<PeerBytes>, peers: &PeerTable) {
        let current = self.existing.as_ref().map(|pin| pin.allocations().to_vec()).unwrap_or_default();
        self.allocate = Some(self.question(current, priority, monitor::item::Growth::ToMax, peers));
    }

    /// Uses peers that were chosen earlier, for an upload or for the pin that the request copies. An existing pin does
    /// not get fewer peers than it has, unless its maximum demands it. The allocator adds peers if there are too few.
    pub fn use_preset(&mut self, preset: Vec<PeerBytes>, holders: Holders, peers: &PeerTable) {
        let (min, max) = counts(factors_of(&self.pin)).unwrap_or_default();
        let chosen = eligible(preset, peers);
        let mut present = eligible(self.holders.clone(), peers);
        let existing = self.existing.as_deref();
        let is_move = holders == Holders::Move || existing.is_some_and(is_everywhere);
        let at_least = if is_move { min } else { present.len().max(min) };
        let copies = chosen.len().max(at_least).min(max);
        if present.len() > copies {
            present.sort_by_key(|peer| !chosen.contains(peer));
        }

        // The holders of a direct pin have only the root block.
        let was_direct = existing.is_some_and(|pin| PinMode::of_depth(pin.max_depth) == PinMode::Direct);
        let (mut allocations, others) = if is_move || was_direct { (chosen, present) } else { (present, chosen) };
        let others: Vec<PeerBytes> = others.into_iter().filter(|peer| !allocations.contains(peer)).collect();
        allocations.extend(others);
        allocations.truncate(copies);

        if allocations.len() < min {
            let growth = monitor::item::Growth::IfBelowMin;
            self.allocate = Some(self.question(allocations.clone(), self.receivers.clone(), growth, peers));
        }
        self.set_allocations(allocations);
    }

    /// Lets the preferred peers of a question take the place of holders that have only the root block, and that nobody has
    /// chosen.
    pub fn give_way_to_preferred(&self, question: &mut monitor::Item) {
        if question.priority.is_empty() || is_direct(self.pin.max_depth) {
            return;
        }
        let may_leave = |peer: &PeerBytes| self.with_only_root.contains(peer) && !is_chosen(&self.pin, peer);
        question.current.retain(|peer| question.priority.contains(peer) || !may_leave(PeerBytes::of(peer)));
    }

    fn question(
        &self,
        current: Vec<PeerBytes>,
        priority: Vec<PeerBytes>,
        growth: monitor::item::Growth,
        peers: &PeerTable,
    ) -> monitor::Item {
        let factors = factors_of(&self.pin);
        let former_holders = self.existing.iter().flat_map(|pin| pin.leaving());
        let with_blocks = former_holders.chain(&self.holders).chain(&self.receivers);
        monitor::Item {
            cid: self.pin.cid.clone(),
            replication_factor_min: factors.min,
            replication_factor_max: factors.max,
            current: PeerBytes::into_list(current),
            priority: PeerBytes::into_list(priority),
            // `apply` would reject these members.
            exclude: peers
                .members()
                .filter(|row| !peers.can_take(row.peer_id()))
                .map(|row| row.peer_id.clone())
                .collect(),
            growth: growth as i32,
            size_bytes: self.pin.size_bytes,
            stocked: PeerBytes::into_list(with_blocks.cloned()),
            displaceable: Vec::new(),
        }
    }

    /// Returns the existing pin if the new one differs only in its timestamp, and records neither a pin object nor a link.
    pub fn unchanged(&self) -> Option<&Arc<types::Pin>> {
        let existing = self.existing.as_ref().filter(|_| self.object.is_none() && self.link.is_none())?;
        let mut same = self.pin.clone();
        same.timestamp = existing.timestamp;
        same.revision = existing.revision;
        if same_peers(same.allocations(), existing.allocations()) {
            same.allocations = existing.allocations.clone();
        }
        (same == **existing).then_some(existing)
    }
}

/// See [`Draft::with_only_root`]. `holders` are those of `pin`.
fn with_only_root(pin: &types::Pin, holders: &[PeerBytes], peers: &PeerTable) -> Vec<PeerBytes> {
    if is_direct(pin.max_depth) && versions::all_have(peers, versions::ROOT_HOLDERS) {
        return [holders, pin.leaving()].concat();
    }
    // Re-pinning may have given one of them a copy since.
    let has_copy = |peer: &PeerBytes| holders.contains(peer) || pin.leaving().contains(peer);
    pin.root_holders().iter().filter(|peer| !has_copy(peer)).cloned().collect()
}

fn same_peers(left: &[PeerBytes], right: &[PeerBytes]) -> bool {
    left.len() == right.len() && left.iter().all(|peer| right.contains(peer))
}

/// Leaves out the peers that cannot take pins.
fn eligible(mut list: Vec<PeerBytes>, peers: &PeerTable) -> Vec<PeerBytes> {
    list.retain(|peer| peers.can_take(peer));
    list
}

fn factors_of(pin: &types::Pin) -> Factors {
    let factors = |options: &types::PinOptions| Factors {
        min: options.replication_factor_min,
        max: options.replication_factor_max,
    };
    pin.options.as_ref().map_or(Factors { min: 0, max: 0 }, factors)
}

/// The minimum and the maximum number of copies; `None` for all peers.
fn counts(factors: Factors) -> Option<(usize, usize)> {
    let min = usize::try_from(factors.min).ok()?;
    let max = usize::try_from(factors.max).ok()?;
    if min == 0 { None } else { Some((min, max)) }
}

/// Whether all peers hold this pin.
pub fn is_everywhere(pin: &types::Pin) -> bool {
    factors_of(pin) == Factors { min: -1, max: -1 }
}
