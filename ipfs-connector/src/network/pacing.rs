//! Edits give a name many roots within a second, and each announcement costs a walk through the folder and the DHT. So if a
//! pin of a name is gone within ten seconds of its announcement, the next ones wait for the rest of that time. Most of them
//! are gone by then too. Published versions stay, so they hold nothing up.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use pinfold_common::model::names::{holding_name, is_part_holder};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Pin;
use prost::Message as _;
use tokio::time::Instant;

use crate::tracker::plan::item::Item;

const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Pacing {
    /// The owner and the time of each recent announcement.
    recent: HashMap<CidBytes, (String, Instant)>,
    /// The time until which the pins of each owner wait.
    paused: HashMap<String, Instant>,
    waiting: HashSet<CidBytes>,
}

impl Pacing {
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the pins that must be considered again.
    pub fn take_waiting(&mut self) -> Vec<CidBytes> {
        self.waiting.drain().collect()
    }

    /// Notes that a pin is not to be announced, or no longer.
    pub fn note_gone(&mut self, cid: &CidBytes) {
        if let Some((owner, announced_at)) = self.recent.remove(cid) {
            let until = self.paused.entry(owner).or_insert(announced_at);
            *until = (*until).max(announced_at + INTERVAL);
        }
    }

    /// Whether a pin is announced now.
    pub fn admit(&mut self, item: &Item, now: Instant) -> bool {
        let owners = Pin::decode(item.pin.as_slice()).map(|pin| pin.owners).unwrap_or_default();
        self.admit_owners(&item.cid, owners, now)
    }

    fn admit_owners(&mut self, cid: &CidBytes, owners: Vec<String>, now: Instant) -> bool {
        let Ok([owner]) = <[String; 1]>::try_from(owners) else { return true };
        if holding_name(&owner).is_none() || is_part_holder(&owner) {
            return true;
        }
        self.recent.retain(|_, (_, announced_at)| now < *announced_at + INTERVAL);
        self.paused.retain(|_, until| now < *until);
        if self.paused.contains_key(&owner) {
            self.waiting.insert(cid.clone());
            return false;
        }
        self.recent.insert(cid.clone(), (owner, now));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_wait_only_after_a_short_lived_one_of_their_name() {
        let (mut pacing, start) = (Pacing::default(), Instant::now());
        let cid = |number: u8| CidBytes::from(vec![number]);
        let admit = |pacing: &mut Pacing, number, owner: &str, seconds| {
            pacing.admit_owners(&cid(number), vec![owner.to_owned()], start + Duration::from_secs(seconds))
        };
        assert!(admit(&mut pacing, 1, "ann:photos", 0) && admit(&mut pacing, 2, "ann:photos", 1));

        pacing.note_gone(&cid(2));
        for owner in ["ann", "ann:notes", "ann:photos.part"] {
            assert!(admit(&mut pacing, 3, owner, 2), "{owner}");
        }
        assert_eq!([2, 10, 11].map(|at| admit(&mut pacing, 4, "ann:photos", at)), [false, false, true]);
    }
}
