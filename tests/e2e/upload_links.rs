//! The holder of an upload link can make one upload, and do nothing else.

use std::process::Stdio;

use pinfold_proto::api::DigestRequest;
use pinfold_test_http::{Part, Reply, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::devtools::Tab;
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::raw::OpenUpload;
use pinfold_tests::stored::{self, Damage};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::users::{self, ANN, BOB, as_ann};

async fn send(cluster: &TestCluster, authorization: &str, line: &str) -> Reply {
    Request::line(line).header("Authorization", authorization).send(&cluster.peer(0).api).await.unwrap()
}

async fn issue(cluster: &TestCluster, authorization: &str, terms: &str) -> String {
    let reply = send(cluster, authorization, &format!("POST /upload-links?{terms}")).await;
    reply.json()["path"].as_str().unwrap_or_else(|| panic!("{}", reply.text())).to_owned()
}

async fn upload(cluster: &TestCluster, at: usize, link: &str, data: &[u8]) -> Reply {
    let request = Request::new("POST", link).header("Origin", "https://app.example");
    let reply = request.multipart(&[Part::file("f", data)]).send(&cluster.peer(at).api).await.unwrap();
    assert_eq!(reply.header("access-control-allow-origin"), ["*"]);
    reply
}

fn cid_of(reply: &Reply) -> String {
    reply.json()["cid"].as_str().unwrap_or_else(|| panic!("{}", reply.text())).to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_allows_one_upload_in_the_whole_cluster() {
    let cluster = users::start(2).await;
    let link = issue(&cluster, BOB, "max-size=1000&name=first").await;
    assert_eq!(upload(&cluster, 1, &link, &[0; 1001]).await.status, 413);
    let two = Request::new("POST", &link).multipart(&[Part::file("a", b"a"), Part::file("b", b"b")]);
    assert_eq!(two.send(&cluster.peer(0).api).await.unwrap().status, 400);
    let unfilled = Request::new("POST", &link).multipart(&[Part::file("", b"")]);
    assert_eq!(unfilled.send(&cluster.peer(0).api).await.unwrap().status, 400);

    let data = [[1; 1000], [2; 1000]];
    let replies = tokio::join!(upload(&cluster, 0, &link, &data[0]), upload(&cluster, 1, &link, &data[1]));
    let (winner, loser, data) =
        if replies.0.status == 200 { (replies.0, replies.1, data[0]) } else { (replies.1, replies.0, data[1]) };
    assert_eq!(loser.status, 403, "{}", loser.text());
    let cid = cid_of(&winner);
    let get = format!("GET /allocations/{cid}?consistent=true");
    let pin = send(&cluster, BOB, &get).await.json();
    assert_eq!(pin["name"], "first");

    let other = issue(&cluster, BOB, "max-size=1000&name=second&replication=1&expire-in=2h").await;
    assert_eq!(cid_of(&upload(&cluster, 0, &other, &data).await), cid);
    assert_eq!(send(&cluster, BOB, &get).await.json(), pin);
    assert_eq!(cid_of(&send(&cluster, BOB, &format!("GET {other}")).await), cid);
    for (terms, status) in [("max-size=9&expire-in=2h", 200), ("max-size=9", 409)] {
        assert_eq!(upload(&cluster, 0, &issue(&cluster, BOB, terms).await, b"brief").await.status, status);
    }

    assert_eq!(send(&cluster, BOB, &format!("DELETE /pins/{cid}")).await.status, 200);
    assert_eq!(cid_of(&upload(&cluster, 1, &link, &data).await), cid, "a retry gets the same answer");
    assert_eq!(send(&cluster, BOB, &get).await.status, 404, "but brings no pin back");
    let secret = link.split('=').nth(1).unwrap();
    assert_eq!(send(&cluster, &format!("Bearer {secret}"), "GET /allocations").await.status, 401);
    assert!(!cluster.logs().contains(secret));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_needs_no_log_entry_and_ends_with_its_time_its_quota_and_its_credentials() {
    let cluster = TestCluster::start(1).await;
    let anonymous = cluster.ctl_prints(0, &["uploads", "link", "--max-size=1MB"]).await;
    let index = || async { cluster.api(0).digest(DigestRequest {}).await.unwrap().into_inner().index };
    let before = index().await;
    for _ in 0..20 {
        issue(&cluster, ANN, "max-size=1").await;
    }
    assert!(index().await < before + 10, "the leader writes a few entries by itself");

    users::ctl(&cluster, 0, &["user", "add", "ann"], "ann-password").await;
    assert_eq!(upload(&cluster, 0, anonymous.trim(), b"x").await.status, 403);
    as_ann(&cluster, 0, &["user", "add", "--role=tenant", "bob"], "bob-password").await;
    as_ann(&cluster, 0, &["user", "set", "--quota=1MB", "bob"], "").await;
    let brief = issue(&cluster, BOB, "max-size=1&lifetime=1s").await;
    eventually("the expiry", || async {
        upload(&cluster, 0, &brief, b"xx").await.text().contains("expired").then_some(())
    })
    .await;
    let full = upload(&cluster, 0, &issue(&cluster, BOB, "max-size=5MB").await, &content::bytes(1, 2_000_000)).await;
    assert!(full.status == 507 && !full.text().contains("bob"), "{}", full.text());

    let token = as_ann(&cluster, 0, &["token", "create", "--role=pin"], "").await;
    let of_token = issue(&cluster, &format!("Bearer {}", token.trim()), "max-size=1MB").await;
    let of_password = issue(&cluster, BOB, "max-size=1MB").await;
    as_ann(&cluster, 0, &["token", "revoke", token.split('_').nth(1).unwrap()], "").await;
    as_ann(&cluster, 0, &["user", "passwd", "bob"], "another-password").await;
    for link in [of_token, of_password] {
        assert_eq!(upload(&cluster, 0, &link, b"x").await.status, 403);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_page_uploads_from_another_origin_and_shows_its_progress() {
    if !are_met(&[Need::Chromium]) {
        return;
    }
    let cluster = users::start(1).await;
    let token = as_ann(&cluster, 0, &["token", "create", "--role=pin"], "").await;
    let mut server = tokio::process::Command::new("python3")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/browser/server.py"))
        .envs([("PINFOLD_HOST", cluster.peer(0).api.as_str()), ("PINFOLD_TOKEN", token.trim()), ("no_proxy", "*")])
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let greeting = BufReader::new(server.stdout.take().unwrap()).lines().next_line().await.unwrap().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let (photo, video) = (folder.path().join("100% café.jpg"), folder.path().join("video"));
    let data = content::bytes(1, 3_000_000);
    std::fs::write(&photo, &data).unwrap();
    std::fs::File::create(&video).unwrap().set_len(110_000_000).unwrap();

    let mut tab = Tab::start().await;
    tab.open(greeting.trim_start_matches("Open ")).await;
    tab.choose_file("input", &photo).await;
    let cid = tab.wait_for("document.querySelector('output').value.split('Stored as ')[1]").await;
    assert_eq!(tab.run("document.querySelector('progress').value").await.unwrap(), 1);
    let read = Request::line(&format!("GET /ipfs/{}", cid.as_str().unwrap()));
    assert!(read.send(&cluster.port(0, "ipfs.gateway")).await.unwrap().body == data);

    tab.choose_file("input", &video).await;
    tab.wait_for_text("larger than its link allows").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_does_not_rely_on_a_pin_that_an_update_will_remove() {
    let cluster = users::start(1).await;
    let old = cid_of(&upload(&cluster, 0, &issue(&cluster, BOB, "max-size=9").await, b"old").await);
    let new = content::absent_cid(1);
    let update = Request::line(&format!("POST /api/v0/pin/update?arg={old}&arg={new}")).header("Authorization", BOB);
    let updated = update.send(&cluster.port(0, "api.ipfsproxy")).await.unwrap();
    assert_eq!(updated.status, 200, "{}", updated.text());

    let refused = upload(&cluster, 0, &issue(&cluster, BOB, "max-size=9").await, b"old").await;
    assert!(refused.status == 409 && refused.text().contains("on other terms"), "{}", refused.text());
}

#[tokio::test(flavor = "multi_thread")]
async fn only_files_count_against_the_size_and_text_fields_have_their_own_limit() {
    let cluster = users::start(1).await;
    let link = issue(&cluster, BOB, "max-size=1000").await;
    for (field_bytes, file_bytes, status) in [(2_000_000, 1, 413), (1, 1001, 413), (100_000, 1000, 200)] {
        let text = vec![b'x'; field_bytes];
        let file = vec![0; file_bytes];
        let field = Part { file_name: None, content_type: "text/plain", data: &text };
        let request = Request::new("POST", &link).multipart(&[field, Part::file("f", &file)]);
        let reply = request.send(&cluster.peer(0).api).await.unwrap();
        assert_eq!(reply.status, status, "{}", reply.text());
        assert_eq!(reply.text().contains("text fields"), field_bytes == 2_000_000, "{}", reply.text());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_form_without_a_file_does_not_use_up_a_link_for_a_folder() {
    let cluster = users::start(1).await;
    let link = issue(&cluster, BOB, "max-size=1000&wrap-with-directory=true").await;
    let field = Part { file_name: None, content_type: "text/plain", data: b"text" };

    let reply = Request::new("POST", &link).multipart(&[field]).send(&cluster.peer(0).api).await.unwrap();

    assert_eq!(reply.status, 400, "{}", reply.text());
    assert_eq!(upload(&cluster, 0, &link, b"x").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_link_takes_no_upload_but_tells_its_result() {
    let cluster = users::start(1).await;
    let link = issue(&cluster, BOB, "max-size=9&lifetime=10s").await;
    let cid = cid_of(&upload(&cluster, 0, &link, b"x").await);
    eventually("the expiry", || async { upload(&cluster, 0, &link, b"x").await.text().contains("expired") }).await;
    assert_eq!(cid_of(&cluster.rest(0).get(&link).await), cid);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_stores_the_content_again_if_its_pin_has_no_copy() {
    let cluster = TestCluster::start(1).await;
    let link = issue(&cluster, ANN, "max-size=1MB&cid-version=1").await;
    let cid = cid_of(&upload(&cluster, 0, &link, &stored::file(&[1])).await);
    cluster.ctl_prints(0, &["pin", "add", "--wait", &cid]).await;
    assert!(stored::damage(cluster.peer(0), 1, Damage::FlipBit));
    assert_eq!(cluster.run_ctl(0, &["pin", "verify", &cid]).await.0, 1);

    assert_eq!(cid_of(&upload(&cluster, 0, &link, &stored::file(&[1])).await), cid);
    assert!(stored::has_all(cluster.peer(0), &[1]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_attempt_gets_the_answer_of_a_faster_one_and_brings_no_pin_back() {
    let cluster = users::start(2).await;
    let link = issue(&cluster, BOB, "max-size=9MB&cid-version=1").await;
    let data = stored::file(&Vec::from_iter(1..100));
    let slow = OpenUpload::begin(&cluster.peer(1).api, &format!("POST {link}"), &data).await;
    eventually("the first block", || async { stored::bytes_of_blocks(cluster.peer(1)) > 0 }).await;
    let cid = cid_of(&upload(&cluster, 0, &link, &data).await);
    assert_eq!(send(&cluster, BOB, &format!("DELETE /pins/{cid}")).await.status, 200);

    assert_eq!(slow.finish().await["cid"], cid);

    assert_eq!(send(&cluster, BOB, &format!("GET /allocations/{cid}?consistent=true")).await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_that_the_pin_leaves_out_serves_nothing_after_its_removal() {
    let cluster = users::start(2).await;
    let mut cid = String::new();
    // The second upload changes nothing about the pin.
    for peer in 0..2 {
        let terms = format!("max-size=9&replication=1&user-allocations={}", cluster.peer(peer).peer_id);
        cid = cid_of(&upload(&cluster, peer, &issue(&cluster, BOB, &terms).await, b"twice").await);
    }
    let gateway = cluster.port(1, "ipfs.gateway");
    let status = || async { Request::line(&format!("GET /ipfs/{cid}")).send(&gateway).await.unwrap().status };
    assert_eq!(status().await, 200);
    assert_eq!(send(&cluster, BOB, &format!("DELETE /pins/{cid}")).await.status, 200);
    eventually("the end of the hold", || async { (status().await != 200).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plus_in_a_file_name_stays_unless_the_client_escapes_like_kubo() {
    let cluster = TestCluster::start(1).await;
    for (header, expected) in [("", "a+b c.jpg"), ("Abspath-Encoded: \r\n", "a b c.jpg")] {
        let link = issue(&cluster, ANN, "max-size=1000&wrap-with-directory=true").await;
        let part = format!("Content-Disposition: form-data; name=\"file\"; filename=\"a+b%20c.jpg\"\r\n{header}");
        let body = format!("--B\r\n{part}\r\nphoto\r\n--B--\r\n");
        let request = Request::new("POST", &link).body("multipart/form-data; boundary=B", body);
        let cid = cid_of(&request.send(&cluster.peer(0).api).await.unwrap());
        assert_eq!(cluster.ctl_prints(0, &["cat", &format!("/ipfs/{cid}/{expected}")]).await, "photo");
    }
}
