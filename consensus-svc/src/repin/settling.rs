//! Completes the moves of pins, on the leader. When the new holders of a pin have the content, the former holders are
//! allowed to delete their copies. The connectors report which content they have, and [`super::plan::settle`] decides.
//! It does not matter whether re-pinning, rebalancing or a client's request has moved the pin.
//!
//! A move also ends if the content of the pin has never arrived. Otherwise, it would wait forever for new copies.
//!
//! An absent peer stays listed as a former holder while its copy spreads the pin better than the new ones.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use pinfold_common::backoff::Backoff;
use pinfold_common::idle::doze;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::known_size;
use pinfold_proto::connector::holdings_reply::Answer;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};
use prost::Message;

use super::Repin;
use super::plan::Holders;
use super::plan::settle::{self, HolderChange};
use super::plan::sites::Sites;
use super::status::Incoming;
use super::walk::{PinWalk, Relation};
use crate::cluster::holdings::{self, Proof};
use crate::pinset::PeerTable;
use crate::store;

/// Pause between two rounds. It starts at the lower value, and doubles up to the upper one while no new copies arrive.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
/// Pause while no pins are being moved.
const IDLE_PAUSE: Duration = Duration::from_secs(1);
/// Interval between searches for pins whose content no peer has.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// While the pins of absent peers only wait for their return, they are read again after this many times as long as
/// reading them took.
const WAITING_PAUSE_FACTOR: u32 = 100;

/// A time in which the rounds leave out the pins of absent peers, of which there may be millions.
struct Lull {
    until: Instant,
    /// The lull ends early if one of these changes.
    term: u64,
    holders: Holders,
    moved: u64,
}

/// While this peer leads, allows former holders to delete copies that are no longer needed.
pub(super) async fn run(repin: &Repin) {
    let mut backoff = PAUSES;
    let mut pause = backoff.pause();
    let mut last_search: Option<Instant> = None;
    let mut lull: Option<Lull> = None;
    loop {
        doze(pause).await;
        let Some(term) = repin.cluster.leading_term() else {
            backoff.reset();
            pause = backoff.pause();
            continue;
        };
        let facts = repin.cluster.state.facts();
        repin.status.lock().begin_round();
        let began = Instant::now();
        let holders = repin.holders(&facts.peers);
        let moved = repin.status.lock().moved;
        lull = lull
            .filter(|lull| began < lull.until && lull.term == term && lull.holders == holders && lull.moved == moved);
        let mut round = Round {
            repin,
            term,
            holders,
            sites: None,
            skips_absent_peers: lull.is_some(),
            has_work_for_absent_peers: false,
            waiting: 0,
            peers: &facts.peers,
            silent: HashSet::new(),
            is_search_due: last_search.is_none_or(|at| at.elapsed() >= SEARCH_INTERVAL),
            has_searched: false,
            unconfirmed: BTreeMap::new(),
            leaving: 0,
            changed: 0,
        };
        match round.run().await {
            Ok(()) => repin.status.lock().end_round(round.unconfirmed, round.leaving),
            Err(error) => tracing::warn!(%error, "cannot read the pins that are being moved"),
        }
        if round.waiting > 0 && !round.has_work_for_absent_peers && lull.is_none() {
            let until = Instant::now() + began.elapsed() * WAITING_PAUSE_FACTOR;
            lull = Some(Lull { until, term, holders: round.holders, moved });
        }
        if round.has_searched {
            last_search = Some(Instant::now());
        }
        if round.changed > 0 || round.leaving == 0 {
            backoff.reset();
        }
        pause = if round.changed == 0 && round.leaving == 0 { IDLE_PAUSE } else { backoff.pause() };
    }
}

/// One round over all pins that have former holders.
struct Round<'a> {
    repin: &'a Repin,
    term: u64,
    holders: Holders,
    /// Read when the first pin needs them.
    sites: Option<Arc<Sites>>,
    peers: &'a PeerTable,
    skips_absent_peers: bool,
    /// Whether a pin with an absent former holder does more than wait for its return.
    has_work_for_absent_peers: bool,
    /// Number of pins that only wait for the return of their former holders.
    waiting: u64,
    /// Peers whose connectors did not answer. They are not asked again in this round.
    silent: HashSet<PeerBytes>,
    /// Whether this round must look for pins whose content no peer has.
    is_search_due: bool,
    /// Whether this round has already looked for pins whose content no peer has.
    has_searched: bool,
    /// For each new holder, the pins whose content it has not confirmed yet.
    unconfirmed: BTreeMap<PeerBytes, Incoming>,
    /// Number of pins whose former holders must keep their copies for now.
    leaving: u64,
    /// Number of pins that this round has changed.
    changed: usize,
}

impl Round<'_> {
    async fn run(&mut self) -> store::Result<()> {
        let state = &self.repin.cluster.state;
        let is_skipped = |peer: &PeerBytes| self.skips_absent_peers && settle::is_absent(peer, &self.holders);
        let named = state.holders().await?.into_iter().filter(|peer| !is_skipped(peer));
        let mut walk = PinWalk::new(named, Relation::Leaving);
        while let Some(pins) = walk.next(state).await? {
            if !pins.is_empty() {
                // Process a whole page at once. This needs only one request to each holder, and at most one command of
                // each kind.
                self.settle(pins).await;
            }
            if self.repin.cluster.leading_term() != Some(self.term) {
                break;
            }
        }
        Ok(())
    }

    /// Handles one page of pins.
    async fn settle(&mut self, pins: Vec<types::Pin>) {
        let sites = match &self.sites {
            Some(sites) => sites.clone(),
            None => self.sites.insert(self.repin.sites_for_settling().await).clone(),
        };
        let (waiting, moving): (Vec<&types::Pin>, Vec<&types::Pin>) =
            pins.iter().partition(|pin| settle::awaits_return(pin, &self.holders, &sites));
        let mut answers = self.ask_holders(&moving, &sites, Proof::HashedSince(0)).await;
        answers.extend(self.ask_holders(&waiting, &sites, Proof::Pinned).await);
        let mut settles = Vec::new();
        let mut moves = Vec::new();
        let mut without_copy = Vec::new();
        for pin in &pins {
            let answer = |peer: &PeerBytes| answers.get(&(pin.cid(), peer)).copied().unwrap_or(Answer::Unknown);
            let is_complete = pin
                .allocations()
                .iter()
                .all(|peer| answer(peer) == Answer::Held || !self.holders.state_of(peer).counts());
            if is_complete && settle::awaits_return(pin, &self.holders, &sites) {
                self.waiting += 1;
                continue;
            }
            self.has_work_for_absent_peers |= pin.leaving().iter().any(|peer| settle::is_absent(peer, &self.holders));
            match settle::next_change(pin, &self.holders, &sites, answer) {
                Some(HolderChange::Release(settle)) => settles.push(settle),
                Some(HolderChange::TakeBack(change)) => moves.push(change),
                None => {
                    self.leaving += 1;
                    for peer in pin.allocations().iter().filter(|peer| answer(peer) != Answer::Held) {
                        let bytes = known_size(pin).unwrap_or_else(|| self.repin.mean_item_bytes());
                        self.unconfirmed.entry(peer.clone()).or_default().add(1, bytes);
                    }
                    if !pin.allocations().iter().any(|peer| matches!(answer(peer), Answer::Held | Answer::Verifying)) {
                        without_copy.push(pin);
                    }
                }
            }
        }
        drop(answers);
        let dropped = settles.len();
        let taken_back = moves.len();
        if dropped > 0 {
            let settled = self.settle_pins(settles).await;
            self.repin.status.lock().settled += settled as u64;
            metrics::counter!("pinfold_consensus_repin_settled_total").increment(settled as u64);
        }
        if taken_back > 0 {
            let moved = self.commit(moves, |moves| Kind::Reallocate(storage::Reallocate { moves })).await;
            metrics::counter!("pinfold_consensus_repin_taken_back_total").increment(moved as u64);
        }
        if self.is_search_due && !without_copy.is_empty() {
            self.has_searched = true;
            self.settle_missing(without_copy).await;
        }
    }

    /// Ends the moves of pins whose content no peer has.
    async fn settle_missing(&mut self, pins: Vec<&types::Pin>) {
        let missing = holdings::missing_everywhere(&self.repin.cluster, self.peers, pins).await;
        let Some(first) = missing.first() else { return };
        let cid = cid_from_bytes(&first.cid).map(|cid| cid.to_string()).unwrap_or_default();
        let settles = missing.iter().map(|pin| settle::release_all(pin)).collect();
        let settled = self.settle_pins(settles).await;
        tracing::warn!(pins = settled, first = cid, "some pins were moved, but no peer has their content");
        self.repin.status.lock().missing += settled as u64;
        metrics::counter!("pinfold_consensus_repin_missing_total").increment(settled as u64);
    }

    /// Allows the former holders of these pins to delete their copies. Returns the number of changed pins.
    async fn settle_pins(&mut self, settles: Vec<storage::Settle>) -> usize {
        self.commit(settles, |settles| Kind::SettleMany(storage::SettleMany { settles })).await
    }

    /// Commits changes of pins, and returns how many succeeded. The next round retries the others.
    async fn commit<T: Message>(&mut self, changes: Vec<T>, command: impl Fn(Vec<T>) -> Kind) -> usize {
        match self.repin.change_pins(self.term, changes, command).await {
            Ok(count) => {
                self.changed += count;
                count
            }
            Err(error) => {
                tracing::debug!(%error, "cannot complete the moves of some pins");
                0
            }
        }
    }

    /// Asks all holders at the same time which of these pins they have. Returns the answers by CID and peer.
    async fn ask_holders<'a>(
        &mut self,
        pins: &[&'a types::Pin],
        sites: &Sites,
        proof: Proof,
    ) -> HashMap<(&'a CidBytes, &'a PeerBytes), Answer> {
        let mut wanted: BTreeMap<&'a PeerBytes, Vec<&'a types::Pin>> = BTreeMap::new();
        for pin in pins.iter().copied() {
            let asked = settle::to_ask(pin, &self.holders, sites).filter(|peer| !self.silent.contains(*peer));
            for peer in asked {
                let name = pin.allocations().iter().chain(pin.leaving()).find(|known| *known == peer);
                if let Some(name) = name {
                    wanted.entry(name).or_default().push(pin);
                }
            }
        }
        let this = &*self;
        let asked = wanted.into_iter().map(|(peer, about)| async move {
            (peer, holdings::ask(&this.repin.cluster, this.peers, peer, &about, proof).await, about)
        });
        let answers = join_all(asked).await;
        let mut known = HashMap::new();
        let mut silent = Vec::new();
        for (peer, answer, about) in answers {
            match answer {
                Ok(answers) => {
                    known.extend(about.iter().zip(answers).map(|(pin, answer)| ((pin.cid(), peer), answer)));
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot ask a connector which pins it holds");
                    silent.push(peer.clone());
                }
            }
        }
        self.silent.extend(silent);
        known
    }
}
