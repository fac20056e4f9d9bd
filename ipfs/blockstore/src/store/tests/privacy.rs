//! What strangers get of uploads and garbage, and after the index was lost. The model covers pins.

use super::*;

async fn count_public(store: &Store, blocks: &[Verified]) -> usize {
    store.settle().await.unwrap();
    let cids: Vec<Cid> = blocks.iter().map(|block| *block.cid()).collect();
    store.get_run(&cids, Reader::LateStranger).await.unwrap().iter().flatten().count()
}

#[tokio::test]
async fn an_upload_is_private_while_it_runs_and_as_garbage() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 12);
    let hold = store.open_hold();
    put(&store, &blocks, &hold).await;
    assert_eq!(count_public(&store, &blocks).await, 0);

    drop(hold);
    store.release_dropped().await.unwrap();
    assert_eq!((count_public(&store, &blocks).await, count_intact(&store, &blocks).await), (0, 13));

    upload(&store, &blocks, Stage::Waiting).await;
    assert_eq!(count_public(&store, &blocks).await, 13);
}

#[tokio::test]
async fn hiding_reaches_the_hold_and_the_garbage_of_an_earlier_public_upload() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let (waiting, removed, other) = (tree(0, 3), tree(100, 3), tree(2, 2));
    upload(&store, &waiting, Stage::Waiting).await;
    pin(&store, &removed).await;
    pin(&store, &other).await;
    store.pin_removed(removed[0].cid()).await.unwrap();
    assert_eq!((count_public(&store, &waiting).await, count_public(&store, &removed).await), (4, 4));

    store.hide(&[*waiting[0].cid(), *removed[0].cid()]).await.unwrap();

    assert_eq!((count_public(&store, &waiting).await, count_public(&store, &removed).await), (0, 0));
    assert_eq!(count_public(&store, &other).await, 3);
}

#[tokio::test]
async fn a_power_cut_keeps_a_small_upload_private() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 3);
    store.enqueue(vec![leaf(9, 100)], None).await.unwrap().on_disk().await.unwrap();
    let image = crash_image(&store).await;
    store.put_finished(blocks.clone(), blocks[0].cid(), Privacy::Private).await.unwrap();
    for pack in pack_files(folder.path()) {
        fs::copy(&pack, image.path().join(PACKS).join(pack.file_name().unwrap())).unwrap();
    }

    for is_read_only in [true, false] {
        let store = Store::open(Options { is_read_only, ..options(image.path()) }).await.unwrap();
        let cids: Vec<Cid> = blocks.iter().map(|block| *block.cid()).collect();
        assert_eq!(count_intact(&store, &blocks).await, 4);
        assert_eq!(store.get_run(&cids, Reader::LateStranger).await.unwrap().iter().flatten().count(), 0);
        store.close().await;
    }
}

/// A reader may add to the cache at any time after its read.
#[tokio::test]
async fn a_block_that_was_read_before_its_removal_is_not_served_from_memory() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let (pinned, held) = (tree(0, 3), tree(100, 3));
    pin(&store, &pinned).await;
    let hold = upload(&store, &held, Stage::Waiting).await;
    let recent = crate::recent::RecentBlocks::default();
    let is_in_memory = |block: &Verified, read_at: u64| {
        recent.add(std::slice::from_ref(block), read_at);
        !recent.get_run(&[*block.cid()], store.hidings()).is_empty()
    };

    let read_at = store.hidings();
    assert!(is_in_memory(&pinned[2], read_at));
    store.pin_removed(pinned[0].cid()).await.unwrap();
    store.settle().await.unwrap();
    assert!(!is_in_memory(&pinned[2], read_at), "after the removal of a pin");

    let read_at = store.hidings();
    store.end_holds(&[hold], Release::Unpinned).await.unwrap();
    store.settle().await.unwrap();
    assert!(!is_in_memory(&held[2], read_at), "after the end of a hold");

    let read_at = store.hidings();
    assert_eq!(collect(&store, Cutoff::Age(0)).await, 8);
    assert!(!is_in_memory(&held[2], read_at), "after a collection");
}

#[tokio::test]
async fn only_entries_that_something_else_has_are_suspects() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let (earlier, new) = (tree(0, 3), tree(2, 3));
    let cids: Vec<Cid> = new.iter().map(|block| *block.cid()).collect();
    let hold = store.open_hold();
    put(&store, &new, &hold).await;
    store.save_hold(Hold::default(), &cids[..1], Privacy::Private, Some(&hold)).await.unwrap();
    store.settle().await.unwrap();
    assert_eq!(store.suspects(&cids[0], &cids[1..]).await.unwrap(), []);

    let other = [parent(7, &[earlier[1].clone(), new[2].clone()]), earlier[1].clone()];
    let hold = store.open_hold();
    put(&store, &other, &hold).await;
    store.settle().await.unwrap();
    assert_eq!(store.suspects(&cids[0], &cids[1..]).await.unwrap(), [cids[2]]);
}

#[tokio::test]
async fn a_failed_upload_does_not_turn_removed_public_content_into_removed_private_content() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 3);
    pin(&store, &blocks).await;
    store.pin_removed(blocks[0].cid()).await.unwrap();
    store.settle().await.unwrap();

    let hold = store.open_hold();
    put(&store, &blocks, &hold).await;
    store.settle().await.unwrap();
    drop(hold);
    store.release_dropped().await.unwrap();
    assert_eq!(count_public(&store, &blocks).await, 0);
    for block in &blocks {
        assert!(!store.has_removed_private(block.cid()).await.unwrap());
    }
}

#[tokio::test]
async fn hidden_garbage_counts_as_removed_private_content() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 3);
    pin(&store, &blocks).await;
    store.pin_removed(blocks[0].cid()).await.unwrap();
    store.hide(&[*blocks[0].cid()]).await.unwrap();
    store.settle().await.unwrap();
    for block in &blocks {
        assert!(store.has_removed_private(block.cid()).await.unwrap());
    }
}

#[tokio::test]
async fn a_hold_that_was_hidden_as_a_precaution_keeps_its_retention_and_counts_as_public() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 3);
    let hold = upload(&store, &blocks, Stage::Waiting).await;
    store.set_privacy(&[hold], Privacy::Private).await.unwrap();
    store.settle().await.unwrap();
    store.end_holds(&[hold], Release::UnpinnedInPublic).await.unwrap();

    assert_eq!(count_public(&store, &blocks).await, 0);
    assert!(!store.has_removed_private(blocks[1].cid()).await.unwrap());
    assert_eq!(collect(&store, Cutoff::Age(3600)).await, 0);
}
