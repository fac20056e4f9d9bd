//! Runs `ctl` against the first peer of a cluster, as an operator does.

use std::process::Stdio;

use pinfold_tests::cluster::programs;
use serde_json::Value;
use tokio::process::Command;

use crate::attempts::{RECOVERY_TIMEOUT, SoakError};
use crate::cluster::Cluster;

/// Returns the standard output. The command must succeed at the first attempt.
pub async fn ctl(cluster: &Cluster, arguments: &[&str]) -> Result<Vec<u8>, SoakError> {
    ctl_ending_with(&[0], cluster, arguments).await
}

pub async fn ctl_json(cluster: &Cluster, arguments: &[&str]) -> Result<Value, SoakError> {
    Ok(serde_json::from_slice(&ctl(cluster, &[&["--enc", "json"], arguments].concat()).await?)?)
}

/// Like [`ctl`], but the exit code must be one of `codes`.
pub async fn ctl_ending_with(codes: &[i32], cluster: &Cluster, arguments: &[&str]) -> Result<Vec<u8>, SoakError> {
    let access = cluster.access();
    let mut command = Command::new(programs().path("ctl")?);
    command.args(["--host", &cluster.steady().peer.api, "--ca-cert"]).arg(&access.trusted).args(arguments);
    command.envs(access.token().map(|token| ("PINFOLD_TOKEN", token))).stdin(Stdio::null()).kill_on_drop(true);
    let line = arguments.join(" ");
    let ended = tokio::time::timeout(RECOVERY_TIMEOUT, command.output()).await;
    let output = ended.map_err(|_| format!("ctl {line}: no end within {RECOVERY_TIMEOUT:?}"))??;
    if output.status.code().is_some_and(|code| codes.contains(&code)) {
        return Ok(output.stdout);
    }
    let text = [output.stdout, output.stderr].concat();
    Err(format!("ctl {line}: {}: {}", output.status, String::from_utf8_lossy(&text).trim()).into())
}
