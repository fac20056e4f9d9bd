//! Decides the privacy of requests that do not state it. Nothing becomes public by omission.
//!
//! The leader has the last word about a pin, because only it knows the newest state of that pin. Everything else is
//! looked up here, and only in clusters that have had private content.

use std::time::{Duration, Instant};

use ipfs_unixfs::{Verified, is_identity, is_leaf};
use pinfold_common::content_address::other_version;
use pinfold_common::ids::Cid;
use pinfold_common::model::names::pinned;
use pinfold_common::model::pin::{Exposure, PinRequest, Privacy};
use pinfold_common::model::privacy;
use pinfold_common::model::request::NOBODY;
use pinfold_common::model::requests::is_direct;
use pinfold_common::model::viewer::Viewer;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, PeerId, Result};
use pinfold_proto::connector::KeepersCall;
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::consensus::{Consistency, RemovalsCall, UnpinnedCall};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::monitor::VerdictsCall;
use pinfold_proto::types::{DefaultPrivacy, Name, Pin, PublishName, Requester, Reservation};

use super::Operations;
use super::silence::Silence;
use crate::auth::User;
use crate::cluster::READ_DEADLINE;
use crate::cluster::fanout::keepers;
use crate::cluster::private_cids::{cover_versions, removals};
use crate::index::{NameMatch, Query};

/// Time for which requests share one search for private pins on silent peers.
const OUTAGE_CHECK_PAUSE: Duration = Duration::from_secs(5);
/// Limits of the search for private uploads and removals on silent peers.
const MAX_PAGES: usize = 100;
const LIST_DEADLINE: Duration = Duration::from_secs(20);

#[derive(PartialEq)]
struct Outage {
    silent: Vec<Vec<u8>>,
    /// Whose pins count. `None`: those of all users.
    tenant: Option<String>,
}

pub(super) struct CheckedOutage {
    outage: Outage,
    checked: Instant,
    hides_private: bool,
}

impl Operations {
    /// The privacy of a user's new content, if nothing else decides it.
    pub fn default_privacy(&self, user: &str) -> Privacy {
        let directory = self.accounts.current();
        let account = directory.iter().flat_map(|known| &known.accounts.users).find(|account| account.name == user);
        match account.map(|account| account.default_privacy()) {
            Some(DefaultPrivacy::Public) => Privacy::Public,
            Some(DefaultPrivacy::Private) => Privacy::Private,
            Some(DefaultPrivacy::OfCluster) | None => self.default_privacy,
        }
    }

    /// As far as this peer knows. [`Cluster::confirm_had_private`](crate::cluster::Cluster::confirm_had_private) is certain.
    pub(super) async fn has_had_private(&self) -> Result<bool> {
        Ok(self.cluster.view_of_privacy().await?.has_had_private)
    }

    async fn existing(&self, cid: &Cid) -> Result<Option<Pin>> {
        Ok(self.cluster.get(cid.to_bytes(), Consistency::Local).await?.pin)
    }

    /// Completes a request that only names a CID. The leader checks `has_had_private` if it is false.
    pub(super) async fn inherit_privacy(&self, mut request: PinRequest, has_had_private: bool) -> Result<PinRequest> {
        let requester = request.requester.as_ref();
        request.default_privacy = self.default_privacy(user_of(requester));
        request.assumes_no_private =
            !has_had_private && request.options.privacy.is_none() && self.cluster.knows_privacy();
        if !has_had_private {
            return Ok(request);
        }
        if let Some(stated) = request.options.privacy {
            request.is_known =
                stated.is_private() && self.is_within_private(requester, &request.cid).await.unwrap_or(false);
            return Ok(request);
        }
        let existing = self.existing(&request.cid).await?;
        if existing.is_some_and(|pin| privacy::inherited(&pin, requester).is_some()) {
            return Ok(request);
        }
        if self.is_within_private(requester, &request.cid).await? {
            request.default_privacy = Privacy::Private;
            request.is_known = true;
        } else if !request.default_privacy.is_private() {
            let is_private = self.was_removed_in_private(requester, &request.cid).await?
                || self.has_private_label(requester, &request.options.name).await?;
            request.default_privacy = Privacy::of(is_private);
        }
        Ok(request)
    }

    /// The privacy that an upload of `user` gets if it does not state one. `holder` is the name for which it is a version.
    pub(super) async fn privacy_of_upload(
        &self,
        user: Option<&Requester>,
        holder: Option<&Requester>,
        root: &Cid,
        labels: [&str; 2],
        default: Privacy,
    ) -> Result<Privacy> {
        if !self.has_had_private().await? {
            return Ok(default);
        }
        if let Some(inherited) = self.inherited_from_pin(holder.or(user), root).await? {
            return Ok(inherited);
        }

        for label in labels.into_iter().filter(|_| holder.is_none()) {
            if self.has_private_label(user, label).await? {
                return Ok(Privacy::Private);
            }
        }
        Ok(Privacy::of(default.is_private() || self.is_known_as_private(user, root).await?))
    }

    /// Whether the pin with this CID keeps some of its blocks from strangers.
    pub(super) async fn is_hidden(&self, cid: &Cid) -> Result<bool> {
        Ok(self.has_had_private().await?
            && self.existing(cid).await?.is_some_and(|pin| privacy::exposure(&pin) != Exposure::All))
    }

    /// The privacy of the name that a deployment creates. Fails if the name exists, is public, and would make private
    /// content public without being told so.
    pub(super) async fn privacy_of_deployment(&self, user: &User, request: &PublishName) -> Result<Privacy> {
        let default = self.default_privacy(user.name());
        if request.settings.as_ref().is_some_and(|settings| settings.private.is_some())
            || !self.cluster.confirm_had_private().await?
        {
            return Ok(default);
        }
        let requester = user.requester();
        let name = self.cluster.name(&request.name, false).await.ok().filter(|name| !name.is_only_listed);
        let is_settled = |name: &Name| {
            name.private
                || pinned(name).any(|version| *version == *request.cid())
                || name.versions.iter().any(|version| version.cid == request.cid)
        };
        let is_private = match pinfold_common::ids::optional_cid(&request.cid)? {
            Some(root) if !name.as_ref().is_some_and(is_settled) => {
                self.is_private_for(requester.as_ref(), &root).await?
            }
            Some(_) | None => false,
        };
        if name.is_none() {
            let is_private = is_private || default.is_private();
            return Ok(Privacy::of(is_private || self.has_private_label(requester.as_ref(), &request.name).await?));
        }
        if is_private {
            return Err(Error::rejected(format!(
                "nothing was published, because this content is private, and the name {} is public; say --public or \
                 --private, which then applies to all versions",
                request.name
            )));
        }
        Ok(default)
    }

    async fn is_private_for(&self, requester: Option<&Requester>, cid: &Cid) -> Result<bool> {
        match self.inherited_from_pin(requester, cid).await? {
            Some(privacy) => Ok(privacy.is_private() && self.is_hidden(cid).await?),
            None => self.is_known_as_private(requester, cid).await,
        }
    }

    /// Whether an edit would publish some of this content. Unlike a pin, it cannot inherit that only the root is public.
    pub(super) async fn needs_consent(&self, requester: Option<&Requester>, cid: &Cid) -> Result<bool> {
        let is_private = match self.inherited_from_pin(requester, cid).await? {
            Some(Privacy::Public) if self.is_pinned_whole_in_public(cid).await? => return Ok(false),
            Some(Privacy::Private) => self.is_hidden(cid).await?,
            Some(Privacy::Public) | None => self.was_removed_in_private(requester, cid).await?,
        };
        let call = KeepersCall { for_consent: true, ..keepers_call(requester, cid) };
        Ok((is_private || self.has_keepers(requester, cid, &call).await?) && !self.has_public_keepers(call).await)
    }

    async fn is_pinned_whole_in_public(&self, cid: &Cid) -> Result<bool> {
        let is_whole = |pin: Pin| !is_direct(pin.max_depth) && privacy::exposure(&pin) == Exposure::All;
        Ok(self.existing(cid).await?.is_some_and(is_whole))
    }

    async fn is_known_as_private(&self, requester: Option<&Requester>, cid: &Cid) -> Result<bool> {
        Ok(self.was_removed_in_private(requester, cid).await? || self.is_within_private(requester, cid).await?)
    }

    async fn was_removed_in_private(&self, requester: Option<&Requester>, cid: &Cid) -> Result<bool> {
        Ok(self.privacy_at_removal(requester, cid).await? == Some(Privacy::Private))
    }

    /// The privacy of the user's last removed request for this content. A public one for only its root does not count.
    async fn privacy_at_removal(&self, requester: Option<&Requester>, cid: &Cid) -> Result<Option<Privacy>> {
        let mut own = Vec::new();
        for cid in [*cid].into_iter().chain(other_version(cid)) {
            for owner in own_owners(requester) {
                own.extend(removals(&self.cluster, cid.to_bytes(), Some(owner)).await?);
            }
        }
        cover_versions(&self.cluster, &mut own).await?;
        own.retain(|removal| {
            removal.pin.as_ref().is_none_or(|pin| privacy::is_private(pin) || !is_direct(pin.max_depth))
        });
        let last = own.into_iter().max_by_key(|removal| removal.index);
        Ok(last.and_then(|removal| removal.pin).map(|pin| Privacy::of(privacy::is_private(&pin))))
    }

    /// A pin under the other version of the CID has the same blocks.
    async fn inherited_from_pin(&self, requester: Option<&Requester>, cid: &Cid) -> Result<Option<Privacy>> {
        for cid in [*cid].into_iter().chain(other_version(cid)) {
            if let Some(privacy) = self.existing(&cid).await?.and_then(|pin| privacy::inherited(&pin, requester)) {
                return Ok(Some(privacy));
            }
        }
        Ok(None)
    }

    /// Whether a block belongs to pins or uploads that this user can see, or to removed private ones, and to no public
    /// one. Fails if only peers that do not answer can tell.
    pub(super) async fn is_within_private(&self, requester: Option<&Requester>, cid: &Cid) -> Result<bool> {
        let call = keepers_call(requester, cid);
        if !self.has_keepers(requester, cid, &call).await? {
            return Ok(false);
        }
        if !self.has_public_keepers(call.clone()).await {
            return Ok(true);
        }

        // A public direct pin does not publish what its block links to.
        let of_whole = KeepersCall { for_consent: true, ..call };
        Ok(!is_leaf(cid)
            && !self.has_public_keepers(of_whole.clone()).await
            && self.has_keepers(requester, cid, &of_whole).await?)
    }

    async fn has_public_keepers(&self, call: KeepersCall) -> bool {
        keepers(&self.cluster, &KeepersCall { only_public: true, ..call }).await.exist()
    }

    /// Removed private ones count too. No peer keeps a block for data that lies within its CID.
    async fn has_keepers(&self, requester: Option<&Requester>, cid: &Cid, call: &KeepersCall) -> Result<bool> {
        if Verified::has_no_content(cid) || (is_identity(cid) && is_leaf(cid)) {
            return Ok(false);
        }
        let all = keepers(&self.cluster, call).await;
        if all.exist() || all.is_held_in_private {
            return Ok(true);
        }
        // A removed private folder may have had content that the user has published.
        if all.was_private && self.privacy_at_removal(requester, cid).await? != Some(Privacy::Public) {
            return Ok(true);
        }

        let tenant = call.user.clone();
        if !all.silent.is_empty() && self.has_private_only_on(Outage { silent: all.silent, tenant }).await? {
            let why = "this content may be part of a private pin whose peers do not answer; \
                try again, or say --private or --public";
            // Clients would repeat the request silently if the error were a passing one.
            return Err(Error::rejected(why));
        }
        Ok(false)
    }

    /// Whether all copies of some private content may be on silent peers. It may also be removed, or wait for approval.
    async fn has_private_only_on(&self, outage: Outage) -> Result<bool> {
        let view = self.cluster.view();
        let is_silent = |peer: &PeerId| outage.silent.contains(&peer.to_bytes());
        if outage.silent.len() >= view.peerset.storing().count() || view.with_unlisted_private.iter().any(is_silent) {
            return Ok(true);
        }
        let mut last = self.last_outage.lock().await;
        if let Some(known) =
            last.as_ref().filter(|known| known.outage == outage && known.checked.elapsed() < OUTAGE_CHECK_PAUSE)
        {
            return Ok(known.hides_private);
        }

        let viewer = outage.tenant.clone().map_or(Viewer::Anonymous, Viewer::Tenant);
        let silent = outage.silent.iter().cloned().map(PeerBytes::from).collect();
        let query = Query { viewer, private_only_on: Some(silent), ..Query::default() };
        let hides_private = self.find_private(query, |pin| pin.stored).await?.unwrap_or(true)
            || self.has_private_upload_only_on(&outage).await?
            || (outage.tenant.is_none() && self.has_private_removal_only_on(&outage.silent).await?);
        *last = Some(CheckedOutage { outage, checked: Instant::now(), hides_private });
        Ok(hides_private)
    }

    /// Assumes so if there are too many uploads without a pin to tell.
    async fn has_private_upload_only_on(&self, outage: &Outage) -> Result<bool> {
        let mut space = self.cluster.space().max_decoding_message_size(MAX_MESSAGE_BYTES);
        let is_hidden = |upload: &Reservation| {
            upload.private && upload.copies.iter().all(|copy| outage.silent.contains(&copy.peer_id))
        };
        let mut after = None;
        for _ in 0..MAX_PAGES {
            let request = UnpinnedCall { user: outage.tenant.clone(), after, ..UnpinnedCall::default() };
            let page = call("list the uploads", LIST_DEADLINE, space.unpinned(request)).await?;
            if page.reservations.iter().any(is_hidden) {
                return Ok(true);
            }
            after = page.next;
            if after.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Assumes so if there are too many removals to tell.
    async fn has_private_removal_only_on(&self, silent: &[Vec<u8>]) -> Result<bool> {
        let mut pins = self.cluster.pins();
        let asked = call("ask the monitor", READ_DEADLINE, self.cluster.monitor().verdicts(VerdictsCall {})).await;
        let verdicts = asked.map(|reply| reply.verdicts).unwrap_or_default();
        let silence = Silence::of(silent, &verdicts, Timestamp::now().seconds);
        let mut before = 0;
        for _ in 0..MAX_PAGES {
            let request = RemovalsCall {
                selection: Some(Selection::Before(before)),
                min_index: self.cluster.min_index(),
                ..RemovalsCall::default()
            };
            let mut page = call("list the removed pins", LIST_DEADLINE, pins.removals(request)).await?;
            page.removals.retain(|removal| silence.may_hide(removal));
            cover_versions(&self.cluster, &mut page.removals).await?;
            if page.removals.iter().any(|removal| privacy::stored_in_private(removal).is_some()) {
                return Ok(true);
            }
            before = page.next;
            if before == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether the user has a private request with this name, or with no name and this file name.
    async fn has_private_label(&self, requester: Option<&Requester>, label: &str) -> Result<bool> {
        if label.is_empty() {
            return Ok(false);
        }
        let user = user_of(requester);
        let is_restricted = requester.is_some_and(|requester| !requester.is_admin);
        let viewer = if is_restricted { Viewer::Tenant(user.to_owned()) } else { Viewer::User(user.to_owned()) };
        let query = Query { names: vec![NameMatch::Whole(label.to_owned())], viewer, ..Query::default() };
        let found = self.find_private(query, |pin| privacy::has_own_private(pin, requester, label)).await?;
        let why = "this peer cannot tell now whether a pin with this name is private; \
            try again, or say --private or --public";
        found.ok_or_else(|| Error::unavailable(why))
    }
}

fn user_of(requester: Option<&Requester>) -> &str {
    requester.map_or("", |requester| &requester.user)
}

/// The owners whose requests count as the requester's own. Administrators also have those from before the first user.
pub(super) fn own_owners(requester: Option<&Requester>) -> Vec<&str> {
    match requester {
        Some(requester) if requester.is_admin => vec![requester.user.as_str(), NOBODY],
        Some(_) | None => vec![user_of(requester)],
    }
}

fn keepers_call(requester: Option<&Requester>, cid: &Cid) -> KeepersCall {
    let tenant = requester.filter(|requester| requester.is_tenant).map(|requester| requester.user.clone());
    KeepersCall { cid: cid.to_bytes(), user: tenant, ..KeepersCall::default() }
}
