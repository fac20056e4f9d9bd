//! The requests that a follower forwards to the leader, each with the gRPC method that carries it.
//!
//! Peers of the previous release call and serve these methods, so none of them may change.

use std::time::Duration;

use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_proto::consensus::forward_client::ForwardClient;
use pinfold_proto::consensus::names_forward_client::NamesForwardClient;
use pinfold_proto::consensus::repin_forward_client::RepinForwardClient;
use pinfold_proto::consensus::secret_forward_client::SecretForwardClient;
use pinfold_proto::consensus::space_forward_client::SpaceForwardClient;
use pinfold_proto::{consensus, types};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

type Answer<Reply> = Result<Response<Reply>, Status>;

/// A request that the leader answers.
pub trait LeaderCall: prost::Message + Clone {
    type Reply: Send;
    /// What the caller is trying to do, for error messages.
    const ACTION: &str;
    /// Deadline for the request, including its processing on the leader.
    const DEADLINE: Duration = Duration::from_secs(10);

    fn send(channel: Channel, request: Request<Self>) -> impl Future<Output = Answer<Self::Reply>> + Send;
}

fn forward(channel: Channel) -> ForwardClient<Channel> {
    ForwardClient::new(channel)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

fn names(channel: Channel) -> NamesForwardClient<Channel> {
    NamesForwardClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

fn repin(channel: Channel) -> RepinForwardClient<Channel> {
    RepinForwardClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

fn space(channel: Channel) -> SpaceForwardClient<Channel> {
    SpaceForwardClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

impl LeaderCall for consensus::PinManyCall {
    type Reply = consensus::PinManyReply;
    const ACTION: &str = "ask the leader to pin";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        forward(channel).pin_many(request).await
    }
}

impl LeaderCall for consensus::UnpinCall {
    type Reply = consensus::PinReply;
    const ACTION: &str = "ask the leader to unpin";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        forward(channel).unpin(request).await
    }
}

impl LeaderCall for consensus::AllocateCall {
    type Reply = consensus::AllocateReply;
    const ACTION: &str = "ask the leader to choose peers for an upload";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        forward(channel).allocate_for_add(request).await
    }
}

impl LeaderCall for consensus::ReadIndexCall {
    type Reply = consensus::ReadIndexReply;
    const ACTION: &str = "ask the leader for its commit index";
    const DEADLINE: Duration = Duration::from_secs(2);

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        forward(channel).read_index(request).await
    }
}

impl LeaderCall for consensus::RemovePeerCall {
    type Reply = consensus::RemovePeerReply;
    const ACTION: &str = "ask the leader to remove a peer";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        forward(channel).remove_peer(request).await
    }
}

impl LeaderCall for consensus::DrainPeerCall {
    type Reply = consensus::DrainPeerReply;
    const ACTION: &str = "ask the leader to drain a peer";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        forward(channel).drain_peer(request).await
    }
}

impl LeaderCall for consensus::ChangeAccountsCall {
    type Reply = consensus::ChangeAccountsReply;
    const ACTION: &str = "ask the leader to change the accounts";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        forward(channel).change_accounts(request).await
    }
}

impl LeaderCall for consensus::ChangeNameCall {
    type Reply = consensus::ChangeNameReply;
    const ACTION: &str = "ask the leader to change a name";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        names(channel).change(request).await
    }
}

impl LeaderCall for types::InvitationsCall {
    type Reply = types::InvitationsReply;
    const ACTION: &str = "ask the leader for the invitations";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        forward(channel).invitations(request).await
    }
}

impl LeaderCall for types::RotateSecretCall {
    type Reply = types::RotateSecretReply;
    const ACTION: &str = "ask the leader to change the cluster secret";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        SecretForwardClient::new(channel).rotate(request).await
    }
}

impl LeaderCall for types::RepinStatusCall {
    type Reply = types::RepinStatusReply;
    const ACTION: &str = "get the re-pinning status from the leader";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        repin(channel).status(request).await
    }
}

impl LeaderCall for types::RepinChangeCall {
    type Reply = types::RepinStatusReply;
    const ACTION: &str = "ask the leader to change re-pinning";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        repin(channel).change(request).await
    }
}

impl LeaderCall for types::MaintainCall {
    type Reply = types::MaintainReply;
    const ACTION: &str = "tell the leader about maintenance";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        repin(channel).maintain(request).await
    }
}

impl LeaderCall for types::UnsatisfiedCall {
    type Reply = types::UnsatisfiedReply;
    const ACTION: &str = "get the unsatisfied pins from the leader";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        repin(channel).unsatisfied(request).await
    }
}

impl LeaderCall for types::MoveCall {
    type Reply = types::Pin;
    const ACTION: &str = "ask the leader to move a pin";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        repin(channel).r#move(request).await
    }
}

impl LeaderCall for types::UsageCall {
    type Reply = types::UsageReply;
    const ACTION: &str = "ask the leader about the space of the cluster";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        space(channel).usage(request).await
    }
}

impl LeaderCall for consensus::ReserveCall {
    type Reply = consensus::ReserveReply;
    const ACTION: &str = "ask the leader to reserve space for an upload";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        space(channel).reserve(request).await
    }
}

impl LeaderCall for consensus::ReserveBlocksCall {
    type Reply = consensus::ReserveReply;
    const ACTION: &str = "ask the leader to reserve space for blocks";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        space(channel).reserve_blocks(request).await
    }
}

impl LeaderCall for consensus::UseLinkCall {
    type Reply = consensus::UseLinkReply;
    const ACTION: &str = "ask the leader about an upload link";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        space(channel).use_link(request).await
    }
}

impl LeaderCall for consensus::CancelCall {
    type Reply = types::ReservationsReply;
    const ACTION: &str = "ask the leader to cancel uploads";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        space(channel).cancel(request).await
    }
}

impl LeaderCall for consensus::DecideCall {
    type Reply = consensus::DecideReply;
    const ACTION: &str = "ask the leader about uploads without a pin";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        forward(channel).decide(request).await
    }
}

impl LeaderCall for consensus::FetchedCall {
    type Reply = consensus::AllowanceReply;
    const ACTION: &str = "ask the leader about the space of the cluster";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        space(channel).fetched(request).await
    }
}

impl LeaderCall for types::RecordBackupCall {
    type Reply = types::ContentBackups;
    const ACTION: &str = "tell the leader about a backup";

    async fn send(channel: Channel, request: Request<Self>) -> Answer<Self::Reply> {
        space(channel).record_backup(request).await
    }
}
