//! Starts real Kubo daemons, if `ipfs` is on the PATH. Each one runs on loopback in its own folder, without bootstrap
//! peers and mDNS.

#![allow(dead_code, reason = "three test programs use different parts of it")]

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use pinfold_test_support::skip;
use tempfile::TempDir;

/// Maximum time for a daemon to start on a busy machine.
pub const START_DEADLINE: Duration = Duration::from_secs(60);

/// Whether Kubo is available. If not, the calling test counts as skipped.
pub fn is_here() -> bool {
    let is_on_path = Command::new("ipfs").arg("version").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok();
    if !is_on_path {
        skip::lacks("ipfs");
    }
    is_on_path
}

/// A running daemon. It is killed when dropped.
pub struct Daemon {
    pub child: Child,
    /// The multiaddress of the daemon's RPC.
    pub api: String,
    pub folder: TempDir,
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn ipfs(folder: &Path, arguments: &[&str]) {
    let status = Command::new("ipfs")
        .args(arguments)
        .env("IPFS_PATH", folder)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .unwrap();
    assert!(status.success(), "ipfs {arguments:?}");
}

pub fn start() -> Daemon {
    start_with(&[], &[])
}

/// Starts a daemon with additional configuration keys (as JSON) and options of `ipfs daemon`.
pub fn start_with(configuration: &[(&str, &str)], options: &[&str]) -> Daemon {
    start_in(configuration, options, &[])
}

/// Like [`start_with`], with additional environment variables.
pub fn start_in(configuration: &[(&str, &str)], options: &[&str], environment: &[(&str, &Path)]) -> Daemon {
    let folder = tempfile::tempdir().unwrap();
    // The test profile uses loopback, random ports, and neither bootstrap peers nor mDNS.
    ipfs(folder.path(), &["init", "--profile=test"]);
    ipfs(folder.path(), &["config", "--json", "Routing", r#"{"Type":"none"}"#]);
    ipfs(folder.path(), &["config", "--json", "AutoConf", r#"{"Enabled":false}"#]);
    ipfs(folder.path(), &["config", "--json", "Provide", r#"{"Enabled":false}"#]);
    for (key, value) in configuration {
        ipfs(folder.path(), &["config", "--json", key, value]);
    }
    let child = Command::new("ipfs")
        .arg("daemon")
        .args(options)
        .env("IPFS_PATH", folder.path())
        .envs(environment.iter().copied())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut daemon = Daemon { child, api: String::new(), folder };
    let started = Instant::now();
    loop {
        if let Ok(api) = std::fs::read_to_string(daemon.folder.path().join("api"))
            && !api.is_empty()
        {
            daemon.api = api.trim().to_owned();
            return daemon;
        }
        assert!(started.elapsed() < START_DEADLINE, "kubo has not started");
        std::thread::sleep(Duration::from_millis(50));
    }
}
