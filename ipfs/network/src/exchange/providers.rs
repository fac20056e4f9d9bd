//! Fetches blocks over HTTP from the providers that delegated routers name. One look-up serves all blocks of a DAG.
//! Each block is requested from the fastest provider and, if that takes too long, from other providers in parallel.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::stream::{FuturesUnordered, StreamExt as _};
use ipfs_unixfs::Verified;
use parking_lot::Mutex;
use pinfold_base::Cid;
use reqwest::Url;
use tokio::time::{Instant, sleep_until};

use super::endpoint::Endpoint;
use super::{BlockExchange, Want};
use crate::routers::{Answers, LookUp, Routers};
use crate::{FetchError, Result};

/// Maximum number of providers that are asked at the same time for one block.
const PARALLEL_REQUESTS: usize = 3;
/// Minimum and maximum time before another provider is asked in parallel. The time is twice the expected duration of
/// the first request.
const MIN_HEAD_START: Duration = Duration::from_millis(500);
const MAX_HEAD_START: Duration = Duration::from_secs(2);
/// Time after which a DAG is looked up again.
const LOOK_UP_TTL: Duration = Duration::from_secs(600);
/// Maximum numbers of entries in `searches` and `endpoints`. When a limit is reached, all entries are deleted.
const MAX_SEARCHES: usize = 256;
const MAX_ENDPOINTS: usize = 1024;
/// Maximum number of failed requests in an error message.
const MAX_PROBLEMS: usize = 3;

pub struct Providers {
    routers: Routers,
    /// The providers' gateways, with their speeds.
    endpoints: Mutex<HashMap<Url, Arc<Endpoint>>>,
    /// The look-ups of recent roots and blocks.
    searches: Mutex<HashMap<Cid, Arc<Search>>>,
}

/// A look-up of one CID.
struct Search {
    started: Instant,
    look_up: LookUp,
    /// Gateways that have sent blocks of this DAG, although the routers did not name them as providers of its root.
    others: Mutex<Vec<Url>>,
}

impl Search {
    fn remember(&self, gateway: Url) {
        let mut others = self.others.lock();
        if !others.contains(&gateway) {
            others.push(gateway);
        }
    }
}

/// What a gateway has answered.
struct Response {
    url: Url,
    endpoint: Arc<Endpoint>,
    result: Result<Option<Verified>>,
}

/// The requests for one block.
#[derive(Default)]
struct Attempts {
    asked: Vec<Url>,
    /// Why the gateways did not return the block.
    problems: Vec<String>,
    /// Whether a request has failed, so that the gateway may still have the block.
    has_failed: bool,
    /// Whether a gateway has answered that it is busy.
    is_busy: bool,
}

impl Providers {
    pub fn new(routers: Routers) -> Providers {
        Providers { routers, endpoints: Mutex::default(), searches: Mutex::default() }
    }

    /// The answers of the routers about a CID, which bitswap uses too.
    pub(crate) fn look_up(&self, cid: &Cid) -> LookUp {
        self.search(cid).look_up.clone()
    }

    /// Starts a look-up, unless there is a recent one.
    fn search(&self, cid: &Cid) -> Arc<Search> {
        let mut searches = self.searches.lock();
        if let Some(search) = searches.get(cid)
            && search.started.elapsed() < LOOK_UP_TTL
        {
            return search.clone();
        }
        if searches.len() >= MAX_SEARCHES {
            searches.clear();
        }
        let look_up = self.routers.find(cid);
        let search = Arc::new(Search { started: Instant::now(), look_up, others: Mutex::default() });
        searches.insert(*cid, search.clone());
        search
    }

    fn endpoint(&self, url: &Url) -> Arc<Endpoint> {
        let mut endpoints = self.endpoints.lock();
        if endpoints.len() >= MAX_ENDPOINTS && !endpoints.contains_key(url) {
            endpoints.clear();
        }
        endpoints.entry(url.clone()).or_insert_with(|| Arc::new(Endpoint::new(url.clone()))).clone()
    }

    /// The best gateway that has not been asked yet.
    fn next(&self, search: &Search, answers: &Answers, asked: &[Url]) -> Option<(Url, Arc<Endpoint>)> {
        let others = search.others.lock();
        let named = answers.routers.iter().flat_map(|answer| &answer.gateways);
        let unasked = others.iter().chain(named).filter(|url| !asked.contains(url));
        unasked.map(|url| (url.clone(), self.endpoint(url))).min_by_key(|(_, endpoint)| endpoint.rank())
    }

    /// Requests a block from the providers that the search has found so far. The routers may find more providers in the
    /// meantime.
    async fn ask(&self, search: &Search, cid: &Cid, attempts: &mut Attempts) -> Option<(Url, Verified)> {
        let client = self.routers.provider_client();
        let mut answers = search.look_up.answers();
        let mut running = FuturesUnordered::new();
        let mut next_start = Instant::now();
        loop {
            let (next, is_complete) = {
                let current = answers.borrow_and_update();
                (self.next(search, &current, &attempts.asked), current.is_complete)
            };
            let is_waiting = next_start > Instant::now();
            match next {
                Some((url, endpoint)) if !is_waiting && running.len() < PARALLEL_REQUESTS => {
                    let head_start = (2 * endpoint.expected_time()).clamp(MIN_HEAD_START, MAX_HEAD_START);
                    next_start = Instant::now() + head_start;
                    attempts.asked.push(url.clone());
                    running.push(async move {
                        let result = endpoint.get(client, cid).await;
                        Response { url, endpoint, result }
                    });
                    continue;
                }
                None if running.is_empty() && is_complete => return None,
                Some(_) | None => {}
            }

            tokio::select! {
                Some(Response { url, endpoint, result }) = running.next() => {
                    match result {
                        Ok(Some(block)) => return Some((url, block)),
                        Ok(None) => attempts.problems.push(format!("{}: not found", endpoint.host())),
                        Err(error) => attempts.add_failure(&error),
                    }
                    next_start = Instant::now();
                }
                changed = answers.changed(), if !is_complete => changed.ok()?,
                () = sleep_until(next_start), if is_waiting => {}
            }
        }
    }
}

#[async_trait]
impl BlockExchange for Providers {
    fn name(&self) -> &'static str {
        "providers"
    }

    async fn fetch(&self, want: Want) -> Result<Option<Verified>> {
        let mut attempts = Attempts::default();
        // Whoever provides the root usually has the whole DAG.
        let root = self.search(&want.root);
        if let Some((_, block)) = self.ask(&root, &want.cid, &mut attempts).await {
            return Ok(Some(block));
        }
        // A busy provider probably has the block, so there is no need to ask the routers for others.
        if attempts.is_busy {
            return Err(attempts.busy());
        }

        let mut last = root.clone();
        if want.cid != want.root {
            last = self.search(&want.cid);
            if let Some((url, block)) = self.ask(&last, &want.cid, &mut attempts).await {
                root.remember(url);
                return Ok(Some(block));
            }
        }
        if attempts.is_busy {
            return Err(attempts.busy());
        }

        // Forget the look-ups of the root and of the block, so that the next attempt asks the routers again.
        self.searches.lock().retain(|cid, _| *cid != want.root && *cid != want.cid);
        Err(attempts.explain(&last.look_up.complete().await))
    }
}

impl Attempts {
    fn add_failure(&mut self, error: &FetchError) {
        self.has_failed = true;
        self.is_busy |= matches!(error, FetchError::Busy(_));
        self.problems.push(error.to_string());
    }

    fn busy(mut self) -> FetchError {
        self.problems.truncate(MAX_PROBLEMS);
        FetchError::Busy(self.problems.join("; "))
    }

    /// Returns an error that summarises the answers of the routers and providers. It is `Down` if requests have failed,
    /// so that a retry may succeed, and `NoProviders` if nobody seems to have the block.
    fn explain(mut self, answers: &Answers) -> FetchError {
        let routers = answers.routers.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
        if self.asked.is_empty() {
            let message = format!("no provider found: {routers}");
            let has_answer = answers.routers.iter().any(|answer| answer.problem.is_none() || answer.providers > 0);
            return if has_answer { FetchError::NoProviders(message) } else { FetchError::Down(message) };
        }
        self.problems.truncate(MAX_PROBLEMS);
        let message = format!("no provider sent the block: {routers}; {}", self.problems.join("; "));
        if self.has_failed { FetchError::Down(message) } else { FetchError::NoProviders(message) }
    }
}
