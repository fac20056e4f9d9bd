//! Maintenance of a running cluster: garbage collection, approval of removals, re-replication, the cluster secret,
//! exports and backups.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use pinfold_common::formats::json::GlobalRepoGcJson;
use pinfold_common::ids::shorten;
use pinfold_common::model::content_backups::{WORKER, target_id};
use pinfold_common::program::workers::Change;
use pinfold_common::rpc::channel::{call, explain_call};
use pinfold_common::telemetry::levels::directives;
use pinfold_common::{Error, Result};
use pinfold_proto::api;
use pinfold_proto::api::PeerLogLevels;
use pinfold_proto::connector::NewDiskCall;
use pinfold_proto::consensus::{CreateBackupCall, ExportCall, ExportReply, ListBackupsCall, LogLevelsCall};
use pinfold_proto::types::{
    Backup, MaintainCall, MaintainReply, MoveCall, Pin, RecordBackupCall, RepinChangeCall, RepinStatusCall,
    RepinStatusReply, RotateSecretCall, RotateSecretReply, UnsatisfiedCall, UnsatisfiedReply,
};

use super::audit::{self, CidList, peer_name};
use super::{Entrance, Operations, Permission};
use crate::auth::User;
use crate::cluster::fanout::{self, Scope};
use crate::cluster::{READ_DEADLINE, WRITE_DEADLINE};

/// Timeout for exports and backups. Both copy the whole state first, which takes some seconds per million pins.
const COPY_DEADLINE: Duration = Duration::from_secs(600);

impl Operations {
    /// Runs garbage collection on the IPFS nodes, and returns the result when all are done.
    pub async fn collect_garbage(&self, user: &User, scope: Scope) -> Result<GlobalRepoGcJson> {
        user.require(Permission::Admin)?;
        let collected = fanout::gc(&self.cluster, scope).await;
        audit::record(user, "collect garbage", &audit::WHOLE, &collected);
        collected
    }

    /// Runs garbage collection on the IPFS nodes, and streams the removed blocks.
    pub fn stream_garbage(&self, user: &User, scope: Scope) -> Result<BoxStream<'static, api::CollectGarbageReply>> {
        user.require(Permission::Admin)?;
        audit::started(user, "collect garbage", &audit::WHOLE);
        Ok(fanout::gc_stream(&self.cluster, scope))
    }

    /// Lists the removals of copies that wait for approval.
    pub fn held(&self, user: &User, request: &api::HeldRequest) -> Result<BoxStream<'static, api::HeldReply>> {
        user.require(Permission::Read)?;
        fanout::held(&self.cluster, request)
    }

    pub fn approve(&self, user: &User, request: api::ApproveRequest) -> Result<BoxStream<'static, api::ApproveReply>> {
        user.require(Permission::Admin)?;
        let cids = request.cids.clone();
        let approvals = fanout::approve(&self.cluster, request)?;
        audit::started(user, "approve unpins", &CidList(&cids));
        Ok(approvals)
    }

    /// Returns the log levels of the peers, and changes them first if `request` contains a change.
    pub async fn log_levels(&self, user: &User, scope: Scope, request: LogLevelsCall) -> Result<Vec<PeerLogLevels>> {
        user.require(Permission::Admin)?;
        if let Some(change) = &request.change {
            directives(change)?;
            audit::started(user, "change log levels", change);
        }
        Ok(fanout::log_levels(&self.cluster, scope, &request).await)
    }

    pub async fn repin_status(&self, user: &User, request: RepinStatusCall) -> Result<RepinStatusReply> {
        user.require(Permission::Read)?;
        call("read the re-replication status", READ_DEADLINE, self.cluster.repin().status(request)).await
    }

    pub async fn change_repin(&self, user: &User, request: RepinChangeCall) -> Result<RepinStatusReply> {
        user.require(Permission::Admin)?;
        let object = format!("{request:?}");
        let changed = call("change re-replication", WRITE_DEADLINE, self.cluster.repin().change(request)).await;
        audit::record(user, "change re-replication", &object, &changed);
        changed
    }

    pub async fn rotate_secret(&self, user: &User, request: RotateSecretCall) -> Result<RotateSecretReply> {
        user.require(Permission::Admin)?;
        let is_change = request.start;
        let reply = call("change the cluster secret", WRITE_DEADLINE, self.cluster.secret().rotate(request)).await;
        if is_change {
            audit::record(user, "change cluster secret", &audit::WHOLE, &reply);
        }
        reply
    }

    pub async fn maintain(&self, user: &User, request: MaintainCall) -> Result<MaintainReply> {
        user.require(Permission::Admin)?;
        let object = peer_name(&request.peer_id);
        let announced = call("announce maintenance", WRITE_DEADLINE, self.cluster.repin().maintain(request)).await;
        audit::record(user, "announce maintenance", &object, &announced);
        announced
    }

    pub async fn move_pin(&self, user: &User, request: MoveCall) -> Result<Pin> {
        user.require(Permission::Admin)?;
        let cid = pinfold_common::ids::cid_from_bytes(&request.cid)?;
        let moved = call("move the pin", WRITE_DEADLINE, self.cluster.repin().r#move(request)).await;
        audit::record(user, "move pin", &cid, &moved);
        let pin = moved?;
        self.cluster.note_index(pin.revision);
        Ok(pin)
    }

    pub async fn unsatisfied(&self, user: &User, request: UnsatisfiedCall) -> Result<UnsatisfiedReply> {
        user.require(Permission::Read)?;
        call("list under-replicated pins", READ_DEADLINE, self.cluster.repin().unsatisfied(request)).await
    }

    /// Streams the pinset, and for administrators also the pin objects.
    pub async fn export(&self, user: &User, request: ExportCall) -> Result<BoxStream<'static, Result<ExportReply>>> {
        const WHAT: &str = "export the pinset";
        user.require(if request.accounts { Permission::Admin } else { Permission::Read })?;
        if request.accounts && request.name_keys {
            audit::started(user, "export the keys of the names", &audit::WHOLE);
        }
        let request = ExportCall { objects: user.require(Permission::Admin).is_ok(), ..request };
        let replies = call(WHAT, COPY_DEADLINE, self.cluster.streams().state().export(request)).await?;
        Ok(replies.map(|reply| reply.map_err(|status| explain_call(WHAT, status))).boxed())
    }

    pub async fn create_backup(&self, user: &User, request: CreateBackupCall) -> Result<Backup> {
        user.require(Permission::Admin)?;
        let created = call("create a backup", COPY_DEADLINE, self.cluster.state().create_backup(request)).await;
        audit::record(user, "create backup", &audit::WHOLE, &created);
        Ok(created?.backup.unwrap_or_default())
    }

    /// Says that `place` is empty because its disk is new. It is the data folder of this peer, or a target of backups.
    pub async fn new_disk(&self, user: &User, entrance: Entrance, place: &str) -> Result<api::NewDiskReply> {
        user.require(Permission::Admin)?;
        let accepted = self.accept_new_disk(entrance, place).await;
        audit::record(user, "accept a new disk", &shorten(place), &accepted);
        accepted
    }

    async fn accept_new_disk(&self, entrance: Entrance, place: &str) -> Result<api::NewDiskReply> {
        if !place.starts_with('/') && !place.contains("://") {
            return Err(Error::invalid("place: must be an absolute path, or s3://<bucket>/<prefix>"));
        }
        let request = NewDiskCall { folder: place.to_owned(), is_local: entrance == Entrance::Socket };
        let folder = call("accept the new disk", WRITE_DEADLINE, self.cluster.node().new_disk(request)).await;
        if let Some(reply) = folder.as_ref().ok().filter(|reply| reply.was_absent) {
            return Ok(api::NewDiskReply { data_folder: true, backup_target: false, effect: reply.effect.clone() });
        }

        let record = async |request| {
            call("accept the new disk", WRITE_DEADLINE, self.cluster.space().record_backup(request)).await
        };
        let new_target = target_id(place);
        let known = record(RecordBackupCall::default()).await?;
        if !known.used_targets.contains(&new_target) {
            folder?;
            return Err(Error::not_found(format!(
                "{} is neither a data folder that this peer waits for, nor a target that has had backups; `ctl doctor` \
                 names the peer and the place",
                shorten(place)
            )));
        }
        let has_failed = known.failures.iter().any(|failure| target_id(&failure.absent_target) == new_target);
        record(RecordBackupCall { new_target, ..RecordBackupCall::default() }).await?;
        if has_failed && let Some(schedule) = self.workers.iter().find(|worker| worker.name() == WORKER) {
            // A paused schedule stays paused.
            let _ = schedule.change(Change::Start);
        }
        Ok(api::NewDiskReply { backup_target: true, ..api::NewDiskReply::default() })
    }

    pub async fn backups(&self, user: &User) -> Result<Vec<Backup>> {
        user.require(Permission::Read)?;
        let reply = call("list backups", READ_DEADLINE, self.cluster.state().list_backups(ListBackupsCall {})).await?;
        Ok(reply.backups)
    }
}
