//! The state of one upload: chooses the destinations when the first block arrives, sends the blocks, reports events to
//! the client, and pins the roots at the end.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use pinfold_common::model::names::{holding_name, payer};
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::reservation::{hash_for_edit, hash_of_dags};
use pinfold_proto::connector::{PutBlocks, UploadTerms};

use ipfs_unixfs::{Block, Node, Verified, is_identity};
use pinfold_common::model::pin::{PinOptions, PinRequest};
use pinfold_common::{Cid, Code, Error, PeerId, Result};

use pinfold_proto::connector::put_blocks::Ending;

use pinfold_proto::types;
use tokio::sync::mpsc;
use tracing::Instrument as _;

use super::change::{Change, OwnRequests};
use super::measure::Size;
use super::memory::Budget;
use super::pinning::Pinning;
use super::placement::Earlier;
use super::placement::{Placement, place};
use super::record;
use super::repeats::Repeats;
use super::reservation::{Reservation, Terms};
use super::secrecy;
use super::sink::{Sink, Stored};
use super::{AddContext, AddParams, CarStats, Done, Event, Format};

/// Timeout for a client that accepts no events.
const OUTPUT_DEADLINE: Duration = Duration::from_secs(300);
/// An upload that takes longer asks at its end again whether the cluster has had private content.
const SHORT_UPLOAD: Duration = Duration::from_millis(500);
/// Maximum time for which an upload without a pin waits for that answer.
const LEADER_PATIENCE: Duration = Duration::from_secs(5);

/// Maximum number of top-level entries whose names go into their pins, and maximum length of such a name.
const MAX_NAMES: usize = 1000;
const MAX_NAME_BYTES: usize = 255;

/// Whether an upload contains every block below its roots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dag {
    Complete,
    Unknown,
    /// The upload fails if its destinations find a block missing. Kubo cannot tell.
    ToBeChecked,
}

/// What is known about an upload when it has destinations.
pub struct Opened {
    pub holders: Vec<PeerId>,
    /// Whether all destinations keep unfinished uploads, and whether they have this one.
    pub can_continue: bool,
    pub is_continued: bool,
}

/// What the destinations have said about an offer.
#[derive(Default)]
pub(super) struct Answers {
    /// The size of the blocks that all of them have.
    pub skipped_bytes: u64,
    pub failed: Vec<(PeerId, Error)>,
    pub slow: Vec<PeerId>,
}

pub(super) struct Upload {
    context: AddContext,
    params: AddParams,
    output: mpsc::Sender<Event>,
    /// The latest event, which has not been sent. Clients assume that the last event names the root, even if an error
    /// follows. The last event must therefore not be sent before the root is pinned.
    pending_event: Option<Event>,
    /// The destinations of the blocks, which are chosen when the first block arrives.
    open: Option<(Placement, Sink)>,
    no_pin: bool,
    /// Whether the destinations were told that the upload may be private.
    began_private: bool,
    began_at: Instant,
    /// The key under which the destinations keep the upload. Empty if they do not.
    key: Vec<u8>,

    /// What has been sent, and what the destinations had already.
    size: Size,
    skipped_bytes: u64,
    blocks: u64,
    /// Of the CIDs that have been sent.
    digest: ring::digest::Context,
    repeats: Repeats,
    /// `None` before the first block, and after the end.
    reservation: Option<Reservation>,
    /// The names of the top-level entries.
    names: HashMap<Cid, String>,
    /// It may be a wrapping folder. Only in uploads that can inherit their privacy.
    last_block: Option<Block>,
}

impl Upload {
    pub fn new(context: &AddContext, params: &AddParams, output: mpsc::Sender<Event>) -> Upload {
        Upload {
            context: context.clone(),
            params: params.clone(),
            output,
            pending_event: None,
            open: None,
            no_pin: params.no_pin,
            began_private: false,
            began_at: Instant::now(),
            key: Vec::new(),

            size: Size::default(),
            skipped_bytes: 0,
            blocks: 0,
            digest: ring::digest::Context::new(&ring::digest::SHA256),
            repeats: Repeats::default(),
            reservation: None,
            names: HashMap::new(),
            last_block: None,
        }
    }

    pub fn budget(&self) -> &Budget {
        &self.context.budget
    }

    pub async fn put(&mut self, block: Block) -> Result<()> {
        if is_identity(&block.cid) {
            return Ok(());
        }
        if self.open.is_none() {
            self.open().await?;
        }
        if self.began_private {
            self.last_block = Some(block.clone());
        }
        let before = self.size.bytes;
        self.size.add(&block);
        self.blocks += 1;
        self.digest.update(&block.cid.to_bytes());
        match &mut self.reservation {
            // An upload that can be continued has skipped what its user has.
            Some(reservation) if reservation.has_quota() && self.key.is_empty() => {
                let target = self.context.target.as_ref();
                self.repeats.cover(target, reservation, block.cid, self.size.bytes - before).await?;
            }
            Some(reservation) => reservation.cover(self.size.bytes).await?,
            None => {}
        }
        match &mut self.open {
            Some((_, sink)) => sink.put(block).await,
            None => Ok(()),
        }
    }

    fn terms(&self, placement: &Placement, earlier: Earlier) -> Terms {
        // The pins of a backup belong to their own users, and no quota stops them.
        let owner = self.owner().filter(|_| self.params.saved.is_empty()).map_or("", |owner| &owner.user);
        let names = [&self.params.description, &self.params.pin.name];
        let upload = types::Reservation {
            owner: payer(owner).to_owned(),
            account: self.context.account_of(payer(owner)),
            name: holding_name(owner).unwrap_or_default().to_owned(),
            description: names.into_iter().find(|name| !name.is_empty()).cloned().unwrap_or_default(),
            key: self.key.clone(),
            ..types::Reservation::default()
        };
        let copies = match self.params.pin.replication_factor_max {
            0 if placement.is_everywhere => -1,
            0 => i32::try_from(placement.holders.len()).unwrap_or(i32::MAX),
            asked => asked,
        };
        let is_continued = !earlier.keeping.is_empty();
        let mut keeping = earlier.keeping;
        keeping.retain(|peer| !placement.destinations.contains(peer));
        keeping.extend(&placement.destinations);
        let has_quota = self.context.has_quota(&upload.owner);
        // A CAR file gets no pin if it lacks roots or blocks.
        let holds_own_blocks = self.params.keeps_unpinned && (self.no_pin || self.params.format == Format::Car);
        Terms {
            upload,
            has_quota,
            holds_own_blocks,
            copies,
            expected_bytes: self.params.placing.expected_bytes,
            keeping,
            is_continued,
        }
    }

    /// What the destinations must know with each offer.
    pub fn terms_for_peers(&self) -> Option<UploadTerms> {
        self.reservation.as_ref()?.terms_for_peers()
    }

    /// Returns an error as soon as the upload must stop, so that this need not wait for its client.
    pub fn stopped(&self) -> impl Future<Output = Error> + use<> {
        let stop = self.reservation.as_ref().map(Reservation::stop);
        async move {
            if let Some(mut stop) = stop
                && let Some(error) = stop.wait_for(Option::is_some).await.ok().and_then(|error| error.clone())
            {
                return error;
            }
            std::future::pending().await
        }
    }

    pub fn is_cancelled(&self) -> bool {
        self.reservation.as_ref().is_some_and(Reservation::is_cancelled)
    }

    /// The user or the name that will own the pins.
    fn owner(&self) -> Option<&types::Requester> {
        self.params.holder.as_ref().or(self.context.requester.as_ref())
    }

    pub async fn put_all(&mut self, blocks: &mut Vec<Block>) -> Result<()> {
        for block in blocks.drain(..) {
            self.put(block).await?;
        }
        Ok(())
    }

    /// Chooses the destinations, and connects to them.
    pub async fn open(&mut self) -> Result<Opened> {
        let (context, params) = (&self.context, &self.params);
        let ((placement, earlier), ()) = tokio::try_join!(place(context, params), secrecy::catch_up(context, params))?;
        let payer = payer(self.owner().map_or("", |owner| &owner.user));
        // Blocks without a pin are charged and protected only if they are sent, so none may be skipped.
        let sends_everything = self.no_pin && self.context.has_quota(payer);
        let all_in = |peers: &[PeerId]| placement.destinations.iter().all(|peer| peers.contains(peer));
        let opened = Opened {
            holders: placement.holders.clone(),
            can_continue: all_in(&earlier.able) && !sends_everything,
            is_continued: all_in(&earlier.keeping) && !sends_everything,
        };
        if opened.can_continue {
            self.key.clone_from(&self.params.upload_key);
        }
        let terms = self.terms(&placement, earlier);
        let reservation = Reservation::new(self.context.target.clone(), self.context.unreserved.clone(), terms);
        self.began_private = secrecy::may_be_private(&self.context, &self.params).await?;
        let private = self.began_private.then_some(true);
        let first = PutBlocks {
            upload: self.key.clone(),
            terms: reservation.terms_for_peers(),
            private,
            ..PutBlocks::default()
        };
        let sink = Sink::open(
            &self.context,
            &placement.destinations,
            placement.min_destinations(),
            &first,
            &reservation.stop(),
        );
        self.reservation = Some(reservation);
        self.open = Some((placement, sink));
        Ok(opened)
    }

    /// The destinations that have not failed or been left behind.
    pub fn destinations(&self) -> Vec<PeerId> {
        self.open.as_ref().map(|(_, sink)| sink.peers()).unwrap_or_default()
    }

    pub fn min_destinations(&self) -> usize {
        self.open.as_ref().map_or(1, |(placement, _)| placement.min_destinations())
    }

    pub fn take_answers(&mut self, answers: Answers) -> Result<()> {
        self.skipped_bytes += answers.skipped_bytes;
        match &mut self.open {
            Some((_, sink)) => sink.leave_out(answers.failed, answers.slow),
            None => Ok(()),
        }
    }

    pub fn name_roots(&mut self, mut names: HashMap<Cid, String>) {
        names.retain(|_, name| name.len() <= MAX_NAME_BYTES);
        self.names = names;
    }

    /// Lets the destinations store what has arrived, if the upload can be continued.
    pub async fn interrupt(mut self) {
        if let Some((_, sink)) = self.open.take().filter(|_| !self.key.is_empty()) {
            sink.interrupt().await;
        }
        self.pause().await;
    }

    async fn pause(&mut self) {
        if let Some(reservation) = self.reservation.take() {
            reservation.pause().await;
        }
    }

    /// Makes the peers give up all attempts of this upload.
    pub async fn discard(&mut self) {
        self.end(&[]).await;
    }

    /// The `informed` peers know already that the upload has ended.
    async fn end(&mut self, informed: &[PeerId]) {
        self.open = None;
        if let Some(reservation) = self.reservation.take() {
            reservation.end(informed).await;
        }
    }

    /// What the owner of the upload has asked for of this pin.
    /// `None` unless the client wants to know what the upload changes.
    fn own_requests(&self) -> Option<OwnRequests<'_>> {
        let owner = self.owner().map_or("", |owner| &owner.user);
        self.params.reports_change.then_some(OwnRequests { target: self.context.target.as_ref(), owner })
    }

    fn options(&self) -> PinOptions {
        PinOptions { pin_update: None, ..self.params.pin.clone() }
    }

    /// Reports a complete file, symlink or directory.
    pub async fn added(&mut self, name: String, node: &Node) -> Result<()> {
        let allocations = self.allocations();
        self.emit(Event::Added { name, cid: node.cid, bytes: None, size: node.dag_bytes, allocations }).await
    }

    /// The peers that will hold the content. Empty before the first block.
    pub fn allocations(&self) -> Vec<PeerId> {
        self.open.as_ref().map(|(placement, _)| placement.holders.clone()).unwrap_or_default()
    }

    /// Sends the previous event, and keeps `event` until the next call.
    pub async fn emit(&mut self, event: Event) -> Result<()> {
        if let Event::Added { name, cid, .. } = &event
            && (1..=MAX_NAME_BYTES).contains(&name.len())
            && !name.contains('/')
            && self.names.len() < MAX_NAMES
        {
            self.names.insert(*cid, name.clone());
        }
        let Some(previous) = self.pending_event.replace(event) else { return Ok(()) };
        self.output
            .send_timeout(previous, OUTPUT_DEADLINE)
            .await
            .map_err(|_| Error::unavailable("add: the client disconnected"))
    }

    /// Reads blocks that the cluster has already. Returns at least the first one.
    pub async fn read_blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        self.context.target.read_blocks(cids).await
    }

    /// Stores the content without pinning it. All its blocks lie below `tops`.
    pub async fn keep(self, tops: Vec<Cid>, dag: Dag) -> Result<Done> {
        Upload { no_pin: true, ..self }.finish(tops, dag).await
    }

    /// Stores and pins the content, then sends the last event.
    pub async fn finish(mut self, roots: Vec<Cid>, dag: Dag) -> Result<Done> {
        let last = self.pending_event.take();
        let output = self.output.clone();
        // If the client could cancel this, the peers would hold blocks that nobody has decided about.
        let ending = tokio::spawn(self.store_and_pin(roots, dag).in_current_span());
        let done = ending.await.map_err(|error| Error::internal(format!("add: {error}")))??;
        if let Some(last) = last {
            // The upload has succeeded, even if the client has disconnected.
            let _ = output.send_timeout(last, OUTPUT_DEADLINE).await;
        }
        Ok(done)
    }

    /// Fails if the destinations must not keep the content. `others` are further roots.
    async fn admit(&mut self, root: &Cid, others: &[Cid]) -> Result<()> {
        if let Some(link) = &self.params.link {
            if self.blocks == 1 && self.params.shape.wrap_with_directory {
                return Err(Error::invalid("no file was chosen"));
            }
            super::link::claim(self.context.target.as_ref(), link, root, others).await?;
        }
        Ok(())
    }

    /// A wrapping folder has no name, so it gets that of its only entry.
    fn file_name(&self, root: &Cid) -> String {
        let wraps_one_entry = self.params.shape.wrap_with_directory && self.names.len() == 1;
        let only_name = if wraps_one_entry { self.names.values().next() } else { None };
        self.names.get(root).or(only_name).cloned().unwrap_or_default()
    }

    /// The record of an upload without a pin. `None` while a member has 0.5.0.
    fn record(&self, roots: &[Cid], dag: Dag) -> Option<types::Reservation> {
        let reservation = self.reservation.as_ref().filter(|_| self.no_pin && self.context.target.has_records())?;
        let key = match dag {
            Dag::Unknown => self.digest.clone().finish().as_ref().to_vec(),
            Dag::Complete | Dag::ToBeChecked if self.params.is_for_edit => hash_for_edit(roots),
            Dag::Complete | Dag::ToBeChecked => hash_of_dags(roots),
        };
        let keeps_only_own = dag == Dag::Complete || reservation.has_quota() || self.params.keeps_unpinned;
        let content = types::Reservation {
            key,
            size_bytes: self.size.bytes + self.skipped_bytes,
            is_closed: dag != Dag::Unknown,
            is_single_block: self.blocks == 1 && keeps_only_own,
            ..types::Reservation::default()
        };
        Some(record::new(reservation, content, roots, self.params.keeps_unpinned))
    }

    /// `last` is one of the roots.
    async fn privacy_of(&self, roots: &[Cid], last: Cid) -> Result<HashMap<Cid, Privacy>> {
        if self.began_at.elapsed() > SHORT_UPLOAD {
            let catching_up = secrecy::catch_up(&self.context, &self.params);
            if self.no_pin {
                // It needs a leader only at its beginning. Without one, it counts as made before what it has missed.
                let _ = tokio::time::timeout(LEADER_PATIENCE, catching_up).await;
            } else {
                catching_up.await?;
            }
        }
        let labelled = |root: &Cid| (*root, self.file_name(root));
        let decided = secrecy::of_roots(&self.context, &self.params, roots.iter().map(labelled).collect()).await?;
        let mut privacy: HashMap<Cid, Privacy> = roots.iter().copied().zip(decided).collect();
        if privacy.get(&last) == Some(&Privacy::Public)
            && secrecy::wraps_private(&self.context, &self.params, labelled(&last), self.last_block.as_ref()).await?
        {
            privacy.insert(last, Privacy::Private);
        }
        Ok(privacy)
    }

    /// Waits until the destinations have stored the blocks on disk, and pins the roots.
    async fn store_and_pin(mut self, mut roots: Vec<Cid>, dag: Dag) -> Result<Done> {
        let options = self.options();
        let requester = self.owner().cloned();
        let (Some((placement, sink)), Some(root)) = (self.open.take(), roots.pop()) else {
            return Err(Error::invalid("add: nothing to store"));
        };
        let mut seen = HashSet::from([root]);
        roots.retain(|other| seen.insert(*other));
        if self.params.holder.is_some() && !roots.is_empty() {
            return Err(Error::invalid(
                "a name points to one root, but the upload has several; put them into a folder",
            ));
        }

        if let Err(refusal) = self.admit(&root, &roots).await {
            drop(sink);
            self.discard().await;
            return Err(refusal);
        }
        let has_quota = self.reservation.as_ref().is_some_and(Reservation::has_quota);
        let ending = match dag {
            Dag::Complete | Dag::Unknown => Ending::Unchecked,
            Dag::ToBeChecked if has_quota => Ending::Measure,
            Dag::ToBeChecked => Ending::Check,
        };
        let user = requester.as_ref().map_or("", |owner| payer(&owner.user));
        let all_roots = [&roots[..], &[root]].concat();
        let privacy = match self.privacy_of(&all_roots, root).await {
            Ok(privacy) => privacy,
            Err(error) => {
                drop(sink);
                self.pause().await;
                return Err(error);
            }
        };
        // The public roots of a mixed upload become public with their pins.
        let private = privacy.values().any(|privacy| privacy.is_private());
        let record = self.record(&all_roots, dag).map(|record| types::Reservation { private, ..record });
        let last = PutBlocks {
            ending: ending.into(),
            is_unpinned: self.no_pin,
            kept_for: (self.no_pin && self.params.keeps_unpinned).then(|| user.to_owned()),
            record: record.clone(),
            private: (private || self.began_private).then_some(private),
            ..PutBlocks::default()
        };
        let stored = sink.finish(self.context.target.as_ref(), &all_roots, last).await;
        if stored.as_ref().is_err_and(|error| matches!(error.code, Code::StorageFull | Code::OverQuota)) {
            self.discard().await;
        }
        let Stored { mut failed, left_behind, receivers, is_checked, dag_bytes } = stored?;
        if self.no_pin {
            let mut recorded = Ok(());
            if let Some((record, reservation)) = record.zip(self.reservation.as_ref()) {
                recorded = record::commit(self.context.target.as_ref(), reservation, record, &receivers).await;
            }
            self.end(&[]).await;
            recorded?;
            failed.extend(left_behind.into_iter().map(|peer| (peer, Error::unavailable("the peer was too slow"))));
            return Ok(Done {
                root,
                pin: None,
                index: 0,
                failed: with_messages(failed),
                car: CarStats::default(),
                change: Change::default(),
            });
        }

        let complete = dag == Dag::Complete || is_checked;
        // Without a measurement, the first complete copy tells the size: several roots may share blocks, and a CAR file
        // may have too many.
        let is_counted =
            dag == Dag::Complete && roots.is_empty() && self.params.format == Format::Unixfs && self.size.is_exact();
        let upload = types::Upload {
            receivers: receivers.iter().map(|receiver| receiver.peer.to_bytes()).collect(),
            complete,
            only_adds: self.params.link.is_some(),
            link: self.params.link.as_ref().map(super::link::as_used),
            sent_bytes: (self.params.holder.is_some() && self.context.target.has_records()).then_some(self.size.bytes),
            measured: is_counted || dag_bytes.is_some(),
            size_bytes: dag_bytes.unwrap_or((self.size.bytes + self.skipped_bytes) / (roots.len() as u64 + 1)),
            ..self.reservation.as_ref().map(Reservation::for_pin).unwrap_or_default()
        };
        let mut change = Change::default();
        if let Some(own) = self.own_requests() {
            change = own.before(root, roots.to_vec()).await;
        }
        let failed_peers: Vec<PeerId> = failed.iter().map(|(peer, _)| *peer).collect();
        let request = PinRequest {
            options,
            kept: self.params.kept,
            user_allocations: self.params.placing.user_allocations.clone(),
            allocations: placement.allocations(&failed_peers),
            requester,
            ..PinRequest::new(root)
        };
        let request_of = |cid: Cid| PinRequest {
            cid,
            upload: Some(types::Upload {
                file_name: self.file_name(&cid),
                has_more_roots: cid != root,
                ..upload.clone()
            }),
            saved: self.params.saved.get(&cid).cloned().map(Box::new),
            is_undo: self.params.merges,
            default_privacy: privacy
                .get(&cid)
                .copied()
                .filter(|_| self.params.pin.privacy.is_none())
                .unwrap_or_default(),
            ..request.clone()
        };

        let pinning = Pinning {
            target: self.context.target.as_ref(),
            request: &request_of,
            request_key: self.params.request_key.clone(),
            upload_key: &self.key,
            receivers: &receivers,
            min_copies: placement.min_destinations(),
            committed: Default::default(),
        };
        let pinned = pinning.run(&roots, root).await;
        let may_be_repeated = |error: &Error| error.code.is_retryable() || error.code == Code::OutcomeUnknown;
        match &pinned {
            // A user who has made room continues the upload.
            Err(error) if may_be_repeated(error) || error.code == Code::OverQuota => self.pause().await,
            Err(_) => self.end(&[]).await,
            // The receivers have learnt it with the pin.
            Ok(_) => self.end(&receivers.iter().map(|receiver| receiver.peer).collect::<Vec<_>>()).await,
        }
        let pinned = pinned?;
        if let Some(own) = self.own_requests() {
            change = own.after(change, &pinned.pin.clone().into()).await;
        }
        failed.extend(pinned.failed);
        Ok(Done {
            root,
            pin: Some(pinned.pin),
            index: pinned.index,
            failed: with_messages(failed),
            car: CarStats::default(),
            change,
        })
    }
}

fn with_messages(failed: Vec<(PeerId, Error)>) -> Vec<(PeerId, String)> {
    failed.into_iter().map(|(peer, error)| (peer, error.message)).collect()
}
