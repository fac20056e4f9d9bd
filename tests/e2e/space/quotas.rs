//! Tests quotas through the APIs by which users store content.

use pinfold_common::formats::json::AddedJson;
use pinfold_test_http::{Part, Reply, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content::{self, identity_cid};
use serde_json::{Value, json};

use crate::users::{ANN, BOB, EVE, as_ann, start};

const MB: usize = 1_000_000;

async fn send(cluster: &TestCluster, user: &str, line: &str) -> Reply {
    Request::line(line).header("Authorization", user).send(&cluster.peer(0).api).await.unwrap()
}

/// Returns the CID, or the error.
async fn add(cluster: &TestCluster, user: &str, query: &str, seed: u64, bytes: usize) -> Result<String, String> {
    let request = Request::line(&format!("POST /add?{query}")).header("Authorization", user);
    let data = content::bytes(seed, bytes);
    let reply = request.multipart(&[Part::file("file", &data)]).send(&cluster.peer(0).api).await.unwrap();
    match (reply.status, reply.trailer("X-Stream-Error").concat()) {
        (200, error) if error.is_empty() => Ok(reply.lines::<AddedJson>().pop().unwrap().cid.unwrap()),
        (_, error) => Err(error + &reply.text()),
    }
}

fn copies(count: i32) -> String {
    format!("replication-min={count}&replication-max={count}")
}

/// Waits until the user is charged with this number of whole megabytes.
async fn wait_for_charge(cluster: &TestCluster, user: &str, megabytes: u64) {
    let is_charged = |row: &Value| row["name"] == user && row["charged"].as_u64().unwrap() / MB as u64 == megabytes;
    eventually(&format!("{megabytes} MB for {user}"), || async {
        send(cluster, ANN, "GET /usage").await.json()["users"].as_array()?.iter().any(is_charged).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_and_pins_stop_at_the_quota_and_nothing_is_deleted() {
    let cluster = start(2).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "10MB", "--max-pins", "3"], "").await;
    let first = add(&cluster, BOB, &copies(-1), 1, 3 * MB).await.unwrap();
    wait_for_charge(&cluster, "bob", 6).await;
    let error = add(&cluster, BOB, &copies(2), 2, 3 * MB).await.unwrap_err();
    assert!(error.contains("quota exceeded: bob uses "), "{error}");
    let large = add(&cluster, EVE, &copies(2), 3, 20 * MB).await.expect("no quota is the default");

    // Each API refuses in its own form.
    let refused = send(&cluster, BOB, &format!("POST /pins/{large}")).await;
    assert!(refused.status == 507 && refused.text().contains("quota exceeded"), "{}", refused.text());
    let request = Request::line("POST /pins").header("Authorization", BOB);
    let request = request.body("application/json", json!({"cid": large}).to_string());
    let refused = request.send(&cluster.port(0, "api.pinsvcapi")).await.unwrap();
    assert_eq!((refused.status, &refused.json()["error"]["reason"]), (409, &json!("INSUFFICIENT_FUNDS")));

    for (text, status) in [("a", 200), ("b", 200), ("c", 507)] {
        let reply = send(&cluster, BOB, &format!("POST /pins/{}", identity_cid(text))).await;
        assert_eq!(reply.status, status, "{}", reply.text());
    }
    let users = send(&cluster, EVE, "GET /usage").await.json()["users"].take();
    let quotas: Vec<_> = users.as_array().unwrap().iter().map(|user| [&user["name"], &user["quota"]]).collect();
    assert_eq!(
        json!(quotas),
        json!([["bob", null], ["eve", null]]),
        "eve sees neither bob's quota nor users without pins"
    );

    as_ann(&cluster, 1, &["user", "set", "bob", "--quota", "1MB"], "").await;
    assert_eq!(send(&cluster, BOB, &format!("GET /allocations/{first}")).await.status, 200);
    assert_eq!(send(&cluster, BOB, &format!("DELETE /pins/{first}")).await.status, 200);
    wait_for_charge(&cluster, "bob", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blocks_without_a_pin_count() {
    let cluster = start(1).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "10MB"], "").await;
    add(&cluster, BOB, "no-pin=true", 1, 6 * MB).await.unwrap();
    let error = add(&cluster, BOB, "no-pin=true", 2, 6 * MB).await.unwrap_err();
    assert!(error.contains("quota exceeded"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_by_cid_stops_while_it_is_fetched() {
    let cluster = start(2).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "5MB"], "").await;
    let cid = add(&cluster, ANN, "no-pin=true&local=true", 1, 60 * MB).await.unwrap();
    let holder = cluster.peer(1).peer_id.to_string();
    let pinned = send(&cluster, BOB, &format!("POST /pins/{cid}?{}&user-allocations={holder}", copies(1))).await;
    assert_eq!(pinned.status, 200, "{}", pinned.text());
    let there = async |wanted: &str| {
        let there = send(&cluster, BOB, &format!("GET /pins/{cid}")).await.json()["peer_map"][&holder].take();
        (there["status"] == wanted).then_some(there)
    };
    let failed = eventually("the fetch stops", || there("pin_error")).await;
    assert!(failed["error"].as_str().unwrap().contains("quota exceeded: bob uses"), "{failed}");

    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "none"], "").await;
    as_ann(&cluster, 0, &["recover", &cid], "").await;
    eventually("the pin", || there("pinned")).await;
    wait_for_charge(&cluster, "bob", 60).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_owner_pays_for_the_copies_that_it_asks_for_until_it_unpins() {
    let cluster = start(2).await;
    let cid = add(&cluster, BOB, &format!("{}&expire-in=1h", copies(1)), 1, 3 * MB).await.unwrap();
    let pin = send(&cluster, EVE, &format!("POST /pins/{cid}?{}", copies(2))).await.json();
    assert_eq!(pin["allocations"].as_array().unwrap().len(), 2, "{pin}");
    wait_for_charge(&cluster, "bob", 3).await;
    wait_for_charge(&cluster, "eve", 6).await;

    assert_eq!(send(&cluster, EVE, &format!("DELETE /pins/{cid}")).await.status, 200);
    let pin = send(&cluster, BOB, &format!("GET /allocations/{cid}?consistent=true")).await.json();
    assert!(pin["replication_factor_max"] == 1 && pin["expire_at"].as_str().unwrap().starts_with('2'), "{pin}");
    wait_for_charge(&cluster, "bob", 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_pin_has_its_file_name_and_the_request_of_each_owner() {
    let cluster = start(2).await;
    let cid = add(&cluster, BOB, &copies(1), 1, 3 * MB).await.unwrap();
    assert_eq!(send(&cluster, EVE, &format!("POST /pins/{cid}?{}", copies(2))).await.status, 200);
    as_ann(&cluster, 0, &["pin", "rm", "--wait", &cid], "").await;
    wait_for_charge(&cluster, "bob", 0).await;
    as_ann(&cluster, 0, &["pin", "restore", "--wait", &cid], "").await;
    wait_for_charge(&cluster, "bob", 3).await;
    wait_for_charge(&cluster, "eve", 6).await;
    as_ann(&cluster, 0, &["pin", "rm", "--wait", &cid], "").await;
    let listed = as_ann(&cluster, 0, &["pin", "ls", "--removed"], "").await;
    assert!(listed.contains("| file |"), "{listed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_at_the_limit_cannot_restore_a_pin_but_can_purge_it() {
    let cluster = start(1).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--max-pins", "1"], "").await;
    let removed = add(&cluster, BOB, &copies(1), 1, 1000).await.unwrap();
    assert_eq!(send(&cluster, BOB, &format!("DELETE /pins/{removed}")).await.status, 200);
    add(&cluster, BOB, &copies(1), 2, 1000).await.unwrap();
    let bob = ["--basic-auth", "bob:bob-password", "pin"];
    let (code, _, errors) = cluster.run_ctl(0, &[&bob[..], &["restore", &removed]].concat()).await;
    assert!(code != 0 && errors.contains("quota exceeded"), "{errors}");
    cluster.ctl_prints(0, &[&bob[..], &["rm", "--purge", "--no-status", &removed]].concat()).await;
    let listed = as_ann(&cluster, 0, &["pin", "ls", "--removed"], "").await;
    assert!(listed.contains("PURGED"), "{listed}");
}
