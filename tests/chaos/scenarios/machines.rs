//! Tests clusters of three simulated machines, which are network namespaces. The peers use the configuration that
//! `ctl init` and `ctl join` write, or a configuration of IPFS Cluster.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Instant;

use pinfold_common::config::FILE_NAME;
use pinfold_common::files::{PRIVATE, write_atomically};
use pinfold_common::security::identity::Identity;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{POLL_INTERVAL, TIMEOUT, programs};
use pinfold_tests::content;
use pinfold_tests::needs::{self, Need};
use pinfold_tests::process::kill_tree;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::network::Network;

const NEEDS: [Need; 2] = [Need::Root, Need::Ip];
const MACHINES: usize = 3;

/// One machine with its peer.
struct Machine {
    ctl: PathBuf,
    folder: PathBuf,
    api: &'static str,
    daemon: Option<Child>,
}

impl Machine {
    fn new(network: &Network, number: usize, root: &Path, api: &'static str) -> Machine {
        let programs_folder = root.join(format!("programs{number}"));
        std::fs::create_dir_all(&programs_folder).expect("a folder");
        network.wrap(number, &programs().path("ctl").expect("ctl is built"), &programs_folder);
        let folder = root.join(format!("peer{number}"));
        std::fs::create_dir_all(&folder).expect("a folder");
        Machine { ctl: programs_folder.join("ctl"), folder, api, daemon: None }
    }

    async fn ctl(&self, arguments: &[&str]) -> (bool, String) {
        let mut command = tokio::process::Command::new(&self.ctl);
        command.arg("--config").arg(&self.folder).args(["--host", self.api]).args(arguments).kill_on_drop(true);
        let output =
            tokio::time::timeout(TIMEOUT, command.output()).await.expect("ctl ends in time").expect("ctl runs");
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&text).into_owned())
    }

    /// Starts the peer with these arguments for `ctl`, such as `daemon` or `join`.
    fn start(&mut self, command_line: &[&str], environment: &[(&str, &str)]) {
        let log = std::fs::File::create(self.log()).expect("a log file");
        let mut command = std::process::Command::new(&self.ctl);
        command.arg("--config").arg(&self.folder).args(command_line);
        command.envs(environment.iter().copied()).env("CLUSTER_IPFS_BACKEND", "embedded");
        self.daemon = Some(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().expect("ctl runs"));
    }

    fn log(&self) -> PathBuf {
        self.folder.with_extension("log")
    }

    async fn wait_ready(&self) {
        eventually("the peer is ready", || async { self.ctl(&["health", "ready"]).await.0.then_some(()) }).await;
    }

    /// Stops `ctl daemon`, which then stops the services.
    fn stop(&mut self) {
        let Some(mut daemon) = self.daemon.take() else { return };
        if let Some(pid) = i32::try_from(daemon.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process(pid, Signal::TERM);
        }
        let started = Instant::now();
        while matches!(daemon.try_wait(), Ok(None)) {
            if started.elapsed() > TIMEOUT {
                kill_tree(daemon.id());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.folder.display(), std::fs::read_to_string(self.log()).unwrap_or_default());
        }
        self.stop();
    }
}

/// Starts the peers of all machines except for the first one, waits until all peers are ready, and adds a file through
/// each peer.
async fn form_a_cluster(machines: &mut [Machine], command_line: &[&str]) {
    for machine in &mut machines[1..] {
        machine.start(command_line, &[]);
    }
    for machine in &*machines {
        machine.wait_ready().await;
    }
    for (number, machine) in machines.iter().enumerate() {
        let file = machine.folder.with_extension("bin");
        std::fs::write(&file, content::bytes(number as u64, 300_000)).expect("a file");
        let copies = ["--replication-min", "2", "--replication-max", "2"];
        let added = machine.ctl(&[&["add", "--wait", &file.display().to_string()], &copies[..]].concat()).await;
        assert!(added.0, "add at machine {number}: {}", added.1);
    }
}

/// With the defaults of `ctl init` and `ctl join`, peers on different machines must be able to form a cluster. A peer
/// that announces a loopback address must report which setting is wrong.
#[tokio::test(flavor = "multi_thread")]
async fn machines_form_a_cluster_with_an_invitation() {
    if !needs::are_met(&NEEDS) {
        return;
    }
    let root = tempfile::tempdir().expect("a temporary folder");
    let network = Network::new(MACHINES);
    let mut machines: Vec<Machine> =
        (0..MACHINES).map(|number| Machine::new(&network, number, root.path(), "/ip4/127.0.0.1/tcp/9094")).collect();
    let (is_done, text) = machines[0].ctl(&["init", "--ipfs", "embedded"]).await;
    let address = network.address(0);
    assert!(is_done, "{text}");
    for port in [9096, 9098, 9099] {
        assert!(text.contains(&format!("{address}:{port}")), "{text}");
    }
    machines[0].start(&["daemon"], &[]);
    machines[0].wait_ready().await;
    let (is_done, text) = machines[0].ctl(&["peers", "invite"]).await;
    assert!(is_done && text.contains(&format!("through {address}:9096")) && !text.contains("Warning"), "{text}");
    let command_line: Vec<&str> = text.lines().next().expect("a command").split(' ').skip(1).collect();
    form_a_cluster(&mut machines, &command_line).await;

    let last = &mut machines[MACHINES - 1];
    last.stop();
    let announced = ("CLUSTER_SERVICES_CONNECTOR_ANNOUNCEMULTIADDRESS", "/ip4/127.0.0.1/tcp/9099");
    last.start(&["daemon"], &[announced]);
    eventually("the peer reports the wrong setting", || async {
        let (is_ready, text) = last.ctl(&["health", "ready"]).await;
        (!is_ready && text.contains("127.0.0.1:9099") && text.contains("services.connector.announce_multiaddress"))
            .then_some(())
    })
    .await;
}

/// The `service.json` of IPFS Cluster contains a single address for connections between peers. The peer must derive the
/// addresses of all its services from it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn machines_form_a_cluster_with_the_configuration_of_ipfs_cluster() {
    if !needs::are_met(&NEEDS) {
        return;
    }
    let root = tempfile::tempdir().expect("a temporary folder");
    let network = Network::new(MACHINES);
    let mut machines: Vec<Machine> =
        (0..MACHINES).map(|number| Machine::new(&network, number, root.path(), "/ip4/127.0.0.1/tcp/29094")).collect();
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/original/service.json");
    let sample = std::fs::read_to_string(sample).expect("the sample");
    for (number, machine) in machines.iter().enumerate() {
        let mut file: Value = serde_json::from_str(&sample).expect("JSON");
        let cluster = &mut file["cluster"];
        cluster["peername"] = json!(format!("machine{number}"));
        cluster["peer_addresses"] = json!([]);
        // Listen on all addresses, which is the default of IPFS Cluster. The sample configuration contains a loopback
        // address.
        cluster["listen_multiaddress"] = json!(["/ip4/0.0.0.0/tcp/9096", "/ip4/0.0.0.0/udp/9096/quic"]);
        write_atomically(&machine.folder.join(FILE_NAME), file.to_string().as_bytes(), PRIVATE).expect("a file");
        Identity::generate().save(&machine.folder).expect("an identity");
    }
    machines[0].start(&["daemon"], &[]);
    let first = Identity::load(&machines[0].folder).expect("an identity").peer_id;
    let bootstrap = format!("/ip4/{}/tcp/9096/p2p/{first}", network.address(0));
    form_a_cluster(&mut machines, &["daemon", "--bootstrap", &bootstrap]).await;
}
