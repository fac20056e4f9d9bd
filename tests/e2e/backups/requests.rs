//! Restores and imports give each user back what that user has asked for.

use pinfold_test_http::Request;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::programs;
use pinfold_tests::content::identity_cid;

use super::*;
use crate::names::{publish, state};
use crate::users::{EVE, as_ann};

const AS_ANN: &str = "--basic-auth=ann:ann-password";
const ONE_COPY: [(&str, u8); 2] = [("cluster.replication_factor_min", 1), ("cluster.replication_factor_max", 1)];

async fn start(peers: u16) -> TestCluster {
    TestCluster::start_with(peers, EMBEDDED, ONE_COPY.map(|(key, copies)| (key, json!(copies))).to_vec()).await
}

async fn send(address: &str, user: &str, request: Request) -> Value {
    eventually("the users", || async {
        let reply = request.clone().header("Authorization", user).send(address).await.unwrap();
        (reply.status != 401).then(|| serde_json::from_slice(&reply.body).unwrap_or_default())
    })
    .await
}

/// Eve's requests to the Pinning Service API, as their IDs and names.
async fn objects(cluster: &TestCluster) -> Vec<Value> {
    let request = Request::line("GET /pins?status=queued,pinning,pinned,failed");
    let listed = send(&cluster.port(0, "api.pinsvcapi"), EVE, request).await;
    listed["results"].as_array().unwrap().iter().map(|one| json!([one["requestid"], one["pin"]["name"]])).collect()
}

/// The copies of a pin when Bob has left it.
async fn copies_without_bob(cluster: &TestCluster, cid: &str) -> Value {
    send(&cluster.peer(0).api, BOB, Request::line(&format!("DELETE /pins/{cid}"))).await;
    let request = Request::line(&format!("GET /allocations/{cid}?consistent=true"));
    send(&cluster.peer(0).api, EVE, request).await["replication_factor_max"].clone()
}

/// A cluster in which Eve has three objects with one copy each. Bob wants two copies of the second. Returns their CIDs.
async fn cluster_with_objects() -> (TestCluster, [String; 3]) {
    let cluster = start(2).await;
    users::ctl(&cluster, 0, &["user", "add", "ann"], "ann-password").await;
    eventually("the first user", || async { (cluster.rest(0).get("/id").await.status == 401).then_some(()) }).await;
    for user in ["bob", "eve"] {
        as_ann(&cluster, 0, &["user", "add", "--role=tenant", user], &format!("{user}-password")).await;
    }
    let cids = ["first", "second", "third"].map(|text| identity_cid(text).to_string());
    let line = format!("POST /pins/{}?replication-min=2&replication-max=2", cids[1]);
    send(&cluster.peer(0).api, BOB, Request::line(&line)).await;
    for cid in &cids {
        let request =
            Request::line("POST /pins").body("application/json", json!({"cid": cid, "name": cid}).to_string());
        send(&cluster.port(0, "api.pinsvcapi"), EVE, request).await;
    }
    (cluster, cids)
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_keep_their_ids_and_copies_in_a_restore_on_too_few_machines() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let (cluster, cids) = cluster_with_objects().await;
    let before = objects(&cluster).await;
    assert_eq!(before.len(), 3);
    target.run(&cluster, "push", &[AS_ANN]).await;
    drop(cluster);

    let cluster = start(1).await;
    target.run(&cluster, "restore", &[]).await;
    eventually("the users", || async { (cluster.rest(0).get("/id").await.status == 401).then_some(()) }).await;
    assert_eq!(objects(&cluster).await, before);
    assert_eq!(copies_without_bob(&cluster, &cids[1]).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_object_comes_back_once_with_its_chosen_pin() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let (cluster, cids) = cluster_with_objects().await;
    target.run(&cluster, "push", &[AS_ANN]).await;
    let oldest = objects(&cluster).await.pop().unwrap();
    let removal = Request::line(&format!("DELETE /pins/{}", oldest[0].as_str().unwrap()));
    send(&cluster.port(0, "api.pinsvcapi"), EVE, removal).await;

    target.run(&cluster, "restore", &[AS_ANN, &cids[0]]).await;
    let restored = objects(&cluster).await;
    assert_eq!((restored.len(), &restored[0][1]), (3, &oldest[1]));
    target.run(&cluster, "restore", &[AS_ANN]).await;
    assert_eq!(objects(&cluster).await, restored);
}

#[tokio::test(flavor = "multi_thread")]
async fn identical_objects_all_come_back_once_under_new_ids() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let (cluster, cids) = cluster_with_objects().await;
    let service = cluster.port(0, "api.pinsvcapi");
    let twin =
        Request::line("POST /pins").body("application/json", json!({"cid": cids[0], "name": "twin"}).to_string());
    let mut twins = Vec::new();
    for _ in 0..3 {
        twins.push(send(&service, EVE, twin.clone()).await["requestid"].as_str().unwrap().to_owned());
    }
    target.run(&cluster, "push", &[AS_ANN]).await;
    for id in twins {
        send(&service, EVE, Request::line(&format!("DELETE /pins/{id}"))).await;
    }
    send(&service, BOB, twin).await;

    for _ in 0..2 {
        target.run(&cluster, "restore", &[AS_ANN]).await;
        assert_eq!(objects(&cluster).await.len(), 6);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copies_of_an_import_apply_to_all_requests() {
    let (cluster, cids) = cluster_with_objects().await;
    let (peer, file) = (cluster.peer(0), cluster.peer(0).folder.join("pinset.jsonl"));
    as_ann(&cluster, 0, &["state", "export", "--consistent", "-f", file.to_str().unwrap()], "").await;
    cluster.cluster.stop().await;

    let mut import = Command::new(programs().path("consensus-svc").unwrap());
    import.arg("--config").arg(&peer.folder).args(["state", "import", "--force", "--replication=1"]).arg(&file);
    assert!(import.output().await.unwrap().status.success());
    peer.resume().await;
    peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
    let pin = send(&peer.api, BOB, Request::line(&format!("GET /allocations/{}", cids[1]))).await;
    assert_eq!(pin["replication_factor_max"], 1, "{pin}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_that_was_about_to_be_unpinned_does_not_stay_after_a_restore() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let cluster = start(1).await;
    let old = publish(&cluster, 0, "first", &["--keep=1"]).await;
    let current = publish(&cluster, 0, "second", &[]).await;
    target.run(&cluster, "push", &[]).await;
    drop(cluster);

    let cluster = start(1).await;
    target.run(&cluster, "restore", &[]).await;
    assert_eq!(state(&cluster, 0, "blog").await["cid"], current);
    let is_unpinned = || async { (!cluster.rest(0).allocations().await.contains_key(&old)).then_some(()) };
    eventually("the end of the old version", is_unpinned).await;
    assert!(cluster.rest(0).allocations().await.contains_key(&current));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_the_previous_version_if_the_current_one_is_damaged() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let cluster = start(1).await;
    let old = publish(&cluster, 0, "the first edition", &["--keep=1"]).await;
    publish(&cluster, 0, "the second edition", &[]).await;
    target.run(&cluster, "push", &[]).await;
    drop(cluster);

    let text = b"about the second edition";
    for pack in target.packs() {
        let mut bytes = std::fs::read(&pack).unwrap();
        if let Some(at) = bytes.windows(text.len()).position(|window| window == text) {
            bytes[at] ^= 1;
            std::fs::write(pack, bytes).unwrap();
        }
    }

    let cluster = start(1).await;
    let errors = target.try_run(&cluster, "restore", &[]).await.unwrap_err();
    assert!(errors.contains("1 block damaged") && errors.contains(&format!("`ctl publish blog {old}`")), "{errors}");

    // Removing a name unpins all that it knows, including the versions that it was about to unpin.
    cluster.ctl_prints(0, &["name", "rm", "--force", "blog"]).await;
    let is_alone = || async { cluster.rest(0).allocations().await.keys().eq([&old]).then_some(()) };
    eventually("the old version as the only pin", is_alone).await;
    assert_eq!(cluster.ctl_json(0, &["publish", "blog", &old]).await["cid"], old);
    assert_eq!(cat(&cluster, 0, &format!("{old}/index.html")).await, b"the first edition");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_names_the_versions_that_an_existing_name_has_given_up() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let cluster = start(1).await;
    let old = publish(&cluster, 0, "first", &[]).await;
    let current = publish(&cluster, 0, "second", &[]).await;
    target.run(&cluster, "push", &[]).await;
    drop(cluster);

    let cluster = start(1).await;
    assert_eq!(publish(&cluster, 0, "second", &[]).await, current);
    let (code, _, notes) = cluster.run_ctl(0, &["backup", "restore", &target.0]).await;
    assert!(code == 0 && notes.contains(&format!("`ctl publish blog {old}`")) && !notes.contains(&current), "{notes}");
    assert_eq!(state(&cluster, 0, "blog").await["cid"], current);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_restore_lists_the_versions_that_no_name_holds_again() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let cluster = start(1).await;
    let old = publish(&cluster, 0, "first", &[]).await;
    target.run(&cluster, "push", &[]).await;
    drop(cluster);

    let cluster = start(1).await;
    publish(&cluster, 0, "second", &[]).await;
    for _ in 0..2 {
        let (code, _, notes) = cluster.run_ctl(0, &["backup", "restore", &target.0]).await;
        assert!(code == 0 && notes.contains(&format!("`ctl publish blog {old}`")), "{notes}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_warns_of_a_version_that_its_name_is_about_to_unpin() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let cluster = start(1).await;
    let old = publish(&cluster, 0, "the first edition", &["--keep", "1"]).await;
    target.run(&cluster, "push", &[]).await;

    for (mistake, chosen) in [("second", &[][..]), ("third", &[old.as_str()][..])] {
        publish(&cluster, 0, mistake, &[]).await;
        let (code, _, notes) = cluster.run_ctl(0, &[&["backup", "restore", &target.0], chosen].concat()).await;
        assert!(code == 0 && notes.contains(&format!("`ctl publish blog {old}`")), "{notes}");
        assert_eq!(cluster.ctl_json(0, &["publish", "blog", &old]).await["cid"], old);
    }
    assert_eq!(cat(&cluster, 0, &format!("{old}/index.html")).await, b"the first edition");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_reports_neither_the_size_nor_the_version_of_a_refused_pin() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let site = tempfile::tempdir().unwrap();
    std::fs::write(site.path().join("large"), pinfold_tests::content::bytes(1, 3_000_000)).unwrap();
    let cluster = start(1).await;
    cluster.ctl_json(0, &["publish", "blog", site.path().to_str().unwrap()]).await;
    target.run(&cluster, "push", &[]).await;
    drop(cluster);

    let cluster =
        TestCluster::start_with(1, EMBEDDED, vec![("ipfs.embedded.storage_max_bytes", json!(1_000_000))]).await;
    publish(&cluster, 0, "second", &[]).await;
    let (code, out, notes) = cluster.run_ctl(0, &["backup", "restore", &target.0]).await;
    assert!(code == 1 && notes.contains("cannot restore") && !notes.contains("ctl publish"), "{notes}");
    assert!(out.contains("restored 0 pins with 0 B"), "{out}");
}
