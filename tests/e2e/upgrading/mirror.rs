//! A volunteer who mirrors the list that the cluster shares.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::process::ProcessTree;
use pinfold_tests::swarm::Entrance;
use pinfold_tests::wan::Host;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::process::Command;

use crate::compatibility::release::documents;

pub struct Mirror {
    running: Option<ProcessTree>,
    host: Arc<Host>,
    arguments: Vec<String>,
    folder: tempfile::TempDir,
}

impl Mirror {
    pub fn new(host: &Arc<Host>, link: &str, swarm: &Entrance) -> Mirror {
        let folder = tempfile::tempdir().unwrap();
        let key = folder.path().join("swarm.key");
        std::fs::write(&key, &swarm.key).unwrap();
        let mut arguments = ["mirror", link, "--space=50MB", "--interval=1s"].map(str::to_owned).to_vec();
        let settings = [
            ("ipfs.routers", json!([])),
            ("ipfs.embedded.bootstrap", json!([swarm.bootstrap])),
            ("ipfs.embedded.swarm_key_file", json!(key)),
        ];
        arguments.extend(settings.map(|(key, value)| format!("--set={key}={value}")));
        Mirror { running: None, host: host.clone(), arguments, folder }
    }

    /// Stops the mirror if it runs, and starts it with this `ctl`.
    pub async fn start(&mut self, ctl: &Path) {
        if let Some(mut running) = self.running.take() {
            kill_process(Pid::from_raw(running.id().unwrap().try_into().unwrap()).unwrap(), Signal::INT).unwrap();
            assert!(tokio::time::timeout(TIMEOUT, running.wait()).await.unwrap().unwrap().success());
        }
        let mut command = Command::from(self.host.command(ctl));
        command.args(&self.arguments).current_dir(self.folder.path()).stdin(Stdio::null());
        self.running = Some(ProcessTree::spawn(&mut command));
    }

    async fn ctl(&self, arguments: &[&str]) -> Option<String> {
        let output = Command::from(self.host.command(TestCluster::ctl())).args(arguments).output().await.unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    }

    /// Waits until the mirror has complete copies of exactly these pins, apart from its lists.
    pub async fn keeps(&self, cids: &[String]) {
        let expected: BTreeSet<&str> = cids.iter().map(String::as_str).collect();
        eventually("the pins of the mirror", || async {
            let mut pins: Vec<Value> = documents(&self.ctl(&["--enc=json", "pin", "ls"]).await?);
            pins.retain(|pin| pin["name"] != "mirror");
            let kept: BTreeSet<&str> = pins.iter().filter_map(|pin| pin["cid"].as_str()).collect();
            (kept == expected).then_some(())
        })
        .await;
        for cid in cids {
            eventually("a copy on the mirror", || async {
                self.ctl(&["status", cid]).await.filter(|status| status.contains("PINNED"))
            })
            .await;
        }
    }
}
