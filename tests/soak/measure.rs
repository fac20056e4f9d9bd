//! Regularly measures the processes and folders of all peers.

use std::convert::Infallible;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ctl::local::peer::SERVICES;
use pinfold_tests::process::{open_files, resident_bytes};
use tokio::time::MissedTickBehavior;

use crate::attempts::SoakError;
use crate::cluster::Member;
use crate::samples::{FOLDERS, Measure};
use crate::world::World;

const INTERVAL: Duration = Duration::from_secs(5);
/// The file system reports the disk usage of a file in blocks of this size.
const BLOCK_BYTES: u64 = 512;

/// Writes all measurements to a CSV file. Keeps those of the first peer for the summary, because it is never restarted.
pub async fn run(world: &World<'_>, path: &Path) -> Result<Infallible, SoakError> {
    let mut table = File::create(path)?;
    let names = SERVICES.map(|service| format!("{0} memory MB,{0} open files", service.name()));
    let folders = FOLDERS.map(|folder| format!("{folder}/ MB"));
    writeln!(table, "seconds,event,peer,{},{},write-ahead logs MB", names.join(","), folders.join(","))?;
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        for (index, member) in world.cluster.members().iter().enumerate() {
            let at = world.report.elapsed();
            let mut row = format!("{},{},{}", at.as_secs(), world.report.event(), member.name);
            for (measure, value) in measurements(member).await? {
                if index == 0 {
                    world.report.samples.borrow_mut().add(at, measure, value);
                }
                row.push_str(&format!(",{}", value / measure.unit()));
            }
            writeln!(table, "{row}")?;
        }
    }
}

/// Measures a peer. Returns the values in the order of the columns in the CSV file.
async fn measurements(member: &Member) -> Result<Vec<(Measure, u64)>, SoakError> {
    let mut values = Vec::new();
    for (index, kind) in SERVICES.into_iter().enumerate() {
        let pid = member.peer.service(kind).and_then(|service| service.pid());
        values.push((Measure::MemoryBytes(index), pid.map_or(0, resident_bytes)));
        values.push((Measure::OpenFiles(index), pid.map_or(0, open_files)));
    }
    let folders = FOLDERS.map(|name| member.peer.folder.join(name));
    let sizes = tokio::task::spawn_blocking(move || folders.map(disk_bytes)).await?;
    values.extend(sizes.iter().enumerate().map(|(index, (data, _))| (Measure::DiskBytes(index), *data)));
    values.push((Measure::LogBytes, sizes.iter().map(|(_, logs)| logs).sum()));
    Ok(values)
}

/// Returns the disk usage of a folder as two numbers: data, and write-ahead logs.
fn disk_bytes(top: PathBuf) -> (u64, u64) {
    let (mut data, mut logs) = (0, 0);
    let mut folders = vec![top];
    while let Some(folder) = folders.pop() {
        // The peer may delete files and folders at any time.
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_dir() {
                folders.push(entry.path());
                continue;
            }
            let is_log = entry.file_name().to_string_lossy().ends_with("-wal");
            let total = if is_log { &mut logs } else { &mut data };
            *total += metadata.blocks() * BLOCK_BYTES;
        }
    }
    (data, logs)
}
