//! Tests of the whole store, and what they share.

mod caching;
mod conversion;
mod dags;
mod disks;
mod finding;
mod full_disks;
mod holds;
mod model;
mod packs;
mod power_cuts;
mod privacy;
mod rebuild;
mod replay;
mod uploads;

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ipfs_unixfs::{HashFunction, Verified, codec};
use pinfold_base::shutdown::Shutdown;
use pinfold_base::worker::Worker;
use pinfold_base::{Cid, Exposure, PinMode, Privacy};
use tempfile::TempDir;

use super::{Cutoff, Hold, Lane, OpenHold, Options, Reader, Rescued, Stage, Store, homes};
use crate::disks::Predecessors;
use crate::files::BlockFiles;
use crate::key::{Key, function_number};
use crate::packs::record::header_bytes;
use crate::packs::{PACKS, Place};
use crate::{MAX_SMALL_BYTES, Release, places};

const LARGE: usize = MAX_SMALL_BYTES + 1;

fn options(folder: &Path) -> Options {
    Options {
        is_read_only: false,
        folder: folder.to_owned(),
        disks: Vec::new(),
        peer: "own".to_owned(),
        predecessors: Predecessors::nobody(),
        grace: Duration::from_secs(600),
        storage_max_bytes: Some(1 << 30),
        cache_bytes: 0,
        shutdown: Shutdown::new(),
    }
}

async fn open(folder: &TempDir) -> Store {
    Store::open(options(folder.path())).await.unwrap()
}

fn files(store: &Store) -> BlockFiles {
    store.shared.disks.with_files().unwrap().files()
}

fn block(codec: u64, data: Vec<u8>) -> Verified {
    Verified::unchanged(Cid::new_v1(codec, HashFunction::SHA2_256.digest(&data)), data.into())
}

fn leaf(number: u32, size: usize) -> Verified {
    block(codec::RAW, number.to_be_bytes().into_iter().cycle().take(size).collect())
}

/// No other block has a piece of its data.
fn unique(number: u64, size: usize) -> Verified {
    let mut data = vec![0; size];
    blake3::Hasher::new().update(&number.to_be_bytes()).finalize_xof().fill(&mut data);
    block(codec::RAW, data)
}

fn parent<'a>(number: u32, children: impl IntoIterator<Item = &'a Verified>) -> Verified {
    let links: Vec<Cid> = children.into_iter().map(|child| *child.cid()).collect();
    block(codec::DAG_CBOR, serde_ipld_dagcbor::to_vec(&(number, links)).unwrap())
}

/// A root, followed by its leaves. Every tenth leaf is large.
fn tree(first: u32, leaves: u32) -> Vec<Verified> {
    let leaves: Vec<_> = (0..leaves).map(|at| leaf(first + at, if at % 10 == 0 { LARGE } else { 1000 })).collect();
    [vec![parent(first, &leaves)], leaves].concat()
}

/// Stores a DAG whose root is the first block, and pins it.
async fn pin(store: &Store, blocks: &[Verified]) {
    store.pin_started(blocks[0].cid(), PinMode::Recursive, Exposure::All).await.unwrap();
    store.enqueue(blocks.to_vec(), None).await.unwrap().on_disk().await.unwrap();
    assert!(store.pin_done(blocks[0].cid(), PinMode::Recursive).await.unwrap());
}

async fn put(store: &Store, blocks: &[Verified], hold: &Arc<OpenHold>) {
    store.enqueue(blocks.to_vec(), Some(hold)).await.unwrap().on_disk().await.unwrap();
}

/// Stores the blocks under a hold in this stage, and returns its ID.
async fn upload(store: &Store, blocks: &[Verified], stage: Stage) -> u64 {
    let open = store.open_hold();
    put(store, blocks, &open).await;
    let bytes = blocks.iter().map(|block| block.data().len() as u64).sum();
    let hold = Hold { stage, bytes, is_kept: true, is_closed: true, ..Hold::default() };
    store.save_hold(hold, &store.tops(open.id()).await.unwrap(), Privacy::Public, Some(&open)).await.unwrap()
}

async fn collect(store: &Store, cutoff: Cutoff) -> usize {
    store.release_dropped().await.unwrap();
    store.collect(cutoff, Rescued::Expire, u32::MAX, u64::MAX).await.unwrap().removed.len()
}

async fn count_intact(store: &Store, blocks: &[Verified]) -> usize {
    let mut count = 0;
    for block in blocks {
        count += usize::from(store.get(block.cid()).await.unwrap().is_some_and(|found| found.data() == block.data()));
    }
    count
}

async fn adopt(store: &Store) {
    store.adopt(&mut Worker::in_steps("conversion", "block").begin().await).await.unwrap();
}

async fn tidy(store: &Store) {
    store.tidy_packs(&mut Worker::in_steps("compaction", "block").begin().await).await.unwrap();
}

/// Returns the number of damaged blocks.
async fn scrub(store: &Store) -> u64 {
    let mut damaged = 0;
    for lane in store.scrub_lanes() {
        let mut position = 0;
        while let Some(step) = store.scrub_after(lane, position).await.unwrap() {
            position = step.position;
            damaged += step.damaged;
        }
    }
    damaged
}

async fn place_of(store: &Store, block: &Verified) -> Option<Place> {
    let mut connection = store.shared.database.readers.acquire().await.unwrap();
    homes::places_of(&mut connection, [Key::of(block.cid())].iter()).await.unwrap()[0]
}

fn pack_files(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder.join(PACKS)).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

/// Whether a pack has a piece of the block from its start, its middle or its end.
fn has_bytes(folder: &Path, block: &Verified) -> bool {
    let data = block.data();
    let length = data.len().min(32);
    let pieces = [0, (data.len() - length) / 2, data.len() - length].map(|start| &data[start..start + length]);
    let has_piece = |pack: Vec<u8>| pieces.iter().any(|piece| memchr::memmem::find(&pack, piece).is_some());
    pack_files(folder).into_iter().filter_map(|path| fs::read(path).ok()).any(has_piece)
}

/// Moves blocks to where format 3 had them: a row, or a file.
async fn make_old(store: &Store, blocks: &[Verified]) {
    for block in blocks {
        let key = Key::of(block.cid());
        let Some(place) = place_of(store, block).await else { continue };
        let mut writing = store.shared.begin().await.unwrap();
        let mut row = None;
        if block.data().len() > MAX_SMALL_BYTES {
            let path = files(store).path(&key);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, block.data()).unwrap();
        } else {
            let insert = sqlx::query("INSERT INTO small VALUES (NULL, ?, ?)").bind(function_number(block.cid()));
            row = Some(insert.bind(&block.data()[..]).execute(&mut *writing).await.unwrap().last_insert_rowid());
        }
        let id = writing.find(&[&key]).await.unwrap()[0].unwrap();
        writing.change_data(id, |block| (block.place, block.small) = (None, row));
        places::doom(&mut writing, &[place]).await.unwrap();
        store.shared.commit(writing).await.unwrap();
    }
    tidy(store).await;
}

/// Replaces the data of a block in its pack.
async fn overwrite(store: &Store, block: &Verified, data: &[u8]) {
    let place = place_of(store, block).await.unwrap();
    let file = fs::File::options().write(true).open(store.shared.packs.path(place.pack).unwrap()).unwrap();
    file.write_all_at(data, place.offset + header_bytes(&Key::of(block.cid()))).unwrap();
}

/// Changes the data of a block behind the back of the store, or deletes it.
async fn damage(store: &Store, block: &Verified, is_deleted: bool) {
    if place_of(store, block).await.is_some() {
        return overwrite(store, block, &vec![0xdd; if is_deleted { block.data().len() } else { 1 }]).await;
    }
    let key = Key::of(block.cid());
    let path = files(store).path(&key);
    let statement = match (block.data().len() > MAX_SMALL_BYTES, is_deleted) {
        (true, true) => return drop(fs::remove_file(path)),
        (true, false) => return fs::write(path, b"damaged").unwrap(),
        (false, true) => "UPDATE small SET data = x'' WHERE id = (SELECT small FROM blocks WHERE hash = ?)",
        (false, false) => "UPDATE small SET data = x'00' WHERE id = (SELECT small FROM blocks WHERE hash = ?)",
    };
    sqlx::query(statement).bind(key.as_bytes()).execute(&store.shared.database.writer).await.unwrap();
}

/// Returns the folder as `kill -9` would leave it now.
async fn crash_image(store: &Store) -> TempDir {
    fn copy(from: &Path, to: &Path) {
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            let (name, target) = (entry.file_name(), to.join(entry.file_name()));
            if entry.path().is_dir() {
                fs::create_dir(&target).unwrap();
                copy(&entry.path(), &target);
            } else if name != "reserve" && name != "store.db-shm" {
                // A conversion deletes files without a transaction.
                crate::files::present(fs::copy(entry.path(), target)).unwrap();
            }
        }
    }
    let image = tempfile::tempdir().unwrap();
    let disks = store.shared.disks.all();
    let mut placings = Vec::new();
    for disk in &disks {
        placings.push(store.shared.placing(disk).await);
    }
    let _writing = store.shared.begin().await.unwrap();
    copy(&store.shared.options.folder, image.path());
    image
}

async fn open_with(folder: &TempDir, has_holes: bool) -> Store {
    let store = open(folder).await;
    store.shared.disks.all()[0].has_holes.store(has_holes, Ordering::Relaxed);
    store
}

/// Stores blocks side by side, and pins each.
async fn pin_each(store: &Store, blocks: &[Verified]) {
    let hold = store.open_hold();
    put(store, blocks, &hold).await;
    let mut pinning = tokio::task::JoinSet::new();
    for cid in blocks.iter().map(|block| *block.cid()) {
        let store = store.clone();
        pinning.spawn(async move { assert!(store.try_pin(&cid, PinMode::Recursive, Exposure::All).await.unwrap()) });
    }
    pinning.join_all().await;
}

async fn unpin_each(store: &Store, blocks: &[Verified]) {
    let mut unpinning = tokio::task::JoinSet::new();
    for cid in blocks.iter().map(|block| *block.cid()) {
        let store = store.clone();
        unpinning.spawn(async move { store.pin_removed(&cid).await.unwrap() });
    }
    unpinning.join_all().await;
}

fn each_nth(blocks: Vec<Verified>, nth: usize) -> (Vec<Verified>, Vec<Verified>) {
    let mut numbers = 0..;
    blocks.into_iter().partition(|_| numbers.next().unwrap() % nth == 0)
}
