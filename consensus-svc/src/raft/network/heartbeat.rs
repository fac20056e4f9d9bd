//! Sends heartbeats without waiting for earlier ones. openraft sends none while it waits for an answer, so each call
//! ends when the next heartbeat is due. On a long line, it gets the answer to an earlier one. Only timers depend on these
//! answers: see `read_index`.

use std::sync::Arc;
use std::time::Instant;

use futures::{StreamExt as _, stream};
use pinfold_common::Error;
use pinfold_proto::consensus::raft_client::RaftClient;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::{Context, append, network_error};
use crate::raft::types::{AppendEntriesRequest, AppendResult, RpcError};

/// Maximum number of unanswered heartbeats to one node. Further ones would only wait behind them.
const MAX_UNANSWERED: usize = 32;

type Answer = Result<AppendResult, RpcError>;

#[derive(Default)]
pub struct Heartbeats(JoinSet<Answer>);

impl Heartbeats {
    /// Sends a heartbeat, and returns the answer to any one. It can be cancelled without losing an answer.
    pub async fn exchange(
        &mut self,
        context: &Arc<Context>,
        target: u64,
        client: Result<RaftClient<Channel>, Error>,
        request: AppendEntriesRequest,
    ) -> Answer {
        if self.0.len() < MAX_UNANSWERED {
            self.0.spawn(send(context.clone(), target, client, request));
        }
        let mut joined = self.0.join_next().await;
        // A refusal must reach openraft. Of other answers, only the newest one matters.
        while !matches!(joined, Some(Ok(Ok(Err(_)))))
            && let Some(newer) = self.0.try_join_next()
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
    request: AppendEntriesRequest,
) -> Answer {
    let began = Instant::now();
    let mut answers = append::run(&context, target, client, stream::iter([request])).await?;
    let answer = answers.next().await.unwrap_or_else(|| Err(network_error("the heartbeat has no answer")))?;
    context.contacts.measured(target, began.elapsed());
    // Read the end of the stream, because dropping it earlier would cancel the request.
    answers.next().await;
    Ok(answer)
}
