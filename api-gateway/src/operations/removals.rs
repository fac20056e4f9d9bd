//! Lists removed requests, brings them back, and removes them for good. Only administrators can do the last two for
//! other users.

use pinfold_common::model::identity;
use pinfold_common::model::names::payer;
use pinfold_common::model::pin::{Pin, PinRequest};
use pinfold_common::model::request::{Expiry, Kind, Needs, Owner, Request};
use pinfold_common::model::requests::Requests;
use pinfold_common::model::viewer::part_of_user;
use pinfold_common::rpc::channel::call;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::api::RemovedReply;
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::consensus::{Consistency, PinCall, PinReply, RemovalsCall, RemovalsReply, UnpinCall};
use pinfold_proto::types::{Removal, RemovedContent};
use pinfold_proto::{Permission, types};

use super::{Operations, audit, privacy};
use crate::auth::User;
use crate::cluster::private_cids::cover_versions;
use crate::cluster::{READ_DEADLINE, fanout};

/// Whose removals a list has. Tenants always see only their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listed {
    All,
    Restorable,
}

/// What to do with a removed pin whose content no peer has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfGone {
    Refuse,
    Restore,
}

/// What becomes of the pin objects of a user whose request is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objects {
    Keep,
    Remove,
}

pub struct ChangedPin {
    pub reply: PinReply,
    /// Why restored content may be missing, or why purged content stays. Empty if there is nothing to say.
    pub warning: String,
}

impl Operations {
    /// Returns a page of removals, the newest first. `after` is empty, or `next` of the previous page.
    pub async fn removed(&self, user: &User, listed: Listed, after: &str) -> Result<RemovedReply> {
        let viewer = user.require_own(Permission::Read)?;
        let before = if after.is_empty() {
            0
        } else {
            after.parse().map_err(|_| Error::invalid("after: not a value of `next`"))?
        };
        let is_only_own = viewer.tenant().is_some() || (listed == Listed::Restorable && !user.is_admin());
        let owner = is_only_own.then(|| user.name());
        let RemovalsReply { removals, next } = self.removals(user, Selection::Before(before), owner).await?;
        let removals = removals.into_iter().map(|removal| privacy::removal(&viewer, removal)).collect();
        let next = if next == 0 { String::new() } else { next.to_string() };
        Ok(RemovedReply { removals, next, contents: Vec::new() })
    }

    /// Like [`Operations::removed`], but also asks the peers what has become of the content.
    pub async fn removed_with_content(&self, user: &User, listed: Listed, after: &str) -> Result<RemovedReply> {
        let page = self.removed(user, listed, after).await?;
        let remainders = fanout::remainders(&self.cluster, &page.removals).await;
        Ok(RemovedReply {
            contents: remainders.into_iter().map(|remainder| remainder.content.into()).collect(),
            ..page
        })
    }

    /// Returns the last removal of a CID, and rather one of the user's own than that of somebody else.
    pub async fn removal(&self, user: &User, cid: &Cid) -> Result<Option<Removal>> {
        let viewer = user.require_own(Permission::Read)?;
        let mut removals = self.removals(user, Selection::Cid(cid.to_bytes()), viewer.tenant()).await?.removals;
        removals.sort_by_key(|removal| !user.is_admin() && payer(&removal.owner) != user.name());
        Ok(removals.into_iter().next().map(|removal| privacy::removal(&viewer, removal)))
    }

    /// The own removals of a user begin with the account; see [`identity::belongs_to`].
    pub(super) async fn removals(
        &self,
        user: &User,
        selection: Selection,
        owner: Option<&str>,
    ) -> Result<RemovalsReply> {
        let is_only_own = !user.is_admin() && owner == Some(user.name());
        let request = RemovalsCall {
            selection: Some(selection),
            min_index: self.cluster.min_index(),
            user: owner.map(str::to_owned),
            since_seconds: if is_only_own { self.created(user).unwrap_or_default().seconds } else { 0 },
            without_purged: false,
        };
        call("list the removed pins", READ_DEADLINE, self.cluster.pins().removals(request)).await
    }

    /// When the account of a user was created. `None` if the user has none.
    pub(super) fn created(&self, user: &User) -> Option<types::Time> {
        self.accounts.current()?.accounts.users.iter().find(|account| account.name == user.name())?.created
    }

    /// Fails if one of these removals would come back for a later user with the name of its owner. Drops it instead if that
    /// user has an own one.
    fn check_handover(&self, removals: &mut Vec<Removal>, give_back: &[String]) -> Result<()> {
        let accounts = self.accounts.list()?;
        let mut heirs = Vec::new();
        for account in &accounts.users {
            let is_named = |removal: &Removal| payer(&removal.owner) == account.name;
            let is_own =
                |removal: &Removal| identity::belongs_to(account.created, removal.time.unwrap_or_default().seconds);
            if removals.iter().any(|removal| is_named(removal) && is_own(removal)) {
                removals.retain(|removal| !is_named(removal) || is_own(removal));
            } else if removals.iter().any(is_named) {
                heirs.push((account.name.as_str(), account.role()));
            }
        }
        identity::check_handover(heirs, give_back)
    }

    /// Returns the removals that a restore or a purge is about, the newest first. Without an owner, these are the
    /// user's own, or for an administrator the last ones of a CID that is not pinned, unless only earlier
    /// ones can be restored.
    pub(super) async fn chosen_removals(
        &self,
        user: &User,
        cid: &Cid,
        owner: Option<&str>,
        is_pinned: bool,
    ) -> Result<Vec<Removal>> {
        if owner.is_some_and(|owner| owner != user.name()) {
            user.require(Permission::Admin)?;
        }
        let owner = owner.or((is_pinned || !user.is_admin()).then(|| user.name()));
        let mut removals = self.removals(user, Selection::Cid(cid.to_bytes()), owner).await?.removals;
        if owner.is_none() {
            let last =
                removals.iter().find(|removal| !removal.purged).or(removals.first()).map(|removal| removal.index);
            removals.retain(|removal| Some(removal.index) == last);
        }
        Ok(removals)
    }

    /// Tells an administrator who has named no owner whose requests stay removed.
    async fn unrestored(&self, user: &User, cid: &Cid, owner: Option<&str>) -> Result<String> {
        if !user.is_admin() || owner.is_some() {
            return Ok(String::new());
        }
        let removals = self.removals(user, Selection::Cid(cid.to_bytes()), None).await?.removals;
        let Some(removal) = removals.iter().find(|removal| !removal.purged) else { return Ok(String::new()) };
        let owner = payer(&removal.owner);
        Ok(format!("nothing was restored, because the content is pinned; for the pin of {owner}, add --owner {owner}"))
    }

    /// Brings back removed requests. Changes nothing if their user has pinned the CID again. The users in `give_back`
    /// also get the requests of earlier users with their names.
    pub async fn restore(
        &self,
        user: &User,
        cid: &Cid,
        owner: Option<&str>,
        if_gone: IfGone,
        give_back: &[String],
    ) -> Result<ChangedPin> {
        let viewer = user.require_own(Permission::Pin)?;
        let restored = self.restore_if_removed(user, cid, owner, if_gone, give_back).await;
        audit::record(user, "restore", cid, &restored);
        let ChangedPin { reply, warning } = restored.map_err(|error| privacy::error(&viewer, error))?;
        Ok(ChangedPin { reply: privacy::reply(&viewer, reply), warning })
    }

    async fn restore_if_removed(
        &self,
        user: &User,
        cid: &Cid,
        owner: Option<&str>,
        if_gone: IfGone,
        give_back: &[String],
    ) -> Result<ChangedPin> {
        let current = self.cluster.get(cid.to_bytes(), Consistency::Local).await?;
        let mut removals = self.chosen_removals(user, cid, owner, current.pin.is_some()).await?;
        if removals.is_empty() {
            let is_back = |pin: &types::Pin| {
                (user.is_admin() && owner.is_none()) || part_of_user(pin, owner.unwrap_or(user.name())).is_some()
            };
            let pin = Some(current.pin.filter(is_back).ok_or_else(|| not_removed(user, owner))?);
            let reply = PinReply { pin, index: current.index, ..PinReply::default() };
            return Ok(ChangedPin { reply, warning: self.unrestored(user, cid, owner).await? });
        }
        removals.retain(|removal| !removal.purged);
        self.check_handover(&mut removals, give_back)?;
        cover_versions(&self.cluster, &mut removals).await?;
        let mut pin = revived(&removals, user.name(), Timestamp::now())
            .ok_or_else(|| Error::rejected("the pin has been purged, so it cannot be restored"))?;

        let whole = Removal { pin: Some(pin.clone()), ..removals.swap_remove(0) };
        let remainder = fanout::remainders(&self.cluster, &[whole]).await.pop().unwrap_or_default();
        let warning = match (remainder.content, if_gone) {
            (RemovedContent::Present, _) => String::new(),
            (RemovedContent::Unknown, _) => {
                format!("{} cannot tell now whether the content is still there", remainder.unasked.join(" and "))
            }
            (RemovedContent::NeverStored, _) => "the cluster has never had all of the content".to_owned(),
            (RemovedContent::Gone, IfGone::Restore) => {
                "the content is gone; the pin is not available until the peers have fetched it".to_owned()
            }
            (RemovedContent::Gone, IfGone::Refuse) => {
                return Err(Error::rejected(format!(
                    "the content is gone: no peer has all of it; get it back with `ctl backup restore <target> {cid}`, \
                     or add --force to fetch it from the IPFS network"
                )));
            }
        };

        // Content that the cluster was told to let go is not lost. A pin is marked again when it has a complete copy.
        pin.stored &= remainder.content == RemovedContent::Present;
        Ok(ChangedPin { reply: self.pin_again(user, pin).await?, warning })
    }

    /// Quotas apply only if the user is not an administrator.
    async fn pin_again(&self, user: &User, revived: types::Pin) -> Result<PinReply> {
        let pin = Pin::try_from(revived)?;
        let request = PinRequest {
            max_depth: pin.max_depth,
            options: pin.options.clone(),
            // These peers probably still have the blocks.
            user_allocations: pin.allocations.clone(),
            requester: user.requester(),
            is_undo: true,
            ..PinRequest::new(pin.cid)
        };
        let saved = Some(Box::new(pin.into()));
        let request = PinRequest { saved, ..request };
        self.cluster.pin(PinCall { request: Some(request.into()), request_key: Vec::new() }).await
    }

    /// Removes the requests of one user for a CID.
    pub async fn unpin_for(
        &self,
        user: &User,
        cid: &Cid,
        owner: &str,
        objects: Objects,
        call: UnpinCall,
    ) -> Result<ChangedPin> {
        let with_objects = match objects {
            Objects::Remove => self.remove_objects_of(user, cid, owner).await?,
            Objects::Keep => None,
        };
        let removed = if call.purge {
            self.purge(user, cid, Some(owner), call.request_key).await
        } else {
            let call = UnpinCall { owner: Some(owner.to_owned()), ..call };
            self.unpin_with(user, cid, call).await.map(|reply| ChangedPin { reply, warning: String::new() })
        };
        match (removed, with_objects) {
            (Err(error), Some(reply)) if error.code == Code::NotFound => {
                Ok(ChangedPin { reply: privacy::reply(&user.viewer(), reply), warning: String::new() })
            }
            (removed, _) => removed,
        }
    }
}

fn not_removed(user: &User, owner: Option<&str>) -> Error {
    let pin = match owner {
        Some(owner) if owner != user.name() => format!("pin of {owner}"),
        None if user.is_admin() => "pin".to_owned(),
        Some(_) | None => "pin of yours".to_owned(),
    };
    Error::not_found(format!("no {pin} with this CID has been removed in the last 30 days; see `ctl pin ls --removed`"))
}

/// Returns the pin that these removals of one CID come back as, or `None` if there are none. Each user gets one plain
/// request, also for pin objects and for the versions of names. What belonged to nobody goes to `heir`.
fn revived(removals: &[Removal], heir: &str, now: Timestamp) -> Option<types::Pin> {
    let mut requests = Requests::default();
    // The labels of a user's own request come before those of names and pin objects.
    let mut sorted: Vec<&Removal> = removals.iter().rev().collect();
    sorted.sort_by_key(|removal| removal.for_objects || payer(&removal.owner) != removal.owner);
    for removal in sorted {
        let user = Some(payer(&removal.owner)).filter(|user| !user.is_empty()).unwrap_or(heir);
        for removed in removal.pin.iter().flat_map(|pin| Requests::of(pin).0) {
            let request = plain_request(removed, user, now);
            match requests.0.iter_mut().find(|known| known.owner.is(user)) {
                Some(known) => known.needs = known.needs.with(request.needs),
                None => requests.0.push(request),
            }
        }
    }

    // A recursive pin knows most about the content.
    let widest = removals.iter().filter_map(|removal| removal.pin.as_ref()).min_by_key(|pin| pin.max_depth)?;
    Some(requests.part_of(widest))
}

fn plain_request(removed: Request, user: &str, now: Timestamp) -> Request {
    let expiry = if removed.needs.expiry.has_passed(now.seconds) { Expiry::Never } else { removed.needs.expiry };
    Request {
        owner: Owner::of(user),
        kind: Kind::Lasting,
        needs: Needs { expiry, ..removed.needs },
        labels: types::Labels { pin_update: Vec::new(), ..removed.labels },
        chosen_peers: removed.chosen_peers,
    }
}
