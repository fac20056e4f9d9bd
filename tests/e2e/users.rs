//! Tests users, roles and tokens on a cluster of real processes.

use std::process::Stdio;

use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::{Part, Reply, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use pinfold_tests::raw::Connection;
use tokio::io::AsyncWriteExt as _;

/// `Authorization` headers of three users. The password of each user is `<name>-password`.
pub const ANN: &str = "Basic YW5uOmFubi1wYXNzd29yZA==";
pub const BOB: &str = "Basic Ym9iOmJvYi1wYXNzd29yZA==";
pub const EVE: &str = "Basic ZXZlOmV2ZS1wYXNzd29yZA==";

/// Runs `ctl`, which must succeed, and returns its standard output. `input` is its standard input.
pub async fn ctl(cluster: &TestCluster, at: usize, arguments: &[&str], input: &str) -> String {
    let mut command = tokio::process::Command::new(TestCluster::ctl());
    command.args(["--host", &cluster.peer(at).api]).args(arguments).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running = command.spawn().unwrap();
    running.stdin.take().unwrap().write_all(input.as_bytes()).await.unwrap();
    let output = tokio::time::timeout(TIMEOUT, running.wait_with_output()).await.unwrap().unwrap();
    let (out, err) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
    assert!(output.status.success(), "ctl {arguments:?}: {out}{err}");
    out
}

pub async fn as_ann(cluster: &TestCluster, at: usize, arguments: &[&str], input: &str) -> String {
    ctl(cluster, at, &[&["--basic-auth", "ann:ann-password"], arguments].concat(), input).await
}

async fn send(cluster: &TestCluster, at: usize, line: &str, authorization: &str) -> Reply {
    let request = Request::line(line).header("Authorization", authorization);
    request.send(&cluster.peer(at).api).await.unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// Logs in over REST, and returns the `Authorization` header for the new session.
pub async fn new_session(cluster: &TestCluster, at: usize, user: &str) -> String {
    let reply = send(cluster, at, "POST /token", user).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    format!("Bearer {}", reply.json()["token"].as_str().unwrap())
}

/// Logs out on the web page of a peer, where the browser sends the session in a cookie.
pub async fn log_out(cluster: &TestCluster, at: usize, session: &str) {
    let cookie = format!("pinfold_visit=1; pinfold_session={}", session.trim_start_matches("Bearer "));
    let page = Request::line("GET /ui/access").header("Cookie", &cookie);
    let page = page.send(&cluster.peer(at).api).await.unwrap().text();
    let (_, rest) = page.split_once("name=\"token\" value=\"").unwrap_or_else(|| panic!("no form: {page}"));
    let form = format!("token={}", rest.split('"').next().unwrap());
    let request = Request::line("POST /ui/logout").header("Cookie", &cookie);
    let reply = request.body("application/x-www-form-urlencoded", form).send(&cluster.peer(at).api).await.unwrap();
    assert_eq!(reply.status, 303, "{}", reply.text());
}

/// Waits until all peers answer `GET /id` with this status for a request with this `Authorization` header.
async fn all_answer(cluster: &TestCluster, status: u16, authorization: &str) {
    for at in 0..cluster.len() {
        eventually(&format!("status {status} at peer {at}"), || async {
            (send(cluster, at, "GET /id", authorization).await.status == status).then_some(())
        })
        .await;
    }
}

/// Starts a cluster with three users. Ann is an administrator, Bob and Eve may only pin.
pub async fn start(peers: u16) -> TestCluster {
    with_users(TestCluster::start(peers).await).await
}

/// Adds the users of [`start`] to a cluster that has none.
pub async fn with_users(cluster: TestCluster) -> TestCluster {
    ctl(&cluster, 0, &["user", "add", "ann"], "ann-password\n").await;
    all_answer(&cluster, 200, ANN).await;
    let last = cluster.len() - 1;
    as_ann(&cluster, last, &["user", "add", "--role", "pin", "bob"], "bob-password\n").await;
    as_ann(&cluster, last, &["user", "add", "--role", "pin", "eve"], "eve-password\n").await;
    all_answer(&cluster, 200, BOB).await;
    all_answer(&cluster, 200, EVE).await;
    cluster
}

/// All changes of users and tokens must take effect on all peers without a restart.
// guarantees: S3
#[tokio::test(flavor = "multi_thread")]
async fn users_and_tokens_apply_to_all_peers_until_they_are_revoked() {
    let cluster = start(3).await;
    for at in 0..3 {
        let reply = cluster.rest(at).get("/id").await;
        assert_eq!(reply.status, 401, "the first user closes the API of peer {at}");
    }
    let token =
        as_ann(&cluster, 0, &["token", "create", "--role", "pin", "--expires-in", "30d", "--name", "ci"], "").await;
    let bearer = format!("Bearer {}", token.trim());
    all_answer(&cluster, 200, &bearer).await;
    let listed = as_ann(&cluster, 1, &["token", "ls"], "").await;
    assert!(listed.contains("| ci | pin of ann | expires ") && !listed.contains(token.trim()), "{listed}");
    let id = listed.split(' ').next().unwrap();
    as_ann(&cluster, 2, &["token", "revoke", id], "").await;
    all_answer(&cluster, 401, &bearer).await;

    let (on_page, session) = (new_session(&cluster, 0, BOB).await, new_session(&cluster, 0, BOB).await);
    all_answer(&cluster, 200, &on_page).await;
    log_out(&cluster, 2, &on_page).await;
    all_answer(&cluster, 401, &on_page).await;
    all_answer(&cluster, 200, &session).await;
    ctl(&cluster, 1, &["--basic-auth", "bob:bob-password", "user", "passwd", "bob"], "other-password\n").await;
    all_answer(&cluster, 401, BOB).await;
    all_answer(&cluster, 401, &session).await;
    as_ann(&cluster, 1, &["user", "rm", "eve"], "").await;
    all_answer(&cluster, 401, EVE).await;
    assert_eq!(as_ann(&cluster, 0, &["user", "ls"], "").await.lines().count(), 2);
    let (code, _, errors) = cluster.run_ctl(0, &["--basic-auth", "ann:ann-password", "user", "rm", "ann"]).await;
    assert!(code == 2 && errors.contains("last administrator"), "{errors}");
}

/// The credentials may have been revoked long ago, while the peer was down.
#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_that_has_just_started_accepts_no_change_before_its_peer_has_caught_up() {
    let cluster = start(2).await;
    let pin = format!("POST /pins/{}", content::identity_cid("early"));
    let attempt = async || Request::line(&pin).header("Authorization", BOB).send(&cluster.peer(0).api).await.ok();
    let is_refusal = |reply: &Reply| reply.text().contains("lost contact");
    cluster.peer(1).kill().await;
    eventually("the loss of contact", || async { attempt().await.filter(is_refusal) }).await;

    let gateway = cluster.peer(0).service(ServiceKind::Gateway).unwrap();
    gateway.kill().await;
    gateway.resume().await;
    let first = eventually("the start of the gateway", || async { attempt().await }).await;
    assert!(is_refusal(&first), "{}", first.text());
}

/// The health checks of containers have no credentials, but can read the folder of the peer.
#[tokio::test(flavor = "multi_thread")]
async fn a_health_check_needs_no_credentials_on_the_machine_of_the_peer() {
    let cluster = start(1).await;
    let (code, out, _) = cluster.run_ctl(0, &["health", "ready"]).await;
    assert!(code == 2 && !out.contains("ready"), "a stranger gets {code}: {out}");
    let mut check = tokio::process::Command::new(TestCluster::ctl());
    check.args(["health", "ready"]).env("IPFS_CLUSTER_PATH", &cluster.peer(0).folder).env_remove("PINFOLD_HOST");
    let output = tokio::time::timeout(TIMEOUT, check.kill_on_drop(true).output()).await.unwrap().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && text.contains("ipfs-connector  ready"), "{text}");
}

// guarantees: S4
#[tokio::test(flavor = "multi_thread")]
async fn a_pin_stays_until_the_last_user_removes_it() {
    let cluster = start(2).await;
    let cid = content::identity_cid("shared").to_string();
    let pins = format!("/pins/{cid}");
    let status = async |at: usize, method: &str, user: &str| {
        let line = format!("{method} {pins}?replication-min=1&replication-max=1");
        send(&cluster, at, &line, user).await.status
    };
    assert_eq!(status(0, "POST", BOB).await, 200);
    assert_eq!(status(1, "DELETE", EVE).await, 403);
    assert_eq!(status(1, "POST", EVE).await, 200);
    assert_eq!(status(0, "DELETE", BOB).await, 200);
    assert_eq!(status(0, "DELETE", BOB).await, 403);
    let is_pinned = async || send(&cluster, 0, &format!("GET /allocations/{cid}"), ANN).await.status == 200;
    assert!(is_pinned().await, "Eve has pinned it too");
    assert_eq!(status(1, "DELETE", EVE).await, 200);
    eventually("the pin is removed", || async { (!is_pinned().await).then_some(()) }).await;

    let upload = Request::line("POST /add").header("Authorization", EVE).multipart(&[Part::file("a", b"uploaded")]);
    let uploaded = upload.send(&cluster.peer(0).api).await.unwrap();
    let cid = uploaded.json()["cid"].as_str().unwrap().to_owned();
    assert_eq!(send(&cluster, 0, &format!("DELETE /pins/{cid}"), BOB).await.status, 403);
    assert_eq!(send(&cluster, 0, &format!("DELETE /pins/{cid}"), ANN).await.status, 200, "an administrator may");
}

// guarantees: S3
#[tokio::test(flavor = "multi_thread")]
async fn an_upload_ends_when_its_user_is_removed() {
    let cluster = start(1).await;
    let mut upload = Connection::open(&cluster.peer(0).api).await.unwrap();
    let head = format!(
        "POST /add HTTP/1.1\r\nHost: localhost\r\nAuthorization: {EVE}\r\nTransfer-Encoding: chunked\r\n\
         Content-Type: multipart/form-data; boundary=B\r\n\r\n"
    );
    upload.write(head.as_bytes()).await;
    let part = "--B\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a\"\r\n\r\nmore will follow";
    upload.write(format!("{:x}\r\n{part}\r\n", part.len()).as_bytes()).await;
    as_ann(&cluster, 0, &["user", "rm", "eve"], "").await;
    let answer = String::from_utf8(upload.read_to_close().await.expect("the connection is closed")).unwrap();
    assert!(answer.contains("the credentials"), "{answer}");
    assert_eq!(send(&cluster, 0, "GET /allocations", ANN).await.status, 204, "nothing was pinned");
}

// guarantees: S6
#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_names_user_operation_object_and_result() {
    let cluster = start(1).await;
    let cid = content::identity_cid("audited").to_string();
    assert_eq!(send(&cluster, 0, &format!("POST /pins/{cid}"), BOB).await.status, 200);
    assert_eq!(send(&cluster, 0, &format!("DELETE /pins/{cid}"), EVE).await.status, 403);
    assert_eq!(send(&cluster, 0, "GET /id", "Basic YQpiOmM=").await.status, 401); // "a\nb:c"
    let log = cluster.peer(0).service(ServiceKind::Gateway).unwrap().log_file().unwrap().to_owned();
    for expected in [
        format!("user=\"bob\" operation=\"pin\" object=\"{cid}\" result=\"ok\" client=127.0.0.1"),
        format!("user=\"eve\" operation=\"unpin\" object=\"{cid}\" result=\"the pin belongs to other users"),
        "user=\"ann\" operation=\"add user\" object=\"eve\" result=\"ok\"".to_owned(),
        "user=\"a\\nb\" client=127.0.0.1 operation=\"log in\" result=\"unauthorized: access denied\"".to_owned(),
    ] {
        eventually(&expected, || async {
            let log = std::fs::read_to_string(&log).unwrap();
            log.lines().any(|line| line.contains(" audit: ") && line.contains(&expected)).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_and_an_upload_succeed_across_an_election() {
    let cluster = start(3).await;
    as_ann(&cluster, 0, &["token", "create", "--role", "pin", "--name", "ci"], "").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let at = (leader + 1) % 3;
    let listed = eventually("the token", || async {
        Some(as_ann(&cluster, at, &["token", "ls"], "").await).filter(|listed| listed.contains("| ci |"))
    })
    .await;
    // A paused leader accepts the requests, but never answers.
    let consensus = cluster.peer(leader).service(ServiceKind::Consensus).unwrap();
    consensus.signal(rustix::process::Signal::STOP).unwrap();
    let revoke = ["token", "revoke", listed.split(' ').next().unwrap()];
    tokio::join!(as_ann(&cluster, at, &revoke, ""), as_ann(&cluster, at, &["add", "--local", "-"], "content"));
    assert!(!as_ann(&cluster, at, &["token", "ls"], "").await.contains("| ci |"));
}
