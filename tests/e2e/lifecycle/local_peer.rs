//! Commands on the machine of a peer.

use std::os::unix::fs::MetadataExt as _;
use std::process::Stdio;

use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::process;

use super::{Machine, ctl, ctl_prints, daemon, wait_until_ready};
use crate::daemon::stop;

#[tokio::test(flavor = "multi_thread")]
async fn the_owner_of_the_folder_is_an_administrator_unless_credentials_are_given() {
    let cluster = crate::users::start(1).await;
    let folder = &cluster.peer(0).folder;
    ctl_prints(folder, &["pin", "add", "--no-status", "bafkqaaa"]).await;
    assert!(ctl_prints(folder, &["user", "ls"]).await.contains("ann"));
    let log = cluster.peer(0).service(ServiceKind::Gateway).unwrap().log_file().unwrap();
    eventually("the audit line", || async { std::fs::read_to_string(log).unwrap().contains("+local").then_some(()) })
        .await;

    assert_eq!(ctl(folder, &["--basic-auth", "ann:wrong", "user", "ls"]).await.0, 2);
    assert!(ctl(folder, &["--basic-auth", "bob:bob-password", "user", "ls"]).await.1.contains("role admin"));
    assert_eq!(ctl(folder, &["--host", &cluster.peer(0).api, "user", "ls"]).await.0, 2, "loopback proves nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_change_together_and_say_what_is_in_effect() {
    let machine = Machine::init(&[]).await;
    let folder = &machine.folder;
    let running = daemon(folder, &[("CLUSTER_PEERNAME".to_owned(), "old".to_owned())]);
    wait_until_ready(folder).await;
    let output =
        ctl_prints(folder, &["config", "set", "cluster.peername", "new", "replication", "2", "zone", "attic"]).await;
    assert!(
        output.contains("the variable CLUSTER_PEERNAME") && output.contains("new pins will be refused"),
        "{output}"
    );
    let output = ctl_prints(folder, &["config", "get", "--effective", "cluster.peername"]).await;
    assert_eq!(output, "old (CLUSTER_PEERNAME)\nThe configuration now has new (service.json).\n");
    assert!(ctl_prints(folder, &["config", "get", "--effective", "cluster.secret"]).await.starts_with("hidden"));

    for wrong in [&["zone", "cellar", "repin.grace", "soon"][..], &["zone", "cellar", "repin.grace"]] {
        assert_eq!(ctl(folder, &[&["config", "set"], wrong].concat()).await.0, 1);
    }
    assert_eq!(ctl_prints(folder, &["config", "get", "zone"]).await, "attic\n");
    stop(running).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn root_leaves_no_files_of_its_own() {
    if !are_met(&[Need::Root]) {
        return;
    }
    let machine = Machine::init(&[]).await;
    let folder = &machine.folder;
    process::run(std::process::Command::new("chown").args(["-R", "4321:4321"]).arg(folder));
    let running = machine.start();
    wait_until_ready(folder).await;
    ctl_prints(folder, &["backup", "create"]).await;
    stop(running).await;
    ctl_prints(folder, &["config", "set", "zone", "attic"]).await;
    let mut recover = std::process::Command::new(TestCluster::ctl().with_file_name("consensus-svc"));
    process::run(recover.args(["state", "recover", "--force", "--config"]).arg(folder).stdin(Stdio::null()));

    let mut folders = vec![folder.clone()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap().flatten() {
            let metadata = entry.metadata().unwrap();
            assert_eq!((metadata.uid(), metadata.gid()), (4321, 4321), "{}", entry.path().display());
            folders.extend(metadata.is_dir().then(|| entry.path()));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_folder_of_a_stopped_peer_leads_to_its_own_address_or_nowhere() {
    let stopped = super::Machine::init(&["--set", "api.restapi.http_listen_multiaddress=/ip4/0.0.0.0/tcp/1"]).await;
    let (code, output) = super::ctl(&stopped.folder, &["id"]).await;
    assert!(code != 0 && output.contains("127.0.0.1:1:"), "{output}");

    let nowhere = super::Machine::new();
    let (code, output) = super::ctl(&stopped.folder, &["--config", nowhere.folder.to_str().unwrap(), "id"]).await;
    assert!(code != 0 && output.contains("finding the peer of --config"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn another_peer_at_the_configured_address_is_not_taken_for_a_stopped_one() {
    let cluster = super::start(1).await;
    let port = cluster.peer(0).api.rsplit_once(':').unwrap().1;
    let address = format!("api.restapi.http_listen_multiaddress=/ip4/127.0.0.1/tcp/{port}");
    let stopped = super::Machine::init(&["--set", &address]).await;

    let (code, output) = super::ctl(&stopped.folder, &["health", "ready"]).await;

    assert!(code != 0 && output.contains("another peer has its address"), "{output}");
}
