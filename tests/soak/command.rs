//! Runs `ctl` against the first peer of a cluster, as an operator does.

use std::process::{Output, Stdio};

use pinfold_tests::cluster::programs;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

use crate::attempts::{RECOVERY_TIMEOUT, SoakError};
use crate::cluster::Cluster;

/// Returns the standard output. The command must succeed at the first attempt.
pub async fn ctl(cluster: &Cluster, arguments: &[&str]) -> Result<Vec<u8>, SoakError> {
    Ctl::of(cluster).run(arguments).await
}

pub async fn ctl_json(cluster: &Cluster, arguments: &[&str]) -> Result<Value, SoakError> {
    Ok(serde_json::from_slice(&ctl(cluster, &[&["--enc", "json"], arguments].concat()).await?)?)
}

/// A user of `ctl`.
pub struct Ctl<'a> {
    pub cluster: &'a Cluster,
    /// The address of the API.
    pub host: String,
    pub token: Option<String>,
}

impl<'a> Ctl<'a> {
    /// The administrator.
    pub fn of(cluster: &'a Cluster) -> Ctl<'a> {
        Ctl { cluster, host: cluster.steady().peer.api.clone(), token: cluster.access().token().map(str::to_owned) }
    }

    /// Dropping the result kills the command.
    pub fn start(&self, arguments: &[&str]) -> Result<Child, SoakError> {
        let mut command = Command::new(programs().path("ctl")?);
        command.args(["--host", &self.host, "--ca-cert"]).arg(self.cluster.access().trusted).args(arguments);
        command.envs(self.token.iter().map(|token| ("PINFOLD_TOKEN", token)));
        command.env("XDG_CACHE_HOME", self.cluster.folder.join("cache"));
        Ok(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?)
    }

    /// Returns the standard output. The command must succeed at the first attempt.
    pub async fn run(&self, arguments: &[&str]) -> Result<Vec<u8>, SoakError> {
        self.run_with_input(arguments, "").await
    }

    /// Like [`Ctl::run`], for output that is a line of text.
    pub async fn line(&self, arguments: &[&str]) -> Result<String, SoakError> {
        Ok(String::from_utf8(self.run(arguments).await?)?.trim().to_owned())
    }

    pub async fn run_with_input(&self, arguments: &[&str], input: &str) -> Result<Vec<u8>, SoakError> {
        let output = self.output(arguments, input).await?;
        if output.status.success() { Ok(output.stdout) } else { Err(describe(arguments, &output).into()) }
    }

    /// The command must fail, and its output must contain `reason`.
    pub async fn fail(&self, arguments: &[&str], reason: &str) -> Result<(), SoakError> {
        let output = self.output(arguments, "").await?;
        match !output.status.success() && text(&output).contains(reason) {
            true => Ok(()),
            false => Err(format!("a failure with {reason:?} was expected: {}", describe(arguments, &output)).into()),
        }
    }

    async fn output(&self, arguments: &[&str], input: &str) -> Result<Output, SoakError> {
        let mut child = self.start(arguments)?;
        child.stdin.take().ok_or("no pipe")?.write_all(input.as_bytes()).await?;
        let ended = tokio::time::timeout(RECOVERY_TIMEOUT, child.wait_with_output()).await;
        Ok(ended.map_err(|_| format!("ctl {}: no end within {RECOVERY_TIMEOUT:?}", arguments.join(" ")))??)
    }
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).trim().to_owned()
}

fn describe(arguments: &[&str], output: &Output) -> String {
    format!("ctl {}: {}: {}", arguments.join(" "), output.status, text(output))
}
