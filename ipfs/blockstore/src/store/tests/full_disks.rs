//! A full disk can be freed.

use std::io::Write as _;

use pinfold_base::disk::Disk;
use pinfold_test_support::skip::lacks;
use pinfold_test_support::small_disk::SmallDisk;

use super::*;

const MIB: u64 = 1024 * 1024;

fn mount(folder: &TempDir, size: &str) -> Option<SmallDisk> {
    let disk = SmallDisk::mount_over(folder.path(), size);
    if disk.is_none() {
        lacks("permission to mount a tmpfs");
    }
    disk
}

fn fill(folder: &TempDir) {
    let mut filler = fs::File::options().create(true).append(true).open(folder.path().join("filler")).unwrap();
    while filler.write_all(&[1; 4096]).is_ok() {}
}

fn free_bytes(folder: &TempDir) -> u64 {
    Disk::of(folder.path()).unwrap().free_bytes
}

/// Does what a collection of the node does.
async fn free(store: &Store) {
    store.use_reserve();
    store.release_dropped().await.unwrap();
    store.settle().await.unwrap();
    loop {
        let step = store.collect(Cutoff::Age(0), Rescued::Expire, 256, u64::MAX).await.unwrap();
        assert_eq!(step.failures, [""; 0]);
        if step.removed.is_empty() {
            break;
        }
    }
    tidy(store).await;
    store.renew_reserve();
}

#[tokio::test]
async fn garbage_between_needed_blocks_is_freed_with_and_without_holes() {
    for has_holes in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let Some(_disk) = mount(&folder, "120m") else { return };
        let store = open(&folder).await;
        let blocks: Vec<Verified> = (0..1500).map(|number| unique(number, 12_000)).collect();
        pin_each(&store, &blocks).await;
        let (removed, kept) = each_nth(blocks, 2);
        unpin_each(&store, &removed).await;
        store.close().await;
        let store = open_with(&folder, has_holes).await;
        fill(&folder);

        free(&store).await;

        assert!(free_bytes(&folder) > 4 * MIB, "{}", free_bytes(&folder));
        assert_eq!(count_intact(&store, &kept).await, kept.len());
    }
}

/// The WAL is empty after a start, and must not outgrow the reserve.
#[tokio::test]
async fn many_small_blocks_are_freed_on_a_disk_that_has_filled_since_the_start() {
    let folder = tempfile::tempdir().unwrap();
    let Some(_disk) = mount(&folder, "200m") else { return };
    let store = open(&folder).await;
    let leaves: Vec<Verified> = (0..10_000).map(|number| unique(number, 300)).collect();
    let folders: Vec<Verified> = leaves.chunks(100).map(|leaves| parent(0, leaves)).collect();
    let blocks = [vec![parent(1, &folders)], folders, leaves].concat();
    pin(&store, &blocks).await;
    store.close().await;
    let store = open(&folder).await;
    fill(&folder);

    store.pin_removed(blocks[0].cid()).await.unwrap();
    free(&store).await;

    assert_eq!(store.usage().blocks, 0);
}

#[tokio::test]
async fn a_collection_that_frees_nothing_leaves_a_reserve_for_the_next() {
    let folder = tempfile::tempdir().unwrap();
    let Some(_disk) = mount(&folder, "40m") else { return };
    let store = open(&folder).await;
    let blocks = tree(0, 50);
    pin(&store, &blocks).await;
    store.close().await;
    let store = open(&folder).await;
    fill(&folder);
    free(&store).await;
    fill(&folder);

    store.pin_removed(blocks[0].cid()).await.unwrap();
    free(&store).await;

    assert_eq!(store.usage().blocks, 0);
}

/// Earlier releases left an empty file where the file system cannot allocate space.
#[tokio::test]
async fn an_empty_file_is_no_reserve() {
    let folder = tempfile::tempdir().unwrap();
    let reserve = folder.path().join("reserve");
    fs::write(&reserve, "").unwrap();
    open(&folder).await;
    assert_eq!(reserve.metadata().unwrap().len(), 4 * MIB);
}

#[tokio::test]
async fn a_damaged_block_at_the_end_of_a_pack_neither_stops_the_erasing_nor_fills_the_disk() {
    let folder = tempfile::tempdir().unwrap();
    let Some(_disk) = mount(&folder, "60m") else { return };
    let store = open_with(&folder, false).await;
    let blocks: Vec<Verified> = (0..100).map(|number| unique(number, 100_000)).collect();
    pin_each(&store, &blocks).await;
    damage(&store, &blocks[99], false).await;
    assert_eq!(scrub(&store).await, 1);
    unpin_each(&store, &blocks[..30]).await;
    let before = free_bytes(&folder);

    for _ in 0..5 {
        free(&store).await;
    }

    assert!(!has_bytes(folder.path(), &blocks[0]));
    assert!(free_bytes(&folder) + MIB > before, "{before}, {}", free_bytes(&folder));
}
