//! `make soak`: puts a cluster through a year's worth of failures and maintenance in an hour, while clients use it
//! constantly. At the end, all acknowledged changes must still exist, and the processes must not use more memory than
//! at the beginning.
//!
//! - `pins` and `files` are the clients. They record in `ledger` which pins must exist.
//! - `album` is a client that edits a private folder.
//! - `events` simulates failures and maintenance. It kills peers, cuts the lines of `network`, fills disks, damages
//!   blocks and backups, replaces credentials, publishes the website in `site`, lets Kubo nodes and `tenants` use the
//!   cluster, and restores backups.
//! - `check` compares the cluster with the ledger after each event, and looks for false alerts.
//! - `verdicts` checks each "All is well" against the processes, the lines and the disks.
//! - `measure` records memory, open files and disk usage, and `samples` decides whether they have grown.

mod access;
mod accounts;
mod album;
mod alerts;
mod attempts;
mod check;
mod cluster;
mod command;
mod events;
mod files;
mod health;
mod ledger;
mod measure;
mod messages;
mod network;
mod new_peer;
mod pins;
mod plan;
mod probe;
mod report;
mod samples;
mod site;
mod tenants;
mod verdicts;
mod world;

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use futures::FutureExt as _;
use pinfold_common::size::number_text;
use pinfold_tests::machine;
use pinfold_tests::process::stopped;

use attempts::{SoakError, eventually};
use events::Event;
use plan::Plan;
use report::{Ending, Report};
use world::World;

const PINS_PER_HOUR: u64 = 1_000_000;
/// Name of the file with all measurements. It is not deleted after the run.
const TABLE: &str = "measurements.csv";
/// Maximum time to delete the files of the peers. Killed processes may still create files for a moment.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Put a cluster through a year's worth of failures and maintenance in an hour, and check that nothing is lost.
///
/// The cluster runs on this machine. Its files are in a folder below TMPDIR, and need up to 8 GB. If a check fails, the
/// folder is kept, and the exit code is 1. Ctrl-C stops the run and deletes the files.
///
/// If `ipfs` is on the PATH, two Kubo nodes use the cluster through a private
/// IPFS network. If this program runs as root, each peer is in a network namespace, 30 ms away from the others, and one
/// has a small disk that fills up. The output lists the events that are impossible on this machine.
#[derive(Debug, Parser)]
#[command(name = "soak")]
struct Arguments {
    /// Minimum duration in minutes. The run continues until all pins have been created and each event has happened at
    /// least once
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    minutes: u64,
    /// Number of pins to create [default: a million per hour]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1_000..))]
    pins: Option<u64>,
    /// Random seed of an earlier run, to use the same content and choose the same peers for failures
    #[arg(long)]
    seed: Option<u64>,
    /// Simulate only these events
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Event>,
    /// Let one of the four peers use Kubo. The run then has neither private content nor edits
    #[arg(long)]
    kubo_peer: bool,
}

#[tokio::main]
async fn main() -> ExitCode {
    let Arguments { minutes, pins, seed, only, kubo_peer } = Arguments::parse();
    let plan = Plan {
        seed: seed.unwrap_or_else(|| rand::random::<u32>().into()),
        duration: Duration::from_secs(minutes * 60),
        pins: pins.unwrap_or(PINS_PER_HOUR * minutes / 60),
        has_kubo_peer: kubo_peer,
    };
    let folder = match tempfile::Builder::new().prefix("pinfold-soak-").tempdir() {
        Ok(folder) => folder.keep(),
        Err(error) => {
            eprintln!("soak: cannot create a temporary folder: {error}");
            return ExitCode::FAILURE;
        }
    };
    machine::describe();
    println!("run:     {minutes} minutes, {} pins, seed {}", number_text(plan.pins), plan.seed);
    println!("folder:  {}\n", folder.display());
    let report = Report::start();
    let ending = tokio::select! {
        // Functions of the test harness panic if something is wrong with the machine, for example if a file cannot be
        // written.
        outcome = AssertUnwindSafe(run(plan, &only, &report, &folder)).catch_unwind() => match outcome {
            Ok(Ok(())) => Ending::Passed,
            Ok(Err(error)) => Ending::Failed(error),
            Err(_) => Ending::Failed("a function of the test harness has panicked, see above".into()),
        },
        signal = stopped() => Ending::Stopped(signal),
    };
    ctl::local::service::kill_all();
    report.print(plan, &ending, &folder);
    match ending {
        Ending::Passed => {
            remove_peers(&folder).await;
            ExitCode::SUCCESS
        }
        Ending::Stopped(_) => {
            remove_peers(&folder).await;
            ExitCode::FAILURE
        }
        Ending::Failed(_) => ExitCode::FAILURE,
    }
}

/// Runs the clients and the events at the same time, until all events have happened or something fails. Then stops the
/// clients and checks the cluster.
async fn run(plan: Plan, only: &[Event], report: &Report, folder: &Path) -> Result<(), SoakError> {
    let world = World::start(plan, report, folder).await?;
    let table = folder.join(TABLE);
    tokio::select! {
        ended = pins::run(&world) => match ended? {},
        ended = files::run(&world) => match ended? {},
        ended = album::run(&world) => match ended? {},
        ended = verdicts::run(&world) => match ended? {},
        ended = measure::run(&world, &table) => match ended? {},
        ended = events::run(&world, only) => ended?,
    }
    check::everything(&world).await?;
    report.check_growth()?;
    world.cluster.stop().await;
    Ok(())
}

/// Deletes the files of all peers, but not the file with the measurements.
async fn remove_peers(folder: &Path) {
    match eventually(CLEANUP_TIMEOUT, || async { Ok(remove_files(folder)?) }).await {
        Ok(()) if folder.join(TABLE).exists() => {
            println!("\nall measurements are in {}", folder.join(TABLE).display());
        }
        // There are no measurements yet.
        Ok(()) => drop(std::fs::remove_dir(folder)),
        Err(error) => eprintln!("soak: cannot delete all files in {}: {error}", folder.display()),
    }
}

fn remove_files(folder: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name() == TABLE {
            continue;
        }
        match entry.file_type()?.is_dir() {
            true => std::fs::remove_dir_all(entry.path())?,
            false => std::fs::remove_file(entry.path())?,
        }
    }
    Ok(())
}
