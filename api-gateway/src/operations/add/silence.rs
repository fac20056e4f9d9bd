//! Deadlines for the destinations of uploads. Uploads share the line to a peer, so one of them may make no progress for a
//! long time while the peer takes the data of others.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_common::PeerId;
use tokio::time::{Instant, timeout_at};

/// However busy a peer is with other uploads, a wait ends after this many times its limit.
const MAX_FACTOR: u32 = 20;

/// When each peer has last taken data of any upload. Clones share this.
#[derive(Clone, Default)]
pub struct Silences(Arc<Mutex<HashMap<PeerId, Instant>>>);

impl Silences {
    /// Returns `None` if neither this work nor any other that had to wait for the peer ends within `limit`.
    pub(super) async fn wait<T>(&self, peer: PeerId, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let mut work = std::pin::pin!(work);
        // Room in a queue says nothing about the peer.
        if let std::task::Poll::Ready(result) = futures::poll!(&mut work) {
            return Some(result);
        }

        let began = Instant::now();
        let mut heard_at = began;
        loop {
            if let Ok(result) = timeout_at(heard_at + limit, &mut work).await {
                self.0.lock().insert(peer, Instant::now());
                return Some(result);
            }
            let latest = self.0.lock().get(&peer).copied();
            heard_at = latest.filter(|at| *at > heard_at && began.elapsed() < limit.saturating_mul(MAX_FACTOR))?;
        }
    }
}
