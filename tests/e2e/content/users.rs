//! Tests that a user cannot weaken the pin of another user.

use pinfold_common::formats::json::{AddedJson, PinJson};
use pinfold_test_http::{Part, Reply, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;

use crate::users::{self, BOB, EVE};

async fn send(cluster: &TestCluster, user: &str, request: Request) -> Reply {
    let section = if request.target.starts_with("/api/v0/") { "api.ipfsproxy" } else { "api.restapi" };
    request.header("Authorization", user).send(&cluster.port(0, section)).await.unwrap()
}

fn add(line: &str, text: &str) -> Request {
    Request::line(line).multipart(&[Part::file("file", text.as_bytes())])
}

async fn upload(cluster: &TestCluster, user: &str, query: &str, text: &str) -> String {
    let reply = send(cluster, user, add(&format!("POST /add?{query}"), text)).await;
    reply.lines::<AddedJson>().pop().unwrap_or_else(|| panic!("{}", reply.text())).cid.unwrap()
}

async fn pin(cluster: &TestCluster, cid: &str) -> Option<PinJson> {
    let reply = send(cluster, BOB, Request::line(&format!("GET /allocations/{cid}"))).await;
    (reply.status == 200).then(|| reply.parse())
}

// guarantees: P7
#[tokio::test(flavor = "multi_thread")]
async fn a_pin_does_not_expire_with_that_of_another_user() {
    let cluster = users::start(1).await;
    let mut kept = Vec::new();
    for way in ["POST /add", "POST /api/v0/add", "POST /pins/CID", "POST /api/v0/pin/add?arg=CID"] {
        let cid = upload(&cluster, EVE, "expire-in=10s", way).await;
        let request = if way.contains("CID") { Request::line(&way.replace("CID", &cid)) } else { add(way, way) };
        assert_eq!(send(&cluster, BOB, request).await.status, 200, "{way}");
        kept.push((way, cid));
    }
    let before = upload(&cluster, BOB, "", "Bob was first").await;
    upload(&cluster, EVE, "expire-in=10s", "Bob was first").await;
    kept.push(("before", before));

    let alone = upload(&cluster, EVE, "expire-in=10s", "only Eve").await;
    eventually("Eve's pins expire", || async { pin(&cluster, &alone).await.is_none().then_some(()) }).await;
    for (way, cid) in kept {
        assert!(pin(&cluster, &cid).await.is_some(), "{way}");
    }
}

// guarantees: P7
#[tokio::test(flavor = "multi_thread")]
async fn a_pin_keeps_its_copies_and_mode_until_their_user_leaves() {
    let cluster = users::start(3).await;
    let one = "replication-min=1&replication-max=1";
    let cid = upload(&cluster, BOB, "replication-min=3&replication-max=3", "shared").await;
    let other = upload(&cluster, EVE, one, "other").await;
    let copies = async || pin(&cluster, &cid).await.map(|pin| (pin.allocations.unwrap().len(), pin.mode));
    for request in [
        Request::line(&format!("POST /pins/{cid}?{one}&mode=direct")),
        add(&format!("POST /add?{one}"), "shared"),
        Request::line(&format!("POST /pins/{cid}?pin-update={other}")),
    ] {
        let target = request.target.clone();
        assert_eq!(send(&cluster, EVE, request).await.status, 200, "{target}");
        assert_eq!(copies().await, Some((3, "recursive".to_owned())), "{target}");
    }
    assert_eq!(send(&cluster, BOB, Request::line(&format!("DELETE /pins/{cid}"))).await.status, 200);
    assert_eq!(copies().await.unwrap().0, 1, "Eve's request is kept as she made it");
}

// guarantees: P7
#[tokio::test(flavor = "multi_thread")]
async fn only_its_user_purges_the_content_of_a_removed_pin_object() {
    let cluster = users::start(1).await;
    let (cid, service) = (upload(&cluster, BOB, "no-pin=true", "of Bob").await, cluster.port(0, "api.pinsvcapi"));
    let as_bob = async |request: Request| request.header("Authorization", BOB).send(&service).await.unwrap();
    let object =
        as_bob(Request::line("POST /pins").body("application/json", format!(r#"{{"cid":"{cid}"}}"#))).await.json();
    let removal = format!("DELETE /pins/{}", object["requestid"].as_str().unwrap());
    assert_eq!(as_bob(Request::line(&removal)).await.status, 202);
    for (login, is_allowed) in [("eve:eve-password", false), ("bob:bob-password", true)] {
        let (code, _, errors) =
            cluster.run_ctl(0, &["--basic-auth", login, "pin", "rm", "--purge", "--no-status", &cid]).await;
        assert_eq!(code == 0, is_allowed, "{login}: {errors}");
    }
}
