//! Sends heartbeats without waiting for earlier ones. openraft sends none while it waits for an answer, so each call
//! ends when the next heartbeat is due. On a long line, it gets the answer to an earlier one. Only timers depend on these
//! answers: see `read_index`.
//!
//! A stream whose heartbeat has been answered carries the next heartbeat, because opening streams is much of the work of
//! an idle peer. No heartbeat waits behind another one, so a broken stream loses only one.

use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use pinfold_common::Error;
use pinfold_proto::consensus::raft_client::RaftClient;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::{Context, append, network_error, unreachable};
use crate::raft::types::{AppendEntriesRequest, AppendResult, RpcError, Vote};

/// Maximum number of unanswered heartbeats to one node. Further ones would only wait behind them.
const MAX_UNANSWERED: usize = 32;

type Answer = Result<AppendResult, RpcError>;

#[derive(Default)]
pub struct Heartbeats {
    unanswered: JoinSet<Answer>,
    unused: Arc<Mutex<Option<OpenStream>>>,
}

struct OpenStream {
    vote: Vote,
    requests: mpsc::Sender<AppendEntriesRequest>,
    answers: BoxStream<'static, Answer>,
}

impl Heartbeats {
    /// Sends a heartbeat, and returns the answer to any one. It can be cancelled without losing an answer.
    pub async fn exchange(
        &mut self,
        context: &Arc<Context>,
        target: u64,
        client: Result<RaftClient<Channel>, Error>,
        request: AppendEntriesRequest,
    ) -> Answer {
        if self.unanswered.len() < MAX_UNANSWERED {
            self.unanswered.spawn(send(context.clone(), target, client, self.unused.clone(), request));
        }
        let mut joined = self.unanswered.join_next().await;
        // A refusal must reach openraft. Of other answers, only the newest one matters.
        while !matches!(joined, Some(Ok(Ok(Err(_)))))
            && let Some(newer) = self.unanswered.try_join_next()
        {
            joined = Some(newer);
        }
        joined.and_then(Result::ok).unwrap_or_else(|| Err(network_error("the heartbeat was cancelled")))
    }
}

async fn send(
    context: Arc<Context>,
    target: u64,
    client: Result<RaftClient<Channel>, Error>,
    unused: Arc<Mutex<Option<OpenStream>>>,
    request: AppendEntriesRequest,
) -> Answer {
    let began = Instant::now();
    let vote = request.vote;
    let earlier = unused.lock().take().filter(|stream| stream.vote == vote);
    let mut stream = match earlier {
        Some(stream) => {
            // If the stream has ended, its next answer says why.
            let _ = stream.requests.try_send(request);
            stream
        }
        None => {
            let (requests, further) = mpsc::channel(1);
            let further = ReceiverStream::new(further);
            let answers = append::open(&context, target, client.map_err(unreachable)?, request, further).await?;
            OpenStream { vote, requests, answers }
        }
    };

    // The stream's own deadline begins only when the connection takes the request.
    let answer = tokio::time::timeout(context.response_timeout, stream.answers.next()).await.ok().flatten();
    let answer = answer.unwrap_or_else(|| Err(unreachable("the heartbeat has no answer")))?;
    context.contacts.measured(target, began.elapsed());
    // A refusal ends its stream.
    if answer.is_ok() {
        *unused.lock() = Some(stream);
    }
    Ok(answer)
}
