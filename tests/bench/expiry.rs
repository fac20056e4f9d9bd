//! `--only expiry`: measures how many expired pins are removed per second, and the latency of client requests during
//! this time.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use ctl::local::cluster::Cluster;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::time::Timestamp;
use pinfold_proto::api;
use pinfold_proto::consensus::StatusCall;
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_tests::cluster::internal_channel;

use crate::clusters::{TIMEOUT, pin_all, pins_client, request, start_with};
use crate::load::closed_loop;
use crate::report::Report;
use crate::rest::BenchError;

const PEERS: u16 = 3;
const PINS: u64 = 50_000;
const BATCH: u64 = 1000;
/// Lifetime of the pins in seconds. All pins must be created before the first one expires.
const LIFETIME_SECONDS: i64 = 40;
const CLIENT_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub async fn run(report: &mut Report, folder: &Path) -> Result<(), BenchError> {
    report.section(&format!("{PINS} pins expire at the same time, {PEERS} peers"));
    let cluster = start_with(folder.join("expiry"), PEERS, Vec::new()).await?;
    let mut pins = pins_client(&cluster.peers[0].api)?;
    let expire_at_seconds = Timestamp::now().seconds + LIFETIME_SECONDS;
    for first in (0..PINS).step_by(BATCH as usize) {
        let requests = (first..first + BATCH)
            .map(|number| api::PinRequest { expire_at_seconds: Some(expire_at_seconds), ..request(number) });
        pin_all(&mut pins, requests.collect()).await?;
    }
    // This pin does not expire. A client renames it repeatedly during the measurement.
    pin_all(&mut pins, vec![request(PINS)]).await?;

    let (left, started) = wait_until(&cluster, |left| left <= PINS).await?;
    let names = Arc::new(AtomicU64::new(0));
    let renames = closed_loop(1, CLIENT_TIME, &names, move |_, number| {
        let mut client = pins.clone();
        async move {
            let renamed = api::PinRequest { name: Some(number.to_string()), ..request(PINS) };
            client.pin(api::PinItem { request: Some(renamed), request_key: Vec::new() }).await.is_ok()
        }
    });
    let (renames, ended) = tokio::join!(renames, wait_until(&cluster, |left| left == 1));
    let (_, ended) = ended?;
    let rate = (left - 1) as f64 / (ended - started).as_secs_f64();
    report.figure("expiry.rate", "pins expired", rate, "pins/s");
    report.figure("expiry.client", "latency of a client's pin meanwhile, median", renames.quantile_ms(0.5), "ms");
    cluster.stop().await;
    Ok(())
}

/// Waits until the number of pins on the first peer satisfies `condition`. Returns this number, and the time at which
/// it was reached.
async fn wait_until(cluster: &Cluster, condition: impl Fn(u64) -> bool) -> Result<(u64, Instant), BenchError> {
    let mut peer = PeersClient::new(internal_channel(&cluster.peers[0], ServiceKind::Consensus));
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let left = peer.status(StatusCall {}).await?.into_inner().pins;
        if condition(left) {
            return Ok((left, Instant::now()));
        }
        if Instant::now() > deadline {
            return Err(format!("{left} pins are left after {TIMEOUT:?}").into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
