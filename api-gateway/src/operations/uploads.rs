//! Lists and cancels unfinished uploads.

use std::time::Duration;

use futures::future::join_all;
use pinfold_common::model::reservation::{id_text, is_for_blocks};
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::{Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::connector::UnfinishedUploadCall;
use pinfold_proto::consensus::CancelCall;
use pinfold_proto::types::{Reservation, ReservationsCall};

use super::add::Target;
use super::{Operations, audit};
use crate::auth::User;
use crate::cluster::{READ_DEADLINE, WRITE_DEADLINE};

/// Timeout for telling a peer that an upload has ended. Otherwise, the peer finds that out by itself.
const END_DEADLINE: Duration = Duration::from_secs(2);

impl Operations {
    /// The oldest comes first. Only administrators see the uploads of others.
    pub async fn unfinished_uploads(&self, user: &User) -> Result<Vec<Reservation>> {
        user.require_own(Permission::Read)?;
        let mut space = self.cluster.space().max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut all =
            call("list the uploads", READ_DEADLINE, space.reservations(ReservationsCall {})).await?.reservations;
        all.retain(|upload| !upload.cancelled && (user.is_admin() || upload.owner == user.name()));
        all.sort_by_key(|upload| upload.started_seconds);
        Ok(all.into_iter().map(shown).collect())
    }

    pub async fn cancel_upload(&self, user: &User, id: u64) -> Result<Reservation> {
        user.require_own(Permission::Pin)?;
        let owner = (!user.is_admin()).then(|| user.name().to_owned());
        let cancelled = self.cancel_uploads(CancelCall { owner, id: Some(id), only_interrupted: false }).await;
        let unknown = || Error::not_found(format!("there is no upload {}; see `ctl uploads ls`", id_text(id)));
        let cancelled = cancelled.and_then(|mut cancelled| cancelled.pop().ok_or_else(unknown));
        audit::record(user, "cancel an upload", &id_text(id), &cancelled);
        cancelled.map(shown)
    }

    /// Returns those that it has cancelled. The caller checks the permission.
    pub(super) async fn cancel_uploads(&self, request: CancelCall) -> Result<Vec<Reservation>> {
        let mut space = self.cluster.space().max_decoding_message_size(MAX_MESSAGE_BYTES);
        let cancelled = call("cancel the upload", WRITE_DEADLINE, space.cancel(request)).await?.reservations;
        let peers = Target::members(self.cluster.as_ref());
        let ending = async {
            for upload in cancelled.iter().filter(|upload| !upload.key.is_empty() || is_for_blocks(upload)) {
                let end = UnfinishedUploadCall { upload: upload.key.clone(), end: true };
                join_all(peers.iter().map(|peer| self.cluster.unfinished(*peer, end.clone(), END_DEADLINE))).await;
            }
        };
        let _ = tokio::time::timeout(END_DEADLINE, ending).await;
        Ok(cancelled)
    }
}

/// The revision shows how busy the cluster is.
fn shown(upload: Reservation) -> Reservation {
    Reservation { key: Vec::new(), revision: 0, ..upload }
}
