//! Blocks are found by their short keys, and served by their checksums.

use pinfold_test_support::wait::eventually;

use super::*;
use crate::store::Reader;

async fn count(store: &Store, query: &'static str) -> usize {
    sqlx::query_scalar::<_, u32>(query).fetch_one(&store.shared.database.readers).await.unwrap() as usize
}

async fn served(store: &Store, block: &Verified) -> Option<Verified> {
    store.get_run(&[*block.cid()], Reader::Member).await.unwrap().pop().flatten()
}

#[tokio::test]
async fn blocks_are_found_and_forgotten_before_and_after_their_keys_are_merged() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks: Vec<Verified> = (0..1500).map(|number| leaf(number, 8)).collect();
    let (early, late) = blocks.split_at(1000);
    store.enqueue(early.to_vec(), None).await.unwrap().on_disk().await.unwrap();
    for _ in 0..2 {
        let mut connection = store.shared.database.writer.acquire().await.unwrap();
        store.shared.merging.advance(&mut connection, 40_000, 0).await.unwrap();
    }
    assert_eq!(count(&store, "SELECT count(*) FROM short_keys WHERE merged").await, early.len());

    store.enqueue([late, &early[..10]].concat(), None).await.unwrap().on_disk().await.unwrap();
    assert_eq!(count(&store, "SELECT count(*) FROM blocks").await, blocks.len());
    assert_eq!(count_intact(&store, &blocks).await, blocks.len());
    assert_eq!(collect(&store, Cutoff::Age(0)).await, blocks.len());
    assert_eq!(count(&store, "SELECT count(*) FROM short_keys").await, 0);
}

#[tokio::test]
async fn a_checksum_serves_no_damaged_block_and_proves_no_copy() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let [flipped, forged] = [1, 2].map(|number| leaf(number, LARGE));
    store.enqueue(vec![flipped.clone(), forged.clone()], None).await.unwrap().on_disk().await.unwrap();
    assert_eq!(served(&store, &flipped).await.as_ref(), Some(&flipped));

    let wrong = leaf(3, LARGE).into_data();
    let key = Key::of(forged.cid());
    for block in [&flipped, &forged] {
        overwrite(&store, block, &wrong).await;
    }
    let forge = sqlx::query("UPDATE blocks SET checksum = ? WHERE hash = ?").bind(key.checksum(&wrong).to_vec());
    forge.bind(key.as_bytes()).execute(&store.shared.database.writer).await.unwrap();

    assert_eq!(served(&store, &flipped).await, None);
    assert_eq!(store.hash_run(&[*forged.cid()]).await.unwrap(), [None]);
}

#[tokio::test]
async fn a_missing_or_wrong_checksum_costs_no_block_and_is_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = [1, 2].map(|number| leaf(number, LARGE));
    store.enqueue(blocks.to_vec(), None).await.unwrap().on_disk().await.unwrap();
    let harm = sqlx::query("UPDATE blocks SET checksum = iif(id = 1, NULL, zeroblob(16))");
    harm.execute(&store.shared.database.writer).await.unwrap();
    let until_right = async |wanted: usize| {
        let right = "SELECT count(*) FROM blocks WHERE checksum != zeroblob(16)";
        eventually("checksums", || async { (count(&store, right).await == wanted).then_some(()) }).await;
    };

    for block in &blocks {
        assert_eq!(served(&store, block).await.as_ref(), Some(block));
    }
    until_right(1).await;
    assert_eq!(store.scrub_after(Lane::All, 0).await.unwrap().unwrap().damaged, 0);
    until_right(2).await;
}

#[tokio::test]
async fn a_pin_is_finished_at_once_only_if_its_dag_is_whole() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let (whole, partial, garbage) = (tree(0, 3), tree(10, 3), tree(20, 3));
    let upload = store.open_hold();
    store.enqueue([&whole[..], &partial[..3]].concat(), Some(&upload)).await.unwrap().on_disk().await.unwrap();
    store.enqueue(garbage.clone(), None).await.unwrap().on_disk().await.unwrap();

    for (blocks, is_finished) in [(whole, true), (partial, false), (garbage, false)] {
        assert_eq!(store.try_pin(blocks[0].cid(), PinMode::Recursive, Exposure::All).await.unwrap(), is_finished);
        let row = store.pin(blocks[0].cid()).await.unwrap().unwrap();
        assert_eq!((row.pinned.is_some(), row.pinning.is_some()), (is_finished, !is_finished));
    }
}

#[tokio::test]
async fn a_new_id_that_is_in_use_shows_a_damaged_index() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    store.enqueue(vec![leaf(1, 8)], None).await.unwrap().on_disk().await.unwrap();

    let insert = sqlx::query("INSERT INTO blocks (id, hash) VALUES (1, x'01')");
    assert!(crate::database::is_damage(&insert.execute(&store.shared.database.writer).await.unwrap_err()));
}

#[tokio::test]
async fn no_rebuild_is_announced_on_a_disk_that_cannot_record_it() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    std::fs::remove_dir_all(folder.path()).unwrap();

    let message = store.shared.database.report_damage("disk I/O error").to_string();
    assert!(message.contains("check the disk") && !message.contains("rebuilt"), "{message}");
}

#[tokio::test]
async fn the_size_of_the_index_includes_its_wal() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    store.enqueue(vec![leaf(1, 8)], None).await.unwrap().on_disk().await.unwrap();
    store.settle().await.unwrap();

    let wal_bytes = folder.path().join("store.db-wal").metadata().unwrap().len();
    assert!(store.index_bytes() > wal_bytes, "{} of {wal_bytes}", store.index_bytes());
}
