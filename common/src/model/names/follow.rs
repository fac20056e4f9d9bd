//! Keeps a copy of the names in a service other than consensus-svc.

use std::sync::Arc;
use std::time::Duration;

use pinfold_proto::consensus::ReadNamesCall;
use pinfold_proto::consensus::names_client::NamesClient;
use pinfold_proto::types::Name;
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::backoff::Backoff;
use crate::rpc::channel::{MAX_MESSAGE_BYTES, call};
use crate::shutdown::Shutdown;
use crate::tasks::finite;

/// It exceeds the time for which consensus-svc waits for a change.
const DEADLINE: Duration = Duration::from_secs(20);
/// Limits of the pause after a failed request.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// All names, sorted, each with only its current version. `None` until consensus-svc has answered.
pub type NamesView = watch::Receiver<Option<Arc<[Name]>>>;

/// Follows the names until `shutdown`. They stay as they are while consensus-svc does not answer.
pub fn follow(consensus: Channel, with_keys: bool, shutdown: Shutdown) -> NamesView {
    let (updates, view) = watch::channel(None);
    let mut client = NamesClient::new(consensus).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let following = async move {
        let mut known_stamp = None;
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        loop {
            let request = ReadNamesCall { with_keys, known_stamp, ..ReadNamesCall::default() };
            match call("read the names", DEADLINE, client.read(request)).await {
                Ok(reply) if known_stamp == Some(reply.stamp) => {}
                Ok(reply) => {
                    known_stamp = Some(reply.stamp);
                    updates.send_replace(Some(reply.names.into()));
                    backoff.reset();
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot follow the names; retrying");
                    tokio::time::sleep(backoff.pause()).await;
                }
            }
        }
    };

    let stop = shutdown.clone();
    let task = async move {
        stop.race(following).await;
    };
    tokio::spawn(finite("names", task, shutdown));
    view
}
