//! Holds that have a row.

use super::*;
use crate::store::Reader;

async fn stage_of(store: &Store, id: u64) -> Option<Stage> {
    store.holds(&[id]).await.unwrap().first().map(|hold| hold.stage)
}

#[tokio::test]
async fn a_hold_outlasts_a_crash_and_an_open_hold_does_not() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let (kept, running) = (tree(0, 3), tree(10, 4));
    let id = upload(&store, &kept, Stage::Recorded).await;
    let open_hold = store.open_hold();
    put(&store, &running, &open_hold).await;

    let image = crash_image(&store).await;
    let store = open(&image).await;

    assert_eq!(collect(&store, Cutoff::Age(0)).await, running.len());
    assert_eq!(store.tops(id).await.unwrap(), [*kept[0].cid()]);
    assert!(store.open_hold().id() > open_hold.id());
}

#[tokio::test]
async fn an_ended_hold_keeps_its_row_only_if_it_may_have_a_record() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let waiting = upload(&store, &[leaf(1, 100)], Stage::Waiting).await;
    let recorded = upload(&store, &[leaf(2, 100)], Stage::Recorded).await;
    let rows = store.holds(&[waiting, recorded]).await.unwrap();

    store.end_holds(&[waiting, recorded], Release::Unwanted).await.unwrap();
    store.update_holds(rows).await.unwrap();

    assert_eq!((stage_of(&store, waiting).await, stage_of(&store, recorded).await), (None, Some(Stage::Ended)));
    assert_eq!(collect(&store, Cutoff::Age(3600)).await, 2);
    store.forget_holds(&[recorded]).await.unwrap();
    assert_eq!(store.stages().await.unwrap(), []);
}

#[tokio::test]
async fn strangers_do_not_get_a_cancelled_upload_unless_something_else_keeps_it() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let (own, shared) = (leaf(1, 100), leaf(2, 100));
    upload(&store, std::slice::from_ref(&shared), Stage::Recorded).await;
    put(&store, &[own.clone(), shared.clone(), parent(0, [&own, &shared])], &store.open_hold()).await;

    store.release_dropped().await.unwrap();
    store.settle().await.unwrap();

    let served = async |block: &Verified| store.get_run(&[*block.cid()], Reader::Stranger).await.unwrap()[0].is_some();
    assert_eq!((served(&own).await, served(&shared).await), (false, true));
}

#[tokio::test]
async fn repeated_and_pinned_blocks_free_no_space() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let leaves = [leaf(1, 1000), leaf(2, 50_000)];
    let roots = [parent(1, &leaves), parent(2, &leaves)];
    for root in &roots {
        upload(&store, &[&leaves[..], std::slice::from_ref(root)].concat(), Stage::Recorded).await;
    }
    pin(&store, &leaves[1..]).await;
    store.settle().await.unwrap();

    let sizes = store.measure_kept().await.unwrap();
    let root_bytes = roots[0].data().len() as u64;
    assert_eq!(sizes.total, 1000 + 2 * root_bytes);
    assert_eq!(sizes.of_holds.into_values().collect::<Vec<_>>(), [1000 + root_bytes; 2]);
}

#[tokio::test]
async fn an_upload_that_loses_a_block_counts_as_damaged() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 3);
    upload(&store, &tree(10, 3), Stage::Recorded).await;
    let id = upload(&store, &blocks, Stage::Recorded).await;
    store.settle().await.unwrap();
    assert_eq!(store.unpinned_sums().await.unwrap().damaged, 0);

    damage(&store, &blocks[2], false).await;
    assert!(store.get(blocks[2].cid()).await.unwrap().is_none());
    store.settle().await.unwrap();

    let sums = store.unpinned_sums().await.unwrap();
    assert_eq!((sums.damaged, sums.damaged_hold), (1, Some(id)));
}
