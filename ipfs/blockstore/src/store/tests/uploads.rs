//! What an unfinished upload holds.

use super::*;
use crate::store::{Holding, UnfinishedUpload};

#[tokio::test]
async fn an_upload_can_hold_only_its_own_blocks() {
    for (holding, expected) in [(Holding::Dags, 2), (Holding::OwnBlocks, 0)] {
        let folder = tempfile::tempdir().unwrap();
        let store = open(&folder).await;
        let old = [leaf(1, 100), leaf(2, 100)];
        store.enqueue(old.to_vec(), None).await.unwrap().on_disk().await.unwrap();

        let hold = store.open_hold();
        hold.set_holding(holding);
        let own = leaf(3, 100);
        let folder_of_own = parent(4, [&own]);
        let mixed = parent(5, [&old[0], &old[1], &folder_of_own]);
        let new = [own, folder_of_own, mixed.clone(), parent(6, [&mixed])];
        put(&store, &new[..1], &hold).await;
        put(&store, &new[1..], &hold).await;

        collect(&store, Cutoff::Age(0)).await;
        assert_eq!((count_intact(&store, &old).await, count_intact(&store, &new).await), (expected, 4));

        // The tops hold the same.
        let successor = store.open_hold();
        store.hold(&successor, &store.tops(hold.id()).await.unwrap()).await.unwrap();
        drop(hold);
        assert_eq!(collect(&store, Cutoff::Age(0)).await, 0);
        drop(successor);
        assert_eq!(collect(&store, Cutoff::Age(0)).await, expected + 4);
    }
}

#[tokio::test]
async fn an_upload_remembers_its_reservation() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let running = store.upload(b"new", u64::MAX).await.unwrap();
    assert_eq!(store.unused_uploads(), []);
    drop(running);
    store.close().await;

    let store = open(&folder).await;
    let expected = UnfinishedUpload { key: b"new".to_vec(), reservation: u64::MAX, is_recent: true };
    assert_eq!(store.unused_uploads(), [expected]);
}

#[tokio::test]
async fn strangers_get_no_block_of_a_small_upload_that_its_root_does_not_lead_to() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let (blocks, stray) = (tree(0, 1), leaf(9, 100));
    store
        .put_finished([&blocks[..], std::slice::from_ref(&stray)].concat(), blocks[0].cid(), Privacy::Public)
        .await
        .unwrap();

    let served = store.get_run(&[*blocks[1].cid(), *stray.cid()], crate::store::Reader::Stranger).await.unwrap();

    assert_eq!(served, [Some(blocks[1].clone()), None]);
}
