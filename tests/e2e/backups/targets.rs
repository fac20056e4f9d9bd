//! Tests that a failed backup is noticed, and that a target which has vanished is not created again.

use pinfold_test_support::wait::eventually;

use super::*;
use crate::doctor::reports;

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_has_had_backups_and_is_empty_is_a_failure_until_its_disk_is_declared_new() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let cluster = TestCluster::start_with(1, EMBEDDED, vec![("backup.target", json!(target.0))]).await;
    upload(&cluster, "", "file", b"on a schedule").await;
    let backups = || async {
        serde_json::from_str::<Value>(&cluster.run_ctl(0, &["--enc", "json", "health"]).await.1).unwrap()["backups"]
            .take()
    };
    let start = || cluster.run_ctl(0, &["workers", "start", "content-backups"]);
    let is_idle = || async {
        cluster
            .run_ctl(0, &["workers"])
            .await
            .1
            .lines()
            .all(|line| !line.contains("content-backups") || !line.contains("running"))
    };
    start().await;
    eventually("a good backup", || async {
        (backups().await["last_good"].is_string() && is_idle().await).then_some(())
    })
    .await;
    assert!(cluster.rest(0).get("/ui/").await.text().contains("Last good backup with content"));

    std::fs::rename(&target.0, folder.path().join("away")).unwrap();
    start().await;
    let failure = eventually("the failure", || async { backups().await["failures"].get(0).cloned() }).await;
    let command = format!("ctl new-disk {}", target.0);
    assert!(failure["error"].as_str().unwrap().contains(&command), "{failure}");
    reports(&cluster.peer(0).folder, "content-backup", "is now empty").await;
    eventually("a remark on the web page", || async {
        cluster.rest(0).get("/ui/").await.text().contains("The scheduled backup of peer0 has failed").then_some(())
    })
    .await;
    assert!(target.try_run(&cluster, "push", &[]).await.unwrap_err().contains(&command));
    let other_spelling = Target(folder.path().join("away/../target").to_str().unwrap().to_owned(), Vec::new());
    assert!(other_spelling.try_run(&cluster, "push", &[]).await.unwrap_err().contains(&command));
    assert!(!Path::new(&target.0).exists());

    assert_eq!(cluster.ctl_json(0, &["new-disk", &target.0]).await["backup_target"], true);
    eventually("the next backup", || async { (backups().await["failures"] == json!([])).then_some(()) }).await;
    assert_eq!(target.run(&cluster, "verify", &[]).await["complete"], true);
}
