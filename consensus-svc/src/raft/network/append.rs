//! Sends log entries to a follower. A stream carries many requests at once, and the answers arrive in the same order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt, stream};
use openraft::base::BoxStream;
use openraft::raft::StreamAppendError;
use parking_lot::Mutex;
use pinfold_common::Error;
use pinfold_common::channel::explain;
use pinfold_proto::consensus as wire;
use pinfold_proto::consensus::append_reply::Result as Outcome;
use pinfold_proto::consensus::raft_client::RaftClient;
use tonic::Streaming;
use tonic::transport::Channel;

use super::{Context, network_error, unreachable};
use crate::raft::types::{
    AppendEntriesRequest, RpcError, StreamAppendResult, Vote, log_id_from_proto, log_id_to_proto, record_of,
    vote_to_proto,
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
) -> Result<BoxStream<'s, Result<StreamAppendResult, RpcError>>, RpcError>
where
    S: Stream<Item = AppendEntriesRequest> + Send + Unpin + 'static,
{
    // Creating the client does not contact the other node.
    let mut client = client.map_err(unreachable)?;
    // Wait for the first request before opening the stream. After a failure, openraft pauses by delaying this request.
    // If the stream opened earlier, an unreachable node would be called again and again without a pause.
    let Some(first) = input.next().await else { return Ok(Box::pin(stream::empty())) };
    let vote = first.vote;
    let input = stream::once(std::future::ready(first)).chain(merge_commits(input));
    let in_flight = InFlight::default();
    let sent = in_flight.clone();
    let wire_target = context.wire_target(target);
    let mut first_target = Some(context.target_with_proof(target));
    let contacts = context.contacts.clone();
    let requests = input.map(move |request| {
        sent.lock().push_back(Instant::now());
        encode(first_target.take().unwrap_or_else(|| wire_target.clone()), &request, contacts.round_trip(target))
    });
    let opening = tokio::time::timeout(context.response_timeout, client.append(requests));
    let opened = match opening.await {
        Ok(opened) => opened.map_err(explain),
        Err(_) => Err(Error::unavailable(format!("open a stream to node {target}: no answer in time"))),
    };
    let replies = context.observe(target, opened)?.into_inner();
    let answers = Answers { context: context.clone(), target, vote, replies, in_flight };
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
}

impl Answers {
    /// Returns the next answer, or `None` when the stream has ended and all requests are answered.
    async fn next(&mut self) -> Option<Result<StreamAppendResult, RpcError>> {
        let reply = match self.reply_in_time().await {
            Ok(reply) => reply?,
            Err(error) => return Some(self.context.observe(self.target, Err(error))),
        };
        self.context.contacts.heard(self.target);
        if self.in_flight.lock().pop_front().is_none() {
            return Some(Err(network_error("the follower sent more answers than it got requests")));
        }
        Some(self.decode(&reply))
    }

    fn decode(&self, reply: &wire::AppendReply) -> Result<StreamAppendResult, RpcError> {
        match &reply.result {
            Some(Outcome::Accepted(accepted)) => Ok(Ok(accepted.matching.as_ref().map(log_id_from_proto))),
            Some(Outcome::Conflicting(log_id)) => Ok(Err(StreamAppendError::Conflict(log_id_from_proto(log_id)))),
            Some(Outcome::HigherVote(vote)) => {
                let vote = self.context.checked_vote(self.target, &self.vote, vote).map_err(unreachable)?;
                Ok(Err(StreamAppendError::HigherVote(vote)))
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
mod tests {
    use pinfold_common::identity::Identity;
    use pinfold_common::tls::{ClusterSecret, ServiceKind, Tls};
    use pinfold_proto::storage;
    use tokio::net::TcpListener;
    use tokio::sync::{mpsc, watch};
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;
    use crate::raft::network::Links;
    use crate::raft::status::RaftStatus;
    use crate::raft::types::{Entry, EntryPayload, vote_from_proto};

    fn request(entries: Vec<Entry>, commit: u64) -> AppendEntriesRequest {
        let vote = vote_from_proto(&storage::Vote::default());
        let leader_commit = log_id_from_proto(&storage::LogId { leader: None, index: commit });
        AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: Some(leader_commit) }
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_is_sent_with_the_next_entries_or_alone_if_there_are_none() {
        let (sender, input) = mpsc::channel(8);
        let mut merged = Box::pin(merge_commits(ReceiverStream::new(input)));
        let log_id = log_id_from_proto(&storage::LogId { leader: None, index: 8 });
        let entry = Entry { log_id, payload: EntryPayload::Blank };
        for request in [request(Vec::new(), 6), request(Vec::new(), 7), request(vec![entry], 7)] {
            sender.send(request).await.unwrap();
        }
        assert_eq!(merged.next().await.unwrap().entries.len(), 1);
        sender.send(request(Vec::new(), 8)).await.unwrap();
        let alone = merged.next().await.unwrap();
        assert_eq!((alone.entries.len(), alone.leader_commit.unwrap().index()), (0, 8));
        sender.send(request(Vec::new(), 9)).await.unwrap();
        drop(sender);
        assert_eq!(merged.next().await.unwrap().leader_commit.unwrap().index(), 9, "the last one is not lost");
        assert!(merged.next().await.is_none());
    }

    /// After a failure, openraft pauses by delaying the next request. If a stream opened without a request, replication
    /// to an unreachable node would retry in a busy loop.
    #[tokio::test]
    async fn a_stream_opens_with_its_first_request() {
        let identity = Identity::generate();
        let tls = Tls::new(&ClusterSecret::generate(), &identity, ServiceKind::Consensus).unwrap();
        let context = Arc::new(Context {
            links: Links::new(&tls, &Default::default()),
            cluster_id: b"a test cluster".to_vec(),
            own: 1,
            proof: Vec::new(),
            status: watch::channel(RaftStatus::default()).1,
            contacts: Default::default(),
            transfers: Default::default(),
            removed: watch::Sender::new(false),
            response_timeout: Duration::from_secs(60),
            install_timeout: Duration::from_secs(60),
        });
        let address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
        let channel = context.links.replication.to(ServiceKind::Consensus, &identity.peer_id, &address);
        let (sender, input) = mpsc::channel(1);
        let mut opening = Box::pin(run(&context, 2, Ok(RaftClient::new(channel)), ReceiverStream::new(input)));
        // This is long enough to detect a refused connection on the loopback interface.
        assert!(
            tokio::time::timeout(Duration::from_millis(500), &mut opening).await.is_err(),
            "the stream opened without a request"
        );
        sender.send(request(Vec::new(), 0)).await.unwrap();
        assert!(matches!(opening.await, Err(RpcError::Unreachable(_))), "no process listens there");
    }
}
