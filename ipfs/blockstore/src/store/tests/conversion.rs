//! Stores of format 1.

use std::os::unix::fs::MetadataExt as _;

use ipfs_unixfs::car::writer;
use pinfold_sqlite::Durability;
use sqlx::{ConnectOptions as _, Connection as _};

use super::*;
use crate::files::BlockFiles;
use crate::store::{Presence, legacy};

/// A store of format 1 with one recursive pin, whose root is the first block.
async fn old_store(blocks: &[Verified]) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let files = BlockFiles::of(folder.path());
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
    let large = files(&store).path(&Key::of(pinned[1].cid()));
    let inode = large.metadata().unwrap().ino();
    assert_eq!(count_intact(&store, &all).await, all.len());
    assert!(store.collect(Cutoff::Age(0), Rescued::Expire, 100, u64::MAX).await.is_err());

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
    assert!(!files(&store).path(&Key::of(pinned[2].cid())).exists());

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
    let error = store.collect(Cutoff::Age(0), Rescued::Expire, 100, u64::MAX).await.unwrap_err();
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
    fs::write(BlockFiles::of(folder.path()).path(&Key::of(blocks[0].cid())), b"").unwrap();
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

// guarantees: I12
#[tokio::test]
async fn an_old_store_opens_although_its_tables_are_damaged() {
    for column in ["key TEXT", "touched_at"] {
        let blocks = tree(0, 3);
        let folder = old_store(&blocks).await;
        let path = folder.path().join("index.db");
        let mut index = fs::read(&path).unwrap();
        let at = index.windows(column.len()).position(|text| text == column.as_bytes()).unwrap();
        index[at] ^= 1;
        fs::write(&path, index).unwrap();

        let store = open(&folder).await;
        adopt(&store).await;
        assert_eq!(collect(&store, Cutoff::Age(0)).await, 0, "{column}");
        assert_eq!(count_intact(&store, &blocks).await, blocks.len(), "{column}");
    }
}

#[tokio::test]
async fn no_flipped_bit_in_the_notice_for_old_releases_is_an_error() {
    const HEADER_BYTES: usize = 100;
    let folder = tempfile::tempdir().unwrap();
    let _store = open(&folder).await;
    let notice = fs::read(folder.path().join("index.db")).unwrap();
    let mut errors = Vec::new();
    for at in (0..notice.len()).filter(|at| *at < HEADER_BYTES || notice[*at] != 0) {
        for bit in 0..8 {
            let copy = tempfile::tempdir().unwrap();
            let path = copy.path().join("index.db");
            let mut damaged = notice.clone();
            damaged[at] ^= 1 << bit;
            fs::write(&path, damaged).unwrap();
            errors.extend(legacy::format(&path).await.err().map(|error| format!("byte {at}, bit {bit}: {error}")));
        }
    }
    assert!(errors.is_empty(), "{errors:#?}");
}
