//! Peers behind NAT, which run as people start them.

use std::path::PathBuf;
use std::process::Stdio;

use pinfold_common::PeerId;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content::bytes;
use pinfold_tests::internet::{Internet, Machine};
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::Need;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;
use tokio::process::Child;

use super::dht;

pub struct Home {
    pub machine: Machine,
    pub folder: TempDir,
    /// The `ctl` that starts peers.
    pub program: PathBuf,
    /// The link of a list that nobody shares.
    link: String,
    /// The address of a server of the DHT.
    pub bootstrap: String,
}

impl Home {
    pub async fn new(internet: &Internet, servers: &[KuboNode]) -> Home {
        Home::on(internet.laptop(), servers).await
    }

    pub async fn on(machine: Machine, servers: &[KuboNode]) -> Home {
        Home {
            machine,
            folder: tempfile::tempdir().unwrap(),
            program: TestCluster::ctl(),
            link: format!("/ipns/{}", pinfold_common::security::identity::Identity::generate().peer_id),
            bootstrap: servers[0].address().await,
        }
    }

    /// The ports that the router forwards.
    pub fn leases(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("leases")).unwrap_or_default()
    }

    /// Returns the output, or `None` if the command fails.
    pub async fn ctl(&self, arguments: &[&str]) -> Option<String> {
        let output = self.ctl_output(arguments).await;
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap().trim().to_owned())
    }

    pub async fn ctl_output(&self, arguments: &[&str]) -> std::process::Output {
        let mut command = self.machine.command(TestCluster::ctl());
        command.args(arguments).current_dir(self.folder.path()).env("XDG_CACHE_HOME", self.folder.path());
        command.env("IPFS_CLUSTER_PATH", self.folder.path().join("peer")).output().await.unwrap()
    }

    fn without_public_network(&self) -> [String; 4] {
        ["--set", "ipfs.routers=[]", "--set", &format!("ipfs.embedded.bootstrap={}", json!([self.bootstrap]))]
            .map(str::to_owned)
    }

    pub async fn start(&self, arguments: &[String]) -> Child {
        let log = std::fs::File::create(self.folder.path().join("log")).unwrap();
        let mut command = self.machine.command(&self.program);
        command
            .args(arguments)
            .current_dir(self.folder.path())
            .env("IPFS_CLUSTER_PATH", self.folder.path().join("peer"));
        let running = command.stdout(Stdio::null()).stderr(log).spawn().unwrap();
        eventually("the peer", || self.ctl(&["health", "ready"])).await;
        running
    }

    pub async fn start_mirror(&self) -> Child {
        let arguments = ["mirror", &self.link, "--space", "50MB"].map(str::to_owned);
        self.start(&[&arguments[..], &self.without_public_network()].concat()).await
    }

    pub async fn init(&self, network: &str) {
        let settings = self.without_public_network();
        let arguments =
            ["init", "--ipfs", "embedded", "--network", network].into_iter().chain(settings.iter().map(String::as_str));
        self.ctl(&arguments.collect::<Vec<_>>()).await.unwrap();
    }

    /// Creates and starts a peer with this value of `--network`.
    pub async fn start_new(&self, network: &str) -> Child {
        self.init(network).await;
        self.start(&["daemon".to_owned()]).await
    }

    /// What `ctl id` says about the IPFS node.
    pub async fn node(&self) -> serde_json::Value {
        let identity = self.ctl(&["--enc", "json", "id"]).await.unwrap();
        serde_json::from_str::<serde_json::Value>(&identity).unwrap()["ipfs"].take()
    }

    pub async fn says(&self, text: &str) {
        let log = || std::fs::read_to_string(self.folder.path().join("log")).unwrap();
        eventually(text, || async { log().contains(text).then_some(()) }).await;
    }

    /// Adds a file, and reads it with a new Kubo that has a public address.
    async fn is_read_by_a_stranger(&self, internet: &Internet, seed: u64) {
        let data = bytes(seed, 2_000_000);
        std::fs::write(self.folder.path().join("file"), &data).unwrap();
        let cid = self.ctl(&["add", "-Q", "--wait", "file"]).await.unwrap();
        let explanation = async || self.ctl(&["pin", "explain", &cid]).await;
        eventually("the record", || async { explanation().await.filter(|text| text.contains("Announced")) }).await;
        let settings = [("Routing.Type", json!("dhtclient")), ("Bootstrap", json!([self.bootstrap]))];
        let reader = KuboNode::start(Some(internet.server()), &settings, None).await;
        let read =
            eventually("the file", || async { reader.try_run(&["cat", "--timeout=20s", &cid]).await.ok() }).await;
        assert!(read == data);
    }
}

pub async fn stop(mut running: Child) {
    kill_process(Pid::from_raw(running.id().unwrap() as i32).unwrap(), Signal::INT).unwrap();
    running.wait().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_has_its_port_forwarded_until_it_stops() {
    let name = "network::at_home::a_mirror_has_its_port_forwarded_until_it_stops";
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::Nft, Need::Miniupnpd]) else { return };
    let servers = dht(&internet, 3).await;
    let home = Home::new(&internet, &servers).await;
    let mut router = home.machine.start_upnp(home.folder.path());
    let mirror = home.start_mirror().await;
    home.says("the router forwards its IPFS port").await;
    home.is_read_by_a_stranger(&internet, 1).await;

    assert!(home.leases().contains("TCP:4001:192.168.1.2"), "{}", home.leases());
    router.kill().await.unwrap();
    for file in ["leases", "upnp.pid"] {
        let _ = std::fs::remove_file(home.folder.path().join(file));
    }
    let _restarted = home.machine.start_upnp(home.folder.path());
    eventually("a new lease", || async { home.leases().contains("192.168.1.2").then_some(()) }).await;
    stop(mirror).await;
    assert_eq!(home.leases(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_without_a_forwarded_port_serves_through_a_relay() {
    let name = "network::at_home::a_mirror_without_a_forwarded_port_serves_through_a_relay";
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::Nft]) else { return };
    let servers = dht(&internet, 3).await;
    let home = Home::new(&internet, &servers).await;
    let _mirror = home.start_mirror().await;
    home.says("through relays").await;
    home.is_read_by_a_stranger(&internet, 2).await;
}

/// The servers hear of the address in no other way, because the peer has nothing to announce.
#[tokio::test(flavor = "multi_thread")]
async fn the_servers_learn_the_address_of_a_forwarded_port_also_after_a_restart() {
    let name = "network::at_home::the_servers_learn_the_address_of_a_forwarded_port_also_after_a_restart";
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::Nft]) else { return };
    let servers = dht(&internet, 2).await;
    let home = Home::new(&internet, &servers).await;
    home.machine.forward_port(4001);
    home.init("public").await;
    for _ in 0..2 {
        let peer = home.start(&["daemon".to_owned()]).await;
        let identity: serde_json::Value =
            serde_json::from_str(&home.ctl(&["--enc", "json", "id"]).await.unwrap()).unwrap();
        let node: PeerId = identity["ipfs"]["id"].as_str().unwrap().parse().unwrap();
        eventually("the outside address at a server", || async {
            let known = servers[1].try_run(&["id", "-f", "<addrs>", &node.to_string()]).await.ok()?;
            String::from_utf8(known).unwrap().contains("/ip4/11.3.0.2/tcp/4001").then_some(())
        })
        .await;
        stop(peer).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_only_fetches_tells_a_kubo_behind_nat_where_to_dial_back() {
    let name = "network::at_home::a_peer_that_only_fetches_tells_a_kubo_behind_nat_where_to_dial_back";
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::Nft]) else { return };
    let relay = dht(&internet, 1).await;
    let cloud = Home::new(&internet, &relay).await;
    cloud.machine.forward_port(4001);
    cloud.init("fetch").await;
    let _peer = cloud.start(&["daemon".to_owned()]).await;
    let settings = [
        ("Internal.Libp2pForceReachability", json!("private")),
        ("Swarm.RelayClient.StaticRelays", json!([cloud.bootstrap])),
    ];
    let laptop = KuboNode::start(Some(internet.laptop()), &settings, None).await;
    let cid = laptop.add(&bytes(3, 2_000_000)).await;
    let origin = eventually("an address at the relay", || async {
        laptop
            .run(&["id", "-f", "<addrs>"])
            .await
            .lines()
            .find(|address| address.contains("p2p-circuit"))
            .map(str::to_owned)
    })
    .await;
    cloud.ctl(&["pin", "add", "--origins", &origin, &cid]).await.unwrap();
    // Kubo dials back only from a few seconds after its start on.
    eventually("the copy", || async {
        let status = cloud.ctl(&["status", &cid]).await?;
        if status.contains("PIN_ERROR") {
            cloud.ctl(&["recover", &cid]).await;
        }
        status.contains("PINNED").then_some(())
    })
    .await;
}
