//! Edits give a name many roots within a second, and each announcement costs a walk through the folder and the DHT. So the
//! pins of one name are announced at most every ten seconds. Most of those that wait are gone by then.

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
    /// When the pins of each owner were last passed on.
    last: HashMap<String, Instant>,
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

    /// Whether a pin is announced now. Pins that come with the same `now` go together.
    pub fn admit(&mut self, item: &Item, now: Instant) -> bool {
        let owners = Pin::decode(item.pin.as_slice()).map(|pin| pin.owners).unwrap_or_default();
        let is_admitted = self.admit_owners(owners, now);
        if !is_admitted {
            self.waiting.insert(item.cid.clone());
        }
        is_admitted
    }

    fn admit_owners(&mut self, owners: Vec<String>, now: Instant) -> bool {
        let Ok([owner]) = <[String; 1]>::try_from(owners) else { return true };
        if holding_name(&owner).is_none() || is_part_holder(&owner) {
            return true;
        }
        self.last.retain(|_, last| now < *last + INTERVAL);
        *self.last.entry(owner).or_insert(now) == now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_versions_of_one_name_wait_for_each_other() {
        let (mut pacing, start) = (Pacing::default(), Instant::now());
        let mut admit =
            |owner: &str, seconds| pacing.admit_owners(vec![owner.to_owned()], start + Duration::from_secs(seconds));
        assert_eq!([0, 0, 1, 9, 10, 11].map(|at| admit("ann:photos", at)), [true, true, false, false, true, false]);
        for owner in ["ann", "ann:notes", "ann:mirror.part"] {
            assert!(admit(owner, 11), "{owner}");
        }
        assert!(admit("ann", 12) && admit("ann:mirror.part", 12));
    }
}
