//! Asks whether a cluster can keep content private, and waits until its peers obey.

use std::time::{Duration, Instant};

use pinfold_base::{Cid, Code, Error};
use pinfold_proto::api::{CheckPrivacyRequest, PrivacyReport};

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
        // The peer answers only after a while as long as others are at work.
        let deadline = Instant::now() + MAX_WAIT_TIME;
        loop {
            let report = match self.pins().check_privacy(request.clone()).await {
                Ok(report) => report.into_inner(),
                // Everything is public there.
                Err(status) if status.code() == tonic::Code::Unimplemented => PrivacyReport::default(),
                Err(status) => return Err(status.into()),
            };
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
}
