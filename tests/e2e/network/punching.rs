//! Nodes that are both behind NAT or a firewall. `make chaos` makes 20 attempts, with a Kubo in the peer's place as the
//! yardstick.

use pinfold_test_support::scope::{Scope, scope};
use pinfold_test_support::wait::eventually;
use pinfold_tests::content::bytes;
use pinfold_tests::internet::Internet;
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::Need;
use serde_json::json;
use tokio::process::Child;

use super::at_home::Home;
use super::dht;

/// Kubo believes its outside address when four nodes have reported it.
const SERVERS: usize = 5;

/// More than a relay carries.
const FILE_BYTES: usize = 600_000;

enum Node {
    Kubo(KuboNode),
    Peer { home: Home, _daemon: Child },
}

impl Node {
    /// Starts a Kubo behind NAT, and waits until it can punch holes.
    async fn kubo(program: &'static str, internet: &Internet, servers: &[KuboNode]) -> Node {
        let mut addresses = Vec::new();
        for server in servers {
            addresses.push(server.address().await);
        }
        let mut settings = vec![
            ("Bootstrap", json!(addresses)),
            ("Routing.Type", json!("dhtclient")),
            ("Internal.Libp2pForceReachability", json!("private")),
            ("Swarm.RelayClient.StaticRelays", json!(addresses[..1])),
        ];
        if program == "go-ipfs" {
            // These became the defaults in the next version.
            settings.extend([("Swarm.RelayClient.Enabled", json!(true)), ("Swarm.EnableHolePunching", json!(true))]);
        }
        let kubo = KuboNode::start_program(program, Some(internet.laptop().with_firewall()), &settings, None).await;
        // Kubo itself dials only as many bootstrap nodes as it needs.
        for address in &addresses {
            kubo.run(&["swarm", "connect", address]).await;
        }
        eventually("Kubo's outside address", || async { kubo.run(&["id"]).await.contains("/libp2p/dcutr") }).await;
        Node::Kubo(kubo)
    }

    async fn peer(home: Home, network: &str) -> Node {
        Node::Peer { _daemon: home.start_new(network).await, home }
    }

    async fn address_at_relay(&self) -> String {
        eventually("an address at a relay", || async {
            let addresses = match self {
                Node::Kubo(kubo) => {
                    serde_json::from_str::<serde_json::Value>(&kubo.run(&["id"]).await).unwrap()["Addresses"].take()
                }
                Node::Peer { home, .. } => home.node().await["addresses"].take(),
            };
            let mut addresses = addresses.as_array()?.iter().filter_map(|address| address.as_str());
            addresses.find(|address| address.contains("p2p-circuit")).map(str::to_owned)
        })
        .await
    }

    async fn add(&self, data: &[u8]) -> String {
        match self {
            Node::Kubo(kubo) => kubo.add(data).await,
            Node::Peer { home, .. } => {
                std::fs::write(home.folder.path().join("file"), data).unwrap();
                home.ctl(&["add", "-Q", "--wait", "file"]).await.unwrap()
            }
        }
    }

    /// Makes one attempt to fetch a file from the node at this address.
    async fn fetch(&self, cid: &str, origin: &str) -> Result<Vec<u8>, String> {
        match self {
            Node::Kubo(kubo) => {
                kubo.try_run(&["swarm", "connect", origin]).await?;
                kubo.try_run(&["cat", "--timeout=45s", cid]).await
            }
            Node::Peer { home, .. } => {
                home.ctl(&["pin", "add", "--origins", origin, cid]).await.unwrap();
                let has_ended = |status: &String| status.contains("PINNED") || status.contains("PIN_ERROR");
                let status =
                    eventually("the attempt", || async { home.ctl(&["status", cid]).await.filter(has_ended) }).await;
                if status.contains("PIN_ERROR") {
                    home.ctl(&["pin", "rm", cid]).await.unwrap();
                    return Err(status);
                }
                Ok(home.ctl_output(&["cat", cid]).await.stdout)
            }
        }
    }

    async fn id(&self) -> String {
        match self {
            Node::Kubo(kubo) => kubo.id.clone(),
            Node::Peer { home, .. } => home.node().await["id"].as_str().unwrap().to_owned(),
        }
    }
}

/// Returns how many attempts have succeeded. One of the two nodes closes all connections between them after each.
async fn successes(reader: &Node, provider: &Node, attempts: usize) -> usize {
    let origin = provider.address_at_relay().await;
    let mut count = 0;
    for _ in 0..attempts {
        let data = bytes(rand::random(), FILE_BYTES);
        match reader.fetch(&provider.add(&data).await, &origin).await {
            Ok(read) => {
                assert!(read == data);
                count += 1;
            }
            Err(error) => eprintln!("{error}"),
        }
        if let (Node::Kubo(kubo), other) | (other, Node::Kubo(kubo)) = (reader, provider) {
            // There may be no connection.
            let _ = kubo.try_run(&["swarm", "disconnect", &format!("/p2p/{}", other.id().await)]).await;
        }
    }
    count
}

async fn exchange_with(program: &'static str, internet: &Internet) {
    let servers = dht(internet, SERVERS).await;
    let home = Home::on(internet.laptop().with_firewall(), &servers).await;
    let (peer, kubo) = tokio::join!(Node::peer(home, "public"), Node::kubo(program, internet, &servers));
    let attempts = scope().choose(2, 20);
    let ours = [successes(&peer, &kubo, attempts).await, successes(&kubo, &peer, attempts).await];
    if scope() == Scope::Selection {
        return assert_eq!(ours, [attempts; 2], "fetched and served");
    }

    let other = Node::kubo("ipfs", internet, &servers).await;
    let theirs = [successes(&other, &kubo, attempts).await, successes(&kubo, &other, attempts).await];
    let result =
        format!("of {attempts} attempts with {program}, the peer has fetched and served {ours:?}, and Kubo {theirs:?}");
    eprintln!("{result}");
    assert!(ours.iter().zip(theirs).all(|(ours, theirs)| *ours > 0 && ours + 2 >= theirs), "{result}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_behind_nat_fetches_from_and_serves_a_kubo_behind_another() {
    let name = "network::punching::a_peer_behind_nat_fetches_from_and_serves_a_kubo_behind_another";
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::Nft]) else { return };
    exchange_with("ipfs", &internet).await;
}

/// It takes the opposite roles in the handshake.
#[tokio::test(flavor = "multi_thread")]
async fn holes_are_punched_with_the_oldest_kubo() {
    let name = "network::punching::holes_are_punched_with_the_oldest_kubo";
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::OldKubo, Need::Nft]) else { return };
    exchange_with("go-ipfs", &internet).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_behind_a_firewall_fetches_from_one_behind_nat_and_learns_that_its_port_is_closed() {
    let name =
        "network::punching::a_peer_behind_a_firewall_fetches_from_one_behind_nat_and_learns_that_its_port_is_closed";
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::Nft]) else { return };
    let servers = dht(&internet, 2).await;
    let provider = Node::peer(Home::on(internet.laptop().with_firewall(), &servers).await, "public").await;
    let reader = Node::peer(Home::on(internet.server().with_firewall(), &servers).await, "fetch").await;
    assert_eq!(successes(&reader, &provider, 1).await, 1);

    let Node::Peer { home, .. } = &reader else { panic!("a peer") };
    eventually("the advice", || async {
        let report = String::from_utf8(home.ctl_output(&["doctor"]).await.stdout).unwrap();
        report.contains("have tried in vain") && report.contains("Open TCP port 4001")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_says_that_a_nat_has_prevented_the_hole_punch() {
    let name = "network::punching::a_pin_says_that_a_nat_has_prevented_the_hole_punch";
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::Nft]) else { return };
    let servers = dht(&internet, SERVERS).await;
    let home = Home::on(internet.laptop().with_random_ports(), &servers).await;
    let (reader, provider) = tokio::join!(Node::peer(home, "fetch"), Node::kubo("ipfs", &internet, &servers));
    let cid = provider.add(&bytes(1, FILE_BYTES)).await;
    let error = reader.fetch(&cid, &provider.address_at_relay().await).await.unwrap_err();
    assert!(error.contains("1 behind NAT could neither dial back nor punch a hole"), "{error}");
}
