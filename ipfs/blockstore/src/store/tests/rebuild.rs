//! Stores whose index is lost or damaged. `ipfs-connector/tests/node/sweep/` tries every sector.

use std::os::unix::fs::MetadataExt as _;

use super::*;
use crate::store::Reader;

#[derive(PartialEq)]
enum Format {
    Packs,
    RowsAndFiles,
}

/// Returns how many of 501 blocks are left after the database has been harmed. 50 of them are large.
async fn survivors(format: Format, harm: impl FnOnce(&Path)) -> usize {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 500);
    pin(&store, &blocks).await;
    if format == Format::RowsAndFiles {
        make_old(&store, &blocks).await;
    }
    store.close().await;
    harm(&folder.path().join("store.db"));

    let mut store = open(&folder).await;
    if store.adoption().is_none() {
        let mut position = 0;
        let error = loop {
            match store.scrub_after(Lane::All, position).await {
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
async fn a_lost_index_costs_only_the_small_blocks_of_earlier_formats() {
    assert_eq!(survivors(Format::Packs, |file| fs::remove_file(file).unwrap()).await, 501);
    assert_eq!(survivors(Format::RowsAndFiles, |file| fs::remove_file(file).unwrap()).await, 50);
}

// guarantees: I12
#[tokio::test]
async fn a_damaged_page_of_the_index_costs_only_the_blocks_on_it() {
    let left = survivors(Format::RowsAndFiles, |path| {
        let at = fs::read(path).unwrap().windows(1000).position(|window| window == leaf(251, 1000).data()).unwrap();
        let file = fs::File::options().write(true).open(path).unwrap();
        file.write_all_at(&[0xff; 512], (at - at % (16 * 1024)) as u64).unwrap();
    });
    assert!((497..=501).contains(&left.await));
}

#[tokio::test]
async fn an_index_that_cannot_be_opened_costs_no_block() {
    let left = survivors(Format::RowsAndFiles, |path| {
        fs::File::options().write(true).open(path).unwrap().write_all_at(&[0xff; 16], 0).unwrap()
    });
    assert_eq!(left.await, 501);
}

/// Makes the next start rebuild the index.
fn condemn(folder: &TempDir) {
    fs::write(folder.path().join("store.db.is-damaged"), "").unwrap();
}

fn used_bytes(folder: &TempDir) -> u64 {
    let files = fs::read_dir(folder.path()).unwrap().flatten();
    let databases =
        files.map(|file| file.path()).filter(|path| path.file_name().unwrap().to_string_lossy().contains(".db"));
    databases
        .chain(pack_files(folder.path()))
        .filter_map(|path| path.metadata().ok())
        .map(|file| file.blocks() * 512)
        .sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_serves_all_blocks_meanwhile_and_needs_little_space() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks: Vec<_> = (0..400).map(|number| leaf(number, 50_000)).collect();
    store.enqueue(blocks.clone(), None).await.unwrap().on_disk().await.unwrap();
    make_old(&store, &blocks[..205]).await;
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
    make_old(&store, &blocks[2..3]).await;
    let image = crash_image(&store).await;
    assert!(!fs::read(image.path().join("store.db")).unwrap().windows(1000).any(|data| data == blocks[2].data()));
    condemn(&image);

    let store = open(&image).await;
    adopt(&store).await;
    assert_eq!(count_intact(&store, &blocks).await, blocks.len());
}

#[tokio::test]
async fn a_wrong_value_in_the_index_makes_nothing_overwrite_or_delete_another_block() {
    for (format, harm) in [
        (Format::RowsAndFiles, "UPDATE blocks SET small = 1 WHERE small = 2"),
        (Format::Packs, "UPDATE blocks SET place = (SELECT min(place) FROM records)"),
        (Format::Packs, "DELETE FROM records WHERE block = 1"),
        (Format::Packs, "UPDATE records SET length = 100 WHERE block = 1"),
        (Format::Packs, "UPDATE records SET place = place + 100000 WHERE block = 1"),
        (Format::Packs, "INSERT INTO doomed SELECT min(place) + 7, 1 << 40 FROM records"),
    ] {
        for is_repaired in [true, false] {
            let folder = tempfile::tempdir().unwrap();
            let store = open(&folder).await;
            let blocks = [leaf(0, 5000), leaf(1, 5000)];
            store.pin_started(blocks[0].cid(), PinMode::Recursive, Exposure::All).await.unwrap();
            store.enqueue(blocks.to_vec(), None).await.unwrap().on_disk().await.unwrap();
            if format == Format::RowsAndFiles {
                make_old(&store, &blocks).await;
            }
            sqlx::query(harm).execute(&store.shared.database.writer).await.unwrap();

            // Each may notice the damage, and fail.
            if is_repaired {
                let _ = store.enqueue(blocks[1..].to_vec(), None).await.unwrap().on_disk().await;
            } else {
                let _ = store.collect(Cutoff::Age(0), Rescued::Expire, u32::MAX, u64::MAX).await;
            }
            let _ = store.erase_removed().await;
            store.close().await;
            let store = open(&folder).await;
            adopt(&store).await;
            assert_eq!(count_intact(&store, &blocks[..1]).await, 1, "{harm}; repaired: {is_repaired}");
        }
    }
}

#[tokio::test]
async fn a_rebuild_takes_the_intact_one_of_two_records_and_no_erased_one() {
    for damaged_twin in [0, 1] {
        let folder = tempfile::tempdir().unwrap();
        let store = open(&folder).await;
        let (twice, erased) = ([unique(1, 3000)], [unique(2, LARGE)]);
        pin(&store, &twice).await;
        store.enqueue(erased.to_vec(), None).await.unwrap().on_disk().await.unwrap();
        store.shared.finish_packs().await;
        assert_eq!(collect(&store, Cutoff::Age(0)).await, 1);
        // The first record stays, because nothing erases it in time.
        damage(&store, &twice[0], false).await;
        let first = place_of(&store, &twice[0]).await.unwrap();
        pin(&store, &twice).await;
        if damaged_twin == 1 {
            damage(&store, &twice[0], false).await;
            let file = fs::File::options().write(true).open(store.shared.packs.path(first.pack).unwrap()).unwrap();
            file.write_all_at(twice[0].data(), first.offset + header_bytes(&Key::of(twice[0].cid()))).unwrap();
        }
        store.close().await;
        fs::remove_file(folder.path().join("store.db")).unwrap();

        let store = open(&folder).await;
        adopt(&store).await;
        tidy(&store).await;
        assert_eq!((count_intact(&store, &twice).await, store.usage().blocks, scrub(&store).await), (1, 1, 0));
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
    condemn(&folder);

    let store = open(&folder).await;
    let is_served = async |reader| store.get_run(&cids, reader).await.unwrap()[0].is_some();
    assert!(is_served(Reader::Member).await && !is_served(Reader::Stranger).await);
    adopt(&store).await;
    assert!(is_served(Reader::Member).await && !is_served(Reader::Stranger).await);
    pin(&store, &blocks).await;
    assert!(is_served(Reader::Stranger).await);
}
