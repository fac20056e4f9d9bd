use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind, Tls};
use pinfold_proto::consensus::raft_server::{Raft, RaftServer};
use pinfold_proto::storage;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::{Server, TcpIncoming};
use tonic::{Request, Response, Status};

use super::*;
use crate::raft::network::Links;
use crate::raft::status::RaftStatus;
use crate::raft::types::{Entry, EntryPayload, vote_from_proto};

fn request(entries: Vec<Entry>, commit: u64) -> AppendEntriesRequest {
    let vote = vote_from_proto(&storage::Vote::default());
    let leader_commit = log_id_from_proto(&storage::LogId { leader: None, index: commit });
    AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: Some(leader_commit) }
}

fn context(response_timeout: Duration) -> (Arc<Context>, Identity) {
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
        lost_entries: Default::default(),
        removed: watch::Sender::new(false),
        response_timeout,
        install_timeout: Duration::from_secs(60),
    });
    (context, identity)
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
    let (context, identity) = context(Duration::from_secs(60));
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

/// A follower that reads this many requests, answers none of them, and then ends the stream.
struct Mute(usize);

#[tonic::async_trait]
impl Raft for Mute {
    type AppendStream = stream::BoxStream<'static, Result<wire::AppendReply, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        Ok(Response::new(request.into_inner().take(self.0).filter_map(|_| async { None }).boxed()))
    }

    async fn vote(&self, _: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn pre_vote(&self, _: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn confirm_leader(
        &self,
        _: Request<wire::ConfirmLeaderRequest>,
    ) -> Result<Response<wire::ConfirmLeaderReply>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn snapshot(
        &self,
        _: Request<Streaming<wire::SnapshotChunk>>,
    ) -> Result<Response<wire::SnapshotReply>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn transfer_leader(
        &self,
        _: Request<wire::TransferLeaderRequest>,
    ) -> Result<Response<wire::TransferLeaderReply>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }
}

impl Mute {
    async fn client(self) -> RaftClient<Channel> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(Server::builder().serve_with_incoming(RaftServer::new(self), TcpIncoming::from(listener)));
        RaftClient::new(Channel::from_shared(url).unwrap().connect().await.unwrap())
    }
}

#[tokio::test]
async fn a_stream_that_has_timed_out_takes_no_further_requests() {
    let (context, _) = context(Duration::from_secs(1));
    let client = Mute(usize::MAX).client().await;
    let (sender, input) = mpsc::channel(1);
    sender.send(request(Vec::new(), 0)).await.unwrap();
    if let Ok(mut answers) = run(&context, 2, Ok(client), ReceiverStream::new(input)).await {
        assert!(matches!(answers.next().await, Some(Err(_))));
    }
    assert!(sender.is_closed());
}

#[tokio::test]
async fn a_stream_that_ends_without_an_answer_has_failed() {
    let (context, _) = context(Duration::from_secs(60));
    let client = Mute(1).client().await;
    let mut answers = run(&context, 2, Ok(client), stream::iter([request(Vec::new(), 0)])).await.unwrap();
    assert!(matches!(answers.next().await, Some(Err(_))));
}
