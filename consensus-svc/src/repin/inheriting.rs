//! Hands the pins of a replaced peer to its heir, on the leader. No rate applies, because the heir fetches at its own
//! pace, and no other peer is asked for room.

use pinfold_common::{Error, Result};
use pinfold_proto::storage;
use pinfold_proto::storage::command::Command as Kind;

use super::Repin;
use super::plan::heirs::{self, Inheritance};
use super::walk::{PinWalk, Relation};
use crate::cluster::unreadable;
use crate::pinset::census::is_chosen;

/// Deletes the record of the heir when no pin names the old peer any more.
pub(super) async fn settle(repin: &Repin, term: u64, inheritance: Inheritance) -> Result<()> {
    if let Some((old, heir)) = &inheritance.peers {
        let state = &repin.cluster.state;
        let mut count = 0;
        for relation in [Relation::Allocated, Relation::Leaving] {
            let mut walk = PinWalk::new([old.clone()], relation);
            while let Some(pins) = walk.next(state).await.map_err(unreadable)? {
                let (chosen, others): (Vec<_>, Vec<_>) = pins.iter().partition(|pin| is_chosen(pin, old));
                let puts = chosen.iter().map(|pin| heirs::handed_over_with_choice(pin, old, heir)).collect();
                count += repin.change_pins(term, puts, |puts| Kind::PutMany(storage::PutMany { puts })).await?;
                let moves = others.iter().map(|pin| heirs::handed_over(pin, old, heir)).collect();
                count +=
                    repin.change_pins(term, moves, |moves| Kind::Reallocate(storage::Reallocate { moves })).await?;
            }
        }
        let heir = state.facts().peers.name(heir);
        tracing::info!(pins = count, heir, "handed over the pins of a replaced peer");
        if !state.holds_nothing(old).await.map_err(unreadable)? {
            return Err(Error::unavailable("some pins have changed meanwhile"));
        }
    }
    repin.set(term, &inheritance.key, String::new()).await
}
