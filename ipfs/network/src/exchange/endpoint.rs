//! A trustless HTTP gateway, with a measure of its speed. Blocks are fetched with `GET {gateway}/ipfs/{cid}?format=raw`.

use std::time::Duration;

use bytes::BytesMut;
use http::{StatusCode, header};
use ipfs_unixfs::{MAX_BLOCK_BYTES, Verified};
use parking_lot::Mutex;
use pinfold_base::Cid;
use pinfold_base::error::root_cause;
use reqwest::{Client, Url};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use crate::busy::busy_pause;
use crate::{FetchError, Result};

/// Maximum number of parallel requests to one gateway. Public gateways refuse clients that send too many.
const PARALLEL_REQUESTS: u32 = 8;
/// Timeout for one block from one gateway. The gateway may have to fetch the block from the IPFS network first.
const BLOCK_DEADLINE: Duration = Duration::from_secs(30);
const RAW_BLOCK: &str = "application/vnd.ipld.raw";
/// A response without the block counts as at least this slow. Otherwise, a gateway that has no blocks would seem fast,
/// and be asked first.
const MISS_PENALTY: Duration = Duration::from_secs(1);
/// Time for which other gateways are preferred after a failure.
const LAST_AFTER_FAILURE: Duration = Duration::from_secs(30);

pub struct Endpoint {
    base: Url,
    requests: Semaphore,
    speed: Mutex<Speed>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Speed {
    /// Moving average of the time for one block; zero if there was no request yet.
    average: Duration,
    /// Number of requests that are running or queued.
    pending: u32,
    failed_at: Option<Instant>,
    /// The gateway gets no request before this time, because it has answered that it is busy.
    busy_until: Option<Instant>,
}

/// Decides which gateway gets the next request: the one with the smallest rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    pub has_failed: bool,
    expected_time: Duration,
}

impl Endpoint {
    pub fn new(mut base: Url) -> Endpoint {
        // Without a trailing slash, `Url::join` would replace the last part of the path.
        if !base.path().ends_with('/') {
            base.set_path(&format!("{}/", base.path()));
        }
        Endpoint { base, requests: Semaphore::new(PARALLEL_REQUESTS as usize), speed: Mutex::default() }
    }

    pub fn host(&self) -> &str {
        self.base.host_str().unwrap_or_default()
    }

    /// The expected time for one more block.
    pub fn expected_time(&self) -> Duration {
        let speed = *self.speed.lock();
        speed.average.max(Duration::from_millis(1)) * (speed.pending + PARALLEL_REQUESTS) / PARALLEL_REQUESTS
    }

    pub fn rank(&self) -> Rank {
        let failed_at = self.speed.lock().failed_at;
        let has_failed = failed_at.is_some_and(|at| at.elapsed() < LAST_AFTER_FAILURE);
        Rank { has_failed, expected_time: self.expected_time() }
    }

    /// Fails while the gateway must not be asked.
    fn check_not_busy(&self) -> Result<()> {
        let left = self.speed.lock().busy_until.and_then(|until| until.checked_duration_since(Instant::now()));
        let Some(left) = left else { return Ok(()) };
        Err(FetchError::Busy(format!("{}: too many requests; waiting for {} s", self.host(), left.as_secs() + 1)))
    }

    /// Returns the verified block, or `None` if the gateway does not have it.
    pub async fn get(&self, client: &Client, cid: &Cid) -> Result<Option<Verified>> {
        let mut measurement = Measurement::start(self);
        let answer = match timeout(BLOCK_DEADLINE, self.ask(client, cid, &mut measurement)).await {
            Ok(answer) => answer,
            Err(_) => Err(FetchError::Timeout(format!("{}: no answer within {BLOCK_DEADLINE:?}", self.host()))),
        };
        measurement.outcome = match &answer {
            Ok(Some(_)) => Outcome::Found,
            Ok(None) => Outcome::Missing,
            Err(_) => Outcome::Failed,
        };
        answer
    }

    async fn ask(&self, client: &Client, cid: &Cid, measurement: &mut Measurement<'_>) -> Result<Option<Verified>> {
        let host = self.host();
        let failed = |error: &dyn std::fmt::Display| FetchError::Down(format!("{host}: {error}"));
        let _permit = self.requests.acquire().await.map_err(|error| failed(&error))?;
        self.check_not_busy()?;
        measurement.started = Some(Instant::now());

        let mut url = self.base.join(&format!("ipfs/{cid}")).map_err(|error| failed(&error))?;
        url.set_query(Some("format=raw"));
        let request = client.get(url).header(header::ACCEPT, RAW_BLOCK);
        let mut response = request.send().await.map_err(|error| failed(&root_cause(&error)))?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND | StatusCode::GONE | StatusCode::UNAVAILABLE_FOR_LEGAL_REASONS => return Ok(None),
            status => {
                let Some(pause) = busy_pause(status, response.headers()) else {
                    return Err(failed(&format!("answered {status}")));
                };
                self.speed.lock().busy_until = Some(Instant::now() + pause);
                return Err(FetchError::Busy(format!("{host}: answered {status}")));
            }
        }

        let mut data = BytesMut::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| failed(&root_cause(&error)))? {
            if data.len() + chunk.len() > MAX_BLOCK_BYTES {
                return Err(failed(&format!("sent more than {MAX_BLOCK_BYTES} bytes for {cid}")));
            }
            data.extend_from_slice(&chunk);
        }
        Verified::check(*cid, data.freeze()).map(Some).map_err(|error| FetchError::Refused(format!("{host}: {error}")))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Found,
    Missing,
    Failed,
    /// The request was dropped, because another gateway was faster or the block is no longer needed.
    GivenUp,
}

/// Measures the duration of one request, and records it when dropped.
struct Measurement<'a> {
    endpoint: &'a Endpoint,
    /// `None` while the request is queued.
    started: Option<Instant>,
    outcome: Outcome,
}

impl Measurement<'_> {
    fn start(endpoint: &Endpoint) -> Measurement<'_> {
        endpoint.speed.lock().pending += 1;
        Measurement { endpoint, started: None, outcome: Outcome::GivenUp }
    }
}

impl Drop for Measurement<'_> {
    fn drop(&mut self) {
        let mut speed = self.endpoint.speed.lock();
        speed.pending -= 1;
        let Some(started) = self.started else { return };
        let took = match self.outcome {
            Outcome::Found => started.elapsed(),
            Outcome::Missing | Outcome::Failed => started.elapsed().max(MISS_PENALTY),
            // The request was cancelled, so a response would have taken longer than the elapsed time. Record twice this
            // time, so that a gateway without responses is soon used less often.
            Outcome::GivenUp => 2 * started.elapsed().max(speed.average),
        };
        let took = took.min(BLOCK_DEADLINE);
        speed.average = if speed.average.is_zero() { took } else { (speed.average * 3 + took) / 4 };
        match self.outcome {
            Outcome::Found | Outcome::Missing => speed.failed_at = None,
            Outcome::Failed => speed.failed_at = Some(Instant::now()),
            Outcome::GivenUp => {}
        }
    }
}
