//! Fetches blocks over HTTP from the providers that the [`Directory`] knows. One look-up serves all blocks of a DAG.
//! Each block is requested from the fastest provider and, if that takes too long, from other providers in parallel.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::stream::{FuturesUnordered, StreamExt as _};
use ipfs_unixfs::Verified;
use moka::sync::Cache;
use parking_lot::Mutex;
use pinfold_base::Cid;
use reqwest::Url;
use tokio::time::{Instant, sleep};

use super::directory::{CHANGE_INTERVAL, Directory, Interest};
use super::endpoint::Endpoint;
use super::{BlockExchange, Want};
use crate::routers::{Answers, LookUp, ROUTERS, Routers};
use crate::{FetchError, Result};

/// Maximum number of providers that are asked at the same time for one block.
const PARALLEL_REQUESTS: usize = 3;
/// Minimum and maximum time before another provider is asked in parallel. The time is twice the expected duration of
/// the first request.
const MIN_HEAD_START: Duration = Duration::from_millis(500);
const MAX_HEAD_START: Duration = Duration::from_secs(2);
/// Maximum number of entries in `endpoints`. When the limit is reached, all entries are deleted.
const MAX_ENDPOINTS: usize = 1024;
/// Maximum number of failed requests in an error message.
const MAX_PROBLEMS: usize = 3;
/// Interval at which the other sources are asked again for a block while a router pauses, and the maximum number of such blocks.
const REPEAT_INTERVAL: Duration = Duration::from_secs(4);
const MAX_POSTPONED: u64 = 4096;

pub struct Providers {
    pub(crate) directory: Directory,
    /// The providers' gateways, with their speeds.
    endpoints: Mutex<HashMap<Url, Arc<Endpoint>>>,
    /// The blocks that were lately left to other sources, because a router pauses.
    postponed: Cache<Cid, ()>,
}

/// The requests for one block.
struct Attempts<'a> {
    providers: &'a Providers,
    cid: Cid,
    dag: &'a Interest<'a>,
    /// Recent providers of other DAGs. They are asked last, and it means nothing if they fail.
    guesses: Vec<Url>,
    /// The gateways that have answered without the block. `None` if a gateway lacks it.
    failures: Vec<(Url, Option<FetchError>)>,
}

impl Providers {
    pub fn new(routers: Routers) -> Providers {
        let postponed = Cache::builder().max_capacity(MAX_POSTPONED).time_to_live(REPEAT_INTERVAL).build();
        Providers { directory: Directory::new(routers), endpoints: Mutex::default(), postponed }
    }

    /// Waits for a router that pauses only if the other sources have just been asked for the block.
    async fn answers(&self, look_up: LookUp, cid: Cid) -> Answers {
        while self.postponed.contains_key(&cid) && !look_up.is_complete() {
            sleep(CHANGE_INTERVAL).await;
        }
        look_up.complete().await
    }

    fn endpoint(&self, url: &Url) -> Arc<Endpoint> {
        let mut endpoints = self.endpoints.lock();
        if endpoints.len() >= MAX_ENDPOINTS && !endpoints.contains_key(url) {
            endpoints.clear();
        }
        endpoints.entry(url.clone()).or_insert_with(|| Arc::new(Endpoint::new(url.clone()))).clone()
    }

    /// Asks the gateways that bitswap's search finds in the DHT, as they are named until `search_ended`. Returns `None`
    /// if there are none.
    pub async fn fetch_from_dht_gateways(
        &self,
        want: Want,
        search_ended: impl Future<Output = ()>,
    ) -> Result<Option<Verified>> {
        let dag = self.directory.interest(want.root);
        let of_block = self.directory.interest(want.cid);
        let named = || [dag.gateways_from_dht(), of_block.gateways_from_dht()].concat();
        let mut attempts = Attempts::new(self, want.cid, &dag);
        if let Some(block) = attempts.ask(named, search_ended).await {
            return Ok(Some(block));
        }
        attempts.failure(&named(), "the DHT named gateways").map_or(Ok(None), Err)
    }
}

#[async_trait]
impl BlockExchange for Providers {
    fn name(&self) -> &'static str {
        "providers"
    }

    async fn fetch(&self, want: Want) -> Result<Option<Verified>> {
        // Whoever provides the root usually has the whole DAG.
        let dag = self.directory.interest(want.root);
        let mut attempts = Attempts::new(self, want.cid, &dag);
        if dag.gateways().is_empty() {
            attempts.guesses = self.directory.recent_gateways();
            attempts.guesses.retain(|url| !self.endpoint(url).rank().has_failed);
        }
        let mut answers = Answers::default();
        let looking_up = async {
            dag.head_start().await;
            answers = self.answers(dag.look_up(), want.cid).await;
        };
        if let Some(block) = attempts.ask(|| dag.gateways(), looking_up).await {
            return Ok(Some(block));
        }

        // A busy provider probably has the block, so there is no need to ask the routers for others.
        let of_block = self.directory.interest(want.cid);
        if want.cid != want.root && answers.is_complete && !attempts.is_any_busy(&dag.gateways()) {
            attempts.guesses.clear();
            let looking_up = async { answers = self.answers(of_block.look_up(), want.cid).await };
            if let Some(block) = attempts.ask(|| of_block.gateways(), looking_up).await {
                return Ok(Some(block));
            }
        }

        let named = [dag.gateways(), of_block.gateways()].concat();
        let error = attempts.failure(&named, &describe(&answers)).unwrap_or_else(|| nobody_named(&answers));
        if !answers.is_complete {
            // A pin comes back, and finds the same look-up, which goes on after the pause.
            self.postponed.insert(want.cid, ());
            return Err(FetchError::Busy(error.to_string()));
        }
        if !matches!(error, FetchError::Busy(_)) {
            dag.mark_as_stale();
            of_block.mark_as_stale();
        }
        Err(error)
    }
}

fn describe(answers: &Answers) -> String {
    if answers.routers.is_empty() {
        return format!("{ROUTERS} is empty");
    }
    answers.routers.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// The error is `Down` if it is open whether there are providers, so that a retry may succeed.
fn nobody_named(answers: &Answers) -> FetchError {
    let message = format!("no provider found: {}", describe(answers));
    let routers = &answers.routers;
    let has_answer = routers.iter().any(|answer| answer.problem.is_none() || answer.providers > 0);
    let is_open = routers.iter().any(|answer| answer.is_busy) || (!routers.is_empty() && !has_answer);
    if is_open { FetchError::Down(message) } else { FetchError::NoProviders(message) }
}

impl<'a> Attempts<'a> {
    fn new(providers: &'a Providers, cid: Cid, dag: &'a Interest<'a>) -> Attempts<'a> {
        Attempts { providers, cid, dag, guesses: Vec::new(), failures: Vec::new() }
    }

    /// The best of these gateways that has not been asked yet.
    fn next(&self, gateways: &[Url], running: &[Url]) -> Option<(Url, Arc<Endpoint>)> {
        let is_new = |url: &&Url| !running.contains(url) && self.failures.iter().all(|(failed, _)| failed != *url);
        let new = gateways.iter().filter(is_new).map(|url| (url.clone(), self.providers.endpoint(url)));
        new.min_by_key(|(_, endpoint)| endpoint.rank())
    }

    /// Requests the block from the gateways that `named` returns. There can be more of them until `naming` has ended.
    async fn ask(&mut self, named: impl Fn() -> Vec<Url>, naming: impl Future<Output = ()>) -> Option<Verified> {
        let client = self.providers.directory.routers.provider_client();
        let cid = self.cid;
        let mut naming = std::pin::pin!(naming);
        let mut is_naming = true;
        let mut requests = FuturesUnordered::new();
        let mut running: Vec<Url> = Vec::new();
        let mut next_start = Instant::now();
        loop {
            let gateways = named();
            let running_named = running.iter().filter(|url| gateways.contains(url)).count();
            let next = self.next(&gateways, &running);
            if next.is_none() && running_named == 0 && !is_naming {
                return None;
            }
            if Instant::now() >= next_start
                && running_named < PARALLEL_REQUESTS
                && let Some((url, endpoint)) = next.or_else(|| self.next(&self.guesses, &running))
            {
                next_start = Instant::now() + (2 * endpoint.expected_time()).clamp(MIN_HEAD_START, MAX_HEAD_START);
                running.push(url.clone());
                let counted = self.dag.count_request();
                requests.push(async move {
                    let _counted = counted;
                    (url, endpoint.get(client, &cid).await)
                });
            }

            tokio::select! {
                Some((url, result)) = requests.next() => {
                    if let Ok(Some(block)) = result {
                        self.dag.gateway_has_sent(url);
                        return Some(block);
                    }
                    running.retain(|other| *other != url);
                    self.failures.push((url, result.err()));
                    next_start = Instant::now();
                }
                () = &mut naming, if is_naming => is_naming = false,
                () = sleep(CHANGE_INTERVAL) => {}
            }
        }
    }

    fn failures_of(&self, named: &[Url]) -> impl Iterator<Item = &(Url, Option<FetchError>)> {
        self.failures.iter().filter(|(url, _)| named.contains(url))
    }

    fn is_any_busy(&self, named: &[Url]) -> bool {
        self.failures_of(named).any(|(_, error)| matches!(error, Some(FetchError::Busy(_))))
    }

    /// Summarises what these gateways have answered. The error is `Down` if requests have failed, so that a retry may
    /// succeed, and `NoProviders` if nobody seems to have the block. Returns `None` if none of them was asked.
    fn failure(&self, named: &[Url], who_named: &str) -> Option<FetchError> {
        let describe = |(url, error): &(Url, Option<FetchError>)| match error {
            Some(error) => error.to_string(),
            None => format!("{}: not found", url.host_str().unwrap_or_default()),
        };
        let problems: Vec<String> = self.failures_of(named).take(MAX_PROBLEMS).map(describe).collect();
        if problems.is_empty() {
            return None;
        }
        if self.is_any_busy(named) {
            return Some(FetchError::Busy(problems.join("; ")));
        }
        let message = format!("no provider sent the block: {who_named}; {}", problems.join("; "));
        let has_failed = self.failures_of(named).any(|(_, error)| error.is_some());
        Some(if has_failed { FetchError::Down(message) } else { FetchError::NoProviders(message) })
    }
}
