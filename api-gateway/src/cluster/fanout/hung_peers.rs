//! Keeps a peer that hangs from delaying every item of a list of status requests.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_common::{Error, PeerId, Result};
use tokio::time::Instant;

/// A peer counts as hung if a request to it fails only after this time. A refused connection delays nothing.
const MIN_DELAY: Duration = Duration::from_secs(1);
/// How long a hung peer is not asked. A peer that has come back is reported as failed for at most this time.
const PAUSE: Duration = Duration::from_secs(5);

/// The peers that have recently failed after a long wait, each with the time and the error.
#[derive(Default)]
pub struct HungPeers(Mutex<HashMap<PeerId, (Instant, Error)>>);

impl HungPeers {
    /// Awaits the response of a peer. If the peer has just hung, repeats that error instead.
    pub async fn ask<T>(&self, peer: PeerId, request: impl Future<Output = Result<T>>) -> Result<T> {
        if let Some(error) = self.recent_error(&peer) {
            return Err(error);
        }
        let started = Instant::now();
        let reply = request.await;
        if let Err(error) = &reply
            && started.elapsed() >= MIN_DELAY
        {
            self.0.lock().insert(peer, (Instant::now(), error.clone()));
        }
        reply
    }

    fn recent_error(&self, peer: &PeerId) -> Option<Error> {
        let mut hung = self.0.lock();
        hung.retain(|_, (since, _)| since.elapsed() < PAUSE);
        hung.get(peer).map(|(_, error)| error.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_peer_that_has_just_failed_slowly_is_not_asked() {
        let hung = HungPeers::default();
        let (peer, other) = (PeerId::random(), PeerId::random());
        let fail_after = async |delay: Duration| {
            tokio::time::sleep(delay).await;
            Err::<(), _>(Error::unavailable("no answer"))
        };
        let is_asked = async |peer: PeerId| hung.ask(peer, async { Ok(()) }).await.is_ok();

        hung.ask(peer, fail_after(Duration::ZERO)).await.unwrap_err();
        assert!(is_asked(peer).await);

        hung.ask(peer, fail_after(MIN_DELAY)).await.unwrap_err();
        assert!(!is_asked(peer).await);
        assert!(is_asked(other).await);

        tokio::time::advance(PAUSE).await;
        assert!(is_asked(peer).await);
    }
}
