//! This peer's view of the copies: for each member, the list of those that are not complete. Health, forecasts, repairs
//! and everything that waits for copies read it. It needs no leader, and is kept only in memory.
//!
//! A reader first has the connector report what has changed, so no answer is older than its question, and an idle cluster
//! pays nothing. The view never justifies a deletion: before that, the holders are asked about the copy itself.

mod list;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use list::List;
use parking_lot::Mutex;
use pinfold_common::Result;
use pinfold_common::rpc::channel::call;
use pinfold_proto::connector::IncompleteCall;
use pinfold_proto::ids::PeerBytes;

use crate::cluster::{Cluster, holdings};
use crate::pinset::PeerTable;

/// Maximum number of copies in the view, of which each member gets an equal share.
const MAX_COPIES: usize = 300_000;
/// Deadline for a connector's report. It is short, because health reports wait for it.
const DEADLINE: Duration = Duration::from_secs(2);
/// The same with [`Patience::Short`].
const SHORT_DEADLINE: Duration = Duration::from_millis(250);

/// How long to wait for a connector that did not answer the last time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    Full,
    Short,
}

#[derive(Default)]
pub struct CopyView(Mutex<HashMap<PeerBytes, Entry>>);

#[derive(Clone)]
struct Entry {
    list: Arc<List>,
    /// When the connector was asked for `list`.
    asked_at: Instant,
    is_silent: bool,
}

impl CopyView {
    /// The last list of a peer, however old it is. A copy does not count again just because its peer has become silent.
    pub fn last(&self, peer: &PeerBytes) -> Option<Arc<List>> {
        self.0.lock().get(peer).map(|entry| entry.list.clone())
    }

    /// Forgets the lists of all other peers.
    pub fn retain(&self, is_kept: impl Fn(&PeerBytes) -> bool) {
        self.0.lock().retain(|peer, _| is_kept(peer));
    }
}

/// Returns the present list of a member, which waits briefly until it has processed the log up to `min_index`. Callers do
/// not wait for each other: each applies its reply to the list that it has started with, and the newest result stays.
pub async fn update(
    cluster: &Cluster,
    peers: &PeerTable,
    peer: &PeerBytes,
    min_index: u64,
    patience: Patience,
) -> Result<Arc<List>> {
    let asked_at = Instant::now();
    let new_entry = || Entry { list: Arc::new(List::new(asked_at)), asked_at, is_silent: false };
    let mut client = holdings::client(cluster, peers, peer)?;
    let known = cluster.copies.0.lock().entry(peer.clone()).or_insert_with(new_entry).clone();
    let limit = (MAX_COPIES / peers.storing().count().max(1)) as u32;
    let request = IncompleteCall { min_index, cursor: known.list.cursor, limit };
    let deadline = if known.is_silent && patience == Patience::Short { SHORT_DEADLINE } else { DEADLINE };
    let reply = call("ask the connector for its incomplete copies", deadline, client.incomplete(request)).await;
    let list = reply.map(|reply| Arc::new(known.list.after(&request, reply, Instant::now())));

    if let Some(entry) = cluster.copies.0.lock().get_mut(peer).filter(|entry| entry.asked_at <= asked_at) {
        match &list {
            Ok(list) => *entry = Entry { list: list.clone(), asked_at, is_silent: false },
            Err(_) => entry.is_silent = true,
        }
    }
    list.inspect_err(|error| tracing::debug!(peer = peers.name(peer), %error, "no list of incomplete copies"))
}
