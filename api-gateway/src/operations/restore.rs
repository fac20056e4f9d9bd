//! Brings back pins, pin objects and users from a backup of the content.

use std::collections::HashSet;

use futures::{Stream, TryStreamExt as _};
use ipfs_unixfs::Block;
use pinfold_common::formats::pin_object::PinObjectLine;
use pinfold_common::ids::{cid_from_bytes, peers_from_bytes};
use pinfold_common::model::pin::PinRequest;
use pinfold_common::model::pin::Privacy;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::consensus::change_accounts_call::Change;
use pinfold_proto::consensus::change_name_call;
use pinfold_proto::{api, types};

use super::add::{self, AddParams, Restored};
use super::{Operations, Permission, audit};
use crate::auth::User;
use crate::cluster::WRITE_DEADLINE;

/// Maximum number of pin objects in one request.
const MAX_ITEMS: usize = 1000;

impl Operations {
    pub async fn record_backup(&self, user: &User, request: types::RecordBackupCall) -> Result<types::ContentBackups> {
        user.require(Permission::Admin)?;
        let recorded = call("record the backup", WRITE_DEADLINE, self.cluster.space().record_backup(request)).await;
        audit::record(user, "record a backup", &audit::WHOLE, &recorded);
        recorded
    }

    pub async fn restore_pins(
        &self,
        user: &User,
        messages: impl Stream<Item = Result<api::RestorePinsRequest>> + Send + Unpin,
    ) -> Result<()> {
        user.require(Permission::Admin)?;
        let restored = self.store_and_restore(user, messages).await;
        audit::record(user, "restore from a backup", &audit::WHOLE, &restored);
        restored
    }

    async fn store_and_restore(
        &self,
        user: &User,
        mut messages: impl Stream<Item = Result<api::RestorePinsRequest>> + Send + Unpin,
    ) -> Result<()> {
        let first = messages.try_next().await?.unwrap_or_default();
        let peers = peers_from_bytes(&first.peers).map_err(|error| error.context("peers"))?;
        let params = AddParams::for_restore(first.pins, peers, first.expected_bytes, first.merge)?;

        let groups = futures::stream::iter([Ok(first.blocks)]);
        let groups = futures::StreamExt::chain(groups, messages.map_ok(|message| message.blocks));
        let block =
            |block: api::RestoredBlock| Ok::<_, Error>(Block { cid: cid_from_bytes(&block.cid)?, data: block.data });
        let blocks = groups.map_ok(|blocks| futures::stream::iter(blocks.into_iter().map(block))).try_flatten();
        let context = self.upload_context(user);
        let Restored::WithoutBlocks(peers) = add::restore(&context, &params, blocks).await? else { return Ok(()) };
        let request = |(cid, pin): (&Cid, &types::Pin)| PinRequest {
            saved: Some(Box::new(pin.clone())),
            user_allocations: peers.clone(),
            is_undo: params.merges,
            requester: user.requester(),
            ..PinRequest::new(*cid)
        };
        self.cluster.pin_all(params.saved.iter().map(request).collect()).await
    }

    pub async fn restore_records(&self, user: &User, request: api::RestoreRecordsRequest) -> Result<()> {
        user.require(Permission::Admin)?;
        self.restore_objects(user, request.objects).await?;

        for name in request.names {
            let label = name.name.clone();
            let restored = self
                .cluster
                .change_name(user.requester(), change_name_call::Change::Restore(name), Privacy::Public)
                .await;
            audit::record(user, "restore a name", &label, &restored);
            restored?;
        }

        if !request.users.is_empty() {
            let accounts = types::Accounts { users: request.users, ..types::Accounts::default() };
            let added = self.change_accounts(Change::RestoreUsers(accounts)).await;
            audit::record(user, "restore users", &audit::WHOLE, &added);
            added?;
        }
        let Some(accounts) = request.accounts else { return Ok(()) };
        let restored = self.change_accounts(Change::Restore(accounts)).await;
        audit::record(user, "restore users", &audit::WHOLE, &restored);
        restored
    }

    async fn restore_objects(&self, user: &User, objects: Vec<types::ObjectRequest>) -> Result<()> {
        if objects.len() > MAX_ITEMS {
            return Err(Error::invalid(format!("objects: {} given, at most {MAX_ITEMS} allowed", objects.len())));
        }
        let kept = types::Kept {
            max_depth: true,
            replication_factor_min: true,
            replication_factor_max: true,
            inherit: true,
            ..types::Kept::default()
        };
        let mut batch = Vec::new();
        let mut cids = HashSet::new();
        for types::ObjectRequest { saved, without_owners, saved_request, twins, .. } in objects {
            let saved = saved.ok_or_else(|| Error::invalid("objects: `saved` is missing"))?;
            // The same limits apply as in an import.
            let saved = types::PinObject::try_from(PinObjectLine::try_from(saved)?.pin_object)?;
            let cid = cid_from_bytes(&saved.cid)?;
            // One request can name each CID only once.
            if !cids.insert(cid) {
                self.cluster.pin_all(std::mem::take(&mut batch)).await?;
                cids = HashSet::from([cid]);
            }
            let object = types::ObjectRequest {
                saved: Some(saved),
                without_owners,
                twins,
                saved_request: saved_request.clone().filter(|own| own.private),
                ..types::ObjectRequest::default()
            };
            let mut request = PinRequest { object: Some(object), requester: user.requester(), ..PinRequest::new(cid) };
            match saved_request {
                Some(own) => {
                    request.max_depth = own.max_depth;
                    request.options.replication_factor_min = own.replication_factor_min;
                    request.options.replication_factor_max = own.replication_factor_max;
                }
                None => request.kept = kept,
            }
            batch.push(request);
        }
        self.cluster.pin_all(batch).await
    }
}
