//! Tests invalid CAR files.

use cid::Cid;
use ipfs_unixfs::MAX_BLOCK_BYTES;
use ipfs_unixfs::codec::{DAG_CBOR, DAG_PB, RAW};
use ipld_dagpb::{PbLink, PbNode};
use multihash_codetable::{Code, MultihashDigest as _};

/// The CID `bafkqaaa`, encoded as a DAG-CBOR link.
const LINK: &[u8] = b"\xd8\x2a\x45\x00\x01\x55\x00\x00";
/// Codec of Git objects. Pinfold does not support it.
const BITCOIN: u64 = 0xb0;

/// Encodes a number as an unsigned varint. CAR files, CIDs and Protobuf messages use this format for lengths.
pub fn varint(value: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(value as u64, &mut bytes);
    bytes
}

fn section(bytes: &[u8]) -> Vec<u8> {
    [varint(bytes.len()), bytes.to_vec()].concat()
}

/// The header of a CAR file: {"roots": […], "version": …}.
fn header_with(roots: &[&[u8]], version: u8) -> Vec<u8> {
    let count = 0x80 | roots.len() as u8;
    section(&[b"\xa2eroots".as_slice(), &[count], &roots.concat(), b"gversion", &[version]].concat())
}

fn header(roots: usize, version: u8) -> Vec<u8> {
    header_with(&vec![LINK; roots], version)
}

pub fn cid(codec: u64, data: &[u8]) -> Cid {
    Cid::new_v1(codec, Code::Sha2_256.digest(data))
}

/// A valid CAR file with these blocks. The first block is the root.
fn car(blocks: &[(u64, &[u8])]) -> Vec<u8> {
    car_with_roots(blocks, 1)
}

/// The first `roots` blocks are the roots.
pub fn car_with_roots(blocks: &[(u64, &[u8])], roots: usize) -> Vec<u8> {
    let blocks: Vec<(Cid, &[u8])> = blocks.iter().map(|(codec, data)| (cid(*codec, data), *data)).collect();
    let link = |root: Vec<u8>| [&[0xd8, 0x2a, 0x58, root.len() as u8 + 1, 0][..], &root].concat();
    let links: Vec<Vec<u8>> = blocks[..roots].iter().map(|(cid, _)| link(cid.to_bytes())).collect();
    let links: Vec<&[u8]> = links.iter().map(Vec::as_slice).collect();
    let sections = blocks.iter().flat_map(|(cid, data)| section(&[&cid.to_bytes(), *data].concat()));
    header_with(&links, 1).into_iter().chain(sections).collect()
}

/// A CAR file of version 2. `offset` and `size` describe the embedded file, and may be wrong.
fn version_2(offset: u64, size: u64, embedded: &[u8]) -> Vec<u8> {
    let pragma = b"\x0a\xa1gversion\x02";
    [pragma, [0; 16].as_slice(), &offset.to_le_bytes(), &size.to_le_bytes(), &[0; 8], embedded].concat()
}

pub fn bad_cars() -> Vec<(&'static str, Vec<u8>)> {
    let mut other = b"\x01\x55\x12\x20".to_vec();
    other.extend([b'A'; 32]);
    other.extend(b"hello");
    let mismatch = [header(1, 1), section(&other)].concat();
    let good = car(&[(RAW, b"hello")]);
    let missing = PbLink { cid: cid(RAW, b"not in the file"), name: None, size: None };
    let parent = PbNode { links: vec![missing], data: None }.into_bytes();
    let large = vec![0; MAX_BLOCK_BYTES + 1];
    let embedded_at = 51;
    vec![
        // The header.
        ("an empty CAR", Vec::new()),
        ("a CAR header of 2^62 bytes", b"\xff\xff\xff\xff\xff\xff\xff\xff\x3f".to_vec()),
        ("a CAR header of 0 bytes", vec![0]),
        ("a CAR header that is not CBOR", b"\x05hello".to_vec()),
        ("a CAR header that is a list", section(b"\x82\x01\x80")),
        ("a CAR header with 2^62 roots", section(b"\xa2eroots\x9b\x40\0\0\0\0\0\0\0")),
        ("a CAR header with 10,000 nested lists", section(&[b"\xa2eroots".to_vec(), vec![0x81; 10_000]].concat())),
        ("a CAR header whose root is text", header_with(&[b"\x68bafkqaaa"], 1)),
        ("a CAR header without a version", section(&[b"\xa1eroots\x81", LINK].concat())),
        ("a CAR without roots", header(0, 1)),
        ("a CAR with two roots", header(2, 1)),
        ("a CAR of version 3", header(1, 3)),
        ("a CAR truncated in its header", header(1, 1)[..9].to_vec()),
        ("a CAR with only a header", header(1, 1)),
        // Blocks.
        ("a CAR truncated in a block", good[..good.len() - 2].to_vec()),
        ("a CAR truncated in a length", [good.clone(), vec![0x80]].concat()),
        ("a block that does not match its CID", mismatch),
        ("a block of 2^41 bytes", [header(1, 1), b"\x80\x80\x80\x80\x80\x40x".to_vec()].concat()),
        ("a block above 2 MiB", car(&[(RAW, &large)])),
        ("a section without a CID", [header(1, 1), section(b"\x01")].concat()),
        ("an empty section", [header(1, 1), vec![0]].concat()),
        ("an unknown hash function", [header(1, 1), section(b"\x01\x55\x7f\x14aaaaaaaaaaaaaaaaaaaahello")].concat()),
        ("a block with an unknown codec", car(&[(BITCOIN, b"block")])),
        // Errors in the DAG.
        ("a linked block that is not in the file", car(&[(DAG_PB, &parent)])),
        ("a dag-pb block that is not protobuf", car(&[(DAG_PB, b"\xff\xff")])),
        ("a dag-cbor block with a link that is no CID", car(&[(DAG_CBOR, b"\xd8\x2a\x42\x00\x01")])),
        ("a dag-cbor block with 100,000 nested lists", car(&[(DAG_CBOR, &[0x81; 100_000])])),
        // Version 2.
        ("a CAR 2 truncated in its header", version_2(embedded_at, 10, b"")[..30].to_vec()),
        ("a CAR 2 whose content begins in its header", version_2(5, good.len() as u64, &good)),
        ("a CAR 2 whose content begins after 2^60 bytes", version_2(1 << 60, good.len() as u64, &good)),
        ("a CAR 2 whose content has 0 bytes", version_2(embedded_at, 0, &good)),
        ("a CAR 2 whose content is longer than the file", version_2(embedded_at, 10_000, &good)),
        ("a CAR 2 whose content ends within a block", version_2(embedded_at, good.len() as u64 - 3, &good)),
        ("a CAR 2 within a CAR 2", version_2(embedded_at, 100, &version_2(embedded_at, good.len() as u64, &good))),
    ]
}
