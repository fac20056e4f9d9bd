//! Reads the status of pins on the peers' IPFS nodes, retries failed pins, and verifies copies.

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::status::{Filter, TrackerStatus};
use pinfold_common::model::viewer::Viewer;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::api;
use pinfold_proto::consensus::Consistency;
use pinfold_proto::types::Pin;

use super::{ListRequest, Operations, Permission, audit, privacy};
use crate::auth::User;
use crate::cluster::fanout::{self, Asked, ListingRequest, Scope};

/// The status of pins in CID order, in chunks. The stream ends after an error.
pub type Statuses = BoxStream<'static, Result<Vec<api::GlobalPinInfo>>>;

/// Maximum number of pins about which the peers are asked at once.
const PINS_AT_ONCE: usize = 1000;

/// What the pinset has for a CID.
pub(super) enum Found {
    Pin(Box<Pin>),
    Nothing,
    /// The viewer is a tenant without a request, so it does not matter.
    Hidden,
}

impl Operations {
    /// Returns the names of the peers that have announced a CID on the IPFS network, each with the last time.
    pub async fn announcements(&self, user: &User, cid: &Cid) -> Result<Vec<(String, Timestamp)>> {
        if user.require_own(Permission::Read)?.tenant().is_some() {
            return Ok(Vec::new());
        }
        Ok(fanout::announcements(&self.cluster, cid).await)
    }

    pub(super) async fn look_for(&self, viewer: &Viewer, cid: &Cid) -> Result<Found> {
        Ok(match self.cluster.get(cid.to_bytes(), Consistency::Local).await?.pin {
            Some(pin) if viewer.sees(&pin).is_some() => Found::Pin(Box::new(pin)),
            None if viewer.tenant().is_none() => Found::Nothing,
            Some(_) | None => Found::Hidden,
        })
    }

    /// For a tenant, a CID that it has not pinned has no peers.
    pub async fn status(&self, user: &User, cid: &Cid, scope: Scope, asked: Asked) -> Result<api::GlobalPinInfo> {
        let viewer = user.require_own(Permission::Read)?;
        let pin = match self.look_for(&viewer, cid).await? {
            Found::Pin(pin) => Some(*pin),
            Found::Nothing => None,
            Found::Hidden => return Ok(api::GlobalPinInfo { cid: cid.to_bytes(), ..api::GlobalPinInfo::default() }),
        };
        let info = fanout::status_one(&self.cluster, cid, pin.clone(), scope, asked).await?;
        Ok(privacy::status(&viewer, pin.as_ref(), info))
    }

    pub async fn status_all(&self, user: &User, request: ListingRequest) -> Result<Statuses> {
        let viewer = user.require_own(Permission::Read)?;
        match viewer.tenant() {
            Some(tenant) => self.own_statuses(tenant, request).await,
            None => Ok(fanout::status_all(&self.cluster, request, viewer).await.into_stream()),
        }
    }

    async fn own_statuses(&self, tenant: &str, request: ListingRequest) -> Result<Statuses> {
        let ListingRequest { scope, filter, after, limit } = request;
        let list = ListRequest { after, limit: 0, types: Vec::new(), consistency: Consistency::Local };
        let pages = self.list_own(tenant, list).await?.map_ok(|chunk| {
            let pages: Vec<Vec<Pin>> = chunk.pins.chunks(PINS_AT_ONCE).map(<[Pin]>::to_vec).collect();
            stream::iter(pages).map(Ok::<_, Error>)
        });

        let cluster = self.cluster.clone();
        let viewer = Viewer::Tenant(tenant.to_owned());
        let items = pages.try_flatten().and_then(move |pins| {
            let cluster = cluster.clone();
            let viewer = viewer.clone();
            async move {
                let statuses = fanout::status_on_holders(&cluster, &pins, scope, cluster.min_index()).await;
                let items = pins.iter().zip(statuses).filter_map(|(pin, peers)| {
                    let mut peers = privacy::holders(&viewer, pin, peers);
                    peers.retain(|peer| filter.matches(TrackerStatus::from_proto(peer.status)));
                    let is_listed = filter == Filter::ALL || !peers.is_empty();
                    is_listed.then(|| Ok(fanout::item_of_pin(pin, peers)))
                });
                Ok(stream::iter(items.collect::<Vec<_>>()))
            }
        });
        let limit = if limit == 0 { usize::MAX } else { usize::try_from(limit).unwrap_or(usize::MAX) };
        Ok(items.try_flatten().take(limit).try_ready_chunks(PINS_AT_ONCE).map_err(|failed| failed.1).boxed())
    }

    /// Retries a failed attempt to pin or unpin content, and returns the new status.
    pub async fn recover(&self, user: &User, cid: &Cid, scope: Scope) -> Result<api::GlobalPinInfo> {
        let viewer = user.require_own(Permission::Pin)?;
        let pin = match self.look_for(&viewer, cid).await? {
            Found::Pin(pin) => Some(*pin),
            Found::Nothing => None,
            Found::Hidden => return Err(Error::not_in_pinset()),
        };
        let recovered = fanout::recover_one(&self.cluster, cid, pin.clone(), scope).await;
        audit::record(user, "recover", cid, &recovered);
        Ok(privacy::status(&viewer, pin.as_ref(), recovered?))
    }

    /// Hashes every block of a pin on every holder, and fetches those that are missing or damaged.
    pub async fn verify(&self, user: &User, cid: &Cid) -> Result<BoxStream<'static, api::VerifyReply>> {
        let viewer = user.require_own(Permission::Pin)?;
        let Found::Pin(pin) = self.look_for(&viewer, cid).await? else { return Err(Error::not_in_pinset()) };
        audit::started(user, "verify", cid);
        Ok(fanout::verify(&self.cluster, &pin))
    }

    /// Retries all failed attempts to pin or unpin content, and lists the pins concerned.
    pub async fn recover_all(&self, user: &User, scope: Scope) -> Result<Statuses> {
        let viewer = user.require_own(Permission::Pin)?;
        audit::started(user, "recover all", &audit::WHOLE);
        let Some(tenant) = viewer.tenant() else {
            return Ok(fanout::recover_all(&self.cluster, scope, viewer).await.into_stream());
        };

        let filter = Filter(TrackerStatus::PinError.bit() | TrackerStatus::UnexpectedlyUnpinned.bit());
        let failed = self.own_statuses(tenant, ListingRequest { scope, filter, after: Vec::new(), limit: 0 }).await?;
        let operations = self.clone();
        let user = user.clone();
        let recover = move |item: api::GlobalPinInfo| {
            let operations = operations.clone();
            let user = user.clone();
            async move { Ok(vec![operations.recover(&user, &cid_from_bytes(&item.cid)?, scope).await?]) }
        };
        Ok(failed.map_ok(|items| stream::iter(items).map(Ok)).try_flatten().and_then(recover).boxed())
    }
}
