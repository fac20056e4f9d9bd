//! One peer on one model of a hard disk, and on two. The index is on a fast disk.

use std::path::{Path, PathBuf};

use futures::future::try_join_all;
use pinfold_tests::content;
use tokio::process::Command;

use super::disk_model::HardDisk;
use super::hard_disk::{start, upload};
use super::table::{Row, Table, Unit};
use crate::node;
use crate::rest::BenchError;
use crate::store::{MIB, Pair, timed};

const FILE_BYTES: usize = 256 * MIB;
const UPLOADS: usize = 2;
const GOAL: f64 = 1.7;

pub async fn run(table: &mut Table<'_>, folder: &Path) -> Result<(), BenchError> {
    let files: Vec<PathBuf> = (0..UPLOADS).map(|number| folder.join(format!("file{number}"))).collect();
    for file in &files {
        std::fs::write(file, content::bytes(rand::random(), FILE_BYTES))?;
    }
    let one = rates(&folder.join("one"), 1, &files).await?;
    let two = rates(&folder.join("two"), 2, &files).await?;
    for ((name, work), (two, one)) in
        [("upload", "two uploads"), ("scrub", "scrub")].into_iter().zip(two.into_iter().zip(one))
    {
        let (name, work) = (format!("disks.{name}"), format!("two hard disks: {work}"));
        table.add(Row { name, work, beside: "one disk", unit: Unit::Rate("MB/s"), goal: GOAL }, vec![two], vec![one]);
    }
    Ok(())
}

/// The rates of the uploads and of a scrub, by the clock.
async fn rates(folder: &Path, count: usize, files: &[PathBuf]) -> Result<[f64; 2], BenchError> {
    let peer = start(&folder.join("peer"), 1).await?;
    let mut disks = Vec::new();
    for parent in (0..count).map(|number| folder.join(number.to_string())) {
        std::fs::create_dir(&parent)?;
        let disk = HardDisk::mount(&parent).await?;
        change_disks(&peer, "add", &disk.folder).await?;
        disks.push(disk);
    }
    change_disks(&peer, "rm", &peer.0.peers[0].folder.join("ipfs")).await?;
    let (_, uploaded) = timed(try_join_all(files.iter().map(|file| upload(&peer, file)))).await?;

    peer.0.stop().await;
    drop(peer);
    for disk in &disks {
        disk.remount().await?;
    }
    let peer = start(&folder.join("peer"), 1).await?;
    let (_, scrubbed) = timed(peer.ctl(&["ipfs", "scrub", "--wait"])).await?;
    peer.0.stop().await;
    Ok([uploaded, scrubbed].map(|seconds| (files.len() * FILE_BYTES) as f64 / 1e6 / seconds))
}

async fn change_disks(peer: &Pair, change: &str, disk: &Path) -> Result<(), BenchError> {
    let mut command = Command::new(peer.0.options.programs.path("ctl")?);
    node::run(command.arg("--config").arg(&peer.0.peers[0].folder).args(["disks", change]).arg(disk)).await.map(drop)
}
