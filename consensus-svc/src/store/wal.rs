//! Detects damage in the WAL file of `log.db`, which SQLite would silently ignore.
//!
//! SQLite ignores everything in a WAL after the first damaged frame. This is correct for the last transaction: it was
//! not acknowledged if a power failure interrupted it. But earlier transactions were acknowledged, and ignoring them
//! would lose log entries. This module therefore reports any damage before the last transaction as an error.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use super::error::{Error, Result};
use super::sqlite::wal_path;

const HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
const MAGIC: u32 = 0x377f_0682;
const BUFFER_BYTES: usize = 1 << 20;

/// Checks the WAL of `database`. A missing WAL is valid.
pub fn check(database: &Path) -> Result<()> {
    let path = wal_path(database);
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(Error::io("open the WAL of the Raft log")(error)),
    };
    match scan(BufReader::with_capacity(BUFFER_BYTES, file)) {
        Ok(None) => Ok(()),
        Ok(Some(what)) => Err(Error::damaged(format!("{}: {what}", path.display()))),
        Err(error) => Err(Error::io("read the WAL of the Raft log")(error)),
    }
}

/// SQLite's running checksum.
#[derive(Clone, Copy, Default)]
struct Checksum(u32, u32);

impl Checksum {
    fn add(&mut self, bytes: &[u8], is_big_endian: bool) {
        let word = |bytes: &[u8]| {
            let bytes = bytes.first_chunk::<4>().copied().unwrap_or_default();
            if is_big_endian { u32::from_be_bytes(bytes) } else { u32::from_le_bytes(bytes) }
        };
        for pair in bytes.as_chunks::<8>().0 {
            self.0 = self.0.wrapping_add(word(&pair[..4])).wrapping_add(self.1);
            self.1 = self.1.wrapping_add(word(&pair[4..])).wrapping_add(self.0);
        }
    }

    /// Compares this checksum with a stored one, which is always big-endian.
    fn is(self, bytes: &[u8]) -> bool {
        (self.0, self.1) == (number(bytes, 0), number(bytes, 4))
    }
}

fn number(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..at + 4).and_then(|bytes| bytes.first_chunk::<4>()).map_or(0, |bytes| u32::from_be_bytes(*bytes))
}

/// Returns a description of the damage, if there is any.
fn scan(mut wal: impl Read) -> io::Result<Option<String>> {
    let mut header = [0; HEADER_BYTES];
    if !fill(&mut wal, &mut header)? {
        return Ok(None);
    }
    let magic = number(&header, 0);
    let is_big_endian = magic & 1 == 1;
    let mut sum = Checksum::default();
    sum.add(&header[..24], is_big_endian);
    let page_bytes = number(&header, 8) as usize;
    if magic & !1 != MAGIC || !sum.is(&header[24..]) || !(512..=65536).contains(&page_bytes) {
        return Ok(Some("the header is damaged".to_owned()));
    }
    let mut frame = vec![0; FRAME_HEADER_BYTES + page_bytes];
    let mut frame_number = 0_u64;
    let mut damaged_frame = None;
    let mut has_commit_after = false;
    while fill(&mut wal, &mut frame)? {
        frame_number += 1;
        let is_same_generation = frame[8..16] == header[16..24];
        if let Some(first) = damaged_frame {
            if is_same_generation && has_commit_after {
                return Ok(Some(format!("frame {first} is damaged, and synced entries follow it")));
            }
            has_commit_after |= is_same_generation && number(&frame, 4) != 0;
            continue;
        }
        sum.add(&frame[..8], is_big_endian);
        sum.add(&frame[FRAME_HEADER_BYTES..], is_big_endian);
        if !is_same_generation || !sum.is(&frame[16..24]) {
            damaged_frame = Some(frame_number);
            has_commit_after = is_same_generation && number(&frame, 4) != 0;
        }
    }
    Ok(None)
}

/// Fills the whole buffer. Returns false if the input is too short.
fn fill(from: &mut impl Read, buffer: &mut [u8]) -> io::Result<bool> {
    match from.read_exact(buffer) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use sqlx::Connection as _;

    use super::*;
    use crate::store::sqlite::{self, Purpose};

    /// Returns the WAL that SQLite writes for this number of transactions.
    async fn written(folder: &Path, commits: usize) -> Vec<u8> {
        let path = folder.join("x.db");
        let mut connection = sqlite::open_writer(&path, Purpose::Log).await.unwrap();
        sqlx::query("CREATE TABLE t (v BLOB)").execute(&mut connection).await.unwrap();
        for number in 1..commits {
            sqlx::query("INSERT INTO t VALUES (?)")
                .bind(vec![number as u8; 3000])
                .execute(&mut connection)
                .await
                .unwrap();
        }
        check(&path).unwrap();
        let bytes = std::fs::read(folder.join("x.db-wal")).unwrap();
        connection.close().await.unwrap();
        bytes
    }

    /// Damage before the last transaction is detected, whichever bit is flipped. Damage in the last transaction is
    /// accepted, because a power failure may have interrupted it.
    // guarantees: I12
    #[tokio::test]
    async fn damage_before_the_last_transaction_of_a_wal_is_detected() {
        let folder = tempfile::tempdir().unwrap();
        let whole = written(folder.path(), 6).await;
        assert_eq!(scan(whole.as_slice()).unwrap(), None);
        let page_bytes = number(&whole, 8) as usize;
        let frame = FRAME_HEADER_BYTES + page_bytes;
        let frames = (whole.len() - HEADER_BYTES) / frame;
        let commits: Vec<usize> = (0..frames).filter(|at| number(&whole, HEADER_BYTES + at * frame + 4) != 0).collect();
        let last_begins = HEADER_BYTES + (commits[commits.len() - 2] + 1) * frame;
        for at in (0..last_begins).step_by(101).chain(0..80) {
            let mut flipped = whole.clone();
            flipped[at] ^= 0x10;
            // Every field of the header is part of its checksum, even the number of checkpoints.
            assert!(scan(flipped.as_slice()).unwrap().is_some(), "byte {at} of {last_begins}");
        }
        for torn in [last_begins, last_begins + 10, last_begins + frame - 1, whole.len() - 1] {
            assert_eq!(scan(&whole[..torn]).unwrap(), None);
            let mut flipped = whole.clone();
            flipped[whole.len() - 1] ^= 1;
            assert_eq!(scan(flipped.as_slice()).unwrap(), None);
        }
        assert_eq!(scan([].as_slice()).unwrap(), None);
        assert!(scan([7; 100].as_slice()).unwrap().is_some());
    }
}
