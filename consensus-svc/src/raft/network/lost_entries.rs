//! Reports a follower that lacks entries which it has confirmed. Its whole folder is an older copy, or its disk ignores
//! fsync. The node cannot notice this itself, and must join again as a new one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pinfold_common::{Error, Result};

use crate::raft::status::RaftStatus;

const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// A follower counts as repaired if it has answered for this time without showing the gap.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// The followers that lack such entries, by node ID.
#[derive(Clone, Default)]
pub struct LostEntries(Arc<Mutex<HashMap<u64, Gap>>>);

struct Gap {
    logged: Instant,
    seen: Instant,
}

impl LostEntries {
    /// Whether the follower still lacked entries when it was last `heard`.
    pub fn is_current(&self, node: u64, heard: Option<Instant>) -> bool {
        self.0.lock().get(&node).is_some_and(|gap| heard.is_none_or(|heard| heard < gap.seen + FORGET_AFTER))
    }

    /// Fails if the follower `node` has earlier confirmed the entry `missing`. openraft must not receive that conflict,
    /// because it would repeat the request without a pause.
    pub fn check(&self, status: &RaftStatus, node: u64, missing: u64) -> Result<()> {
        let confirmed = status.followers.get(&node).and_then(|follower| follower.matched);
        if confirmed.is_none_or(|confirmed| confirmed < missing) {
            return Ok(());
        }

        let why = "a peer has lost log entries that it had confirmed, and cannot catch up";
        let mut gaps = self.0.lock();
        gaps.retain(|_, gap| gap.logged.elapsed() < REPORT_INTERVAL);
        let now = Instant::now();
        let gap = gaps.entry(node).or_insert_with(|| {
            let peer = status.nodes.get(&node).map(|member| tracing::field::display(member.peer_id));
            tracing::error!(
                peer,
                missing,
                "{why}: its folder may be an older copy. It joins again if the others are a majority"
            );
            Gap { logged: now, seen: now }
        });
        gap.seen = now;
        Err(Error::unavailable(why))
    }
}
