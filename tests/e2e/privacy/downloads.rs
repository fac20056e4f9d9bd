//! Reading on the port of the API, after a login or with a link.

use std::path::Path;

use pinfold_proto::api::DigestRequest;
use pinfold_test_http::{Reply, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use serde_json::Value;

use crate::users::{self, ANN, BOB, EVE, as_ann};

fn write(folder: &Path, path: &str, text: &str) {
    std::fs::create_dir_all(folder.join(path).parent().unwrap()).unwrap();
    std::fs::write(folder.join(path), text).unwrap();
}

async fn as_bob(cluster: &TestCluster, arguments: &[&str]) -> Value {
    let command = [&["--basic-auth=bob:bob-password", "--enc=json"], arguments].concat();
    serde_json::from_str(&users::ctl(cluster, 0, &command, "").await).unwrap_or_default()
}

/// Bob publishes the private name `photos`. Returns its folder and its CID.
async fn publish(cluster: &TestCluster) -> (tempfile::TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    write(folder.path(), "2026/a b.txt", "the lake was cold");
    write(folder.path(), "2026/page.html", "<script>alert(1)</script>");
    write(folder.path(), "2026/drawing.svg", "<svg xmlns='http://www.w3.org/2000/svg'/>");
    write(folder.path(), "diary.txt", "secret");
    let name = as_bob(cluster, &["publish", "--private", "--keep=1", "photos", folder.path().to_str().unwrap()]).await;
    cluster.settle_as("ann:ann-password").await;
    (folder, name["cid"].as_str().unwrap().to_owned())
}

async fn send(cluster: &TestCluster, request: Request) -> Reply {
    request.send(&cluster.peer(cluster.len() - 1).api).await.unwrap()
}

/// Asks for something below the top of a link.
async fn follow(cluster: &TestCluster, link: &str, below: &str) -> Reply {
    send(cluster, Request::new("GET", &link.replacen('?', &format!("{below}?"), 1))).await
}

async fn wait_for_end(cluster: &TestCluster, link: &str) {
    eventually("the end of the link", || async { (follow(cluster, link, "").await.status == 403).then_some(()) }).await;
}

// guarantees: S19
#[tokio::test(flavor = "multi_thread")]
async fn files_need_a_login_and_never_run_in_the_origin_of_the_page() {
    let cluster = users::start(2).await;
    let (_folder, cid) = publish(&cluster).await;
    let get = |path: &str| Request::new("GET", path).header("Authorization", BOB);

    for top in [format!("/files/ipfs/{cid}"), "/files/names/photos".to_owned()] {
        let path = format!("{top}/2026/a%20b.txt");
        assert_eq!(send(&cluster, Request::new("GET", &path)).await.status, 401);
        let whole = send(&cluster, get(&path).header("Origin", "https://other.example")).await;
        assert!(whole.header("access-control-allow-origin").is_empty());
        let whole = send(&cluster, get(&path)).await;
        assert_eq!((&*whole.text(), whole.header("cache-control")), ("the lake was cold", vec!["private, no-cache"]));
        let part = send(&cluster, get(&path).header("Range", "bytes=4-7")).await;
        assert_eq!((part.status, &*part.text()), (206, "lake"));
        assert_eq!(send(&cluster, get(&path).header("If-None-Match", whole.header("etag")[0])).await.status, 304);
        assert!(send(&cluster, get(&format!("{top}?format=tar"))).await.text().contains("secret"));

        for file in ["page.html", "drawing.svg"] {
            let reply = send(&cluster, get(&format!("{top}/2026/{file}"))).await;
            assert!(reply.header("content-disposition")[0].starts_with("attachment"), "{file}");
            assert!(reply.header("content-security-policy")[0].starts_with("sandbox"), "{file}");
        }
    }
}

// guarantees: S19
#[tokio::test(flavor = "multi_thread")]
async fn a_link_gives_one_folder_for_as_long_as_it_is_unchanged() {
    let cluster = users::start(2).await;
    let (folder, cid) = publish(&cluster).await;
    let made = as_bob(&cluster, &["link", "photos/2026", "--expire-in=7d"]).await;
    let link = made["path"].as_str().unwrap();
    assert_eq!(made["url"], format!("http://{}{link}", cluster.peer(0).api));

    assert_eq!(follow(&cluster, link, "/a%20b.txt").await.text(), "the lake was cold");
    let page = follow(&cluster, link, "").await.text();
    assert!(page.contains("a b.txt") && !["photos", "diary", &cid].iter().any(|word| page.contains(word)), "{page}");
    for outside in ["/../diary.txt", "/%2e%2e/diary.txt", "/..%2fdiary.txt", "/diary.txt"] {
        let reply = follow(&cluster, link, outside).await;
        assert!(reply.status != 200 && !reply.text().contains(&cid), "{outside}: {}", reply.text());
    }
    let secret = link.split('=').nth(1).unwrap();
    assert_eq!(send(&cluster, Request::new("GET", &format!("/upload?upload-link={secret}"))).await.status, 403);
    assert!(!cluster.logs().contains(secret));
    for (user, status) in [(EVE, 403), (ANN, 200)] {
        let request = Request::line("POST /download-links?name=photos").header("Authorization", user);
        assert_eq!(send(&cluster, request).await.status, status);
    }

    let publish = ["publish", "photos", folder.path().to_str().unwrap()];
    write(folder.path(), "diary.txt", "another secret");
    as_bob(&cluster, &publish).await;
    cluster.settle_as("ann:ann-password").await;
    assert_eq!(follow(&cluster, link, "/a%20b.txt").await.status, 200);
    write(folder.path(), "2026/new.txt", "not shared");
    as_bob(&cluster, &publish).await;
    assert_ne!(follow(&cluster, link, "/new.txt").await.status, 200);
    wait_for_end(&cluster, link).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_outlasts_the_next_edit() {
    let cluster = users::start(1).await;
    as_bob(&cluster, &["files", "mkdir", "photos"]).await;
    as_bob(&cluster, &["files", "mkdir", "photos/2026/shared"]).await;
    let made = as_bob(&cluster, &["link", "photos/2026"]).await;
    as_bob(&cluster, &["files", "mkdir", "photos/2026/later"]).await;
    let page = follow(&cluster, made["path"].as_str().unwrap(), "").await.text();
    assert!(page.contains("shared") && !page.contains("later"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_ends_with_its_time_its_credentials_and_on_request() {
    let cluster = users::start(1).await;
    publish(&cluster).await;
    let issue = async |authorization: &str, terms: &str| {
        let request = Request::line(&format!("POST /download-links?name=photos&path=diary.txt&{terms}"));
        let reply = send(&cluster, request.header("Authorization", authorization)).await;
        reply.json()["path"].as_str().unwrap_or_else(|| panic!("{}", reply.text())).to_owned()
    };
    let is_valid = async |link: &str| follow(&cluster, link, "").await.text() == "secret";
    wait_for_end(&cluster, &issue(BOB, "lifetime=1s").await).await;

    let token = as_ann(&cluster, 0, &["token", "create", "--role=admin"], "").await;
    let of_token = issue(&format!("Bearer {}", token.trim()), "").await;
    let of_ann = issue(ANN, "").await;
    assert!(is_valid(&of_token).await);
    as_ann(&cluster, 0, &["token", "revoke", token.split('_').nth(1).unwrap()], "").await;
    wait_for_end(&cluster, &of_token).await;

    let session = users::new_session(&cluster, 0, BOB).await;
    let of_session = issue(&session, "").await;
    users::log_out(&cluster, 0, &session).await;
    assert!(is_valid(&of_session).await);
    as_bob(&cluster, &["link", "--end-all"]).await;
    wait_for_end(&cluster, &of_session).await;

    let of_password = issue(BOB, "").await;
    assert!(is_valid(&of_password).await);
    as_ann(&cluster, 0, &["user", "passwd", "bob"], "another-password").await;
    wait_for_end(&cluster, &of_password).await;
    assert!(is_valid(&of_ann).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_needs_no_log_entry() {
    let cluster = TestCluster::start(1).await;
    let cid = super::add(&cluster, &[1], &["--private"]).await;
    let index = || async { cluster.api(0).digest(DigestRequest {}).await.unwrap().into_inner().index };
    let before = index().await;
    for _ in 0..20 {
        assert_eq!(cluster.rest(0).post(&format!("/download-links?cid={cid}")).await.status, 200);
    }
    assert!(index().await < before + 10, "the leader writes a few entries by itself");
}
