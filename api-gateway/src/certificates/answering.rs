//! Makes all peers answer a challenge of this peer, because the certificate authority may reach any peer to which the
//! domain points. Peers that want a certificate for the same domain take turns.

use std::io;
use std::time::Duration;

use futures::future::join_all;
use pinfold_common::Result;
use pinfold_common::model::peerset::PeerInfo;
use pinfold_common::rpc::channel::call;
use pinfold_common::security::acme::{Challenges, Claim};
use pinfold_proto::connector::{ClaimChallengeCall, ReleaseChallengeCall};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;

const CALL_DEADLINE: Duration = Duration::from_secs(3);
/// Time for which a challenge waits for peers that do not answer, as after the start of a cluster.
const ABSENCE_PATIENCE: Duration = Duration::from_secs(15);
/// Maximum of the random pause between two attempts to get the turn.
const MAX_PAUSE: Duration = Duration::from_secs(3);

pub struct Answering<'a> {
    pub cluster: &'a Cluster,
    pub challenges: Challenges,
    pub domain: String,
}

impl Answering<'_> {
    /// Returns when this peer has the turn. The caller limits the time.
    pub async fn begin(&self, digest: &[u8]) -> io::Result<()> {
        let started = Instant::now();
        loop {
            let own = self.challenges.claim(&self.domain, &self.cluster.own, digest)?;
            if own == Claim::Granted {
                let view = self.cluster.view();
                let claims = join_all(self.others().into_iter().map(|peer| self.claim(peer, digest))).await;
                let are_all_there = view.ready && claims.iter().all(Result::is_ok);
                if !claims.contains(&Ok(Claim::Busy)) && (are_all_there || started.elapsed() >= ABSENCE_PATIENCE) {
                    return Ok(());
                }
                self.end().await;
            }
            sleep(MAX_PAUSE.mul_f64(rand::random())).await;
        }
    }

    /// If a peer misses this, the challenge ends there by itself.
    pub async fn end(&self) {
        let release = async |peer: PeerInfo| {
            let request = ReleaseChallengeCall { domain: self.domain.clone(), peer: self.cluster.own.to_bytes() };
            call("end a challenge", CALL_DEADLINE, self.cluster.challenges(&peer).release(request)).await
        };
        join_all(self.others().into_iter().map(release)).await;
        if let Err(error) = self.challenges.release(&self.domain, &self.cluster.own) {
            tracing::debug!(%error, domain = self.domain, "cannot end a challenge");
        }
    }

    fn others(&self) -> Vec<PeerInfo> {
        self.cluster.view().peerset.peers.iter().filter(|peer| peer.peer_id != self.cluster.own).cloned().collect()
    }

    async fn claim(&self, peer: PeerInfo, digest: &[u8]) -> Result<Claim> {
        let own = self.cluster.own.to_bytes();
        let request = ClaimChallengeCall { domain: self.domain.clone(), peer: own, digest: digest.to_vec() };
        let reply = call("pass on a challenge", CALL_DEADLINE, self.cluster.challenges(&peer).claim(request)).await?;
        Ok(if reply.is_busy { Claim::Busy } else { Claim::Granted })
    }
}
