//! Decides what a peer does when it starts: continue as a member, create a cluster or join one. A peer refuses to start
//! with the data of another peer, or with an older copy of its own data.

use pinfold_common::machine::installation::{rejoin_advice, with_config};
use pinfold_common::machine::member::{self, Member, PlannedJoin, RemovedMarker};

use crate::config::{Config, known_peers};
use crate::error::{Error, Result};
use crate::folder::state_folder::Found;
use crate::membership::{Way, founder, is_empty};
use crate::store::Stores;

/// What a peer does at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartPlan {
    /// Continue as this member, with the existing data.
    Restart(Member),
    /// This peer has joined another cluster. Continue as a member there, and move the data of the old, empty cluster
    /// aside.
    SetAside(Member),
    /// Create a cluster, alone or with the peers of `init_peerset`.
    Found(Member),
    Join(Way),
    /// This member has lost log entries. Join as a new node, and only then move the data aside.
    Renew(Member, Way),
}

/// Decides how to start. This depends on the state folder, the stores and the configuration.
pub fn plan(config: &Config, found: Found, stores: &Stores) -> Result<StartPlan> {
    let facts = stores.state.facts();
    let planned = PlannedJoin::load(&config.folder)?;
    match found {
        Found::Member(member) => {
            if !facts.cluster_id.is_empty() && facts.cluster_id != member.cluster_id {
                if is_empty(&stores.state) {
                    // Releases up to 0.3.0 save the new membership before they move the data of the old, empty cluster
                    // aside, and may stop in between.
                    return Ok(StartPlan::SetAside(member));
                }
                return Err(Error::Refused(format!(
                    "member.json names cluster {}, but the data in {} belongs to cluster {}",
                    hex::encode(&member.cluster_id),
                    config.raft_folder.display(),
                    hex::encode(&facts.cluster_id)
                )));
            }
            let own = config.identity.peer_id.to_bytes();
            if let Some(row) = facts.peers.node(member.node_id).filter(|row| row.peer_id != own) {
                return Err(Error::Refused(format!(
                    "the data in {} belongs to peer {}, but this is peer {}: the folders of two peers were mixed up",
                    config.raft_folder.display(),
                    pinfold_common::ids::peer_from_bytes(&row.peer_id)?,
                    config.identity.peer_id
                )));
            }
            if let Some(planned) = planned.filter(|planned| planned.renews == member.node_id) {
                return Ok(StartPlan::Renew(member, way(config, Some(planned))?));
            }
            if !config.bootstrap.is_empty() {
                tracing::info!(
                    cluster = hex::encode(&member.cluster_id),
                    "this peer is already a member of a cluster, and does not join another one"
                );
            }
            Ok(StartPlan::Restart(member))
        }
        Found::Nothing
            if stores.log.status().last.is_some() || stores.log.vote().is_some() || !facts.cluster_id.is_empty() =>
        {
            Err(Error::Refused(format!(
                "{} has data of {}, but member.json, the record of this peer's membership, is missing; restore that \
                 file, or {}",
                config.raft_folder.display(),
                if facts.cluster_id.is_empty() {
                    "a cluster".to_owned()
                } else {
                    format!("cluster {}", hex::encode(&facts.cluster_id))
                },
                rejoin_advice(&config.folder)
            )))
        }
        Found::Nothing => {
            let way = way(config, planned.map(|planned| PlannedJoin { renews: 0, ..planned }))?;
            let needs_no_answers = config.other_peers.is_empty() || !config.init_peerset.is_empty();
            if way.planned.founds || way.may_found && needs_no_answers {
                return Ok(StartPlan::Found(founder(config)));
            }
            Ok(StartPlan::Join(way))
        }
    }
}

/// A peer that has an invitation never creates a cluster, even if the invitation names only itself.
fn way(config: &Config, planned: Option<PlannedJoin>) -> Result<Way> {
    let may_found = planned.is_none() && config.bootstrap.is_empty();
    let planned = planned.unwrap_or_default();
    let mut targets = Vec::new();
    for target in known_peers(&planned.members)?.into_iter().chain(config.bootstrap.iter().cloned()) {
        if target.peer_id != config.identity.peer_id && !targets.contains(&target) {
            targets.push(target);
        }
    }
    Ok(Way { targets, planned, may_found })
}

/// Counts the starts of this peer in both the log and `member.json`. If the log has the lower number, it is an older
/// copy and may lack votes and entries that this peer has acknowledged. The peer then refuses to start, because the
/// cluster could lose committed entries. It also refuses the log of another node.
pub async fn count_start(config: &Config, member: Member, stores: &Stores) -> Result<Member> {
    let has_data = stores.log.status().last.is_some() || stores.log.vote().is_some();
    if let Some(node) = stores.log.node().filter(|node| has_data && *node != member.node_id) {
        return Err(Error::Refused(format!(
            "the data in {} belongs to node {node}, but member.json says that this is node {}: the folders of two \
             peers were mixed up; put each back where it belongs. If the data of this peer is lost, {}",
            config.raft_folder.display(),
            member.node_id,
            rejoin_advice(&config.folder)
        )));
    }
    let counted = stores.log.starts();
    if counted < member.starts {
        return Err(Error::Refused(format!(
            "{} is an older copy: this node was started {} times, but the copy knows only {counted} starts; it must \
             not vote. If the cluster is running, {}. To restore an old state on purpose, stop all peers and run `{}`",
            config.raft_folder.display(),
            member.starts,
            rejoin_advice(&config.folder),
            with_config("consensus-svc state recover", &config.folder)
        )));
    }
    let starts = counted + 1;
    // Save the number to the log first. After a crash in between, the log has the higher number, which is allowed.
    stores.log.save_starts(starts, member.node_id).await?;
    let member = Member { starts, ..member };
    member.save(&config.folder).map_err(Error::disk)?;
    PlannedJoin::remove(&config.folder).map_err(Error::disk)?;
    member::remove(&config.folder, member::CLEANED_FILE).map_err(Error::disk)?;
    Ok(member)
}

/// Marks this peer as removed, so that it refuses to start again.
pub fn mark_removed(config: &Config, member: &Member, reason: &str) -> Result<RemovedMarker> {
    let marker =
        RemovedMarker { cluster_id: member.cluster_id.clone(), node_id: member.node_id, reason: reason.to_owned() };
    marker.save(&config.folder)?;
    Ok(marker)
}
