//! Runs tiers of tests, each test in a process of its own. Unlike Cargo, it runs the tests of all crates and the test
//! scripts side by side within one budget, and tells a skipped test from one that has passed. It never repeats a test.

mod budget;
mod catalogue;
mod junit;
mod outcome;
mod report;
mod schedule;
mod scratch;
mod supervisor;
mod tiers;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use std::{fs, io};

use clap::Parser;

use crate::budget::Budget;
use crate::outcome::AllowedSkips;
use crate::report::Report;
use crate::schedule::Job;
use crate::tiers::{Tier, Tiers};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Parser)]
#[command(about = "Run tiers of tests, from the root of the repository")]
struct Arguments {
    /// The tiers of tests/tiers.txt to run
    #[arg(required = true)]
    tiers: Vec<Tier>,
    /// File with the JSON messages of `cargo build --tests`. Logs and junit.xml are written to a folder beside it
    #[arg(long)]
    built: PathBuf,
    /// Run only the tests whose names contain one of these texts
    #[arg(long)]
    only: Vec<String>,
    /// Maximum number of tests at a time [default: depends on the processors]
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Time after which a test is ended, and fails
    #[arg(long, default_value_t = 1200)]
    timeout_seconds: u32,
}

fn main() -> ExitCode {
    // After a panic, such as for a closed pipe, do not wait for the running tests. Their supervisors end them.
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print_panic(panic);
        std::process::exit(2);
    }));
    let is_supervisor = std::env::args_os().nth(1).is_some_and(|first| first == supervisor::COMMAND);
    let result = if is_supervisor { supervisor::main() } else { run(&Arguments::parse()) };
    result.unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::from(2)
    })
}

fn run(arguments: &Arguments) -> Result<ExitCode> {
    let tests = catalogue::all(&read(&arguments.built)?)?;
    let tiers = Tiers::parse(&read(Path::new(tiers::FILE))?)?;
    tiers.check(&tests)?;
    let is_ci = std::env::var("CI").is_ok_and(|value| !["", "0", "false"].contains(&value.as_str()));
    let skips = AllowedSkips::parse(&read(Path::new(outcome::FILE))?, &tests, is_ci)?;

    let mut jobs = Vec::new();
    for test in tests {
        let is_wanted = arguments.only.is_empty() || arguments.only.iter().any(|text| test.name.contains(text));
        if is_wanted && let Some(&tier) = arguments.tiers.iter().find(|tier| tiers.contains(**tier, &test)) {
            jobs.push(Job { lane: tiers.lane(&test), tier, test });
        }
    }
    if let Some(text) = arguments.only.iter().find(|text| !jobs.iter().any(|job| job.test.name.contains(*text))) {
        return Err(format!("no test of these tiers has `{text}` in its name; {} lists the tiers", tiers::FILE).into());
    }
    let last_tier = jobs.iter().map(|job| job.tier).max().ok_or("these tiers have no tests")?;

    let folder = std::path::absolute(arguments.built.with_file_name(last_tier.to_string()))?;
    let is_selection = !arguments.only.is_empty();
    let _lock = take_folder(&folder, is_selection).map_err(|error| format!("{}: {error}", folder.display()))?;
    let mut report = Report::new(jobs.len());
    let timeout = Duration::from_secs(arguments.timeout_seconds.into());
    let run_job = |job: &Job| outcome::of(job, &folder, timeout, &skips);
    schedule::run(jobs, Budget::new(arguments.jobs), &run_job, &mut report);
    report.finish(&folder.join(if is_selection { "junit-selection.xml" } else { "junit.xml" }))
}

/// Takes the folder for the results, so that no other run can do so until the returned file is closed. Only a whole run
/// empties it: whoever repeats a failed test still needs the other logs.
fn take_folder(folder: &Path, is_selection: bool) -> Result<fs::File> {
    let not_ours = |error: io::Error| format!("{error}; delete the folder as the user who owns it");
    fs::create_dir_all(folder)?;
    let lock = fs::File::open(folder)?;
    lock.try_lock().map_err(|_| "another run of this tier writes its results there; wait until it has ended")?;
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        // A supervisor holds the lock of its log until it has ended, even if its runner is gone.
        let file = fs::File::options().append(true).open(&path).map_err(not_ours)?;
        file.try_lock().map_err(|_| "the tests of an interrupted run are still cleaning up; try again in a minute")?;
        files.push(path);
    }
    if !is_selection {
        files.iter().try_for_each(fs::remove_file).map_err(not_ours)?;
    }
    Ok(lock)
}

fn read(path: &Path) -> Result<String> {
    let text = fs::read_to_string(path).map_err(|error| format!("read {}: {error}", path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}
