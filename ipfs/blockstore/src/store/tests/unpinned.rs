use super::*;
use crate::store::{Unpinned, UnpinnedSums};

async fn keep(store: &Store, user: &str, blocks: &[Verified]) {
    let temp_pin = store.temp_pin();
    store.enqueue(blocks.to_vec(), Some(&temp_pin)).await.unwrap().on_disk().await.unwrap();
    let bytes = blocks.iter().map(|block| block.data().len() as u64).sum();
    store.keep_unpinned(temp_pin, Unpinned { user: user.to_owned(), is_charged: true, bytes }).await.unwrap();
    store.end_temp_pins().await.unwrap();
}

#[tokio::test]
async fn an_upload_without_a_pin_counts_once_and_outlasts_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    for _ in 0..2 {
        keep(&store, "bob", &[leaf(1, 1000)]).await;
    }
    let sums = UnpinnedSums { uploads: 1, bytes: 1000, shared_bytes: 0, charged: [("bob".to_owned(), 1000)].into() };
    assert_eq!(store.unpinned_sums(), sums);

    let image = crash_image(&store).await;
    let store = open(&image).await;
    store.end_temp_pins().await.unwrap();
    assert_eq!((collect(&store, Cutoff::Age(0)).await, store.unpinned_sums()), (0, sums));

    let kept = store.unpinned_after(0, Some("bob")).await.unwrap();
    assert_eq!(kept[0].tops, [*leaf(1, 1000).cid()]);
    store.release_unpinned(&[kept[0].id]).await.unwrap();
    assert_eq!((store.never_pinned_garbage().await.unwrap().0, store.unpinned_sums().bytes), (1000, 0));
    assert_eq!(collect(&store, Cutoff::Age(0)).await, 1);
}

#[tokio::test]
async fn a_purge_releases_only_the_own_uploads_that_lie_wholly_within_its_dag() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let leaves = [1, 2, 3, 4].map(|number| leaf(number, 100));
    let root = parent(0, &leaves[..3]);
    keep(&store, "bob", &leaves[..1]).await;
    keep(&store, "eve", &leaves[1..2]).await;
    keep(&store, "bob", &leaves[2..]).await;
    keep(&store, "bob", std::slice::from_ref(&root)).await;

    store.release_unpinned_within(&[*root.cid()], Some("bob")).await.unwrap();
    assert_eq!(collect(&store, Cutoff::Age(0)).await, 2);
    assert_eq!(count_intact(&store, &leaves[1..]).await, 3);
}

#[tokio::test]
async fn repeated_and_pinned_blocks_free_no_space() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let leaves = [leaf(1, 1000), leaf(2, 50_000)];
    let roots = [parent(1, &leaves), parent(2, &leaves)];
    for root in &roots {
        keep(&store, "bob", &[&leaves[..], std::slice::from_ref(root)].concat()).await;
    }
    pin(&store, &leaves[1..]).await;

    let expected = 1000 + 2 * roots[0].data().len() as u64;
    assert_eq!(store.measure_unpinned().await.unwrap(), expected);
    assert_eq!(store.unpinned_sums().own_bytes(), expected);
}

#[tokio::test]
async fn uploads_without_a_pin_outlast_a_rebuild_and_an_interrupted_rebuild() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = open(&folder).await;
    let blocks = tree(0, 20);
    keep(&store, "bob", &blocks).await;
    let sums = store.unpinned_sums();
    keep(&store, "eve", &[leaf(1000, 10)]).await;
    store.save_unpinned_list().await.unwrap();
    store.release_unpinned_within(&[*leaf(1000, 10).cid()], None).await.unwrap();
    assert_eq!(collect(&store, Cutoff::Age(0)).await, 1);

    for _ in 0..2 {
        fs::write(folder.path().join("store.db.is-damaged"), "").unwrap();
        store.close().await;
        store = open(&folder).await;
        store.save_unpinned_list().await.unwrap();
    }
    assert!(store.unpinned_after(0, None).await.unwrap_err().to_string().contains("being rebuilt"));
    adopt(&store).await;
    store.restore_unpinned().await.unwrap();
    store.collect(Cutoff::Age(0), Rescued::Release, u32::MAX, u64::MAX).await.unwrap();
    assert_eq!(count_intact(&store, &blocks).await, blocks.len());
    assert_eq!(store.unpinned_sums(), sums);
}
