//! Measures the effect of the search index on the number of pins that a peer accepts per second. While the index is
//! enabled, a client also reads the stream `GET /events`. The index is enabled and disabled in turns, so that changes
//! in the machine's speed affect both results.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use ctl::local::cluster::Cluster;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::{Client, Request};

use crate::clusters::TIMEOUT;
use crate::report::{Report, median};
use crate::rest::BenchError;
use crate::search::wait_for_index;
use crate::users::{CLIENTS, accepted_pins};

const ROUNDS: usize = 3;
/// Minimum ratio of the rates with and without the index.
const GOAL: f64 = 0.9;
/// File name of the index in the folder `gateway/`. The names of SQLite's additional files begin with this name.
const INDEX: &str = "index.db";
/// The index is moved to this folder while the peer runs without it.
const ASIDE: &str = "aside";

pub async fn run(report: &mut Report, cluster: &Cluster, seconds: u64) -> Result<(), BenchError> {
    report.section(&format!("Accepted pins with and without the index, 1 peer, {CLIENTS} clients"));
    let peer = &cluster.peers[0];
    let gateway = peer.service(ServiceKind::Gateway).ok_or("no gateway")?;
    let folder = peer.folder.join("gateway");
    let counter = Arc::new(AtomicU64::new(rand::random::<u32>().into()));
    let (mut with, mut without) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        // Wait until the peer has pinned everything, so that this work does not affect the next measurement.
        wait_for_index(&peer.api).await?;
        gateway.stop().await;
        take_away(&folder)?;
        gateway.resume().await;
        peer.wait_ready(TIMEOUT, |_| {}).await?;
        without.push(accepted_pins(cluster, None, seconds, &counter).await);

        gateway.stop().await;
        put_back(&folder)?;
        gateway.resume().await;
        peer.wait_ready(TIMEOUT, |_| {}).await?;
        wait_for_index(&peer.api).await?;
        let client = Client::with_timeout(&peer.api, Duration::from_secs(seconds) + TIMEOUT);
        let events = tokio::spawn(async move { client.send_and_read(&Request::new("GET", "/events"), |_| {}).await });
        with.push(accepted_pins(cluster, None, seconds, &counter).await);
        if events.is_finished() {
            return Err("the stream of events has ended".into());
        }
        events.abort();
    }
    let (with, without) = (median(with), median(without));
    report.figure("index.without", "without the index", without, "pins/s");
    report.figure("index.with", "with the index and a client that follows the events", with, "pins/s");
    let ratio = with / without;
    report.goal(&format!("at least {GOAL} x the rate without the index"), ratio >= GOAL, &format!("{ratio:.3}"));
    Ok(())
}

/// Creates a folder with the name of the index file, so that the gateway cannot open its index.
fn take_away(folder: &Path) -> std::io::Result<()> {
    fs::create_dir(folder.join(ASIDE))?;
    move_index(folder, &folder.join(ASIDE))?;
    fs::create_dir(folder.join(INDEX))
}

fn put_back(folder: &Path) -> std::io::Result<()> {
    fs::remove_dir(folder.join(INDEX))?;
    move_index(&folder.join(ASIDE), folder)?;
    fs::remove_dir(folder.join(ASIDE))
}

fn move_index(from: &Path, to: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        if name.to_string_lossy().starts_with(INDEX) {
            fs::rename(from.join(&name), to.join(&name))?;
        }
    }
    Ok(())
}
