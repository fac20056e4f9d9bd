//! The header of a record in a pack. Contains only pure functions.
//!
//! | Bytes | Content, with numbers in little-endian order |
//! |---|---|
//! | 8 | the marker of the pack |
//! | 1 | the [`Kind`] |
//! | 1 | the length of the key |
//! | 4 | the length of the data |
//! | 16 | the checksum of the data |
//! | | the key |
//! | 8 | a checksum of the record's offset and of all these fields |
//!
//! The data follows. The marker is random and never leaves the disk, and the offset tells a record from a copy of it.
//! So no content can pass for a record, not even a pack of the same store.

use pinfold_base::Cid;
use pinfold_base::Privacy;

use crate::key::{Checksum, Key};

const MARKER_BYTES: usize = 8;
/// Length of the fields before the key.
const FIELDS_BYTES: usize = 30;
const CHECK_BYTES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Block = 1,
    /// The last record of a closed pack. It has no key, and repeats the headers of the other records.
    Table = 2,
    /// It has no data, and a [`HoldRecord`] in place of the key.
    Hold = 3,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    pub kind: Kind,
    pub key: Key,
    pub data_bytes: u32,
    pub checksum: Checksum,
}

/// The length of the header of a record with this key.
pub fn header_bytes(key: &Key) -> u64 {
    (FIELDS_BYTES + key.as_bytes().len() + CHECK_BYTES) as u64
}

/// The first position in `bytes` at which a header may begin.
pub fn find_marker(bytes: &[u8], marker: u64) -> Option<usize> {
    memchr::memmem::find(bytes, &marker.to_le_bytes())
}

impl Header {
    /// The length of the header and the data.
    pub fn record_bytes(&self) -> u64 {
        header_bytes(&self.key) + u64::from(self.data_bytes)
    }

    pub fn encode(&self, marker: u64, offset: u64, bytes: &mut Vec<u8>) {
        let start = bytes.len();
        bytes.extend(marker.to_le_bytes());
        bytes.extend([self.kind as u8, self.key.as_bytes().len() as u8]);
        bytes.extend(self.data_bytes.to_le_bytes());
        bytes.extend(self.checksum);
        bytes.extend(self.key.as_bytes());
        let check = check_of(offset, &bytes[start..]);
        bytes.extend(check);
    }

    /// `None` unless `bytes` begin with an intact header that was written for this marker and offset.
    pub fn decode(bytes: &[u8], marker: u64, offset: u64) -> Option<Header> {
        let (found, rest) = bytes.split_first_chunk::<MARKER_BYTES>()?;
        if *found != marker.to_le_bytes() {
            return None;
        }
        let (&[kind, key_bytes], rest) = rest.split_first_chunk()?;
        let (data_bytes, rest) = rest.split_first_chunk()?;
        let (checksum, rest) = rest.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked(key_bytes.into())?;
        if *rest.first_chunk()? != check_of(offset, &bytes[..FIELDS_BYTES + key.len()]) {
            return None;
        }
        Some(Header {
            kind: [Kind::Block, Kind::Table, Kind::Hold].into_iter().find(|known| *known as u8 == kind)?,
            key: Key::from_bytes(key.to_vec()),
            data_bytes: u32::from_le_bytes(*data_bytes),
            checksum: *checksum,
        })
    }
}

fn check_of(offset: u64, fields: &[u8]) -> [u8; CHECK_BYTES] {
    let hash = blake3::Hasher::new().update(&offset.to_le_bytes()).update(fields).finalize();
    std::array::from_fn(|at| hash.as_bytes()[at])
}

/// A header, and where it is in its pack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub offset: u64,
    pub header: Header,
}

impl Entry {
    pub fn end(&self) -> u64 {
        self.offset + self.header.record_bytes()
    }
}

/// The hold of an upload that waits for its pin. It matters only until the index has been synced. It names the root by
/// its place, so it says nothing about content that has been erased.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HoldRecord {
    pub id: u64,
    pub privacy: Privacy,
    /// The offset of the root's record in the same pack.
    pub root_offset: u32,
    pub cid_version: u8,
    pub codec: u64,
}

impl HoldRecord {
    pub fn header(&self) -> Header {
        let HoldRecord { id, privacy, root_offset, cid_version, codec } = self;
        let flags = [*cid_version, privacy.is_private().into()];
        let fields = [&id.to_le_bytes()[..], &root_offset.to_le_bytes(), &flags, &codec.to_le_bytes()];
        Header { kind: Kind::Hold, key: Key::from_bytes(fields.concat()), data_bytes: 0, checksum: Checksum::default() }
    }

    pub fn of(header: &Header) -> Option<HoldRecord> {
        let (id, rest) = header.key.as_bytes().split_first_chunk()?;
        let (root_offset, rest) = rest.split_first_chunk()?;
        let ([cid_version, private], codec) = rest.split_first_chunk()?;
        Some(HoldRecord {
            id: u64::from_le_bytes(*id),
            privacy: Privacy::of(*private != 0),
            root_offset: u32::from_le_bytes(*root_offset),
            cid_version: *cid_version,
            codec: u64::from_le_bytes(codec.try_into().ok()?),
        })
    }

    /// `None` unless the root is among these entries, which are in order.
    pub fn root(&self, entries: &[Entry]) -> Option<Cid> {
        let position = entries.binary_search_by_key(&self.root_offset.into(), |entry| entry.offset).ok()?;
        let hash = *entries[position].header.key.to_cid()?.hash();
        Cid::new(u64::from(self.cid_version).try_into().ok()?, self.codec, hash).ok()
    }
}

/// Returns the record with the table of `entries`, for the offset `start`. Its data is the offset and the header of
/// each entry, and then `start`, so that the end of a file leads to it. Offsets have 4 bytes.
pub fn encode_table(entries: &[Entry], marker: u64, start: u64) -> Vec<u8> {
    let mut data = Vec::new();
    for entry in entries {
        data.extend((entry.offset as u32).to_le_bytes());
        entry.header.encode(marker, entry.offset, &mut data);
    }
    data.extend((start as u32).to_le_bytes());

    let key = Key::from_bytes(Vec::new());
    let header = Header { kind: Kind::Table, checksum: key.checksum(&data), key, data_bytes: data.len() as u32 };
    let mut record = Vec::new();
    header.encode(marker, start, &mut record);
    record.extend(data);
    record
}

/// `None` unless `record` is an intact table.
pub fn decode_table(record: &[u8], marker: u64, start: u64) -> Option<Vec<Entry>> {
    let table = Header::decode(record, marker, start).filter(|header| header.kind == Kind::Table)?;
    let data =
        record.get(header_bytes(&table.key) as usize..).filter(|data| table.key.checksum(data) == table.checksum)?;
    let (mut rest, _) = data.split_last_chunk::<4>()?;
    let mut entries = Vec::new();
    while let Some((offset, after)) = rest.split_first_chunk() {
        let offset = u32::from_le_bytes(*offset).into();
        let header = Header::decode(after, marker, offset)?;
        rest = &after[header_bytes(&header.key) as usize..];
        entries.push(Entry { offset, header });
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> Header {
        Header { kind: Kind::Block, key: Key::from_bytes(vec![7; 34]), data_bytes: 1000, checksum: [9; 16] }
    }

    #[test]
    fn a_header_is_valid_only_unchanged_at_its_own_offset_in_its_own_pack() {
        let mut bytes = Vec::new();
        header().encode(5, 4096, &mut bytes);
        assert_eq!(
            (bytes.len() as u64, Header::decode(&bytes, 5, 4096)),
            (header_bytes(&header().key), Some(header()))
        );
        assert_eq!([Header::decode(&bytes, 6, 4096), Header::decode(&bytes, 5, 8192)], [None, None]);
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!([Header::decode(&flipped, 5, 4096), Header::decode(&bytes[..bit / 8], 5, 4096)], [None, None]);
        }
    }

    #[test]
    fn a_table_is_read_wholly_or_not_at_all() {
        let entries = [0, 1072].map(|offset| Entry { offset, header: header() });
        let table = encode_table(&entries, 5, 4096);
        assert_eq!(decode_table(&table, 5, 4096).unwrap(), entries);
        for at in 0..table.len() {
            let mut damaged = table.clone();
            damaged[at] ^= 1;
            assert_eq!([decode_table(&damaged, 5, 4096), decode_table(&table[..at], 5, 4096)], [None, None]);
        }
    }
}
