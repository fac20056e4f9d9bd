//! Says which pins have enough copies.

mod inquiry;
pub mod unfinished;

use pinfold_common::model::copies::min_factor;
use pinfold_common::model::request::Needs;
use pinfold_common::model::requests::Requests;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::Pin;

pub use self::inquiry::{CopySize, Inquiry};
use crate::repin::plan::factors;

pub fn is_holder(pin: &Pin, peer: &PeerBytes) -> bool {
    factors(pin).is_none() || pin.allocations().contains(peer) || pin.leaving().contains(peer)
}

/// A pin with the minimum number of copies that somebody waits for, or -1 for all peers.
#[derive(Clone, Copy)]
pub struct Awaited<'a> {
    pub pin: &'a Pin,
    pub min_copies: i32,
}

impl<'a> Awaited<'a> {
    /// An owner waits only for the copies of its own request, and without one for those of the whole pin.
    pub fn by(owner: &str, pin: &'a Pin) -> Awaited<'a> {
        let requests = Requests::without_labels(pin);
        let own = requests.of_owner(owner).map(|own| own.needs).or_else(|| Needs::of_all(requests.of_user(owner)));
        Awaited { pin, min_copies: own.map_or(min_factor(pin), |own| own.copies.min_factor()) }
    }
}
