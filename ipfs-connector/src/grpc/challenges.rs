//! `pinfold.connector.v1.Challenges`: stores the challenges of other peers, which the public ports then answer.

use std::io;

use pinfold_common::ids::peer_from_bytes;
use pinfold_common::security::acme::{Challenges, Claim};
use pinfold_common::{Error, Result};
use pinfold_proto::connector::{
    ClaimChallengeCall, ClaimChallengeReply, ReleaseChallengeCall, ReleaseChallengeReply, challenges_server,
};
use tonic::{Request, Response, Status};

/// `None` if this peer has no automatic certificate, so that its ports answer no challenge.
pub struct ChallengesService(pub Option<Challenges>);

impl ChallengesService {
    async fn change<T: Send + 'static>(
        &self,
        change: impl FnOnce(Challenges) -> io::Result<T> + Send + 'static,
    ) -> Result<Option<T>> {
        let Some(challenges) = self.0.clone() else { return Ok(None) };
        let changed = tokio::task::spawn_blocking(|| change(challenges)).await.map_err(io::Error::from).flatten();
        changed.map(Some).map_err(|error| Error::internal(format!("change a challenge: {error}")))
    }
}

#[tonic::async_trait]
impl challenges_server::Challenges for ChallengesService {
    async fn claim(&self, request: Request<ClaimChallengeCall>) -> Result<Response<ClaimChallengeReply>, Status> {
        let ClaimChallengeCall { domain, peer, digest } = request.into_inner();
        let peer = peer_from_bytes(&peer)?;
        let claim = self.change(move |challenges| challenges.claim(&domain, &peer, &digest)).await?;
        Ok(Response::new(ClaimChallengeReply { is_busy: claim == Some(Claim::Busy) }))
    }

    async fn release(&self, request: Request<ReleaseChallengeCall>) -> Result<Response<ReleaseChallengeReply>, Status> {
        let ReleaseChallengeCall { domain, peer } = request.into_inner();
        let peer = peer_from_bytes(&peer)?;
        self.change(move |challenges| challenges.release(&domain, &peer)).await?;
        Ok(Response::new(ReleaseChallengeReply {}))
    }
}
