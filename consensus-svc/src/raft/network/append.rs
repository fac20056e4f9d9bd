//! Sends log entries to a follower. A stream carries many requests at once, and the answers arrive in the same order.
//!
//! A stream must either answer its requests or fail. If one that only reports a commit does neither, openraft resumes its
//! last range of entries. While a snapshot is being sent, these are purged, and the follower would never catch up.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt, stream};
use openraft::base::BoxStream;
use openraft::raft::AppendError;
use parking_lot::Mutex;
use pinfold_common::Error;
use pinfold_common::rpc::channel::explain;
use pinfold_proto::consensus as wire;
use pinfold_proto::consensus::append_reply::Result as Outcome;
use pinfold_proto::consensus::raft_client::RaftClient;
use tonic::Streaming;
use tonic::transport::Channel;

use super::revocable::{Revoker, revocable};
use super::{Context, network_error, unreachable};
use crate::raft::types::{
    AppendEntriesRequest, AppendResult, RpcError, Vote, log_id_from_proto, log_id_to_proto, record_of, vote_to_proto,
};

/// Maximum time for which a request without entries is held back, in case a request with entries follows.
const COMMIT_DELAY: Duration = Duration::from_millis(5);

/// The times at which the unanswered requests were sent, oldest first. openraft limits the number of these requests.
type InFlight = Arc<Mutex<VecDeque<Instant>>>;

/// Runs one stream. Opens it with the first request, and ends it when all requests are answered or after the first
/// error.
pub async fn run<'s, S>(
    context: &'s Arc<Context>,
    target: u64,
    client: Result<RaftClient<Channel>, Error>,
    mut input: S,
) -> Result<BoxStream<'s, Result<AppendResult, RpcError>>, RpcError>
where
    S: Stream<Item = AppendEntriesRequest> + Send + Unpin + 'static,
{
    // Creating the client does not contact the other node.
    let client = client.map_err(unreachable)?;
    // Wait for the first request before opening the stream. After a failure, openraft pauses by delaying this request.
    // If the stream opened earlier, an unreachable node would be called again and again without a pause.
    let Some(first) = input.next().await else { return Ok(Box::pin(stream::empty())) };
    open(context, target, client, first, merge_commits(input)).await
}

/// Opens a stream that sends each request at once. All requests must have the same vote.
pub async fn open(
    context: &Arc<Context>,
    target: u64,
    mut client: RaftClient<Channel>,
    first: AppendEntriesRequest,
    further: impl Stream<Item = AppendEntriesRequest> + Send + 'static,
) -> Result<BoxStream<'static, Result<AppendResult, RpcError>>, RpcError> {
    let vote = first.vote;
    let input = stream::once(std::future::ready(first)).chain(further);
    let in_flight = InFlight::default();
    let sent = in_flight.clone();
    let wire_target = context.wire_target(target);
    let mut first_target = Some(context.target_with_proof(target));
    let contacts = context.contacts.clone();
    let requests = input.map(move |request| {
        sent.lock().push_back(Instant::now());
        encode(first_target.take().unwrap_or_else(|| wire_target.clone()), &request, contacts.round_trip(target))
    });
    // hyper reads the requests in a task of its own, also after the answers have been dropped. All streams to a node draw
    // on the same source, so a failed stream would take the requests of the next one.
    let (requests, revoker) = revocable(requests);
    let opening = tokio::time::timeout(context.response_timeout, client.append(requests));
    let opened = match opening.await {
        Ok(opened) => opened.map_err(explain),
        Err(_) => Err(Error::unavailable(format!("open a stream to node {target}: no answer in time"))),
    };
    let replies = context.observe(target, opened)?.into_inner();
    let answers = Answers { context: context.clone(), target, vote, replies, in_flight, _revoker: revoker };
    Ok(Box::pin(stream::unfold(Some(answers), |answers| async move {
        let mut answers = answers?;
        let next = answers.next().await?;
        // End the stream after the first failure, because it would be unclear which requests the later answers belong
        // to.
        let rest = matches!(&next, Ok(Ok(_))).then_some(answers);
        Some((next, rest))
    })))
}

/// Omits a request without entries if another request follows soon. After each commit, openraft sends such a request to
/// tell the follower what it may apply, but the next request contains the same information. With a single client, this
/// saves 15% of the CPU time per pin. openraft expects no answer to an omitted request, because each answer also covers
/// all earlier requests.
fn merge_commits<S>(input: S) -> impl Stream<Item = AppendEntriesRequest> + Send + 'static
where
    S: Stream<Item = AppendEntriesRequest> + Send + Unpin + 'static,
{
    stream::unfold(input.fuse(), |mut input| async move {
        let mut request = input.next().await?;
        let until = tokio::time::Instant::now() + COMMIT_DELAY;
        while request.entries.is_empty()
            && let Ok(Some(next)) = tokio::time::timeout_at(until, input.next()).await
        {
            request = next;
        }
        Some((request, input))
    })
}

fn encode(target: wire::Target, request: &AppendEntriesRequest, round_trip: Duration) -> wire::AppendRequest {
    wire::AppendRequest {
        target: Some(target),
        vote: Some(vote_to_proto(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to_proto),
        entries: request.entries.iter().map(|entry| record_of(entry).encode()).collect(),
        leader_commit: request.leader_commit.as_ref().map(log_id_to_proto),
        round_trip_us: u32::try_from(round_trip.as_micros()).unwrap_or(u32::MAX),
    }
}

struct Answers {
    context: Arc<Context>,
    target: u64,
    /// The leader's vote, which is the same in all requests of a stream.
    vote: Vote,
    replies: Streaming<wire::AppendReply>,
    in_flight: InFlight,
    _revoker: Revoker<wire::AppendRequest>,
}

impl Answers {
    /// Returns the next answer, or `None` when the stream has ended and all requests are answered.
    async fn next(&mut self) -> Option<Result<AppendResult, RpcError>> {
        let reply = match self.reply_in_time().await {
            Ok(Some(reply)) => reply,
            Ok(None) if self.in_flight.lock().is_empty() => return None,
            Ok(None) => return Some(Err(unreachable("the follower ended the stream without an answer"))),
            Err(error) => return Some(self.context.observe(self.target, Err(error))),
        };
        self.context.contacts.heard(self.target);
        if self.in_flight.lock().pop_front().is_none() {
            return Some(Err(network_error("the follower sent more answers than it got requests")));
        }
        Some(self.decode(&reply))
    }

    fn decode(&self, reply: &wire::AppendReply) -> Result<AppendResult, RpcError> {
        match &reply.result {
            Some(Outcome::Accepted(accepted)) => Ok(Ok(accepted.matching.as_ref().map(log_id_from_proto))),
            Some(Outcome::Conflicting(log_id)) => {
                let status = self.context.status.borrow();
                self.context.lost_entries.check(&status, self.target, log_id.index).map_err(unreachable)?;
                Ok(Err(AppendError::Conflict { log_id: log_id_from_proto(log_id), hint: None }))
            }
            Some(Outcome::HigherVote(vote)) => {
                let vote = self.context.checked_vote(self.target, &self.vote, vote).map_err(unreachable)?;
                Ok(Err(AppendError::HigherVote(vote)))
            }
            None => Err(network_error("the follower sent an answer of an unknown type")),
        }
    }

    /// Waits for the next answer. Fails if a request stays unanswered for too long.
    async fn reply_in_time(&mut self) -> Result<Option<wire::AppendReply>, Error> {
        loop {
            match tokio::time::timeout(self.context.response_timeout, self.replies.message()).await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(status)) => return Err(explain(status)),
                Err(_) => {
                    let oldest: Option<Duration> = self.in_flight.lock().front().map(Instant::elapsed);
                    if oldest.is_some_and(|age| age >= self.context.response_timeout) {
                        let node = self.target;
                        return Err(Error::outcome_unknown(format!("node {node} does not answer")));
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
