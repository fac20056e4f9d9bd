//! Chooses the peers for each pin, based on a [`Ranking`] of all members. `docs/reference/replication.md` explains the
//! rules for users.
//!
//! The allocator answers two separate questions about each peer:
//!
//! - *Does its copy of a pin count?* Yes, unless the peer is draining or the leader has declared it away. Its metrics
//!   do not matter, so neither a full disk nor a restarted monitor causes pins to move.
//! - *May it get new pins?* Only if the peer is alive and every metric in `allocate_by` is valid and has not expired.
//!
//! IPFS Cluster answers both questions with the second rule. It therefore moves the pins of a full peer to other peers.

mod ranking;
mod reservations;
#[cfg(test)]
pub mod tests;

use std::collections::HashSet;

use pinfold_common::PeerId;
use pinfold_common::size::size_text;
pub use pinfold_proto::monitor::item::Growth;

pub use ranking::{Availability, MAX_LEVELS, MemberMetrics, Ranking, Reading};
pub use reservations::{RepoUsage, Reservations};

use ranking::{Ineligibility, Want, hash_bytes};

/// Maximum number of pins in one request.
pub const MAX_ITEMS: usize = 1000;
/// An error about too few available peers lists at most this number of peers for each reason.
pub const MAX_LISTED: usize = 20;

/// A pin that needs peers.
#[derive(Clone, Debug)]
pub struct Item {
    /// CID of the pin. Empty for an upload, because its root CID is not known yet.
    pub cid: Vec<u8>,
    pub factors: Factors,
    /// The peers that hold the pin now, in stored order.
    pub current: Vec<PeerId>,
    /// Peers that the user prefers. They are chosen first if they are available.
    pub priority: Vec<PeerId>,
    pub exclude: Vec<PeerId>,
    pub growth: Growth,
    /// Size of the pinned content in bytes; 0 if unknown.
    pub size_bytes: u64,
    /// Other peers that have the blocks already, and therefore need no free space.
    pub stocked: Vec<PeerId>,
    /// The bytes that peers can free by giving up uploads without a pin.
    pub displaceable: Vec<(PeerId, u64)>,
}

/// Valid replication factors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Factors {
    Everywhere,
    /// At least `min` and at most `max` copies, where 1 ≤ min ≤ max.
    Between {
        min: usize,
        max: usize,
    },
}

impl Factors {
    /// Parses replication factors. 0 is invalid, because the caller must replace it by the configured default first.
    pub fn parse(min: i32, max: i32) -> Result<Factors, String> {
        match (usize::try_from(min), usize::try_from(max)) {
            (Err(_), Err(_)) if min == -1 && max == -1 => Ok(Factors::Everywhere),
            (Ok(low), Ok(high)) if 1 <= low && low <= high => Ok(Factors::Between { min: low, max: high }),
            _ => Err(format!("invalid replication factors: min {min}, max {max}")),
        }
    }
}

/// The result for one pin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The peers that hold the pin. Empty if all peers do.
    Peers(Vec<PeerId>),
    TooFew(TooFew),
}

/// Not enough peers are available.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TooFew {
    /// Additional peers needed to reach the minimum.
    pub needed: usize,
    /// Additional peers needed to reach the maximum.
    pub wanted: usize,
    /// Number of available peers.
    pub candidates: usize,
    /// The peers that are not available, grouped by reason. The largest group comes first.
    pub unsuitable: Vec<Unsuitable>,
    /// Number of peers whose only problem is a full disk.
    pub full: usize,
}

/// A reason why peers are not available, and the peers to which it applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsuitable {
    pub reason: String,
    pub count: usize,
    /// The peers to which the reason applies, but at most [`MAX_LISTED`] of them.
    pub peers: Vec<PeerId>,
}

/// Allocates a batch of pins in order. Each allocation takes the previous ones into account.
pub fn allocate(ranking: &mut Ranking, items: &[Item]) -> Vec<Outcome> {
    items.iter().map(|item| allocate_one(ranking, item)).collect()
}

fn allocate_one(ranking: &mut Ranking, item: &Item) -> Outcome {
    match item.factors {
        Factors::Everywhere => match item.growth {
            Growth::ToMax | Growth::IfBelowMin => Outcome::Peers(Vec::new()),
            Growth::ForBlocks => every_live_peer(ranking),
        },
        Factors::Between { min, max } => allocate_between(ranking, item, min, max),
    }
}

/// Returns every peer that is alive. Used for the blocks of an upload that will be pinned on all peers.
fn every_live_peer(ranking: &Ranking) -> Outcome {
    let is_alive = |availability| match availability {
        Availability::Available | Availability::Degraded => true,
        Availability::Suspect
        | Availability::NeverHeard
        | Availability::Draining
        | Availability::Away
        | Availability::Witness => false,
    };
    let peers: Vec<PeerId> =
        ranking.peers.iter().filter(|peer| is_alive(peer.availability)).map(|peer| peer.id).collect();
    if peers.is_empty() {
        let unsuitable = unsuitable(ranking, &HashSet::new(), &[]);
        return Outcome::TooFew(TooFew { needed: 1, wanted: ranking.peers.len(), candidates: 0, unsuitable, full: 0 });
    }
    Outcome::Peers(peers)
}

/// Keeps the current holders whose copies count. Then adds peers up to `max`, or removes surplus holders.
fn allocate_between(ranking: &mut Ranking, item: &Item, min: usize, max: usize) -> Outcome {
    let want = Want { cid_hash: hash_bytes(&item.cid), bytes: item.size_bytes as f64 };
    let mut classes = classify(ranking, item);
    let held = classes.current.len();
    if held > max {
        let kept = keep_best(ranking, &classes.current, max, Want { bytes: 0.0, ..want });
        return Outcome::Peers(item.current.iter().copied().filter(|peer| kept.contains(peer)).collect());
    }
    let stored = deduplicated(&item.current);
    match item.growth {
        Growth::IfBelowMin if held >= min => return Outcome::Peers(stored),
        Growth::IfBelowMin | Growth::ToMax | Growth::ForBlocks => {}
    }
    let needed = min.saturating_sub(held);
    let wanted = max - held;
    let candidates = classes.priority.len() + classes.available.len() + classes.degraded.len();
    if let Some(displacing) = displacing(ranking, item, &classes, needed.saturating_sub(candidates)) {
        classes.degraded.extend(displacing);
    } else {
        let excluded: HashSet<PeerId> = item.exclude.iter().copied().collect();
        let mut unsuitable = unsuitable(ranking, &excluded, &classes.current);
        if !classes.too_small.is_empty() {
            let reason = format!("no room for {}", size_text(item.size_bytes));
            let peers = classes.too_small.iter().take(MAX_LISTED).map(|index| ranking.peer(*index).id).collect();
            unsuitable.push(Unsuitable { reason, count: classes.too_small.len(), peers });
            unsuitable.sort_by_key(|group| std::cmp::Reverse(group.count));
        }
        let full = count_full(ranking, &excluded, &classes.current) + classes.too_small.len();
        return Outcome::TooFew(TooFew { needed, wanted, candidates, unsuitable, full });
    }

    let mut picks: Vec<u32> = Vec::new();
    for class in [&classes.priority, &classes.available, &classes.degraded] {
        let holders = [&classes.current[..], &picks].concat();
        picks.extend(ranking.best(class, wanted - picks.len(), &holders, want));
    }
    if picks.is_empty() {
        // No new peer is needed or available. Holders that are away stay in the list, unless the list would then exceed
        // `max`.
        let kept: Vec<PeerId> = stored.into_iter().filter(|peer| !item.exclude.contains(peer)).collect();
        let valid = || classes.current.iter().map(|index| ranking.peer(*index).id).collect();
        return Outcome::Peers(if kept.len() <= max { kept } else { valid() });
    }
    let bytes = if item.size_bytes > 0 { item.size_bytes as f64 } else { ranking.mean_item_bytes };
    for pick in &picks {
        ranking.reserve(*pick, bytes);
    }
    Outcome::Peers(classes.current.iter().chain(&picks).map(|index| ranking.peer(*index).id).collect())
}

/// Chooses `count` peers that have room for a pin only if they give up uploads without a pin. `None` if there are fewer.
fn displacing(ranking: &Ranking, item: &Item, classes: &Classes, count: usize) -> Option<Vec<u32>> {
    let mut fitting = Vec::new();
    for (peer, bytes) in item.displaceable.iter().filter(|(peer, _)| !item.exclude.contains(peer)) {
        let Some(index) = ranking.find(peer).filter(|index| !classes.current.contains(index)) else { continue };
        let is_full = ranking.peer(index).ineligibility.is_some_and(|reason| ranking.is_disk_full(reason));
        let fits = ranking.unreserved_bytes(index) + *bytes as f64 >= item.size_bytes as f64;
        if (is_full || classes.too_small.contains(&index)) && fits {
            fitting.push(index);
        }
    }
    // The peers with the most free space lose least.
    fitting.sort_by(|one, other| ranking.unreserved_bytes(*other).total_cmp(&ranking.unreserved_bytes(*one)));
    fitting.get(..count).map(<[u32]>::to_vec)
}

/// The peers that can hold a pin, without the excluded peers. No peer is in more than one of the lists.
#[derive(Debug, Default)]
struct Classes {
    /// Current holders whose copy counts, in stored order.
    current: Vec<u32>,
    priority: Vec<u32>,
    available: Vec<u32>,
    degraded: Vec<u32>,
    /// Peers that could get the pin if it were smaller.
    too_small: Vec<u32>,
}

fn classify(ranking: &Ranking, item: &Item) -> Classes {
    let indices = |peers: &[PeerId]| peers.iter().filter_map(|peer| ranking.find(peer)).collect::<Vec<u32>>();
    let excluded: HashSet<u32> = indices(&item.exclude).into_iter().collect();
    let preferred: HashSet<u32> = indices(&item.priority).into_iter().collect();
    let mut listed: HashSet<u32> = HashSet::new();
    let mut classes = Classes::default();
    for index in indices(&item.current) {
        if listed.insert(index) && !excluded.contains(&index) && counts_as_holder(ranking.peer(index).availability) {
            classes.current.push(index);
        }
    }
    let is_free = |index: &u32| !is_in(&excluded, *index) && !is_in(&listed, *index);
    let available = ranking.available.iter().copied().filter(is_free);
    (classes.priority, classes.available) = available.partition(|index| is_in(&preferred, *index));
    classes.degraded = ranking.degraded.iter().copied().filter(is_free).collect();
    if item.size_bytes > 0 {
        let stocked = indices(&item.stocked);
        let is_too_small =
            |index: &mut u32| ranking.unreserved_bytes(*index) < item.size_bytes as f64 && !stocked.contains(index);
        for class in [&mut classes.priority, &mut classes.available, &mut classes.degraded] {
            classes.too_small.extend(class.extract_if(.., is_too_small));
        }
    }
    classes
}

/// Like `HashSet::contains`, but faster for the empty sets that most pins have. This function runs for every peer.
fn is_in(set: &HashSet<u32>, index: u32) -> bool {
    !set.is_empty() && set.contains(&index)
}

fn counts_as_holder(availability: Availability) -> bool {
    match availability {
        Availability::Available | Availability::Degraded | Availability::Suspect | Availability::NeverHeard => true,
        Availability::Draining | Availability::Away | Availability::Witness => false,
    }
}

/// Chooses `max` holders that keep their copy. Prefers peers that may get new pins, then peers with unusable metrics
/// (for example because their disk is full), and then suspect peers.
fn keep_best(ranking: &Ranking, current: &[u32], max: usize, want: Want) -> HashSet<PeerId> {
    let rank = |index: &u32| match ranking.peer(*index).ineligibility {
        None => 0,
        Some(
            Ineligibility::Absent(_) | Ineligibility::Expired(_) | Ineligibility::Invalid(_) | Ineligibility::NoMetric,
        ) => 1,
        Some(Ineligibility::Availability(_)) => 2,
    };
    let mut kept: Vec<u32> = Vec::new();
    for wanted_rank in 0..=2 {
        let ranked: Vec<u32> = current.iter().copied().filter(|index| rank(index) == wanted_rank).collect();
        kept.extend(ranking.best(&ranked, max - kept.len(), &kept, want));
    }
    kept.into_iter().map(|index| ranking.peer(index).id).collect()
}

fn deduplicated(peers: &[PeerId]) -> Vec<PeerId> {
    let mut seen = HashSet::new();
    peers.iter().copied().filter(|peer| seen.insert(*peer)).collect()
}

/// Number of peers whose only problem is a full disk.
fn count_full(ranking: &Ranking, excluded: &HashSet<PeerId>, current: &[u32]) -> usize {
    let left_out = (0..).zip(&ranking.peers).filter(|(index, peer)| {
        let is_full = peer.ineligibility.is_some_and(|reason| ranking.is_disk_full(reason));
        is_full && !current.contains(index) && !excluded.contains(&peer.id)
    });
    left_out.count()
}

/// Returns the reasons why peers cannot get this pin, and the peers to which each reason applies. `excluded` contains
/// peers that the leader has ruled out. This monitor may not know why, because the leader's peerset can be newer.
fn unsuitable(ranking: &Ranking, excluded: &HashSet<PeerId>, current: &[u32]) -> Vec<Unsuitable> {
    let mut groups: Vec<(Option<Ineligibility>, Unsuitable)> = Vec::new();
    for (index, peer) in (0..).zip(&ranking.peers) {
        let is_suitable = peer.ineligibility.is_none() && !excluded.contains(&peer.id);
        if is_suitable || current.contains(&index) {
            continue;
        }
        let at = groups.iter().position(|(cause, _)| *cause == peer.ineligibility).unwrap_or_else(|| {
            let reason = peer.ineligibility.map_or("cannot take pins now".to_owned(), |why| ranking.explain(why));
            groups.push((peer.ineligibility, Unsuitable { reason, count: 0, peers: Vec::new() }));
            groups.len() - 1
        });
        let group = &mut groups[at].1;
        group.count += 1;
        if group.peers.len() < MAX_LISTED {
            group.peers.push(peer.id);
        }
    }
    let mut groups: Vec<Unsuitable> = groups.into_iter().map(|(_, group)| group).collect();
    groups.sort_by_key(|group| std::cmp::Reverse(group.count));
    groups
}
