//! Announces or deletes one block on all peers. The errors have the texts of Kubo.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use ipfs_unixfs::codec;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::requests::is_direct;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::connector::{AnnounceCall, RemoveBlockCall};
use pinfold_proto::consensus::Consistency;

use super::{Operations, Permission, audit, privacy};
use crate::auth::User;

const DEADLINE: Duration = Duration::from_secs(120);

/// Why a block is announced. The audit log has only the roots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Announced {
    Root,
    BelowRoot,
}

impl Operations {
    /// Succeeds if one peer has announced the block.
    pub async fn announce_block(&self, user: &User, cid: &Cid, role: Announced) -> Result<()> {
        let viewer = user.require_own(Permission::Pin)?;
        if role == Announced::Root {
            audit::started(user, "announce a block", cid);
        }
        let request = AnnounceCall { cid: cid.to_bytes(), user: viewer.tenant().map(str::to_owned) };
        let view = self.cluster.view();
        let mut asked = Vec::new();
        for peer in view.peerset.storing() {
            let mut holdings = self.cluster.streams().holdings(peer);
            let request = request.clone();
            asked.push(async move { call("announce the block", DEADLINE, holdings.announce(request)).await });
        }
        let replies = join_all(asked).await;
        if replies.iter().any(Result::is_ok) {
            return Ok(());
        }
        match replies.into_iter().filter_map(Result::err).find(|error| error.code != Code::NotFound) {
            Some(error) => Err(privacy::error(&viewer, error)),
            None => Err(Error::not_found(format!("block {cid} not found locally, cannot provide"))),
        }
    }

    pub async fn remove_block(&self, user: &User, cid: &Cid) -> Result<()> {
        user.require(Permission::Admin)?;
        let removing = async {
            self.check_not_pinned(cid).await?;
            // A peer may have the last good copy of a block that a pin on another one needs.
            self.remove_on_all(RemoveBlockCall { cid: cid.to_bytes(), only_checks: true }).await?;
            self.remove_on_all(RemoveBlockCall { cid: cid.to_bytes(), only_checks: false }).await
        };
        let removed = removing.await;
        audit::record(user, "remove a block", cid, &removed);
        removed
    }

    async fn check_not_pinned(&self, cid: &Cid) -> Result<()> {
        let mut forms = vec![*cid, Cid::new_v1(codec::DAG_PB, *cid.hash())];
        forms.extend(Cid::new_v0(*cid.hash()));
        for form in forms {
            if let Some(pin) = self.cluster.get(form.to_bytes(), Consistency::Linearizable).await?.pin {
                return Err(Error::rejected(if is_direct(pin.max_depth) {
                    "pinned: direct"
                } else {
                    "pinned: recursive"
                }));
            }
        }
        Ok(())
    }

    async fn remove_on_all(&self, request: RemoveBlockCall) -> Result<()> {
        let view = self.cluster.view();
        let mut asked = Vec::new();
        for peer in view.peerset.storing() {
            let mut holdings = self.cluster.streams().holdings(peer);
            let request = request.clone();
            let id = peer.peer_id;
            asked.push(async move {
                let reply = call("remove the block", DEADLINE, holdings.remove_block(request)).await;
                reply.map_err(|error| error.context(id))
            });
        }
        let replies = try_join_all(asked).await?;
        if let Some(pin) = replies.iter().find_map(|reply| cid_from_bytes(&reply.pin).ok()) {
            return Err(Error::rejected(format!("pinned via {pin}")));
        }
        if replies.iter().any(|reply| reply.is_needed) {
            return Err(Error::rejected("an unfinished pin or another block of an upload needs it"));
        }
        if !replies.iter().any(|reply| reply.found) {
            return Err(Error::not_found(format!("ipld: could not find {}", cid_from_bytes(&request.cid)?)));
        }
        Ok(())
    }
}
