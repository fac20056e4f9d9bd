//! Records what upload links have been used for, so that each allows one upload in the whole cluster.

use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::{UseLinkCall, UseLinkReply};
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::{ForgetLinks, UseLink};

use crate::cluster::{Cluster, Origin, Retry, unreadable};
use crate::pinset::versions;

/// Time after the expiry of a link in which a running upload may still end.
const GRACE_SECONDS: i64 = 3600;
/// Records stay this much longer, because the next leader may have another time.
const CLOCK_SECONDS: i64 = 3600;

pub async fn use_link(cluster: &Cluster, call: UseLinkCall, origin: Origin) -> Result<UseLinkReply> {
    let facts = cluster.state.facts();
    versions::check_members(&facts.settings, &facts.peers, versions::PREVIOUS_RELEASE)?;
    cluster.at_leader(origin, &call, Retry::Always, |term| use_as_leader(cluster, term, call.clone())).await
}

async fn use_as_leader(cluster: &Cluster, term: u64, call: UseLinkCall) -> Result<UseLinkReply> {
    let UseLinkCall { id, expire_at_seconds, lineage, root, is_pinned } = call;
    // A restored or imported state lacks the records.
    let is_replaced = lineage != cluster.state.facts().lineage;
    let expired = || Error::new(Code::PermissionDenied, "the upload link has expired");
    if is_replaced {
        return Err(expired());
    }
    // The record of a pin never changes, so it needs no confirmation by a majority.
    let recorded = cluster.state.link(&id, expire_at_seconds).await.map_err(unreadable)?;
    if recorded.is_pinned {
        return Ok(recorded);
    }
    if expire_at_seconds < Timestamp::now().seconds - GRACE_SECONDS {
        return Err(expired());
    }
    let index = if root.is_empty() {
        cluster.raft.read_index_in_term(term).await?
    } else {
        cluster.propose(term, Kind::UseLink(UseLink { id: id.clone(), expire_at_seconds, root, is_pinned })).await?.0
    };
    cluster.wait_applied(index).await?;
    cluster.state.link(&id, expire_at_seconds).await.map_err(unreadable)
}

pub(super) async fn forget_expired(cluster: &Cluster, term: u64) -> Result<()> {
    let now = Timestamp::now().seconds;
    let kept_for = GRACE_SECONDS + CLOCK_SECONDS;
    if cluster.state.has_links_before(now - kept_for).await.map_err(unreadable)?
        && let Ok(until) = crate::clocks::read(cluster, now).await.expired_until()
    {
        cluster.propose(term, Kind::ForgetLinks(ForgetLinks { expired_before_seconds: until - kept_for })).await?;
    }
    Ok(())
}
