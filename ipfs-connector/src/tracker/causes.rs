//! Remembers which requests added the newest pins, so that pin attempts appear in the traces of these requests. This
//! information is not stored on disk.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use pinfold_common::telemetry::trace::Cause;
use pinfold_proto::ids::CidBytes;

/// Maximum number of pins whose requests are remembered.
const MAX_CAUSES: usize = 10_000;

/// Maps CIDs to the requests that added them. Clones share the map.
#[derive(Clone, Default)]
pub struct Causes(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    by_cid: HashMap<CidBytes, Cause>,
    /// The keys of `by_cid`, oldest first.
    order: VecDeque<CidBytes>,
}

impl Causes {
    pub fn add(&self, cid: &CidBytes, cause: Cause) {
        if !cause.is_known() {
            return;
        }
        let mut known = self.0.lock();
        if known.by_cid.insert(cid.clone(), cause).is_none() {
            known.order.push_back(cid.clone());
        }
        if known.order.len() > MAX_CAUSES
            && let Some(oldest) = known.order.pop_front()
        {
            known.by_cid.remove(&oldest);
        }
    }

    pub fn of(&self, cid: &CidBytes) -> Cause {
        self.0.lock().by_cid.get(cid).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_causes_are_kept() {
        let causes = Causes::default();
        let cause = Cause::from_bytes(&[1; 24]);
        for number in 0..=MAX_CAUSES {
            causes.add(&number.to_be_bytes().to_vec().into(), cause);
            causes.add(&number.to_be_bytes().to_vec().into(), cause);
        }
        assert_eq!(causes.of(&0_usize.to_be_bytes().to_vec().into()), Cause::default());
        assert_eq!(causes.of(&1_usize.to_be_bytes().to_vec().into()), cause);
        causes.add(&b"untraced".to_vec().into(), Cause::default());
        assert_eq!(causes.0.lock().by_cid.len(), MAX_CAUSES);
    }
}
