//! Ranks the peers for one batch of allocations. All functions are pure.
//!
//! The metrics in `allocate_by` are compared in order. Each metric is one level of the ranking:
//!
//! - The leading *partitionable* metrics (tags) divide the peers into nested groups, such as regions and zones. The
//!   machine of a peer is the smallest group. Each copy goes where the fewest other copies are
//!   ([`pinfold_common::model::spread`]). Among such groups, the one with the highest total weight comes first.
//! - The first other metric ranks the peers inside a group. The remaining metrics only break ties.
//!
//! Free space is divided by the capacity, so that peers fill evenly. Metrics arrive with a delay. To prevent a burst of
//! pins from going to a single peer, weights are also corrected for recent reservations. Remaining ties are broken by
//! the number of reservations, and then by a hash of CID and peer ID.

use std::cmp::Ordering;
use std::collections::HashMap;

use pinfold_common::PeerId;
use pinfold_common::model::metric::{FREESPACE, NUMPIN, PINQUEUE, REPOSIZE};
use pinfold_common::model::spread::crowding;
use pinfold_proto::types::Disk;

use super::reservations::Reservations;

/// Maximum number of metrics in `allocate_by`.
pub const MAX_LEVELS: usize = 8;
/// A pin of unknown size prefers peers with this much free space, or with half as much as the peer that has most.
const AMPLE_BYTES: f64 = (1 << 30) as f64;

/// Whether the copies on a member count as replicas, and whether the member may get new pins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// The peer is alive, and gets new pins if its metrics allow it.
    Available,
    /// The peer is alive but unreliable: it has repeatedly disappeared and returned, its connector or IPFS node does
    /// not respond, one of its ports is closed, or it does not follow the log. It gets new pins only if no other peer is left.
    Degraded,
    /// The peer has not been heard from recently, but the leader has not declared it away yet. Its copies still count
    /// as replicas, but it gets no new pins.
    Suspect,
    /// The peer has never been heard from. Its copies count as replicas, but it gets no new pins.
    NeverHeard,
    /// The peer is moving its pins to other peers. Its copies do not count as replicas.
    Draining,
    /// The leader has declared the peer away. Its copies do not count as replicas.
    Away,
    /// The peer stores no content.
    Witness,
}

/// What is known about one metric of one peer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Reading<'a> {
    Usable {
        weight: i64,
        value: &'a str,
        partitionable: bool,
    },
    /// The peer has never published the metric.
    Absent,
    Expired,
    /// The peer has marked the metric as invalid. Peers report a full disk in this way.
    Invalid,
}

/// A member, with its reading of each metric in `allocate_by`.
#[derive(Clone, Debug)]
pub struct MemberMetrics<'a> {
    pub peer: PeerId,
    pub availability: Availability,
    pub readings: Vec<Reading<'a>>,
    /// The last known values of the leading tags in `allocate_by`, followed by the machine.
    pub domains: Vec<String>,
    pub disk: Option<Disk>,
}

/// Why a peer gets no new pins. The numbers are indexes of metrics in `allocate_by`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ineligibility {
    Availability(Availability),
    Absent(usize),
    Expired(usize),
    Invalid(usize),
    /// No peer has published any of the metrics in `allocate_by`.
    NoMetric,
}

/// How recent reservations change the weight of a metric.
#[derive(Clone, Copy, Debug)]
enum Correction {
    Space,
    Used,
    Queue { bucket: f64 },
    Count,
    None,
}

impl Correction {
    fn of(name: &str, pinqueue_bucket: u64) -> Correction {
        match name {
            FREESPACE => Correction::Space,
            REPOSIZE => Correction::Used,
            PINQUEUE => Correction::Queue { bucket: pinqueue_bucket.max(1) as f64 },
            NUMPIN => Correction::Count,
            _ => Correction::None,
        }
    }

    /// Reduces the weight of a peer or group by the space that was recently reserved there: `bytes` for `items` pins.
    /// `size` is its capacity, relative to the mean capacity of a peer.
    fn apply(self, weight: f64, bytes: f64, items: f64, size: f64) -> f64 {
        match self {
            Correction::Space => (weight - bytes).max(0.0) / (items + size),
            Correction::Used => (weight - bytes - 1.0) * (items + 1.0),
            Correction::Queue { bucket } => weight - (items / bucket).floor(),
            Correction::Count => (weight - 1.0) * (items + 1.0),
            Correction::None => weight,
        }
    }
}

/// One metric of `allocate_by`.
#[derive(Debug)]
struct Level {
    /// Position in `allocate_by`.
    position: usize,
    correction: Correction,
    /// The distinct values of a partitionable metric. The index of a value identifies the group of all peers with this
    /// value.
    groups: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Peer {
    pub id: PeerId,
    pub availability: Availability,
    pub ineligibility: Option<Ineligibility>,
    /// Its capacity, relative to the mean. 1 if it is unknown.
    size: f64,
    /// Its free space before reservations. Infinite if it is unknown.
    free_bytes: f64,
}

/// What the choice of peers must know about a pin.
#[derive(Clone, Copy, Debug)]
pub(super) struct Want {
    pub cid_hash: u64,
    /// 0 if the size is unknown.
    pub bytes: f64,
}

/// The values by which peers are compared. The struct is small, so that the values of a thousand peers fit into the
/// CPU's L1 cache.
#[derive(Clone, Copy, Debug)]
struct Rank {
    /// Corrected weight of the first metric that is not partitionable.
    key: f64,
    /// Sum of the corrected weights of the remaining metrics.
    rest: f64,
    items: f64,
    hash: u64,
}

/// All members as they are when a batch is allocated. Other code refers to a peer by its index.
#[derive(Debug)]
pub struct Ranking {
    names: Vec<String>,
    levels: Vec<Level>,
    /// Number of partitionable levels, which divide the peers into groups. They come before all other levels.
    group_levels: usize,
    pub(super) peers: Vec<Peer>,
    ranks: Vec<Rank>,
    bytes: Vec<f64>,
    /// Weights of all peers. All weights of one peer are adjacent, in the order of the levels.
    weights: Vec<f64>,
    /// The failure domains of each peer: its group indexes in the order of the partitionable levels, and its machine.
    domains: Vec<Vec<u32>>,
    /// Whether some peers share a domain that others are not in.
    has_domains: bool,
    /// See [`AMPLE_BYTES`].
    ample_bytes: f64,
    by_id: HashMap<PeerId, u32>,
    /// Peers that may get new pins.
    pub(super) available: Vec<u32>,
    /// Peers that get new pins only if `available` does not contain enough peers.
    pub(super) degraded: Vec<u32>,
    pub(super) mean_item_bytes: f64,
    /// Peer and size of each copy that this batch has allocated. The caller adds them to the [`Reservations`].
    pub allocated: Vec<(PeerId, f64)>,
}

impl Ranking {
    /// `allocate_by` has at most `MAX_LEVELS` names. Each member must have one reading for each name. A metric that no
    /// peer has published is ignored.
    pub fn new(
        allocate_by: &[String],
        pinqueue_bucket: u64,
        members: &[MemberMetrics<'_>],
        reservations: &Reservations,
    ) -> Ranking {
        assert!(allocate_by.len() <= MAX_LEVELS, "allocate_by has more than {MAX_LEVELS} metrics");
        let mut levels: Vec<Level> = Vec::new();
        let mut group_levels = 0;
        for (position, name) in allocate_by.iter().enumerate() {
            let readings = || members.iter().map(|member| member.readings[position]);
            if readings().all(|reading| reading == Reading::Absent) {
                continue;
            }
            let usable = readings().filter(|reading| matches!(reading, Reading::Usable { .. })).count();
            // The majority of the peers that publish a metric decides whether it is partitionable. A single peer with a
            // wrong setting therefore has no effect.
            let flagged =
                readings().filter(|reading| matches!(reading, Reading::Usable { partitionable: true, .. })).count();
            if flagged * 2 > usable && group_levels == levels.len() {
                group_levels += 1;
            }
            levels.push(Level { position, correction: Correction::of(name, pinqueue_bucket), groups: Vec::new() });
        }
        let mut ranking = Ranking {
            names: allocate_by.to_vec(),
            peers: Vec::with_capacity(members.len()),
            ranks: Vec::with_capacity(members.len()),
            bytes: Vec::with_capacity(members.len()),
            weights: Vec::with_capacity(members.len() * levels.len()),
            domains: Vec::with_capacity(members.len()),
            has_domains: false,
            ample_bytes: 0.0,
            by_id: HashMap::with_capacity(members.len()),
            available: Vec::new(),
            degraded: Vec::new(),
            mean_item_bytes: reservations.mean_item_bytes(),
            allocated: Vec::new(),
            levels,
            group_levels,
        };
        let capacities: Vec<f64> = members.iter().filter_map(capacity).collect();
        let mean_capacity = capacities.iter().sum::<f64>() / capacities.len() as f64;
        let mut group_numbers: Vec<HashMap<&str, u32>> = vec![HashMap::new(); group_levels + 1];
        for (index, member) in (0..).zip(members) {
            let size = capacity(member).map_or(1.0, |capacity| capacity / mean_capacity);
            ranking.add(index, member, size, &mut group_numbers, reservations);
        }

        let has_several_groups = group_numbers[..group_levels].iter().any(|groups| groups.len() > 1);
        let machines = group_numbers[group_levels].len();
        let some_share_a_machine = machines > 1 && machines < members.len();
        ranking.has_domains = has_several_groups || some_share_a_machine;

        let most_free_bytes =
            ranking.available.iter().map(|index| ranking.unreserved_bytes(*index)).fold(0.0, f64::max);
        ranking.ample_bytes = AMPLE_BYTES.min(most_free_bytes / 2.0);
        ranking
    }

    fn add<'a>(
        &mut self,
        index: u32,
        member: &'a MemberMetrics<'a>,
        size: f64,
        group_numbers: &mut [HashMap<&'a str, u32>],
        reservations: &Reservations,
    ) {
        let mut domains = Vec::with_capacity(self.group_levels + 1);
        let mut missing = self.levels.is_empty().then_some(Ineligibility::NoMetric);
        for (number, level) in self.levels.iter_mut().enumerate() {
            let (weight, value) = match member.readings[level.position] {
                Reading::Usable { weight, value, .. } => (weight as f64, Some(value)),
                Reading::Absent | Reading::Expired | Reading::Invalid => (0.0, None),
            };
            missing = missing.or(match member.readings[level.position] {
                Reading::Usable { .. } => None,
                Reading::Absent => Some(Ineligibility::Absent(level.position)),
                Reading::Expired => Some(Ineligibility::Expired(level.position)),
                Reading::Invalid => Some(Ineligibility::Invalid(level.position)),
            });
            self.weights.push(weight);
            if number < self.group_levels {
                // A peer whose metric has expired gets no new pins, but its copies are still in its domain.
                let group = value.or(member.domains.get(level.position).map(String::as_str)).map(|value| {
                    *group_numbers[number].entry(value).or_insert_with(|| {
                        level.groups.push(value.to_owned());
                        level.groups.len() as u32 - 1
                    })
                });
                domains.push(group.unwrap_or(0));
            }
        }

        let machine = member.domains.last().map_or("", String::as_str);
        let machines = &mut group_numbers[self.group_levels];
        let next = machines.len() as u32;
        domains.push(*machines.entry(machine).or_insert(next));
        self.domains.push(domains);

        let ineligibility = match member.availability {
            Availability::Available | Availability::Degraded => missing,
            Availability::Suspect
            | Availability::NeverHeard
            | Availability::Draining
            | Availability::Away
            | Availability::Witness => Some(Ineligibility::Availability(member.availability)),
        };
        match (member.availability, ineligibility) {
            (Availability::Available, None) => self.available.push(index),
            (Availability::Degraded, None) => self.degraded.push(index),
            (_, Some(_)) => {}
            (
                Availability::Suspect
                | Availability::NeverHeard
                | Availability::Draining
                | Availability::Away
                | Availability::Witness,
                None,
            ) => {}
        }
        let free_bytes =
            member.disk.map_or(f64::INFINITY, |disk| disk.capacity_bytes.saturating_sub(disk.used_bytes) as f64);
        self.peers.push(Peer { id: member.peer, availability: member.availability, ineligibility, size, free_bytes });
        let hash = hash_bytes(&member.peer.to_bytes());
        self.ranks.push(Rank { key: 0.0, rest: 0.0, items: reservations.items(&member.peer), hash });
        self.bytes.push(reservations.bytes(&member.peer));
        self.by_id.insert(member.peer, index);
        self.update_rank(index);
    }

    pub(super) fn find(&self, peer: &PeerId) -> Option<u32> {
        self.by_id.get(peer).copied()
    }

    pub(super) fn peer(&self, index: u32) -> &Peer {
        &self.peers[index as usize]
    }

    /// Reserves space for one pin on a peer.
    pub(super) fn reserve(&mut self, index: u32, bytes: f64) {
        self.ranks[index as usize].items += 1.0;
        self.bytes[index as usize] += bytes;
        self.allocated.push((self.peer(index).id, bytes));
        self.update_rank(index);
    }

    /// The free space of a peer after its reservations.
    pub(super) fn unreserved_bytes(&self, index: u32) -> f64 {
        self.peer(index).free_bytes - self.bytes[index as usize]
    }

    /// Whether the peer may get new pins.
    pub fn takes_pins(&self, peer: &PeerId) -> bool {
        self.find(peer).is_some_and(|index| self.available.contains(&index))
    }

    fn weights_of(&self, index: u32) -> &[f64] {
        &self.weights[index as usize * self.levels.len()..][..self.levels.len()]
    }

    /// Computes the rank of a peer from its weights and reservations.
    fn update_rank(&mut self, index: u32) {
        self.ranks[index as usize] = self.rank_with(index, 0.0);
    }

    /// The rank that a peer would have with `more_bytes`.
    fn rank_with(&self, index: u32, more_bytes: f64) -> Rank {
        let Rank { items, hash, .. } = self.ranks[index as usize];
        let bytes = self.bytes[index as usize] + more_bytes;
        let size = self.peer(index).size;
        let weighed = self.levels.iter().zip(self.weights_of(index)).skip(self.group_levels);
        let mut weighed = weighed.map(|(level, weight)| level.correction.apply(*weight, bytes, items, size));
        let key = weighed.next().unwrap_or(0.0);
        Rank { key, rest: weighed.sum(), items, hash }
    }

    /// Whether the peer's disk is full, which the peer reports by marking its free space as invalid.
    pub(super) fn is_disk_full(&self, reason: Ineligibility) -> bool {
        match reason {
            Ineligibility::Invalid(position) => [FREESPACE, REPOSIZE].contains(&self.names[position].as_str()),
            Ineligibility::Availability(_)
            | Ineligibility::Absent(_)
            | Ineligibility::Expired(_)
            | Ineligibility::NoMetric => false,
        }
    }

    /// Returns a human-readable description of the reason.
    pub(super) fn explain(&self, reason: Ineligibility) -> String {
        let name = |position: usize| &self.names[position];
        match reason {
            Ineligibility::Availability(Availability::Suspect) => "does not respond".to_owned(),
            Ineligibility::Availability(Availability::NeverHeard) => "not heard from yet".to_owned(),
            Ineligibility::Availability(Availability::Draining) => "draining".to_owned(),
            Ineligibility::Availability(Availability::Away) => "away".to_owned(),
            Ineligibility::Availability(Availability::Witness) => "witness".to_owned(),
            Ineligibility::Availability(Availability::Available | Availability::Degraded) => "available".to_owned(),
            Ineligibility::Absent(position) => format!("has published no metric {}", name(position)),
            Ineligibility::Expired(position) => format!("its metric {} has expired", name(position)),
            Ineligibility::Invalid(_) if self.is_disk_full(reason) => "disk full".to_owned(),
            Ineligibility::Invalid(position) => format!("its metric {} is not valid", name(position)),
            Ineligibility::NoMetric => format!("no peer has published the metrics {}", self.names.join(", ")),
        }
    }

    /// Returns the best `count` of these peers, best first. `holders` have the other copies of the pin.
    pub(super) fn best(&self, members: &[u32], count: usize, holders: &[u32], want: Want) -> Vec<u32> {
        if !self.has_domains {
            return first_sorted(members.iter().copied(), count, |a, b| self.compare_peers(*a, *b, want));
        }
        let mut picks = Vec::new();
        while picks.len() < count {
            let others = || holders.iter().chain(&picks).map(|index| self.domains[*index as usize].as_slice());
            // Lower is better: the spread over failure domains counts first, then the free space.
            let score = |index: u32| {
                let crowded = crowding(&self.domains[index as usize], others());
                (crowded, self.is_low_on_space(index, want))
            };
            let candidates = members.iter().copied().filter(|index| !picks.contains(index));
            let scored: Vec<_> = candidates.map(|index| (score(index), index)).collect();
            let Some((lowest, _)) = scored.iter().min() else { break };
            let fitting = scored.iter().filter(|(score, _)| score == lowest).map(|(_, index)| *index).collect();
            picks.extend(self.best_in_groups(fitting, want));
        }
        picks
    }

    /// Chooses the best group on each level, and then the best peer.
    fn best_in_groups(&self, mut members: Vec<u32>, want: Want) -> Option<u32> {
        for number in 0..self.group_levels {
            let groups = self.sum_groups(number, &members);
            let best = groups.iter().min_by(|a, b| self.compare_groups(number, a, b))?;
            members.retain(|index| self.group_of(number, *index) == best.name);
        }
        members.into_iter().min_by(|a, b| self.compare_peers(*a, *b, want))
    }

    /// Whether a pin of unknown size should avoid the peer.
    fn is_low_on_space(&self, index: u32, want: Want) -> bool {
        want.bytes == 0.0 && self.unreserved_bytes(index) < self.ample_bytes
    }

    fn group_of(&self, number: usize, index: u32) -> u32 {
        self.domains[index as usize][number]
    }

    /// Returns the groups of these peers on one level of the ranking, each with its total weight.
    fn sum_groups(&self, number: usize, members: &[u32]) -> Vec<Group> {
        let names = 0..self.levels[number].groups.len().max(1) as u32;
        let mut groups: Vec<Group> = names.map(|name| Group { name, ..Group::default() }).collect();
        for &index in members {
            let group = &mut groups[self.group_of(number, index) as usize];
            group.members += 1.0;
            group.size += self.peer(index).size;
            group.bytes += self.bytes[index as usize];
            group.items += self.ranks[index as usize].items;
            for (sum, weight) in group.weights.iter_mut().zip(self.weights_of(index)) {
                *sum += weight;
            }
        }
        groups.retain(|group| group.members > 0.0);
        for group in &mut groups {
            let sums = self.levels.iter().zip(group.weights).skip(number);
            let mut weighed =
                sums.map(|(level, sum)| level.correction.apply(sum, group.bytes, group.items, group.size));
            group.key = weighed.next().unwrap_or(0.0);
            group.rest = weighed.sum();
        }
        groups
    }

    fn compare_groups(&self, number: usize, a: &Group, b: &Group) -> Ordering {
        let names = &self.levels[number].groups;
        b.key
            .total_cmp(&a.key)
            .then_with(|| b.rest.total_cmp(&a.rest))
            .then_with(|| (a.items / a.members).total_cmp(&(b.items / b.members)))
            .then_with(|| names[a.name as usize].cmp(&names[b.name as usize]))
    }

    fn compare_peers(&self, first: u32, second: u32, want: Want) -> Ordering {
        let rank =
            |index: u32| if want.bytes > 0.0 { self.rank_with(index, want.bytes) } else { self.ranks[index as usize] };
        let a = rank(first);
        let b = rank(second);
        self.is_low_on_space(first, want)
            .cmp(&self.is_low_on_space(second, want))
            .then_with(|| b.key.total_cmp(&a.key))
            .then_with(|| b.rest.total_cmp(&a.rest))
            .then_with(|| a.items.total_cmp(&b.items))
            .then_with(|| mix(want.cid_hash, a.hash).cmp(&mix(want.cid_hash, b.hash)))
            .then_with(|| self.peer(first).id.cmp(&self.peer(second).id))
    }
}

/// A group of peers on one level, with the sums over its members.
#[derive(Debug, Default)]
struct Group {
    name: u32,
    members: f64,
    size: f64,
    weights: [f64; MAX_LEVELS],
    bytes: f64,
    items: f64,
    key: f64,
    rest: f64,
}

/// Returns the first `count` items in sorted order. `count` is usually small, so inserting each item into a short
/// sorted list is fast enough.
fn first_sorted<T>(items: impl Iterator<Item = T>, count: usize, compare: impl Fn(&T, &T) -> Ordering) -> Vec<T> {
    let mut best: Vec<T> = Vec::new();
    for item in items {
        if best.len() == count {
            if best.last().is_none_or(|worst| compare(&item, worst) != Ordering::Less) {
                continue;
            }
            best.pop();
        }
        let at = best.partition_point(|known| compare(known, &item) == Ordering::Less);
        best.insert(at, item);
    }
    best
}

fn capacity(member: &MemberMetrics<'_>) -> Option<f64> {
    member.disk.map(|disk| disk.capacity_bytes as f64).filter(|bytes| *bytes > 0.0)
}

/// FNV-1a. Unlike the hasher of the standard library, it returns the same value on every machine and in every release.
pub(super) fn hash_bytes(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Combines two hashes, with the final steps of SplitMix64.
fn mix(cid_hash: u64, peer_hash: u64) -> u64 {
    let mut x = cid_hash.rotate_left(32) ^ peer_hash;
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
