//! What a peer writes to its disk for a small block, while its store grows.

use std::path::Path;

use pinfold_test_http::{Client, Part, Request};
use pinfold_tests::content;

use super::table::{Row, Table, Unit};
use crate::clusters::TIMEOUT;
use crate::node::Node;
use crate::rest::BenchError;

const BLOCKS_PER_UPLOAD: usize = 20_000;
/// A block may cost at most 1.5 times as much as in a store of a tenth of the size.
const GOAL: f64 = 0.67;

pub async fn run(table: &mut Table<'_>, folder: &Path) -> Result<(), BenchError> {
    let node = Node::embedded(folder.join("one"), 1).await?;
    let mut earlier = measured_upload(&node).await?;
    let mut stored = BLOCKS_PER_UPLOAD;
    for (blocks, text, beside) in [(200_000, "200,000", "20,000"), (2_000_000, "2 million", "200,000")] {
        while stored < blocks {
            upload(&node).await?;
            stored += BLOCKS_PER_UPLOAD;
        }
        let written = measured_upload(&node).await?;
        stored += BLOCKS_PER_UPLOAD;

        let work = format!("written for a block of 1 KiB among {text}");
        let row = Row { name: format!("growth.{blocks}"), work, beside, unit: Unit::Cost("kB"), goal: GOAL };
        table.add(row, vec![written], vec![earlier]);
        earlier = written;
    }
    node.stop().await;
    Ok(())
}

/// Returns the kilobytes for each block.
async fn measured_upload(node: &Node) -> Result<f64, BenchError> {
    node.wait_until_idle().await;
    let before = written_bytes(node)?;
    upload(node).await?;
    node.wait_until_idle().await;
    Ok((written_bytes(node)? - before) as f64 / 1e3 / BLOCKS_PER_UPLOAD as f64)
}

async fn upload(node: &Node) -> Result<(), BenchError> {
    let data = content::bytes(rand::random(), BLOCKS_PER_UPLOAD * 1024);
    let request =
        Request::line("POST /api/v0/add?chunker=size-1024&raw-leaves=true").multipart(&[Part::file("f", &data)]);
    let answer = Client::with_timeout(&node.rpc()?, TIMEOUT).send(&request).await?.text();
    if answer.contains("\"Hash\"") { Ok(()) } else { Err(answer.into()) }
}

fn written_bytes(node: &Node) -> Result<u64, BenchError> {
    let mut sum = 0;
    for pid in node.pids() {
        let counters = std::fs::read_to_string(format!("/proc/{pid}/io"))?;
        let written = counters.lines().find_map(|line| line.strip_prefix("write_bytes: "));
        sum += written.ok_or("the kernel does not count writes")?.parse::<u64>()?;
    }
    Ok(sum)
}
