//! Upgrades a running cluster from the previous release to the current source code. `make test-upgrade` builds both
//! versions and runs these tests.

mod applications;
mod backups;
mod customers;
mod load;
mod mirror;
mod operator;
mod privacy;
mod router;
mod stock;
mod tenants;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ctl::local::Programs;
use ctl::local::cluster::Ipfs;
use ctl::local::peer::Peer;
use ctl::local::ports::Ports;
use futures::future::join_all;
use pinfold_common::formats::json::AddedJson;
use pinfold_common::security::tls::ClusterSecret;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster, programs};
use pinfold_tests::hosted::{self, HostedPrograms};
use pinfold_tests::needs::{self, Need};
use pinfold_tests::rest::Rest;
use pinfold_tests::s3_server::S3Server;
use pinfold_tests::swarm::{Entrance, Swarm};
use pinfold_tests::wan::{self, Host, Line, Wan};
use serde_json::{Value, json};

use self::applications::Applications;
use self::customers::Customers;
use self::load::{Done, Load};
use self::mirror::Mirror;
use self::operator::{ADMINISTRATOR, Operator};
use self::stock::Stock;
use self::tenants::Tenants;
use crate::examples;

/// Environment variable with the path of the folder that contains the programs of the previous release.
const PREVIOUS: &str = "PINFOLD_PREVIOUS";
/// Environment variable with the path of its source code.
const PREVIOUS_SOURCE: &str = "PINFOLD_PREVIOUS_SOURCE";
/// The part that each peer takes in the IPFS network.
const NETWORKS: [&str; 3] = ["public", "public", "off"];
const ZONES: [&str; 3] = ["north", "east", "west"];
const LINE: Line = Line::new(30, 1000.0);
const CLIENTS: usize = 4;

/// The folder with the programs of the previous release.
fn previous_programs() -> PathBuf {
    let previous = PathBuf::from(std::env::var_os(PREVIOUS).expect("`make test-upgrade` names the previous release"));
    assert!(previous.join("consensus-svc").is_file(), "no programs in {}", previous.display());
    previous
}

/// Creates the folders of the peers with `ctl init` of the previous release. The new release must accept this
/// configuration.
fn initialise(folder: &Path, ctl: &Path, wan: &Wan, swarm: &Entrance) {
    let secret = ClusterSecret::generate().to_hex();
    let key = folder.join("swarm.key");
    std::fs::write(&key, &swarm.key).unwrap();
    for (index, (network, host)) in NETWORKS.into_iter().zip(&wan.hosts).enumerate() {
        let mut settings = hosted::settings(host, &Ports::free().expect("free ports"));
        settings.extend([
            ("api.ipfsproxy.keep_unpinned", json!(true)),
            ("cluster.peername", json!(format!("peer{index}"))),
            ("cluster.monitor_ping_interval", json!("2s")),
            ("cluster.replication_factor_min", json!(2)),
            ("cluster.replication_factor_max", json!(2)),
            ("ipfs.routers", json!([])),
            ("ipfs.embedded.gateways", json!([])),
            ("ipfs.embedded.network", json!(network)),
            ("ipfs.embedded.bootstrap", json!([swarm.bootstrap])),
            ("ipfs.embedded.swarm_key_file", json!(key)),
            ("logging.folder", json!("logs")),
        ]);
        let peer = folder.join(format!("peer{index}"));
        let mut init = std::process::Command::new(ctl);
        init.arg("--config").arg(&peer).args([
            "init",
            "--ipfs",
            "embedded",
            "--secret",
            &secret,
            "--zone",
            ZONES[index],
        ]);
        init.args(settings.iter().flat_map(|(key, value)| ["--set".to_owned(), format!("{key}={value}")]));
        pinfold_tests::process::run(&mut init);
        hosted::place(&peer, host);
    }
}

/// The TCP and UDP addresses on which the programs of a host listen.
fn open_ports(host: &Host) -> BTreeSet<String> {
    let listed = host.command("ss").arg("-Hlntu").output().expect("`ss` of iproute2 runs");
    let listed = String::from_utf8(listed.stdout).unwrap();
    assert!(!listed.is_empty());
    listed.lines().map(|line| line.split_whitespace().nth(4).unwrap().to_owned()).collect()
}

/// What the peers show to the outside, and what an upgrade must not change.
#[derive(Debug, PartialEq)]
struct Outside {
    /// For each host, including that of the mirror.
    ports: Vec<BTreeSet<String>>,
    /// The addresses that the IPFS node of each peer announces.
    addresses: Vec<Value>,
    settings: Vec<String>,
    /// The CIDs that strangers get from the IPFS gateway of each peer.
    served: Vec<BTreeSet<String>>,
}

async fn outside(cluster: &TestCluster, wan: &Wan, token: &str, cids: &[String]) -> Outside {
    let mut addresses = Vec::new();
    let mut served = vec![BTreeSet::new(); cluster.len()];
    for (at, served) in served.iter_mut().enumerate() {
        let gateway = Rest::new(&cluster.port(at, "ipfs.gateway"));
        for cid in cids {
            if gateway.get(&format!("/ipfs/{cid}?format=raw")).await.status == 200 {
                served.insert(cid.clone());
            }
        }
        assert!(!served.is_empty() && served.len() < cids.len(), "only the pinned ones of {cids:?}: {served:?}");
        addresses.push(cluster.rest(at).with_token(token).get("/id").await.json()["ipfs"]["addresses"].clone());
    }
    let settings = cluster.cluster.peers.iter().map(|peer| std::fs::read_to_string(peer.folder.join("service.json")));
    Outside {
        ports: wan.hosts.iter().map(|host| open_ports(host)).collect(),
        addresses,
        served,
        settings: settings.map(Result::unwrap).collect(),
    }
}

/// Updates a pin through the first upgraded peer, to content that arrives only later. The old version must stay
/// until then.
async fn update_slowly(cluster: &TestCluster, at: usize, token: &str) {
    let (rest, proxy) =
        (cluster.rest(at).with_token(token), Rest::new(&cluster.port(at, "api.ipfsproxy")).with_token(token));
    let add = async |query: &str, data: &[u8]| {
        rest.add(query, "file", data).await.lines::<AddedJson>().pop().unwrap().cid.unwrap()
    };
    let old = add("", b"old").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "new").unwrap();
    let new =
        cluster.ctl_prints(at, &["--token", token, "add", "-Q", "--only-hash", file.path().to_str().unwrap()]).await;
    let update = format!("/api/v0/pin/update?arg={old}&arg={}", new.trim());
    let arrive = async {
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert!(rest.allocations().await.contains_key(&old));
        add("", b"new").await;
        rest.post(&format!("/pins/{}/recover", new.trim())).await;
    };
    let (updated, ()) = tokio::join!(proxy.post(&update), arrive);
    assert_eq!(updated.status, 200, "{}", updated.text());
    let is_released = || async { (!rest.allocations().await.contains_key(&old)).then_some(()) };
    eventually("the leader unpins the old version", is_released).await;
}

/// Starts one peer after the other with `new`. As the upgrade guide recommends, the leader is the last.
async fn upgrade(cluster: &mut TestCluster, new: &Programs, load: &Load, token: &str) {
    let all: Vec<usize> = (0..cluster.len()).collect();
    let mut left = all.clone();
    while !left.is_empty() {
        load.more_pins().await;
        let leader = cluster.leader(&all).await;
        let next = left.iter().position(|index| *index != leader).unwrap_or(0);
        let index = left.remove(next);
        eprintln!("upgrading peer {index}; peer {leader} leads");

        let out_of_service = load.avoid(index).await;
        cluster.peer(index).stop().await;
        let folder = cluster.peer(index).folder.clone();
        cluster.cluster.peers[index] =
            Peer::start(&folder, new, &[], Arc::new(|service, message| eprintln!("{service}: {message}")))
                .expect("the configuration of the previous release is valid");
        if let Err(error) = cluster.cluster.wait_ready(TIMEOUT, |_, _| {}).await {
            panic!("after the upgrade of peer {index}: {error}\n{}", cluster.logs());
        }
        drop(out_of_service);

        if left.len() == all.len() - 1 {
            update_slowly(cluster, index, token).await;
        }
    }
    load.more_pins().await;
    load.end();
}

/// Checks that every peer has exactly the changes that the clients were told of.
async fn assert_acknowledged(cluster: &TestCluster, done: &[Done], token: &str) {
    for index in 0..cluster.len() {
        eventually(&format!("exactly the acknowledged pins on peer {index}"), || async {
            let here = cluster.rest(index).with_token(token).allocations().await;
            let is_complete = |client: &Done| {
                client.pinned.iter().chain(client.files.keys()).all(|cid| here.contains_key(cid))
                    && !client.unpinned.iter().any(|cid| here.contains_key(cid))
            };
            done.iter().all(is_complete).then_some(())
        })
        .await;
    }
    for (number, (cid, text)) in done.iter().flat_map(|client| &client.files).enumerate() {
        assert_eq!(cluster.ctl_prints(number % cluster.len(), &["--token", token, "cat", cid]).await, *text);
    }
}

/// The new release knows the zones that the previous release has set up, and finds the copies spread over them.
async fn assert_survives_each_zone(operator: &Operator) {
    for zone in ZONES {
        operator.run(&["health", "--without", zone]).await;
    }
}

// guarantees: E3
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the previous release; run it with make test-upgrade"]
async fn a_cluster_is_upgraded_peer_by_peer_without_a_failed_request() {
    let previous = previous_programs();
    if !needs::are_met(&[&wan::NEEDS[..], &[Need::Kubo, Need::Seaweed]].concat()) {
        return;
    }
    let peers = NETWORKS.len();
    let wan = Wan::with_this_process(peers as u8 + 1);
    let (swarm, s3) = tokio::join!(Swarm::start(wan.own_address.unwrap()), S3Server::start());
    let old_ctl = previous.join("ctl");
    let [old_programs, new_programs] = [Programs::in_folder(previous), programs()].each_ref().map(HostedPrograms::wrap);
    let offline = Ipfs::Embedded { gateways: Vec::new() };
    let prepare = |folder: &Path| initialise(folder, &old_ctl, &wan, &swarm.entrance);
    let mut cluster =
        TestCluster::start_prepared(peers as u16, offline, Vec::new(), old_programs.programs(), prepare).await;

    // Use the previous release.
    let host = cluster.peer(0).api.clone();
    let old = Operator { ctl: old_ctl, host, user: Some(ADMINISTRATOR), variables: s3.variables() };
    let new = Operator { ctl: TestCluster::ctl(), ..old.clone() };
    old.anonymous().run(&["user", "add", ADMINISTRATOR]).await;
    eventually("the first user", || async { (cluster.rest(0).get("/id").await.status == 401).then_some(()) }).await;
    let token = old.run(&["token", "create", "--role", "pin", "--name", "load", "--expires-in", "30d"]).await;
    let customers = Customers::create(&old).await;
    let tenants = Tenants::create(&old).await;
    let applications = Applications::create(&cluster, &old, &token).await;

    let uploads = tempfile::tempdir().unwrap();
    let mut shared = vec![customers::add(&old, uploads.path(), "public 1", "before the upgrade").await];
    let link = old.run(&["share", "archive", "--filter", "name=public*"]).await;
    let mut mirror = Mirror::new(&wan.hosts[peers], &link, &swarm.entrance);
    mirror.start(&old.ctl).await;
    mirror.keeps(&shared).await;

    let first_backup = backups::push(&old).await;
    let stock = Stock::create(&old).await;
    let second_backup = backups::push(&old).await;
    let pinset_backup = backups::create(&old).await;
    tenants.interrupt_upload(&old).await;
    let users = old.run(&["user", "ls"]).await;
    let list = old.json(&["name", "history", "archive"]).await["cid"].clone();
    let mut known: Vec<String> = cluster.rest(0).with_token(&token).allocations().await.into_keys().collect();
    known.extend([stock.removed.clone(), customers.removed.clone()]);
    let before = outside(&cluster, &wan, &token, &known).await;

    // Upgrade the peers, and then the mirror.
    wan.set_lines(LINE);
    let load = Load::new(&cluster, &stock, &token);
    let programs = new_programs.programs();
    let clients = join_all((0..CLIENTS).map(|number| load.client(number)));
    let ((), done) = tokio::join!(upgrade(&mut cluster, &programs, &load, &token), clients);
    assert_acknowledged(&cluster, &done, &token).await;
    assert_eq!(old.json(&["name", "history", "archive"]).await["cid"], list, "the shared list has changed");

    shared.push(customers::add(&old, uploads.path(), "public 2", "for the old mirror").await);
    mirror.keeps(&shared).await;
    mirror.start(&new.ctl).await;
    shared.push(customers::add(&old, uploads.path(), "public 3", "for the upgraded mirror").await);
    mirror.keeps(&shared).await;

    // Everything is still there, and the old clients work.
    assert_eq!(outside(&cluster, &wan, &token, &known).await, before);
    applications.assert_are_kept(&cluster, &new).await;
    applications.use_links(&cluster).await;
    assert_eq!(old.run(&["user", "ls"]).await, users);
    customers.assert_is_whole(&cluster, &old).await;
    customers.continue_work(&cluster, &old).await;
    stock.assert_is_whole(&cluster, &new).await;
    tenants.assert_are_separate(&old).await;
    tenants.resume_upload(&old).await;
    assert_survives_each_zone(&new).await;
    let source = PathBuf::from(std::env::var_os(PREVIOUS_SOURCE).expect(PREVIOUS_SOURCE));
    examples::run_all(&source, &cluster, &token).await;
    examples::run_in_rust(&old.ctl.with_file_name("pin-folder"), &cluster, &token).await;

    // The old backups restore, also after a new one has been added to their target.
    assert!(backups::export(&cluster, &pinset_backup).await.contains(&stock.root));
    backups::push(&new).await;
    for name in [&first_backup, &second_backup] {
        eprintln!("restoring {name}");
        let (restored, administrator) = backups::restore(&new, name).await;
        customers.assert_is_whole(&restored, &administrator).await;
        tenants.assert_are_separate(&administrator).await;
        if *name == second_backup {
            stock.assert_reads_back(&administrator).await;
        }
    }
}
