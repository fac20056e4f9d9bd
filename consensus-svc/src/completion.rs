//! Acts on pins whose content has arrived, on the leader. It records the size of a pin, and that the cluster has had its
//! content, so that a pin without copies can later be reported as lost. It also removes pins that were only waiting for
//! their successors.
//!
//! The leader reads the whole pinset in rounds, so a new leader needs nothing from the old one.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::Result;
use pinfold_common::pin::known_size;
use pinfold_common::shutdown::Shutdown;

use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};
use tokio::time::{Instant, sleep};

use crate::changes;
use crate::cluster::{Cluster, unreadable};
use crate::coordinator::Draft;
use crate::copies::{self, is_holder};
use crate::holdings;
use crate::pinset::owners::Requests;
use crate::pinset::{PeerTable, versions};
use crate::repin::plan::Holders;

/// Number of pins read at once.
const PAGE: usize = 500;
/// Minimum pause between two rounds.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// The pause between two rounds is at least this many times as long as reading the pinset took.
const ROUND_PAUSE_FACTOR: u32 = 50;
/// After each page, pause for this many times its duration, so that client requests are not delayed.
const PAGE_PAUSE_FACTOR: u32 = 3;
const MAX_PAGE_PAUSE: Duration = Duration::from_secs(1);

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<Cluster>, shutdown: Shutdown) {
    let work = async {
        // The log index of the last round that left nothing to do.
        let mut settled_index = None;
        let mut pause = MIN_PAUSE;
        loop {
            sleep(pause).await;
            let facts = cluster.state.facts();
            let index = cluster.state.applied_index();
            let is_supported = versions::check_members(&facts.settings, &facts.peers, versions::CONTENT).is_ok();
            let Some(term) = cluster.leading_term() else { continue };
            if !is_supported || settled_index == Some(index) {
                continue;
            }

            let mut round = Round {
                cluster: &cluster,
                term,
                peers: &facts.peers,
                holders: Holders::new(&facts.peers, &Default::default()),
                silent: HashSet::new(),
                has_work: false,
                reading: Duration::ZERO,
            };
            match round.run().await {
                Ok(()) if round.has_work => settled_index = None,
                Ok(()) => settled_index = Some(index),
                Err(error) => tracing::debug!(%error, "cannot check which pins are complete; retrying"),
            }
            pause = MIN_PAUSE.max(round.reading * ROUND_PAUSE_FACTOR);
        }
    };
    shutdown.race(work).await;
}

/// What the holders of a pin have said about its size.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CopySize {
    /// No holder has reported a complete copy.
    Unknown,
    /// A holder has a complete copy, and is still measuring it.
    Pending,
    Measured(u64),
}

struct Round<'a> {
    cluster: &'a Cluster,
    term: u64,
    peers: &'a PeerTable,
    holders: Holders,
    /// Peers whose connectors did not answer. They are not asked again in this round.
    silent: HashSet<Vec<u8>>,
    /// Whether a pin was waiting for content.
    has_work: bool,
    /// Time spent reading the pinset.
    reading: Duration,
}

impl Round<'_> {
    async fn run(&mut self) -> Result<()> {
        let mut next = Some(Vec::new());
        while let Some(after) = next
            && self.cluster.leading_term() == Some(self.term)
        {
            let started = Instant::now();
            let chunk = self.cluster.state.list(&after, PAGE, &[]).await.map_err(unreadable)?;
            let pins = changes::decode(&chunk).map_err(unreadable)?;
            self.reading += started.elapsed();

            let unmarked = pins.iter().filter(|pin| needs_mark(pin)).collect();
            self.mark_stored(unmarked).await?;
            let predecessors = pins.into_iter().filter(|pin| successors(pin).next().is_some()).collect();
            self.end_predecessors(predecessors).await?;

            next = chunk.next;
            sleep((started.elapsed() * PAGE_PAUSE_FACTOR).min(MAX_PAGE_PAUSE)).await;
        }
        Ok(())
    }

    /// Records which of these pins have a complete copy, and their sizes.
    async fn mark_stored(&mut self, pins: Vec<&types::Pin>) -> Result<()> {
        self.has_work |= !pins.is_empty();
        let sizes = self.ask_for_sizes(&pins).await;
        let marks: Vec<storage::Stored> =
            pins.into_iter().zip(sizes).filter_map(|(pin, size)| mark(pin, size)).collect();
        if !marks.is_empty() {
            self.cluster.propose(self.term, Kind::MarkStored(storage::MarkStored { pins: marks })).await?;
        }
        Ok(())
    }

    /// Asks one holder after the other for the size of its copy. Returns one result per pin, in order.
    async fn ask_for_sizes(&mut self, pins: &[&types::Pin]) -> Vec<CopySize> {
        let mut found = vec![CopySize::Unknown; pins.len()];
        for peer in self.peers.storing().map(|row| &row.peer_id) {
            let open: Vec<usize> =
                (0..pins.len()).filter(|at| found[*at] == CopySize::Unknown && is_holder(pins[*at], peer)).collect();
            if open.is_empty() || !self.may_ask(peer) {
                continue;
            }
            let about: Vec<&types::Pin> = open.iter().map(|at| pins[*at]).collect();
            let Ok(sizes) = holdings::measure(self.cluster, self.peers, peer, &about).await else {
                self.silent.insert(peer.clone());
                continue;
            };
            // While one holder is measuring its copy, the others are not asked.
            for (at, size) in open.into_iter().zip(sizes) {
                found[at] = match size.bytes {
                    Some(bytes) => CopySize::Measured(bytes),
                    None if size.pending => CopySize::Pending,
                    None => CopySize::Unknown,
                };
            }
        }
        found
    }

    fn may_ask(&self, peer: &Vec<u8>) -> bool {
        !self.silent.contains(peer) && self.holders.state_of(peer).has_copies()
    }

    /// Removes the owners whose successors are complete.
    async fn end_predecessors(&mut self, pins: Vec<types::Pin>) -> Result<()> {
        if pins.is_empty() {
            return Ok(());
        }
        self.has_work = true;
        for pin in &pins {
            successors(pin).for_each(|successor| self.cluster.successions.note(&pin.cid, successor));
        }
        let cids: Vec<Vec<u8>> = pins.iter().flat_map(successors).cloned().collect();
        let found = self.cluster.state.get_many(&cids).await.map_err(unreadable)?;
        let found: BTreeMap<Vec<u8>, types::Pin> = found.into_iter().collect();

        let mut complete = HashSet::new();
        for group in found.values().collect::<Vec<_>>().chunks(PAGE) {
            let confirmed = copies::with_minimum(self.cluster, self.peers, group.to_vec(), &mut self.silent).await;
            complete.extend(confirmed.into_iter().map(|pin| pin.cid.as_slice()));
        }

        for pin in pins {
            let mut requests = Requests::of(&pin);
            requests.end_succeeded(|cid| complete.contains(cid));
            requests.forget_successors(|cid| !found.contains_key(cid));
            if requests != Requests::of(&pin) {
                self.cluster.propose(self.term, command(pin, &requests, self.peers)).await?;
            }
        }
        Ok(())
    }
}

/// Pins without blocks have a known size, and cannot be lost.
fn needs_mark(pin: &types::Pin) -> bool {
    if pin.measured { !pin.stored } else { known_size(pin).is_none() }
}

/// Returns what to record about a pin, or `None` if there is nothing new.
fn mark(pin: &types::Pin, size: CopySize) -> Option<storage::Stored> {
    let bytes = match size {
        CopySize::Unknown => return None,
        CopySize::Pending if pin.stored => return None,
        CopySize::Pending => None,
        CopySize::Measured(bytes) => Some(bytes),
    };
    Some(storage::Stored {
        cid: pin.cid.clone(),
        expected_revision: pin.revision,
        size_bytes: bytes.unwrap_or(0),
        measured: bytes.is_some(),
        unfinished: false,
    })
}

fn successors(pin: &types::Pin) -> impl Iterator<Item = &Vec<u8>> {
    pin.owner_options.iter().map(|entry| &entry.successor).filter(|cid| !cid.is_empty())
}

/// Returns the command that leaves only these requests of a pin. It has no effect if the pin has changed.
fn command(pin: types::Pin, requests: &Requests, peers: &PeerTable) -> Kind {
    let expected_revision = pin.revision;
    if requests.is_empty() {
        let unpin = storage::Unpin { cid: pin.cid, expected_revision, ..storage::Unpin::default() };
        return Kind::UnpinMany(storage::UnpinMany { unpins: vec![unpin] });
    }
    let pin = Some(Draft::with_requests(Arc::new(pin), requests, peers).pin);
    Kind::PutMany(storage::PutMany { puts: vec![storage::Put { pin, expected_revision, ..storage::Put::default() }] })
}
