//! Uploads without a pin, where they meet other features.

use ::ctl::local::cluster::Ipfs;
use ipfs_unixfs::codec::RAW;
use pinfold_common::config::Overrides;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::consensus::space_client::SpaceClient;
use pinfold_proto::consensus::{CancelCall, ReserveBlocksCall};
use pinfold_test_http::{Part, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::clock::{self, ShiftableClocks};
use pinfold_tests::cluster::{TIMEOUT, TestCluster, internal_channel};
use pinfold_tests::content;
use pinfold_tests::raw::OpenUpload;
use pinfold_tests::stored::{self, Damage};
use serde_json::{Value, json};

use super::as_kubo::{Rpc, add_tenants, start, start_peers, with_tenants};
use crate::bad_inputs::cars;
use crate::users::{ANN, BOB, EVE, as_ann, ctl};

const MB: usize = 1_000_000;
const AS_BOB: &str = "--basic-auth=bob:bob-password";

fn one_copy() -> Overrides {
    vec![("cluster.replication_factor_min", json!(1)), ("cluster.replication_factor_max", json!(1))]
}

async fn records(cluster: &TestCluster) -> Vec<Value> {
    let listed = as_ann(cluster, 0, &["--enc=json", "uploads", "ls"], "").await;
    serde_json::Deserializer::from_str(&listed).into_iter().map(Result::unwrap).collect()
}

async fn is_served(cluster: &TestCluster, cid: &str) -> bool {
    let reply = Request::line(&format!("GET /ipfs/{cid}")).send(&cluster.port(0, "ipfs.gateway")).await;
    reply.is_ok_and(|reply| reply.status == 200)
}

async fn wait_for_finding(cluster: &TestCluster, code: &str) {
    let code = format!("\"{code}\"");
    eventually("the finding", || async { cluster.run_ctl(0, &["--enc=json", "health"]).await.1.contains(&code) }).await;
}

/// Uploads a folder with one file, and returns the CIDs of the file and the folder.
async fn add_folder(rpc: &Rpc<'_>, seed: u64) -> [String; 2] {
    let data = content::bytes(seed, 100_000);
    let parts = [Part::file("f", &data)];
    let text = rpc.send("add?pin=false&wrap-with-directory=true", &parts).await.text();
    let hash = |line| serde_json::from_str::<Value>(line).unwrap()["Hash"].as_str().unwrap().to_owned();
    text.lines().map(hash).collect::<Vec<_>>().try_into().unwrap()
}

async fn restart(cluster: &TestCluster, at: usize, meanwhile: impl FnOnce()) {
    cluster.peer(at).kill().await;
    meanwhile();
    cluster.peer(at).resume().await;
    cluster.peer(at).wait_ready(TIMEOUT, |_| {}).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_peer_refuses_uploads_and_keeps_its_content_until_a_collection() {
    let limits = vec![("ipfs.embedded.storage_max_bytes", json!(10 * MB)), ("ipfs.embedded.retention", json!("1s"))];
    let cluster = start(limits).await;
    let rpc = Rpc(&cluster, ANN);
    let kept = rpc.add("pin=false", 1, 8 * MB).await.unwrap();
    let pinned = rpc.add("", 2, MB / 2).await.unwrap();
    restart(&cluster, 0, || ()).await;
    wait_for_finding(&cluster, "unpinned").await;

    for options in ["pin=false", "pin=true"] {
        let error = rpc.add(options, 3, 4 * MB).await.unwrap_err();
        assert!(error.contains("ctl uploads"), "{error}");
    }
    assert!(rpc.has(&kept).await);

    rpc.ok("repo/gc").await;
    assert!(!rpc.has(&kept).await && rpc.has(&pinned).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_displaces_the_oldest_upload_only_if_its_minimum_needs_that() {
    let limit = vec![("ipfs.embedded.storage_max_bytes", json!(20 * MB))];
    let cluster = start_peers(2, [limit, one_copy()].concat()).await;
    let rpc = Rpc(&cluster, ANN);
    let on_first = format!("pin=false&user-allocations={}", cluster.peer(0).peer_id);
    rpc.add(&format!("user-allocations={}", cluster.peer(0).peer_id), 4, MB / 2).await.unwrap();
    let pinned = content::bytes(4, MB / 2);
    let parts = [Part::file("f", &pinned)];
    rpc.send(&format!("add?wrap-with-directory=true&{on_first}"), &parts).await;
    let frees_too_little = records(&cluster).await.remove(0);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content::bytes(3, 7 * MB)).unwrap();
    let added = ctl(&cluster, 1, &["add", "--wait", "--local", "-Q", file.path().to_str().unwrap()], "").await;
    let cid = added.trim();
    // The pin follows so soon that the peer has not heard of the records of these uploads yet.
    let old = rpc.add(&on_first, 1, 8 * MB).await.unwrap();
    let new = rpc.add(&on_first, 2, 8 * MB).await.unwrap();
    assert!(records(&cluster).await.iter().all(|record| record["peers"][0] == cluster.peer(0).peer_id.to_string()));
    assert!(rpc.has(&old).await && rpc.has(&new).await);

    let (code, _, notes) = cluster.run_ctl(0, &["pin", "add", "--wait", "--replication=2", cid]).await;

    assert!(code == 0 && !notes.contains("full"), "{notes}");
    wait_for_finding(&cluster, "unpinned-displaced").await;
    assert!(!rpc.has(&old).await && rpc.has(&new).await);
    assert!(records(&cluster).await.contains(&frees_too_little));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_upload_is_served_after_a_rebuild_of_the_index_and_damage_is_a_finding() {
    let cluster = start(Vec::new()).await;
    let data = stored::file(&[1, 2]);
    let parts = [Part::file("f", &data)];
    let added = Rpc(&cluster, ANN).send(&format!("add?pin=false&{}", stored::AS_PIECES), &parts).await.json();
    let mark = cluster.peer(0).folder.join("ipfs/store.db.is-damaged");
    restart(&cluster, 0, || std::fs::write(mark, "").unwrap()).await;
    eventually("the content", || is_served(&cluster, added["Hash"].as_str().unwrap())).await;

    // The running node may still have the block in memory for its first hashing, and would repair the damage from there.
    restart(&cluster, 0, || assert!(stored::damage(cluster.peer(0), 2, Damage::FlipBit))).await;
    cluster.run_ctl(0, &["ipfs", "scrub", "--wait"]).await;
    wait_for_finding(&cluster, "unpinned-lost").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_spares_the_blocks_of_a_pin_whose_holder_has_not_fetched_them() {
    let cluster = start_peers(3, one_copy()).await;
    let rpc = Rpc(&cluster, ANN);
    let [file, folder] = add_folder(&rpc, 1).await;
    let keeper = cluster.index_of(&records(&cluster).await[0]["peers"][0].as_str().unwrap().parse().unwrap());
    let holder = cluster.peer((keeper + 1) % 3);
    let connector = holder.service(ServiceKind::Connector).unwrap();
    connector.kill().await;
    let allocation = format!("--allocations={}", holder.peer_id);
    ctl(&cluster, keeper, &["pin", "add", "--no-status", &allocation, &file], "").await;

    ctl(&cluster, keeper, &["ipfs", "gc", "--local"], "").await;

    connector.resume().await;
    crate::pinning::settled(&cluster, 0, &file, 1).await;
    assert!(!rpc.has(&folder).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_goes_to_the_peer_that_has_its_upload_and_ends_the_record() {
    let cluster = start_peers(2, one_copy()).await;
    let cid = Rpc(&cluster, ANN).add("pin=false", 1, 4 * MB).await.unwrap();
    let keepers = records(&cluster).await[0]["peers"].clone();

    let pin = cluster.rest(1).post(&format!("/pins/{cid}")).await.json();

    assert_eq!(pin["allocations"], keepers);
    eventually("the end of the record", || async { records(&cluster).await.is_empty() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_ends_no_upload_that_came_after_it() {
    let cluster = start(Vec::new()).await;
    let rpc = Rpc(&cluster, ANN);
    let [_, folder] = add_folder(&rpc, 1).await;
    let [_, later_folder] = add_folder(&rpc, 2).await;
    cluster.rest(0).post(&format!("/pins/{folder}")).await;
    let file = rpc.add("pin=false", 1, 100_000).await.unwrap();
    cluster.rest(0).post(&format!("/pins/{later_folder}")).await;

    eventually("the end of the folders' records", || async { records(&cluster).await.len() <= 1 }).await;

    ctl(&cluster, 0, &["pin", "rm", "--wait", &folder], "").await;
    assert_eq!(records(&cluster).await.iter().map(|record| &record["roots"][0]).collect::<Vec<_>>(), [&file]);
    assert!(is_served(&cluster, &file).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_pin_ends_no_later_upload_when_it_is_renamed_or_uploaded_again() {
    let cluster = start(Vec::new()).await;
    let rpc = Rpc(&cluster, ANN);
    let [_, folder] = add_folder(&rpc, 1).await;
    cluster.rest(0).post(&format!("/pins/{folder}")).await;
    eventually("the end of the record", || async { records(&cluster).await.is_empty() }).await;
    let file = rpc.add("pin=false", 1, 100_000).await.unwrap();

    cluster.rest(0).post(&format!("/pins/{folder}?name=other")).await;
    add_folder(&rpc, 1).await;

    eventually("the end of the folder's record", || async { records(&cluster).await.len() <= 1 }).await;
    assert_eq!(records(&cluster).await.iter().map(|record| &record["roots"][0]).collect::<Vec<_>>(), [&file]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_of_one_root_is_not_paid_by_the_other_roots_of_its_upload() {
    let cluster = with_tenants().await;
    let bob = Rpc(&cluster, BOB);
    let data = [1, 2, 3].map(|seed| content::bytes(seed, 3 * MB / 2));
    let car = cars::car_with_roots(&data.each_ref().map(|data| (RAW, &data[..])), 3);
    assert_eq!(bob.send("dag/import?pin-roots=false", &[Part::file("f", &car)]).await.status, 200);

    let pinned = bob.call(&format!("pin/add?arg={}", cars::cid(RAW, &data[0]))).await;

    assert!(pinned.text().contains("quota"), "{}", pinned.text());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_says_that_it_could_not_ask_the_peer_with_the_content() {
    let cluster = start_peers(2, one_copy()).await;
    let [_, folder] = add_folder(&Rpc(&cluster, ANN), 1).await;
    let keeper = cluster.index_of(&records(&cluster).await[0]["peers"][0].as_str().unwrap().parse().unwrap());
    cluster.peer(keeper).service(ServiceKind::Connector).unwrap().kill().await;

    let (_, _, notes) = cluster.run_ctl(1 - keeper, &["pin", "rm", "--purge", &folder]).await;

    assert!(notes.contains("may still have the content"), "{notes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_of_an_own_upload_does_not_hide_the_removed_pin_of_another_user() {
    let cluster = with_tenants().await;
    let cid = Rpc(&cluster, EVE).add("", 1, 1000).await.unwrap();
    Rpc(&cluster, EVE).ok(&format!("pin/rm?arg={cid}")).await;
    Rpc(&cluster, BOB).add("pin=false", 1, 1000).await.unwrap();
    ctl(&cluster, 0, &[AS_BOB, "pin", "rm", "--purge", &cid], "").await;

    as_ann(&cluster, 0, &["pin", "restore", &cid], "").await;

    assert!(Rpc(&cluster, EVE).ok("pin/ls").await.text().contains(&cid));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_is_not_kept_ends_after_an_hour() {
    let clocks = ShiftableClocks::compile();
    let ipfs = Ipfs::Embedded { gateways: Vec::new() };
    let cluster = TestCluster::start_programs(1, ipfs, Vec::new(), clocks.programs()).await;
    let add = async |text: &str| {
        let upload = Request::line("POST /add?no-pin=true").multipart(&[Part::file("f", text.as_bytes())]);
        upload.send(&cluster.peer(0).api).await.unwrap().json()["cid"].clone()
    };
    add("older").await;
    clock::shift(cluster.peer(0), 1800);
    let newer = add("newer").await;

    clock::shift(cluster.peer(0), 3700);

    eventually("the expiry", || async { records(&cluster).await.len() < 2 }).await;
    assert_eq!(records(&cluster).await[0]["roots"], json!([newer]));
}

#[tokio::test(flavor = "multi_thread")]
async fn health_tells_of_the_uploads_that_have_left_with_a_removed_peer() {
    let cluster = start_peers(2, one_copy()).await;
    let leaving = cluster.peer(1).peer_id.to_string();
    Rpc(&cluster, ANN).add(&format!("pin=false&user-allocations={leaving}"), 1, MB).await.unwrap();

    let (code, _, notes) = cluster.run_ctl(0, &["peers", "rm", &leaving]).await;

    assert!(code == 0 && notes.contains("the only copy of 1 upload"), "{notes}");
    wait_for_finding(&cluster, "unpinned-departed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_peer_does_not_let_a_tenant_find_out_what_a_foreign_folder_has() {
    let cluster = add_tenants(start_peers(2, one_copy()).await).await;
    let [file, folder] = add_folder(&Rpc(&cluster, EVE), 1).await;
    let keeper = records(&cluster).await[0]["peers"][0].as_str().unwrap().to_owned();
    Rpc(&cluster, BOB).add(&format!("pin=false&user-allocations={keeper}"), 1, 100_000).await.unwrap();
    let other = 1 - cluster.index_of(&keeper.parse().unwrap());
    cluster.peer(other).service(ServiceKind::Connector).unwrap().kill().await;

    assert_ne!(cluster.run_ctl(0, &[AS_BOB, "pin", "rm", "--purge", &folder]).await.0, 0);

    assert_eq!(records(&cluster).await.len(), 2);
    ctl(&cluster, 0, &[AS_BOB, "pin", "rm", "--purge", &file], "").await;
    assert_eq!(records(&cluster).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_says_which_uploads_it_has_spared() {
    let cluster = start_peers(2, one_copy()).await;
    let rpc = Rpc(&cluster, ANN);
    let kept = rpc.add(&format!("pin=false&user-allocations={}", cluster.peer(0).peer_id), 1, 1000).await.unwrap();
    cluster.rest(0).post(&format!("/pins/{}", content::absent_cid(1))).await;
    cluster.peer(1).service(ServiceKind::Connector).unwrap().kill().await;

    let (code, _, notes) = cluster.run_ctl(0, &["ipfs", "gc", "--local"]).await;

    assert!(code == 0 && notes.contains("1 upload without a pin, because unfinished pins"), "{notes}");
    assert!(rpc.has(&kept).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_of_the_previous_release_that_was_cancelled_gets_no_record() {
    let cluster = with_tenants().await;
    let mut list = String::new();
    for (seed, user, login) in [(1, "bob", BOB), (2, "eve", EVE)] {
        let cid = Rpc(&cluster, login).add("", seed, 1000).await.unwrap();
        ctl(&cluster, 0, &[&format!("--basic-auth={user}:{user}-password"), "pin", "rm", "--wait", &cid], "").await;
        list += &format!("{}\n", json!({"user": user, "is_charged": true, "bytes": 1000, "tops": [cid]}));
    }
    let peer = cluster.peer(0);
    let connector = peer.service(ServiceKind::Connector).unwrap();
    connector.kill().await;
    std::fs::write(peer.folder.join("ipfs/unpinned.jsonl"), list).unwrap();
    std::fs::write(peer.folder.join("ipfs/store.db.is-damaged"), "").unwrap();
    // The leader soon deletes such a reservation, unless it is cancelled.
    eventually("a cancelled reservation", || async {
        let mut space = SpaceClient::new(internal_channel(peer, ServiceKind::Consensus));
        let user = "bob".to_owned();
        let blocks = ReserveBlocksCall { user, peer_id: peer.peer_id.to_bytes(), bytes: 1000, ..Default::default() };
        space.reserve_blocks(blocks).await.unwrap();
        let cancel = CancelCall { owner: Some("bob".to_owned()), ..Default::default() };
        !space.cancel(cancel).await.unwrap().into_inner().reservations.is_empty()
    })
    .await;

    connector.resume().await;

    eventually("the takeover", || async { !records(&cluster).await.is_empty() }).await;
    assert_eq!(records(&cluster).await.iter().map(|record| &record["owner"]).collect::<Vec<_>>(), ["eve"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_prefers_the_peer_of_its_upload_to_the_holders_of_a_direct_pin() {
    let cluster = add_tenants(start_peers(2, one_copy()).await).await;
    let bob = Rpc(&cluster, BOB);
    for keeper in [0, 1] {
        let peer = cluster.peer(keeper).peer_id.to_string();
        let cid = bob.add(&format!("pin=false&user-allocations={peer}"), keeper as u64, MB).await.unwrap();
        Rpc(&cluster, EVE).ok(&format!("pin/add?arg={cid}&recursive=false&replication=2")).await;

        bob.ok(&format!("pin/add?arg={cid}")).await;

        let pin = Request::line(&format!("GET /allocations/{cid}?consistent=true")).header("Authorization", ANN);
        assert_eq!(pin.send(&cluster.peer(0).api).await.unwrap().json()["allocations"], json!([peer]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_upload_costs_nothing_and_pins_count_with_uploads() {
    let cluster = with_tenants().await;
    let bob = Rpc(&cluster, BOB);
    let large = bob.add("pin=false", 1, 4 * MB).await.unwrap();
    assert_eq!(bob.add("pin=false", 1, 4 * MB).await.unwrap(), large);
    assert_eq!(records(&cluster).await.len(), 1);

    assert!(bob.add("", 2, 2 * MB).await.unwrap_err().contains("quota"));
    as_ann(&cluster, 0, &["user", "set", "--quota=1MB", "bob"], "").await;
    assert!(bob.add("pin=false", 3, MB).await.unwrap_err().contains("quota"));
    assert!(is_served(&cluster, &large).await);

    Rpc(&cluster, ANN).ok("repo/gc").await;
    restart(&cluster, 0, || ()).await;
    eventually("the end of the charge", || async { records(&cluster).await.is_empty() }).await;
    bob.add("pin=false", 3, MB / 2).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_waits_for_its_content_lets_no_upload_pass_the_quota() {
    let cluster = with_tenants().await;
    let bob = Rpc(&cluster, BOB);
    let cid = bob.add("only-hash=true", 1, 7 * MB).await.unwrap();
    ctl(&cluster, 0, &[AS_BOB, "pin", "add", "--no-status", &cid], "").await;

    assert!(bob.add("pin=false", 1, 7 * MB).await.unwrap_err().contains("quota"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_ends_a_record_that_has_become_a_kept_one_on_another_peer() {
    let cluster = start_peers(2, one_copy()).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content::bytes(1, 1000)).unwrap();
    ctl(&cluster, 0, &["add", "--no-pin", "--replication=2", file.path().to_str().unwrap()], "").await;
    let rpc = Rpc(&cluster, ANN);
    rpc.add("pin=false", 1, 1000).await.unwrap();

    rpc.ok("repo/gc").await;

    eventually("the end of the record", || async { records(&cluster).await.is_empty() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_without_a_leader_says_that_it_has_spared_uploads() {
    let settings = vec![("consensus.raft.wait_for_leader_timeout", json!("1s"))];
    let cluster = start_peers(2, settings).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content::bytes(1, 1000)).unwrap();
    ctl(&cluster, 0, &["add", "--no-pin", "--replication=2", file.path().to_str().unwrap()], "").await;
    let notes_of_collection = async || cluster.run_ctl(0, &["ipfs", "gc", "--local"]).await.2;
    assert!(!notes_of_collection().await.contains("spared"));

    cluster.peer(1).kill().await;

    let notes = notes_of_collection().await;
    assert!(notes.contains("the leader could not be asked"), "{notes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployment_that_fits_deletes_nothing() {
    let cluster = with_tenants().await;
    let kept = Rpc(&cluster, BOB).add("pin=false", 1, MB).await.unwrap();
    let site = tempfile::tempdir().unwrap();
    for version in [2, 3] {
        std::fs::write(site.path().join("index.html"), content::bytes(version, 3 * MB)).unwrap();
        ctl(&cluster, 0, &[AS_BOB, "publish", "--keep=1", "blog", site.path().to_str().unwrap()], "").await;
    }
    assert_eq!(records(&cluster).await[0]["roots"], json!([kept]));
    assert!(is_served(&cluster, &kept).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_uploads_and_those_of_a_removed_user_are_not_served() {
    let cluster = start(Vec::new()).await;
    ctl(&cluster, 0, &["user", "add", "ann"], "ann-password").await;
    as_ann(&cluster, 0, &["user", "add", "--role=tenant", "bob"], "bob-password").await;
    let bob = Rpc(&cluster, BOB);
    let cancelled = bob.add("pin=false", 1, MB).await.unwrap();
    let id = records(&cluster).await[0]["id"].as_str().unwrap().to_owned();
    let other = bob.add("pin=false", 2, MB).await.unwrap();

    ctl(&cluster, 0, &[AS_BOB, "uploads", "rm", &id], "").await;
    eventually("the cancellation", || async { !is_served(&cluster, &cancelled).await }).await;
    assert!(is_served(&cluster, &other).await);

    as_ann(&cluster, 0, &["user", "rm", "bob"], "").await;
    eventually("the removal", || async { !is_served(&cluster, &other).await }).await;
    assert_eq!(records(&cluster).await, [] as [Value; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_without_a_copy_stops_serving_a_cancelled_upload() {
    let cluster = start_peers(2, one_copy()).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "withdrawn").unwrap();
    let added = ctl(&cluster, 1, &["add", "--no-pin", "--local", "-Q", file.path().to_str().unwrap()], "").await;
    assert!(is_served(&cluster, added.trim()).await);

    ctl(&cluster, 1, &["uploads", "rm", records(&cluster).await[0]["id"].as_str().unwrap()], "").await;

    eventually("the cancellation", || async { !is_served(&cluster, added.trim()).await }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_says_what_keeps_the_content_and_reaches_an_upload() {
    let cluster = with_tenants().await;
    let file = Rpc(&cluster, BOB).add("", 1, 100_000).await.unwrap();
    let [_, folder] = add_folder(&Rpc(&cluster, EVE), 1).await;
    let purge = async |cid| cluster.run_ctl(0, &["--basic-auth=ann:ann-password", "pin", "rm", "--purge", cid]).await;

    let (code, _, notes) = purge(&file).await;
    assert!(code == 0 && notes.contains("readable"), "{notes}");
    assert!(is_served(&cluster, &file).await);
    assert!(purge(&file).await.2.contains("ctl uploads rm"), "also without a pin");
    Rpc(&cluster, BOB).add("pin=false", 1, 100_000).await.unwrap();
    assert_ne!(cluster.run_ctl(0, &[AS_BOB, "pin", "rm", "--purge", &folder]).await.0, 0, "it is not his folder");

    let (code, _, notes) = purge(&folder).await;
    assert!(code == 0 && !notes.contains("readable"), "{notes}");
    eventually("the purge", || async { !is_served(&cluster, &file).await }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_that_ends_without_a_leader_gets_its_record_later() {
    let cluster = start_peers(2, one_copy()).await;
    let line = format!("POST /add?no-pin=true&local=true&stream-channels=false&{}", stored::AS_PIECES);
    let upload = OpenUpload::begin(&cluster.peer(0).api, &line, &stored::file(&Vec::from_iter(1..100))).await;
    eventually("the first block", || async { stored::has_all(cluster.peer(0), &[1]) }).await;
    cluster.peer(1).kill().await;
    let cid = upload.finish().await[0]["cid"].clone();

    cluster.peer(1).resume().await;
    cluster.peer(1).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    let cluster = add_tenants(cluster).await;

    eventually("the record", || async { records(&cluster).await.iter().any(|one| one["roots"] == json!([cid])) }).await;
}
