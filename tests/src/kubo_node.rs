//! A stock Kubo that belongs to no cluster. It knows only the nodes that a test names.

use std::path::Path;
use std::process::Stdio;

use pinfold_test_support::wait::eventually;
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use crate::cluster::TIMEOUT;
use crate::internet::Machine;

pub struct KuboNode {
    pub id: String,
    program: &'static str,
    /// The namespace. `None` is loopback.
    machine: Option<Machine>,
    daemon: Option<Child>,
    folder: tempfile::TempDir,
}

impl KuboNode {
    /// `settings` are keys of Kubo's configuration, such as `Routing.Type`, which is `none` by default.
    pub async fn start(machine: Option<Machine>, settings: &[(&str, Value)], swarm_key: Option<&str>) -> KuboNode {
        KuboNode::start_program("ipfs", machine, settings, swarm_key).await
    }

    /// `program` is `ipfs`, or `go-ipfs` for the oldest Kubo.
    pub async fn start_program(
        program: &'static str,
        machine: Option<Machine>,
        settings: &[(&str, Value)],
        swarm_key: Option<&str>,
    ) -> KuboNode {
        let listen = machine
            .as_ref()
            .map_or("/ip4/127.0.0.1/tcp/0".to_owned(), |machine| format!("/ip4/{}/tcp/4001", machine.ip));
        let folder = tempfile::Builder::new().prefix("pinfold-test-kubo-").tempdir().expect("a temporary folder");
        let mut node = KuboNode { id: String::new(), program, machine, daemon: None, folder };
        node.run(&["init", "--profile=test"]).await;
        let path = node.folder.path().join("config");
        let mut config: Value = serde_json::from_slice(&std::fs::read(&path).expect("a configuration")).expect("JSON");
        let alone = [
            ("Addresses.Swarm", json!([listen])),
            ("Addresses.Gateway", json!([])),
            ("Bootstrap", json!([])),
            ("Discovery.MDNS.Enabled", json!(false)),
            ("Routing.Type", json!("none")),
            ("Routing.DelegatedRouters", json!([])),
            ("Ipns.DelegatedPublishers", json!([])),
            ("DNS.Resolvers", json!({})),
            ("AutoTLS.Enabled", json!(false)),
            ("AutoConf.Enabled", json!(false)),
        ];
        for (key, value) in alone.iter().chain(settings) {
            *key.split('.').fold(&mut config, |section, name| &mut section[name]) = value.clone();
        }
        node.id = config["Identity"]["PeerID"].as_str().expect("an ID").to_owned();
        std::fs::write(path, config.to_string()).expect("the configuration is writable");
        if let Some(key) = swarm_key {
            std::fs::write(node.folder.path().join("swarm.key"), key).expect("the folder is writable");
        }
        let log = std::fs::File::create(node.folder.path().join("log")).expect("a log file");
        let errors = log.try_clone().expect("a second handle");
        node.daemon = Some(node.command(&["daemon"]).stdout(log).stderr(errors).spawn().expect("Kubo starts"));
        eventually("Kubo", || async {
            assert!(!node.log().contains("Error:"), "{}", node.log());
            node.log().contains("Daemon is ready").then_some(())
        })
        .await;
        node
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }

    /// Defines the command `ipfs` for this node in a shell.
    pub fn shell_function(&self) -> String {
        let on_machine =
            self.machine.as_ref().map_or("command".to_owned(), |machine| format!("ip netns exec {}", machine.name));
        format!("ipfs() {{ IPFS_TELEMETRY=off IPFS_PATH={} {on_machine} ipfs \"$@\"; }}", self.folder.path().display())
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(if self.machine.is_some() { "ip" } else { self.program });
        if let Some(machine) = &self.machine {
            command.args(["netns", "exec", &machine.name, self.program]);
        }
        command.args(arguments).env("IPFS_PATH", self.folder.path()).env("IPFS_TELEMETRY", "off");
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Runs `ipfs`, and returns its output or its error message.
    pub async fn try_run(&self, arguments: &[&str]) -> Result<Vec<u8>, String> {
        let output = tokio::time::timeout(TIMEOUT, self.command(arguments).output()).await;
        let output = output.map_err(|_| format!("ipfs {arguments:?} has not ended"))?.expect("ipfs starts");
        if output.status.success() {
            Ok(output.stdout)
        } else {
            Err(format!("ipfs {arguments:?}: {}", String::from_utf8_lossy(&output.stderr)))
        }
    }

    pub async fn run(&self, arguments: &[&str]) -> String {
        let output = self.try_run(arguments).await.unwrap_or_else(|error| panic!("{error}\n{}", self.log()));
        String::from_utf8_lossy(&output).trim().to_owned()
    }

    /// The first address, with the ID.
    pub async fn address(&self) -> String {
        self.run(&["id", "--format=<addrs>"]).await.lines().next().expect("an address").to_owned()
    }

    pub async fn add(&self, data: &[u8]) -> String {
        let path = self.folder.path().join("upload");
        std::fs::write(&path, data).expect("the folder is writable");
        self.add_path(&path).await
    }

    pub async fn add_path(&self, path: &Path) -> String {
        self.run(&["add", "-r", "-Q", &path.to_string_lossy()]).await
    }

    pub async fn kill(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            daemon.kill().await.expect("Kubo ends");
        }
    }
}
