//! Keeps a record of each member for which an invitation with `--replace` is open. Such an invitation works only while
//! its record exists. The records are replicated settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::Setting;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types::{InvitationsCall, InvitationsReply, OpenInvitation};

use super::checks::responding;
use super::secret_change::SecretChange;
use super::{Membership, propose};
use crate::cluster::{Cluster, Origin, Retry};

/// Begins the name of a record. The node ID in hexadecimal follows.
const PREFIX: &str = "invitation.";
/// Takes the place of a record that has ended, so that invitations without an ID end too.
const ENDED: &str = "ended";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Settings = BTreeMap<String, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Record {
    id: u64,
    created_seconds: i64,
    /// Whether the member has been silent since. An invitation may be printed before its peer is stopped.
    was_gone: bool,
}

impl Record {
    fn parse(text: &str) -> Option<Record> {
        let mut parts = text.split(' ');
        let id = parts.next()?.parse().ok()?;
        Some(Record { id, created_seconds: parts.next()?.parse().ok()?, was_gone: parts.next()?.parse().ok()? })
    }
}

fn key(node_id: u64) -> String {
    format!("{PREFIX}{node_id:x}")
}

/// By node ID.
fn records(settings: &Settings) -> BTreeMap<u64, Record> {
    let parse = |(key, value): (&String, &String)| {
        Some((u64::from_str_radix(key.strip_prefix(PREFIX)?, 16).ok()?, Record::parse(value)?))
    };
    settings.iter().filter_map(parse).collect()
}

pub(super) fn is_open(settings: &Settings, node_id: u64) -> bool {
    records(settings).contains_key(&node_id)
}

/// Whether an invitation may replace this node. The ID is 0 if no leader has seen the invitation, or if 0.5.0 has printed or
/// used it.
pub(super) fn is_valid(settings: &Settings, node_id: u64, id: u64) -> bool {
    match id {
        0 => settings.get(&key(node_id)).is_none_or(|value| value != ENDED),
        id => records(settings).get(&node_id).is_some_and(|record| record.id == id),
    }
}

/// Ends all invitations in the settings of a cluster that this node makes from an earlier one. It keeps its node ID.
pub fn end_earlier(settings: &mut Settings, node_id: u64) {
    settings.retain(|key, _| !key.starts_with(PREFIX));
    settings.insert(key(node_id), ENDED.to_owned());
}

/// Ends all invitations, because the secret in them is about to be retired. The caller has the turn.
pub(super) async fn end_all(membership: &Membership, term: u64) -> Result<()> {
    for node_id in records(&membership.cluster.state.facts().settings).into_keys() {
        save(&membership.cluster, term, node_id, None).await?;
    }
    Ok(())
}

pub async fn change(membership: &Membership, call: InvitationsCall, origin: Origin) -> Result<InvitationsReply> {
    let cluster = &membership.cluster;
    let node_of = |peer: &PeerBytes| {
        let node = cluster.state.facts().peers.member(peer).map(|row| row.node_id);
        node.ok_or_else(|| Error::not_found("that peer is not a member"))
    };
    let as_leader = async |term| {
        let _turn = membership.invitations.lock().await;
        cluster.wait_applied(cluster.raft.read_index_in_term(term).await?).await?;
        if !call.withdraw.is_empty() {
            save(cluster, term, node_of(PeerBytes::of(&call.withdraw))?, None).await?;
        }
        if !call.open.is_empty() {
            let node_id = node_of(PeerBytes::of(&call.open))?;
            let new =
                Record { id: rand::random::<u64>().max(1), created_seconds: Timestamp::now().seconds, was_gone: false };
            let record = records(&cluster.state.facts().settings).remove(&node_id).unwrap_or(new);
            save(cluster, term, node_id, Some(Record { was_gone: !responds(cluster, node_id).await, ..record }))
                .await?;
        }
        let facts = cluster.state.facts();
        let describe = |(node_id, Record { id, created_seconds, .. })| {
            let row = facts.peers.members().find(|row| row.node_id == node_id)?;
            Some(OpenInvitation { id, peer_id: row.peer_id.clone(), peername: row.name.clone(), created_seconds })
        };
        let change = SecretChange::of(&facts.settings).filter(SecretChange::is_running);
        Ok(InvitationsReply {
            invitations: records(&facts.settings).into_iter().filter_map(describe).collect(),
            coming_secret: change.map(|change| change.fingerprint).unwrap_or_default(),
        })
    };
    cluster.at_leader(origin, &call, Retry::Always, |term| as_leader(term)).await
}

/// While this peer leads, ends the invitations whose peers have returned or were removed.
pub async fn end_obsolete(membership: Arc<Membership>, shutdown: Shutdown) {
    let cluster = &membership.cluster;
    let work = async {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(term) = cluster.leading_term() else { continue };
            for node_id in records(&cluster.state.facts().settings).into_keys() {
                if let Err(error) = review(&membership, term, node_id).await {
                    tracing::debug!(%error, "cannot update the record of an invitation");
                }
            }
        }
    };
    shutdown.race(work).await;
}

async fn review(membership: &Membership, term: u64, node_id: u64) -> Result<()> {
    let cluster = &membership.cluster;
    let _turn = membership.invitations.lock().await;
    let facts = cluster.state.facts();
    let Some(record) = records(&facts.settings).remove(&node_id) else { return Ok(()) };
    if facts.peers.members().all(|row| row.node_id != node_id) {
        return save(cluster, term, node_id, None).await;
    }
    match (record.was_gone, responds(cluster, node_id).await) {
        (false, false) => save(cluster, term, node_id, Some(Record { was_gone: true, ..record })).await,
        (true, true) => {
            tracing::info!(node = node_id, "a peer has returned, so the invitations that replace it have ended");
            save(cluster, term, node_id, None).await
        }
        (false, true) | (true, false) => Ok(()),
    }
}

async fn responds(cluster: &Cluster, node_id: u64) -> bool {
    responding(cluster, &BTreeSet::from([node_id]), 1).await == 1
}

async fn save(cluster: &Cluster, term: u64, node_id: u64, record: Option<Record>) -> Result<()> {
    let is_member = cluster.state.facts().peers.members().any(|row| row.node_id == node_id);
    let value = record.map(|Record { id, created_seconds, was_gone }| format!("{id} {created_seconds} {was_gone}"));
    let value = value.or(is_member.then(|| ENDED.to_owned()));
    propose(cluster, term, Kind::Setting(Setting { key: key(node_id), value: value.unwrap_or_default() }))
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_ends_the_invitations_with_and_without_an_id() {
        let mut settings = Settings::from([(key(1), "7 0 true".to_owned())]);
        let valid =
            |settings: &Settings| [(1, 7), (1, 8), (1, 0), (2, 0)].map(|(node, id)| is_valid(settings, node, id));
        assert_eq!(valid(&settings), [true, false, true, true]);

        end_earlier(&mut settings, 1);

        assert_eq!(valid(&settings), [false, false, false, true]);
        settings.insert(key(1), "8 0 true".to_owned());
        assert_eq!(valid(&settings), [false, true, true, true], "a peer with 0.5.0 can use a new invitation");
    }
}
