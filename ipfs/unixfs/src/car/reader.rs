//! Incremental parser for CAR files. The files come from uploads, so they may be malicious: all lengths are limited.
//!
//! Version 1 consists of a header with the root CIDs, and one section per block. A section contains the CID and the data
//! of the block. The header and each section begin with their length. A version 2 file has a header with the position
//! of an embedded version 1 file. Its index is ignored here.

use bytes::{Buf as _, Bytes, BytesMut};
use pinfold_base::ids::{Cid, MAX_CID_BYTES, cid_from_bytes};
use pinfold_base::{Error, Result};
use serde::Deserialize;

use super::super::verified::Verified;
use crate::{Block, MAX_BLOCK_BYTES};

const MAX_HEADER_BYTES: usize = 1024 * 1024;
const MAX_SECTION_BYTES: usize = MAX_CID_BYTES + MAX_BLOCK_BYTES;
/// Maximum size of a varint, which encodes the length of a header or section.
const MAX_VARINT_BYTES: usize = 9;
/// Size of the version 2 header: 16 bytes of flags ("characteristics"), and three numbers of 8 bytes each.
const V2_HEADER_BYTES: usize = 40;
const V2_CHARACTERISTICS_BYTES: usize = 16;
/// Maximum distance between the version 2 header and the embedded version 1 file.
const MAX_PADDING_BYTES: u64 = 1024 * 1024;

#[derive(Deserialize)]
struct Header {
    version: u64,
    #[serde(default)]
    roots: Option<Vec<Cid>>,
}

/// Parses a CAR file that arrives in pieces of any size, and verifies the hash of each block.
#[derive(Debug, Default)]
pub struct CarReader {
    buffer: BytesMut,
    /// Position of the buffer's first byte in the file.
    offset: u64,
    stage: Stage,
    /// Position of the end of the embedded version 1 file. `None` if there is no embedded file.
    end: Option<u64>,
    /// `None` until the header has been read.
    roots: Option<Vec<Cid>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The next data is the start of the file, which shows its version.
    #[default]
    Start,
    V2Header,
    /// Skips bytes up to this position in the file.
    Padding(u64),
    /// The next data is the header of the embedded version 1 file.
    InnerHeader,
    Sections,
}

impl CarReader {
    pub fn feed(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
    }

    /// Returns how much memory the incomplete block uses.
    pub fn memory_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    /// Returns the next block, or `None` if more data is needed.
    pub fn next_block(&mut self) -> Result<Option<Block>> {
        while self.stage != Stage::Sections {
            if !self.next_stage()? {
                return Ok(None);
            }
        }
        if self.is_over() {
            self.skip(self.buffer.len());
            return Ok(None);
        }
        let start = self.offset;
        let Some(section) = self.frame(MAX_SECTION_BYTES)? else { return Ok(None) };
        match parse_section(section) {
            Ok(block) => Ok(Some(block)),
            Err(error) => Err(error.context(format!("car: at byte {start}"))),
        }
    }

    /// Parses the data of the current stage, and enters the next stage. Returns `false` if more data is needed.
    fn next_stage(&mut self) -> Result<bool> {
        self.stage = match self.stage {
            Stage::Start | Stage::InnerHeader => {
                let Some(frame) = self.frame(MAX_HEADER_BYTES)? else { return Ok(false) };
                match (self.at(parse_header(&frame))?, self.stage) {
                    (Version::One { roots }, _) => {
                        self.roots = Some(roots);
                        Stage::Sections
                    }
                    (Version::Two, Stage::Start) => Stage::V2Header,
                    (Version::Two, _) => return self.at(Err(Error::invalid("CAR version 2 within CAR version 2"))),
                }
            }
            Stage::V2Header => {
                if self.buffer.len() < V2_HEADER_BYTES {
                    return Ok(false);
                }
                let from = self.offset + V2_HEADER_BYTES as u64;
                let (begin, end) = self.at(parse_v2_header(&self.buffer[..V2_HEADER_BYTES], from))?;
                self.skip(V2_HEADER_BYTES);
                self.end = Some(end);
                Stage::Padding(begin)
            }
            Stage::Padding(begin) if self.offset == begin => Stage::InnerHeader,
            Stage::Padding(begin) => {
                let left = usize::try_from(begin - self.offset).unwrap_or(usize::MAX);
                self.skip(left.min(self.buffer.len()));
                return Ok(self.offset == begin);
            }
            Stage::Sections => Stage::Sections,
        };
        Ok(true)
    }

    /// Whether the end of the embedded version 1 file has been reached.
    fn is_over(&self) -> bool {
        self.end.is_some_and(|end| self.offset >= end)
    }

    fn skip(&mut self, bytes: usize) {
        self.buffer.advance(bytes);
        self.offset += bytes as u64;
    }

    /// The roots in the header. Empty until it has been read.
    pub fn roots(&self) -> &[Cid] {
        self.roots.as_deref().unwrap_or_default()
    }

    /// Call this at the end of the file. Returns the roots, or an error if the file is incomplete.
    pub fn finish(self) -> Result<Vec<Cid>> {
        let is_truncated = !self.buffer.is_empty() || (self.end.is_some() && !self.is_over());
        match self.roots {
            Some(roots) if !is_truncated => Ok(roots),
            Some(_) | None => self.at(Err(Error::invalid("unexpected end of file"))),
        }
    }

    /// Reads a length, and then that number of bytes. Returns `None` if more data is needed.
    fn frame(&mut self, max_bytes: usize) -> Result<Option<Bytes>> {
        let Some((len, prefix)) = self.at(parse_varint(&self.buffer))? else { return Ok(None) };
        let len = match usize::try_from(len) {
            Ok(0) => return self.at(Err(Error::invalid("a section of length 0"))),
            Ok(len) if len <= max_bytes => len,
            Ok(_) | Err(_) => {
                return self.at(Err(Error::invalid(format!("a section of {len} bytes, at most {max_bytes} allowed"))));
            }
        };

        let frame_end = self.offset + (prefix + len) as u64;
        if self.end.is_some_and(|end| frame_end > end) {
            return self.at(Err(Error::invalid("a section exceeds the embedded version 1 file")));
        }
        if self.buffer.len() < prefix + len {
            return Ok(None);
        }

        self.skip(prefix);
        let frame = self.buffer.split_to(len).freeze();
        self.offset = frame_end;
        Ok(Some(frame))
    }

    /// Adds the current position to an error.
    fn at<T>(&self, outcome: Result<T>) -> Result<T> {
        outcome.map_err(|error| error.context(format!("car: at byte {}", self.offset)))
    }
}

/// Parses a varint. Returns the number and the length of its encoding, or `None` if more data is needed.
fn parse_varint(bytes: &[u8]) -> Result<Option<(u64, usize)>> {
    let mut value = 0;
    for (at, byte) in bytes.iter().take(MAX_VARINT_BYTES).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            return Ok(Some((value, at + 1)));
        }
    }
    if bytes.len() >= MAX_VARINT_BYTES {
        Err(Error::invalid("the length of a section has more than 63 bits"))
    } else {
        Ok(None)
    }
}

enum Version {
    One { roots: Vec<Cid> },
    Two,
}

fn parse_header(bytes: &[u8]) -> Result<Version> {
    let header: Header = serde_ipld_dagcbor::from_slice(bytes)
        .map_err(|error| Error::invalid(format!("invalid CAR header: {error}")))?;
    match (header.version, header.roots.unwrap_or_default().as_slice()) {
        (1, roots) => Ok(Version::One {
            roots: roots.iter().map(|root| cid_from_bytes(&root.to_bytes())).collect::<Result<_>>()?,
        }),
        (2, []) => Ok(Version::Two),
        (2, _) => Err(Error::invalid("CAR version 2 with roots in its pragma")),
        (other, _) => Err(Error::invalid(format!("unsupported CAR version {other}; only 1 and 2 are supported"))),
    }
}

/// Returns the start and the end of the embedded version 1 file. The file must not start before `from`.
fn parse_v2_header(bytes: &[u8], from: u64) -> Result<(u64, u64)> {
    let mut numbers = &bytes[V2_CHARACTERISTICS_BYTES..];
    let begin = numbers.get_u64_le();
    let len = numbers.get_u64_le();
    if begin < from || begin - from > MAX_PADDING_BYTES {
        return Err(Error::invalid(format!(
            "data offset {begin} is not between {from} and {}",
            from + MAX_PADDING_BYTES
        )));
    }
    match begin.checked_add(len) {
        Some(end) if len > 0 => Ok((begin, end)),
        Some(_) | None => Err(Error::invalid(format!("invalid data size {len}"))),
    }
}

fn parse_section(section: Bytes) -> Result<Block> {
    let mut rest = section.as_ref();
    let cid = Cid::read_bytes(&mut rest).map_err(|error| Error::invalid(format!("cid: {error}")))?;
    let cid_len = section.len() - rest.len();
    cid_from_bytes(&section[..cid_len])?;
    let data = section.slice(cid_len..);
    match Verified::check(cid, data.clone()) {
        Ok(_) => Ok(Block { cid, data }),
        Err(error) => Err(Error::invalid(error.to_string())),
    }
}
