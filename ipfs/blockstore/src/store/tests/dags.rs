//! What the store knows about DAGs, and when it lets them go.

use super::*;
use crate::store::{Presence, Reader};

#[tokio::test]
async fn a_dag_with_2_to_the_60_paths_costs_no_more_than_its_blocks() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let mut blocks = vec![leaf(0, 10), leaf(1, 10)];
    for level in 0..60 {
        blocks.splice(0..0, [0, 1].map(|side| parent(2 * level + side, &blocks[..2])));
    }
    blocks.remove(1);
    pin(&store, &blocks).await;
    let root = *blocks[0].cid();
    assert_eq!(store.presence(&[root]).await.unwrap(), [Presence::Whole]);
    let contents = store.contents(&root, u64::MAX).await.unwrap().unwrap();
    assert_eq!((contents.blocks, contents.bytes, contents.lacking), (121, store.usage().bytes, 0));

    damage(&store, &blocks[120], false).await;
    assert_eq!(count_intact(&store, &blocks).await, 120);
    assert_eq!(store.damaged_pins().await.unwrap().unwrap(), [root]);
    assert_eq!(store.presence(&[root]).await.unwrap(), [Presence::Intact]);
    store.pin_removed(&root).await.unwrap();
    assert_eq!(collect(&store, Cutoff::Age(0)).await, 121);
}

/// A transaction passes a change on through only a part of a long chain.
// guarantees: D3
#[tokio::test]
async fn a_long_chain_survives_a_crash_while_it_changes_its_pin() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let mut blocks = vec![leaf(0, 10)];
    for number in 0..5000 {
        blocks.push(parent(number, blocks.last()));
    }
    blocks.reverse();
    store.enqueue(blocks.clone(), None).await.unwrap().on_disk().await.unwrap();
    store.pin_started(blocks[0].cid(), PinMode::Recursive, Exposure::All).await.unwrap();
    let image = crash_image(&store).await;
    let store = open(&image).await;
    assert_eq!(collect(&store, Cutoff::Age(0)).await, 0);
    store.pin_removed(blocks[0].cid()).await.unwrap();
    store.pin_started(blocks[1].cid(), PinMode::Recursive, Exposure::All).await.unwrap();
    assert_eq!(collect(&store, Cutoff::Age(0)).await, 1);
    assert_eq!(store.usage().blocks, 5000);
}

#[tokio::test]
async fn removed_content_waits_and_is_hidden_but_failed_uploads_and_purged_content_do_not_wait() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let (removed, purged, unpinned, failed) = (tree(0, 2), tree(10, 3), tree(20, 4), tree(30, 5));
    for blocks in [&removed, &purged] {
        pin(&store, blocks).await;
        store.pin_removed(blocks[0].cid()).await.unwrap();
    }
    let expired = upload(&store, &unpinned, Stage::Recorded).await;
    store.end_holds(&[expired], Release::Expired).await.unwrap();
    put(&store, &failed, &store.open_hold()).await;
    assert_eq!(collect(&store, Cutoff::Age(3600)).await, failed.len());
    store.purge(&[*purged[0].cid()], &[]).await.unwrap();
    assert_eq!(collect(&store, Cutoff::Purged).await, purged.len());

    let is_served =
        async |block: &Verified| store.get_run(&[*block.cid()], Reader::Stranger).await.unwrap()[0].is_some();
    assert!(!is_served(&removed[1]).await && !is_served(&removed[2]).await && is_served(&unpinned[1]).await);
    assert_eq!(count_intact(&store, &removed).await, removed.len());
    store.pin_started(removed[0].cid(), PinMode::Recursive, Exposure::All).await.unwrap();
    assert!(is_served(&removed[1]).await);
    assert_eq!(collect(&store, Cutoff::Age(0)).await, unpinned.len());
}

#[tokio::test]
async fn the_oldest_garbage_goes_first() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let (young, old) = (tree(0, 3), tree(10, 3));
    pin(&store, &young).await;
    pin(&store, &old).await;
    store.pin_removed(old[0].cid()).await.unwrap();
    // Times are in seconds.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    store.pin_removed(young[0].cid()).await.unwrap();
    store.collect(Cutoff::Age(0), Rescued::Expire, u32::MAX, store.usage().bytes / 2).await.unwrap();
    assert_eq!((count_intact(&store, &young).await, count_intact(&store, &old).await), (4, 0));
}

// guarantees: K3
#[tokio::test]
async fn many_damaged_blocks_cause_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 101);
    pin(&store, &blocks).await;
    for block in &blocks[1..] {
        assert_eq!(store.warning(), None);
        damage(&store, block, false).await;
        assert!(store.get(block.cid()).await.unwrap().is_none());
    }
    assert!(store.warning().unwrap().contains("check the disk"));
    pin(&store, &blocks).await;
    assert_eq!((store.warning(), count_intact(&store, &blocks).await), (None, blocks.len()));
}

/// SQLite has no checksums, so a flipped bit can change a count.
#[tokio::test]
async fn a_wrong_count_removes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 3);
    pin(&store, &blocks).await;
    sqlx::query("UPDATE blocks SET holds = 0 WHERE id = 2").execute(&store.shared.database.writer).await.unwrap();
    let error = store.collect(Cutoff::Age(0), Rescued::Expire, 100, u64::MAX).await.unwrap_err();
    assert!(error.to_string().contains("is damaged"), "{error}");
    store.close().await;
    let store = open(&folder).await;
    adopt(&store).await;
    assert_eq!(count_intact(&store, &blocks).await, blocks.len());
}

#[tokio::test]
async fn the_repair_of_a_lost_row_harms_no_other_block() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = [leaf(0, 10), leaf(1, 10)];
    pin(&store, &blocks[..1]).await;
    make_old(&store, &blocks[..1]).await;
    sqlx::query("DELETE FROM small").execute(&store.shared.database.writer).await.unwrap();
    pin(&store, &blocks[1..]).await;
    pin(&store, &blocks[..1]).await;
    assert_eq!(count_intact(&store, &blocks).await, 2);
}

#[tokio::test]
async fn a_collection_takes_no_upload_that_has_finished_since_it_began() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let (again, expired, removed) = (tree(0, 2), tree(10, 3), tree(20, 4));
    pin(&store, &again).await;
    pin(&store, &removed).await;
    let mut holds = Vec::new();
    for blocks in [&again, &expired] {
        holds.push(upload(&store, blocks, Stage::Waiting).await);
    }
    // These unpins were queued before the uploads.
    store.pin_removed(again[0].cid()).await.unwrap();
    store.pin_removed(removed[0].cid()).await.unwrap();
    assert_eq!(collect(&store, Cutoff::Age(0)).await, removed.len());
    store.end_holds(&holds, Release::Expired).await.unwrap();
    assert_eq!(collect(&store, Cutoff::Age(3600)).await, 0);
    assert_eq!(collect(&store, Cutoff::Age(0)).await, again.len() + expired.len());
}

// guarantees: K3
#[tokio::test]
async fn damage_that_cannot_be_recorded_is_still_reported() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 1);
    pin(&store, &blocks).await;
    damage(&store, &blocks[1], false).await;
    let refuse = "CREATE TRIGGER refuse BEFORE UPDATE OF damaged ON blocks BEGIN SELECT raise(ABORT, 'no space'); END";
    sqlx::query(refuse).execute(&store.shared.database.writer).await.unwrap();
    assert!(store.get(blocks[1].cid()).await.unwrap().is_none());
    assert_eq!(store.damaged_pins().await.unwrap(), None);
    assert!(!store.contains(blocks[1].cid()).await.unwrap());
    overwrite(&store, &blocks[1], blocks[1].data()).await;
    assert!(store.contains(blocks[1].cid()).await.unwrap());
}

// guarantees: K3
#[tokio::test]
async fn a_folder_of_blocks_that_cannot_be_read_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 1);
    pin(&store, &blocks).await;
    make_old(&store, &blocks).await;
    let file = files(&store).path(&Key::of(blocks[1].cid()));
    let broken = file.parent().unwrap();
    std::fs::remove_dir_all(broken).unwrap();
    std::os::unix::fs::symlink(broken, broken).unwrap();
    assert!(store.find_missing_after(0).await.is_err());
    assert_eq!(store.damaged_pins().await.unwrap(), None, "all copies must be checked");
}

/// Two levels of parents that share some leaves, with more links than one query or one transaction handles.
fn wide_tree() -> Vec<Verified> {
    let leaves: Vec<Verified> = (0..12_000).map(|number| leaf(number, 8)).collect();
    let parents: Vec<Verified> = (0..300).map(|at| parent(at as u32, leaves[at * 40..].iter().take(150))).collect();
    [vec![parent(0, parents.iter().chain(&leaves[..5000]))], parents, leaves].concat()
}

#[tokio::test]
async fn a_wide_dag_is_described_and_released_in_steps() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = wide_tree();
    let root = *blocks[0].cid();
    pin(&store, &blocks).await;
    assert!(store.is_whole(&root).await.unwrap());
    let contents = store.contents(&root, u64::MAX).await.unwrap().unwrap();
    assert_eq!((contents.blocks, contents.bytes, contents.lacking), (12_301, store.usage().bytes, 0));
    assert_eq!(store.contents(&root, 10_000).await.unwrap(), None);

    let mut writing = store.shared.begin().await.unwrap();
    writing.release(&[1], Release::Unpinned, &store.shared.clock).await.unwrap();
    assert!(!writing.settle(store.shared.settled_at_once()).await.unwrap().is_settled());
    let waiting = sqlx::query_scalar("SELECT count(*) FROM nodes WHERE needed AND id % 8 > 0");
    let waiting: u32 = waiting.fetch_one(&mut *writing).await.unwrap();
    assert!((1..300).contains(&waiting), "{waiting} parents are left for the next transaction");
    drop(writing);

    damage(&store, &blocks[9000], false).await;
    assert_eq!(count_intact(&store, &blocks[9000..=9000]).await, 0);
    assert!(!store.is_whole(&root).await.unwrap());
}

/// More parents than one query returns, and than a transaction keeps in memory.
#[tokio::test]
async fn all_parents_of_a_block_learn_of_its_damage_and_of_its_repair() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let shared = leaf(0, 8);
    let parents: Vec<Verified> = (0..34_000).map(|number| parent(number, [&shared])).collect();
    let hold = store.open_hold();
    put(&store, &[vec![shared.clone()], parents].concat(), &hold).await;
    let count_whole = async || {
        store.settle().await.unwrap();
        let query = sqlx::query_scalar::<_, u32>("SELECT count(*) FROM nodes WHERE whole");
        query.fetch_one(&store.shared.database.readers).await.unwrap()
    };

    damage(&store, &shared, false).await;
    assert!(store.get(shared.cid()).await.unwrap().is_none());
    assert_eq!(count_whole().await, 0);
    put(&store, &[shared], &hold).await;
    assert_eq!(count_whole().await, 34_001);
    store.end_holds(&[hold.id()], Release::Expired).await.unwrap();
    assert_eq!((count_whole().await, store.usage().garbage_bytes), (0, store.usage().bytes));
}

#[tokio::test]
async fn a_new_block_becomes_whole_while_a_large_dag_is_released() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    pin(&store, &wide_tree()).await;
    pin(&store, &[leaf(u32::MAX, 10)]).await;
    store.settle().await.unwrap();

    let mut writing = store.shared.begin().await.unwrap();
    let change = "UPDATE nodes SET whole = 0 WHERE id = (SELECT max(id) FROM nodes)";
    sqlx::query(change).execute(&mut *writing).await.unwrap();
    writing.release(&[1], Release::Unpinned, &store.shared.clock).await.unwrap();
    assert!(!writing.settle(store.shared.settled_at_once()).await.unwrap().is_settled());
    let is_whole = sqlx::query_scalar("SELECT whole FROM nodes ORDER BY id DESC LIMIT 1");
    assert_eq!(is_whole.fetch_one(&mut *writing).await.ok(), Some(true));
}

#[tokio::test]
async fn hashing_continues_after_a_crash_but_skips_no_damaged_block_and_no_parent() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let blocks = tree(0, 3);
    let cids: Vec<Cid> = blocks.iter().map(|block| *block.cid()).collect();
    pin(&store, &blocks).await;
    let began_at = crate::now();
    // Times are in seconds.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    store.save_hashing(&cids[0], began_at, &cids[..3]).await.unwrap();
    damage(&store, &blocks[1], false).await;
    assert_eq!(count_intact(&store, &blocks).await, 3);

    let image = crash_image(&store).await;
    let store = open(&image).await;
    assert_eq!(store.hashing_began_at(&cids[0]).await.unwrap(), Some(began_at));
    for (cid, size) in cids.iter().zip([None, None, Some(1000), None]) {
        assert_eq!(store.leaf_hashed_after(cid, began_at).await.unwrap(), size);
    }
    store.end_hashing(&cids[0]).await.unwrap();
    assert_eq!(store.hashing_began_at(&cids[0]).await.unwrap(), None);
}
