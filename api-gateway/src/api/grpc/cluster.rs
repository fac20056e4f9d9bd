//! Implements the gRPC service `pinfold.api.v1.Cluster`.

use futures::StreamExt;
use futures::stream::BoxStream;
use pinfold_common::VERSION;
use pinfold_common::time::Timestamp;
use pinfold_doctor::Report;
use pinfold_proto::api::{self, cluster_server};
use pinfold_proto::types::{self, InvitationsCall, InvitationsReply, RotateSecretCall, RotateSecretReply};
use pinfold_proto::{WIRE_VERSION, consensus};
use tonic::{Request, Response, Status};

use super::user_of;
use crate::cluster::fanout::Scope;
use crate::operations::{Entrance, Operations};

pub struct ClusterApi(pub Operations);

fn entrance_of<T>(request: &Request<T>) -> Entrance {
    if request.extensions().get::<pinfold_http::LocalUser>().is_some() { Entrance::Socket } else { Entrance::Port }
}

#[tonic::async_trait]
impl cluster_server::Cluster for ClusterApi {
    type PeersStream = BoxStream<'static, Result<api::PeerId, Status>>;
    type TryNetworkStream = tonic::Streaming<types::NetworkStep>;
    type CollectGarbageStream = BoxStream<'static, Result<api::CollectGarbageReply, Status>>;

    async fn id(&self, request: Request<api::IdRequest>) -> Result<Response<api::PeerId>, Status> {
        Ok(Response::new(self.0.id(&user_of(&request)?).await?))
    }

    async fn version(&self, request: Request<api::VersionRequest>) -> Result<Response<api::VersionReply>, Status> {
        let gateway =
            if request.get_ref().with_gateway { self.0.gateway_url(&user_of(&request)?).await? } else { String::new() };
        let reply = api::VersionReply { version: VERSION.to_owned(), wire_version: WIRE_VERSION.to_owned(), gateway };
        Ok(Response::new(reply))
    }

    async fn peers(&self, request: Request<api::PeersRequest>) -> Result<Response<Self::PeersStream>, Status> {
        Ok(Response::new(self.0.peers(&user_of(&request)?)?.map(Ok).boxed()))
    }

    async fn members(&self, request: Request<api::MembersRequest>) -> Result<Response<api::MembersReply>, Status> {
        let view = self.0.members(&user_of(&request)?)?;
        let members = view
            .peerset
            .peers
            .iter()
            .map(|peer| api::Member { peer_id: peer.peer_id.to_bytes(), peername: peer.name.clone() });
        Ok(Response::new(api::MembersReply { members: members.collect() }))
    }

    async fn add_peer(&self, request: Request<api::AddPeerRequest>) -> Result<Response<api::PeerId>, Status> {
        let user = user_of(&request)?;
        let api::AddPeerRequest { peer_id, address } = request.into_inner();
        pinfold_common::ids::peer_from_bytes(&peer_id)?;
        let call = consensus::AddPeerCall { peer_id, address };
        Ok(Response::new(self.0.add_peer(&user, call).await?))
    }

    async fn remove_peer(
        &self,
        request: Request<api::RemovePeerRequest>,
    ) -> Result<Response<api::RemovePeerReply>, Status> {
        let user = user_of(&request)?;
        let api::RemovePeerRequest { peer_id, force, wait_ms, only_wait } = request.into_inner();
        pinfold_common::ids::peer_from_bytes(&peer_id)?;
        let call = consensus::RemovePeerCall { peer_id, force, wait_ms, only_wait };
        Ok(Response::new(api::RemovePeerReply { departure: Some(self.0.remove_peer(&user, call).await?) }))
    }

    async fn drain_peer(
        &self,
        request: Request<api::DrainPeerRequest>,
    ) -> Result<Response<api::DrainPeerReply>, Status> {
        let user = user_of(&request)?;
        let api::DrainPeerRequest { peer_id, draining } = request.into_inner();
        pinfold_common::ids::peer_from_bytes(&peer_id)?;
        let call = consensus::DrainPeerCall { peer_id, draining };
        Ok(Response::new(api::DrainPeerReply { departure: Some(self.0.drain_peer(&user, call).await?) }))
    }

    async fn invite(&self, request: Request<api::InviteRequest>) -> Result<Response<api::InviteReply>, Status> {
        let user = user_of(&request)?;
        Ok(Response::new(self.0.invite(&user, request.into_inner()).await?))
    }

    async fn invitations(&self, request: Request<InvitationsCall>) -> Result<Response<InvitationsReply>, Status> {
        let user = user_of(&request)?;
        Ok(Response::new(self.0.invitations(&user, request.into_inner()).await?))
    }

    async fn rotate_secret(&self, request: Request<RotateSecretCall>) -> Result<Response<RotateSecretReply>, Status> {
        let user = user_of(&request)?;
        Ok(Response::new(self.0.rotate_secret(&user, request.into_inner()).await?))
    }

    async fn digest(&self, request: Request<api::DigestRequest>) -> Result<Response<api::DigestReply>, Status> {
        let consensus::DigestReply { index, lineage, pins, sha256 } = self.0.digest(&user_of(&request)?).await?;
        Ok(Response::new(api::DigestReply { index, lineage, pins, sha256 }))
    }

    async fn metric_names(
        &self,
        request: Request<api::MetricNamesRequest>,
    ) -> Result<Response<api::MetricNamesReply>, Status> {
        Ok(Response::new(api::MetricNamesReply { names: self.0.metric_names(&user_of(&request)?).await? }))
    }

    async fn metrics(&self, request: Request<api::MetricsRequest>) -> Result<Response<api::MetricsReply>, Status> {
        let user = user_of(&request)?;
        let metrics = self.0.metrics(&user, request.into_inner().name).await?;
        Ok(Response::new(api::MetricsReply { metrics }))
    }

    async fn health(&self, request: Request<api::HealthRequest>) -> Result<Response<api::HealthReply>, Status> {
        Ok(Response::new(self.0.health(&user_of(&request)?).await?))
    }

    async fn alerts(&self, request: Request<api::AlertsRequest>) -> Result<Response<api::AlertsReply>, Status> {
        let alerts = self.0.alerts(&user_of(&request)?).await?;
        Ok(Response::new(api::AlertsReply { alerts, now: Some(Timestamp::now().into()) }))
    }

    async fn test_webhook(
        &self,
        request: Request<api::TestWebhookRequest>,
    ) -> Result<Response<api::TestWebhookReply>, Status> {
        self.0.test_webhook(&user_of(&request)?).await?;
        Ok(Response::new(api::TestWebhookReply {}))
    }

    async fn summary(&self, request: Request<api::SummaryRequest>) -> Result<Response<api::SummaryReply>, Status> {
        Ok(Response::new(self.0.summary(&user_of(&request)?).await?))
    }

    async fn survival(&self, request: Request<types::SurvivalCall>) -> Result<Response<types::SurvivalReply>, Status> {
        let user = user_of(&request)?;
        Ok(Response::new(self.0.survival(&user, request.into_inner()).await?))
    }

    async fn usage(&self, request: Request<types::UsageCall>) -> Result<Response<types::UsageReply>, Status> {
        Ok(Response::new(self.0.usage(&user_of(&request)?).await?))
    }

    async fn diagnose(&self, request: Request<api::DiagnoseRequest>) -> Result<Response<api::DiagnoseReply>, Status> {
        let Report { findings, peers } = self.0.diagnose(&user_of(&request)?).await?;
        let findings = findings.into_iter().map(api::Finding::from).collect();
        Ok(Response::new(api::DiagnoseReply { findings, peers }))
    }

    async fn try_network(
        &self,
        request: Request<types::NetworkTrialCall>,
    ) -> Result<Response<Self::TryNetworkStream>, Status> {
        Ok(Response::new(self.0.try_network(&user_of(&request)?, request.into_inner()).await?))
    }

    async fn graph(&self, request: Request<api::GraphRequest>) -> Result<Response<api::GraphReply>, Status> {
        Ok(Response::new(self.0.graph(&user_of(&request)?).await?))
    }

    async fn log_levels(
        &self,
        request: Request<api::LogLevelsRequest>,
    ) -> Result<Response<api::LogLevelsReply>, Status> {
        let user = user_of(&request)?;
        let api::LogLevelsRequest { local, change, seconds } = request.into_inner();
        let call = consensus::LogLevelsCall { change, seconds };
        let peers = self.0.log_levels(&user, Scope::of(local), call).await?;
        Ok(Response::new(api::LogLevelsReply { peers }))
    }

    async fn workers(&self, request: Request<api::WorkersRequest>) -> Result<Response<api::WorkersReply>, Status> {
        let peers = self.0.workers(&user_of(&request)?, Scope::of(request.get_ref().local)).await?;
        Ok(Response::new(api::WorkersReply { peers }))
    }

    async fn new_disk(&self, request: Request<api::NewDiskRequest>) -> Result<Response<api::NewDiskReply>, Status> {
        Ok(Response::new(self.0.new_disk(&user_of(&request)?, entrance_of(&request), &request.get_ref().place).await?))
    }

    async fn disks(&self, request: Request<api::DisksRequest>) -> Result<Response<api::DisksReply>, Status> {
        let peers = self.0.disks(&user_of(&request)?, Scope::of(request.get_ref().local)).await?;
        Ok(Response::new(api::DisksReply { peers }))
    }

    async fn disk_loss(&self, request: Request<api::DiskLossRequest>) -> Result<Response<api::DiskLossReply>, Status> {
        Ok(Response::new(self.0.disk_loss(&user_of(&request)?, request.into_inner()).await?))
    }

    async fn change_disks(
        &self,
        request: Request<types::DiskChange>,
    ) -> Result<Response<types::DiskChangeReply>, Status> {
        Ok(Response::new(self.0.change_disks(&user_of(&request)?, entrance_of(&request), request.into_inner()).await?))
    }

    async fn change_worker(
        &self,
        request: Request<api::ChangeWorkerRequest>,
    ) -> Result<Response<api::WorkersReply>, Status> {
        let user = user_of(&request)?;
        let api::ChangeWorkerRequest { local, change } = request.into_inner();
        let peers = self.0.change_worker(&user, Scope::of(local), change.unwrap_or_default()).await?;
        Ok(Response::new(api::WorkersReply { peers }))
    }

    async fn collect_garbage(
        &self,
        request: Request<api::CollectGarbageRequest>,
    ) -> Result<Response<Self::CollectGarbageStream>, Status> {
        let user = user_of(&request)?;
        let scope = Scope::of(request.into_inner().local);
        Ok(Response::new(self.0.stream_garbage(&user, scope)?.map(Ok).boxed()))
    }
}
