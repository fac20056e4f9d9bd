//! The default parts: what a user of Kubo, Garage or IPFS Cluster would compare. Both sides of each row run in turns.

mod disk_model;
mod edits;
mod garage;
mod growth;
mod hard_disk;
mod ipfs_cluster;
mod pins;
mod process;
mod table;
mod transfers;
mod two_disks;
mod uploads;

use std::path::Path;

use serde_json::json;

use self::table::Table;
use crate::clusters::start_with;
use crate::node::Node;
use crate::report::Report;
use crate::rest::BenchError;
use crate::{Arguments, Part};

pub const PARTS: [Part; 8] = [
    Part::HardDisk,
    Part::Uploads,
    Part::Edits,
    Part::LargeFile,
    Part::SmallBlocks,
    Part::Accepted,
    Part::Idle,
    Part::Growth,
];
/// Each figure is the median of this many rounds.
const ROUNDS: usize = 3;

pub async fn run(report: &mut Report, arguments: &Arguments) -> Result<(), BenchError> {
    let mut table = Table::new(report);
    for part in PARTS.into_iter().filter(|part| arguments.wants(*part)) {
        let folder = tempfile::Builder::new().prefix("pinfold-bench-").tempdir()?;
        let folder = folder.path();
        match part {
            Part::HardDisk => hard_disk::run(&mut table, folder).await?,
            Part::Uploads => uploads::run(&mut table, folder, arguments.seconds).await?,
            Part::Edits => edits::run(&mut table, folder, arguments.seconds).await?,
            Part::LargeFile => transfers::large_file(&mut table, folder, arguments.add_kubo_mib).await?,
            Part::SmallBlocks => transfers::small_blocks(&mut table).await?,
            Part::Accepted => pins::accepted(&mut table, folder, arguments.seconds).await?,
            Part::Idle => pins::idle(&mut table, folder).await?,
            _ => growth::run(&mut table, folder).await?,
        }
    }
    table.print();
    if let Some(path) = &arguments.chart {
        std::fs::write(path, table.chart())?;
    }
    Ok(())
}

/// Three peers that keep two copies.
async fn three_peers(folder: &Path) -> Result<Node, BenchError> {
    let settings = vec![("cluster.replication_factor_min", json!(2)), ("cluster.replication_factor_max", json!(2))];
    start_with(folder.join("three"), 3, settings).await.map(Node::Embedded)
}

fn needed<T>(started: Option<T>, program: &str) -> Result<T, BenchError> {
    started.ok_or_else(|| format!("this part needs `{program}` on the PATH; --only chooses other parts").into())
}
