//! `ctl backup push`: reads the pinset and its content through the API, and writes them to a target.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use ipfs_unixfs::Verified;
use pinfold_backup::{BackedUpCluster, Progress, Target};
use pinfold_common::model::content_backups::target_id;
use pinfold_common::rpc::channel::{call, explain_call};
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::api;
use pinfold_proto::types::RecordBackupCall;
use serde_json::json;

use super::{BackupPush, failed, gap_pins, note_kept_blocks, note_unfinished, versions_for, with_bar};
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output::{self, count, size_text};

/// Timeout for one answer. The peer may have to ask all others for a block.
const DEADLINE: Duration = Duration::from_secs(60);
/// The peer copies its whole state before it exports it.
const EXPORT_DEADLINE: Duration = Duration::from_secs(600);

struct Api<'a> {
    client: &'a Client,
    name_keys: bool,
}

/// Each message of the stream has a deadline.
fn messages<T: Send + 'static>(what: &'static str, replies: tonic::Streaming<T>) -> BoxStream<'static, Result<T>> {
    let next = move |mut replies: tonic::Streaming<T>| async move {
        let message = tokio::time::timeout(DEADLINE, replies.message()).await;
        let message = message.map_err(|_| Error::unavailable(format!("{what}: no answer within {DEADLINE:?}")))?;
        Ok(message.map_err(|status| explain_call(what, status))?.map(|message| (message, replies)))
    };
    stream::try_unfold(replies, next).boxed()
}

#[async_trait::async_trait]
impl BackedUpCluster for Api<'_> {
    async fn export(&self) -> Result<BoxStream<'static, Result<api::ExportReply>>> {
        const WHAT: &str = "export the pinset";
        let request =
            api::ExportRequest { consistent: true, accounts: true, name_keys: self.name_keys, keeps_privacy: true };
        Ok(messages(WHAT, call(WHAT, EXPORT_DEADLINE, self.client.state().export(request)).await?))
    }

    async fn blocks(&self, cids: Vec<Cid>, peer: &[u8]) -> Result<BoxStream<'static, Result<Verified>>> {
        const WHAT: &str = "read content";
        let request = api::ReadBlocksRequest {
            cids: cids.iter().map(Cid::to_bytes).collect(),
            first_peer: peer.to_vec(),
            root: Vec::new(),
        };
        let replies = messages(WHAT, call(WHAT, DEADLINE, self.client.content().read_blocks(request)).await?);
        let check = |(reply, cid): (Result<api::ReadBlocksReply>, Cid)| Ok(Verified::check(cid, reply?.data)?);
        Ok(replies.zip(stream::iter(cids)).map(check).boxed())
    }

    async fn status(&self, cid: &[u8]) -> Result<Vec<api::PeerStatus>> {
        let request = api::StatusRequest { cid: cid.to_vec(), local: false, former_holders: false };
        Ok(call("read the status of a pin", DEADLINE, self.client.pins().status(request)).await?.peers)
    }

    async fn is_pinned(&self, cid: &[u8]) -> Result<bool> {
        let request = api::GetRequest { cid: cid.to_vec(), consistent: true };
        match call("read the pinset", DEADLINE, self.client.pins().get(request)).await {
            Err(error) if error.code == Code::NotFound => Ok(false),
            found => found.map(|_| true),
        }
    }
}

pub async fn run(client: &Client, encoding: Encoding, arguments: BackupPush) -> Outcome {
    // This also shows early whether the caller is an administrator.
    let max_age_seconds = arguments.alert_after.map(|age| age.as_secs());
    let record = async |request: RecordBackupCall| client.state().record_backup(request).await;
    let known = record(RecordBackupCall { max_age_seconds, ..RecordBackupCall::default() }).await?.into_inner();
    let target = Target::for_push(&arguments.target, &std::env::temp_dir(), &known).await.map_err(failed)?;
    record(RecordBackupCall { used_target: target_id(&arguments.target), ..RecordBackupCall::default() }).await?;
    let cluster = Api { client, name_keys: arguments.with_keys };
    let progress = Progress::default();
    let pushing = pinfold_backup::push(&target, &cluster, arguments.history.with_last(arguments.keep), &progress);
    let pushed =
        with_bar(encoding, None, &progress, pushing).await.map_err(|error| Failure::local("backing up", error))?;

    let manifest = &pushed.manifest;
    let pruned = pushed.pruned.as_ref().ok();
    match encoding {
        Encoding::Json => output::print_json(&json!({
            "backup": manifest, "uploaded": pushed.uploaded_bytes, "lost_pins": gap_pins(&pushed.missing),
            "expired": pruned.map(|pruned| pruned.backups), "freed": pruned.map(|pruned| pruned.freed_bytes),
        }))?,
        Encoding::Text => {
            let pins = count(manifest.pins, "pin");
            let size = size_text(manifest.size);
            let uploaded = size_text(pushed.uploaded_bytes);
            output::print(&format!("{} | {pins} | {size} | uploaded {uploaded}\n", manifest.name))?;
            if let Some(pruned) = pruned.filter(|pruned| pruned.backups > 0) {
                output::note(format_args!(
                    "removed {}, and freed {}",
                    count(pruned.backups, "old backup"),
                    size_text(pruned.freed_bytes)
                ));
            }
        }
    }
    let versions = versions_for([&pushed.missing, &pushed.unfinished], &target, manifest).await;
    note_unfinished(&pushed.unfinished, &versions);
    if let Some(pruned) = pruned {
        note_kept_blocks(pruned);
    }
    if manifest.names > 0 && !arguments.with_keys {
        output::note(
            "the backup lacks the IPNS keys of the names; use --with-keys, or keep them with `ctl name key export`",
        );
    }

    if !manifest.is_complete() {
        let why = format!(
            "the backup is incomplete, because no available peer has {}; see `ctl health`",
            versions.gaps_text(&pushed.missing)
        );
        return Err(Failure::local("backing up", why));
    }
    record(RecordBackupCall { good_seconds: manifest.created.seconds, ..RecordBackupCall::default() }).await?;
    pushed.pruned.map_err(|error| Failure::local("removing old backups", error))?;
    Ok(())
}
