//! Lists removed pins, brings them back, and removes pins for good.

use std::collections::HashSet;

use pinfold_common::channel::call;
use pinfold_common::names::payer;
use pinfold_common::pin::{Pin, PinRequest};
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::api::RemovedReply;
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::consensus::{Consistency, PinCall, PinReply, RemovalsCall, RemovalsReply, UnpinCall};
use pinfold_proto::types::RemovedContent;
use pinfold_proto::{Permission, types};

use super::{Operations, audit};
use crate::auth::User;
use crate::cluster::{READ_DEADLINE, fanout};

/// What to do with a removed pin whose content no peer has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfGone {
    Refuse,
    Restore,
}

pub struct RestoredPin {
    pub reply: PinReply,
    /// Why the content may be missing. Empty if a peer has it.
    pub warning: String,
}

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
        let next = if next == 0 { String::new() } else { next.to_string() };
        Ok(RemovedReply { removals, next, contents: Vec::new() })
    }

    /// Like [`Operations::removed`], but also asks the peers what has become of the content.
    pub async fn removed_with_content(&self, user: &User, after: &str) -> Result<RemovedReply> {
        let page = self.removed(user, after).await?;
        let remainders = fanout::remainders(&self.cluster, &page.removals).await;
        Ok(RemovedReply {
            contents: remainders.into_iter().map(|remainder| remainder.content.into()).collect(),
            ..page
        })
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
    pub async fn restore(&self, user: &User, cid: &Cid, if_gone: IfGone) -> Result<RestoredPin> {
        user.require(Permission::Pin)?;
        let restored = self.restore_if_removed(user, cid, if_gone).await;
        audit::record(user, "restore", cid, &restored);
        restored
    }

    async fn restore_if_removed(&self, user: &User, cid: &Cid, if_gone: IfGone) -> Result<RestoredPin> {
        let Some(removal) = self.removal(user, cid).await? else {
            let current = self.get(user, cid, Consistency::Local).await?;
            let unknown = || {
                Error::not_found(
                    "no pin with this CID has been removed in the last 30 days; see `ctl pin ls --removed`",
                )
            };
            let pin = Some(current.pin.ok_or_else(unknown)?);
            let reply = PinReply { pin, index: current.index, ..PinReply::default() };
            return Ok(RestoredPin { reply, warning: String::new() });
        };
        if removal.purged {
            return Err(Error::rejected("the pin has been purged, so it cannot be restored"));
        }
        let remainder =
            fanout::remainders(&self.cluster, std::slice::from_ref(&removal)).await.pop().unwrap_or_default();
        let warning = match (remainder.content, if_gone) {
            (RemovedContent::Present, _) => String::new(),
            (RemovedContent::Unknown, _) => {
                format!("{} cannot tell now whether the content is still there", remainder.unasked.join(" and "))
            }
            (RemovedContent::NeverStored, _) => "the cluster has never had all of the content".to_owned(),
            (RemovedContent::Gone, IfGone::Restore) => {
                "the content is gone; the pin counts as lost until the peers have fetched it".to_owned()
            }
            (RemovedContent::Gone, IfGone::Refuse) => {
                return Err(Error::rejected(format!(
                    "the content is gone: no peer has all of it; get it back with `ctl backup restore <target> {cid}`, \
                     or add --force to fetch it from the IPFS network"
                )));
            }
        };

        let mut pin = removal.pin.unwrap_or_default();
        if user.require(Permission::Admin).is_err() {
            pin.owners.clear();
            pin.owner_options.clear();
        }
        Ok(RestoredPin { reply: self.pin_again(pin, user.requester()).await?, warning })
    }

    /// Quotas apply only if the requester is not an administrator.
    async fn pin_again(&self, removed: types::Pin, requester: Option<types::Requester>) -> Result<PinReply> {
        let heir = requester.as_ref().map_or("", |requester| requester.user.as_str());
        let pin = revived(Pin::try_from(removed)?, heir, Timestamp::now());
        let request = PinRequest {
            max_depth: pin.max_depth,
            options: pin.options.clone(),
            // These peers probably still have the blocks.
            user_allocations: pin.allocations.clone(),
            requester,
            ..PinRequest::new(pin.cid)
        };
        let saved = Some(Box::new(pin.into()));
        let request = PinRequest { saved, ..request };
        self.cluster.pin(PinCall { request: Some(request.into()), request_key: Vec::new() }).await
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
        let pin = removal.pin.unwrap_or_default();
        // Pins of the Pinning Service API have no owners.
        let is_own = if pin.owners.is_empty() {
            removal.user == user.name()
        } else {
            pin.owners.iter().all(|owner| payer(owner) == user.name())
        };
        if !is_own {
            user.require(Permission::Admin)?;
        }

        // Only a pin can be purged. It exists only for a moment, so no quota applies.
        let requester = user.requester().map(|requester| types::Requester { is_admin: true, ..requester });
        let without_owners = types::Pin { owners: Vec::new(), owner_options: Vec::new(), ..pin };
        let restored = self.pin_again(without_owners, requester).await;
        audit::record(user, "restore", cid, &restored);
        restored?;
        self.unpin_with(user, cid, UnpinCall { purge: true, ..UnpinCall::default() }).await
    }
}

/// Returns a removed pin as it comes back. What belonged to nobody goes to `heir`.
fn revived(mut pin: Pin, heir: &str, now: Timestamp) -> Pin {
    // An old version of a name goes to the user, because the name no longer needs it.
    let owner_of = |owner: &str| match payer(owner) {
        "" => heir.to_owned(),
        user => user.to_owned(),
    };
    let all: Vec<String> = pin.owners.iter().map(|owner| owner_of(owner)).collect();
    // A user with several requests gets the options of the pin, which satisfy all of them.
    let has_one_request = |user: &str| all.iter().filter(|owner| *owner == user).count() == 1;
    for entry in &mut pin.owner_options {
        entry.user = owner_of(&entry.user);
    }
    pin.owner_options.retain(|entry| !entry.for_objects && has_one_request(&entry.user));

    let mut seen = HashSet::new();
    pin.owners = all.iter().filter(|owner| seen.insert(*owner)).cloned().collect();
    if pin.owners.iter().all(String::is_empty) {
        pin.owners = if heir.is_empty() { Vec::new() } else { vec![heir.to_owned()] };
        pin.owner_options.clear();
    }

    if pin.options.expire_at != Timestamp::default() && pin.options.expire_at <= now {
        pin.options.expire_at = Timestamp::default();
        for entry in &mut pin.owner_options {
            entry.expire_at_seconds = 0;
        }
    }
    pin.options.pin_update = None;
    pin
}
