//! Signs the IPNS records of the names, and sends them after each change and before they expire.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use ipfs_network::ipns::Record;
use ipfs_network::names::Records;
use pinfold_common::names::{NamesView, current, key, text};
use pinfold_common::peerset::PeersHandle;
use pinfold_common::time::Timestamp;
use pinfold_common::workers::Worker;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::Outranked;
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::types::Name;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use super::{PARALLEL_NAMES, TICK, report};

/// The lifetime of a record and the interval of its renewal are those of Kubo.
const LIFETIME_SECONDS: i64 = 48 * 3600;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(4 * 3600);
/// Limits of the pause after a failure, which doubles each time.
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LAST_RETRY: Duration = Duration::from_secs(600);

pub struct Publisher {
    pub names: NamesView,
    pub records: Records,
    pub peers: PeersHandle,
    pub consensus: Channel,
    pub worker: Worker,
}

/// The last attempt for a key.
struct Attempt {
    sequence: u64,
    next: Instant,
    failures: u32,
}

impl Attempt {
    fn succeeded(sequence: u64) -> Attempt {
        Attempt { sequence, next: Instant::now() + RENEWAL_INTERVAL, failures: 0 }
    }

    fn failed(sequence: u64, previous: Option<&Attempt>) -> Attempt {
        let failures = previous.map_or(0, |attempt| attempt.failures).saturating_add(1);
        let pause = FIRST_RETRY.saturating_mul(2_u32.saturating_pow(failures)).min(LAST_RETRY);
        Attempt { sequence, next: Instant::now() + pause, failures }
    }
}

impl Publisher {
    pub async fn run(&self) {
        let mut attempts: HashMap<Vec<u8>, Attempt> = HashMap::new();
        loop {
            sleep(TICK).await;
            if self.worker.is_requested() {
                attempts.clear();
            }
            if self.due(&attempts, &HashSet::new()).is_none() {
                continue;
            }
            self.publish_due(&mut attempts).await;
            let names = self.names.borrow().clone().unwrap_or_default();
            attempts.retain(|id, _| names.iter().any(|name| name.id == *id));
        }
    }

    /// Publishes records until none is due, as one run of the worker.
    async fn publish_due(&self, attempts: &mut HashMap<Vec<u8>, Attempt>) {
        let run = self.worker.begin().await;
        let mut result = Ok(());
        let mut running = FuturesUnordered::new();
        let mut busy = HashSet::new();
        loop {
            while busy.len() < PARALLEL_NAMES
                && let Some(name) = self.due(attempts, &busy)
            {
                busy.insert(name.id.clone());
                running.push(self.attempt(name));
            }
            let Some((name, published)) = running.next().await else { break };
            busy.remove(&name.id);

            let attempt = if published.is_ok() {
                Attempt::succeeded(name.sequence)
            } else {
                Attempt::failed(name.sequence, attempts.get(&name.id))
            };
            attempts.insert(name.id, attempt);
            run.count(u64::from(published.is_ok()));
            result = result.and(published);
        }
        run.finish(&result);
    }

    /// Returns a name whose record has to be sent. A peer without a leader may have outdated names, and sends none.
    fn due(&self, attempts: &HashMap<Vec<u8>, Attempt>, busy: &HashSet<Vec<u8>>) -> Option<Name> {
        let names = self.names.borrow().clone()?;
        if !self.peers.current().ready || !self.records.has_sources() {
            return None;
        }
        let is_due = |name: &&Name| {
            attempts.get(&name.id).is_none_or(|last| last.sequence != name.sequence || last.next <= Instant::now())
        };
        names
            .iter()
            .filter(|name| !name.key.is_empty() && !name.versions.is_empty() && !busy.contains(&name.id))
            .find(is_due)
            .cloned()
    }

    async fn attempt(&self, name: Name) -> (Name, Result<()>) {
        let published =
            self.publish(&name).await.map_err(|error| error.context(format!("publish the name {}", name.name)));
        (name, published)
    }

    async fn publish(&self, name: &Name) -> Result<()> {
        let key = key::decode(&name.key)?;
        let value = format!("/ipfs/{}", text::cid(current(name)));
        let id = key.public().to_peer_id();

        // After a restore or the import of a key, the network may have a record that would win.
        let wins = |found: &Record| {
            found.sequence > name.sequence || (found.sequence == name.sequence && found.value != value)
        };
        if let Some(found) = self.records.newest(&id).await.ok().flatten().filter(wins) {
            let outranked =
                Outranked { name: name.name.clone(), own_sequence: name.sequence, found_sequence: found.sequence };
            return report(&self.consensus, Change::Outranked(outranked)).await;
        }

        let ttl = Duration::from_secs(name.ttl_seconds.into());
        let expiry = Timestamp::from_seconds(Timestamp::now().seconds + LIFETIME_SECONDS);
        let record = Record::sign(&key, value, name.sequence, ttl, expiry).map_err(Error::internal)?;
        let Err(error) = self.records.publish(&id, &record).await else { return Ok(()) };

        // Servers refuse the record if another peer has just sent one that expires a moment later.
        let newest = self.records.newest(&id).await.ok().flatten();
        if newest.is_some_and(|found| found.rank() >= record.rank()) {
            return Ok(());
        }
        Err(Error::unavailable(error))
    }
}
