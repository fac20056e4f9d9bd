//! The backups that the previous release has made: one of the pinset, and those with content in S3.

use ctl::local::cluster::Ipfs;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::s3_server::BUCKET;
use tokio::process::Command;

use super::operator::Operator;

fn target() -> String {
    format!("s3://{BUCKET}/cluster")
}

/// Makes a backup with content, and returns its name.
pub async fn push(operator: &Operator) -> String {
    operator.json(&["backup", "push", "--with-keys", &target()]).await["backup"]["name"].as_str().unwrap().to_owned()
}

/// Restores a backup with content into a new cluster. Returns that, and its administrator.
pub async fn restore(operator: &Operator, name: &str) -> (TestCluster, Operator) {
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, Vec::new()).await;
    let there = Operator { host: cluster.peer(0).api.clone(), ..operator.clone() };
    there.anonymous().run(&["backup", "verify", "--name", name, &target()]).await;
    there.anonymous().run(&["backup", "restore", "--name", name, &target()]).await;
    eventually("the users", || async { (cluster.rest(0).get("/id").await.status == 401).then_some(()) }).await;
    (cluster, there)
}

/// Makes a backup of the pinset, and returns its folder.
pub async fn create(operator: &Operator) -> String {
    operator.json(&["backup", "create"]).await["path"].as_str().unwrap().to_owned()
}

/// The pins in a backup of the pinset.
pub async fn export(cluster: &TestCluster, folder: &str) -> String {
    let mut export = Command::new(TestCluster::ctl().with_file_name("consensus-svc"));
    export.arg("--config").arg(&cluster.peer(0).folder).args(["state", "export", "--from", folder]);
    let exported = export.output().await.unwrap();
    assert!(exported.status.success(), "{exported:?}");
    String::from_utf8(exported.stdout).unwrap()
}
