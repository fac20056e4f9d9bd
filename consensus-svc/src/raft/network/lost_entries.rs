//! Reports a follower that lacks entries which it has confirmed. Its whole folder is an older copy, or its disk ignores
//! fsync. The node cannot notice this itself, and must join again as a new one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pinfold_common::{Error, Result};

use crate::raft::status::RaftStatus;

const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// When each such follower was last reported.
#[derive(Clone, Default)]
pub struct LostEntries(Arc<Mutex<HashMap<u64, Instant>>>);

impl LostEntries {
    /// Fails if the follower `node` has earlier confirmed the entry `missing`. openraft must not receive that conflict,
    /// because it would repeat the request without a pause.
    pub fn check(&self, status: &RaftStatus, node: u64, missing: u64) -> Result<()> {
        let confirmed = status.followers.get(&node).and_then(|follower| follower.matched);
        if confirmed.is_none_or(|confirmed| confirmed < missing) {
            return Ok(());
        }

        let why = "a peer has lost log entries that it had confirmed, and cannot catch up";
        let mut reported = self.0.lock();
        reported.retain(|_, at| at.elapsed() < REPORT_INTERVAL);
        reported.entry(node).or_insert_with(|| {
            let peer = status.nodes.get(&node).map(|member| tracing::field::display(member.peer_id));
            tracing::error!(
                peer,
                missing,
                "{why}: its folder may be an older copy. Remove it (ctl peers rm), clean its state (consensus-svc \
                 state clean) and start it with --bootstrap"
            );
            Instant::now()
        });
        Err(Error::unavailable(why))
    }
}
