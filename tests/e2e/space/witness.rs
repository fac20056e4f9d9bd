//! Tests a cluster of two peers and a witness.

use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;

use super::{EMBEDDED, get_when, upload};
use crate::joining::join;
use crate::repin::settings;

#[tokio::test(flavor = "multi_thread")]
async fn a_witness_stores_nothing_and_lets_two_peers_survive_the_loss_of_one() {
    let cluster = TestCluster::start_with(2, EMBEDDED, settings("1h")).await;
    let (_, advice, _) = cluster.run_ctl(0, &["doctor"]).await;
    assert!(advice.contains("--witness"), "{advice}");
    let witness = join(&cluster, &["--witness"]).await;
    assert!(cluster.ctl_prints(0, &["peers", "ls"]).await.contains("> Disk: witness"));

    let everywhere = upload(&cluster, "replication-min=-1&replication-max=-1", "all", &content::bytes(1, 1000)).await;
    let query = format!("replication-min=1&replication-max=3&user-allocations={}", witness.id);
    let preferred = upload(&cluster, &query, "some", &content::bytes(2, 1000)).await;
    for cid in [&everywhere, &preferred] {
        let path = format!("/pins/{cid}");
        let info = get_when(&cluster, &path, "all copies", |info| {
            info["peer_map"].as_object().unwrap().values().all(|there| there["status"] == "pinned")
        });
        assert_eq!(info.await["peer_map"].as_object().unwrap().len(), 2);
    }
    cluster
        .ctl_prints(
            0,
            &["pin", "add", "--wait", "--rmin", "-1", "--rmax", "-1", &content::identity_cid("x").to_string()],
        )
        .await;
    eventually("a healthy cluster", || async { (cluster.run_ctl(0, &["health"]).await.0 == 0).then_some(()) }).await;
    let three = format!("/pins/{}?replication-min=3&replication-max=3", content::identity_cid("three"));
    let refused = cluster.rest(0).post(&three).await;
    assert!(refused.status != 200 && refused.text().contains("witness"), "{}", refused.text());

    let voters =
        || async { cluster.consensus_status(0).await.peerset?.peers.iter().all(|peer| peer.voter).then_some(()) };
    eventually("the witness votes", voters).await;
    cluster.peer(1).kill().await;
    let next = format!("/pins/{}?replication-min=1&replication-max=1", content::identity_cid("later"));
    eventually("a pin without the second peer", || async {
        (cluster.rest(0).post(&next).await.status == 200).then_some(())
    })
    .await;
}
