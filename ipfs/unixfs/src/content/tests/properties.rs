//! Whatever is written as UnixFS reads back the same.

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::*;
use crate::{Chunker, Splitter};

fn run<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(work)
}

/// How a file is stored. The chunks are small, so that short files have deep trees.
fn style() -> impl Strategy<Value = (Chunker, Layout, CidFormat)> {
    let rabin = Just(Chunker::parse("rabin-16-32-64").unwrap());
    let chunker = prop_oneof![(1..40_usize).prop_map(|bytes| Chunker::Size { bytes }), rabin];
    let version_0 = CidFormat { version: cid::Version::V0, raw_leaves: false, ..FORMAT };
    let formats = vec![
        FORMAT,
        version_0,
        CidFormat { raw_leaves: false, hash: crate::HashFunction::of_name("blake3").unwrap(), ..FORMAT },
    ];
    (chunker, select(vec![Layout::Balanced, Layout::Trickle]), select(formats))
}

/// Stores a file that arrives in pieces of this size.
fn store(
    source: &Memory,
    content: &[u8],
    piece: usize,
    (chunker, layout, format): (Chunker, Layout, CidFormat),
) -> Cid {
    let (mut splitter, mut blocks) = (Splitter::new(chunker), Vec::new());
    let mut builder = FileBuilder::new(format, layout, Attributes::default());
    for data in content.chunks(piece) {
        splitter.feed(data);
        while let Some(chunk) = splitter.next_chunk() {
            builder.push(chunk, &mut blocks);
        }
    }
    if let Some(rest) = splitter.rest() {
        builder.push(rest, &mut blocks);
    }
    let root = builder.finish(&mut blocks).cid;
    source.put(blocks);
    root
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_range_of_a_file_reads_back_however_it_arrived(
        content in vec(any::<u8>(), 0..3000),
        style in style(),
        piece in 1..500_usize,
        ends: [Index; 2],
    ) {
        let source = Memory::default();
        let root = store(&source, &content, piece, style);
        prop_assert_eq!(root, store(&Memory::default(), &content, usize::MAX, style));
        let [one, other] = ends.map(|end| end.index(content.len() + 1));
        for range in [0..content.len(), one.min(other)..one.max(other)] {
            let bytes = range.start as u64..range.end as u64;
            let read = run(async { collect(read_file(source.clone(), &source.file(&root).await, bytes)).await });
            prop_assert_eq!(&read.unwrap(), &content[range]);
        }
    }

    #[test]
    fn a_car_file_contains_exactly_the_blocks_of_its_dag(
        content in vec(0..3_u8, 0..3000),
        style in style(),
        piece in 1..500_usize,
    ) {
        let (source, copy) = (Memory::default(), Memory::default());
        let root = store(&source, &content, piece, style);
        let resolved = run(resolve(&source, root, &[""; 0])).unwrap();
        let car = run(async { collect(write_car(source.clone(), &resolved, Scope::All, Duplicates::Omit)).await });
        let mut reader = CarReader::default();
        for data in car.unwrap().chunks(piece) {
            reader.feed(data);
            copy.put(std::iter::from_fn(|| reader.next_block().unwrap()).collect());
        }
        prop_assert_eq!(reader.finish().unwrap(), [root]);
        prop_assert_eq!(&*copy.blocks.lock(), &*source.blocks.lock());
    }

    /// With long names, the directory is too large for one block.
    #[test]
    fn every_entry_of_a_directory_is_listed_and_found(
        names in btree_set(vec(proptest::char::range('0', '\u{17f}'), 1..8), 1..120),
        padding in select(vec![0, 4000]),
        wanted: Index,
    ) {
        let name = |letters: &Vec<char>| letters.iter().collect::<String>() + &"-".repeat(padding);
        let names: Vec<String> = names.iter().map(name).collect();
        let source = Memory::default();
        let root = source.add_directory(&names);
        let links = run(async { list(source.clone(), load(&source, &root).await?.kind).try_collect::<Vec<_>>().await });
        let mut listed: Vec<Bytes> = links.unwrap().into_iter().map(|link| link.name).collect();
        listed.sort();
        prop_assert_eq!(&listed, &names);
        let name = wanted.get(&names);
        let found = run(resolve(&source, root, std::slice::from_ref(name))).unwrap().cid;
        prop_assert_eq!(&source.blocks.lock()[&found], name);
    }
}
