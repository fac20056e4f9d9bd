//! `ctl doctor --network`, and the port that `ctl up --as-kubo` opens.

use std::process::Stdio;

use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::internet::Internet;
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::Need;
use serde_json::Value;

use super::at_home::{Home, stop};
use super::dht;

/// Returns the exit code, and each step as `name outcome`.
async fn trial(home: &Home) -> (i32, String) {
    let output = home.ctl_output(&["--enc", "json", "doctor", "--network"]).await;
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    eprintln!("{report:#}");
    let steps = report["steps"].as_array().unwrap().iter().map(|step| format!("{} {}", step["name"], step["outcome"]));
    (output.status.code().unwrap(), steps.collect::<Vec<_>>().join(", ").replace('"', ""))
}

/// Lets the first server provide the file that the trial fetches.
async fn provide_well_known_file(servers: &[KuboNode]) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "Hello from IPFS Gateway Checker\n").unwrap();
    let path = file.path().to_str().unwrap();
    let cid = servers[0].run(&["add", "-Q", "--cid-version=1", "--raw-leaves=false", path]).await;
    eventually("the record", || async { servers[0].try_run(&["routing", "provide", &cid]).await.ok() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trial_says_which_steps_work_and_names_nothing_of_the_peer() {
    let name = "network::trial::the_trial_says_which_steps_work_and_names_nothing_of_the_peer";
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::Nft]) else { return };
    let mut servers = dht(&internet, 3).await;
    let (server, laptop) = (Home::on(internet.server(), &servers).await, Home::new(&internet, &servers).await);
    let _peers = [server.start_new("public").await, laptop.start_new("fetch").await];
    let joined = "node ok, bootstrap ok, dht ok";
    let without_content =
        format!("{joined}, providers failed, fetch failed, bitswap skipped, dialable ok, findable ok");
    assert_eq!(trial(&server).await, (1, without_content));

    provide_well_known_file(&servers).await;
    let behind_nat = format!("{joined}, providers ok, fetch ok, bitswap ok, dialable limited, findable skipped");
    assert_eq!(trial(&laptop).await, (0, behind_nat));
    let text = server.ctl(&["doctor", "--network"]).await.unwrap();
    eprintln!("{text}");
    assert!(text.contains("got and verified 40 bytes") && text.ends_with("All steps have passed."), "{text}");
    assert!(!text.contains(&server.machine.ip) && !text.contains("12D3"), "{text}");
    assert_eq!(server.ctl(&["pin", "ls"]).await.unwrap(), "");

    std::fs::write(laptop.folder.path().join("diary"), "secret").unwrap();
    let private = laptop.ctl(&["add", "-Q", "--private", "diary"]).await.unwrap();
    let refusal = laptop.ctl_output(&["doctor", "--network", "--cid", &private]).await;
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("this CID is private"), "{refusal:?}");

    let empty = laptop.ctl_output(&["doctor", "--network", "--cid", "/ipfs/bafkqaaa"]).await;
    assert!(String::from_utf8_lossy(&empty.stderr).contains("no node has to be asked"), "{empty:?}");

    let closing = "add table ip t; add chain ip t in { type filter hook input priority 0; }; \
        add rule ip t in iifname uplink ct state new meta l4proto tcp reject with tcp reset";
    assert!(server.machine.command("/usr/sbin/nft").arg(closing).status().await.unwrap().success());
    let (code, steps) = trial(&server).await;
    assert!(code == 1 && steps.contains("dialable failed"), "{steps}");

    for server in &mut servers {
        server.kill().await;
    }
    let (code, steps) = trial(&laptop).await;
    assert!(
        code == 1 && steps.contains("dht failed") && steps.ends_with("dialable skipped, findable skipped"),
        "{steps}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trial_does_not_say_that_a_port_on_loopback_was_open() {
    let name = "network::trial::the_trial_does_not_say_that_a_port_on_loopback_was_open";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let servers = dht(&internet, 3).await;
    let server = Home::on(internet.server(), &servers).await;
    server.init("public").await;
    server.ctl(&["config", "set", "ipfs.embedded.listen_multiaddress", "/ip4/127.0.0.1/tcp/4001"]).await.unwrap();
    let _peer = server.start(&["daemon".to_owned()]).await;
    let text = String::from_utf8(server.ctl_output(&["doctor", "--network"]).await.stdout).unwrap();
    assert!(text.contains("it listens only on loopback") && !text.contains("open before"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_new_peer_in_the_place_of_kubo_opens_its_port_and_doctor_names_a_closed_one() {
    let name = "network::trial::only_a_new_peer_in_the_place_of_kubo_opens_its_port_and_doctor_names_a_closed_one";
    let Some(internet) = Internet::enter(name, &[]) else { return };
    let machine = internet.server();
    let folder = tempfile::tempdir().unwrap();
    // The second run finds a peer on loopback, as earlier releases have created it.
    for (cluster, options, is_open) in
        [("old", &[][..], false), ("old", &["--as-kubo"], false), ("new", &["--as-kubo"], true)]
    {
        let (cluster, log) = (folder.path().join(cluster), folder.path().join("log"));
        let mut up = machine.command(TestCluster::ctl());
        up.args(["up", "--peers", "1", "--folder"]).arg(&cluster).args(options);
        up.env("CLUSTER_EMBEDDED_BOOTSTRAP", "").env("CLUSTER_IPFS_ROUTERS", "");
        let running = up.stdout(std::fs::File::create(&log).unwrap()).stderr(Stdio::null()).spawn().unwrap();
        let is_whole = |text: &String| text.contains("Ctrl-C stops");
        let text = eventually("the cluster", || async { std::fs::read_to_string(&log).ok().filter(is_whole) }).await;

        assert_eq!(text.contains("Open to other IPFS nodes: TCP port 4001"), is_open, "{text}");
        assert_eq!(tokio::net::TcpStream::connect((machine.ip.as_str(), 4001)).await.is_ok(), is_open);
        let mut doctor = machine.command(TestCluster::ctl());
        let report = doctor.arg("--config").arg(cluster.join("peer0")).arg("doctor").output().await.unwrap();
        let report = String::from_utf8(report.stdout).unwrap();
        assert_eq!(report.contains("cannot be dialed by other IPFS nodes"), !is_open, "{report}");
        stop(running).await;
    }
}
