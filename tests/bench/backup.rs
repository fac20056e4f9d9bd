//! Measures backups with content beside restic. Both back up the same files to a folder on the same disk, and restore
//! them: restic into an empty folder, and Pinfold into a new cluster.

use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use ctl::local::cluster::Cluster;
use pinfold_tests::content;
use pinfold_tests::process::peak_bytes;
use tokio::process::Command;

use crate::clusters::{TIMEOUT, start_with};
use crate::node;
use crate::report::Report;
use crate::rest::BenchError;
use crate::store::{MIB, at_most, timed, write_files};

/// The files that both programs store.
#[derive(Clone, Copy)]
pub enum Shape {
    Small { files: u64 },
    Large { mebibytes: usize },
}

impl Shape {
    pub fn name(self) -> &'static str {
        match self {
            Shape::Small { .. } => "small",
            Shape::Large { .. } => "large",
        }
    }

    /// Returns a folder that has the files below `source`. Fails at once without restic.
    pub async fn write(self) -> Result<tempfile::TempDir, BenchError> {
        node::run(Command::new("restic").arg("version"))
            .await
            .map_err(|_| "this benchmark needs `restic` on the PATH")?;
        let folder = tempfile::Builder::new().prefix("pinfold-bench-restic-").tempdir()?;
        let source = folder.path().join("source");
        std::fs::create_dir(&source)?;
        match self {
            Shape::Small { files } => drop(write_files(&source, 0..files)?),
            Shape::Large { mebibytes } => {
                let mut file = std::fs::File::create(source.join("large"))?;
                (0..mebibytes as u64).try_for_each(|seed| file.write_all(&content::bytes(seed, MIB)))?;
                file.sync_all()?;
            }
        }
        Ok(folder)
    }
}

impl std::fmt::Display for Shape {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Shape::Small { files } => write!(out, "{files} files of 1.5 kB"),
            Shape::Large { mebibytes } => write!(out, "a file of {mebibytes} MiB"),
        }
    }
}

pub async fn run(report: &mut Report, files: u64, mebibytes: usize) -> Result<(), BenchError> {
    for shape in [Shape::Large { mebibytes }, Shape::Small { files }] {
        report.section(&format!("Backup of {shape}"));
        let folder = shape.write().await?;
        compare(report, &format!("backup.{}", shape.name()), folder.path()).await?;
    }
    Ok(())
}

async fn compare(report: &mut Report, name: &str, folder: &Path) -> Result<(), BenchError> {
    restic(folder, &["init"]).await?;
    let restic_backup = restic(folder, &["backup", "source"]).await?;
    let restic_restore = restic(folder, &["restore", "latest", "--target", "restored"]).await?;

    let cluster = start_with(folder.join("old"), 1, Vec::new()).await?;
    let pushed = async {
        ctl(&cluster, folder, &["add", "-r", "-Q", "--cid-version=1", "--wait", "source"]).await?;
        let first = timed(ctl(&cluster, folder, &["backup", "push", "target"])).await?;
        Ok::<_, BenchError>((first, timed(ctl(&cluster, folder, &["backup", "push", "target"])).await?))
    };
    let pushed = pushed.await;
    cluster.stop().await;
    let ((push_peak, push), (_, again)) = pushed?;

    let cluster = start_with(folder.join("new"), 1, Vec::new()).await?;
    let restored = timed(ctl(&cluster, folder, &["backup", "restore", "target"])).await;
    cluster.stop().await;
    let (restore_peak, restore) = restored?;

    for (verb, ours, theirs) in [("push", push, restic_backup), ("restore", restore, restic_restore)] {
        report.figure(&format!("{name}.{verb}"), &format!("`ctl backup {verb}`"), ours, "s");
        report.figure(&format!("{name}.{verb}.restic"), "the same with restic", theirs, "s");
        report.goal("at least 0.5 x the speed of restic", theirs / ours >= 0.5, &format!("{:.2} x", theirs / ours));
    }
    report.figure(&format!("{name}.again"), "a second backup without changes", again, "s");
    at_most(report, "peak memory of `ctl` in MB", push_peak.max(restore_peak) as f64 / 1e6, 256.0);
    Ok(())
}

/// Returns the seconds.
pub async fn restic(folder: &Path, arguments: &[&str]) -> Result<f64, BenchError> {
    let mut command = Command::new("restic");
    command.current_dir(folder).env("RESTIC_PASSWORD", "bench").args(["--repo", "restic", "--cache-dir", "cache"]);
    Ok(timed(node::run(command.args(arguments))).await?.1)
}

/// Returns the peak memory of the command in bytes.
pub async fn ctl(cluster: &Cluster, folder: &Path, arguments: &[&str]) -> Result<u64, BenchError> {
    let mut command = Command::new(cluster.options.programs.path("ctl")?);
    command.current_dir(folder).args(["--host", &cluster.peers[0].api]).args(arguments);
    command.env("XDG_CACHE_HOME", folder.join("cache"));
    let mut child = command.stdout(Stdio::null()).kill_on_drop(true).spawn()?;
    let watching = async {
        let mut peak = 0;
        loop {
            peak = child.id().map_or(0, peak_bytes).max(peak);
            if let Ok(status) = tokio::time::timeout(Duration::from_millis(20), child.wait()).await {
                return status.map(|status| (status, peak));
            }
        }
    };
    match tokio::time::timeout(TIMEOUT, watching).await?? {
        (status, peak) if status.success() => Ok(peak),
        (status, _) => Err(format!("ctl {}: {status}", arguments.join(" ")).into()),
    }
}
