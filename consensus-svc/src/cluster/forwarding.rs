//! Gets a request answered by the leader, whether that is this peer or another one. [`Cluster::at_leader`] is the way
//! for all requests, except for pins and unpins, which the coordinator forwards in batches.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::consensus::{ReadIndexCall, ReadIndexReply};
use tokio::time::Instant;
use tonic::IntoRequest;

use super::Cluster;
use super::leader::Leader;
use super::leader_calls::LeaderCall;
use super::whole_requests::with_size;
use crate::store::Facts;

/// Who sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The request comes from a service of this peer, and may be forwarded to the leader.
    Own,
    /// The request comes from the consensus service of another peer, and is never forwarded again.
    Forwarded,
}

/// Where a request that needs the leader is handled.
#[derive(Clone, Copy)]
pub enum Route {
    /// This peer leads in this term, and handles the request itself.
    Local { term: u64 },
    /// This other peer leads, so the request must be forwarded to it.
    Remote(PeerId),
}

/// Whether a request is sent again if the leader changes, is unavailable or does not answer.
pub enum Retry<'a, Reply> {
    /// The caller gets the result of the first attempt.
    Never,
    /// Repeating the request is harmless.
    Always,
    /// Like `Always`, but an error is final if this peer leads.
    IfForwarded,
    /// Repeating a change that has taken effect would fail. After an attempt with an unknown outcome, the function gets
    /// the current state, and returns the reply if the change has taken effect.
    UnlessDone(&'a (dyn Fn(&Facts) -> Option<Reply> + Sync)),
}

impl Cluster {
    /// Returns the leader's reply to `request`. If this peer leads, `as_leader` computes the reply, and gets the term.
    /// A request that another peer has forwarded is attempted only once, because that peer does the retrying.
    pub async fn at_leader<C, F>(
        &self,
        origin: Origin,
        request: &C,
        retry: Retry<'_, C::Reply>,
        as_leader: impl Fn(u64) -> F,
    ) -> Result<C::Reply>
    where
        C: LeaderCall,
        F: Future<Output = Result<C::Reply>>,
    {
        let is_only_attempt = origin == Origin::Forwarded || matches!(retry, Retry::Never);
        let deadline = Instant::now() + self.config.wait_for_leader;
        let mut leadership = self.leadership.clone();
        let mut may_have_taken_effect = false;
        let error = loop {
            leadership.mark_unchanged();
            let route = match self.route(origin).await {
                Ok(route) => route,
                Err(error) => break error,
            };
            let attempt = async {
                if may_have_taken_effect && let Some(reply) = self.reply_if_done(&retry).await? {
                    return Ok(reply);
                }
                match route {
                    Route::Local { term } => as_leader(term).await,
                    Route::Remote(leader) => self.forward(&leader, request.clone()).await,
                }
            };
            let outcome = tokio::select! {
                biased;
                outcome = attempt => outcome,
                () = self.leader_replaced(route), if !is_only_attempt => {
                    Err(Error::outcome_unknown("the leader changed before it answered"))
                }
            };
            let error = match outcome {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            if is_only_attempt || matches!((&retry, route), (Retry::IfForwarded, Route::Local { .. })) {
                return Err(error);
            }
            match error.code {
                Code::OutcomeUnknown => may_have_taken_effect = true,
                Code::Unavailable | Code::UnknownMember => {}
                // An earlier attempt may have taken effect while this one was waiting for its turn.
                _ if may_have_taken_effect => return self.reply_if_done(&retry).await.ok().flatten().ok_or(error),
                _ => return Err(error),
            }
            if Instant::now() >= deadline {
                break error;
            }
            // Wait briefly, in case a new leader is being elected.
            let _ = tokio::time::timeout(self.config.commit_retry_delay, leadership.changed()).await;
        };
        Err(if may_have_taken_effect { Error::outcome_unknown(error.message) } else { error })
    }

    /// Finds the leader for a request. Requests of this peer's own services wait for an election. A forwarded request
    /// fails immediately if this peer does not lead.
    pub async fn route(&self, origin: Origin) -> Result<Route> {
        let mut leadership = self.leadership.clone();
        let leader = match origin {
            Origin::Forwarded => leadership.borrow().leader.clone(),
            Origin::Own => {
                let found = leadership.wait_for(|leadership| leadership.leader != Leader::Nobody);
                match tokio::time::timeout(self.config.wait_for_leader, found).await {
                    Ok(Ok(leadership)) => leadership.leader.clone(),
                    Ok(Err(_)) => return Err(Error::unavailable("this peer is stopping")),
                    Err(_) => return Err(self.no_leader()),
                }
            }
        };
        match leader {
            Leader::This { term } => Ok(Route::Local { term }),
            Leader::Other(peer) if origin == Origin::Own => Ok(Route::Remote(peer)),
            Leader::Other(_) | Leader::Nobody => Err(self.not_leading()),
        }
    }

    /// Sends a request to `leader`, once.
    pub async fn forward<C: LeaderCall>(&self, leader: &PeerId, request: impl IntoRequest<C>) -> Result<C::Reply> {
        let channel = self.consensus_channel(leader)?;
        call(C::ACTION, C::DEADLINE, C::send(channel, with_size(request))).await
    }

    /// Returns a log index that covers every write acknowledged so far (Raft's ReadIndex). A read is linearizable once
    /// this peer has applied that index.
    pub fn read_index(&self, origin: Origin) -> BoxFuture<'_, Result<u64>> {
        // The future is boxed, because this function and `at_leader` call each other.
        async move {
            let as_leader = |_term| async {
                let index = self.raft.read_index().await.map_err(|error| Error::unavailable(error.to_string()))?;
                Ok(ReadIndexReply { index })
            };
            let reply = self.at_leader(origin, &ReadIndexCall {}, Retry::Always, as_leader).await;
            // A read changes nothing, so the client may always retry.
            reply.map(|reply| reply.index).map_err(|error| Error::unavailable(error.message))
        }
        .boxed()
    }

    async fn reply_if_done<Reply>(&self, retry: &Retry<'_, Reply>) -> Result<Option<Reply>> {
        let Retry::UnlessDone(reply_if_done) = retry else { return Ok(None) };
        let index = self.read_index(Origin::Own).await?;
        self.wait_applied(index).await?;
        Ok(reply_if_done(&self.state.facts()))
    }

    /// Waits until the other peer of this route no longer leads. Never ends for a local route.
    async fn leader_replaced(&self, route: Route) {
        if let Route::Remote(leader) = route {
            let mut leadership = self.leadership.clone();
            if leadership.wait_for(|now| now.leader != Leader::Other(leader)).await.is_ok() {
                return;
            }
        }
        std::future::pending().await
    }
}
