//! Stores whose index is lost or damaged. `ipfs-connector/tests/node/sweep/` tries every sector.

use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use super::*;
use crate::store::Reader;

/// Returns how many of 501 blocks are left after the database has been harmed. 50 of them are files.
async fn survivors(harm: impl FnOnce(&Path)) -> usize {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 500);
    pin(&store, &blocks).await;
    store.close().await;
    harm(&folder.path().join("store.db"));

    let mut store = open(&folder).await;
    if store.adoption().is_none() {
        let mut position = 0;
        let error = loop {
            match store.scrub_after(position).await {
                Ok(step) => position = step.expect("the damage is not noticed").position,
                Err(error) => break error,
            }
        };
        assert!(error.to_string().contains("is rebuilt"), "{error}");
        store.close().await;
        store = open(&folder).await;
    }
    assert!(store.warning().unwrap().contains("lost or damaged"));
    adopt(&store).await;
    // The pins are lost, and their owner needs time to bring them back.
    assert_eq!((collect(&store, Cutoff::Age(0)).await, store.warning()), (0, None));
    count_intact(&store, &blocks).await
}

#[tokio::test]
async fn a_lost_index_leaves_the_large_blocks() {
    assert_eq!(survivors(|file| fs::remove_file(file).unwrap()).await, 50);
}

// guarantees: I12
#[tokio::test]
async fn a_damaged_page_of_the_index_costs_only_the_blocks_on_it() {
    let left = survivors(|path| {
        let at = fs::read(path).unwrap().windows(1000).position(|window| window == leaf(251, 1000).data()).unwrap();
        let file = fs::File::options().write(true).open(path).unwrap();
        file.write_all_at(&[0xff; 512], (at - at % (16 * 1024)) as u64).unwrap();
    });
    assert!((497..=501).contains(&left.await));
}

#[tokio::test]
async fn an_index_that_cannot_be_opened_costs_no_block() {
    let left =
        survivors(|path| fs::File::options().write(true).open(path).unwrap().write_all_at(&[0xff; 16], 0).unwrap());
    assert_eq!(left.await, 501);
}

/// Makes the next start rebuild the index.
fn condemn(folder: &TempDir) {
    fs::write(folder.path().join("store.db.is-damaged"), "").unwrap();
}

fn used_bytes(folder: &TempDir) -> u64 {
    let files = fs::read_dir(folder.path()).unwrap().flatten();
    let databases = files.filter(|file| file.file_name().to_string_lossy().contains(".db"));
    databases.filter_map(|file| file.metadata().ok()).map(|file| file.blocks() * 512).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_serves_all_blocks_meanwhile_and_needs_little_space() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks: Vec<_> = (0..400).map(|number| leaf(number, 50_000)).collect();
    store.enqueue(blocks.clone(), None).await.unwrap().on_disk().await.unwrap();
    store.close().await;
    let before = used_bytes(&folder);
    condemn(&folder);

    let store = open(&folder).await;
    assert_eq!(count_intact(&store, &blocks).await, blocks.len());
    let rebuilding = tokio::spawn({
        let store = store.clone();
        async move { adopt(&store).await }
    });
    let mut most = 0;
    while !rebuilding.is_finished() {
        most = most.max(used_bytes(&folder));
        assert_eq!(count_intact(&store, &blocks[200..210]).await, 10);
    }
    rebuilding.await.unwrap();
    assert!(most < before * 3 / 2, "{most} bytes for a database of {before}");
    assert_eq!((count_intact(&store, &blocks).await, store.remains()), (blocks.len(), Vec::new()));
}

#[tokio::test]
async fn a_rebuild_finds_the_blocks_that_were_only_in_the_wal() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 50);
    pin(&store, &blocks).await;
    let image = crash_image(&store).await;
    assert!(!fs::read(image.path().join("store.db")).unwrap().windows(1000).any(|data| data == blocks[2].data()));
    condemn(&image);

    let store = open(&image).await;
    adopt(&store).await;
    assert_eq!(count_intact(&store, &blocks).await, blocks.len());
}

#[tokio::test]
async fn a_row_that_names_the_data_of_another_block_makes_nothing_overwrite_or_delete_it() {
    for is_repaired in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let store = open(&folder).await;
        let blocks = [leaf(0, 100), leaf(1, 100)];
        pin(&store, &blocks[..1]).await;
        store.enqueue(blocks[1..].to_vec(), None).await.unwrap().on_disk().await.unwrap();
        sqlx::query("UPDATE blocks SET small = 1 WHERE small = 2")
            .execute(&store.shared.database.writer)
            .await
            .unwrap();

        // Either may notice the damage, and fail.
        if is_repaired {
            let _ = store.enqueue(blocks[1..].to_vec(), None).await.unwrap().on_disk().await;
        } else {
            let _ = store.collect(Cutoff::Age(0), Rescued::Expire, u32::MAX, u64::MAX).await;
        }
        store.close().await;
        let store = open(&folder).await;
        adopt(&store).await;
        assert_eq!(count_intact(&store, &blocks).await, 2, "repaired: {is_repaired}");
    }
}

#[tokio::test]
async fn rescued_blocks_go_after_a_week_of_running_time_unless_a_damaged_copy_may_need_them() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 5);
    pin(&store, &blocks).await;
    store.close().await;
    condemn(&folder);
    let store = open(&folder).await;
    adopt(&store).await;
    assert_eq!(collect(&store, Cutoff::Age(0)).await, 0);

    let later = "UPDATE meta SET value = value + 8 * 24 * 3600 WHERE key = 'clock'";
    sqlx::query(later).execute(&store.shared.database.writer).await.unwrap();
    store.close().await;
    let store = open(&folder).await;
    assert!(store.collect(Cutoff::Age(0), Rescued::Keep, u32::MAX, u64::MAX).await.unwrap().removed.is_empty());
    assert_eq!(collect(&store, Cutoff::Age(0)).await, blocks.len());
}

#[tokio::test]
async fn strangers_get_rescued_blocks_only_when_a_pin_needs_them() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = [leaf(1, 500_000)];
    let cids = [*blocks[0].cid()];
    pin(&store, &blocks).await;
    store.pin_removed(&cids[0]).await.unwrap();
    store.close().await;
    fs::remove_file(folder.path().join("store.db")).unwrap();

    let store = open(&folder).await;
    let is_served = async |reader| store.get_run(&cids, reader).await.unwrap()[0].is_some();
    assert!(is_served(Reader::Member).await && !is_served(Reader::Stranger).await);
    adopt(&store).await;
    assert!(is_served(Reader::Member).await && !is_served(Reader::Stranger).await);
    pin(&store, &blocks).await;
    assert!(is_served(Reader::Stranger).await);
}
