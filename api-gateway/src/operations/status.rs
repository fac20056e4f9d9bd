//! Reads the status of pins on the peers' IPFS nodes, retries failed pins, and verifies copies.

use futures::stream::BoxStream;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::api;
use pinfold_proto::consensus::Consistency;

use super::{Operations, Permission, audit};
use crate::auth::User;
use crate::cluster::fanout::{self, Asked, Listing, ListingRequest, Scope};

impl Operations {
    /// Returns the names of the peers that have announced a CID on the IPFS network, each with the last time.
    pub async fn announcements(&self, user: &User, cid: &Cid) -> Result<Vec<(String, Timestamp)>> {
        user.require(Permission::Read)?;
        Ok(fanout::announcements(&self.cluster, cid).await)
    }

    pub async fn status(&self, user: &User, cid: &Cid, scope: Scope, asked: Asked) -> Result<api::GlobalPinInfo> {
        user.require(Permission::Read)?;
        fanout::status_one(&self.cluster, cid, scope, asked).await
    }

    pub async fn status_all(&self, user: &User, request: ListingRequest) -> Result<Listing> {
        user.require(Permission::Read)?;
        Ok(fanout::status_all(&self.cluster, request).await)
    }

    /// Retries a failed attempt to pin or unpin content, and returns the new status.
    pub async fn recover(&self, user: &User, cid: &Cid, scope: Scope) -> Result<api::GlobalPinInfo> {
        user.require(Permission::Pin)?;
        let recovered = fanout::recover_one(&self.cluster, cid, scope).await;
        audit::record(user, "recover", cid, &recovered);
        recovered
    }

    /// Hashes every block of a pin on every holder, and fetches those that are missing or damaged.
    pub async fn verify(&self, user: &User, cid: &Cid) -> Result<BoxStream<'static, api::VerifyReply>> {
        user.require(Permission::Pin)?;
        let pin = self.cluster.get(cid.to_bytes(), Consistency::Local).await?.pin.ok_or_else(Error::not_in_pinset)?;
        audit::started(user, "verify", cid);
        Ok(fanout::verify(&self.cluster, &pin))
    }

    /// Retries all failed attempts to pin or unpin content, and lists the pins concerned.
    pub async fn recover_all(&self, user: &User, scope: Scope) -> Result<Listing> {
        user.require(Permission::Pin)?;
        audit::started(user, "recover all", &audit::WHOLE);
        Ok(fanout::recover_all(&self.cluster, scope).await)
    }
}
