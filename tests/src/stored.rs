//! Content whose blocks a test can find on the disks of the peers, and damage. Kubo and the embedded nodes of earlier
//! releases store a large raw block as a file with the same bytes, and this release as a record in a pack.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ctl::local::peer::Peer;
use ipfs_blockstore::MAX_SMALL_BYTES;
use ipfs_blockstore::packs::{self, Place};

use crate::content;

/// A further disk in the folder of a peer, which the functions of this module look at too.
pub const SECOND_DISK: &str = "second-disk";
/// Size of a piece.
const PIECE_BYTES: usize = 66_000;
/// Options of an upload that make each piece a raw block.
pub const AS_PIECES: &str = "raw-leaves=true&chunker=size-66000";
/// The same as arguments of `ctl add`.
pub const PIECE_ARGUMENTS: [&str; 2] = ["--raw-leaves", "--chunker=size-66000"];

/// A file that consists of numbered pieces. Pieces with the same number are equal.
pub fn file(pieces: &[u64]) -> Vec<u8> {
    let parts: Vec<Vec<u8>> = pieces.iter().map(|piece| content::bytes(*piece, PIECE_BYTES)).collect();
    parts.concat()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    FlipBit,
    Empty,
    Delete,
}

/// Where the data of a large block is.
pub struct Location {
    path: PathBuf,
    /// `None` if the block has the file to itself.
    offset: Option<u64>,
    size: u64,
}

impl Location {
    fn read(&self) -> Option<Vec<u8>> {
        let mut data = vec![0; self.size as usize];
        File::open(&self.path).ok()?.read_exact_at(&mut data, self.offset.unwrap_or(0)).ok()?;
        Some(data)
    }

    /// Replaces the data by as many other bytes.
    pub fn write(&self, data: &[u8]) -> std::io::Result<()> {
        File::options().write(true).open(&self.path)?.write_all_at(data, self.offset.unwrap_or(0))
    }
}

/// Finds the intact copy of a large block.
pub fn find(peer: &Peer, data: &[u8]) -> Option<Location> {
    let is_it = |block: &Location| block.size == data.len() as u64 && block.read().is_some_and(|found| found == data);
    large_blocks(&peer.folder).into_iter().find(is_it)
}

/// Whether a large block contains this data. A small file with a modification time is more than its data.
pub fn contains(peer: &Peer, data: &[u8]) -> bool {
    let has_data = |block: Vec<u8>| block.windows(data.len()).any(|window| window == data);
    large_blocks(&peer.folder).iter().filter_map(Location::read).any(has_data)
}

/// Damages the block of a piece. Returns false if the peer does not have it. In a pack, the data of an empty or deleted
/// block is zeros.
pub fn damage(peer: &Peer, piece: u64, how: Damage) -> bool {
    let mut data = file(&[piece]);
    let Some(block) = find(peer, &data) else { return false };
    data[PIECE_BYTES / 2] ^= 1;
    let damaged = match (how, block.offset) {
        (Damage::FlipBit, _) => block.write(&data),
        (Damage::Empty | Damage::Delete, Some(_)) => block.write(&vec![0; PIECE_BYTES]),
        (Damage::Empty, None) => std::fs::write(block.path, []),
        (Damage::Delete, None) => std::fs::remove_file(block.path),
    };
    damaged.is_ok()
}

/// Deletes the files of all packs of an embedded node.
pub fn delete_packs(peer: &Peer) {
    for path in files_below(&peer.folder.join("ipfs/packs")) {
        std::fs::remove_file(path).expect("the pack can be deleted");
    }
}

/// Flips a bit in the database and the packs of a stopped embedded node, wherever they contain these bytes. Returns how
/// often they do.
pub fn damage_store(peer: &Peer, part: &[u8]) -> usize {
    let mut count = 0;
    let databases = ["ipfs/store.db", "ipfs/store.db-wal"].map(|name| peer.folder.join(name));
    for path in databases.into_iter().chain(files_below(&peer.folder.join("ipfs/packs"))) {
        let Ok(mut bytes) = std::fs::read(&path) else { continue };
        let places: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(part)).collect();
        for at in &places {
            bytes[at + part.len() - 1] ^= 1;
        }
        std::fs::write(path, bytes).expect("the file is writable");
        count += places.len();
    }
    count
}

/// Whether all pieces are intact on the disk of the peer.
pub fn has_all(peer: &Peer, pieces: &[u64]) -> bool {
    intact(peer, pieces).len() == pieces.len()
}

/// Returns those of the pieces that are undamaged on the disk of the peer.
pub fn intact(peer: &Peer, pieces: &[u64]) -> Vec<u64> {
    let stored = pieces_of(peer);
    let is_intact = |piece: &u64| {
        let wanted = file(&[*piece]);
        stored.contains(&wanted)
    };
    pieces.iter().copied().filter(is_intact).collect()
}

/// The size of the large blocks of a peer.
pub fn bytes_of_blocks(peer: &Peer) -> u64 {
    bytes_in(&peer.folder)
}

/// The same for the folder of a peer.
pub fn bytes_in(folder: &Path) -> u64 {
    large_blocks(folder).iter().map(|block| block.size).sum()
}

/// The contents of all blocks that have the size of a piece.
fn pieces_of(peer: &Peer) -> Vec<Vec<u8>> {
    large_blocks(&peer.folder)
        .iter()
        .filter(|block| block.size == PIECE_BYTES as u64)
        .filter_map(Location::read)
        .collect()
}

/// Ignores errors, because the peer may remove blocks at any time.
fn large_blocks(folder: &Path) -> Vec<Location> {
    let paths = ["ipfs/blocks", "kubo/blocks"].into_iter().flat_map(|blocks| files_below(&folder.join(blocks)));
    let of_file = |path: PathBuf| Some(Location { size: path.metadata().ok()?.len(), path, offset: None });
    let mut blocks: Vec<Location> = paths.filter_map(of_file).collect();
    blocks.extend(["ipfs", SECOND_DISK].iter().flat_map(|disk| blocks_in_packs(&folder.join(disk))));
    blocks.retain(|block| block.size > MAX_SMALL_BYTES as u64);
    blocks
}

/// Whether the folder of one disk has this piece.
pub fn is_on_disk(disk: &Path, piece: u64) -> bool {
    let wanted = Some(file(&[piece]));
    blocks_in_packs(disk).iter().any(|block| block.size == PIECE_BYTES as u64 && block.read() == wanted)
}

fn blocks_in_packs(disk: &Path) -> Vec<Location> {
    let mut blocks = Vec::new();
    for (path, pack) in packs::open_all(disk).unwrap_or_default() {
        for entry in pack.scan(0..Place::MAX_OFFSET).unwrap_or_default().blocks {
            let size = u64::from(entry.header.data_bytes);
            blocks.push(Location { path: path.clone(), offset: Some(entry.end() - size), size });
        }
    }
    blocks
}

/// Ignores errors, because the peer may remove files at any time.
pub fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}
