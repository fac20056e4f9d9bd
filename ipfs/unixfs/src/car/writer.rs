//! Encodes CAR files of version 1.

use pinfold_base::Cid;
use serde::Serialize;

use super::super::dag::Block;

#[derive(Serialize)]
struct Header<'a> {
    roots: [&'a Cid; 1],
    version: u64,
}

/// Returns the encoded header of a CAR file.
pub fn header(root: &Cid) -> Vec<u8> {
    let header = serde_ipld_dagcbor::to_vec(&Header { roots: [root], version: 1 })
        .unwrap_or_else(|error| unreachable!("a CID and a number can be encoded: {error}"));
    let mut encoded = Vec::with_capacity(header.len() + 2);
    prost::encoding::encode_varint(header.len() as u64, &mut encoded);
    encoded.extend(header);
    encoded
}

/// Appends the beginning of a section, which precedes the data of a block: the length of the section, and the CID.
pub fn begin_section(cid: &Cid, data_bytes: usize, into: &mut Vec<u8>) {
    prost::encoding::encode_varint((cid.encoded_len() + data_bytes) as u64, into);
    // Writing to a vector cannot fail.
    let _ = cid.write_bytes(into);
}

/// Encodes a whole CAR file.
pub fn encode(root: &Cid, blocks: &[Block]) -> Vec<u8> {
    let mut encoded = header(root);
    for block in blocks {
        begin_section(&block.cid, block.data.len(), &mut encoded);
        encoded.extend_from_slice(&block.data);
    }
    encoded
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::CarReader;
    use super::*;
    use crate::{CidFormat, FileBuilder, Layout};

    #[test]
    fn a_written_file_can_be_read_again() {
        let format = CidFormat { raw_leaves: true, ..CidFormat::V0 };
        let mut blocks = Vec::new();
        let mut file = FileBuilder::new(format, Layout::Balanced, Default::default());
        for chunk in [&b"one"[..], b"two"] {
            file.push(Bytes::from_static(chunk), &mut blocks);
        }
        let root = file.finish(&mut blocks).cid;
        let mut reader = CarReader::default();
        reader.feed(&encode(&root, &blocks));
        let read: Vec<Block> = std::iter::from_fn(|| reader.next_block().unwrap()).collect();
        assert_eq!(read, blocks);
        assert_eq!(reader.finish().unwrap(), [root]);
    }
}
