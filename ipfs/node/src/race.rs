//! Asks the sources that speak HTTP and bitswap at the same time. The side that has sent the previous block of a DAG
//! gets a head start, so that most blocks are transferred only once. Only bitswap searches the DHT, so the gateways that it
//! finds there are asked even after the HTTP side has given up.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, select};
use futures::stream::BoxStream;
use ipfs_network::exchange::{BlockExchange, Providers, Streamed, Want};
use ipfs_network::{FetchError, Result};
use ipfs_unixfs::Verified;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use pinfold_base::Cid;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::sources::{Answer, BUSY_PAUSE, Sources};

const HEAD_START: Duration = Duration::from_secs(2);

/// Number of DAGs whose faster side is remembered.
const MAX_DAGS: u64 = 4096;

// Positions in `Race::sides`.
const BITSWAP: usize = 0;
const HTTP: usize = 1;

pub struct Race {
    /// Bitswap, and HTTP if it has sources.
    sides: Vec<Sources>,
    /// Also one of the sources of the HTTP side.
    providers: Option<Arc<Providers>>,
    winners: Cache<Cid, usize>,
}

impl Race {
    pub fn new(
        http: Vec<Arc<dyn BlockExchange>>,
        bitswap: Arc<dyn BlockExchange>,
        providers: Option<Arc<Providers>>,
    ) -> Race {
        let mut sides = vec![Sources::new(vec![bitswap])];
        if !http.is_empty() {
            sides.push(Sources::new(http));
        }
        let winners = Cache::builder().max_capacity(MAX_DAGS).eviction_policy(EvictionPolicy::lru()).build();
        Race { sides, providers, winners }
    }

    /// Returns `None` if the DHT has named no gateway when `sides_ended` is triggered.
    async fn ask_dht_gateways(&self, want: Want, sides_ended: &CancellationToken) -> Option<Answer> {
        match self.providers.as_ref()?.fetch_from_dht_gateways(want, sides_ended.cancelled()).await.transpose()? {
            Ok(block) => {
                self.winners.insert(want.root, HTTP);
                Some(Answer::Found(block))
            }
            Err(FetchError::NoProviders(text)) => Some(Answer::NotFound(text)),
            Err(FetchError::Busy(text)) => Some(Answer::Busy(text)),
            Err(error) => Some(Answer::Unknown(error.to_string())),
        }
    }

    /// A busy side is asked again for as long as the other one searches.
    async fn ask(&self, side: usize, want: Want, has_ended: &AtomicBool) -> Option<Answer> {
        let Some(sources) = self.sides.get(side) else {
            has_ended.store(true, Ordering::Relaxed);
            return None;
        };

        let mut answer = sources.ask_all(want).await;
        while matches!(answer, Answer::Busy(_)) && !has_ended.load(Ordering::Relaxed) {
            sleep(BUSY_PAUSE).await;
            answer = sources.ask_all(want).await;
        }

        if matches!(answer, Answer::Found(_)) {
            self.winners.insert(want.root, side);
        }
        has_ended.store(true, Ordering::Relaxed);
        Some(answer)
    }
}

/// Returns the block if a side has found it, and otherwise an error with the reasons of all.
fn combine(answers: [Option<Answer>; 3]) -> Result<Verified> {
    let mut texts = Vec::new();
    let mut is_busy = false;
    let mut is_unknown = false;
    for answer in answers.into_iter().flatten() {
        match answer {
            Answer::Found(block) => return Ok(block),
            Answer::NotFound(text) => texts.push(text),
            Answer::Busy(text) => {
                is_busy = true;
                texts.push(text);
            }
            Answer::Unknown(text) => {
                is_unknown = true;
                texts.push(text);
            }
        }
    }

    let text = texts.join("; ");
    if is_busy {
        Err(FetchError::Busy(text))
    } else if is_unknown {
        Err(FetchError::Down(text))
    } else {
        Err(FetchError::NoProviders(text))
    }
}

#[async_trait]
impl BlockExchange for Race {
    fn name(&self) -> &'static str {
        "the IPFS network"
    }

    async fn fetch(&self, want: Want) -> Result<Option<Verified>> {
        let winner = self.winners.get(&want.root);
        let first = winner.unwrap_or(HTTP);
        let second = if first == HTTP { BITSWAP } else { HTTP };
        let has_ended = AtomicBool::new(false);
        let mut one = Box::pin(self.ask(first, want, &has_ended));
        let other = Box::pin(self.ask(second, want, &has_ended));

        let early = if winner.is_some() { timeout(HEAD_START, &mut one).await.ok() } else { None };
        let (answer, slower) = match early {
            Some(answer) => (answer, other),
            None => match select(one, other).await {
                Either::Left((answer, other)) => (answer, other),
                Either::Right((answer, one)) => (answer, one),
            },
        };
        if let Some(Answer::Found(block)) = answer {
            return Ok(Some(block));
        }

        let sides_ended = CancellationToken::new();
        let from_dht = Box::pin(self.ask_dht_gateways(want, &sides_ended));
        let answers = match select(slower, from_dht).await {
            Either::Left((Some(Answer::Found(block)), _)) | Either::Right((Some(Answer::Found(block)), _)) => {
                return Ok(Some(block));
            }
            Either::Left((later, from_dht)) => {
                sides_ended.cancel();
                [answer, later, from_dht.await]
            }
            Either::Right((of_gateways, slower)) => [answer, slower.await, of_gateways],
        };
        combine(answers).map(Some)
    }

    fn fetch_many(&self, root: Cid, cids: Vec<Cid>) -> BoxStream<'static, Streamed> {
        self.sides[BITSWAP].fetch_many(root, cids)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use multihash_codetable::{Code, MultihashDigest as _};
    use tokio::time::Instant;

    use super::*;

    /// Answers after a number of seconds, with the block if that number is even.
    #[derive(Default)]
    struct DelayedExchange {
        seconds: AtomicU32,
        requests: AtomicU32,
    }

    #[async_trait]
    impl BlockExchange for DelayedExchange {
        fn name(&self) -> &'static str {
            "source"
        }

        async fn fetch(&self, want: Want) -> Result<Option<Verified>> {
            self.requests.fetch_add(1, Ordering::Relaxed);
            let seconds = self.seconds.load(Ordering::Relaxed);
            sleep(Duration::from_secs(seconds.into())).await;
            Ok(seconds.is_multiple_of(2).then(|| Verified::unchanged(want.cid, bytes::Bytes::new())))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_faster_side_gets_the_next_blocks_until_it_is_slow_or_lacks_one() {
        let [http, bitswap] = [(); 2].map(|()| Arc::new(DelayedExchange::default()));
        let race = Race::new(vec![http.clone()], bitswap.clone(), None);
        let cid = Cid::new_v1(0x55, Code::Sha2_256.digest(b""));
        // The seconds of HTTP and bitswap; whether the block comes, when, and the requests of each so far.
        let steps = [
            ([30, 0], (true, 0, [1, 1])),
            ([30, 0], (true, 0, [1, 2])),
            ([0, 30], (true, 2, [2, 3])),
            ([1, 4], (true, 5, [3, 4])),
            ([1, 1], (false, 2, [4, 5])),
        ];
        for (seconds, expected) in steps {
            http.seconds.store(seconds[0], Ordering::Relaxed);
            bitswap.seconds.store(seconds[1], Ordering::Relaxed);
            let started = Instant::now();
            let is_found = race.fetch(Want { cid, root: cid }).await.is_ok();
            let requests = [&http, &bitswap].map(|source| source.requests.load(Ordering::Relaxed));
            assert_eq!((is_found, started.elapsed().as_secs(), requests), expected);
        }
    }
}
