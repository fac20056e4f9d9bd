//! A small store with every kind of page: leaves and inner pages of tables and indexes, and overflow pages. Half of
//! its blocks are in packs, and the others in the rows and files of format 3.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use cid::Cid;
use ipfs_blockstore::MAX_SMALL_BYTES;
use ipfs_connector::node::Block;
use multihash_codetable::Code;
use pinfold_common::model::pin::PinMode;
use rand::rngs::StdRng;
use rand::{Rng as _, RngExt as _};
use sqlx::{ConnectOptions as _, Connection as _};
use tempfile::TempDir;

use super::disk::{self, Case, Fault, SECTOR_BYTES};
use crate::crash::{file_of, pack_of, reopen};
use crate::dag::{RAW, block, dag_pb, pin, put};
use crate::embedded::open;

const PAGE_BYTES: usize = 16 * 1024;
/// So many bytes of a block occur nowhere else, not even in an index with the hashes of its children.
const UNIQUE_BYTES: usize = 48;

pub struct Sample {
    pub folder: TempDir,
    /// The blocks of each pin, the root first.
    pub pins: Vec<Vec<Block>>,
}

fn dag(random: &mut StdRng, leaf_sizes: &[usize]) -> Vec<Block> {
    let leaf = |size: &usize| {
        let mut data = vec![0; *size];
        random.fill_bytes(&mut data);
        block(RAW, Code::Sha2_256, data.into())
    };
    let parent = |children: &[Block]| {
        let links: Vec<(&str, &Block)> = children.iter().map(|child| ("", child)).collect();
        dag_pb(&links, Some(b"sample of the damage sweep"))
    };
    let leaves: Vec<Block> = leaf_sizes.iter().map(leaf).collect();
    let inner: Vec<Block> = leaves.chunks(40).map(parent).collect();
    [vec![parent(&inner)], inner, leaves].concat()
}

/// Moves blocks of a closed store to where format 3 had them.
async fn make_old(folder: &TempDir, blocks: impl Iterator<Item = &Block>) {
    const LEAVE_PACK: &str =
        "INSERT INTO doomed SELECT place, length FROM records JOIN blocks USING (place) WHERE hash = ?;
        DELETE FROM records WHERE place IN (SELECT place FROM doomed);
        UPDATE blocks SET place = NULL, small = ? WHERE hash = ?;
        UPDATE totals SET file_bytes = (SELECT sum(size) FROM blocks WHERE small IS NULL)";
    let mut database = pinfold_sqlite::options(&folder.path().join("ipfs/store.db"), 64).connect().await.unwrap();
    let mut writing = database.begin().await.unwrap();
    for block in blocks {
        let mut row = None;
        if block.data.len() > MAX_SMALL_BYTES {
            let path = file_of(folder, block);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, &block.data).unwrap();
        } else {
            let insert = sqlx::query("INSERT INTO small VALUES (NULL, ?, ?)").bind(block.cid.hash().code() as i64);
            row = Some(insert.bind(&block.data[..]).execute(&mut *writing).await.unwrap().last_insert_rowid());
        }
        let hash = block.cid.hash().to_bytes();
        sqlx::query(LEAVE_PACK).bind(&hash).bind(row).bind(&hash).execute(&mut *writing).await.unwrap();
    }
    writing.commit().await.unwrap();
    database.close().await.unwrap();
}

impl Sample {
    pub async fn new(random: &mut StdRng) -> Sample {
        let (many, large) = ([100; 400], [3000, 17_000, 40_000, 66_000]);
        let pins = vec![dag(random, &many), dag(random, &large), dag(random, &many[..200]), dag(random, &large)];
        let removed = dag(random, &[500; 5]);
        let folder = tempfile::tempdir().unwrap();
        let node = open(&folder, Vec::new()).await;
        for blocks in [&pins[0], &pins[2], &removed, &pins[1], &pins[3]] {
            put(&node, blocks).await;
            pin(&node, blocks[0].cid, PinMode::Recursive).await.unwrap();
        }
        node.pin_rm(&removed[0].cid).await.unwrap();
        node.close().await;
        drop(node);
        make_old(&folder, pins[..2].iter().flatten()).await;
        let node = reopen(&folder).await;
        node.store().erase_removed().await.unwrap();
        node.close().await;
        std::fs::remove_file(folder.path().join("ipfs/reserve")).unwrap();
        Sample { folder, pins }
    }

    pub fn blocks(&self) -> impl Iterator<Item = &Block> {
        self.pins.iter().flatten()
    }

    pub fn copy(&self) -> TempDir {
        let copy = tempfile::tempdir().unwrap();
        disk::copy(self.folder.path(), copy.path());
        copy
    }

    fn read(&self, file: &Path) -> Vec<u8> {
        std::fs::read(self.folder.path().join(file)).unwrap()
    }

    /// Each fault in each sector of the databases, the packs and the files of blocks.
    pub fn cases(&self, random: &mut StdRng) -> Vec<Case> {
        let mut cases = Vec::new();
        for file in disk::files(self.folder.path()) {
            if !file.starts_with("ipfs/blocks")
                && file.extension().is_none_or(|extension| extension != "db" && extension != "pack")
            {
                continue;
            }
            for (number, sector) in self.read(&file).chunks(SECTOR_BYTES).enumerate() {
                let mut add = |fault| cases.push(Case { file: file.clone(), offset: number * SECTOR_BYTES, fault });
                add(Fault::Unreadable);
                // Only the free space of a page consists of zeros. A bit there has no meaning.
                let Some(first) = sector.iter().position(|byte| *byte != 0) else { continue };
                let last = sector.iter().rposition(|byte| *byte != 0).unwrap();
                add(Fault::Zeroed);
                add(Fault::FlippedBit(random.random_range(first * 8..last * 8 + 8)));
            }
        }
        cases
    }

    /// The blocks that have bytes in the sector of a pack, or else in the page or the file with the sector.
    pub fn blocks_at(&self, case: &Case) -> BTreeSet<Cid> {
        if case.file.starts_with("ipfs/packs") {
            let is_hit = |block: &&Block| {
                let (path, start) = pack_of(&self.folder, block);
                let start = start as usize;
                path.ends_with(&case.file)
                    && start < case.offset + SECTOR_BYTES
                    && case.offset < start + block.data.len()
            };
            return self.pins[2..].iter().flatten().filter(is_hit).map(|block| block.cid).collect();
        }
        let file = self.read(&case.file);
        let page = file.chunks(PAGE_BYTES).nth(case.offset / PAGE_BYTES).unwrap();
        let mut owners = HashMap::new();
        for block in self.blocks() {
            let whole = block.data.as_chunks::<UNIQUE_BYTES>().0.iter().map(|piece| piece.as_slice());
            let pieces = whole.chain(block.data.rchunks(UNIQUE_BYTES).take(1));
            owners.extend(pieces.map(|piece| (piece, block.cid)));
        }
        page.windows(UNIQUE_BYTES).filter_map(|window| owners.get(window).copied()).collect()
    }
}
