//! Lists removed pins, brings them back, and removes pins for good.

use pinfold_common::channel::call;
use pinfold_common::names::payer;
use pinfold_common::pin::{Pin, PinOptions, PinRequest};
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::api::RemovedReply;
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::consensus::{Consistency, PinCall, PinReply, RemovalsCall, RemovalsReply, UnpinCall};
use pinfold_proto::{Permission, types};

use super::{Operations, audit};
use crate::auth::User;
use crate::cluster::READ_DEADLINE;

impl Operations {
    /// Returns a page of removals, the newest first. `after` is empty, or `next` of the previous page.
    pub async fn removed(&self, user: &User, after: &str) -> Result<RemovedReply> {
        user.require(Permission::Read)?;
        let before = if after.is_empty() {
            0
        } else {
            after.parse().map_err(|_| Error::invalid("after: not a value of `next`"))?
        };
        let RemovalsReply { removals, next } = self.removals(Selection::Before(before)).await?;
        Ok(RemovedReply { removals, next: if next == 0 { String::new() } else { next.to_string() } })
    }

    /// Returns the last removal of a CID that is not pinned.
    pub async fn removal(&self, user: &User, cid: &Cid) -> Result<Option<types::Removal>> {
        user.require(Permission::Read)?;
        Ok(self.removals(Selection::Cid(cid.to_bytes())).await?.removals.pop())
    }

    async fn removals(&self, selection: Selection) -> Result<RemovalsReply> {
        let request = RemovalsCall { selection: Some(selection), min_index: self.cluster.min_index() };
        call("list the removed pins", READ_DEADLINE, self.cluster.pins().removals(request)).await
    }

    /// Pins a removed pin again. An administrator gives it back to its owners; anybody else becomes its owner. Changes
    /// nothing if the CID is pinned.
    pub async fn restore(&self, user: &User, cid: &Cid) -> Result<PinReply> {
        user.require(Permission::Pin)?;
        let restored = self.pin_again(user, cid).await;
        audit::record(user, "restore", cid, &restored);
        restored
    }

    async fn pin_again(&self, user: &User, cid: &Cid) -> Result<PinReply> {
        let Some(removal) = self.removal(user, cid).await? else {
            let current = self.get(user, cid, Consistency::Local).await?;
            let unknown = || {
                Error::not_found(
                    "no pin with this CID has been removed in the last 30 days; see `ctl pin ls --removed`",
                )
            };
            return Ok(PinReply {
                pin: Some(current.pin.ok_or_else(unknown)?),
                index: current.index,
                ..PinReply::default()
            });
        };
        if removal.purged {
            return Err(Error::rejected("the pin has been purged, so it cannot be restored"));
        }
        let stored = removal.pin.unwrap_or_default();
        // An old version of a name goes to the user, because the name no longer needs it.
        let owners: Vec<String> = stored.owners.iter().map(|owner| payer(owner).to_owned()).collect();
        let pin = Pin::try_from(stored)?;
        let expire_at = Some(pin.options.expire_at).filter(|time| *time > Timestamp::now()).unwrap_or_default();
        let request = PinRequest {
            max_depth: pin.max_depth,
            options: PinOptions { expire_at, pin_update: None, ..pin.options },
            // These peers probably still have the blocks.
            user_allocations: pin.allocations,
            ..PinRequest::new(*cid)
        };
        let mut requesters = vec![user.requester()];
        if user.require(Permission::Admin).is_ok() && owners.iter().any(|owner| !owner.is_empty()) {
            requesters = owners
                .into_iter()
                .map(|owner| {
                    if owner.is_empty() {
                        user.requester()
                    } else {
                        Some(types::Requester { user: owner, is_admin: false })
                    }
                })
                .collect();
        }
        let mut reply = PinReply::default();
        for requester in requesters {
            let request = Some(PinRequest { requester, ..request.clone() }.into());
            reply = self.cluster.pin(PinCall { request, request_key: Vec::new() }).await?;
        }
        Ok(reply)
    }

    /// Unpins a CID, and has its content deleted at once. Its owners may also purge a pin that is removed already.
    pub async fn purge(&self, user: &User, cid: &Cid, request_key: Vec<u8>) -> Result<PinReply> {
        let call = UnpinCall { request_key, purge: true, ..UnpinCall::default() };
        let error = match self.unpin_with(user, cid, call).await {
            Err(error) if error.code == Code::NotFound => error,
            purged => return purged,
        };
        let Some(removal) = self.removal(user, cid).await?.filter(|removal| !removal.purged) else { return Err(error) };
        // Otherwise, anybody could take away the chance of others to undo their mistake.
        let owners = removal.pin.map(|pin| pin.owners).unwrap_or_default();
        // Pins of the Pinning Service API have no owners.
        let is_own = if owners.is_empty() {
            removal.user == user.name()
        } else {
            owners.iter().all(|owner| payer(owner) == user.name())
        };
        if !is_own {
            user.require(Permission::Admin)?;
        }
        // Only a pin can be purged.
        let restored = self.pin_again(user, cid).await;
        audit::record(user, "restore", cid, &restored);
        restored?;
        self.unpin_with(user, cid, UnpinCall { purge: true, ..UnpinCall::default() }).await
    }
}
