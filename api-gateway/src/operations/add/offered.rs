//! An upload of blocks that the client has built. It offers them first, and sends those that a destination lacks.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesOrdered, FuturesUnordered, Stream, StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::Block;
use pinfold_common::model::names::payer;
use pinfold_common::{Cid, Code, Error, PeerId, Result};
use pinfold_proto::api::{Offer, Wanted};
use pinfold_proto::connector::OfferCall;
use pinfold_proto::connector::UploadTerms;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::target::Target;
use super::upload::{Answers, Dag, Opened, Upload};
use super::{AddContext, AddParams, Done};

/// Maximum number of CIDs in an offer.
const MAX_OFFERED: usize = 4096;
/// Maximum number of offers that the destinations work on at the same time.
const PARALLEL_OFFERS: usize = 8;
/// Maximum time for a destination to hash the blocks of an offer, in addition to the time that the line may be silent.
const HASHING_DEADLINE: Duration = Duration::from_secs(90);
/// When enough destinations have answered, the others get this time, and as long again as the first ones took.
const MIN_PATIENCE: Duration = Duration::from_secs(5);

pub enum Part {
    Offer(Offer),
    Blocks(Vec<Block>),
    /// The roots with their file names.
    End(Vec<(Cid, String)>),
}

/// What the client learns before the end.
pub enum Notice {
    Started(Opened),
    Wanted(Wanted),
}

/// If the parts end early or fail, the destinations keep what has arrived.
pub async fn receive(
    context: &AddContext,
    params: &AddParams,
    mut parts: impl Stream<Item = Result<Part>> + Unpin,
    notices: mpsc::Sender<Notice>,
) -> Result<Done> {
    // Nobody has to read the events, because there are none.
    let mut upload = Upload::new(context, params, mpsc::channel(1).0);
    let opened = upload.open().await?;
    let takes_offers = opened.can_continue;
    let _ = notices.send(Notice::Started(opened)).await;

    let mut answering = FuturesOrdered::new();
    let receiving = async {
        loop {
            tokio::select! {
                biased;
                error = upload.stopped() => return Err(error),
                Some(answers) = answering.next() => {
                    let (wanted, answers) = Result::map_err(answers, internal)?;
                    let _ = notices.send(Notice::Wanted(wanted)).await;
                    upload.take_answers(answers)?;
                }
                part = parts.try_next(), if answering.len() < PARALLEL_OFFERS => match part? {
                    Some(Part::Offer(offer)) => {
                        let peers = if takes_offers { upload.destinations() } else { Vec::new() };
                        let asking = Asking::new(context, params, upload.min_destinations(), upload.terms_for_peers(), offer)?;
                        answering.push_back(AbortOnDropHandle::new(tokio::spawn(asking.run(peers))));
                    }
                    Some(Part::Blocks(mut blocks)) => upload.put_all(&mut blocks).await?,
                    Some(Part::End(roots)) => return Ok(roots),
                    None => return Err(Error::invalid("the upload has ended without its roots, so nothing was pinned")),
                },
            }
        }
    };
    match receiving.await {
        Ok(_) if !params.saved.is_empty() => upload.finish(params.saved.keys().copied().collect(), Dag::Unknown).await,
        Ok(roots) => {
            upload.name_roots(roots.iter().cloned().collect::<HashMap<_, _>>());
            upload.finish(roots.into_iter().map(|(root, _)| root).collect(), Dag::ToBeChecked).await
        }
        Err(error) if matches!(error.code, Code::OverQuota | Code::StorageFull) || upload.is_cancelled() => {
            upload.discard().await;
            Err(error)
        }
        Err(error) => {
            upload.interrupt().await;
            Err(error)
        }
    }
}

fn internal(error: tokio::task::JoinError) -> Error {
    Error::internal(format!("offer blocks: {error}"))
}

struct Asking {
    target: Arc<dyn Target>,
    call: OfferCall,
    min_answers: usize,
    deadline: Duration,
}

impl Asking {
    fn new(
        context: &AddContext,
        params: &AddParams,
        min_answers: usize,
        terms: Option<UploadTerms>,
        offer: Offer,
    ) -> Result<Asking> {
        if offer.blocks.len() + offer.subtrees.len() > MAX_OFFERED {
            return Err(Error::invalid(format!("offer: at most {MAX_OFFERED} CIDs are allowed")));
        }
        for cid in offer.blocks.iter().chain(&offer.subtrees) {
            pinfold_common::ids::cid_from_bytes(cid).map_err(|error| error.context("offer"))?;
        }
        let restricted = context.requester.as_ref().filter(|requester| !requester.is_admin);
        let call = OfferCall {
            upload: params.upload_key.clone(),
            user: restricted.map(|requester| payer(&requester.user).to_owned()),
            blocks: offer.blocks,
            subtrees: offer.subtrees,
            terms,
        };
        Ok(Asking {
            target: context.target.clone(),
            call,
            min_answers,
            deadline: context.stall_deadline + HASHING_DEADLINE,
        })
    }

    /// Without an answer, everything is wanted.
    async fn run(self, mut unanswered: Vec<PeerId>) -> (Wanted, Answers) {
        let began = Instant::now();
        let this = &self;
        let ask = |peer: PeerId| async move { (peer, this.target.offer(peer, this.call.clone(), this.deadline).await) };
        let mut running: FuturesUnordered<_> = unanswered.iter().copied().map(ask).collect();

        let mut answers = Answers::default();
        let mut replies = Vec::new();
        let mut patience = None;
        while let Ok(Some((peer, reply))) = timeout(patience.unwrap_or(2 * self.deadline), running.next()).await {
            unanswered.retain(|other| *other != peer);
            match reply {
                Ok(reply) => replies.push(reply),
                Err(error) => answers.failed.push((peer, error)),
            }
            if replies.len() >= self.min_answers {
                patience.get_or_insert(MIN_PATIENCE + began.elapsed());
            }
        }
        answers.slow = unanswered;

        let mut wanted = Wanted::default();
        for position in 0..self.call.blocks.len() {
            let held = replies.iter().map(|reply| reply.held_bytes.get(position).copied().unwrap_or(-1)).min();
            match held.and_then(|bytes| u64::try_from(bytes).ok()) {
                Some(bytes) => answers.skipped_bytes += bytes,
                None => wanted.blocks.push(position as u32),
            }
        }
        wanted.has_subtrees =
            self.call.subtrees.is_empty() || replies.iter().map(|reply| reply.has_subtrees).min() == Some(true);
        (wanted, answers)
    }
}
