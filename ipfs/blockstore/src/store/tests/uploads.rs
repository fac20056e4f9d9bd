//! What the temporary pin of an upload holds.

use std::sync::Arc;

use super::*;
use crate::store::{Holding, ReservedUpload, TempPin};

async fn put(store: &Store, blocks: &[Verified], temp_pin: &Arc<TempPin>) {
    store.enqueue(blocks.to_vec(), Some(temp_pin)).await.unwrap().on_disk().await.unwrap();
}

#[tokio::test]
async fn an_upload_can_hold_only_its_own_blocks() {
    for (holding, expected) in [(Holding::Dags, 2), (Holding::OwnBlocks, 0)] {
        let folder = tempfile::tempdir().unwrap();
        let store = open(&folder).await;
        let old = [leaf(1, 100), leaf(2, 100)];
        store.enqueue(old.to_vec(), None).await.unwrap().on_disk().await.unwrap();

        let temp_pin = store.temp_pin();
        temp_pin.set_holding(holding);
        let own = leaf(3, 100);
        let folder_of_own = parent(4, [&own]);
        let mixed = parent(5, [&old[0], &old[1], &folder_of_own]);
        let new = [own, folder_of_own, mixed.clone(), parent(6, [&mixed])];
        put(&store, &new[..1], &temp_pin).await;
        put(&store, &new[1..], &temp_pin).await;

        collect(&store, Cutoff::Age(0)).await;
        assert_eq!((count_intact(&store, &old).await, count_intact(&store, &new).await), (expected, 4));

        // The tops hold the same.
        let successor = store.temp_pin();
        store.hold(&successor, &store.tops(&temp_pin, &[], 10).await.unwrap()).await.unwrap();
        drop(temp_pin);
        assert_eq!(collect(&store, Cutoff::Age(0)).await, 0);
        store.abandon(store.finish(&successor));
        assert_eq!(collect(&store, Cutoff::Age(0)).await, expected + 4);
    }
}

#[tokio::test]
async fn an_upload_remembers_its_reservation() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    store.upload(b"old", None).await.unwrap();
    let running = store.upload(b"new", Some(u64::MAX)).await.unwrap();
    assert_eq!(store.reserved_uploads(), []);
    drop(running);
    store.close().await;

    let store = open(&folder).await;
    let expected = ReservedUpload { key: b"new".to_vec(), reservation: u64::MAX, is_recent: true };
    assert!(store.has_upload(b"old") && store.reserved_uploads() == [expected]);
}
