use std::time::{Duration, SystemTime};

use super::*;

const BLOCK_BYTES: usize = 100_000;

async fn with_cache(folder: &TempDir, cache_bytes: u64) -> Store {
    let limits = Options { storage_max_bytes: Some(2_000_000), cache_bytes, ..options(folder.path()) };
    let store = Store::open(limits).await.unwrap();
    store.tidy_cache().await;
    store
}

fn leaves(numbers: std::ops::Range<u32>) -> Vec<Verified> {
    numbers.map(|number| leaf(number, BLOCK_BYTES)).collect()
}

async fn cached(store: &Store, numbers: std::ops::Range<u32>) -> Vec<u32> {
    let mut found = Vec::new();
    for (number, block) in numbers.clone().zip(leaves(numbers)) {
        if let Some(read) = store.cached_run(&[*block.cid()]).await.pop() {
            assert!(read.data() == block.data());
            found.push(number);
        }
    }
    found
}

#[tokio::test]
async fn the_oldest_block_leaves_the_cache_however_often_it_is_read() {
    let folder = tempfile::tempdir().unwrap();
    let store = with_cache(&folder, 350_000).await;
    store.add_to_cache(leaves(0..3)).await;
    assert_eq!(cached(&store, 0..1).await, [0]);
    store.add_to_cache(leaves(0..1)).await;
    store.add_to_cache(leaves(3..4)).await;

    assert_eq!(cached(&store, 0..4).await, [1, 2, 3]);
    assert_eq!((count_intact(&store, &leaves(0..4)).await, store.usage().bytes), (0, 0));
}

#[tokio::test]
async fn the_cache_yields_to_pins_and_displaces_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let store = with_cache(&folder, u64::MAX).await;
    store.add_to_cache(leaves(0..30)).await;
    assert!((1_500_000..2_000_000).contains(&store.cached_bytes()));

    for block in leaves(100..115) {
        pin(&store, &[block]).await;
        assert!(store.cached_bytes() + store.usage().bytes <= 2_000_000);
    }
    store.add_to_cache(leaves(30..60)).await;
    assert_eq!((cached(&store, 0..60).await, store.shortage()), (vec![57, 58, 59], 0));
}

#[tokio::test]
async fn a_restart_keeps_the_cached_blocks_that_are_intact_and_recent() {
    let folder = tempfile::tempdir().unwrap();
    let store = with_cache(&folder, 1_000_000).await;
    store.add_to_cache(leaves(0..4)).await;
    store.close().await;
    let file = |number| {
        let name = Key::of(leaf(number, BLOCK_BYTES).cid()).name();
        std::fs::File::options().write(true).open(folder.path().join("fetched").join(name)).unwrap()
    };
    file(0).set_len(0).unwrap();
    std::io::Write::write_all(&mut file(1), b"wrong").unwrap();
    file(2).set_modified(SystemTime::now() - Duration::from_secs(25 * 3600)).unwrap();

    let store = with_cache(&folder, 1_000_000).await;
    assert_eq!(cached(&store, 0..4).await, [3]);
    store.close().await;
    with_cache(&folder, 0).await;
    assert_eq!(std::fs::read_dir(folder.path().join("fetched")).unwrap().count(), 0);
}
