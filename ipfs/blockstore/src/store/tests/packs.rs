//! Erasing and compaction, on file systems with and without holes.

use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::AtomicBool;

use super::*;

/// From a few bytes to more than a cell.
fn mixed(numbers: std::ops::Range<u64>) -> Vec<Verified> {
    let sizes = [40, 700, 4096, 9000, 300, 30_000, 262_144, 2000];
    numbers.map(|number| unique(number, sizes[number as usize % sizes.len()])).collect()
}

#[tokio::test]
async fn no_byte_of_a_collected_block_stays_and_its_neighbours_do() {
    for has_holes in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let store = open_with(&folder, has_holes).await;
        let mut kept = mixed(0..80);
        pin_each(&store, &kept).await;
        // The second round removes blocks that the first has moved.
        for nth in [3, 2] {
            let removed;
            (removed, kept) = each_nth(kept, nth);
            unpin_each(&store, &removed).await;
            assert!(removed.iter().all(|block| has_bytes(folder.path(), block)));

            assert_eq!(collect(&store, Cutoff::Age(0)).await, removed.len());

            assert!(removed.iter().all(|block| !has_bytes(folder.path(), block)));
            assert_eq!((count_intact(&store, &kept).await, scrub(&store).await), (kept.len(), 0));
        }
    }
}

#[tokio::test]
async fn a_damaged_block_keeps_its_pages_until_it_is_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = [unique(1, 500), unique(2, 500)];
    pin_each(&store, &blocks).await;
    damage(&store, &blocks[0], false).await;
    unpin_each(&store, &blocks[1..]).await;

    assert_eq!(collect(&store, Cutoff::Age(0)).await, 1);

    assert_eq!(store.erase_removed().await.unwrap().in_the_way, 1);
    assert!(store.warning().unwrap().contains("removed blocks"));
    assert!(has_bytes(folder.path(), &blocks[0]));
    pin(&store, &blocks[..1]).await;
    assert_eq!(store.erase_removed().await.unwrap().in_the_way, 0);
    assert_eq!((count_intact(&store, &blocks[..1]).await, has_bytes(folder.path(), &blocks[1])), (1, false));
    assert_eq!(store.warning(), None);
}

#[tokio::test]
async fn the_packs_hold_little_more_than_the_content_after_ten_times_as_much_has_come_and_gone() {
    for has_holes in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let store = open_with(&folder, has_holes).await;
        let mut kept = Vec::new();
        for round in 0..10 {
            let new = mixed(round * 160..(round + 1) * 160);
            pin_each(&store, &new).await;
            let (staying, removed) = each_nth(new, 11);
            kept.extend(staying);
            unpin_each(&store, &removed).await;
            collect(&store, Cutoff::Age(0)).await;
            tidy(&store).await;
        }
        // The open pack may waste a few megabytes more.
        store.shared.finish_packs().await;
        tidy(&store).await;
        store.close().await;

        let used: u64 = pack_files(folder.path()).iter().map(|path| path.metadata().unwrap().blocks() * 512).sum();
        assert!(used * 4 <= store.usage().bytes * 5, "{used} bytes for {:?}", store.usage());
        assert_eq!(count_intact(&open(&folder).await, &kept).await, kept.len());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_block_that_is_being_moved_is_never_missed_or_taken_for_damaged() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks: Vec<Verified> = (0..60).map(|number| unique(number, 200)).collect();
    pin_each(&store, &blocks).await;
    let is_done = AtomicBool::new(false);

    let removing = async {
        for block in &blocks[1..] {
            store.pin_removed(block.cid()).await.unwrap();
            assert_eq!(collect(&store, Cutoff::Age(0)).await, 1);
        }
        is_done.store(true, Ordering::Relaxed);
    };
    let reading = async {
        while !is_done.load(Ordering::Relaxed) {
            assert_eq!((count_intact(&store, &blocks[..1]).await, scrub(&store).await), (1, 0));
        }
    };
    tokio::join!(removing, reading);

    assert!(!store.has_damage());
}

#[tokio::test]
async fn a_deleted_pack_is_noticed_and_takes_no_more_blocks() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = mixed(0..2);
    pin(&store, &blocks[..1]).await;

    fs::remove_dir_all(folder.path().join(PACKS)).unwrap();

    pin(&store, &blocks[1..]).await;
    store.find_missing_after(0).await.unwrap();
    assert_eq!(store.damaged_pins().await.unwrap().unwrap(), [*blocks[0].cid()]);
    assert_eq!(count_intact(&store, &blocks[1..]).await, 1);
}

#[tokio::test]
async fn a_pack_with_the_number_of_another_is_adopted_and_not_erased_in_its_place() {
    for is_own_pack_deleted in [false, true] {
        let (own, foreign) = (mixed(0..8), mixed(8..32));
        let folders = [store_with(&own).await, store_with(&foreign).await];
        if is_own_pack_deleted {
            fs::remove_file(&pack_files(folders[0].path())[0]).unwrap();
        }
        let file = &pack_files(folders[1].path())[0];
        fs::copy(file, folders[0].path().join(PACKS).join(file.file_name().unwrap())).unwrap();

        let store = open(&folders[0]).await;

        assert_eq!(count_intact(&store, &own).await, if is_own_pack_deleted { 0 } else { own.len() });
        let hold = store.open_hold();
        store.hold(&hold, &Vec::from_iter(foreign.iter().map(|block| *block.cid()))).await.unwrap();
        unpin_each(&store, &own).await;
        collect(&store, Cutoff::Age(0)).await;
        tidy(&store).await;
        assert_eq!(count_intact(&store, &foreign).await, foreign.len());
        assert!(own.iter().all(|block| !has_bytes(folders[0].path(), block)));
    }
}

async fn damage_header(store: &Store, block: &Verified) {
    let place = place_of(store, block).await.unwrap();
    let file = fs::File::options().write(true).open(store.shared.packs.path(place.pack).unwrap()).unwrap();
    file.write_all_at(b"rotten", place.offset + 20).unwrap();
}

/// Builds a new index from the records alone, because the pack has no table yet.
async fn rebuilt(store: &Store) -> (TempDir, Store) {
    let image = crash_image(store).await;
    for name in ["store.db", "store.db-wal"] {
        fs::remove_file(image.path().join(name)).unwrap();
    }
    let store = open(&image).await;
    adopt(&store).await;
    (image, store)
}

#[tokio::test]
async fn a_scrub_replaces_a_record_whose_header_is_damaged() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = mixed(0..8);
    pin_each(&store, &blocks).await;
    damage_header(&store, &blocks[1]).await;
    damage_header(&store, &blocks[6]).await;

    assert_eq!(scrub(&store).await, 0);

    let (_image, store) = rebuilt(&store).await;
    assert_eq!(count_intact(&store, &blocks).await, blocks.len());
}

#[tokio::test]
async fn what_a_rebuild_cannot_read_goes_when_no_pin_lacks_a_block() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let (kept, lost) = ([unique(1, 3000)], [unique(2, LARGE)]);
    pin(&store, &kept).await;
    pin(&store, &lost).await;
    damage_header(&store, &lost[0]).await;
    let (image, store) = rebuilt(&store).await;
    pin(&store, &kept).await;
    store.pin_started(lost[0].cid(), PinMode::Recursive, Exposure::All).await.unwrap();

    for is_lacking in [true, false] {
        assert!(store.has_rescued().await.unwrap());
        store.give_up_unreadable(&mut Worker::in_steps("collection", "block").begin().await).await.unwrap();
        tidy(&store).await;
        assert_eq!((has_bytes(image.path(), &lost[0]), count_intact(&store, &kept).await), (is_lacking, 1));
        store.pin_removed(lost[0].cid()).await.unwrap();
        store.settle().await.unwrap();
    }
}

#[tokio::test]
async fn a_pack_that_cannot_be_erased_is_reported_and_holds_up_no_other() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = mixed(0..2);
    for block in blocks.chunks(1) {
        pin(&store, block).await;
        store.shared.finish_packs().await;
    }
    tidy(&store).await;
    let first = store.shared.packs.path(1).unwrap();
    let away = folder.path().join("away");
    fs::rename(&first, &away).unwrap();
    fs::create_dir(&first).unwrap();
    unpin_each(&store, &blocks).await;

    assert_eq!(collect(&store, Cutoff::Age(0)).await, 2);

    assert!(!has_bytes(folder.path(), &blocks[1]));
    assert!(store.warning().unwrap().contains("removed blocks"));
    fs::remove_dir(&first).unwrap();
    fs::rename(&away, &first).unwrap();
    tidy(&store).await;
    assert_eq!((has_bytes(folder.path(), &blocks[0]), store.warning()), (false, None));
}

#[tokio::test]
async fn a_purge_leaves_no_byte_of_the_rows_of_earlier_formats() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks: Vec<Verified> = (0..60).map(|number| unique(number, if number < 8 { 30_000 } else { 300 })).collect();
    pin_each(&store, &blocks).await;
    make_old(&store, &blocks).await;
    let (purged, kept) = each_nth(blocks[4..].to_vec(), 2);
    // An ordinary collection has taken some of them before.
    unpin_each(&store, &purged[..10]).await;
    assert_eq!(collect(&store, Cutoff::Age(0)).await, 10);
    unpin_each(&store, &purged).await;

    store.purge(&Vec::from_iter(purged.iter().map(|block| *block.cid())), &[]).await.unwrap();
    assert_eq!(collect(&store, Cutoff::Purged).await, purged.len() - 10);
    let wal = fs::metadata(folder.path().join("store.db-wal")).unwrap();
    assert_eq!(wal.len(), 0, "most bytes go at once, even if the worker is paused");
    let folder = crash_image(&store).await;
    let store = open(&folder).await;
    assert!(store.warning().unwrap().contains("purged blocks may still be in the index"));
    store.erase_purged_rows(&mut Worker::in_steps("compaction", "block").begin().await).await.unwrap();

    for name in ["store.db", "store.db-wal"] {
        let file = fs::read(folder.path().join(name)).unwrap();
        let is_in_file = |piece: &[u8]| memchr::memmem::find(&file, piece).is_some();
        assert!(!purged.iter().any(|block| block.data().chunks(100).any(is_in_file)), "{name}");
    }
    assert!(!purged.iter().any(|block| has_bytes(folder.path(), block)));
    assert_eq!((count_intact(&store, &kept).await, scrub(&store).await, store.warning()), (kept.len(), 0, None));

    // The next purge has nothing to do with the index.
    unpin_each(&store, &kept).await;
    store.purge(&[*kept[0].cid()], &[]).await.unwrap();
    assert_eq!((collect(&store, Cutoff::Purged).await, store.warning()), (1, None));
    let image = crash_image(&store).await;
    assert!(open(&image).await.adoption().is_none());
}

/// Returns a closed store whose only pack has these blocks.
async fn store_with(blocks: &[Verified]) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    pin_each(&store, blocks).await;
    store.close().await;
    folder
}

#[tokio::test]
async fn the_blocks_of_a_pack_that_is_copied_in_count_as_rescued() {
    let blocks = mixed(0..8);
    let (source, target) = (store_with(&blocks).await, store_with(&mixed(8..9)).await);
    let file = &pack_files(source.path())[0];
    fs::copy(file, target.path().join(PACKS).join(file.file_name().unwrap())).unwrap();

    let store = open(&target).await;

    assert_eq!((collect(&store, Cutoff::Age(0)).await, count_intact(&store, &blocks).await), (0, blocks.len()));
}

#[tokio::test]
async fn a_second_name_of_a_pack_is_no_second_copy() {
    let blocks = mixed(0..8);
    let folder = store_with(&blocks).await;
    let file = &pack_files(folder.path())[0];
    let name = file.file_name().unwrap().to_str().unwrap().replace("00000001-", "00000007-");
    fs::hard_link(file, file.with_file_name(name)).unwrap();

    let store = open(&folder).await;
    tidy(&store).await;

    assert_eq!(count_intact(&store, &blocks).await, blocks.len());
}

#[tokio::test]
async fn the_blocks_of_concurrent_uploads_stay_together() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let holds = [store.open_hold(), store.open_hold()];
    let blocks: Vec<Verified> = (0..20).map(|number| unique(number, 1000)).collect();
    let mut queued = Vec::new();
    for (block, hold) in blocks.iter().zip(holds.iter().cycle()) {
        queued.push(store.enqueue(vec![block.clone()], Some(hold)).await.unwrap());
    }
    let mut places = Vec::new();
    for (at, (block, queued)) in blocks.iter().zip(queued).enumerate() {
        queued.on_disk().await.unwrap();
        places.push((place_of(&store, block).await, at % 2));
    }

    places.sort();

    assert_eq!(places.chunk_by(|one, other| one.1 == other.1).count(), 2);
}
