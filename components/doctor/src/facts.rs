//! What the verdict is made from: the answers of this peer's services, and what they know about the other peers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use pinfold_common::config::Repeated;
use pinfold_common::machine::member::RemovedMarker;
use pinfold_common::model::peerset::PeerSet;
use pinfold_common::security::acme::AcmeProblem;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::time::Timestamp;
use pinfold_common::{PeerId, Result};
use pinfold_proto::connector::{NodeSettingsReply, NodeStatusReply};
use pinfold_proto::consensus::{ReplicationReply, StatusReply};
use pinfold_proto::monitor::{Alert, Verdict, VerdictsReply};
use pinfold_proto::process::DescribeReply;
use pinfold_proto::types::{Backup, Name, RepinStatusReply};

use crate::finding::Finding;

/// What a peer knows about itself.
#[derive(Clone, Debug)]
pub struct OwnFacts {
    pub peer: PeerId,
    pub name: String,
    /// The peer's folder, which commands need.
    pub folder: PathBuf,
    /// When the monitor answered.
    pub now: Timestamp,
    /// The last known members.
    pub peerset: PeerSet,
    /// The processes that answer other peers.
    pub services: Vec<(ServiceKind, Result<DescribeReply>)>,
    pub is_gateway_listening: bool,
    /// Set if the peer was removed from its cluster.
    pub removed: Option<RemovedMarker>,
    /// The last line in the log of consensus-svc, if the peer does not run and has a log file.
    pub last_log_line: Option<String>,
    pub status: Result<StatusReply>,
    pub monitor: Result<VerdictsReply>,
    pub node: Result<NodeStatusReply>,
    pub node_settings: Result<NodeSettingsReply>,
    /// The backups of the state, newest first.
    pub backups: Result<Vec<Backup>>,
    pub backup_interval: Duration,
    pub certificates: Vec<Certificate>,
    pub repeated_keys: Vec<Repeated>,
    /// Why the webhook does not accept the messages that wait for it.
    pub webhook_problem: Option<String>,
    pub exposure: Option<Exposure>,
}

/// What other machines can do through a proxy, because the cluster has no users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    Reading,
    Everything,
}

/// A certificate of the public ports. Times are Unix times.
#[derive(Clone, Debug)]
pub enum Certificate {
    /// The operator renews it. `key` is its setting.
    Provided { key: &'static str, path: PathBuf, valid_until: Result<i64, String> },
    /// The gateway renews it. `domain` is set if it belongs to a name.
    Automatic { domain: Option<String>, valid_until: Option<i64>, problem: Option<AcmeProblem> },
}

/// What a peer knows about its cluster.
#[derive(Clone, Debug)]
pub struct Facts {
    pub own: OwnFacts,
    pub copies: Result<ReplicationReply>,
    /// The published names, each without its earlier versions.
    pub names: Result<Vec<Name>>,
    /// Present and past alerts, newest first.
    pub alerts: Result<Vec<Alert>>,
    /// What the peers have last reported about themselves.
    pub troubles: Result<BTreeMap<PeerId, Vec<Finding>>>,
    /// The default number of copies that each peer has reported.
    pub default_copies: BTreeMap<PeerId, String>,
    /// The members that each peer does not hear, if it has reported that.
    pub unheard: BTreeMap<PeerId, Vec<PeerId>>,
    pub without_webhook: BTreeSet<PeerId>,
    /// The peers whose scheduled backups leave out the keys of names.
    pub backing_up_without_keys: BTreeSet<PeerId>,
    /// The leader's answer. `None` if there is no leader.
    pub repairs: Option<Result<RepinStatusReply>>,
    /// The number of unpins that wait for approval. Peers that are known to have failed are not asked.
    pub held_unpins: BTreeMap<PeerId, Result<u64>>,
    /// The default minimum of copies. 0 for a copy on every peer.
    pub min_copies: u64,
    /// The tag that holds the zones.
    pub zone_tag: String,
    /// The tags that a peer must publish to get pins.
    pub required_tags: Vec<String>,
}

impl OwnFacts {
    pub fn is_stopped(&self) -> bool {
        !self.is_gateway_listening && self.services.iter().all(|(_, answer)| answer.is_err())
    }

    /// What this peer's monitor knows about a member.
    pub fn monitored(&self, peer: &PeerId) -> Option<&Verdict> {
        let id = peer.to_bytes();
        self.monitor.as_ref().ok()?.verdicts.iter().find(|verdict| verdict.peer_id == id)
    }

    /// Names a peer in a command: by its name, unless another peer has it too, or a shell would change it.
    pub fn argument_for(&self, peer: &PeerId) -> String {
        let name = self.name_of(peer);
        let is_unique = self.peerset.peers.iter().filter(|info| info.name == name).count() == 1;
        let is_plain = name.starts_with(char::is_alphanumeric)
            && name.chars().all(|letter| letter.is_alphanumeric() || "._-".contains(letter));
        if is_unique && is_plain { name } else { peer.to_string() }
    }

    pub fn name_of(&self, peer: &PeerId) -> String {
        self.peerset.get(peer).map_or_else(|| peer.to_string(), |info| info.display_name())
    }
}

impl Facts {
    /// How many further peers the default minimum of copies needs.
    pub fn missing_peers(&self) -> u64 {
        self.min_copies.saturating_sub(self.own.peerset.storing().count() as u64)
    }
}
