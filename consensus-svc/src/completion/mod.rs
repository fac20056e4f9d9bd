//! Acts on pins whose content has arrived, on the leader. It records the size of a pin, and that the cluster has had its
//! content, so that a pin without copies can later be reported as lost. It also removes requests that were only waiting for
//! their successors, and adds the users of pin objects to the pins of earlier releases.
//!
//! The leader keeps an index of these unfinished pins. A new leader builds it from the pinset, and needs nothing from the
//! old one.

pub mod expiry;
mod index;
mod schedule;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::Result;
use pinfold_common::idle::doze;
use pinfold_common::model::pin::known_size;
use pinfold_common::model::request::{Owner, Succession};
use pinfold_common::model::requests::Requests;
use pinfold_common::model::requests::has_both_modes;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};

use self::schedule::Schedule;
use crate::cluster::holdings::Extent;
use crate::cluster::successions::successors;
use crate::cluster::{Cluster, unreadable};
use crate::coordinator::Draft;
use crate::coordinator::object_users;
use crate::coordinator::proposal::{self, Proposal};
use crate::copies::{Awaited, CopySize, Inquiry};
use crate::pinset::PeerTable;
use crate::pinset::names::is_being_edited;
use crate::pinset::owners::{self, Successor};
use crate::store::Facts;

/// Number of pins read at once.
const PAGE: usize = 500;
/// Pause between two rounds.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<Cluster>, shutdown: Shutdown) {
    let work = async {
        let mut schedule: Option<Schedule> = None;
        loop {
            doze(PAUSE).await;
            let term = cluster.leading_term();
            schedule.take_if(|schedule| Some(schedule.term) != term);
            let Some(term) = term else { continue };
            let schedule = schedule.get_or_insert_with(|| Schedule::new(&cluster, term));

            let facts = cluster.state.facts();
            let mut round = Round {
                cluster: &cluster,
                term,
                facts: &facts,
                peers: &facts.peers,
                inquiry: Inquiry::new(&cluster, &facts.peers),
            };
            if let Err(error) = schedule.run(&mut round).await {
                tracing::debug!(%error, "cannot check which pins are complete; retrying");
            }
        }
    };
    shutdown.race(work).await;
}

struct Round<'a> {
    cluster: &'a Cluster,
    term: u64,
    facts: &'a Facts,
    peers: &'a PeerTable,
    inquiry: Inquiry<'a>,
}

impl Round<'_> {
    /// Does what can be done now for a page of unfinished pins.
    async fn finish(&mut self, pins: Vec<types::Pin>) -> Result<()> {
        let is_due = |pin: &&types::Pin| needs_mark(pin) && !is_being_edited(pin, &self.facts.names, Timestamp::now());
        self.mark_stored(pins.iter().filter(is_due).collect()).await?;
        self.mark_roots(&pins).await?;
        self.attribute_objects(&pins).await?;
        self.end_predecessors(pins.into_iter().filter(|pin| successors(pin).next().is_some()).collect()).await
    }

    /// Records which of these pins have a complete copy, and their sizes.
    async fn mark_stored(&mut self, pins: Vec<&types::Pin>) -> Result<()> {
        let sizes = self.inquiry.sizes(&pins, Extent::Whole).await;
        self.propose_marks(pins.into_iter().zip(sizes).filter_map(|(pin, size)| mark(pin, size)).collect()).await
    }

    /// Records the sizes of the root blocks that direct requests are charged with.
    async fn mark_roots(&mut self, pins: &[types::Pin]) -> Result<()> {
        let pins: Vec<&types::Pin> = pins.iter().filter(|pin| needs_root_size(pin)).collect();
        let sizes = self.inquiry.sizes(&pins, Extent::Root).await;
        self.propose_marks(pins.into_iter().zip(sizes).filter_map(|(pin, size)| root_mark(pin, size)).collect()).await
    }

    async fn propose_marks(&self, marks: Vec<storage::Stored>) -> Result<()> {
        if !marks.is_empty() {
            self.cluster.propose(self.term, Kind::MarkStored(storage::MarkStored { pins: marks })).await?;
        }
        Ok(())
    }

    async fn propose(&self, proposals: Vec<Proposal>) -> Result<()> {
        for command in proposal::commands(proposals.into_iter()) {
            self.cluster.propose(self.term, command).await?;
        }
        Ok(())
    }

    async fn attribute_objects(&self, pins: &[types::Pin]) -> Result<()> {
        let mut proposals = Vec::new();
        for pin in pins {
            if let Some(changed) = object_users::attributed(self.cluster, pin).await.map_err(unreadable)? {
                proposals.push(Proposal::Put(Box::new(Draft::new(changed, Some(Arc::new(pin.clone())), self.peers))));
            }
        }
        self.propose(proposals).await
    }

    /// Removes the requests whose successors are complete.
    async fn end_predecessors(&mut self, pins: Vec<types::Pin>) -> Result<()> {
        if pins.is_empty() {
            return Ok(());
        }
        pins.iter().for_each(|pin| self.cluster.successions.note_all(pin));
        let states = self.successor_states(&pins).await?;

        let mut proposals = Vec::new();
        for pin in pins {
            let before = Requests::of(&pin);
            let mut requests = before.clone();
            owners::follow_successors(&mut requests, |owner, succession| states[&Waiter::of(owner, succession)]);
            if requests != before {
                proposals.push(proposal::leave(Arc::new(pin), &requests, storage::Unpin::default(), self.facts));
            }
        }
        self.propose(proposals).await
    }

    async fn successor_states(&mut self, pins: &[types::Pin]) -> Result<HashMap<Waiter, Successor>> {
        let cids: Vec<CidBytes> = pins.iter().flat_map(successors).cloned().collect();
        let found = self.cluster.state.get_many(&cids).await.map_err(unreadable)?;
        let requests = pins.iter().flat_map(|pin| Requests::without_labels(pin).0);
        let waiters = requests.filter_map(|request| Some(Waiter::of(&request.owner, request.succession()?)));
        let mut states: HashMap<Waiter, Successor> = waiters.map(|waiter| (waiter, Successor::Removed)).collect();

        let waiting =
            states.keys().filter_map(|waiter| Some((waiter.clone(), waiter.awaits(found.get(&waiter.cid)?)?)));
        let (waiters, awaited): (Vec<Waiter>, Vec<Awaited>) = waiting.unzip();
        for (waiters, awaited) in waiters.chunks(PAGE).zip(awaited.chunks(PAGE)) {
            let complete = self.inquiry.have_minimum(awaited).await;
            for (waiter, is_complete) in waiters.iter().zip(complete) {
                states.insert(waiter.clone(), if is_complete { Successor::Complete } else { Successor::Unfinished });
            }
        }
        Ok(states)
    }
}

/// A user who waits for the pin with this CID.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Waiter {
    cid: CidBytes,
    user: String,
    needs_own_request: bool,
}

impl Waiter {
    fn of(owner: &Owner, succession: &Succession) -> Waiter {
        let user = owner.payer().to_owned();
        Waiter { cid: succession.successor.clone(), user, needs_own_request: succession.needs_own_request }
    }

    /// `None` if only others keep the pin.
    fn awaits<'a>(&self, pin: &'a types::Pin) -> Option<Awaited<'a>> {
        let is_removed = self.needs_own_request && Requests::without_labels(pin).shown_to(&self.user).is_none();
        (!is_removed).then(|| Awaited::by(&self.user, pin))
    }
}

fn is_unfinished(pin: &types::Pin) -> bool {
    needs_mark(pin) || needs_root_size(pin) || owners::has_unattributed_objects(pin) || successors(pin).next().is_some()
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
        ..storage::Stored::default()
    })
}

fn needs_root_size(pin: &types::Pin) -> bool {
    has_both_modes(pin) && pin.root_bytes.is_none()
}

fn root_mark(pin: &types::Pin, size: CopySize) -> Option<storage::Stored> {
    let CopySize::Measured(bytes) = size else { return None };
    let cid = pin.cid.clone();
    Some(storage::Stored {
        cid,
        expected_revision: pin.revision,
        root_bytes: Some(bytes),
        ..storage::Stored::default()
    })
}
