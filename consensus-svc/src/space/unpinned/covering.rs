//! Finds the records that lie wholly within some DAGs. The peers list the blocks of the DAGs, and the state knows the
//! roots of the records.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::requests::Requests;
use pinfold_common::model::reservation::{account_of, as_raw, root_key, root_keys};
use pinfold_common::{Cid, Result};
use pinfold_proto::connector::ContentsCall;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::monitor;
use pinfold_proto::types::Reservation;
use tokio::time::{Instant, timeout_at};

use crate::cluster::credits::Credit;
use crate::cluster::holdings;
use crate::cluster::{Cluster, unreadable};

/// Maximum time of a search for which a request waits.
pub const SEARCH_TIME: Duration = Duration::from_secs(4);
/// A search stops when it has found this many records.
const MAX_FOUND: usize = 200_000;
const RECORDS_AT_ONCE: usize = 256;

/// A CID, and the log index after which a record no longer counts as lying within it, unless it is its root.
pub type Top = (Cid, u64);
/// By record and root key, the highest index of the tops that have reached this root.
type Reached = HashMap<u64, HashMap<u64, u64>>;

#[derive(Default)]
pub struct Search<'a> {
    pub dags: Vec<Top>,
    /// Blocks that count without what they link to.
    pub blocks: Vec<Top>,
    /// `None` stands for all.
    pub account: Option<u64>,
    /// The pins of this user count too, for the other roots of a record that has several.
    pub user: Option<&'a str>,
}

#[derive(Default)]
pub struct Found {
    /// The ID and the charge of each record.
    pub records: Vec<(u64, u64)>,
    /// Whether each DAG has been listed by a peer that has all of it.
    pub is_exhaustive: bool,
    /// Whether the search may have missed records, because of a silent peer, or its limit of time or of records.
    pub is_cut: bool,
    /// Whether the root of a DAG is a root of one of the records.
    pub has_root: bool,
}

impl Search<'_> {
    pub async fn run(&self, cluster: &Cluster, deadline: Instant) -> Result<Found> {
        let mut unlisted: HashSet<u32> = (0..self.dags.len() as u32).collect();
        let own_keys: HashSet<u64> =
            self.dags.iter().flat_map(|(cid, _)| [root_key(cid), root_key(&as_raw(cid))]).collect();
        let of_dags = self.dags.iter().map(|(cid, _)| (root_key(cid), u64::MAX));
        let of_blocks = self.dags.iter().chain(&self.blocks).map(|(cid, _)| (root_key(&as_raw(cid)), u64::MAX));
        let mut reached = Reached::new();
        self.note(cluster, of_dags.chain(of_blocks).collect(), &mut reached).await?;

        let facts = cluster.state.facts();
        let call = ContentsCall { roots: self.dags.iter().map(|(cid, _)| cid.to_bytes()).collect() };
        let clients =
            facts.peers.storing().filter_map(|row| holdings::client(cluster, &facts.peers, row.peer_id()).ok());
        let ask = |mut client: pinfold_proto::connector::holdings_client::HoldingsClient<_>| {
            let call = call.clone();
            stream::once(async move { client.contents(call).await.map(tonic::Response::into_inner) })
                .try_flatten()
                .boxed()
        };
        let mut replies = stream::select_all(clients.map(ask).collect::<Vec<_>>());
        let mut has_silent_peer = false;
        while !unlisted.is_empty()
            && reached.len() < MAX_FOUND
            && let Ok(Some(reply)) = timeout_at(deadline, replies.next()).await
        {
            // Another peer may have the blocks.
            let Ok(reply) = reply else {
                has_silent_peer = true;
                continue;
            };
            if let Some(position) = reply.whole_root {
                unlisted.remove(&position);
            }
            let index = self.dags.get(reply.root as usize).map_or(0, |(_, index)| *index);
            self.note(cluster, reply.keys.into_iter().map(|key| (key, index)).collect(), &mut reached).await?;
        }
        drop(replies);

        let is_cut =
            !unlisted.is_empty() && (has_silent_peer || reached.len() >= MAX_FOUND || Instant::now() >= deadline);
        let mut found = Found { is_exhaustive: unlisted.is_empty(), is_cut, ..Found::default() };
        let ids: Vec<u64> = reached.keys().copied().collect();
        for some in ids.chunks(RECORDS_AT_ONCE) {
            for record in cluster.state.records(some.iter().copied()).await.map_err(unreadable)? {
                let keys = &reached[&record.id];
                let has_root = keys.keys().any(|key| own_keys.contains(key));
                if self.covers(cluster, &record, keys).await? {
                    found.has_root |= has_root;
                    found.records.push((record.id, record.kept_bytes));
                }
            }
        }
        Ok(found)
    }

    async fn covers(&self, cluster: &Cluster, record: &Reservation, reached: &HashMap<u64, u64>) -> Result<bool> {
        let is_reached = |key: &u64| reached.get(key).is_some_and(|index| record.revision <= *index);
        let roots = record.roots.iter().zip(root_keys(record));
        let others: Vec<CidBytes> =
            roots.filter(|(_, key)| !is_reached(key)).map(|(root, _)| root.clone().into()).collect();
        match self.user {
            Some(user) if !others.is_empty() => {
                let pins = cluster.state.get_many(&others).await.map_err(unreadable)?;
                let are_stored = pins.values().all(|pin| pin.stored);
                Ok(are_stored && pinned_by(cluster, user, &others, false).await?.len() == others.len())
            }
            Some(_) | None => Ok(others.is_empty()),
        }
    }

    /// Each key comes with the index of its top.
    async fn note(&self, cluster: &Cluster, mut keys: Vec<(u64, u64)>, reached: &mut Reached) -> Result<()> {
        keys.sort_unstable();
        let highest: HashMap<u64, u64> = keys.into_iter().collect();
        let found = cluster.state.records_with_roots(highest.keys().copied().collect(), self.account).await;
        for (id, key) in found.map_err(unreadable)? {
            let index = reached.entry(id).or_default().entry(key).or_default();
            *index = highest[&key].max(*index);
        }
        Ok(())
    }
}

/// Lets a pin go to the peers on which its user has uploaded the same root, unless it prefers others. They need no room
/// for it if the upload has brought all its blocks.
pub async fn prefer_keepers(cluster: &Cluster, user: &str, question: &mut monitor::Item) {
    let sums = cluster.state.unpinned_sums();
    if sums.of_accounts.is_empty() {
        return;
    }
    let account = account_of(&cluster.state.facts().accounts, user);
    let Some(root) = cid_from_bytes(&question.cid).ok().filter(|_| sums.of_accounts.contains_key(&account)) else {
        return;
    };
    let keys = vec![root_key(&root), root_key(&as_raw(&root))];
    // The pin can do without this preference.
    let found = cluster.state.records_with_roots(keys, Some(account)).await.unwrap_or_default();
    let records = cluster.state.records(found.first().map(|(id, _)| *id)).await;
    let Some(record) = records.unwrap_or_default().pop() else { return };
    let keepers: Vec<Vec<u8>> = record.copies.into_iter().map(|copy| copy.peer_id).collect();
    if question.priority.is_empty() {
        question.priority.clone_from(&keepers);
    }
    if record.is_closed {
        question.stocked.extend(keepers);
    }
}

/// Returns those of these CIDs that a user has pinned.
pub async fn pinned_by(cluster: &Cluster, user: &str, cids: &[CidBytes], may_be_direct: bool) -> Result<Vec<CidBytes>> {
    let pins = cluster.state.get_many(cids).await.map_err(unreadable)?;
    let is_own = |pin| Requests::without_labels(pin).of_user(user).any(|request| may_be_direct || !request.is_direct());
    Ok(pins.values().filter(|pin| is_own(pin)).map(|pin| pin.cid().clone()).collect())
}

/// Finds and remembers the credit for a pin. Returns whether there is any.
pub(super) async fn find_credit(cluster: &Cluster, account: u64, user: &str, cid: &Cid, deadline: Instant) -> bool {
    let index = cluster.state.applied_index();
    // A pin that has been complete before ends no further records.
    let pin = cluster.state.get(&cid.to_bytes()).await.unwrap_or_default().filter(|pin| pin.stored);
    if pin.is_some_and(|pin| Requests::without_labels(&pin).of_user(user).any(|request| !request.is_direct())) {
        return false;
    }
    let search = Search { dags: vec![(*cid, index)], account: Some(account), user: Some(user), ..Search::default() };
    let found = search.run(cluster, deadline).await.unwrap_or_default();
    let bytes = found.records.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
    cluster.credits.set(account, cid.into(), Credit { bytes, index });
    bytes > 0
}
