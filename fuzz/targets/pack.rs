//! Reads the records and the table of a pack. Each line of the input is raw bytes, or, after an `R`, the data of a record
//! with a valid header.

#![no_main]

use ipfs_blockstore::key::Key;
use ipfs_blockstore::packs::record::{Entry, Header, Kind, decode_table, encode_table};
use ipfs_blockstore::packs::scan::scan;
use pinfold_fuzz::fuzz_target;

const MARKER: u64 = u64::from_le_bytes(*b"a marker");

fuzz_target!(|input: &[u8]| {
    let mut pack = Vec::new();
    let mut written = Vec::new();
    for line in input.split(|byte| *byte == b'\n') {
        let Some(data) = line.strip_prefix(b"R") else {
            pack.extend(line);
            continue;
        };
        let key = Key::from_bytes(data.iter().copied().take(u8::MAX.into()).collect());
        let header = Header { kind: Kind::Block, key, data_bytes: data.len() as u32, checksum: [0; 16] };
        let offset = pack.len() as u64;
        header.encode(MARKER, offset, &mut pack);
        pack.extend(data);
        written.push(Entry { offset, header });
    }

    let scanned = scan(&pack.as_slice(), MARKER, 0..pack.len() as u64).expect("memory can be read");
    assert_eq!(scanned.blocks, written, "other bytes neither hide nor add a record");
    assert_eq!(decode_table(&pack, MARKER, 0), None);
    assert_eq!(decode_table(&encode_table(&written, MARKER, 4096), MARKER, 4096), Some(written));
});
