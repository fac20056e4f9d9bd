//! Uploads whose commits a power cut has cost the index.

use super::*;

/// Returns a store whose index has lost a small upload, and the ID of its hold. The upload shares a leaf with garbage.
async fn after_power_cut(blocks: &[Verified]) -> (TempDir, u64) {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    store.enqueue(blocks[1..2].to_vec(), None).await.unwrap().on_disk().await.unwrap();
    let image = crash_image(&store).await;
    let hold = store.put_finished(blocks.to_vec(), blocks[0].cid(), Privacy::Public).await.unwrap();
    for pack in pack_files(folder.path()) {
        fs::copy(&pack, image.path().join(PACKS).join(pack.file_name().unwrap())).unwrap();
    }
    store.close().await;
    (image, hold)
}

// guarantees: D3
#[tokio::test]
async fn a_small_upload_gets_its_hold_back_from_the_pack() {
    let blocks = tree(0, 3);
    let (folder, id) = after_power_cut(&blocks).await;
    let store = open(&folder).await;

    let [hold] = &store.holds(&[id]).await.unwrap()[..] else { panic!("the hold is lost") };
    assert_eq!((hold.stage, &hold.note), (Stage::Waiting, &blocks[0].cid().to_bytes()));
    assert_eq!((collect(&store, Cutoff::Age(0)).await, count_intact(&store, &blocks).await), (0, 4));

    // It comes back only once.
    store.end_holds(&[id], Release::Unwanted).await.unwrap();
    let image = crash_image(&store).await;
    assert_eq!(collect(&open(&image).await, Cutoff::Age(0)).await, 4);
}

#[tokio::test]
async fn a_read_only_disk_serves_what_its_index_has_lost() {
    let blocks = tree(0, 3);
    let (folder, _) = after_power_cut(&blocks).await;
    let store = Store::open(Options { is_read_only: true, ..options(folder.path()) }).await.unwrap();
    assert_eq!((store.usage().blocks, count_intact(&store, &blocks).await), (1, 4));
    let cids: Vec<Cid> = blocks.iter().map(|block| *block.cid()).collect();
    assert!(!store.get_run(&cids, crate::store::Reader::Stranger).await.unwrap().contains(&None));
}

#[tokio::test]
async fn the_hold_of_a_failed_upload_is_not_replayed_by_its_own_process() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 3);
    let refuse = "CREATE TRIGGER refuse BEFORE INSERT ON holds BEGIN SELECT raise(ABORT, 'no space'); END";
    sqlx::query(refuse).execute(&store.shared.database.writer).await.unwrap();
    store.put_finished(blocks.clone(), blocks[0].cid(), Privacy::Public).await.unwrap_err();
    sqlx::query("DROP TRIGGER refuse").execute(&store.shared.database.writer).await.unwrap();

    tidy(&store).await;

    assert_eq!(collect(&store, Cutoff::Age(0)).await, 4);
}
