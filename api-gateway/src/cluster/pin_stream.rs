//! Sends requests for single pins to this peer's consensus-svc on one stream, which needs less processor time than a
//! gRPC call for each request. The stream is only a shortcut: a request that it cannot take becomes an ordinary call.
//!
//! It lets the cluster accept 6 % more pins from one client, and 34 % more from 64 clients (medians of
//! `bench --only rest --peers 3`).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call, no_reply};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::telemetry::trace::Cause;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::pin_stream_client::PinStreamClient;
use pinfold_proto::consensus::{PinCall, PinReply, PinStreamCall, PinStreamReply, pin_stream_reply};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// Maximum number of unanswered requests on the stream.
const MAX_WAITING: usize = 1024;
/// Maximum size of a request on the stream. A large request would delay all others.
const MAX_CALL_BYTES: usize = 16 << 10;
const OPEN_DEADLINE: Duration = Duration::from_secs(10);
const REOPEN_PAUSE: Duration = Duration::from_secs(1);

/// Clones share the stream.
#[derive(Clone, Default)]
pub struct PinStream(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// `None` while no stream is open.
    calls: Option<mpsc::Sender<PinStreamCall>>,
    waiting: HashMap<u64, oneshot::Sender<Result<PinReply>>>,
    last_number: u64,
}

impl PinStream {
    /// Opens the stream, and opens it again whenever it ends. An open stream outlasts `shutdown`, because running
    /// requests still need their replies.
    pub async fn keep_open(self, consensus: Channel, shutdown: Shutdown) {
        let mut client = PinStreamClient::new(consensus).max_decoding_message_size(MAX_MESSAGE_BYTES);
        loop {
            if let Err(error) = self.run(&mut client).await {
                tracing::debug!(%error, "each pin needs a call of its own until the stream is open again");
            }
            if shutdown.race(sleep(REOPEN_PAUSE)).await.is_none() {
                return;
            }
        }
    }

    async fn run(&self, client: &mut PinStreamClient<Channel>) -> Result<()> {
        // Each request may be followed by its cancellation.
        let (calls, queued) = mpsc::channel(2 * MAX_WAITING);
        let opening = client.open(ReceiverStream::new(queued));
        let mut replies = call("open the stream for pins", OPEN_DEADLINE, opening).await?;
        self.0.lock().calls = Some(calls);
        // Replies have no deadline here. Each request has one, and HTTP/2 pings detect a dead connection.
        let ended = loop {
            match replies.message().await {
                Ok(Some(reply)) => self.deliver(reply),
                Ok(None) => break Ok(()),
                Err(status) => break Err(status.into()),
            }
        };
        let mut state = self.0.lock();
        state.calls = None;
        state.waiting.clear();
        ended
    }

    fn deliver(&self, PinStreamReply { number, result }: PinStreamReply) {
        let Some(caller) = self.0.lock().waiting.remove(&number) else { return };
        // It does not matter if the caller has just stopped waiting.
        let _ = caller.send(match result {
            Some(pin_stream_reply::Result::Reply(reply)) => Ok(reply),
            Some(pin_stream_reply::Result::Failure(failure)) => Err(failure.into()),
            None => Err(Error::outcome_unknown("pin: consensus-svc sent a reply of an unknown type")),
        });
    }

    /// Reserves a place for a request. Returns `None` if the request needs an ordinary call.
    fn reserve(&self, call: &PinCall) -> Option<(mpsc::OwnedPermit<PinStreamCall>, Waiting<'_>)> {
        // A traced request needs an ordinary call, because the trace context is sent in the call's headers.
        if call.encoded_len() > MAX_CALL_BYTES || Cause::current_span().is_known() {
            return None;
        }
        let mut state = self.0.lock();
        if state.waiting.len() >= MAX_WAITING {
            return None;
        }
        let place = state.calls.clone()?.try_reserve_owned().ok()?;
        let (caller, reply) = oneshot::channel();
        state.last_number += 1;
        let number = state.last_number;
        state.waiting.insert(number, caller);
        Some((place, Waiting { stream: self, number, reply }))
    }

    /// Sends a request and waits for its reply. If the stream cannot take the request, passes it to `ordinary_call`.
    pub async fn pin<F: Future<Output = Result<PinReply>>>(
        &self,
        call: PinCall,
        deadline: Duration,
        ordinary_call: impl FnOnce(PinCall) -> F,
    ) -> Result<PinReply> {
        let Some((place, mut waiting)) = self.reserve(&call) else { return Box::pin(ordinary_call(call)).await };
        place.send(PinStreamCall { number: waiting.number, call: Some(call) });
        match timeout(deadline, &mut waiting.reply).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(Error::outcome_unknown("pin: the connection was lost, so the outcome is unknown")),
            Err(_) => Err(no_reply("pin", deadline)),
        }
    }
}

/// A request on the stream. If it is dropped without a reply, consensus-svc is told that nobody waits for it.
struct Waiting<'a> {
    stream: &'a PinStream,
    number: u64,
    reply: oneshot::Receiver<Result<PinReply>>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut state = self.stream.0.lock();
        if state.waiting.remove(&self.number).is_some()
            && let Some(calls) = &state.calls
        {
            // If the queue is full, the request may still take effect, like every request with an unknown outcome.
            let _ = calls.try_send(PinStreamCall { number: self.number, call: None });
        }
    }
}

#[cfg(test)]
mod tests;
