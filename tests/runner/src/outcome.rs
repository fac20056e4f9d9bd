//! Decides whether a test has passed, has failed, or was skipped.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::catalogue::{Kind, Test};
use crate::schedule::Job;
use crate::{Result, supervisor, tiers};

pub const FILE: &str = "tests/allowed-skips.txt";

pub enum Verdict {
    Passed,
    /// The test, or a part of it, has not run. The text says what this machine lacks.
    Skipped(String),
    Failed(String),
}

pub struct Outcome {
    pub name: String,
    pub verdict: Verdict,
    pub duration: Duration,
    pub processor_time: Duration,
    pub log: PathBuf,
}

/// Runs a test. Its files are written to `folder`.
pub fn of(job: &Job, folder: &Path, timeout: Duration, skips: &AllowedSkips) -> Outcome {
    let stem = job.test.name.replace("::", ".").replace('/', "-");
    let log = folder.join(format!("{stem}.log"));
    let skipped = folder.join(format!("{stem}.skipped"));
    let started = Instant::now();
    let ended = supervisor::run(&job.test, &log, &skipped, timeout);
    let processor_time = ended.as_ref().map_or(Duration::ZERO, |ended| ended.processor_time);
    let judged = ended.and_then(|ended| match ended.failure {
        Some(failure) => Ok(Verdict::Failed(failure)),
        None => judge_success(job, &log, &skipped, skips),
    });
    let verdict = judged.unwrap_or_else(|error| Verdict::Failed(error.to_string()));
    Outcome { name: job.test.name.clone(), verdict, duration: started.elapsed(), processor_time, log }
}

/// Judges a test whose exit code was 0.
fn judge_success(job: &Job, log: &Path, skipped: &Path, skips: &AllowedSkips) -> Result<Verdict> {
    if job.test.kind != Kind::Script && !String::from_utf8_lossy(&fs::read(log)?).contains("ok. 1 passed;") {
        return Ok(Verdict::Failed("the program has ended before the test did".to_owned()));
    }
    match fs::read_to_string(skipped) {
        Ok(missing) => Ok(skips.judge(job, missing.lines().collect())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Verdict::Passed),
        Err(error) => Err(error.into()),
    }
}

pub struct AllowedSkips {
    /// The name of a test, and what it may lack in CI.
    listed: BTreeSet<(String, String)>,
    is_ci: bool,
}

impl AllowedSkips {
    pub fn parse(text: &str, tests: &[Test], is_ci: bool) -> Result<AllowedSkips> {
        let mut listed = BTreeSet::new();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let Some((name, missing)) = line.split_once(" lacks ") else {
                return Err(format!("{FILE}: write `<test> lacks <what>` instead of `{line}`").into());
            };
            if !tests.iter().any(|test| test.name == name) {
                return Err(format!("{FILE}: {name} names no test").into());
            }
            listed.insert((name.to_owned(), missing.to_owned()));
        }
        Ok(AllowedSkips { listed, is_ci })
    }

    fn judge(&self, job: &Job, missing: BTreeSet<&str>) -> Verdict {
        let is_allowed = |item: &&str| self.listed.contains(&(job.test.name.clone(), (*item).to_owned()));
        let is_listed = !missing.is_empty() && missing.iter().all(is_allowed);
        let lacks = format!("lacks {}", Vec::from_iter(missing).join(", "));
        if job.tier.runs_everywhere() {
            Verdict::Failed(format!("{lacks}, but `make test` skips nothing: move it to [full] in {}", tiers::FILE))
        } else if self.is_ci && !is_listed {
            Verdict::Failed(format!("{lacks}, but CI skips only what {FILE} lists"))
        } else {
            Verdict::Skipped(lacks)
        }
    }
}
