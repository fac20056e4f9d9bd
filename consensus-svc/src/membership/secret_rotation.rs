//! Changes the cluster secret while the cluster runs.
//!
//! The leader chooses a new secret and sends it to all members. When all members have it on disk, they begin to use it.
//! When all of them use it, they refuse the old one. [`SecretChange`] is a replicated record of the progress, so that
//! the next leader can continue. Repeating a step is harmless.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::rpc::channel::call;
use pinfold_common::security::secret::{ClusterSecret, SecretFiles, Step};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::consensus::StoreSecretCall;
use pinfold_proto::consensus::secret_forward_client::SecretForwardClient;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types;
use pinfold_proto::types::rotate_secret_reply::Phase;
use pinfold_proto::types::{RotateSecretCall, RotateSecretReply, SecretDelay};

use super::checks::responding;
use super::secret_change::SecretChange;
use super::{Membership, invitations, propose};
use crate::cluster::{Cluster, Leader, Origin, Retry};

/// Deadline for a member to store the secret.
const STORE_DEADLINE: Duration = Duration::from_secs(5);
/// Interval between attempts to reach the members that have not completed the current phase.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Changes the cluster secret and reports the progress.
pub struct SecretRotation {
    membership: Arc<Membership>,
    /// The members that have not completed the current phase. Empty unless this peer leads.
    delays: Mutex<Vec<SecretDelay>>,
}

impl SecretRotation {
    pub fn new(membership: Arc<Membership>) -> SecretRotation {
        SecretRotation { membership, delays: Mutex::default() }
    }

    fn cluster(&self) -> &Cluster {
        &self.membership.cluster
    }

    /// Reports the progress of the latest change. If the request asks for a new change and none is in progress, starts
    /// one first.
    pub async fn rotate(&self, request: RotateSecretCall, origin: Origin) -> Result<RotateSecretReply> {
        self.cluster().at_leader(origin, &request, Retry::Never, |term| self.rotate_as_leader(term, &request)).await
    }

    async fn rotate_as_leader(&self, term: u64, request: &RotateSecretCall) -> Result<RotateSecretReply> {
        let cluster = self.cluster();
        let last = self.change();
        if request.start {
            if last.as_ref().is_some_and(SecretChange::is_running) {
                // Check that this peer still leads, because a newer leader may have completed the change.
                cluster.raft.read_index_in_term(term).await?;
            } else {
                // An invitation that is asked for from now on must get the new secret, and must not be ended.
                let _turn = self.membership.invitations.lock().await;
                self.check_members().await?;
                invitations::end_all(&self.membership, term).await?;
                self.begin(last.as_ref(), term).await?;
            }
        }
        let Some(change) = self.change() else { return Ok(RotateSecretReply::default()) };
        let peers = &cluster.state.facts().peers;
        let left_out = peers.members().filter(|row| change.left_out.contains(&row.node_id));
        let left_out = left_out.map(|row| peers.name(row.peer_id())).collect();
        Ok(RotateSecretReply { phase: change.phase.into(), delays: self.delays.lock().clone(), left_out })
    }

    fn change(&self) -> Option<SecretChange> {
        SecretChange::of(&self.cluster().state.facts().settings)
    }

    /// Fails if a member reports that it cannot change its secret. Ignores members that do not respond, because they
    /// are asked again later.
    async fn check_members(&self) -> Result<()> {
        for (row, checked) in self.at_all_members(&StoreSecretCall::default()).await {
            match checked {
                Err(error) if error.code == Code::Rejected => {
                    let peer = peer_from_bytes(&row.peer_id)?;
                    return Err(error.context(format!("change the cluster secret: peer {peer}")));
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Chooses a new secret and starts to distribute it. Does nothing if another change has begun since `last` was
    /// read.
    async fn begin(&self, last: Option<&SecretChange>, term: u64) -> Result<()> {
        // Admit no peer now, because the operator may be changing the secret to keep that peer out.
        let _guard = self.membership.admissions.lock().await;
        let is_chosen = |change: &SecretChange| self.cluster().tls.secrets().find(&change.fingerprint).is_some();
        if self.change().as_ref() != last || last.is_some_and(|last| last.is_running() && is_chosen(last)) {
            return Ok(());
        }
        let secret = ClusterSecret::generate();
        let change = SecretChange::begin(last, secret.fingerprint());
        propose(self.cluster(), term, Kind::Setting(change.to_setting())).await?;
        // If this peer crashes here, the next leader chooses another secret.
        self.store(&request(&change, &secret)).await?;
        self.delays.lock().clear();
        tracing::info!(secret = change.fingerprint, "changing the cluster secret");
        Ok(())
    }

    /// While this peer leads, continues a change in progress. When a change is complete, makes this peer refuse the old
    /// secret.
    pub async fn run(self: Arc<SecretRotation>, shutdown: Shutdown) {
        let mut facts = self.cluster().state.watch_facts();
        let work = async {
            loop {
                facts.mark_unchanged();
                let advanced = match self.change() {
                    Some(change) => self.advance(&change).await,
                    // This cluster has never changed its secret. But a peer that comes from another cluster may still
                    // accept an old secret.
                    None => self.accept_only_new(0).await,
                };
                match advanced {
                    Ok(()) => {}
                    // This peer's replicated state is older than its secret files, or this peer no longer leads. Try
                    // again later.
                    Err(error) if error.code == Code::Unavailable => {
                        tracing::debug!(%error, "cannot continue the change of the cluster secret yet")
                    }
                    Err(error) => tracing::warn!(%error, "cannot change the cluster secret"),
                }
                tokio::select! {
                    () = tokio::time::sleep(RETRY_INTERVAL) => {}
                    changed = facts.changed() => if changed.is_err() { return },
                }
            }
        };
        shutdown.race(work).await;
    }

    async fn advance(&self, change: &SecretChange) -> Result<()> {
        let cluster = self.cluster();
        if !change.is_running() {
            return self.accept_only_new(change.step).await;
        }
        let Some(term) = cluster.leading_term() else { return Ok(()) };
        let secrets = cluster.tls.secrets();
        let Some(secret) = secrets.find(&change.fingerprint) else {
            return match change.phase {
                // The previous leader failed before it could send the new secret to anyone, so choose another one.
                Phase::Distributing => self.begin(Some(change), term).await,
                Phase::Unspecified | Phase::Switching | Phase::Complete => {
                    Err(Error::internal("this peer leads, but does not have the new secret"))
                }
            };
        };
        let stored = self.at_all_members(&request(change, secret)).await;
        let mut delays = Vec::new();
        let mut left_out = Vec::new();
        for (row, stored) in stored {
            let Err(error) = stored else { continue };
            if self.is_given_up(&row).await {
                left_out.push(row.node_id);
            } else {
                delays.push(SecretDelay { peer_id: row.peer_id, peername: row.name, reason: error.message });
            }
        }
        let is_complete = delays.is_empty();
        *self.delays.lock() = delays;
        if !is_complete {
            return Ok(());
        }
        let next = SecretChange { left_out, ..change.next() };
        if next.phase == Phase::Complete {
            // Refuse the old secret before the proposal, because the leader admits new peers as soon as the proposal is
            // committed.
            self.accept_only_new(change.step).await?;
        }
        propose(cluster, term, Kind::Setting(next.to_setting())).await?;
        tracing::info!(
            phase = change.phase.as_str_name(),
            "every member has completed this step of changing the cluster secret"
        );
        Ok(())
    }

    /// Whether a member is silent, and is to be removed or replaced. The change does not wait for it, because neither may
    /// be possible before a new peer has joined. It stays a member until its copies have been checked.
    async fn is_given_up(&self, row: &types::Peer) -> bool {
        let cluster = self.cluster();
        let is_leaving = row.removing || invitations::is_open(&cluster.state.facts().settings, row.node_id);
        is_leaving && responding(cluster, &BTreeSet::from([row.node_id]), 1).await == 0
    }

    /// Sends a request to all other members, and carries it out on this peer.
    async fn at_all_members(&self, request: &StoreSecretCall) -> Vec<(types::Peer, Result<()>)> {
        let facts = self.cluster().state.facts();
        let members: Vec<types::Peer> = facts.peers.members().cloned().collect();
        join_all(members.into_iter().map(|row| async move {
            let stored = self.at_member(&row, request).await;
            (row, stored)
        }))
        .await
    }

    async fn at_member(&self, row: &types::Peer, request: &StoreSecretCall) -> Result<()> {
        let cluster = self.cluster();
        if row.node_id == cluster.node_id {
            return self.store(request).await;
        }
        let mut client = SecretForwardClient::new(cluster.consensus_channel(&peer_from_bytes(&row.peer_id)?)?);
        call("store the cluster secret", STORE_DEADLINE, client.store(request.clone())).await.map(drop)
    }

    /// Carries out a request from the leader.
    pub async fn store_for(&self, caller: PeerId, request: StoreSecretCall) -> Result<()> {
        if self.cluster().leadership.borrow().leader != Leader::Other(caller) {
            return Err(Error::unavailable(format!("peer {caller} does not lead, as far as this peer knows")));
        }
        self.store(&request).await
    }

    async fn store(&self, request: &StoreSecretCall) -> Result<()> {
        let request = request.clone();
        let used = self.cluster().tls.secrets().used;
        self.with_files(move |files, cluster_id| {
            let step = Step { cluster_id, number: request.step };
            let new = || ClusterSecret::from_bytes(&request.secret);
            match request.phase() {
                Phase::Unspecified => files.check_replaceable(&used),
                Phase::Distributing => files.accept(step, &used, &new()?),
                Phase::Switching => files.replace(step, &used, &new()?),
                Phase::Complete => Err(Error::invalid("this phase needs no request")),
            }
        })
        .await
    }

    /// Makes this peer refuse all old secrets. Call this only when every member uses the new one.
    async fn accept_only_new(&self, number: u64) -> Result<()> {
        if self.cluster().tls.secrets().accepted.len() <= 1 {
            return Ok(());
        }
        self.with_files(move |files, cluster_id| files.accept_only_configured(Step { cluster_id, number })).await
    }

    /// Changes the secret files on a blocking thread.
    async fn with_files(&self, change: impl FnOnce(&SecretFiles, &[u8]) -> Result<()> + Send + 'static) -> Result<()> {
        let files = SecretFiles::new(&self.cluster().config.folder);
        let cluster_id = self.cluster().raft.cluster_id().to_vec();
        let changed = tokio::task::spawn_blocking(move || change(&files, &cluster_id)).await;
        changed.map_err(|error| Error::internal(format!("change the cluster secret: {error}")))?
    }
}

fn request(change: &SecretChange, secret: &ClusterSecret) -> StoreSecretCall {
    StoreSecretCall { step: change.step, phase: change.phase.into(), secret: secret.as_bytes().to_vec() }
}
