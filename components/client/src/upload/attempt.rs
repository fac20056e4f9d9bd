//! One call of an upload. It offers the waiting batches, and sends the blocks that the peer wants.

use std::collections::VecDeque;
use std::time::Duration;

use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use pinfold_base::{Cid, Code, Error};
use pinfold_proto::api::upload_reply::Reply;
use pinfold_proto::api::upload_request::Part;
use pinfold_proto::{api, types};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::backlog::Backlog;
use super::tally::Tally;
use crate::connection::Client;
use crate::failure::{Failure, Outcome};

/// The peer sends a message every few seconds. After this time without one, the connection counts as lost.
const SILENCE: Duration = Duration::from_secs(15);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// After this time without a message in either direction, the client sends an empty one. Caddy and Traefik hold back the
/// error that ends a call until the client sends something.
const NUDGE: Duration = Duration::from_secs(4);

pub enum Uploaded {
    Pinned(api::Done),
    Published(types::Name),
}

/// How an attempt ends, unless it fails.
#[expect(clippy::large_enum_variant, reason = "there is one for each attempt")]
pub enum Ended {
    Done(Uploaded),
    /// The peer cannot take this upload as blocks.
    Unsupported,
    /// The CAR files name no root, so the peer must find them.
    WithoutRoots,
    /// The peers lack content that has not been read.
    NeedsAllFiles,
    /// The peers lack the blocks before those in the backlog.
    NeedsBeginning,
    /// The peers have found the content incomplete in the end.
    Incomplete(Error),
}

pub struct Attempt<'a, 'b, 's> {
    start: &'a api::UploadStart,
    backlog: &'a mut Backlog<'b>,
    tally: &'a mut Tally<'s>,
    /// Whether the peers must be able to check that the content is complete.
    pub needs_check: bool,
    /// Whether unchanged files are left out, which needs peers that take offers.
    pub skips_files: bool,
    /// Whether the backlog still begins with the first batch.
    has_beginning: bool,
    pub started: Option<api::UploadStarted>,
    /// Number of the waiting batches that have been offered, and the answers for the first of them.
    offered: usize,
    answers: VecDeque<api::Wanted>,
    pub has_sent_end: bool,
    sent_at: Instant,
    pub heard_at: Instant,
}

impl<'a, 'b, 's> Attempt<'a, 'b, 's> {
    pub fn new(
        start: &'a api::UploadStart,
        backlog: &'a mut Backlog<'b>,
        tally: &'a mut Tally<'s>,
    ) -> Attempt<'a, 'b, 's> {
        Attempt {
            start,
            has_beginning: backlog.rewind(),
            backlog,
            tally,
            needs_check: false,
            skips_files: false,
            started: None,
            offered: 0,
            answers: VecDeque::new(),
            has_sent_end: false,
            sent_at: Instant::now(),
            heard_at: Instant::now(),
        }
    }

    pub async fn run(&mut self, client: &Client) -> Outcome<Ended> {
        let (requests, receiver) = mpsc::channel(1);
        let first = api::UploadRequest { part: Some(Part::Start(self.start.clone())) };
        let mut service = client.add();
        let call = async move { service.upload(stream::iter([first]).chain(up_to_end(receiver))).await };
        let mut replies = stream::once(call).map_ok(tonic::Response::into_inner).try_flatten().boxed();

        loop {
            // A small upload does not wait for the peer, because it offers nothing.
            let may_send = self.started.is_some() || self.start.key.is_empty();
            let has_message = may_send && self.has_message();
            tokio::select! {
                biased;
                reply = replies.next() => {
                    if let Some(ended) = self.take_reply(reply)? {
                        return Ok(ended);
                    }
                    self.heard_at = Instant::now();
                }
                Ok(permit) = requests.reserve(), if has_message => match self.next_part()? {
                    Ok(part) => {
                        permit.send(api::UploadRequest { part });
                        self.sent_at = Instant::now();
                    }
                    Err(ended) => return Ok(ended),
                },
                filled = self.backlog.fill(), if may_send && self.backlog.has_room() => filled?,
                () = sleep_until(self.heard_at.max(self.sent_at) + NUDGE) => {
                    let _ = requests.try_send(api::UploadRequest { part: None });
                    self.sent_at = Instant::now();
                }
                () = sleep_until(self.heard_at + SILENCE) => {
                    return Err(Failure::Network(format!("the peer has sent nothing for {SILENCE:?}")));
                }
            }
        }
    }

    fn take_reply(&mut self, reply: Option<Result<api::UploadReply, tonic::Status>>) -> Outcome<Option<Ended>> {
        let reply = match reply {
            None => return Err(Failure::Network("the connection was lost".to_owned())),
            Some(Err(status)) if status.code() == tonic::Code::Unimplemented => return Ok(Some(Ended::Unsupported)),
            Some(Err(status)) => match Failure::from(status) {
                Failure::Api(error) if error.code == Code::NotFound && self.started.is_some() => {
                    return Ok(Some(Ended::Incomplete(error)));
                }
                failure => return Err(failure),
            },
            Some(Ok(reply)) => reply.reply,
        };
        Ok(match reply {
            None => None,
            Some(Reply::Started(started)) if self.needs_check && !started.can_continue => Some(Ended::Unsupported),
            Some(Reply::Started(started)) if self.skips_files && !started.can_continue => Some(Ended::NeedsAllFiles),
            Some(Reply::Started(started)) => {
                let lacks_beginning = !self.has_beginning && !started.is_continued;
                self.tally.set_holders(started.allocations.clone())?;
                self.started = Some(started);
                lacks_beginning.then_some(Ended::NeedsBeginning)
            }
            Some(Reply::Wanted(wanted)) if !wanted.has_subtrees => Some(Ended::NeedsAllFiles),
            Some(Reply::Wanted(wanted)) => {
                self.answers.push_back(wanted);
                None
            }
            Some(Reply::Done(done)) => Some(Ended::Done(Uploaded::Pinned(done))),
            Some(Reply::Published(name)) => Some(Ended::Done(Uploaded::Published(name))),
        })
    }

    fn makes_offers(&self) -> bool {
        self.started.as_ref().is_some_and(|started| started.can_continue)
    }

    fn can_offer(&self) -> bool {
        self.makes_offers() && self.offered < self.backlog.waiting.len()
    }

    fn can_send_blocks(&self) -> bool {
        if self.makes_offers() { !self.answers.is_empty() } else { !self.backlog.waiting.is_empty() }
    }

    fn can_end(&self) -> bool {
        self.backlog.waiting.is_empty() && self.backlog.built.is_some()
    }

    fn has_message(&self) -> bool {
        let is_quiet = self.sent_at.elapsed() >= KEEP_ALIVE_INTERVAL;
        !self.has_sent_end && (self.can_offer() || self.can_send_blocks() || self.can_end() || is_quiet)
    }

    /// Returns what to send, or why the attempt ends.
    fn next_part(&mut self) -> Outcome<Result<Option<Part>, Ended>> {
        if self.can_offer() {
            let batch = &self.backlog.waiting[self.offered];
            self.offered += 1;
            let blocks = batch.blocks.iter().map(|block| block.cid.to_bytes()).collect();
            let subtrees = batch.subtrees.iter().map(Cid::to_bytes).collect();
            return Ok(Ok(Some(Part::Offer(api::Offer { blocks, subtrees }))));
        }
        if self.can_send_blocks() {
            return self.next_blocks();
        }
        let Some(built) = self.backlog.built.as_ref().filter(|_| self.can_end()) else { return Ok(Ok(None)) };
        if built.roots.is_empty() {
            return Ok(Err(Ended::WithoutRoots));
        }
        self.has_sent_end = true;
        Ok(Ok(Some(Part::End(api::UploadEnd { roots: built.roots.clone() }))))
    }

    fn next_blocks(&mut self) -> Outcome<Result<Option<Part>, Ended>> {
        let answer = self.answers.pop_front();
        self.offered = self.offered.saturating_sub(1);
        let position = self.backlog.position();
        let Some(batch) = self.backlog.advance() else { return Ok(Ok(None)) };
        let wanted: Vec<_> = match &answer {
            Some(answer) => answer.blocks.iter().filter_map(|at| batch.blocks.get(*at as usize)).collect(),
            None if batch.subtrees.is_empty() => batch.blocks.iter().collect(),
            None => return Ok(Err(Ended::NeedsAllFiles)),
        };
        let blocks: Vec<_> = wanted
            .into_iter()
            .map(|block| api::UploadBlock { cid: block.cid.to_bytes(), data: block.data.clone() })
            .collect();
        self.tally.count(position, batch, blocks.iter().map(|block| block.data.len() as u64).sum())?;
        Ok(Ok(Some(Part::Blocks(api::UploadBlocks { blocks }))))
    }
}

/// Closes the request after its last part, for which proxies wait before they pass on an error.
fn up_to_end(receiver: mpsc::Receiver<api::UploadRequest>) -> impl Stream<Item = api::UploadRequest> {
    stream::unfold(Some(receiver), |receiver| async move {
        let mut receiver = receiver?;
        let request = receiver.recv().await?;
        let is_end = matches!(request.part, Some(Part::End(_)));
        Some((request, (!is_end).then_some(receiver)))
    })
}
