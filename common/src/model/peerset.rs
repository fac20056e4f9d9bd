//! The peerset: the members of the cluster. consensus-svc owns the peerset, and every other service follows its
//! changes. Each service also saves its copy to disk, and uses it until consensus-svc responds.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::{WatchCall, WatchReply};
use pinfold_proto::types;
use prost::Message as _;
use tokio::sync::watch;

use crate::backoff::Backoff;
use crate::files::{PRIVATE, read_small, write_atomically};
use crate::ids::{peer_from_bytes, peers_from_bytes};
use crate::model::spread;
use crate::rpc::audience::{MemberStatus, Members};
use crate::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call, explain};
use crate::security::tls::ServiceKind;
use crate::shutdown::Shutdown;
use crate::tasks::essential;
use crate::telemetry::logs;
use crate::{Code, Error, PeerId, Result};

/// Maximum time to open the stream of peerset changes.
const WATCH_DEADLINE: Duration = Duration::from_secs(5);
/// Bounds of the exponential backoff between attempts to open the stream.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Value of [`View::not_ready_reason`] until consensus-svc responds for the first time.
pub const NO_RESPONSE_YET: &str = "consensus-svc has not responded yet";

/// The committed state of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    Healthy,
    /// The peer has failed.
    Away,
    Draining,
    Removed,
}

/// A member of the cluster, or a former one. See `Peer` in `types.proto` for the fields.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerInfo {
    pub peer_id: PeerId,
    pub node_id: u64,
    pub name: String,
    pub addresses: types::ServiceAddresses,
    pub multiaddresses: Vec<String>,
    pub version: String,
    pub wire_version: String,
    pub state: PeerState,
    pub voter: bool,
    pub joined_index: u64,
    pub witness: bool,
    /// The setting `cluster.machine`. Use [`PeerInfo::machine`].
    pub machine_name: String,
}

/// The members of the cluster at one log index.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PeerSet {
    pub cluster_id: Vec<u8>,
    /// The generation of the state. An import or a restore starts a new one.
    pub lineage: u64,
    /// Log index of the last change.
    pub index: u64,
    /// Sorted by peer ID, without removed peers.
    pub peers: Vec<PeerInfo>,
    pub removed: Vec<PeerInfo>,
}

impl PeerInfo {
    pub fn machine(&self) -> &str {
        spread::machine(&self.machine_name, &self.addresses.consensus)
    }

    /// The name of the peer, or its ID if it has none.
    pub fn display_name(&self) -> String {
        if self.name.is_empty() { self.peer_id.to_string() } else { self.name.clone() }
    }

    /// Returns the announced `host:port` of one of the peer's services, or `None` if it has announced none.
    pub fn address(&self, service: ServiceKind) -> Option<&str> {
        let address = match service {
            ServiceKind::Consensus => &self.addresses.consensus,
            ServiceKind::Monitor => &self.addresses.monitor,
            ServiceKind::Connector => &self.addresses.connector,
            ServiceKind::Gateway => &self.addresses.gateway,
            ServiceKind::Ctl => return None,
        };
        Some(address.as_str()).filter(|address| !address.is_empty())
    }
}

impl PeerSet {
    /// The members that are not witnesses.
    pub fn storing(&self) -> impl Iterator<Item = &PeerInfo> {
        self.peers.iter().filter(|info| !info.witness)
    }

    pub fn get(&self, peer: &PeerId) -> Option<&PeerInfo> {
        self.peers.iter().find(|info| info.peer_id == *peer)
    }

    /// Returns whether a peer is a member. A peer that has joined again after its removal counts as a member.
    pub fn member_status(&self, peer: &PeerId) -> MemberStatus {
        match self.get(peer).map(|info| info.state) {
            Some(PeerState::Healthy | PeerState::Away | PeerState::Draining) => MemberStatus::Member,
            Some(PeerState::Removed) => MemberStatus::Removed,
            None if self.removed.iter().any(|info| info.peer_id == *peer) => MemberStatus::Removed,
            None => MemberStatus::Unknown,
        }
    }
}

impl From<PeerState> for types::peer::State {
    fn from(state: PeerState) -> types::peer::State {
        match state {
            PeerState::Healthy => types::peer::State::Healthy,
            PeerState::Away => types::peer::State::Away,
            PeerState::Draining => types::peer::State::Draining,
            PeerState::Removed => types::peer::State::Removed,
        }
    }
}

impl From<types::peer::State> for PeerState {
    fn from(state: types::peer::State) -> PeerState {
        match state {
            types::peer::State::Healthy => PeerState::Healthy,
            types::peer::State::Away => PeerState::Away,
            types::peer::State::Draining => PeerState::Draining,
            types::peer::State::Removed => PeerState::Removed,
        }
    }
}

impl TryFrom<types::Peer> for PeerInfo {
    type Error = Error;

    fn try_from(peer: types::Peer) -> Result<PeerInfo> {
        let state = types::peer::State::try_from(peer.state)
            .map_err(|_| Error::invalid(format!("peerset: unknown state {} of a peer", peer.state)))?;
        Ok(PeerInfo {
            peer_id: peer_from_bytes(&peer.peer_id).map_err(|error| error.context("peerset"))?,
            node_id: peer.node_id,
            name: peer.name,
            addresses: peer.addresses.unwrap_or_default(),
            multiaddresses: peer.multiaddresses,
            version: peer.version,
            wire_version: peer.wire_version,
            state: state.into(),
            voter: peer.voter,
            joined_index: peer.joined_index,
            witness: peer.witness,
            machine_name: peer.machine,
        })
    }
}

impl From<PeerInfo> for types::Peer {
    fn from(info: PeerInfo) -> types::Peer {
        types::Peer {
            peer_id: info.peer_id.to_bytes(),
            node_id: info.node_id,
            name: info.name,
            addresses: Some(info.addresses),
            multiaddresses: info.multiaddresses,
            version: info.version,
            wire_version: info.wire_version,
            state: types::peer::State::from(info.state).into(),
            voter: info.voter,
            joined_index: info.joined_index,
            witness: info.witness,
            machine: info.machine_name,
            // Only consensus-svc needs the remaining fields, and it does not use this conversion.
            draining: info.state == PeerState::Draining,
            removing: false,
            back_index: 0,
            pending_since: 0,
        }
    }
}

impl TryFrom<types::PeerSet> for PeerSet {
    type Error = Error;

    fn try_from(set: types::PeerSet) -> Result<PeerSet> {
        let rows = |list: Vec<types::Peer>| list.into_iter().map(PeerInfo::try_from).collect::<Result<Vec<_>>>();
        Ok(PeerSet {
            cluster_id: set.cluster_id,
            lineage: set.lineage,
            index: set.index,
            peers: rows(set.peers)?,
            removed: rows(set.removed)?,
        })
    }
}

impl From<PeerSet> for types::PeerSet {
    fn from(set: PeerSet) -> types::PeerSet {
        types::PeerSet {
            cluster_id: set.cluster_id,
            lineage: set.lineage,
            index: set.index,
            peers: set.peers.into_iter().map(types::Peer::from).collect(),
            removed: set.removed.into_iter().map(types::Peer::from).collect(),
        }
    }
}

/// The latest information from this peer's consensus-svc.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct View {
    pub peerset: PeerSet,
    /// The current leader. `None` if there is no leader, or if consensus-svc does not respond.
    pub leader: Option<PeerId>,
    /// Whether consensus-svc responds and is ready.
    pub ready: bool,
    /// Human-readable reason, if not `ready`.
    pub not_ready_reason: String,
    /// Limit for repairs and rebalancing. 0: none.
    pub repair_bytes_per_second: u64,
    /// Whether there are private requests or names.
    pub has_private: bool,
    /// Whether there may also be private uploads without a pin, or private removals.
    pub has_had_private: bool,
    /// The members that may have private content which neither the pinset nor its removals list.
    pub with_unlisted_private: Vec<PeerId>,
    /// Whether consensus-svc has not been ready since it or this service started. Both facts about privacy may then be wrong.
    pub is_starting: bool,
}

impl TryFrom<WatchReply> for View {
    type Error = Error;

    fn try_from(reply: WatchReply) -> Result<View> {
        let leader = if reply.leader.is_empty() { None } else { Some(peer_from_bytes(&reply.leader)?) };
        Ok(View {
            peerset: reply.peerset.unwrap_or_default().try_into()?,
            leader,
            ready: reply.ready,
            not_ready_reason: reply.not_ready_reason,
            repair_bytes_per_second: reply.repair_bytes_per_second,
            has_private: reply.has_private,
            has_had_private: reply.has_had_private,
            with_unlisted_private: peers_from_bytes(&reply.with_unlisted_private)?,
            is_starting: false,
        })
    }
}

/// Access to the latest [`View`]. Clones share the view.
#[derive(Clone, Debug)]
pub struct PeersHandle(Arc<watch::Sender<Arc<View>>>);

impl PeersHandle {
    /// Loads the peerset from `file`, and then follows this peer's consensus-svc until `shutdown`. Each change is saved
    /// to `file`. If this peer is removed from the cluster, triggers `shutdown`.
    pub fn follow(
        channels: Channels,
        own: PeerId,
        own_consensus: String,
        file: PathBuf,
        shutdown: Shutdown,
    ) -> PeersHandle {
        let peerset = match load_peerset(&file) {
            Ok(peerset) => peerset.unwrap_or_default(),
            Err(error) => {
                // Not fatal: consensus-svc provides the peerset as soon as it responds.
                tracing::warn!(%error, "cannot load the saved peerset; starting without it");
                PeerSet::default()
            }
        };
        let view = View { peerset, not_ready_reason: NO_RESPONSE_YET.to_owned(), is_starting: true, ..View::default() };
        let handle = PeersHandle::fixed(view);
        let follower =
            Follower { channels, own, own_consensus, file, view: handle.0.clone(), shutdown: shutdown.clone() };
        let stopped = shutdown.clone();
        let following = async move {
            stopped.race(follower.run()).await;
        };
        tokio::spawn(essential("peerset follower", following, shutdown));
        handle
    }

    /// Creates a handle that does not follow consensus-svc. For tests.
    pub fn fixed(view: View) -> PeersHandle {
        PeersHandle(Arc::new(watch::Sender::new(Arc::new(view))))
    }

    /// Replaces the view. For tests.
    pub fn set(&self, view: View) {
        self.0.send_replace(Arc::new(view));
    }

    pub fn current(&self) -> Arc<View> {
        self.0.borrow().clone()
    }

    /// Returns a receiver that is notified of changes and holds the latest view.
    pub fn subscribe(&self) -> watch::Receiver<Arc<View>> {
        self.0.subscribe()
    }
}

impl Members for PeersHandle {
    fn member_status(&self, peer: &PeerId) -> MemberStatus {
        self.0.borrow().peerset.member_status(peer)
    }
}

/// The task that keeps the [`View`] up to date.
struct Follower {
    channels: Channels,
    own: PeerId,
    own_consensus: String,
    file: PathBuf,
    view: Arc<watch::Sender<Arc<View>>>,
    /// Triggered if this peer is removed from the cluster.
    shutdown: Shutdown,
}

impl Follower {
    async fn run(&self) {
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        loop {
            let mut has_responded = false;
            let error = self.watch(&mut has_responded).await;
            if has_responded {
                backoff.reset();
            }
            tracing::debug!(%error, "lost the stream of peerset changes");
            self.publish_not_ready(&error);
            tokio::time::sleep(backoff.random_pause()).await;
        }
    }

    /// Processes the stream until it ends, and returns why it ended. Each message contains the whole peerset.
    async fn watch(&self, has_responded: &mut bool) -> Error {
        let channel = self.channels.to(ServiceKind::Consensus, &self.own, &self.own_consensus);
        let mut client = PeersClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut stream = match call("watch the peerset", WATCH_DEADLINE, client.watch(WatchCall {})).await {
            Ok(stream) => stream,
            Err(error) => return error,
        };
        loop {
            let view = match stream.message().await {
                Ok(Some(reply)) => {
                    follow_log_levels(&reply.log_levels);
                    View::try_from(reply)
                }
                Ok(None) => return Error::unavailable("consensus-svc ended the stream"),
                Err(status) => return explain(status),
            };
            match view {
                Ok(view) => self.update(view).await,
                Err(error) => return error,
            }
            *has_responded = true;
        }
    }

    async fn update(&self, mut view: View) {
        view.is_starting = !view.ready && self.view.borrow().is_starting;
        let changed = self.view.borrow().peerset != view.peerset;
        // Save before publishing, so that after a crash the service does not fall back to an older peerset.
        if changed && let Err(error) = save(&self.file, view.peerset.clone()).await {
            tracing::error!(%error, "cannot save the peerset");
        }
        let is_removed = view.peerset.member_status(&self.own) == MemberStatus::Removed;
        self.publish(view);
        if is_removed {
            tracing::warn!(peer = %self.own, "this peer was removed from the cluster; shutting down");
            self.shutdown.trigger();
        }
    }

    fn publish_not_ready(&self, error: &Error) {
        let view = View {
            leader: None,
            ready: false,
            is_starting: true,
            not_ready_reason: match error.code {
                Code::Unavailable | Code::OutcomeUnknown => format!("consensus-svc does not respond: {error}"),
                _ => error.to_string(),
            },
            ..View::clone(&self.view.borrow())
        };
        self.publish(view);
    }

    /// Notifies subscribers only if the view has changed.
    fn publish(&self, view: View) {
        self.view.send_if_modified(|current| {
            let is_changed = **current != view;
            if is_changed {
                *current = Arc::new(view);
            }
            is_changed
        });
    }
}

/// Applies the log levels that an administrator has set for this peer.
fn follow_log_levels(levels: &str) {
    if logs::levels().changed != levels
        && let Err(error) = logs::change_levels(levels)
    {
        tracing::warn!(%error, "cannot change the log levels");
    }
}

pub fn load_peerset(file: &Path) -> Result<Option<PeerSet>> {
    let named = |error: &dyn std::fmt::Display| Error::internal(format!("read {}: {error}", file.display()));
    match read_small(file, MAX_MESSAGE_BYTES as u64).map_err(|error| named(&error))? {
        None => Ok(None),
        Some(bytes) => types::PeerSet::decode(bytes.as_slice())
            .map_err(|error| named(&error))
            .and_then(|set| PeerSet::try_from(set).map_err(|error| named(&error)))
            .map(Some),
    }
}

async fn save(file: &Path, peerset: PeerSet) -> Result<()> {
    let path = file.to_owned();
    let bytes = types::PeerSet::from(peerset).encode_to_vec();
    let written = tokio::task::spawn_blocking(move || write_atomically(&path, &bytes, PRIVATE)).await;
    written
        .unwrap_or_else(|join| Err(std::io::Error::other(join)))
        .map_err(|error| Error::internal(format!("write {}: {error}", file.display())))
}
