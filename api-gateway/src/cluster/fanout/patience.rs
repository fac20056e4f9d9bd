//! Limits how long requests wait for the status of pins on a peer. While a peer hangs, most requests wait only briefly
//! for it.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_common::rpc::channel::call;
use pinfold_common::{PeerId, Result};
use tokio::time::Instant;

/// Timeout per peer. It is short, because the answers of the other peers are often sufficient.
const DEADLINE: Duration = Duration::from_secs(2);
/// Timeout for peers that did not answer the previous request.
const SHORT_DEADLINE: Duration = Duration::from_millis(250);
/// Interval at which one request waits the full [`DEADLINE`] for a peer that did not answer, because the peer may only
/// be slow.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// How long a request waits for a peer that did not answer the previous request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    /// As long as for any other peer, so that the result is as accurate as possible.
    Full,
    /// Only briefly, except for one request per [`RETRY_INTERVAL`].
    Short,
}

/// The peers that did not answer, each with the time of the last request that waited for [`DEADLINE`].
#[derive(Default)]
pub struct SilentPeers(Mutex<HashMap<PeerId, Instant>>);

impl SilentPeers {
    /// Awaits the response of a peer. `what` names the request in error messages.
    pub async fn ask<T>(
        &self,
        peer: &PeerId,
        patience: Patience,
        what: &str,
        request: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T> {
        let deadline = match patience {
            Patience::Full => DEADLINE,
            Patience::Short => self.deadline(peer),
        };
        let reply = call(what, deadline, request).await;
        if reply.is_ok() {
            self.0.lock().remove(peer);
        } else if deadline == DEADLINE {
            self.0.lock().insert(*peer, Instant::now());
        }
        reply
    }

    fn deadline(&self, peer: &PeerId) -> Duration {
        match self.0.lock().get_mut(peer) {
            Some(last) if last.elapsed() < RETRY_INTERVAL => SHORT_DEADLINE,
            Some(last) => {
                // Until the next interval, all other requests wait only briefly.
                *last = Instant::now();
                DEADLINE
            }
            None => DEADLINE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn few_requests_wait_long_for_a_peer_that_hangs() {
        let (silent, peer) = (SilentPeers::default(), PeerId::random());
        // Whether a request waits long enough to get an answer that takes `duration`.
        let is_answered = async |patience: Patience, duration: Duration| {
            let reply = async {
                tokio::time::sleep(duration).await;
                Ok::<_, tonic::Status>(tonic::Response::new(()))
            };
            silent.ask(&peer, patience, "test", reply).await.is_ok()
        };
        let (slow, hanging) = (2 * SHORT_DEADLINE, 2 * DEADLINE);
        assert!(is_answered(Patience::Short, slow).await);
        assert!(!is_answered(Patience::Short, hanging).await);
        assert!(!is_answered(Patience::Short, slow).await, "the peer did not answer the previous request");

        tokio::time::advance(RETRY_INTERVAL).await;
        assert!(!is_answered(Patience::Short, hanging).await);
        assert!(!is_answered(Patience::Short, slow).await, "the last retry failed");
        tokio::time::advance(RETRY_INTERVAL).await;
        assert!(is_answered(Patience::Short, slow).await);
        assert!(is_answered(Patience::Short, slow).await, "the peer answers again");

        assert!(!is_answered(Patience::Full, hanging).await);
        assert!(is_answered(Patience::Full, slow).await);
        assert!(is_answered(Patience::Short, slow).await, "the peer answers again");
    }
}
