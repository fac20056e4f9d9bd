//! One request for blocks to one peer. Its deadline counts from the last byte that has arrived.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream;
use http_body_util::BodyExt as _;
use ipfs_unixfs::content::check_in_background;
use ipfs_unixfs::{Block, InvalidBlock, Verified};
use parking_lot::Mutex;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, explain};
use pinfold_common::rpc::line;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::connector::GetBlocks;
use pinfold_proto::connector::blocks_client::BlocksClient;
use tokio::sync::oneshot;
use tonic::body::Body;
use tower::ServiceExt as _;

use crate::dag::Dag;
use crate::link::{Failure, Lane};
use crate::{Candidate, Purpose};

/// A request is cancelled when its answer exceeds the limit by this size.
const MAX_EXCESS_BYTES: u64 = 4 * 1024 * 1024;
/// A request that fails later than this has not just been refused.
const SLOW_FAILURE: Duration = Duration::from_secs(2);

pub struct Request {
    pub peer: Candidate,
    pub dag: Arc<Dag>,
    pub root: Option<Cid>,
    pub cids: Vec<Cid>,
    pub expected_bytes: u64,
    /// The size at which the answer may end, if the blocks are larger than expected. 0: no limit.
    pub max_bytes: u64,
    pub purpose: Purpose,
}

#[derive(Default)]
pub struct Answer {
    /// The first of the requested blocks; `None` for those that the peer lacks. Empty only after a failure.
    pub blocks: Vec<Option<Verified>>,
    pub failure: Option<Failure>,
}

impl Request {
    /// Once the request has been sent, it runs to its end even if the result is dropped. HTTP/2 closes a connection on
    /// which too many requests are cancelled.
    pub fn start(self) -> impl Future<Output = Answer> + Send + use<> {
        let (mut sender, answer) = oneshot::channel();
        let is_urgent = self.purpose != Purpose::Copy || self.dag.is_small_so_far();
        let lane = if is_urgent { Lane::Urgent } else { Lane::Bulk };
        tokio::spawn(async move {
            let admission = tokio::select! {
                biased;
                admission = self.peer.link.admit(lane, self.expected_bytes) => admission,
                () = sender.closed() => return,
            };
            let answered = self.run().await;
            drop(admission);
            if self.peer.link.recent_timeout().is_some() {
                self.dag.record_silence(self.peer.id);
            }
            let _ = sender.send(answered);
        });
        async move {
            let stopping = || Some(Failure { message: "this process is stopping".to_owned(), is_silence: false });
            answer.await.unwrap_or_else(|_| Answer { blocks: Vec::new(), failure: stopping() })
        }
    }

    async fn run(&self) -> Answer {
        let mut answer = Answer { blocks: Vec::new(), failure: self.peer.link.recent_timeout() };
        if answer.failure.is_some() {
            return answer;
        }
        let mut arrived = Vec::new();
        let heard_at = Arc::new(Mutex::new(Instant::now()));
        let silence = || heard_at.lock().elapsed();
        let silent = async {
            while let Some(left) = line::timeout().checked_sub(silence()) {
                tokio::time::sleep(left).await;
            }
        };
        answer.failure = tokio::select! {
            received = self.receive_on_live_connection(&mut arrived, &heard_at) => {
                received.err().map(|error| self.failure(&error.message, false))
            }
            () = silent => Some(self.failure(&format!("no answer within {:?}", line::timeout()), true)),
        };

        if let Some(failure) = answer.failure.as_ref().filter(|_| silence() >= SLOW_FAILURE) {
            self.peer.link.timed_out(silence(), failure);
        }
        for checked in self.verify(arrived).await {
            match checked.transpose() {
                Ok(block) => answer.blocks.push(block),
                Err(error) => {
                    // Wrong data means that the peer has a fault, possibly on its disk.
                    tracing::error!(peer = %self.peer.id, %error, "received an invalid block from another peer");
                    answer.failure = Some(self.failure(&Error::from(error).message, false));
                    break;
                }
            }
        }
        if !answer.blocks.is_empty() {
            let found = || answer.blocks.iter().flatten();
            let bytes = found().map(|block| block.data().len() as u64).sum();
            self.dag.record_answer(self.peer.id, found().count() as u64, bytes);
        }
        answer
    }

    /// Hashes the blocks, unless the connector of this peer has just verified them.
    async fn verify(&self, arrived: Vec<Option<Bytes>>) -> Vec<Option<Result<Verified, InvalidBlock>>> {
        let are_found: Vec<bool> = arrived.iter().map(Option::is_some).collect();
        let blocks = self.cids.iter().zip(arrived).filter_map(|(cid, data)| Some(Block { cid: *cid, data: data? }));
        let checked = if self.peer.is_own {
            blocks.map(|block| Ok(Verified::unchanged(block.cid, block.data))).collect()
        } else {
            check_in_background(blocks.collect()).await
        };
        let mut checked = checked.into_iter();
        are_found.into_iter().map(|is_found| is_found.then(|| checked.next()).flatten()).collect()
    }

    fn failure(&self, why: &str, is_silence: bool) -> Failure {
        Failure { message: format!("{}: read blocks: {why}", self.peer.name), is_silence }
    }

    /// A connection that broke while it was idle shows that only when it is used.
    async fn receive_on_live_connection(
        &self,
        blocks: &mut Vec<Option<Bytes>>,
        heard_at: &Arc<Mutex<Instant>>,
    ) -> Result<()> {
        match self.receive(blocks, heard_at).await {
            Err(error) if error.code == Code::OutcomeUnknown && blocks.is_empty() => {
                self.receive(blocks, heard_at).await
            }
            received => received,
        }
    }

    async fn receive(&self, blocks: &mut Vec<Option<Bytes>>, heard_at: &Arc<Mutex<Instant>>) -> Result<()> {
        let link = self.peer.link.clone();
        let heard_at = heard_at.clone();
        let hear = move |bytes: usize| {
            *heard_at.lock() = Instant::now();
            link.received(bytes);
        };
        let channel = self.peer.link.channel(&self.peer.id, &self.peer.address);
        let watched =
            channel.map_response(move |response: http::Response<Body>| response.map(|body| watch(body, hear)));
        let mut client = BlocksClient::new(watched).max_decoding_message_size(MAX_MESSAGE_BYTES);

        let max_bytes = self.max_bytes;
        let call = GetBlocks {
            cids: self.cids.iter().map(Cid::to_bytes).collect(),
            root: self.root.map(|root| root.to_bytes()).unwrap_or_default(),
            for_stranger: self.purpose == Purpose::PublicRead,
            for_copy: self.purpose == Purpose::Copy,
            max_bytes,
        };
        let sent_at = Instant::now();
        let mut replies = client.get(stream::iter([call])).await.map_err(explain)?.into_inner();
        self.peer.link.answered(sent_at.elapsed());

        let mut bytes = 0;
        while bytes < max_bytes + MAX_EXCESS_BYTES
            && let Some(reply) = replies.message().await.map_err(explain)?
        {
            if blocks.len() == self.cids.len() {
                return Err(Error::internal("the answer has too many blocks"));
            }
            bytes += reply.data.len() as u64;
            blocks.push(reply.found.then_some(reply.data));
        }
        if blocks.is_empty() {
            return Err(Error::internal("the answer is empty"));
        }
        Ok(())
    }
}

/// Passes the size of each part of a body to `hear`, long before a whole message has arrived.
fn watch(body: Body, hear: impl Fn(usize) + Send + 'static) -> Body {
    Body::new(body.map_frame(move |frame| {
        hear(frame.data_ref().map_or(0, |data| data.len()));
        frame
    }))
}
