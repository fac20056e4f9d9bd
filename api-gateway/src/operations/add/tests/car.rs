//! Tests of CAR uploads.

use ipfs_unixfs::MAX_BLOCK_BYTES;
use ipfs_unixfs::codec::{DAG_CBOR, DAG_PB, RAW};
use multihash_codetable::{Code as Hash, MultihashDigest as _};
use pinfold_common::Code;

use super::*;

const SMALL_CAR: &[u8] = include_bytes!("../../../../../tests/testdata/cids/small.car");
/// The blocks of [`SMALL_CAR`] in a CAR file of version 2 with an index, written by go-car.
const SMALL_CAR_V2: &[u8] = include_bytes!("../../../../../tests/testdata/cids/small-v2.car");

fn params() -> AddParams {
    AddParams { format: Format::Car, ..AddParams::default() }
}

/// Uploads a file in small pieces. Returns the result, the events, and the calls that the cluster received.
async fn upload(car: &[u8]) -> (Result<Done>, Vec<Event>, Calls) {
    let cluster = Arc::new(FakeCluster::new(&peers(1), 1));
    let mut input = vec![Ok(Input::File { path: "x.car".into(), attributes: Attributes::default() })];
    input.extend(car.chunks(7_001).map(|piece| Ok(Input::Data(Bytes::copy_from_slice(piece)))));
    input.push(Ok(Input::EndOfFile));

    let (done, events) = run(cluster.clone(), PeerId::random(), params(), input).await;
    let calls = std::mem::take(&mut *cluster.calls.lock());
    (done, events, calls)
}

/// Uploads a file that must be rejected with an error that contains `reason`.
async fn assert_rejected(car: &[u8], reason: &str) {
    let (done, events, calls) = upload(car).await;
    let error = done.unwrap_err();
    assert_eq!(error.code, Code::InvalidArgument, "{error}");
    assert!(error.message.contains(reason), "{error} does not contain {reason:?}");
    assert!(events.is_empty() && calls.pins.is_empty());
}

fn varint(number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(number, &mut bytes);
    bytes
}

fn frame(content: &[u8]) -> Vec<u8> {
    [varint(content.len() as u64), content.to_vec()].concat()
}

fn section(cid: &Cid, data: &[u8]) -> Vec<u8> {
    frame(&[&cid.to_bytes(), data].concat())
}

#[derive(serde::Serialize)]
struct Header {
    roots: Vec<Cid>,
    version: u64,
}

fn header(version: u64, roots: &[Cid]) -> Vec<u8> {
    frame(&serde_ipld_dagcbor::to_vec(&Header { roots: roots.to_vec(), version }).unwrap())
}

fn cid_of(codec: u64, data: &[u8]) -> Cid {
    Cid::new_v1(codec, Hash::Sha2_256.digest(data))
}

fn raw(data: &[u8]) -> (Cid, Vec<u8>) {
    let cid = cid_of(RAW, data);
    (cid, section(&cid, data))
}

/// A dag-cbor block that contains a list of links.
fn list(links: &[Cid]) -> (Cid, Vec<u8>) {
    let data = serde_ipld_dagcbor::to_vec(&links.to_vec()).unwrap();
    let cid = cid_of(DAG_CBOR, &data);
    (cid, section(&cid, &data))
}

#[tokio::test]
async fn a_car_exported_by_kubo_is_stored_and_its_root_pinned() {
    let (done, events, calls) = upload(SMALL_CAR).await;
    let done = done.unwrap();
    let blocks = calls.blocks.values().next().unwrap();
    let bytes: usize = blocks.iter().map(|(_, data)| data.len()).sum();
    assert_eq!(blocks.len(), 7, "two directories, two files, one of three leaves");
    assert_eq!(calls.pins[0].0.cid, done.root);
    assert_eq!(done.root, blocks[6].0, "the root comes last");
    match &events[..] {
        [Event::Added { name, cid, bytes: reported_bytes, size, allocations }] => {
            assert_eq!((name.as_str(), cid, *reported_bytes, *size), ("x.car", &done.root, Some(bytes as u64), 0));
            assert_eq!(allocations.len(), 1);
        }
        other => panic!("{other:?}"),
    }
}

/// Padding may precede the embedded version 1 file, and an index may follow it. Truncated, misplaced or nested files
/// are rejected.
#[tokio::test]
async fn a_car_of_version_2_gives_the_same_result_as_the_version_1_inside() {
    let (_, plain_events, plain) = upload(SMALL_CAR).await;
    let without_index = SMALL_CAR_V2[..51 + SMALL_CAR.len()].to_vec();
    for car in [SMALL_CAR_V2.to_vec(), without_index.clone(), version_2_of(SMALL_CAR, 51 + 4_000)] {
        let (done, events, calls) = upload(&car).await;
        assert_eq!(calls.pins[0].0.cid, done.unwrap().root);
        assert_eq!(calls.blocks.values().next(), plain.blocks.values().next());
        let summary = |events: &[Event]| {
            events
                .iter()
                .map(|event| format!("{event:?}"))
                .map(|text| text.split("allocations").next().map(str::to_owned))
                .collect::<Vec<_>>()
        };
        assert_eq!(summary(&events), summary(&plain_events));
    }
    for end in 0..without_index.len() {
        let (done, _, calls) = upload(&without_index[..end]).await;
        assert_eq!(done.unwrap_err().code, Code::InvalidArgument, "cut at {end}");
        assert!(calls.pins.is_empty());
    }
    assert_rejected(&version_2_of(SMALL_CAR, 50), "data offset").await;
    assert_rejected(&version_2_of(&[], 51), "data size").await;
    assert_rejected(&version_2_of(SMALL_CAR_V2, 51), "within").await;
    let mut shorter = without_index;
    shorter[51 - 16..51 - 8].copy_from_slice(&(SMALL_CAR.len() as u64 - 1).to_le_bytes());
    assert_rejected(&shorter, "exceeds the embedded").await;
}

/// Wraps a CAR file in a CAR file of version 2 without an index. The inner file begins at `offset`.
fn version_2_of(inner: &[u8], offset: u64) -> Vec<u8> {
    let mut car = b"\x0a\xa1\x67version\x02".to_vec();
    car.extend([0; 16]);
    car.extend([offset, inner.len() as u64, 0].map(u64::to_le_bytes).concat());
    car.resize(usize::try_from(offset).unwrap().max(51), 0);
    [car, inner.to_vec()].concat()
}

#[tokio::test]
async fn raw_and_dag_cbor_roots_inline_cids_and_duplicate_blocks_are_supported() {
    let (leaf, leaf_section) = raw(b"leaf");
    let (_, events, _) = upload(&[header(1, &[leaf]), leaf_section.clone()].concat()).await;
    assert!(matches!(events[..], [Event::Added { size: 4, bytes: Some(4), .. }]));

    let inline = Cid::new_v1(RAW, multihash::Multihash::wrap(0, b"inline").unwrap());
    let (root, root_section) = list(&[leaf, inline]);
    let car = [header(1, &[root]), leaf_section.clone(), root_section, leaf_section].concat();
    let (done, _, calls) = upload(&car).await;
    assert_eq!(done.unwrap().root, root);
    assert_eq!(calls.blocks.values().next().unwrap().len(), 2);

    // An identity CID contains its block inline. The file must contain all blocks to which this inline block links.
    let inner = serde_ipld_dagcbor::to_vec(&vec![raw(b"missing").0]).unwrap();
    let outer = Cid::new_v1(DAG_CBOR, multihash::Multihash::wrap(0, &inner).unwrap());
    let (root, root_section) = list(&[outer]);
    assert_rejected(&[header(1, &[root]), root_section].concat(), "not in the file").await;
}

#[tokio::test]
async fn all_roots_are_pinned_and_a_file_without_one_has_its_top_pinned() {
    let ((leaf, leaf_section), (other, other_section)) = (raw(b"leaf"), raw(b"other"));
    let (root, root_section) = list(&[leaf]);
    for (car, expected) in [
        ([header(1, &[leaf, other]), leaf_section.clone(), other_section], vec![leaf, other]),
        ([header(1, &[]), leaf_section, root_section], vec![root]),
    ] {
        let (done, _, calls) = upload(&car.concat()).await;
        done.unwrap();
        assert_eq!(calls.pins.iter().map(|(pin, ..)| pin.cid).collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn a_truncated_or_modified_car_is_never_pinned() {
    for end in 0..SMALL_CAR.len() {
        let (done, _, calls) = upload(&SMALL_CAR[..end]).await;
        assert_eq!(done.unwrap_err().code, Code::InvalidArgument, "cut at {end}");
        assert!(calls.pins.is_empty());
    }
    for at in 0..SMALL_CAR.len() {
        let mut changed = SMALL_CAR.to_vec();
        changed[at] ^= 0x21;
        let (done, _, calls) = upload(&changed).await;
        // The import may succeed only if the change is in a header field that readers ignore.
        if let Ok(done) = done {
            let (same, _, _) = upload(SMALL_CAR).await;
            assert_eq!(done.root, same.unwrap().root, "changed at {at}");
        } else {
            assert!(calls.pins.is_empty());
        }
    }
}

#[tokio::test]
async fn malicious_and_unsupported_cars_are_rejected_with_a_reason() {
    let (leaf, leaf_section) = raw(b"leaf");
    let (other, other_section) = raw(b"other");
    let (root, root_section) = list(&[leaf, other]);
    let with = |parts: &[&[u8]]| [&[header(1, &[root]).as_slice()], parts].concat().concat();

    assert_rejected(&[header(1, &[leaf, other]), leaf_section.clone()].concat(), "the root").await;
    assert_rejected(&[header(1, &[]), leaf_section.clone(), other_section.clone()].concat(), "no root").await;
    assert_rejected(&[header(2, &[leaf]), leaf_section.clone()].concat(), "version 2").await;
    assert_rejected(&[header(3, &[leaf]), leaf_section.clone()].concat(), "version 3").await;
    assert_rejected(&with(&[&leaf_section, &root_section]), "1 linked blocks are not in the file").await;
    assert_rejected(&with(&[&leaf_section, &other_section]), "the root").await;
    assert_rejected(&with(&[&[0]]), "length 0").await;
    assert_rejected(&with(&[&section(&leaf, b"lead")]), "the data does not match the CID").await;
    assert_rejected(&with(&[&varint(1 << 40)]), "at most").await;
    assert_rejected(&with(&[&[0xff; 10]]), "63 bits").await;
    assert_rejected(&[varint(1 << 30), vec![0; 100]].concat(), "at most").await;
    assert_rejected(&frame(b"no cbor at all"), "header").await;
    let big = vec![0; MAX_BLOCK_BYTES + 1];
    assert_rejected(&with(&[&section(&cid_of(RAW, &big), &big)]), "at most").await;
    const BITCOIN: u64 = 0xb0;
    assert_rejected(&with(&[&section(&cid_of(BITCOIN, b"tree"), b"tree")]), "codec").await;
    let node = b"\x12\xff\xff\xff\xff\x0f";
    assert_rejected(&with(&[&section(&cid_of(DAG_PB, node), node)]), "block").await;
    // Deep nesting, and a list that claims to have 2^62 items.
    let deep = [vec![0x81; 100_000], vec![0x80]].concat();
    assert_rejected(&with(&[&section(&cid_of(DAG_CBOR, &deep), &deep)]), "block").await;
    let huge = [0x9b, 0x40, 0, 0, 0, 0, 0, 0, 0];
    assert_rejected(&with(&[&section(&cid_of(DAG_CBOR, &huge), &huge)]), "block").await;
}
