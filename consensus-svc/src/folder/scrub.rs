//! Verifies the whole state in the background, once a day. This finds damage that queries miss, such as a lost row.
//! Opening a large file does not verify it, so it is also verified soon after a start or after a snapshot was
//! installed. If the state is damaged, the process stops. Later starts fail with an error that names the file.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::program::workers::Worker;
use pinfold_common::shutdown::Shutdown;

use crate::cluster::Cluster;
use crate::store::Error;

const INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Delay before a large file is verified, so that the check does not slow down the start.
const UNVERIFIED_DELAY: Duration = Duration::from_secs(30);

pub async fn run(cluster: Arc<Cluster>, worker: Worker, shutdown: Shutdown) {
    let work = || async {
        let mut unverified = cluster.state.unverified();
        loop {
            let pause = if *unverified.borrow_and_update() { UNVERIFIED_DELAY } else { INTERVAL };
            worker.expect_run_in(pause);
            let changed = tokio::time::timeout(pause, unverified.changed()).await;
            // A snapshot has replaced the state file, so wait again before verifying it.
            if let Ok(Ok(())) = changed {
                continue;
            }
            // A run has one step, because its read transaction keeps the WAL from being emptied.
            let run = worker.begin().await;
            let verified = cluster.state.verify().await;
            run.count(cluster.state.pin_count());
            run.finish(&verified);
            match verified {
                Ok(()) => tracing::debug!("verified the state"),
                Err(error @ Error::Damaged(_)) => {
                    cluster.state.failure().set(&error);
                    return;
                }
                // A snapshot has replaced the file in the meantime, or the file cannot be read. In the second case, the
                // next query reports a disk error.
                Err(error) => tracing::warn!(%error, "could not verify the state"),
            }
        }
    };
    shutdown.race(worker.supervise(work)).await;
}
