//! Stores of format 1, and stores that have lost their index.

use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use ipfs_unixfs::car::writer;
use pinfold_sqlite::Durability;
use sqlx::{ConnectOptions as _, Connection as _};

use super::*;
use crate::files::BlockFiles;
use crate::store::Presence;

/// A store of format 1 with one recursive pin, whose root is the first block.
async fn old_store(blocks: &[Verified]) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let files = BlockFiles::open(folder.path()).unwrap();
    for block in blocks {
        let path = files.path(&Key::of(block.cid()));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, block.data()).unwrap();
    }
    let options = pinfold_sqlite::writer(&folder.path().join("index.db"), 64, Durability::AtCommit);
    let mut index = options.connect().await.unwrap();
    let tables = "CREATE TABLE meta (key TEXT PRIMARY KEY, value INTEGER NOT NULL);
        INSERT INTO meta VALUES ('schema', 1), ('blocks', 0), ('bytes', 0);
        CREATE TABLE pins (cid BLOB PRIMARY KEY, mode, pinning, touched_at);
        INSERT INTO pins VALUES (?, 2, 0, 0)";
    sqlx::query(tables).bind(blocks[0].cid().to_bytes()).execute(&mut index).await.unwrap();
    index.close().await.unwrap();
    folder
}

// guarantees: I12
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_store_serves_at_once_and_its_conversion_survives_crashes() {
    let (pinned, garbage) = (tree(0, 60), tree(100, 5));
    let all = [&pinned[..], &garbage].concat();
    let folder = old_store(&all).await;
    let store = open(&folder).await;
    let large = store.shared.files.path(&Key::of(pinned[1].cid()));
    let inode = large.metadata().unwrap().ino();
    assert_eq!(count_intact(&store, &all).await, all.len());
    assert!(store.collect(Cutoff::Age(0), 100, u64::MAX).await.is_err());

    let converting = tokio::spawn({
        let store = store.clone();
        async move { adopt(&store).await }
    });
    let mut images = Vec::new();
    while !converting.is_finished() {
        images.push(crash_image(&store).await);
    }
    converting.await.unwrap();
    assert_eq!(large.metadata().unwrap().ino(), inode);
    assert!(!store.shared.files.path(&Key::of(pinned[2].cid())).exists());

    for image in images.iter().step_by(images.len().div_ceil(8)).chain(images.last()) {
        let store = open(image).await;
        assert_eq!(count_intact(&store, &all).await, all.len());
        adopt(&store).await;
        assert_eq!(store.presence(&[*pinned[0].cid()]).await.unwrap(), [Presence::Whole]);
        assert_eq!(collect(&store, Cutoff::Age(3600)).await, 0);
        assert_eq!(collect(&store, Cutoff::Age(0)).await, garbage.len());
        assert_eq!(count_intact(&store, &pinned).await, pinned.len());
    }
}

/// Without the missing node, nobody knows which leaves belong to the pin. They may be the only copies.
#[tokio::test]
async fn nothing_is_collected_while_the_links_of_a_needed_block_are_unknown() {
    let inner = tree(0, 3);
    let blocks = [&[parent(9, &inner[..1])], &inner[1..], &[leaf(50, 10)]].concat();
    let folder = old_store(&blocks).await;
    let store = open(&folder).await;
    adopt(&store).await;
    assert_eq!(store.damaged_pins().await.unwrap().unwrap(), [*blocks[0].cid()]);
    let error = store.collect(Cutoff::Age(0), 100, u64::MAX).await.unwrap_err();
    assert!(error.to_string().contains(&inner[0].cid().to_string()), "{error}");

    store.enqueue(inner[..1].to_vec(), None).await.unwrap().on_disk().await.unwrap();
    assert_eq!(collect(&store, Cutoff::Age(0)).await, 1);
    assert_eq!(count_intact(&store, &inner).await, inner.len());
}

/// Format 1 synced small blocks only in its journal.
#[tokio::test]
async fn the_journal_of_a_crashed_old_store_is_read() {
    let blocks = [leaf(0, 500), leaf(1, 500)];
    let folder = old_store(&blocks[..1]).await;
    fs::write(BlockFiles::open(folder.path()).unwrap().path(&Key::of(blocks[0].cid())), b"").unwrap();
    let mut journal = writer::header(blocks[0].cid());
    for block in &blocks {
        writer::begin_section(block.cid(), block.data().len(), &mut journal);
        journal.extend(block.data());
    }
    fs::create_dir(folder.path().join("journal")).unwrap();
    fs::write(folder.path().join("journal/1"), [&journal[..], &[0x80]].concat()).unwrap();
    let store = open(&folder).await;
    adopt(&store).await;
    assert_eq!((count_intact(&store, &blocks).await, store.usage().bytes), (2, 1000));
}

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
    assert!((470..501).contains(&left.await));
}

#[tokio::test]
async fn an_index_that_cannot_be_opened_is_kept_with_its_blocks() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    pin(&store, &tree(0, 500)).await;
    store.close().await;
    let path = folder.path().join("store.db");
    fs::File::options().write(true).open(&path).unwrap().write_all_at(&[0xff; 16], 0).unwrap();
    let damaged = fs::read(path).unwrap();
    adopt(&open(&folder).await).await;
    let files = fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap());
    let mut kept = files.filter(|file| file.file_name().to_string_lossy().starts_with("unreadable-"));
    assert!(kept.any(|file| fs::read(file.path()).unwrap() == damaged));
}
