//! Tests that embedded nodes find damage that nobody reads, and survive the loss of their index.

use ipfs_unixfs::HashFunction;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::stored::{self, Damage};

use super::{cat, summary_when, upload, with_stopped_connector};
use crate::pinning::settled;

// guarantees: K3
#[tokio::test(flavor = "multi_thread")]
async fn scrubbing_finds_and_repairs_damage() {
    let cluster = TestCluster::start(2).await;
    let cid = upload(&cluster, 0, "", &[1, 2]).await;
    settled(&cluster, 0, &cid, 2).await;
    assert!(stored::damage(cluster.peer(1), 2, Damage::FlipBit));
    let (code, _, errors) = cluster.run_ctl(0, &["ipfs", "scrub", "--wait"]).await;
    assert!(code == 2 && errors.contains("found 1 damaged block"), "{errors}");
    eventually("the repair", || async { stored::has_all(cluster.peer(1), &[1, 2]).then_some(()) }).await;
    let (code, _, errors) = cluster.run_ctl(0, &["ipfs", "scrub", "--wait"]).await;
    assert!(code == 0 && errors.contains("on 2 peers: 0 damaged"), "{errors}");
    let explained = cluster.ctl_prints(0, &["pin", "explain", &cid]).await;
    assert_eq!(explained.matches("Every block was verified").count(), 2, "{explained}");
    eventually("the time of the check on the page", || async {
        cluster.rest(0).get(&format!("/ui/pins/{cid}")).await.text().contains("erified").then_some(())
    })
    .await;
}

// guarantees: K3
#[tokio::test(flavor = "multi_thread")]
async fn a_scrub_fails_if_a_peer_does_not_answer() {
    let cluster = TestCluster::start(2).await;
    cluster.peer(1).service(ServiceKind::Connector).unwrap().kill().await;
    let (code, _, errors) = cluster.run_ctl(0, &["ipfs", "scrub", "--wait"]).await;
    assert!(code == 2 && errors.contains("peer1 has not begun"), "{errors}");
}

// guarantees: K3, I12
#[tokio::test(flavor = "multi_thread")]
async fn a_scrub_finds_a_block_that_a_wrong_bit_in_the_index_hides_and_brings_it_back() {
    let cluster = TestCluster::start(1).await;
    let cid = upload(&cluster, 0, "wrap-with-directory=true", &[1, 2]).await;
    settled(&cluster, 0, &cid, 1).await;
    let path = format!("{cid}/file");
    let resolved = cluster.ctl_json(0, &["ls", &cid]).await;
    let hash = resolved["cid"].as_str().unwrap().parse::<cid::Cid>().unwrap().hash().to_bytes();
    let short_key = HashFunction::of_name("blake3").unwrap().digest(&hash);
    // The header of a row of the table `short_keys`: its size, the number 0, a blob of 6 bytes, and the ID in one byte.
    let entry = [&[4, 8, 24, 1], &short_key.digest()[..6]].concat();
    with_stopped_connector(&cluster, 0, || assert!(stored::damage_store(cluster.peer(0), &entry) > 0)).await;
    cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();

    let (code, _, errors) = cluster.run_ctl(0, &["ipfs", "scrub", "--wait"]).await;
    assert!(code != 0 || cat(&cluster, 0, &path).await.is_some(), "{errors}");
    eventually("a clean scrub", || async {
        (cluster.run_ctl(0, &["ipfs", "scrub", "--wait"]).await.0 == 0).then_some(())
    })
    .await;
    assert_eq!(cat(&cluster, 0, &path).await, Some(stored::file(&[1, 2])));
}

// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_lost_its_index_gets_back_what_it_cannot_save() {
    let cluster = TestCluster::start(2).await;
    let cid = upload(&cluster, 0, "", &[1, 2]).await;
    settled(&cluster, 0, &cid, 2).await;
    let (peer, connector) = (cluster.peer(0), cluster.peer(0).service(ServiceKind::Connector).unwrap());
    connector.stop().await;
    std::fs::write(peer.folder.join("ipfs/store.db"), [7; 50_000]).unwrap();
    connector.resume().await;
    peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
    assert!(std::fs::read_to_string(connector.log_file().unwrap()).unwrap().contains("lost or damaged"));
    let root = cid.parse().unwrap();
    eventually("the root", || async { pinfold_tests::content::get_block(&mut cluster.blocks(0), &root).await.ok() })
        .await;
    settled(&cluster, 0, &cid, 2).await;
    summary_when(&cluster, "two copies", |summary| summary.under_replicated + summary.damaged + summary.lost == 0)
        .await;
    cluster.peer(1).service(ServiceKind::Connector).unwrap().kill().await;
    assert_eq!(cat(&cluster, 0, &cid).await, Some(stored::file(&[1, 2])));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_garbage_that_a_rebuild_has_found_can_be_purged_and_collected() {
    let cluster = TestCluster::start(1).await;
    let peer = cluster.peer(0);
    let kept = upload(&cluster, 0, "", &[1, 2]).await;
    let purged = upload(&cluster, 0, "", &[3, 4]).await;
    let removed = upload(&cluster, 0, "", &[5, 6]).await;
    settled(&cluster, 0, &removed, 1).await;
    // This ends the leases of the uploads.
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    for cid in [&purged, &removed] {
        cluster.ctl_prints(0, &["pin", "rm", "--wait", cid]).await;
    }
    with_stopped_connector(&cluster, 0, || std::fs::write(peer.folder.join("ipfs/store.db.is-damaged"), "").unwrap())
        .await;
    peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();

    cluster.ctl_prints(0, &["pin", "rm", "--purge", "--no-status", &purged]).await;
    eventually("the purge", || async { (!stored::has_all(peer, &[3]) && !stored::has_all(peer, &[4])).then_some(()) })
        .await;
    assert!(stored::has_all(peer, &[5, 6]));
    eventually("the collection", || async {
        cluster.run_ctl(0, &["ipfs", "gc"]).await;
        (!stored::has_all(peer, &[5])).then_some(())
    })
    .await;
    assert_eq!(cat(&cluster, 0, &kept).await, Some(stored::file(&[1, 2])));
}
