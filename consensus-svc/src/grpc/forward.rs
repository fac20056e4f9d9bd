//! `pinfold.consensus.v1.Forward` and the four services whose names end in `Forward`: requests that members forward to
//! the leader. If this peer does not lead, it returns an error and does not forward the request again. [`whole`]
//! refuses requests with fields that this release does not know.

use pinfold_common::rpc::audience::caller;
use pinfold_proto::consensus::forward_server::Forward;
use pinfold_proto::consensus::names_forward_server::NamesForward;
use pinfold_proto::consensus::repin_forward_server::RepinForward;
use pinfold_proto::consensus::secret_forward_server::SecretForward;
use pinfold_proto::consensus::space_forward_server::SpaceForward;
use pinfold_proto::consensus::{
    AllocateCall, AllocateReply, AllowanceReply, ChangeAccountsCall, ChangeAccountsReply, ChangeNameCall,
    ChangeNameReply, DrainPeerCall, DrainPeerReply, FetchedCall, PinManyCall, PinManyReply, PinReply, ReadIndexCall,
    ReadIndexReply, RemovePeerCall, RemovePeerReply, StoreSecretCall, StoreSecretReply, UnpinCall,
};
use pinfold_proto::consensus::{CancelCall, ReserveBlocksCall, ReserveCall, ReserveReply, UseLinkCall, UseLinkReply};
use pinfold_proto::consensus::{DecideCall, DecideReply};
use pinfold_proto::types::ReservationsReply;
use pinfold_proto::types::{
    ContentBackups, InvitationsCall, InvitationsReply, MaintainCall, MaintainReply, MoveCall, Pin, RecordBackupCall,
    RepinChangeCall, RepinStatusCall, RepinStatusReply, RotateSecretCall, RotateSecretReply, UnsatisfiedCall,
    UnsatisfiedReply, UsageCall, UsageReply,
};
use tonic::{Request, Response, Status};

use super::{Services, pin_many_reply};
use crate::cluster::{Origin, whole};
use crate::repin::control;
use crate::settings::content_backups;
use crate::space::usage;
use crate::space::{fetches, ledger, links, unpinned};
use crate::{accounts, membership};

#[tonic::async_trait]
impl Forward for Services {
    async fn pin_many(&self, request: Request<PinManyCall>) -> Result<Response<PinManyReply>, Status> {
        let call = whole(request)?;
        let answer = self.coordinator.pin(call.requests, call.request_key, Origin::Forwarded).await?;
        Ok(Response::new(pin_many_reply(answer)))
    }

    async fn unpin(&self, request: Request<UnpinCall>) -> Result<Response<PinReply>, Status> {
        let (pin, index) = self.coordinator.unpin(whole(request)?, Origin::Forwarded).await?;
        Ok(Response::new(PinReply { pin: Some(pin), index, ..PinReply::default() }))
    }

    async fn allocate_for_add(&self, request: Request<AllocateCall>) -> Result<Response<AllocateReply>, Status> {
        Ok(Response::new(self.coordinator.allocate_for_add(whole(request)?, Origin::Forwarded).await?))
    }

    async fn read_index(&self, request: Request<ReadIndexCall>) -> Result<Response<ReadIndexReply>, Status> {
        let ReadIndexCall {} = whole(request)?;
        let index = self.cluster.read_index(Origin::Forwarded).await?;
        Ok(Response::new(ReadIndexReply { index }))
    }

    async fn remove_peer(&self, request: Request<RemovePeerCall>) -> Result<Response<RemovePeerReply>, Status> {
        let departure = membership::remove(&self.membership, whole(request)?, Origin::Forwarded).await?;
        Ok(Response::new(RemovePeerReply { departure: Some(departure), index: self.cluster.state.applied_index() }))
    }

    async fn invitations(&self, request: Request<InvitationsCall>) -> Result<Response<InvitationsReply>, Status> {
        Ok(Response::new(membership::invitations::change(&self.membership, whole(request)?, Origin::Forwarded).await?))
    }

    async fn drain_peer(&self, request: Request<DrainPeerCall>) -> Result<Response<DrainPeerReply>, Status> {
        let departure = membership::drain(&self.membership, whole(request)?, Origin::Forwarded).await?;
        Ok(Response::new(DrainPeerReply { departure: Some(departure), index: self.cluster.state.applied_index() }))
    }

    async fn decide(&self, request: Request<DecideCall>) -> Result<Response<DecideReply>, Status> {
        Ok(Response::new(unpinned::decide(&self.cluster, &self.allocator, whole(request)?, Origin::Forwarded).await?))
    }

    async fn change_accounts(
        &self,
        request: Request<ChangeAccountsCall>,
    ) -> Result<Response<ChangeAccountsReply>, Status> {
        let revision = accounts::change(&self.cluster, whole(request)?, Origin::Forwarded).await?;
        Ok(Response::new(ChangeAccountsReply { revision }))
    }
}

#[tonic::async_trait]
impl NamesForward for Services {
    async fn change(&self, request: Request<ChangeNameCall>) -> Result<Response<ChangeNameReply>, Status> {
        Ok(Response::new(self.names.change(whole(request)?, Origin::Forwarded).await?))
    }
}

#[tonic::async_trait]
impl RepinForward for Services {
    async fn status(&self, request: Request<RepinStatusCall>) -> Result<Response<RepinStatusReply>, Status> {
        Ok(Response::new(control::status(&self.repin, whole(request)?, Origin::Forwarded).await?))
    }

    async fn change(&self, request: Request<RepinChangeCall>) -> Result<Response<RepinStatusReply>, Status> {
        Ok(Response::new(control::change(&self.repin, whole(request)?, Origin::Forwarded).await?))
    }

    async fn maintain(&self, request: Request<MaintainCall>) -> Result<Response<MaintainReply>, Status> {
        Ok(Response::new(control::maintain(&self.repin, whole(request)?, Origin::Forwarded).await?))
    }

    async fn r#move(&self, request: Request<MoveCall>) -> Result<Response<Pin>, Status> {
        Ok(Response::new(control::move_pin(&self.repin, whole(request)?, Origin::Forwarded).await?))
    }

    async fn unsatisfied(&self, request: Request<UnsatisfiedCall>) -> Result<Response<UnsatisfiedReply>, Status> {
        Ok(Response::new(control::unsatisfied(&self.repin, whole(request)?, Origin::Forwarded).await?))
    }
}

#[tonic::async_trait]
impl SecretForward for Services {
    async fn rotate(&self, request: Request<RotateSecretCall>) -> Result<Response<RotateSecretReply>, Status> {
        Ok(Response::new(self.secret.rotate(whole(request)?, Origin::Forwarded).await?))
    }

    async fn store(&self, request: Request<StoreSecretCall>) -> Result<Response<StoreSecretReply>, Status> {
        let caller = caller(&request)?;
        self.secret.store_for(caller, request.into_inner()).await?;
        Ok(Response::new(StoreSecretReply {}))
    }
}

#[tonic::async_trait]
impl SpaceForward for Services {
    async fn usage(&self, request: Request<UsageCall>) -> Result<Response<UsageReply>, Status> {
        Ok(Response::new(usage::report(&self.cluster, &self.repin, whole(request)?, Origin::Forwarded).await))
    }

    async fn reserve(&self, request: Request<ReserveCall>) -> Result<Response<ReserveReply>, Status> {
        Ok(Response::new(ledger::reserve(&self.cluster, whole(request)?, Origin::Forwarded).await?))
    }

    async fn reserve_blocks(&self, request: Request<ReserveBlocksCall>) -> Result<Response<ReserveReply>, Status> {
        Ok(Response::new(ledger::reserve_blocks(&self.cluster, whole(request)?, Origin::Forwarded).await?))
    }

    async fn use_link(&self, request: Request<UseLinkCall>) -> Result<Response<UseLinkReply>, Status> {
        Ok(Response::new(links::use_link(&self.cluster, whole(request)?, Origin::Forwarded).await?))
    }

    async fn cancel(&self, request: Request<CancelCall>) -> Result<Response<ReservationsReply>, Status> {
        Ok(Response::new(ledger::cancel(&self.cluster, whole(request)?, Origin::Forwarded).await?))
    }

    async fn fetched(&self, request: Request<FetchedCall>) -> Result<Response<AllowanceReply>, Status> {
        Ok(Response::new(fetches::fetched(&self.cluster, whole(request)?, Origin::Forwarded).await?))
    }

    async fn record_backup(&self, request: Request<RecordBackupCall>) -> Result<Response<ContentBackups>, Status> {
        Ok(Response::new(content_backups::record(&self.cluster, whole(request)?, Origin::Forwarded).await?))
    }
}
