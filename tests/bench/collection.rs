//! Imports a folder, and then again without changes and with 1 % of it changed, beside restic.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use ctl::local::cluster::Cluster;
use pinfold_tests::content;
use tokio::process::Command;

use crate::backup::{Shape, ctl, restic};
use crate::clusters::start_with;
use crate::node;
use crate::report::Report;
use crate::rest::BenchError;
use crate::store::{MIB, at_most, timed};

const ROUNDS: [(&str, &str); 3] =
    [("first", "the first import"), ("same", "again without changes"), ("changed", "again with 1 % changed")];

pub async fn run(report: &mut Report, files: u64, mebibytes: usize) -> Result<(), BenchError> {
    for shape in [Shape::Small { files }, Shape::Large { mebibytes }] {
        report.section(&format!("`ctl publish` of {shape}"));
        let folder = shape.write().await?;
        let cluster = start_with(folder.path().join("peers"), 1, Vec::new()).await?;
        let compared = compare(report, &cluster, folder.path(), shape).await;
        cluster.stop().await;
        compared?;
    }
    Ok(())
}

async fn compare(report: &mut Report, cluster: &Cluster, folder: &Path, shape: Shape) -> Result<(), BenchError> {
    restic(folder, &["init"]).await?;
    for (round, what) in ROUNDS {
        if round == "changed" {
            change(&folder.join("source"), shape)?;
        }
        let (peak, ours) = timed(ctl(cluster, folder, &["publish", "collection", "source"])).await?;
        let theirs = restic(folder, &["backup", "source"]).await?;
        let name = format!("collection.{}.{round}", shape.name());
        report.figure(&name, what, ours, "s");
        report.figure(&format!("{name}.restic"), "the same with restic", theirs, "s");
        report.goal("no slower than restic", ours <= theirs, &format!("{:.2} x its time", ours / theirs));
        at_most(report, "peak memory of `ctl` in MB", peak as f64 / 1e6, 512.0);

        if round == "same" && matches!(shape, Shape::Small { .. }) {
            let mut find = Command::new("find");
            find.current_dir(folder).args(["source", "-fprintf", "/dev/null", "%s %T@\n"]);
            let (_, listing) = timed(node::run(&mut find)).await?;
            at_most(report, "times as long as `find` with `stat`", ours / listing, 2.0);
        }
    }
    Ok(())
}

/// Changes every hundredth file, or every hundredth MiB of the only one.
fn change(path: &Path, shape: Shape) -> std::io::Result<()> {
    match shape {
        Shape::Large { mebibytes } => {
            let file = File::options().write(true).open(path.join("large"))?;
            for at in (0..mebibytes as u64).step_by(100) {
                file.write_all_at(&content::bytes(u64::MAX - at, MIB), at * MIB as u64)?;
            }
        }
        Shape::Small { .. } => {
            for folder in std::fs::read_dir(path)? {
                for file in std::fs::read_dir(folder?.path())?.step_by(100) {
                    File::options().write(true).open(file?.path())?.write_all_at(b"changed", 0)?;
                }
            }
        }
    }
    rustix::fs::sync();
    Ok(())
}
