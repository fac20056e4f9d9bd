//! Runs the daemons of other systems.

use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use tokio::process::{Child, Command};

use crate::rest::BenchError;

const START_DEADLINE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns ports that were all free at the same time.
pub fn free_ports(count: usize) -> std::io::Result<Vec<u16>> {
    let listeners: Vec<TcpListener> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

/// The process is killed when the result is dropped.
pub fn spawn(command: &mut Command, log: &Path) -> std::io::Result<Child> {
    let log = std::fs::File::create(log)?;
    command.stdout(log.try_clone()?).stderr(log).kill_on_drop(true).spawn()
}

/// Repeats a step of the start until it succeeds.
pub async fn when_ready<T>(step: impl AsyncFn() -> Result<T, BenchError>) -> Result<T, BenchError> {
    let started = Instant::now();
    loop {
        match step().await {
            Err(_) if started.elapsed() < START_DEADLINE => tokio::time::sleep(POLL_INTERVAL).await,
            outcome => return outcome,
        }
    }
}
