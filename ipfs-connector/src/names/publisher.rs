//! Signs the IPNS records of the names, and sends them after each change and before they expire. Also sends
//! the records that names keep ready: those of a mirror's source, and the last ones of links that have ended.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use ipfs_network::ipns::Record;
use ipfs_network::names::Records;
use pinfold_common::idle::doze;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::model::names::{NamesView, current, key, text};
use pinfold_common::model::peerset::PeersHandle;
use pinfold_common::program::workers::Worker;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::Outranked;
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::types::{Name, SignedRecord};
use tokio::time::Instant;
use tonic::transport::Channel;

use super::{PARALLEL_NAMES, TICK, report};

/// The lifetime of a record and the interval of its renewal are those of Kubo.
const LIFETIME_SECONDS: i64 = 48 * 3600;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(4 * 3600);
/// The record of a shared list lets mirrors keep the link alive for this long after the cluster is gone.
const LIST_LIFETIME_SECONDS: i64 = 365 * 24 * 3600;
/// Limits of the pause after a failure, which doubles each time.
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LAST_RETRY: Duration = Duration::from_secs(600);
/// Minimum time between two records of a name that is being edited.
const EDIT_INTERVAL: Duration = Duration::from_secs(10);

pub struct Publisher {
    pub names: NamesView,
    pub records: Records,
    pub peers: PeersHandle,
    pub consensus: Channel,
    pub worker: Worker,
}

/// A record to send.
enum Job<'a> {
    Sign(&'a Name),
    Repeat(&'a Name, &'a SignedRecord),
}

/// Identifies a record: the label of the name that has it, its key, its sequence number, and its expiry if that is fixed.
type RecordId = (String, Vec<u8>, u64, i64);

impl Job<'_> {
    fn id(&self) -> RecordId {
        match self {
            Job::Sign(name) => (name.name.clone(), name.id.clone(), name.sequence, 0),
            Job::Repeat(name, kept) => (name.name.clone(), kept.id.clone(), kept.sequence, kept.expiry_seconds),
        }
    }
}

fn jobs(names: &[Name]) -> impl Iterator<Item = Job<'_>> {
    let now = Timestamp::now().seconds;
    names.iter().flat_map(move |name| {
        let own = (!name.key.is_empty() && !name.versions.is_empty() && !name.private).then_some(Job::Sign(name));
        let kept = name.records.iter().filter(move |kept| kept.expiry_seconds > now);
        own.into_iter().chain(kept.map(move |kept| Job::Repeat(name, kept)))
    })
}

/// The last attempt for a record.
struct Attempt {
    at: Instant,
    next: Instant,
    failures: u32,
}

impl Attempt {
    fn succeeded() -> Attempt {
        Attempt { at: Instant::now(), next: Instant::now() + RENEWAL_INTERVAL, failures: 0 }
    }

    fn failed(previous: Option<&Attempt>) -> Attempt {
        let failures = previous.map_or(0, |attempt| attempt.failures).saturating_add(1);
        let pause = FIRST_RETRY.saturating_mul(2_u32.saturating_pow(failures)).min(LAST_RETRY);
        Attempt { at: Instant::now(), next: Instant::now() + pause, failures }
    }
}

impl Publisher {
    pub async fn run(&self) {
        let mut attempts: HashMap<RecordId, Attempt> = HashMap::new();
        loop {
            doze(TICK).await;
            if self.worker.is_requested() {
                attempts.clear();
            }
            if self.due(&attempts, &HashSet::new()).is_none() {
                continue;
            }
            self.publish_due(&mut attempts).await;
            let names = self.names.borrow().clone().unwrap_or_default();
            let wanted: HashSet<RecordId> = jobs(&names).map(|job| job.id()).collect();
            attempts.retain(|id, last| wanted.contains(id) || last.at.elapsed() < EDIT_INTERVAL);
        }
    }

    /// Publishes records until none is due, as one run of the worker.
    async fn publish_due(&self, attempts: &mut HashMap<RecordId, Attempt>) {
        let run = self.worker.begin().await;
        let mut result = Ok(());
        let mut running = FuturesUnordered::new();
        let mut busy = HashSet::new();
        loop {
            while busy.len() < PARALLEL_NAMES
                && let Some(id) = self.due(attempts, &busy)
            {
                busy.insert(id.1.clone());
                running.push(self.attempt(id));
            }
            let Some((id, published)) = running.next().await else { break };
            busy.remove(&id.1);

            let attempt = if published.is_ok() { Attempt::succeeded() } else { Attempt::failed(attempts.get(&id)) };
            attempts.insert(id, attempt);
            run.count(u64::from(published.is_ok()));
            result = result.and(published);
        }
        run.finish(&result);
    }

    /// Returns a record that has to be sent, and whose key is not `busy`. A peer without a leader may have outdated names,
    /// and sends none.
    fn due(&self, attempts: &HashMap<RecordId, Attempt>, busy: &HashSet<Vec<u8>>) -> Option<RecordId> {
        let names = self.names.borrow().clone()?;
        if !self.peers.current().ready || !self.records.has_sources() {
            return None;
        }
        let is_due =
            |id: &RecordId| !busy.contains(&id.1) && attempts.get(id).is_none_or(|last| last.next <= Instant::now());
        let must_wait = |job: &Job| {
            let Job::Sign(name) = job else { return false };
            let is_recent = |(id, last): (&RecordId, &Attempt)| id.0 == name.name && last.at.elapsed() < EDIT_INTERVAL;
            name.versions.first().is_some_and(|current| current.burst.is_some()) && attempts.iter().any(is_recent)
        };
        jobs(&names).find(|job| is_due(&job.id()) && !must_wait(job)).map(|job| job.id())
    }

    async fn attempt(&self, id: RecordId) -> (RecordId, Result<()>) {
        let names = self.names.borrow().clone().unwrap_or_default();
        let job = jobs(&names).find(|job| job.id() == id);
        let published = match job {
            Some(Job::Sign(name)) => self.publish(name).await,
            Some(Job::Repeat(_, kept)) => self.repeat(kept).await,
            None => Ok(()),
        };
        let published = published.map_err(|error| error.context(format!("publish the name {}", id.0)));
        (id, published)
    }

    async fn repeat(&self, kept: &SignedRecord) -> Result<()> {
        let id = peer_from_bytes(&kept.id)?;
        let record = Record::verify(&id, kept.record.clone(), Timestamp::now()).map_err(Error::internal)?;
        // Some routers would replace a newer record.
        if self.records.newest(&id).await.ok().flatten().is_some_and(|found| found.rank() > record.rank()) {
            return Ok(());
        }
        self.records.publish(&id, &record).await.map_err(Error::unavailable)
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
        let lifetime_seconds = if name.sharing.is_some() { LIST_LIFETIME_SECONDS } else { LIFETIME_SECONDS };
        let expiry = Timestamp::from_seconds(Timestamp::now().seconds + lifetime_seconds);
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
