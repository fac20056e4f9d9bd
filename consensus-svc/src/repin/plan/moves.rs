//! Decides whether a pin needs more copies, what to ask the allocator, and how to change the pin after the allocator's
//! answer. Contains only pure functions.
//!
//! A repair changes only the allocations of a pin. Of its options, only the replication factors matter here.

use pinfold_common::model::phrases::count;
use pinfold_common::model::pin::known_size;
use pinfold_common::model::requests::Requests;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::{monitor, storage, types};

use super::sites::Sites;
use super::{Holders, factors};

/// What a pin needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    Nothing,
    /// The pin has fewer copies on available peers than its minimum.
    Refill {
        live: usize,
    },
    /// The pin has enough copies, but one of its holders is being drained or will not return.
    Vacate,
}

/// Decides what a pin needs.
pub fn need(pin: &types::Pin, holders: &Holders) -> Need {
    let Some((min, _)) = factors(pin) else { return Need::Nothing };
    let live = live(pin, holders);
    if live < min {
        return Need::Refill { live };
    }
    let vacates = pin.allocations().iter().any(|peer| holders.state_of(peer).leaves_for_good());
    if vacates { Need::Vacate } else { Need::Nothing }
}

/// Returns how many of the pin's holders are available.
pub fn live(pin: &types::Pin, holders: &Holders) -> usize {
    pin.allocations().iter().filter(|peer| holders.state_of(peer).counts()).count()
}

/// Whether no available peer has a copy of the pin.
pub fn is_lost(pin: &types::Pin, holders: &Holders) -> bool {
    !pin.allocations().iter().chain(pin.leaving()).any(|peer| holders.state_of(peer).has_copies())
}

/// Returns the request to the allocator for a pin with too few copies. It asks for the maximum number of copies,
/// preferably on peers that still have one.
pub fn question(pin: &types::Pin, holders: &Holders) -> monitor::Item {
    let (min, max) = factors(pin).unwrap_or_default();
    monitor::Item {
        cid: pin.cid.clone(),
        replication_factor_min: i32::try_from(min).unwrap_or(i32::MAX),
        replication_factor_max: i32::try_from(max).unwrap_or(i32::MAX),
        current: pin.allocations.clone(),
        priority: PeerBytes::into_list(pin.leaving().iter().filter(|peer| holders.state_of(peer).counts()).cloned()),
        exclude: PeerBytes::into_list(holders.unavailable()),
        growth: monitor::item::Growth::IfBelowMin as i32,
        size_bytes: pin.size_bytes,
        stocked: pin.leaving.clone(),
        displaceable: Vec::new(),
    }
}

/// Returns the command that changes the allocations of a pin. `None` if they stay the same.
pub fn to(pin: &types::Pin, allocations: Vec<PeerBytes>, holders: &Holders) -> Option<storage::Move> {
    let same =
        allocations.len() == pin.allocations.len() && allocations.iter().all(|peer| pin.allocations().contains(peer));
    if same || allocations.is_empty() {
        return None;
    }
    // Peers that are no longer members are not listed as former holders, because they keep no copy for this cluster.
    let keeps = |peer: &&PeerBytes| !allocations.contains(peer) && holders.is_member(peer);
    let leaving = PeerBytes::into_list(pin.leaving().iter().chain(pin.allocations()).filter(keeps).cloned());
    Some(storage::Move {
        cid: pin.cid.clone(),
        expected_revision: pin.revision,
        allocations: PeerBytes::into_list(allocations),
        leaving,
    })
}

/// Returns the command that removes a pin from peers that are being drained or will not return. The pin must have
/// enough copies without them.
pub fn vacated(pin: &types::Pin, holders: &Holders) -> Option<storage::Move> {
    let stays = |peer: &&PeerBytes| !holders.state_of(peer).leaves_for_good();
    to(pin, pin.allocations().iter().filter(stays).cloned().collect(), holders)
}

/// Returns the peers that get a copy by this move, each with its size. A pin of unknown size counts as `mean_bytes`.
pub fn new_copies(pin: &types::Pin, change: &storage::Move, mean_bytes: u64) -> Vec<(PeerBytes, u64)> {
    let bytes = known_size(pin).unwrap_or(mean_bytes.max(pin.size_bytes));
    change
        .allocations()
        .iter()
        .filter(|peer| !pin.allocations().contains(peer))
        .map(|peer| (peer.clone(), bytes))
        .collect()
}

/// Returns the holders after `ctl pin move`. If fewer peers are named than the pin needs, the present holders that
/// spread it best stay.
pub fn named(
    pin: &types::Pin,
    mut peers: Vec<PeerBytes>,
    holders: &Holders,
    sites: &Sites,
) -> Result<Vec<PeerBytes>, String> {
    let Some((min, max)) = factors(pin) else {
        return Err(
            "the pin is on all peers; first choose a number of copies with `ctl pin set --replication`".to_owned()
        );
    };
    if peers.len() > max {
        return Err(format!("{} peers are named, but the pin has at most {}", peers.len(), count(max, "copy")));
    }
    let mut staying: Vec<PeerBytes> = pin
        .allocations()
        .iter()
        .filter(|peer| !peers.contains(peer) && holders.state_of(peer).counts())
        .cloned()
        .collect();
    while peers.len() < min && !staying.is_empty() {
        staying.sort_by_cached_key(|peer| sites.crowding(peer, &peers, peer));
        peers.push(staying.remove(0));
    }
    if peers.len() < min {
        return Err(format!("the pin needs {}; name more peers", count(min, "copy")));
    }
    Ok(peers)
}

/// Returns the pin after `ctl pin move`. The named peers count as the choice of its oldest request, in place of the
/// chosen peers that no longer hold it.
pub fn with_choice(pin: &types::Pin, change: Option<storage::Move>, named: &[PeerBytes]) -> types::Pin {
    let mut moved = pin.clone();
    if let Some(change) = change {
        moved.allocations = change.allocations;
        moved.leaving = change.leaving;
    }
    let mut requests = Requests::of(pin);
    if let Some(oldest) = requests.0.first_mut() {
        oldest.chosen_peers.retain(|peer| moved.allocations().contains(peer) && !named.contains(peer));
        oldest.chosen_peers.extend(named.iter().cloned());
    }
    requests.record_in(&mut moved);
    moved
}
