//! Measures bitswap in both directions, beside Kubo fetching from Kubo.

use std::path::Path;
use std::time::Duration;

use pinfold_tests::content;
use serde_json::json;

use crate::clusters::start_with;
use crate::delay;
use crate::node::Node;
use crate::report::Report;
use crate::rest::BenchError;
use crate::store::{MIB, timed, write_files};

const SMALL_FILES: u64 = 30_000;
const ROUND_TRIPS: [Duration; 2] = [Duration::ZERO, Duration::from_millis(50)];

#[derive(Clone, Copy)]
enum Kind {
    Kubo,
    Pinfold,
}

async fn start(kind: Kind, folder: &Path) -> Result<Node, BenchError> {
    std::fs::create_dir_all(folder)?;
    match kind {
        Kind::Kubo => Ok(Node::kubo(folder).await?.ok_or("this benchmark needs Kubo's `ipfs` on the PATH")?),
        Kind::Pinfold => Ok(Node::Embedded(
            start_with(folder.to_owned(), 1, vec![("ipfs.embedded.network", json!("public"))]).await?,
        )),
    }
}

pub async fn run(report: &mut Report, mebibytes: usize) -> Result<(), BenchError> {
    for is_large in [true, false] {
        let folder = tempfile::Builder::new().prefix("pinfold-bench-bitswap-").tempdir()?;
        let source = folder.path().join("source");
        let title = if is_large {
            std::fs::write(&source, content::bytes(rand::random(), mebibytes * MIB))?;
            format!("one file of {mebibytes} MiB")
        } else {
            write_files(&source, 0..SMALL_FILES)?;
            format!("{SMALL_FILES} files of 1.5 kB")
        };
        let sources = [
            start(Kind::Kubo, &folder.path().join("kubo")).await?,
            start(Kind::Pinfold, &folder.path().join("pinfold")).await?,
        ];
        let measured = compare(report, &sources, &source, &title, if is_large { "large" } else { "small" }).await;
        for source in sources {
            source.stop().await;
        }
        measured?;
    }
    Ok(())
}

async fn compare(
    report: &mut Report,
    [kubo, pinfold]: &[Node; 2],
    path: &Path,
    title: &str,
    name: &str,
) -> Result<(), BenchError> {
    let cid = kubo.add(path).await?.cid;
    if pinfold.add(path).await?.cid != cid {
        return Err("Kubo and Pinfold have made different DAGs".into());
    }
    for round_trip in ROUND_TRIPS {
        report.section(&format!("Bitswap: {title}, with a round trip of {round_trip:?}"));
        let name = format!("bitswap.{name}.{}", round_trip.as_millis());
        let baseline = fetch(kubo, Kind::Kubo, &cid, round_trip).await?;
        report.figure(&format!("{name}.kubo"), "Kubo from Kubo", baseline, "s");
        for (from, to, what, key, goal) in [
            (kubo, Kind::Pinfold, "Pinfold from Kubo", "in", 1.5),
            (pinfold, Kind::Kubo, "Kubo from Pinfold", "out", 1.0),
        ] {
            let seconds = fetch(from, to, &cid, round_trip).await?;
            report.figure(&format!("{name}.{key}"), what, seconds, "s");
            report.goal(
                &format!("{what}, at least {goal} x"),
                baseline / seconds >= goal,
                &format!("{:.2} x", baseline / seconds),
            );
        }
    }
    Ok(())
}

/// Returns the seconds that a new node needs for a pin.
async fn fetch(from: &Node, kind: Kind, cid: &str, round_trip: Duration) -> Result<f64, BenchError> {
    let folder = tempfile::Builder::new().prefix("pinfold-bench-bitswap-").tempdir()?;
    let mut address: Vec<String> = from.swarm_address().await?.split('/').map(str::to_owned).collect();
    let port = address.get_mut(4).ok_or("not a TCP address")?;
    let proxy = delay::start(port.parse()?, round_trip).await?;
    if !round_trip.is_zero() {
        *port = proxy.0.to_string();
    }
    let to = start(kind, folder.path()).await?;
    let fetching = async {
        to.call(&["swarm", "connect", &address.join("/")]).await?;
        timed(to.pin(cid)).await
    };
    let fetched = fetching.await;
    to.stop().await;
    Ok(fetched?.1)
}
