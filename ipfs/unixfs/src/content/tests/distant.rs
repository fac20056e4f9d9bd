//! Reads whole DAGs from a source that is far away.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(100);

#[derive(Clone)]
struct Distant(Memory);

impl BlockSource for Distant {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        sleep(ROUND_TRIP).await;
        self.0.blocks(cids).await
    }
}

/// Adds folders of ten entries each. Files with the same number modulo `different` have the same content.
fn add_tree(memory: &Memory, depth: u32, number: u32, different: u32) -> (Cid, u64) {
    if depth == 0 {
        return (memory.add(codec::RAW, (number % different).to_be_bytes().to_vec()), 4);
    }
    let mut entries = DirectoryEntries::default();
    for digit in 0..10 {
        let (cid, bytes) = add_tree(memory, depth - 1, number * 10 + digit, different);
        entries.push(digit.to_string(), &cid.to_bytes(), bytes);
    }
    let (block, node) = entries.into_blocks(FORMAT, Attributes::default()).last().unwrap().unwrap();
    memory.put(vec![block]);
    (node.cid, node.dag_bytes)
}

async fn round_trips(data: impl Stream<Item = Result<Bytes, ReadError>>) -> (Vec<u8>, u128) {
    let began = Instant::now();
    let data = collect(data).await.unwrap();
    (data, began.elapsed().as_millis() / ROUND_TRIP.as_millis())
}

#[tokio::test(start_paused = true)]
async fn round_trips_follow_the_depth_and_not_the_number_of_folders() {
    for different in [1000, 35] {
        let memory = Memory::default();
        let (root, _) = add_tree(&memory, 3, 0, different);
        let (car, trips) = round_trips(write_export(Distant(memory.clone()), root)).await;
        assert!(trips <= 8, "{trips} round trips for a CAR file");
        assert_eq!(memory.calls.lock().concat().len(), memory.blocks.lock().len(), "each block is requested once");
        assert!(car == collect(write_export(memory.clone(), root)).await.unwrap());

        let (tar, trips) = round_trips(write_tar(Distant(memory.clone()), "top".to_owned(), root)).await;
        assert!(trips <= 8, "{trips} round trips for a TAR archive");
        assert_eq!(tar.len(), (111 + 2 * 1000 + 2) * 512);
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_block_is_reported_in_its_place() {
    let memory = Memory::default();
    let (root, _) = add_tree(&memory, 3, 0, 1000);
    let (missing, _) = add_tree(&memory, 0, 555, 1000);
    memory.blocks.lock().remove(&missing);

    let mut archive = std::pin::pin!(write_tar(Distant(memory), "top".to_owned(), root));
    let mut last_name = Vec::new();
    let error = loop {
        match archive.try_next().await {
            Ok(piece) => last_name = piece.filter(|piece| piece.len() == 512).map_or(last_name, Vec::from),
            Err(error) => break error,
        }
    };
    assert!(error.to_string().contains(&missing.to_string()), "{error}");
    assert!(last_name.starts_with(b"top/5/5/4\0"));
}

#[tokio::test(start_paused = true)]
async fn little_is_fetched_for_a_reader_that_has_stopped() {
    let memory = Memory::default();
    let mut builder = FileBuilder::new(FORMAT, Layout::Balanced, Attributes::default());
    let mut blocks = Vec::new();
    for number in 0..100 {
        builder.push(vec![number; 256 * 1024].into(), &mut blocks);
    }
    let root = builder.finish(&mut blocks).cid;
    memory.put(blocks);

    let mut car = std::pin::pin!(write_export(Distant(memory.clone()), root));
    for _ in 0..4 {
        car.try_next().await.unwrap();
    }
    sleep(100 * ROUND_TRIP).await;
    assert!((32..56).contains(&memory.requested().len()));
}
