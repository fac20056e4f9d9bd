//! Tests which peer writes a shared list.

use pinfold_common::formats::json::AddedJson;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn a_list_follows_the_pins_while_the_gateway_of_the_leader_is_down() {
    let cluster = crate::repin::start(3, crate::repin::settings("10m")).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let other = (leader + 1) % 3;
    cluster.ctl_prints(other, &["share", "archive"]).await;
    cluster.peer(leader).service(ServiceKind::Gateway).unwrap().kill().await;

    let cid = cluster.rest(other).add("", "file", b"later").await.lines::<AddedJson>().pop().unwrap().cid.unwrap();
    eventually("the new pin in the list", || async {
        cluster.run_ctl(other, &["cat", "archive"]).await.1.contains(&cid)
    })
    .await;
    cluster.peer(leader).resume().await;
    assert_eq!(cluster.leader(&[0, 1, 2]).await, leader);
}
