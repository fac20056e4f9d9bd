//! Finds out whether the cluster has had private content. Only then do requests need look-ups to inherit privacy.

use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt as _;
use pinfold_common::model::peerset::View;
use pinfold_common::model::privacy::PRIVACY_VERSION;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::rpc::wire_version::minor;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::{Consistency, PositionCall, WatchCall};

use super::{Cluster, READ_DEADLINE, WRITE_DEADLINE};

/// Maximum time for which a request waits until a starting peer is ready.
const START_DEADLINE: Duration = Duration::from_secs(15);

impl Cluster {
    /// Like [`Cluster::view`], but waits until the view knows whether the cluster has had private content.
    pub async fn view_of_privacy(&self) -> Result<Arc<View>> {
        let mut views = self.peers.subscribe();
        let known = views.wait_for(|view| view.has_had_private || !view.is_starting);
        match tokio::time::timeout(START_DEADLINE, known).await {
            Ok(Ok(view)) => Ok(view.clone()),
            Ok(Err(_)) | Err(_) => {
                Err(Error::unavailable(format!("this peer is not ready yet: {}", self.view().not_ready_reason)))
            }
        }
    }

    /// Whether all members know private content. Until then there is none, and the leader may refuse fields about it.
    pub fn knows_privacy(&self) -> bool {
        all_know_privacy(self.view().peerset.peers.iter().map(|peer| peer.wire_version.as_str()))
    }

    /// Whether the cluster has had private content. This peer may have missed the first one, so it catches up before it says
    /// no. Afterwards the view says the same.
    pub async fn confirm_had_private(&self) -> Result<bool> {
        let view = self.view_of_privacy().await?;
        if view.has_had_private || !self.knows_privacy() {
            return Ok(view.has_had_private);
        }

        match self.read_had_private().await {
            Ok(false) => Ok(false),
            Ok(true) => {
                let mut views = self.peers.subscribe();
                let seen = tokio::time::timeout(READ_DEADLINE, views.wait_for(|view| view.has_had_private)).await;
                seen.map(|_| true).map_err(|_| Error::unavailable("this peer is catching up; try again"))
            }
            // The change itself has not been sent.
            Err(error) if error.code == Code::OutcomeUnknown => Err(Error::unavailable(error.message)),
            Err(error) => Err(error),
        }
    }

    async fn read_had_private(&self) -> Result<bool> {
        let position = PositionCall { consistency: Consistency::Linearizable.into() };
        call("catch up with the leader", WRITE_DEADLINE, self.pins().position(position)).await?;
        let mut peerset = self.peerset().max_decoding_message_size(MAX_MESSAGE_BYTES);
        let first_view = async { peerset.watch(WatchCall {}).await?.into_inner().message().await };
        let view = call("read the peerset", READ_DEADLINE, first_view.map_ok(tonic::Response::new)).await?;
        Ok(view.is_none_or(|view| view.has_had_private))
    }
}

/// A founder that has never started has no version. The leader does not wait for it either.
fn all_know_privacy<'a>(mut wire_versions: impl Iterator<Item = &'a str>) -> bool {
    wire_versions.all(|version| version.is_empty() || minor(version) >= PRIVACY_VERSION)
}

#[cfg(test)]
mod tests {
    use pinfold_proto::WIRE_VERSION;

    use super::*;

    #[test]
    fn only_a_member_with_an_older_release_rules_out_private_content() {
        assert!(all_know_privacy([WIRE_VERSION, ""].into_iter()));
        assert!(!all_know_privacy([WIRE_VERSION, "1.6"].into_iter()));
    }
}
