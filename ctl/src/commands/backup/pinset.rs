//! Backups of the pinset alone, on a peer's own disk.

use std::process::Stdio;

use pinfold_common::time::Timestamp;
use pinfold_proto::{api, types};
use serde_json::json;

use super::BackupRestore;
use crate::cli::{Encoding, Global};
use crate::client::{Client, Failure, Outcome};
use crate::commands::config;
use crate::local::Programs;
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct BackupCreate {
    /// Include the cluster secret, the passwords in service.json, and the private keys of the peer and of the names.
    /// Protect such a backup like a password
    #[arg(long)]
    pub with_keys: bool,
}

pub async fn create(client: &Client, encoding: Encoding, arguments: BackupCreate) -> Outcome {
    let request = api::CreateBackupRequest { with_keys: arguments.with_keys };
    let backup = client.state().create_backup(request).await?.into_inner();
    show(encoding, &backup)?;
    output::note(match backup.with_keys {
        true => {
            "the backup contains the cluster secret, the credentials and this peer's private key: anyone who can read \
             it can join the cluster, impersonate this peer and publish under its names"
        }
        false => {
            "the backup contains no keys; to restore this peer with the same identity, also keep service.json and \
             identity.json, and for the IPNS names the output of `ctl name key export`"
        }
    });
    Ok(())
}

pub async fn ls(client: &Client, encoding: Encoding) -> Outcome {
    let backups = client.state().list_backups(api::ListBackupsRequest {}).await?.into_inner().backups;
    backups.iter().try_for_each(|backup| show(encoding, backup))
}

/// Runs `consensus-svc state restore`, because only that program may open a peer's store.
pub fn restore(global: &Global, arguments: &BackupRestore) -> Outcome {
    let (folder, force) = config::folder_to_replace(global, arguments.force)?;
    let program =
        Programs::find().path("consensus-svc").map_err(|error| Failure::local("finding consensus-svc", error))?;
    let mut command = std::process::Command::new(program);
    command.arg("--config").arg(folder).args(["state", "restore"]).arg(&arguments.backup);
    if force {
        command.arg("--force");
    }
    let status = command.stdin(Stdio::inherit()).status();
    let status = status.map_err(|error| Failure::local("running consensus-svc", error))?;
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(Failure::Exit(u8::try_from(code).unwrap_or(1))),
        None => Err(Failure::local("running consensus-svc", status)),
    }
}

fn show(encoding: Encoding, backup: &types::Backup) -> Outcome {
    let created = backup.created.map(Timestamp::from).unwrap_or_default();
    if encoding == Encoding::Json {
        return output::print_json(&json!({
            "name": backup.name,
            "path": backup.path,
            "created": created,
            "cluster_id": hex::encode(&backup.cluster_id),
            "index": backup.index,
            "pins": backup.pins,
            "size_bytes": backup.size_bytes,
            "with_keys": backup.with_keys,
            "automatic": backup.automatic,
            "damage": backup.damage,
        }));
    }
    if !backup.damage.is_empty() {
        return output::print(&format!("{} | DAMAGED: {}\n", backup.name, backup.damage));
    }
    let kind = if backup.automatic { "automatic" } else { "manual" };
    let keys = if backup.with_keys { "with keys" } else { "without keys" };
    output::print(&format!(
        "{} | {} | log index {} | {} | {kind} | {keys} | {}\n",
        backup.name,
        output::count(backup.pins, "pin"),
        backup.index,
        output::size_text(backup.size_bytes),
        backup.path
    ))
}
