//! Asks whether a cluster can keep content private, and waits until its peers obey.

use std::time::Duration;

use pinfold_base::{Cid, Code, Error};
use pinfold_proto::api::{CheckPrivacyRequest, PrivacyReport};
use tokio::time::Instant;

use crate::{Client, Failure, Outcome};

/// Maximum time for which a client waits until the peers obey.
const MAX_WAIT_TIME: Duration = Duration::from_secs(3600);

impl Client {
    /// Fails unless the cluster can keep content private. Call it before a request with `private`, because a peer before
    /// 0.6.0 ignores that field. [`crate::upload::Upload`] calls it by itself.
    pub async fn require_privacy(&self) -> Outcome {
        let obstacle = match self.pins().check_privacy(CheckPrivacyRequest::default()).await {
            Ok(report) => report.into_inner().obstacle,
            Err(status) if status.code() == tonic::Code::Unimplemented => {
                "private content needs release 0.6.0 or later, and this peer is older".to_owned()
            }
            Err(status) => return Err(status.into()),
        };
        if obstacle.is_empty() { Ok(()) } else { Err(Failure::Api(Error::new(Code::Incompatible, obstacle))) }
    }

    /// Waits until every peer that answers obeys the privacy of these pins, which may be up to 1,000. The report names
    /// the other peers, and says who can still read private content. Fails after an hour.
    pub async fn wait_for_privacy(&self, pins: &[Cid]) -> Outcome<PrivacyReport> {
        let cids = pins.iter().map(Cid::to_bytes).collect();
        self.final_report(CheckPrivacyRequest { cids, name: String::new() }).await
    }

    /// Like [`Client::wait_for_privacy`], for all versions of a name.
    pub async fn wait_for_privacy_of_name(&self, name: &str) -> Outcome<PrivacyReport> {
        self.final_report(CheckPrivacyRequest { cids: Vec::new(), name: name.to_owned() }).await
    }

    async fn final_report(&self, request: CheckPrivacyRequest) -> Outcome<PrivacyReport> {
        let ask = || async {
            match self.pins().check_privacy(request.clone()).await {
                Ok(report) => Ok(report.into_inner()),
                // Everything is public there.
                Err(status) if status.code() == tonic::Code::Unimplemented => Ok(PrivacyReport::default()),
                Err(status) => Err(status.into()),
            }
        };
        until_all_obey(ask).await
    }
}

/// Needs no pause, because the peer answers only after a while as long as others are at work.
async fn until_all_obey<F: Future<Output = Outcome<PrivacyReport>>>(ask: impl Fn() -> F) -> Outcome<PrivacyReport> {
    let deadline = Instant::now() + MAX_WAIT_TIME;
    loop {
        let report = ask().await?;
        if report.working_peers.is_empty() {
            return Ok(report);
        }
        if Instant::now() >= deadline {
            let peers = report.working_peers.join(", ");
            return Err(Failure::Api(Error::unavailable(format!(
                "the change of privacy is recorded, but these peers are still changing blocks: {peers}; \
                 repeat the request to wait again"
            ))));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_peer_that_never_obeys_ends_with_its_name() {
        let ask = || async {
            tokio::time::sleep(Duration::from_secs(2)).await;
            Ok(PrivacyReport { working_peers: vec!["oslo".to_owned()], ..PrivacyReport::default() })
        };

        let outcome = tokio::time::timeout(2 * MAX_WAIT_TIME, until_all_obey(ask)).await.expect("the wait ends");

        assert!(matches!(outcome, Err(Failure::Api(error)) if error.message.contains("oslo")));
    }
}
