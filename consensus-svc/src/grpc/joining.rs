//! The services of a peer that is not a member of a cluster yet. They report the peer's identity and why it has not
//! joined, and accept invitations. They refuse all other requests.

use std::path::PathBuf;
use std::sync::Arc;

use pinfold_common::Error;
use pinfold_common::program::process;
use pinfold_common::rpc::audience::caller;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::consensus::accounts_server::{Accounts, AccountsServer};
use pinfold_proto::consensus::membership_server::{Membership, MembershipServer};
use pinfold_proto::consensus::peers_server::{Peers, PeersServer};
use pinfold_proto::consensus::status_reply::Role;
use pinfold_proto::consensus::{
    AddPeerCall, AddPeerReply, ChangeAccountsCall, ChangeAccountsReply, CheckPortsCall, CheckPortsReply,
    DeparturesCall, DeparturesReply, DigestCall, DigestReply, DrainPeerCall, DrainPeerReply, IdentifyCall,
    IdentifyReply, IntroduceCall, IntroduceReply, InviteCall, InviteReply, JoinCall, JoinReply, OnlyCopiesCall,
    OnlyCopiesReply, RemovePeerCall, RemovePeerReply, StatusCall, StatusReply, VetCall, VetReply, WatchAccountsCall,
    WatchAccountsReply, WatchCall, WatchReply,
};
use pinfold_proto::types;
use pinfold_proto::types::{InvitationsCall, InvitationsReply};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::config::KnownPeer;
use crate::membership::Invitation;

/// Maximum number of messages queued for a slow client.
const WATCH_QUEUE: usize = 2;

/// A peer that is trying to join a cluster.
pub struct Joining {
    pub peer_id: Vec<u8>,
    pub instance: u64,
    /// Whether this peer has been a member before.
    pub is_returning: bool,
    pub raft_folder: PathBuf,
    /// Sends invitations to [`crate::membership::join`].
    pub invitations: mpsc::Sender<Invitation>,
    /// Why this peer has not joined yet, as a text for operators.
    pub reason: watch::Receiver<String>,
    pub shutdown: Shutdown,
}

pub fn joining_routes(joining: Joining) -> Routes {
    let joining = Arc::new(joining);
    let routes = Routes::new(PeersServer::from_arc(joining.clone()))
        .add_service(process::service(&joining.raft_folder, Vec::new()))
        .add_service(AccountsServer::from_arc(joining.clone()))
        .add_service(MembershipServer::from_arc(joining.clone()));
    // The default answer to all other services would say that this release is too old for them.
    let refuse = move || std::future::ready(joining.not_yet().into_http::<tonic::body::Body>());
    Routes::from(routes.into_axum_router().fallback(refuse))
}

#[tonic::async_trait]
impl Membership for Joining {
    async fn join(&self, _request: Request<JoinCall>) -> Result<Response<JoinReply>, Status> {
        Err(self.not_yet())
    }

    async fn invite(&self, request: Request<InviteCall>) -> Result<Response<InviteReply>, Status> {
        let peer_id = caller(&request)?;
        let inviter = KnownPeer { peer_id, host_port: request.into_inner().address };
        let (joined, node_id) = oneshot::channel();
        let is_accepted = self.invitations.try_send((inviter, joined)).is_ok();
        match node_id.await {
            Ok(node_id) => Ok(Response::new(InviteReply { node_id })),
            Err(_) if is_accepted => Err(self.not_yet()),
            Err(_) => Err(Error::unavailable("this peer is already handling an invitation from another member").into()),
        }
    }

    async fn identify(&self, _request: Request<IdentifyCall>) -> Result<Response<IdentifyReply>, Status> {
        Ok(Response::new(IdentifyReply {
            instance: self.instance,
            cluster_id: Vec::new(),
            has_state: self.is_returning,
        }))
    }

    async fn check_ports(&self, _request: Request<CheckPortsCall>) -> Result<Response<CheckPortsReply>, Status> {
        Err(self.not_yet())
    }

    async fn vet(&self, _request: Request<VetCall>) -> Result<Response<VetReply>, Status> {
        Err(self.not_yet())
    }

    async fn only_copies(&self, _request: Request<OnlyCopiesCall>) -> Result<Response<OnlyCopiesReply>, Status> {
        Err(self.not_yet())
    }

    async fn introduce(&self, _request: Request<IntroduceCall>) -> Result<Response<IntroduceReply>, Status> {
        Err(self.not_yet())
    }
}

#[tonic::async_trait]
impl Peers for Joining {
    async fn status(&self, _request: Request<StatusCall>) -> Result<Response<StatusReply>, Status> {
        Ok(Response::new(StatusReply {
            peer_id: self.peer_id.clone(),
            role: Role::Joining as i32,
            not_ready_reason: self.reason.borrow().clone(),
            peerset: Some(types::PeerSet::default()),
            ..StatusReply::default()
        }))
    }

    type WatchStream = ReceiverStream<Result<WatchReply, Status>>;

    async fn watch(&self, _request: Request<WatchCall>) -> Result<Response<Self::WatchStream>, Status> {
        let (replies, stream) = mpsc::channel(WATCH_QUEUE);
        let mut reason = self.reason.clone();
        let watching = async move {
            loop {
                let not_ready_reason = reason.borrow_and_update().clone();
                let reply =
                    WatchReply { peerset: Some(types::PeerSet::default()), not_ready_reason, ..WatchReply::default() };
                if replies.send(Ok(reply)).await.is_err() || reason.changed().await.is_err() {
                    return;
                }
            }
        };
        let shutdown = self.shutdown.clone();
        tokio::spawn(async move { shutdown.race(watching).await });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn add(&self, _request: Request<AddPeerCall>) -> Result<Response<AddPeerReply>, Status> {
        Err(self.not_yet())
    }

    async fn remove(&self, _request: Request<RemovePeerCall>) -> Result<Response<RemovePeerReply>, Status> {
        Err(self.not_yet())
    }

    async fn invitations(&self, _request: Request<InvitationsCall>) -> Result<Response<InvitationsReply>, Status> {
        Err(self.not_yet())
    }

    async fn drain(&self, _request: Request<DrainPeerCall>) -> Result<Response<DrainPeerReply>, Status> {
        Err(self.not_yet())
    }

    async fn digest(&self, _request: Request<DigestCall>) -> Result<Response<DigestReply>, Status> {
        Err(self.not_yet())
    }

    async fn departures(&self, _request: Request<DeparturesCall>) -> Result<Response<DeparturesReply>, Status> {
        Err(self.not_yet())
    }
}

/// Reports that there are no users, so that the gateway answers requests about this peer without credentials. A peer
/// that returns has content, so its users count as unknown.
#[tonic::async_trait]
impl Accounts for Joining {
    type WatchStream = ReceiverStream<Result<WatchAccountsReply, Status>>;

    async fn watch(&self, _: Request<WatchAccountsCall>) -> Result<Response<Self::WatchStream>, Status> {
        let (replies, stream) = mpsc::channel(WATCH_QUEUE);
        let shutdown = self.shutdown.clone();
        let reply =
            WatchAccountsReply { accounts: (!self.is_returning).then(types::Accounts::default), current: false };
        tokio::spawn(async move {
            if replies.send(Ok(reply)).await.is_ok() {
                shutdown.race(replies.closed()).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn change(&self, _: Request<ChangeAccountsCall>) -> Result<Response<ChangeAccountsReply>, Status> {
        Err(self.not_yet())
    }
}

impl Joining {
    fn not_yet(&self) -> Status {
        Error::unavailable(format!("this peer is not a member of a cluster yet: {}", self.reason.borrow().as_str()))
            .into()
    }
}
