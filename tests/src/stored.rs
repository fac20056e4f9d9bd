//! Content whose blocks a test can find on the disks of the peers, and damage. This works with both kinds of IPFS node,
//! because both store a large raw block as a file with the same bytes.

use std::path::{Path, PathBuf};

use ctl::local::peer::Peer;

use crate::content;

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

/// Damages the block of a piece. Returns false if the peer does not have it.
pub fn damage(peer: &Peer, piece: u64, how: Damage) -> bool {
    let mut data = file(&[piece]);
    let Some((path, _)) = pieces_of(peer).into_iter().find(|(_, stored)| *stored == data) else { return false };
    data[PIECE_BYTES / 2] ^= 1;
    let damaged = match how {
        Damage::FlipBit => std::fs::write(path, data),
        Damage::Empty => std::fs::write(path, []),
        Damage::Delete => std::fs::remove_file(path),
    };
    damaged.is_ok()
}

/// Flips a bit in the database of a stopped embedded node, wherever it contains these bytes. Returns how often it does.
pub fn damage_database(peer: &Peer, part: &[u8]) -> usize {
    let mut count = 0;
    for name in ["ipfs/store.db", "ipfs/store.db-wal"] {
        let path = peer.folder.join(name);
        let Ok(mut bytes) = std::fs::read(&path) else { continue };
        let places: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(part)).collect();
        for at in &places {
            bytes[at + part.len() - 1] ^= 1;
        }
        std::fs::write(path, bytes).expect("the database is writable");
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
        stored.iter().any(|(_, data)| *data == wanted)
    };
    pieces.iter().copied().filter(is_intact).collect()
}

/// The size of the files in which an embedded node keeps its large blocks.
pub fn bytes_of_blocks(peer: &Peer) -> u64 {
    let paths = files_below(&peer.folder.join("ipfs/blocks"));
    paths.iter().filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum()
}

/// The paths and contents of all blocks that have the size of a piece.
fn pieces_of(peer: &Peer) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = ["ipfs/blocks", "kubo/blocks"].into_iter().flat_map(|blocks| files_below(&peer.folder.join(blocks)));
    let pieces = paths.filter(|path| path.metadata().is_ok_and(|file| file.len() == PIECE_BYTES as u64));
    pieces.filter_map(|path| std::fs::read(&path).ok().map(|data| (path, data))).collect()
}

/// Ignores errors, because the peer may remove files at any time.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}
