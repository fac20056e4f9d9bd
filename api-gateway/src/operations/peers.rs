//! Lists and changes the members of the cluster.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use pinfold_common::model::peerset::View;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Error, Result};
use pinfold_proto::api;
use pinfold_proto::consensus::{AddPeerCall, DigestCall, DigestReply, DrainPeerCall, RemovePeerCall};
use pinfold_proto::types::Departure;

use super::audit::{self, peer_name};
use super::{Operations, Permission};
use crate::auth::User;
use crate::cluster::{MEMBERSHIP_DEADLINE, fanout};

/// Timeout for hashing the pinset, which takes some seconds per million pins.
const DIGEST_DEADLINE: Duration = Duration::from_secs(120);

impl Operations {
    /// The members and the leader, as this peer knows them.
    pub fn members(&self, user: &User) -> Result<Arc<View>> {
        user.require(Permission::Read)?;
        Ok(self.cluster.view())
    }

    /// The number of peers that store content. `None` for a tenant.
    pub fn storing_peers(&self, user: &User) -> Option<usize> {
        Some(self.members(user).ok()?.peerset.storing().count())
    }

    /// The URL on which the IPFS gateway of this peer listens; empty if there is none.
    pub async fn gateway_url(&self, user: &User) -> Result<String> {
        user.require_own(Permission::Read)?;
        Ok(fanout::id(&self.cluster).await.gateway)
    }

    /// This peer's own record.
    pub async fn id(&self, user: &User) -> Result<api::PeerId> {
        user.require(Permission::Read)?;
        Ok(fanout::id(&self.cluster).await)
    }

    /// The records of all members, in the order of their responses. If a member does not respond, its record has
    /// `error` set.
    pub fn peers(&self, user: &User) -> Result<BoxStream<'static, api::PeerId>> {
        user.require(Permission::Read)?;
        Ok(fanout::peers(&self.cluster))
    }

    pub async fn add_peer(&self, user: &User, request: AddPeerCall) -> Result<api::PeerId> {
        user.require(Permission::Admin)?;
        let object = peer_name(&request.peer_id);
        let reply = call("add the peer", MEMBERSHIP_DEADLINE, self.cluster.peerset().add(request)).await;
        audit::record(user, "add peer", &object, &reply);
        let added =
            reply?.peer.ok_or_else(|| Error::internal("the reply of consensus-svc does not contain the peer"))?;
        Ok(fanout::describe_added(&self.cluster, added.try_into()?).await)
    }

    pub async fn remove_peer(&self, user: &User, request: RemovePeerCall) -> Result<Departure> {
        user.require(Permission::Admin)?;
        let object = peer_name(&request.peer_id);
        let is_order = !request.only_wait;
        let reply = call("remove the peer", MEMBERSHIP_DEADLINE, self.cluster.peerset().remove(request)).await;
        if is_order {
            audit::record(user, "remove peer", &object, &reply);
        }
        Ok(reply?.departure.unwrap_or_default())
    }

    pub async fn drain_peer(&self, user: &User, request: DrainPeerCall) -> Result<Departure> {
        user.require(Permission::Admin)?;
        let object = peer_name(&request.peer_id);
        let operation = if request.draining { "drain peer" } else { "undrain peer" };
        let reply = call("drain the peer", MEMBERSHIP_DEADLINE, self.cluster.peerset().drain(request)).await;
        audit::record(user, operation, &object, &reply);
        Ok(reply?.departure.unwrap_or_default())
    }

    /// The progress of the peers that are being drained or removed. Empty if it is unknown.
    pub async fn departures(&self, user: &User) -> Result<Vec<Departure>> {
        user.require(Permission::Read)?;
        Ok(fanout::departures(self.cluster.peerset()).await)
    }

    /// The connections between peers and IPFS nodes.
    pub async fn graph(&self, user: &User) -> Result<api::GraphReply> {
        user.require(Permission::Read)?;
        Ok(fanout::graph(&self.cluster).await)
    }

    /// A hash of this peer's pinset. Peers at the same log index must have the same hash.
    pub async fn digest(&self, user: &User) -> Result<DigestReply> {
        user.require(Permission::Read)?;
        call("hash the pinset", DIGEST_DEADLINE, self.cluster.peerset().digest(DigestCall {})).await
    }
}
