//! Decides when the embedded node gives up the uploads that it keeps without a pin: when their user has pinned them, on
//! request, and when pins or a quota need their space.

mod review;

use std::collections::{BTreeMap, HashMap};

use ipfs_node::{EmbeddedNode, KeptUpload};
use pinfold_common::Cid;
use pinfold_common::ids::cid_from_bytes;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Pin;
use prost::Message as _;

pub use self::review::Review;
use crate::error::Result;
use crate::leases::Leases;
use crate::offers;
use crate::tracker::plan::item::{Assignment, Item};
use crate::tracker::{PAGE, Tracker};

pub struct Keeper<'a> {
    node: &'a EmbeddedNode,
    tracker: &'a Tracker,
    leases: &'a Leases,
}

impl<'a> Keeper<'a> {
    /// `None` without an embedded node.
    pub fn new(tracker: &'a Tracker, leases: &'a Leases) -> Option<Keeper<'a>> {
        Some(Keeper { node: tracker.node.embedded()?, tracker, leases })
    }

    /// Releases the oldest uploads, until they have at least this size. With `payer`, only those that are charged to this
    /// user.
    pub async fn release_oldest(&self, mut bytes: u64, payer: Option<&str>) -> Result<()> {
        let mut after = 0;
        while bytes > 0 {
            let mut page = self.node.unpinned_after(after, payer).await?;
            let Some(last) = page.last() else { break };
            after = last.id;
            page.retain(|kept| payer.is_none() || kept.upload.is_charged);
            page.retain(|kept| {
                let is_needed = bytes > 0;
                bytes = bytes.saturating_sub(kept.upload.bytes);
                is_needed
            });
            self.lease_awaited(&page).await?;
            self.release(&page).await?;
        }
        Ok(())
    }

    /// Protects the content of pins that other peers have yet to fetch from this one.
    async fn lease_awaited(&self, uploads: &[KeptUpload]) -> Result<()> {
        let pins = self.pins_of(uploads).await?.into_iter();
        let awaited = pins.filter(|item| !item.is_complete() && !is_stored(item));
        let roots = CidBytes::into_list(awaited.map(|item| item.cid));
        if !roots.is_empty() {
            self.leases.add(self.leases.new_id(), roots, None).await?;
        }
        Ok(())
    }

    /// Releases what its user has pinned, so that it neither counts twice nor outlasts the pin. `None` stands for all users.
    pub async fn release_pinned(&self, user: Option<&str>) -> Result<()> {
        let mut after = 0;
        loop {
            let page = self.node.unpinned_after(after, user).await?;
            let Some(last) = page.last() else { return Ok(()) };
            after = last.id;
            let mut by_user: BTreeMap<String, Vec<KeptUpload>> = BTreeMap::new();
            for kept in page {
                by_user.entry(kept.upload.user.clone()).or_default().push(kept);
            }
            for (user, uploads) in by_user {
                self.release_pinned_among(uploads, &user).await?;
            }
        }
    }

    async fn release_pinned_among(&self, mut uploads: Vec<KeptUpload>, user: &str) -> Result<()> {
        let mut elsewhere = Vec::new();
        for item in self.pins_of(&uploads).await? {
            if item.assignment == Assignment::Remote && is_stored(&item) && offers::belongs_to(&item, Some(user)) {
                elsewhere.push(cid_from_bytes(&item.cid)?);
            }
        }
        self.node.release_unpinned_within(&elsewhere, Some(user)).await?;

        let tops: Vec<Cid> = uploads.iter().flat_map(|kept| &kept.tops).copied().collect();
        let are_pinned = offers::are_pinned_by(self.tracker, self.node, &tops, Some(user)).await?;
        let is_pinned: HashMap<Cid, bool> = tops.into_iter().zip(are_pinned).collect();
        uploads.retain(|kept| kept.tops.iter().all(|top| is_pinned[top]));
        self.release(&uploads).await
    }

    /// Returns the pins whose roots are tops of these uploads.
    async fn pins_of(&self, uploads: &[KeptUpload]) -> Result<Vec<Item>> {
        let forms = |top: &Cid| offers::readings(top).into_iter().chain(Cid::new_v0(*top.hash()));
        let mut keys: Vec<Vec<u8>> =
            uploads.iter().flat_map(|kept| &kept.tops).flat_map(forms).map(|cid| cid.to_bytes()).collect();
        keys.dedup();
        let mut pins = Vec::new();
        for some in keys.chunks(PAGE) {
            pins.extend(self.tracker.store.get(CidBytes::of_list(some)).await?.into_values());
        }
        pins.retain(|item| item.assignment != Assignment::Removed);
        Ok(pins)
    }

    async fn release(&self, uploads: &[KeptUpload]) -> Result<()> {
        let ids: Vec<i64> = uploads.iter().map(|kept| kept.id).collect();
        Ok(self.node.release_unpinned(&ids).await?)
    }
}

/// Whether some peer has had the whole DAG of a pin.
fn is_stored(item: &Item) -> bool {
    Pin::decode(item.pin.as_slice()).is_ok_and(|pin| pin.stored && pin.max_depth < 0)
}
