//! Handles requests to pin and unpin. The leader decides on each request and proposes a command. All other peers
//! forward requests to the leader.
//!
//! All requests wait in one bounded queue (`queue`, `pending`) and are processed in batches. A batch needs only one
//! read, one request for allocations, one log entry and one fsync.
//!
//! - `decide` processes a batch on the leader, and `propose` writes it to the log.
//! - `forward` sends a batch from another peer to the leader.
//! - `job` keeps the result of each operation.
//! - [`proposal`] decides about one operation. [`rules`] has the rules for changing a pin, and `holders` those for
//!   the peers of a shared one.
//! - [`quotas`] checks the limits of users.
//! - `upload` chooses peers for uploads, and handles content that is uploaded again.

mod batch;
mod decide;
mod draft;
mod forward;
mod holders;
mod job;
pub mod object_users;
mod pending;
pub mod proposal;
mod propose;
mod queue;
pub mod quotas;
mod repetitions;
pub mod rules;
mod upload;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

pub use draft::{Draft, is_everywhere};
use pinfold_common::model::names::payer;
use pinfold_common::model::pin::{MAX_REQUEST_KEY_BYTES, PinRequest, check_requester};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::essential;
use pinfold_common::telemetry::trace::Cause;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::{consensus, types};
use prost::Message as _;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;
pub use upload::departing;

use self::decide::Decider;
use self::job::Job;
use crate::allocation::Allocator;
use crate::cluster::{Cluster, Origin};
use crate::pinset::owners;
use crate::space::unpinned;

/// Maximum number of pins in one `PinMany` request.
pub const MAX_ITEMS: usize = 1000;
/// Maximum size of all queued and running requests together.
const QUEUE_BYTES: usize = 64 << 20;
/// Each request counts as at least this many bytes of [`QUEUE_BYTES`], because even a small request needs some memory.
const MIN_JOB_BYTES: usize = 4 << 10;
/// Maximum number of queued and running requests.
const QUEUE_JOBS: usize = QUEUE_BYTES / MIN_JOB_BYTES;

/// The content of a request.
#[derive(Debug)]
pub(crate) enum Work {
    /// The pins to add or change. There is at least one, and no CID appears twice.
    Pin(Vec<PinRequest>),
    /// Removes a pin. If others still need the pin, removes only one of its owners. If `object` is not 0, removes only
    /// the pin object with this ID. The job has the request key.
    Unpin(consensus::UnpinCall),
}

impl Work {
    fn len(&self) -> usize {
        match self {
            Work::Pin(requests) => requests.len(),
            Work::Unpin(_) => 1,
        }
    }

    /// The user who asked for an operation.
    fn requester(&self, offset: usize) -> Option<&types::Requester> {
        match self {
            Work::Pin(requests) => requests[offset].requester.as_ref(),
            Work::Unpin(call) => call.requester.as_ref(),
        }
    }

    /// The ID of the pin object that the request removes. `None` for other kinds of requests.
    fn removed_object(&self) -> Option<i64> {
        match self {
            Work::Unpin(call) if call.object != 0 => Some(call.object),
            Work::Unpin(_) | Work::Pin(_) => None,
        }
    }

    /// The trace that an operation belongs to.
    fn cause(&self, offset: usize) -> Cause {
        match self {
            Work::Pin(requests) => requests[offset].cause,
            Work::Unpin(_) => Cause::default(),
        }
    }

    /// CIDs whose pins the request reads or writes. Requests that share a CID never run at the same time.
    fn cids(&self) -> Vec<CidBytes> {
        match self {
            Work::Pin(requests) => requests
                .iter()
                .flat_map(|request| std::iter::once(request.cid.into()).chain(rules::other_cids(request)))
                .collect(),
            Work::Unpin(call) => vec![call.cid().clone()],
        }
    }
}

/// The result of each operation, in the order of the request.
#[derive(Debug)]
pub struct Answer {
    pub results: Vec<Result<types::Pin>>,
    /// Index of the log entry that a peer must have applied before these results can be read from its state.
    pub index: u64,
    /// Whether some operations failed only because this peer no longer leads or cannot reach a majority.
    pub is_partial: bool,
}

type Answered = oneshot::Receiver<Result<Answer>>;

/// The entry point for pin and unpin requests. Clones share one queue.
#[derive(Clone)]
pub struct Coordinator {
    cluster: Arc<Cluster>,
    allocator: Arc<Allocator>,
    queue: mpsc::Sender<Job>,
    /// Number of bytes that further requests may use.
    memory: Arc<Semaphore>,
}

impl Coordinator {
    /// Starts the background tasks, which end on `shutdown`.
    pub fn start(cluster: Arc<Cluster>, allocator: Arc<Allocator>, shutdown: Shutdown) -> Coordinator {
        let (queue, jobs) = mpsc::channel(QUEUE_JOBS);
        let decider = Arc::new(Decider::new(cluster.clone(), allocator.clone()));
        let working = queue::run(cluster.clone(), decider, jobs, shutdown.clone());
        tokio::spawn(essential("request queue", working, shutdown));
        Coordinator { cluster, allocator, queue, memory: Arc::new(Semaphore::new(QUEUE_BYTES)) }
    }

    /// Pins several CIDs. An invalid request for one CID does not affect the others.
    pub async fn pin(&self, requests: Vec<types::PinRequest>, key: Vec<u8>, origin: Origin) -> Result<Answer> {
        self.check_writable()?;
        if requests.is_empty() {
            let index = self.cluster.state.applied_index();
            return Ok(Answer { results: Vec::new(), index, is_partial: false });
        }
        if requests.len() > MAX_ITEMS {
            return Err(Error::invalid(format!("requests: {} given, at most {MAX_ITEMS} allowed", requests.len())));
        }
        let size_bytes = requests.iter().map(|request| request.encoded_len()).sum();
        let total = requests.len();
        let mut refused: Vec<(usize, Error)> = Vec::new();
        let mut accepted = Vec::with_capacity(total);
        let mut seen = HashSet::with_capacity(total);
        for (offset, request) in requests.into_iter().enumerate() {
            match PinRequest::try_from(request) {
                Err(error) => refused.push((offset, error)),
                Ok(request) if !seen.insert(request.cid) => {
                    refused.push((offset, Error::invalid(format!("cid {} appears twice in the request", request.cid))));
                }
                Ok(request) => accepted.push(request),
            }
        }
        if accepted.is_empty() {
            let results = refused.into_iter().map(|(_, error)| Err(error)).collect();
            return Ok(Answer { results, index: 0, is_partial: false });
        }
        if origin == Origin::Own {
            let cause = Cause::current_span();
            for request in &mut accepted {
                request.cause = cause;
                upload::adapt_to_older_members(&self.cluster, request);
            }
        }
        let mut answer = self.submit_pins(accepted, key, origin, size_bytes).await?;
        for (offset, error) in refused {
            answer.results.insert(offset, Err(error));
        }
        Ok(answer)
    }

    /// Makes all of these pins, or none if one of them is refused. Only for the leader. No CID may appear twice.
    pub async fn pin_together(&self, requests: Vec<PinRequest>) -> Result<()> {
        if requests.is_empty() {
            return Ok(());
        }
        self.check_writable()?;
        let attempt = async || {
            let work = Work::Pin(requests.clone());
            let (mut job, answered) = self.new_job(work, Vec::new(), Origin::Forwarded, MIN_JOB_BYTES)?;
            job.is_indivisible = true;
            self.run(job, answered).await?.results.into_iter().try_for_each(|result| result.map(drop))
        };
        let outcome = attempt().await;
        let deadline = Instant::now() + unpinned::SEARCH_TIME;
        let mut has_room = false;
        for request in requests.iter().filter(|_| outcome.as_ref().is_err_and(|error| error.code == Code::OverQuota)) {
            has_room |= self.find_room(request, deadline).await;
        }
        if has_room { attempt().await } else { outcome }
    }

    /// Unpins one CID. Returns the removed pin and the log index of its removal. If other users or pin objects still
    /// need the pin, returns its new version.
    pub async fn unpin(&self, mut call: consensus::UnpinCall, origin: Origin) -> Result<(types::Pin, u64)> {
        self.check_writable()?;
        let request_key = std::mem::take(&mut call.request_key);
        pinfold_common::ids::optional_cid(&call.successor)?;
        // If the first attempt has already removed the pin object, a retry does not know its CID.
        let may_lack_cid = call.object != 0 && !request_key.is_empty();
        if !(call.cid.is_empty() && may_lack_cid) {
            pinfold_common::ids::cid_from_bytes(&call.cid)?;
        }
        call.requester = check_requester(call.requester)?;
        let size_bytes = call.encoded_len();
        let answer = self.submit(Work::Unpin(call), request_key, origin, size_bytes).await?;
        single(answer)
    }

    /// Chooses the peers that receive the blocks of an upload.
    pub async fn allocate_for_add(
        &self,
        call: consensus::AllocateCall,
        origin: Origin,
    ) -> Result<consensus::AllocateReply> {
        self.check_writable()?;
        upload::allocate(&self.cluster, &self.allocator, call, origin).await
    }

    /// A pin may consist of what its user has uploaded without a pin. That is worth a search only if the pin does not fit.
    async fn submit_pins(
        &self,
        requests: Vec<PinRequest>,
        key: Vec<u8>,
        origin: Origin,
        size_bytes: usize,
    ) -> Result<Answer> {
        if self.cluster.state.unpinned_sums().of_accounts.is_empty() {
            return self.submit(Work::Pin(requests), key, origin, size_bytes).await;
        }
        let mut answer = self.submit(Work::Pin(requests.clone()), key.clone(), origin, size_bytes).await?;
        let is_alone = requests.len() == 1;
        let deadline = Instant::now() + unpinned::SEARCH_TIME;
        for (request, result) in requests.into_iter().zip(&mut answer.results) {
            if result.as_ref().is_err_and(|error| error.code == Code::OverQuota)
                && self.find_room(&request, deadline).await
            {
                // The results of one key are stored together.
                let key = if is_alone { key.clone() } else { Vec::new() };
                let again = self.submit(Work::Pin(vec![request]), key, origin, size_bytes).await.and_then(single);
                *result = again.map(|(pin, index)| {
                    answer.index = answer.index.max(index);
                    pin
                });
            }
        }
        Ok(answer)
    }

    async fn find_room(&self, request: &PinRequest, deadline: Instant) -> bool {
        let user = payer(owners::name_of(request.requester.as_ref()));
        unpinned::find_room(&self.cluster, user, Some(&request.cid), deadline).await
    }

    async fn submit(&self, work: Work, key: Vec<u8>, origin: Origin, size_bytes: usize) -> Result<Answer> {
        let (job, answered) = self.new_job(work, key, origin, size_bytes)?;
        self.run(job, answered).await
    }

    fn new_job(&self, work: Work, key: Vec<u8>, origin: Origin, size_bytes: usize) -> Result<(Job, Answered)> {
        if key.len() > MAX_REQUEST_KEY_BYTES {
            return Err(Error::invalid(format!(
                "request_key: {} bytes long, at most {MAX_REQUEST_KEY_BYTES} allowed",
                key.len()
            )));
        }
        let reserved_bytes = size_bytes.clamp(MIN_JOB_BYTES, QUEUE_BYTES);
        let permit = self.memory.clone().try_acquire_many_owned(reserved_bytes as u32).map_err(|_| full())?;
        let deadline = Instant::now() + self.leader_timeout(origin);
        Ok(Job::new(work, key, origin, deadline, size_bytes, permit))
    }

    async fn run(&self, job: Job, answered: Answered) -> Result<Answer> {
        self.queue.try_send(job).map_err(|error| match error {
            TrySendError::Full(_) => full(),
            TrySendError::Closed(_) => Error::unavailable("this peer is stopping; nothing was changed"),
        })?;
        answered.await.map_err(|_| Error::outcome_unknown("this peer is stopping; the outcome is unknown"))?
    }

    /// How long a request waits for a leader.
    fn leader_timeout(&self, origin: Origin) -> Duration {
        match origin {
            Origin::Own => self.cluster.config.wait_for_leader,
            // The peer that sent the request waits for a leader itself.
            Origin::Forwarded => Duration::ZERO,
        }
    }

    /// Refuses writes in follower mode, with the message of IPFS Cluster.
    pub fn check_writable(&self) -> Result<()> {
        if self.cluster.config.follower_mode {
            return Err(Error::rejected(
                "this peer is configured to be in follower mode. Write operations are disabled",
            ));
        }
        Ok(())
    }
}

fn full() -> Error {
    Error::new(Code::Exhausted, "too many requests are waiting for the leader; try again later")
}

/// Returns the result of a request for one operation, with its log index.
pub fn single(answer: Answer) -> Result<(types::Pin, u64)> {
    let index = answer.index;
    match answer.results.into_iter().next() {
        Some(result) => result.map(|pin| (pin, index)),
        None => Err(Error::internal("the coordinator returned no result for the operation")),
    }
}

#[cfg(test)]
mod tenant_tests;
