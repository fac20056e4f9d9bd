//! Gets all that is left out of a damaged pack. Nothing here gives up a block or a link that can still be read.

use std::collections::HashSet;
use std::ops::Range;

use bytes::Bytes;
use ipfs_unixfs::{Verified, inline_data};
use pinfold_common::{Cid, Code, Error, Result};

use crate::pack::{Entry, Index, index_path, pack_path};
use crate::target::{Target, is_withheld};

/// The unit in which a disk fails.
const SECTOR_BYTES: u64 = 4096;
/// A file that cannot be read at once is read in pieces of this size, and a piece that fails in sectors.
const PIECE_BYTES: u64 = 64 * SECTOR_BYTES;
/// Number of failed sectors after which a piece that fails is skipped. A dying disk needs seconds for each failure.
const MAX_FAILED_SECTORS: usize = 256;
/// A server that is too busy for more files in a row counts as down. Each of them costs a minute.
const MAX_BUSY_FILES: usize = 5;

/// A part of a file, with zeros in place of what cannot be read.
pub struct Salvaged {
    pub bytes: Bytes,
    /// Why some of it cannot be read.
    pub error: Option<Error>,
}

/// Fails only if the whole target cannot be read, which says nothing about this file.
pub async fn read(target: &Target, path: &str, range: Range<u64>) -> Result<Salvaged> {
    if range.is_empty() {
        return Ok(Salvaged { bytes: Bytes::new(), error: None });
    }
    let error = match target.get_range(path, range.clone()).await {
        Ok(bytes) => {
            target.busy_files.lock().clear();
            return Ok(Salvaged { bytes, error: None });
        }
        Err(error) => error,
    };
    if error.code == Code::Exhausted {
        let mut busy_files = target.busy_files.lock();
        busy_files.insert(path.to_owned());
        if busy_files.len() > MAX_BUSY_FILES {
            return Err(error);
        }
    }
    target.check_present().await?;
    // An object in S3 is readable as a whole or not at all.
    let bytes = if target.is_folder() { read_around_errors(target, path, range).await } else { Bytes::new() };
    Ok(Salvaged { bytes, error: Some(error) })
}

async fn read_around_errors(target: &Target, path: &str, range: Range<u64>) -> Bytes {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    let mut fill = |start: u64, part: Bytes| {
        let offset = (start - range.start) as usize;
        bytes[offset..offset + part.len()].copy_from_slice(&part);
    };

    let mut failed_sectors = 0;
    for piece in aligned(range.clone(), PIECE_BYTES) {
        if let Ok(part) = target.get_range(path, piece.clone()).await {
            fill(piece.start, part);
            continue;
        }
        if failed_sectors >= MAX_FAILED_SECTORS {
            continue;
        }
        for sector in aligned(piece, SECTOR_BYTES) {
            match target.get_range(path, sector.clone()).await {
                Ok(part) => fill(sector.start, part),
                Err(_) => failed_sectors += 1,
            }
        }
    }
    bytes.into()
}

/// Splits a range at the multiples of `size`.
fn aligned(range: Range<u64>, size: u64) -> impl Iterator<Item = Range<u64>> {
    let numbers = range.start / size..range.end.div_ceil(size);
    numbers.map(move |number| (number * size).max(range.start)..((number + 1) * size).min(range.end))
}

/// Adds the intact blocks of a pack that its index lacks, and returns whether there are any. After damage, it searches
/// for the next section whose data matches its CID.
pub fn add_unlisted(index: &mut Index, pack: &Bytes) -> bool {
    let listed: HashSet<u64> = index.entries.iter().map(|entry| entry.offset).collect();
    let count_before = index.entries.len();
    let mut position = 0;
    while position < pack.len() {
        let Some((block, data)) = section_at(pack, position) else {
            position += 1;
            continue;
        };
        if !listed.contains(&(data.start as u64)) {
            index.entries.push(Entry::of(&block, data.start));
        }
        position = data.end;
    }
    index.entries.len() > count_before
}

/// Returns the block of the CAR section that begins at this position, and where its data is.
fn section_at(pack: &Bytes, position: usize) -> Option<(Verified, Range<usize>)> {
    let mut rest = &pack[position..];
    let length = prost::decode_length_delimiter(&mut rest).ok()?;
    let mut section = rest.get(..length)?;
    let end = pack.len() - rest.len() + length;
    // Packs have no identity CIDs, and these would match any bytes that happen to look like one.
    let cid = Cid::read_bytes(&mut section).ok().filter(|cid| inline_data(cid).is_none())?;
    let data = end - section.len()..end;
    let block = Verified::check(cid, pack.slice(data.clone())).ok()?;
    Some((block, data))
}

/// Makes the index of a pack say which of its blocks are damaged, so that the next backup uploads them again. Their
/// entries stay: they have the links to the blocks below, and a disk that fails now may work later.
///
/// The caller must hold the lock.
pub async fn mark_damage(target: &Target, name: &str, revision: u16, pack_bytes: u64) -> Result<()> {
    // Without a usable index, every reader scans the pack, and finds only its intact blocks.
    let Ok(Some(file)) = target.get(&index_path(name, revision)).await else { return target.check_present().await };
    let Some(old) = Index::from_file(&file) else { return Ok(()) };
    let Salvaged { bytes: pack, error } = read(target, &pack_path(name), 0..pack_bytes).await?;
    if error.as_ref().is_some_and(is_withheld) {
        return Ok(());
    }

    let mut entries = Vec::new();
    for entry in old.entries {
        entries.push(match entry.block(&pack, 0) {
            Some(block) => Entry::of(&block, entry.offset as usize),
            None => Entry { damaged: true, ..entry },
        });
    }
    let mut index = Index { entries };
    add_unlisted(&mut index, &pack);
    index.replace(target, name, revision).await?;
    Ok(())
}
