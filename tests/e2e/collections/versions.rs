//! The versions of a collection stay on the same peers, and do not block each other's quota.

use pinfold_test_http::Request;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use serde_json::json;

use super::{Keeper, MB};
use crate::users::{self, BOB, as_ann};

#[tokio::test(flavor = "multi_thread")]
async fn a_new_version_goes_to_the_peers_of_the_old_one_unless_others_are_chosen() {
    let cluster = TestCluster::start(3).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.fill("box", 0..3);
    let holders = async |cid: &str| cluster.rest(0).allocations().await[cid].allocations.clone().unwrap();
    let add = "ctl add -rQ --wait --rmin=1 --rmax=1 box";
    for (peer, name) in [(1, ""), (2, "--name letters"), (0, "--name bills")] {
        let id = cluster.peer(peer).peer_id.to_string();
        keeper.write("box/note", format!("first {name}"));
        let first = keeper.ok(&format!("{add} {name} --allocations {id}")).await;
        assert_eq!(holders(&first.out).await, [id.as_str()]);
        keeper.write("box/note", format!("second {name}"));
        let second = keeper.ok(&format!("{add} {name}")).await;
        assert_eq!(holders(&second.out).await, [id.as_str()]);
        assert!(second.sent_bytes < MB / 10, "{second:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_version_that_goes_does_not_count_against_its_successor() {
    let cluster = users::start(1).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "10MB"], "").await;
    let bob = Keeper::named(&cluster, "bob").await;
    bob.fill("box", 0..6);
    for text in ["one", "two", "three"] {
        bob.write("box/note", text);
        bob.ok("ctl publish --keep 1 letters box").await;
    }

    bob.write("box/note", "four");
    bob.fails("ctl publish --keep 2 letters box", "quota exceeded").await;
    bob.fails("ctl publish --preview letters box", "quota exceeded").await;
    bob.fails("ctl publish bills box", "quota exceeded").await;
    bob.fill("box", 6..11);
    bob.fails("ctl publish --keep 1 letters box", "quota exceeded").await;
    assert_eq!(bob.ok("ctl cat letters/note").await.out, "three");
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_in_quick_succession_do_not_pile_up_beyond_a_quota() {
    let cluster = users::start(1).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "3MB"], "").await;
    let bob = Keeper::named(&cluster, "bob").await;
    for seed in 0..6 {
        bob.write("box/file", content::bytes(seed, 2 * MB as usize));
        bob.ok("ctl publish --keep 1 letters box").await;
    }
    let pins = bob.ok("ctl pin ls").await.out;
    assert!(pins.lines().count() <= 3, "{pins}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_request_does_not_count_against_its_successor() {
    let cluster = users::start(1).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "10MB"], "").await;
    let ann = Keeper::named(&cluster, "ann").await;
    ann.fill("box", 0..6);
    let service = cluster.port(0, "api.pinsvcapi");
    let send = async |request: Request| request.header("Authorization", BOB).send(&service).await.unwrap().json();
    let mut path = "/pins".to_owned();
    for text in ["one", "two", "three"] {
        ann.write("box/note", text);
        let body = json!({"cid": ann.ok("ctl add -rQ --no-pin box").await.out}).to_string();
        let accepted = send(Request::line(&format!("POST {path}")).body("application/json", body)).await;
        path = format!("/pins/{}", accepted["requestid"].as_str().unwrap_or_else(|| panic!("{text}: {accepted}")));
        eventually("the only pin", || async {
            let is_pinned = send(Request::line(&format!("GET {path}"))).await["status"] == "pinned";
            (is_pinned && progress(ann.ok("ctl pin ls").await.out.lines().count()) == 1).then_some(())
        })
        .await;
    }
}
