//! Purges a CID: removes its requests and the uploads within it, and says what still keeps it readable.

use std::time::Duration;

use futures::future::join_all;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::names::payer;
use pinfold_common::model::phrases::count;
use pinfold_common::model::reservation::{id_text, is_finished};
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::connector::{KeepersCall, KeepersReply};
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::consensus::{
    CancelCall, Consistency, DecideCall, EndUploadsCall, UnpinCall, WithinCall, WithinReply, decide_call,
};

use super::add::{compare_holds, recount_unpinned};
use super::removals::ChangedPin;
use super::{Operations, Permission, audit};
use crate::auth::User;
use crate::cluster::WRITE_DEADLINE;

/// Timeout for asking a peer what keeps a block.
const KEEPERS_DEADLINE: Duration = Duration::from_secs(2);

impl Operations {
    /// Unpins a CID, and has its content deleted at once, unless other users need it or can restore it. Also works for a
    /// request that is removed already. Without an owner, an administrator purges the CID for all users.
    pub async fn purge(&self, user: &User, cid: &Cid, owner: Option<&str>, request_key: Vec<u8>) -> Result<ChangedPin> {
        user.require_own(Permission::Pin)?;
        // With 0.5.0, an upload without a pin ends only while its pin exists.
        if self.unfinished_uploads(user).await.is_ok_and(|uploads| uploads.iter().any(is_finished)) {
            recount_unpinned(self.cluster.as_ref()).await;
        }
        // The peers delete the links of the DAG soon after the purge.
        let uploader = if user.is_admin() { owner } else { Some(user.name()) };
        let mut space = self.cluster.space().max_decoding_message_size(MAX_MESSAGE_BYTES);
        let search = WithinCall { cid: cid.to_bytes(), user: uploader.map(str::to_owned) };
        let within = call("find the uploads of the content", WRITE_DEADLINE, space.within(search)).await?;
        // A tenant must not learn what is in the content of others.
        let has_uploads = if user.viewer().tenant().is_some() { within.has_root } else { !within.ids.is_empty() };
        let may_lack_pin = has_uploads && owner.is_none_or(|owner| Some(owner) == uploader);
        let uploader = may_lack_pin.then(|| uploader.unwrap_or(user.name()));
        let purged = match self.purge_requests(user, cid, owner, uploader, request_key).await {
            Err(mut error) if error.code == Code::NotFound => {
                let note = self.keepers_note(user, cid, &[]).await;
                if !note.is_empty() {
                    error.message = format!("{}; {note}", error.message);
                }
                return Err(error);
            }
            purged => purged?,
        };
        let owners: Vec<String> = match owner {
            Some(owner) => vec![owner.to_owned()],
            None if user.is_admin() => {
                let removals =
                    self.removals(user, Selection::Cid(cid.to_bytes()), None).await.unwrap_or_default().removals;
                removals.iter().map(|removal| payer(&removal.owner).to_owned()).collect()
            }
            None => vec![user.name().to_owned()],
        };
        let ended = self.purge_unpinned(&within).await;
        if !within.ids.is_empty() {
            audit::record(user, "end the uploads within", &cid.to_string(), &ended);
        }
        let is_unsure = ended.is_err() || within.is_cut;
        let notes = [
            purged.warning,
            self.purge_uploads(user, owners).await,
            ended.unwrap_or_default(),
            if is_unsure { "uploads without a pin may still have the content; see `ctl uploads ls`" } else { "" }
                .to_owned(),
            self.keepers_note(user, cid, &within.ids).await,
        ];
        let notes: Vec<String> = notes.into_iter().filter(|note| !note.is_empty()).collect();
        Ok(ChangedPin { reply: purged.reply, warning: notes.join("; ") })
    }

    /// Cancels the interrupted uploads of these users, because they may have blocks of purged content. Returns a note.
    async fn purge_uploads(&self, user: &User, owners: Vec<String>) -> String {
        let cancel = async {
            let mut with_uploads: Vec<String> =
                self.unfinished_uploads(user).await?.into_iter().map(|upload| upload.owner).collect();
            with_uploads.retain(|owner| owners.contains(owner));
            with_uploads.sort();
            with_uploads.dedup();
            let mut cancelled = 0;
            for owner in with_uploads {
                cancelled += self
                    .cancel_uploads(CancelCall { owner: Some(owner), id: None, only_interrupted: true })
                    .await?
                    .len();
            }
            Ok::<_, Error>(cancelled)
        };
        match cancel.await {
            Ok(0) => String::new(),
            Ok(cancelled) => {
                format!("cancelled {}, which may have had the content too", count(cancelled, "interrupted upload"))
            }
            Err(_) => "unfinished uploads may still have the content; see `ctl uploads ls`".to_owned(),
        }
    }

    /// Ends the uploads without a pin that lie within the purged content. Returns a note.
    async fn purge_unpinned(&self, within: &WithinReply) -> Result<String> {
        if within.ids.is_empty() {
            return Ok(String::new());
        }
        let request =
            decide_call::Call::EndUploads(EndUploadsCall { ids: within.ids.clone(), up_to_index: within.index });
        let mut space = self.cluster.space();
        call("end the uploads", WRITE_DEADLINE, space.decide(DecideCall { call: Some(request) })).await?;
        compare_holds(self.cluster.as_ref()).await;
        Ok(format!("ended {} without a pin", count(within.ids.len(), "upload")))
    }

    /// Names a pin or an upload that has the root of the purged content among its blocks. A tenant learns only of the own.
    async fn keepers_note(&self, user: &User, cid: &Cid, ended: &[u64]) -> String {
        let request = KeepersCall {
            cid: cid.to_bytes(),
            user: user.viewer().tenant().map(str::to_owned),
            ..KeepersCall::default()
        };
        let view = self.cluster.view();
        let asked = view.peerset.storing().map(|peer| {
            let mut holdings = self.cluster.streams().holdings(peer);
            let request = request.clone();
            async move { call("find what keeps the content", KEEPERS_DEADLINE, holdings.keepers(request)).await }
        });
        let replies: Vec<KeepersReply> = join_all(asked).await.into_iter().flatten().collect();
        let mut pins = replies.iter().flat_map(|reply| &reply.pins).filter_map(|pin| cid_from_bytes(pin).ok());
        let keeper = match (
            pins.find(|pin| pin != cid),
            replies.iter().flat_map(|reply| &reply.uploads).find(|id| !ended.contains(id)),
        ) {
            (Some(pin), _) => format!("the pin {pin} has it too"),
            (None, Some(0)) => "an upload without a pin has it too; see `ctl uploads ls`".to_owned(),
            (None, Some(id)) => {
                format!("an upload without a pin has it too, which `ctl uploads rm {}` ends", id_text(*id))
            }
            (None, None) => return String::new(),
        };
        format!("the content stays readable, because {keeper}")
    }

    /// With `uploader`, it is enough that this user has uploaded the content without a pin.
    async fn purge_requests(
        &self,
        user: &User,
        cid: &Cid,
        owner: Option<&str>,
        uploader: Option<&str>,
        request_key: Vec<u8>,
    ) -> Result<ChangedPin> {
        let call = UnpinCall { purge: true, owner: owner.map(str::to_owned), ..UnpinCall::default() };
        let reply = match self.unpin_with(user, cid, UnpinCall { request_key, ..call.clone() }).await {
            Err(error) if [Code::NotFound, Code::PermissionDenied].contains(&error.code) => {
                let removed_owner = self.owner_to_purge(user, cid, owner).await?.or(uploader.map(str::to_owned));
                let removed_owner = Some(removed_owner.ok_or(error)?);
                self.unpin_with(user, cid, UnpinCall { removed_owner, ..call }).await?
            }
            purged => purged?,
        };
        if user.viewer().tenant().is_some() {
            return Ok(ChangedPin { reply, warning: String::new() });
        }
        let warning = match self.removals(user, Selection::Cid(cid.to_bytes()), None).await {
            Ok(left) if left.removals.iter().all(|removal| removal.purged) => "",
            Ok(_) => "the content is not deleted yet, because other users can still restore it",
            Err(_) => "it is unknown whether other users can still restore the content; see `ctl pin ls --removed`",
        };
        Ok(ChangedPin { reply, warning: warning.to_owned() })
    }

    /// Returns the owner of the removed request that a purge is about, if there is one.
    async fn owner_to_purge(&self, user: &User, cid: &Cid, owner: Option<&str>) -> Result<Option<String>> {
        let is_pinned = self.cluster.get(cid.to_bytes(), Consistency::Local).await?.pin.is_some();
        let removals = if user.is_admin() && owner.is_none() {
            let all = self.removals(user, Selection::Cid(cid.to_bytes()), None).await?.removals;
            // What keeps the pin has to be removed first.
            if is_pinned { Vec::new() } else { all }
        } else {
            self.chosen_removals(user, cid, owner, is_pinned).await?
        };
        Ok(removals.iter().find(|removal| !removal.purged).map(|removal| payer(&removal.owner).to_owned()))
    }
}
