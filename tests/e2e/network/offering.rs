//! Runs the commands of the guide "Offer pinning to others".

use std::path::Path;
use std::process::Stdio;

use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::internet::{Internet, ROUTER};
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::Need;
use pinfold_tests::sources::root;
use serde_json::json;

use super::cluster;

/// What a person would type at the prompts, and the addresses of this test.
fn without_prompts(commands: &str, api: &str) -> String {
    commands
        .replace("ctl user add operator", "echo secret-1 | ctl user add operator")
        .replace("CLUSTER_CREDENTIALS=operator", "CLUSTER_CREDENTIALS=operator:secret-1")
        .replace("ctl user add --role", "echo secret-2 | ctl user add --role")
        .replace("ctl --basic-auth acme user passwd", "echo secret-3 | ctl --basic-auth acme:secret-2 user passwd")
        .replace("--basic-auth acme ", "--basic-auth acme:secret-3 ")
        .replace("ctl user rm", "echo y | ctl user rm")
        .replace("https://pins.example.org:9094", &format!("http://{api}"))
        .replace("https://pins.example.org:9097", &format!("http://{ROUTER}:9097"))
}

/// Runs the commands of one section in a shell, after `setup`, and returns what they print.
async fn run_section(cluster: &TestCluster, folder: &Path, title: &str, setup: &str) -> String {
    let guide = std::fs::read_to_string(root().join("docs/guides/tenants.md")).unwrap();
    let section =
        guide.split("\n##").find(|section| section.trim_start_matches(['#', ' ']).starts_with(title)).unwrap();
    let commands: String = section.split("```").skip(1).step_by(2).collect();
    let programs = TestCluster::ctl().parent().unwrap().display().to_string();
    let commands = without_prompts(&commands, &cluster.peer(0).api);
    let output = tokio::process::Command::new("bash")
        .args(["-ec", &format!("exec 2>&1; PATH={programs}:$PATH\n{setup}\n{commands}")])
        .current_dir(folder)
        .env("PINFOLD_HOST", &cluster.peer(0).api)
        .env("XDG_CACHE_HOME", folder.join("cache"))
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(TIMEOUT, output).await.unwrap().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{title}:\n{printed}");
    printed
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guide_leads_from_an_empty_cluster_to_the_first_customer() {
    let name = "network::offering::the_guide_leads_from_an_empty_cluster_to_the_first_customer";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let service = ("api.pinsvcapi.http_listen_multiaddress", json!(format!("/ip4/{ROUTER}/tcp/9097")));
    let cluster = cluster(1, "fetch", &[], vec![service, ("api.allow_insecure_listen", json!(true))]).await;
    let node = KuboNode::start(Some(internet.server()), &[], None).await;
    let folder = tempfile::tempdir().unwrap();
    for file in ["photos/beach.jpg", "site/index.html", "report.pdf"] {
        let path = folder.path().join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, file).unwrap();
    }

    run_section(&cluster, folder.path(), "Prepare the cluster", "").await;
    let customer = run_section(&cluster, folder.path(), "As a customer", &node.shell_function()).await;
    for part in ["| holiday |", "| report |", "50 GB", "acme-site"] {
        assert!(customer.contains(part), "{part:?} is missing in\n{customer}");
    }
    let login = "export CLUSTER_CREDENTIALS=operator:secret-1";
    let operator = run_section(&cluster, folder.path(), "Manage customers", login).await;
    assert!(operator.contains("removed the name acme-site"), "{operator}");
    assert!(operator.contains("3 pins restored"), "{operator}");
}
