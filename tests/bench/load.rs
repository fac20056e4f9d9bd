//! Closed-loop load: each client sends its next request only when it has received the answer to the previous one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use pinfold_test_http::{Client, Request};

/// Timeout of a request. Lists of millions of pins take minutes.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The result of a load run.
pub struct Outcome {
    pub answered: usize,
    pub failed: usize,
    pub elapsed: Duration,
    latencies: Vec<Duration>,
}

impl Outcome {
    pub fn rate(&self) -> f64 {
        self.answered as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns a quantile of the latencies of successful requests in milliseconds, such as the median for 0.5.
    pub fn quantile_ms(&self, share: f64) -> f64 {
        let at = ((self.latencies.len() as f64 * share) as usize).min(self.latencies.len().saturating_sub(1));
        self.latencies.get(at).map_or(0.0, |latency| latency.as_secs_f64() * 1000.0)
    }

    pub fn print_latencies(&self) {
        let (p50, p99) = (self.quantile_ms(0.5), self.quantile_ms(0.99));
        println!("    p50 {p50:.1} ms, p99 {p99:.1} ms, {} failed", self.failed);
    }
}

/// Runs this number of clients for the duration `time`. Each client calls `step` repeatedly, with its own number and
/// the unique number of the request. `step` returns whether the request succeeded.
pub async fn closed_loop<S, F>(clients: usize, time: Duration, counter: &Arc<AtomicU64>, step: S) -> Outcome
where
    S: Fn(usize, u64) -> F + Send + Sync + 'static,
    F: Future<Output = bool> + Send,
{
    let step = Arc::new(step);
    let started = Instant::now();
    let tasks: Vec<_> = (0..clients)
        .map(|client| {
            let (step, counter) = (step.clone(), counter.clone());
            tokio::spawn(async move {
                let (mut latencies, mut failed) = (Vec::new(), 0);
                while started.elapsed() < time {
                    let sent = Instant::now();
                    match step(client, counter.fetch_add(1, Ordering::Relaxed)).await {
                        true => latencies.push(sent.elapsed()),
                        false => failed += 1,
                    }
                }
                (latencies, failed)
            })
        })
        .collect();
    let (mut latencies, mut failed) = (Vec::new(), 0);
    for task in tasks {
        if let Ok((own, own_failed)) = task.await {
            latencies.extend(own);
            failed += own_failed;
        }
    }
    let elapsed = started.elapsed();
    latencies.sort_unstable();
    Outcome { answered: latencies.len(), failed, elapsed, latencies }
}

/// An HTTP client that counts the bytes and lines of a response, and discards its content. Consecutive requests share
/// one connection.
pub struct Http {
    client: Client,
    /// Value of the `Authorization` header.
    authorization: Option<String>,
}

impl Http {
    pub fn new(authority: &str) -> Http {
        Http::with_authorization(authority, None)
    }

    pub fn with_authorization(authority: &str, authorization: Option<String>) -> Http {
        Http { client: Client::with_timeout(authority, TIMEOUT), authorization }
    }

    /// Returns the size of the body of a response, without looking at it.
    pub async fn size_of(&self, method: &str, path: &str) -> std::io::Result<u64> {
        let mut bytes = 0;
        self.client.send_and_read(&Request::new(method, path), |data| bytes += data.len() as u64).await?;
        Ok(bytes)
    }

    /// Sends a request. Returns the status, the size of the body and its number of lines, or `None` if the connection
    /// failed.
    pub async fn send(&self, method: &str, path: &str) -> Option<(u16, u64, u64)> {
        let (mut bytes, mut lines) = (0, 0);
        let count = |data: &[u8]| {
            bytes += data.len() as u64;
            lines += data.iter().filter(|byte| **byte == b'\n').count() as u64;
        };
        let request = match &self.authorization {
            Some(value) => Request::new(method, path).header("Authorization", value),
            None => Request::new(method, path),
        };
        let reply = self.client.send_and_read(&request, count).await.ok()?;
        Some((reply.status, bytes, lines))
    }
}
