//! Lists and cancels the uploads that are unfinished or have no pin.

use std::time::Duration;

use futures::future::join_all;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::reservation::{id_text, is_finished};
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::{Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::api::ListUploadsRequest;
use pinfold_proto::connector::UnfinishedUploadCall;
use pinfold_proto::consensus::{CancelCall, UnpinnedCall};
use pinfold_proto::types::{Reservation, ReservationsCall, ReservationsReply};

use super::add::{Target, compare_holds};
use super::{Operations, audit};
use crate::auth::User;
use crate::cluster::{READ_DEADLINE, WRITE_DEADLINE};

/// Timeout for telling a peer that an upload has ended. Otherwise, the peer finds that out by itself.
const END_DEADLINE: Duration = Duration::from_secs(2);

impl Operations {
    /// Returns one page, the oldest first. The first page has all unfinished uploads. Only administrators see the uploads
    /// of others.
    pub async fn list_uploads(&self, user: &User, request: ListUploadsRequest) -> Result<ReservationsReply> {
        user.require_own(Permission::Read)?;
        let mut space = self.cluster.space().max_decoding_message_size(MAX_MESSAGE_BYTES);
        let ListUploadsRequest { after, with_departed } = request;
        let owner = (!user.is_admin()).then(|| user.name().to_owned());
        let request = UnpinnedCall { user: owner, peer_id: Vec::new(), after, with_departed };
        let mut page = call("list the uploads", READ_DEADLINE, space.unpinned(request)).await?;
        if after.is_none() {
            page.reservations.extend(self.unfinished_uploads(user).await?);
            page.reservations.sort_by_key(|upload| upload.started_seconds);
        }
        page.reservations = page.reservations.into_iter().map(|upload| self.shown_upload(upload)).collect();
        Ok(page)
    }

    /// The caller checks the permission.
    pub(super) async fn unfinished_uploads(&self, user: &User) -> Result<Vec<Reservation>> {
        let mut space = self.cluster.space().max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut all =
            call("list the uploads", READ_DEADLINE, space.reservations(ReservationsCall {})).await?.reservations;
        all.retain(|upload| !upload.cancelled && (user.is_admin() || upload.owner == user.name()));
        Ok(all)
    }

    pub async fn cancel_upload(&self, user: &User, id: u64) -> Result<Reservation> {
        user.require_own(Permission::Pin)?;
        let owner = (!user.is_admin()).then(|| user.name().to_owned());
        let cancelled = self.cancel_uploads(CancelCall { owner, id: Some(id), only_interrupted: false }).await;
        let unknown = || Error::not_found(format!("there is no upload {}; see `ctl uploads ls`", id_text(id)));
        let cancelled = cancelled.and_then(|mut cancelled| cancelled.pop().ok_or_else(unknown));
        audit::record(user, "cancel an upload", &id_text(id), &cancelled);
        cancelled.map(|upload| self.shown_upload(upload))
    }

    /// Returns those that it has cancelled. The caller checks the permission.
    pub(super) async fn cancel_uploads(&self, request: CancelCall) -> Result<Vec<Reservation>> {
        let mut space = self.cluster.space().max_decoding_message_size(MAX_MESSAGE_BYTES);
        let cancelled = call("cancel the upload", WRITE_DEADLINE, space.cancel(request)).await?.reservations;
        let peers = Target::members(self.cluster.as_ref());
        let ending = async {
            for upload in cancelled.iter().filter(|upload| !upload.key.is_empty() && !is_finished(upload)) {
                let end = UnfinishedUploadCall { upload: upload.key.clone(), end: true };
                join_all(peers.iter().map(|peer| self.cluster.unfinished(*peer, end.clone(), END_DEADLINE))).await;
            }
            if cancelled.iter().any(is_finished) {
                compare_holds(self.cluster.as_ref()).await;
            }
        };
        let _ = tokio::time::timeout(END_DEADLINE, ending).await;
        Ok(cancelled)
    }

    /// The revision and the holds show how busy the cluster is.
    fn shown_upload(&self, mut upload: Reservation) -> Reservation {
        if let Some(first) = upload.copies.iter().chain(&upload.departed).next() {
            upload.peer_id = first.peer_id.clone();
            let view = self.cluster.view();
            let members = view.peerset.peers.iter();
            let holders =
                members.filter(|peer| upload.copies.iter().any(|copy| copy.peer_id == peer.peer_id.to_bytes()));
            let mut names: Vec<&str> = holders.map(|peer| peer.name.as_str()).collect();
            names.sort_unstable();
            if names.is_empty() {
                names.push("a former peer");
            }
            let root = upload.roots.last().and_then(|root| cid_from_bytes(root).ok()).map(|root| root.to_string());
            let what = format!("{} {}", upload.description, root.unwrap_or_default());
            upload.description = format!("{} on {}", what.trim_start(), names.join(", "));
        }
        for copy in &mut upload.copies {
            copy.hold = 0;
            copy.parts.clear();
        }
        Reservation { key: Vec::new(), revision: 0, account: 0, departed: Vec::new(), ..upload }
    }
}
