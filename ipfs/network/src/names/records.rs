//! Reads and writes IPNS records, at the delegated routers and in the DHT.

use std::fmt::Display;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::BytesMut;
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use futures::stream::{FuturesUnordered, StreamExt as _};
use http::{StatusCode, header};
use parking_lot::Mutex;
use pinfold_base::PeerId;
use pinfold_base::ids::peer_id_base36;
use pinfold_base::time::Timestamp;
use reqwest::Url;
use tokio::time::{Instant, timeout_at};

use crate::Network;
use crate::dht::Dht;
use crate::ipns::{MAX_BYTES, Record};
use crate::routers::Routers;
use crate::routers::router::{Router, failure};

/// It exceeds the time after which the routers give up.
const DEADLINE: Duration = Duration::from_secs(50);
/// Maximum time to wait for a newer record from other sources after the first one has arrived.
const NEWER_DEADLINE: Duration = Duration::from_secs(5);
/// Number of valid records after which a look-up in the DHT ends, as in Kubo.
const ENOUGH_RECORDS: usize = 16;
const RECORD_TYPE: &str = "application/vnd.ipfs.ipns-record";

#[derive(Clone, Default)]
pub struct Records {
    pub routers: Option<Routers>,
    pub network: Option<Network>,
}

fn dht_key(key: &PeerId) -> Vec<u8> {
    [b"/ipns/".as_slice(), &key.to_bytes()].concat()
}

fn url_of(router: &Router, key: &PeerId) -> Url {
    router.url(&format!("ipns/{}", peer_id_base36(key)))
}

fn router_problem(router: &Router, problem: impl Display) -> String {
    format!("{}: {problem}", router.host())
}

impl Records {
    /// Whether there is any place that could have a record.
    pub fn has_sources(&self) -> bool {
        self.routers.is_some() || self.dht().is_some()
    }

    fn dht(&self) -> Option<&Dht> {
        self.network.as_ref().filter(|network| network.has_dht()).map(Network::dht)
    }

    fn routers(&self) -> impl Iterator<Item = &Router> {
        self.routers.iter().flat_map(Routers::all)
    }

    /// Returns the newest valid record. Fails if there is none, and a source has not answered.
    pub async fn newest(&self, key: &PeerId) -> Result<Option<Record>, String> {
        // It is kept even if the look-up in the DHT does not end in time.
        let from_dht: &Mutex<Option<Record>> = &Mutex::default();
        let mut answers: FuturesUnordered<BoxFuture<Result<Option<Record>, String>>> = FuturesUnordered::new();
        for router in self.routers() {
            let asking =
                async move { ask_router(router, key).await.map_err(|problem| router_problem(router, problem)) };
            answers.push(asking.boxed());
        }
        if let Some(dht) = self.dht() {
            answers.push(ask_dht(dht, key, from_dht).boxed());
        }

        let mut records = Vec::new();
        let mut problem = None;
        let mut deadline = Instant::now() + DEADLINE;
        while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
            match answer {
                Ok(Some(record)) => {
                    deadline = deadline.min(Instant::now() + NEWER_DEADLINE);
                    records.push(record);
                }
                Ok(None) => {}
                Err(error) => problem = Some(error),
            }
        }

        if let Some(record) = from_dht.lock().take() {
            records.push(record);
        }
        if !answers.is_empty() {
            problem = Some(format!("no answer within {DEADLINE:?}"));
        }
        match (records.into_iter().max_by_key(Record::rank), problem) {
            (None, Some(problem)) => Err(problem),
            (newest, _) => Ok(newest),
        }
    }

    /// Sends a record to the DHT and to all routers. It has to reach the DHT or, if there is none, one router.
    pub async fn publish(&self, key: &PeerId, record: &Record) -> Result<(), String> {
        let to_routers = join_all(self.routers().map(|router| put_to_router(router, key, record)));
        let to_dht = async {
            let dht = self.dht()?;
            let put = dht.put_value(dht_key(key), record.bytes.clone()).await;
            Some(put.map_err(|error| error.to_string()))
        };
        let (router_results, dht_result) = tokio::join!(to_routers, to_dht);
        if let Some(result) = dht_result {
            return result;
        }
        match router_results.into_iter().reduce(Result::or) {
            Some(result) => result,
            None => Err("there is neither a DHT nor a router".to_owned()),
        }
    }
}

async fn put_to_router(router: &Router, key: &PeerId, record: &Record) -> Result<(), String> {
    let sending = router.send(|client| {
        client.put(url_of(router, key)).header(header::CONTENT_TYPE, RECORD_TYPE).body(record.bytes.clone())
    });
    match sending.await.and_then(|response| response.error_for_status().map_err(failure)) {
        Ok(_) => Ok(()),
        Err(error) => Err(router_problem(router, error)),
    }
}

/// While the look-up runs, `newest` has the best record so far.
async fn ask_dht(dht: &Dht, key: &PeerId, newest: &Mutex<Option<Record>>) -> Result<Option<Record>, String> {
    let mut valid = 0;
    let keep_newest = |bytes| {
        let Ok(record) = Record::verify(key, bytes, Timestamp::now()) else { return ControlFlow::Continue(()) };
        let mut kept = newest.lock();
        if kept.as_ref().is_none_or(|kept| record.rank() >= kept.rank()) {
            *kept = Some(record);
        }
        valid += 1;
        if valid < ENOUGH_RECORDS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    dht.get_value(dht_key(key), keep_newest).await.map_err(|error| error.to_string())?;
    Ok(newest.lock().take())
}

/// Asks a delegated router for a record, and verifies it.
async fn ask_router(router: &Router, key: &PeerId) -> Result<Option<Record>, String> {
    let sending = router.send(|client| client.get(url_of(router, key)).header(header::ACCEPT, RECORD_TYPE));
    let mut response = sending.await.map_err(|error| error.to_string())?;
    let media_type = response.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    match response.status() {
        StatusCode::OK if media_type.is_some_and(|value| value.starts_with(RECORD_TYPE)) => {}
        // According to the specification, any other media type means that there is no record.
        StatusCode::OK | StatusCode::NOT_FOUND => return Ok(None),
        // Some routers do not support IPNS records.
        StatusCode::BAD_REQUEST | StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED => return Ok(None),
        status => return Err(format!("answered {status}")),
    }

    let mut bytes = BytesMut::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| failure(error).to_string())? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > MAX_BYTES {
            break;
        }
    }
    Record::verify(key, bytes.to_vec(), Timestamp::now()).map(Some)
}
