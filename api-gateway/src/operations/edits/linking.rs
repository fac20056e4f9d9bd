//! Brings the content that an edit links to the peers of its name. Other edits go on meanwhile.

use std::collections::{BTreeSet, HashMap};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::content::read_block;
use ipfs_unixfs::edit::Change;
use ipfs_unixfs::{Entity, EntityKind, codec, dag_pb_links, inline_data};
use pinfold_common::model::names::part_holder;
use pinfold_common::model::pin::{PinOptions, PinRequest, Privacy};
use pinfold_common::model::reservation::{hash_for_edit, identify};
use pinfold_common::rpc::channel::call;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::consensus::{CancelCall, UnpinCall};
use pinfold_proto::types::{Name, Reservation};
use tokio_util::sync::CancellationToken;

use super::Edit;
use super::consent::Seen;
use crate::auth::User;
use crate::cluster::WRITE_DEADLINE;
use crate::operations::Operations;
use crate::operations::add::for_edits::{Destinations, Held};

/// Number of CIDs that one edit links at the same time.
const PARALLEL_LINKS: usize = 8;
/// The pin with which content is fetched ends after this time, even if this peer has failed.
const FETCH_SECONDS: i64 = 24 * 3600;

impl Operations {
    /// Gives each [`Change::Put`] its size. The peers keep the content until the result is dropped.
    pub(super) async fn link(&self, user: &User, edit: &mut Edit, abandoned: &CancellationToken) -> Result<Vec<Held>> {
        let cids = edit.linked_cids();
        if cids.is_empty() {
            return Ok(Vec::new());
        }
        let name = self.rehearse_edit(user, &edit.name).await?;
        let destinations = Destinations::of(&self.uploads, &self.cluster, &name).await?;
        let link_one = async |cid: Cid| self.link_one(user, &name, edit, &destinations, cid, abandoned).await;
        // A fetch that is dropped would leave its pin, so all of them run to their end.
        let linking = stream::iter(cids).map(link_one).buffer_unordered(PARALLEL_LINKS);
        let linking = linking.inspect_err(|_| abandoned.cancel()).boxed();
        let linked: Vec<(Cid, u64, Held)> = linking.collect::<Vec<_>>().await.into_iter().collect::<Result<_>>()?;

        let sizes: HashMap<Cid, u64> = linked.iter().map(|(cid, dag_bytes, _)| (*cid, *dag_bytes)).collect();
        for change in &mut edit.changes {
            if let Change::Put { target, .. } = change {
                target.dag_bytes = sizes.get(&target.cid).copied().unwrap_or(target.dag_bytes);
            }
        }
        Ok(linked.into_iter().map(|(_, _, held)| held).collect())
    }

    async fn link_one(
        &self,
        user: &User,
        name: &Name,
        edit: &Edit,
        destinations: &Destinations,
        cid: Cid,
        abandoned: &CancellationToken,
    ) -> Result<(Cid, u64, Held)> {
        if ![codec::RAW, codec::DAG_PB].contains(&cid.codec()) {
            return Err(no_file(&cid));
        }
        if abandoned.is_cancelled() {
            return Err(given_up());
        }
        let seen = self.check_consent(user, name, edit, cid).await?;
        let held = match self.hold_linked(name, destinations, cid).await {
            Err(error) if matches!(error.code, Code::NotFound | Code::Unavailable) => {
                if seen == Seen::Part {
                    let checking = self.check_before_fetch(user, name, edit, cid);
                    abandoned.run_until_cancelled(checking).await.ok_or_else(given_up)??;
                }
                self.fetch(user, name, destinations, cid, abandoned).await?
            }
            // The peers had it after all.
            Ok(_) if seen == Seen::Part && self.check_consent(user, name, edit, cid).await? == Seen::Part => {
                return Err(Error::unavailable(format!(
                    "nothing was changed, because {cid} cannot be checked for private files; try again, or say --public"
                )));
            }
            held => held?,
        };
        Ok((cid, self.dag_bytes(&cid, held.bytes).await?, held))
    }

    async fn hold_linked(&self, name: &Name, destinations: &Destinations, cid: Cid) -> Result<Held> {
        let link = |destinations: Destinations| async move { destinations.link(cid, self.stored_blocks()).await };
        destinations.clone().with(&self.cluster, name, link).await
    }

    /// The ID of the upload with which a user may have brought this content.
    fn upload_for_edit(&self, user: &User, cid: Cid) -> u64 {
        let mut record = Reservation { key: hash_for_edit(&[cid]), ..Reservation::default() };
        identify(&mut record, self.uploads.account_of(user.name()));
        record.id
    }

    /// Ends the uploads that have waited for an edit. Otherwise, they end after an hour.
    pub(super) async fn end_uploads_for(&self, user: &User, cids: BTreeSet<Cid>) {
        for cid in cids {
            let request = CancelCall { id: Some(self.upload_for_edit(user, cid)), ..CancelCall::default() };
            if let Err(error) = call("end the upload", WRITE_DEADLINE, self.cluster.space().cancel(request)).await {
                return tracing::debug!(%error, "the upload for an edit stays until it expires");
            }
        }
    }

    /// Pins content that no peer has, until the peers of the name have it.
    async fn fetch(
        &self,
        user: &User,
        name: &Name,
        destinations: &Destinations,
        cid: Cid,
        abandoned: &CancellationToken,
    ) -> Result<Held> {
        let requester = Some(part_holder(name));
        let options = PinOptions {
            name: name.name.clone(),
            replication_factor_min: 1,
            replication_factor_max: 1,
            expire_at: Timestamp::from_seconds(Timestamp::now().seconds + FETCH_SECONDS),
            privacy: name.private.then_some(Privacy::Private),
            ..PinOptions::default()
        };
        let is_known = self.has_had_private().await? && self.is_within_private(user.requester().as_ref(), &cid).await?;
        let request = PinRequest {
            options,
            requester: requester.clone(),
            user_allocations: destinations.peers.clone(),
            is_known,
            ..PinRequest::new(cid)
        };
        let pinned = self.uploads.target.pin(request, Vec::new()).await?;

        let linked = match abandoned.run_until_cancelled(destinations.wait_for_copy(&pinned)).await {
            Some(Ok(())) => self.hold_linked(name, destinations, cid).await,
            None => Err(given_up()),
            Some(Err(error)) => {
                Err(Error::rejected(format!("nothing was changed, because {cid} cannot be fetched: {error}")))
            }
        };
        let unpin = UnpinCall { cid: cid.to_bytes(), requester, is_passing: true, ..UnpinCall::default() };
        if let Err(error) = self.cluster.unpin(unpin).await {
            tracing::debug!(%error, "the pin for an edit stays until it expires");
        }
        linked
    }

    /// The size that a link to this content has. `stored_bytes` counts each block once.
    async fn dag_bytes(&self, cid: &Cid, stored_bytes: u64) -> Result<u64> {
        if cid.codec() == codec::RAW {
            return Ok(inline_data(cid).map_or(stored_bytes, |data| data.len() as u64));
        }
        let block = read_block(&self.stored_blocks(), cid).await?;
        let invalid = |error| Error::invalid(format!("{error}"));
        if matches!(Entity::decode(cid, block.data()).map_err(invalid)?.kind, EntityKind::Other(_)) {
            return Err(no_file(cid));
        }
        let links = dag_pb_links(cid, block.data()).map_err(invalid)?;
        Ok(links.iter().map(|link| link.dag_bytes).fold(block.data().len() as u64, u64::saturating_add))
    }
}

fn no_file(cid: &Cid) -> Error {
    Error::invalid(format!("{cid} is neither a file, a folder nor a symlink"))
}

fn given_up() -> Error {
    Error::unavailable("nothing was changed, because the client has stopped waiting")
}
