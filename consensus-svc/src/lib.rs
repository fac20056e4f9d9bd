//! The consensus service: replicates the pinset and the membership of a cluster with Raft, and stores them in SQLite.
//!
//! The service owns `raft/` and `member.json` in the peer's folder. It accepts pin requests, manages the membership,
//! removes expired pins and re-replicates the pins of failed peers. It asks monitors which peers are running and which
//! of them should hold a pin. It asks connectors what their IPFS nodes hold, but never contacts an IPFS node itself.
//!
//! A request takes this path: [`grpc`] decodes it, [`coordinator`] turns it into a command, [`raft`] replicates the
//! command to a majority, [`pinset`] applies it, [`store`] saves the result, and [`cluster::changes`] sends it to the services
//! that follow the pinset. [`membership`] handles peers that join and leave.
//!
//! # Modules
//!
//! - `cluster/`: who leads, how a request reaches the leader (`forwarding.rs`), how a command is committed.
//! - `coordinator/`: requests to pin and unpin. `allocation/` asks monitors which peers get a pin.
//! - `completion/` records which pins have been stored, and ends requests that have expired or whose successor is
//!   complete.
//! - `copies/` says which pins have enough copies, from the view in `cluster/view/` and by asking their holders.
//! - `names/`: publishes versions, and moves names when they are complete.
//! - `membership/`: founding, joining, replacing, draining and removing; guessed addresses, clones and restored
//!   snapshots; changes of the cluster secret. Raft's configuration follows the peerset.
//! - `repin/`: detects failed peers, moves their pins, restores the spread, and rebalances. `plan/` decides (pure);
//!   `plan/copies.rs` says whether a pin is lost, and `plan/balance.rs` which copies move.
//! - `space/`: measures pins, and reports the usage. `charges.rs` adds up what a user pays for, `ledger.rs` keeps the
//!   records of unfinished uploads, `unpinned/` those of uploads without a pin, and `fetches.rs` stops fetches that exceed a
//!   quota. Sums and records are part of the state (`pinset/tally.rs`, `reservations.rs`, `unpinned.rs`).
//! - `survival/`: predicts outages, from the sums for each set of holders (`pinset/census.rs`).
//! - `clocks/` says whether the clocks of the voters agree, and `accounts/` has the users and tokens of the APIs.
//! - `pinset/` is the replicated state machine (pure). `votes.rs` says who votes.
//! - `raft/`: the only module that uses openraft. `election.rs` has the timers, which follow the round trips.
//! - `store/`: the only module that uses sqlx, for `log.db` and `state.db`.
//! - `settings/`: log levels, and the record of the content backups.
//! - `folder/`: the files of a peer, with their checks, repairs and backups. `offline/` has the commands for a stopped peer.
//!
//! # A pin request
//!
//! 1. A follower sends it to the leader (`coordinator/forward.rs`). A request key makes it safe to retry.
//! 2. The leader groups queued requests into a batch (`queue.rs`), and reads the existing pins (`decide.rs`). For each
//!    request, `proposal.rs` applies `rules.rs`: they replace this user's request, and combine it with those of other
//!    users (`pinset/owners.rs`). Then `quotas.rs` checks the user's limits.
//! 3. It asks its monitor once for the allocations that the batch lacks. The decision becomes one log entry
//!    (`propose.rs`, `raft/node.rs`).
//! 4. Every peer applies the entry (`raft/state_machine.rs`, `pinset/`, `store/state/`). If a pin has changed since it
//!    was read, the leader decides again, for at most three attempts.
//! 5. The leader asks the holders for complete copies in rounds. It logs that the pin is stored, and its size, with
//!    which its users are charged. Requests that have waited for this pin as their successor end when it has enough
//!    copies.
//!
//! # A version of a name
//!
//! `rehearse` in `names/mod.rs` refuses a publication before its upload. Afterwards, the leader computes the new state
//! of the name (`decide.rs`, `publishing.rs`), pins the version, and commits it as *pending*. A preview is only stored.
//! When the version has enough complete copies, `upkeep.rs` moves the name. It unpins the versions that the name no
//! longer keeps after a delay, for running downloads.

pub mod accounts;
pub mod allocation;
pub mod clocks;
pub mod cluster;
mod completion;
pub mod config;
pub mod coordinator;
mod copies;
pub mod error;
pub mod folder;
pub mod grpc;
pub mod membership;
mod metric_help;
mod names;
pub mod offline;
pub mod pinset;
mod program;
pub mod raft;
pub mod repin;
pub mod settings;
mod space;
pub mod store;
pub mod survival;

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::machine::member::{Member, PlannedJoin, RemovedMarker};
use pinfold_common::program::server;
pub use pinfold_common::program::service::Listeners;
use pinfold_common::program::workers::Worker;
use pinfold_common::rpc::audience::{MemberStatus, Members};
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::tls::{ServiceKind, Tls};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::{essential, finite};
use pinfold_common::{PeerId, telemetry};
use pinfold_http::serve_metrics;
use pinfold_proto::ids::PeerBytes;
pub use program::main;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tonic::service::Routes;

use crate::allocation::Allocator;
use crate::cluster::{Cluster, Leadership};
use crate::config::Config;
use crate::coordinator::Coordinator;
use crate::error::{Error, Result};
use crate::folder::startup::StartPlan;
use crate::folder::state_folder::{Replacement, StateFolder};
use crate::membership::{Expulsion, Joined, Membership, Relocation, SecretRotation, Way};
use crate::raft::{Links, Node};
use crate::repin::Repin;
use crate::settings::log_levels::LogLevels;
use crate::store::{State, Stores};

/// Maximum time to wait for all tasks during shutdown. The servers have shorter deadlines of their own.
const END_DEADLINE: Duration = Duration::from_secs(7);

/// Runs this service until `shutdown`, the removal of this peer, or an error. All files are closed on return, except
/// after a disk error.
pub async fn run(mut config: Config, listeners: Listeners, shutdown: Shutdown) -> Result<()> {
    telemetry::describe(metric_help::TEXTS);
    let (mut folder, mut stores, mut plan) = open(&config).await?;
    let tls =
        Tls::of_peer(&config.folder, &config.wire_version, &config.secret, &config.identity, ServiceKind::Consensus)?;
    let ports = Ports::new(listeners)?;
    loop {
        let channels = Channels::with_hints(tls.clone(), config.hints());
        let member = match plan {
            StartPlan::Restart(member) => member,
            StartPlan::Found(member) => {
                member.save(&config.folder).map_err(Error::disk)?;
                member
            }
            StartPlan::SetAside(member) => {
                stores.close().await;
                replace_by_empty_state(&config, &folder, &member).await?;
                drop(folder);
                (folder, stores, plan) = open(&config).await?;
                continue;
            }
            StartPlan::Join(way) => {
                let Some(Joined::As(member)) = join(&config, &way, &ports, tls.clone(), &channels, &shutdown).await?
                else {
                    stores.close().await;
                    return Ok(());
                };
                member.save(&config.folder).map_err(Error::disk)?;
                member
            }
            StartPlan::Renew(old, way) => match join(&config, &way, &ports, tls.clone(), &channels, &shutdown).await? {
                Some(Joined::As(new)) => {
                    plan = StartPlan::SetAside(new);
                    continue;
                }
                Some(Joined::Removed(reason)) => {
                    stores.close().await;
                    drop(folder);
                    return Err(folder::state_folder::removed(&set_aside(&config, &old, &reason)?, &config.folder));
                }
                None => {
                    stores.close().await;
                    return Ok(());
                }
            },
        };
        let member = match prepare_start(&mut config, member, &stores, &channels).await {
            Ok(member) => member,
            Err(error) => {
                stores.close().await;
                return Err(error);
            }
        };
        let ended =
            serve_member(&config, member.clone(), stores.clone(), ports.listen()?, tls.clone(), &channels, &shutdown);
        match ended.await? {
            Ended::Stopped => return Ok(()),
            Ended::NotLeft(reason) => return Err(Error::NotLeft(reason)),
            Ended::Left => {
                drop(folder);
                return set_aside(&config, &member, "left the cluster on shutdown").map(drop);
            }
            Ended::Removed(reason) => {
                drop(folder);
                return Err(folder::state_folder::removed(&set_aside(&config, &member, &reason)?, &config.folder));
            }
            Ended::Clone(original) => return Err(Error::Refused(membership::clone_text(&config, &original))),
            Ended::Moved(Relocation { ip, found }) => {
                tracing::warn!(before = config.addresses.consensus, %ip, "this peer announces another address from now on");
                Member { guessed_address: Some(ip), ..member }.save(&config.folder).map_err(Error::disk)?;
                config.known_peers.splice(0..0, found);
                drop(folder);
                (folder, stores, plan) = open(&config).await?;
            }
            Ended::LostEntries(planned) => {
                tracing::warn!(
                    "this peer has lost log entries, as after restoring a snapshot; it joins again as a new node"
                );
                planned.save(&config.folder).map_err(Error::disk)?;
                drop(folder);
                (folder, stores, plan) = open(&config).await?;
            }
            // Requests were accepted until Raft stopped, so only this check is final.
            Ended::Joined(_) if !membership::is_empty(&stores.state) => {
                tracing::warn!("this peer stays in its own cluster, which has just got a pin or a member");
                drop(folder);
                (folder, stores, plan) = open(&config).await?;
            }
            Ended::Joined(next) => plan = StartPlan::SetAside(next),
        }
    }
}

/// Chooses the address to announce, and fails if this peer must not vote.
async fn prepare_start(config: &mut Config, member: Member, stores: &Stores, channels: &Channels) -> Result<Member> {
    let peers = &stores.state.facts().peers;
    let chosen = membership::choose_address(config, &member, peers);
    *config = config.at(chosen);
    if let Some(original) = membership::find_original(config, channels, peers, member.node_id).await {
        return Err(Error::Refused(membership::clone_text(config, &original)));
    }
    // A machine that starts before its network returns to the earlier address.
    let guessed_address = chosen.or(member.guessed_address);
    folder::startup::count_start(config, Member { guessed_address, ..member }, stores).await
}

/// Locks the state folder, opens the stores and decides how to start.
async fn open(config: &Config) -> Result<(StateFolder, Stores, StartPlan)> {
    folder::state_folder::finish_replacement(&config.raft_folder, &config.folder, config.backups_rotate)?;
    let folder = StateFolder::lock(&config.raft_folder)?;
    let found = folder.examine(&config.folder)?;
    match Stores::is_of_older_format(folder.path()).await {
        Ok(true) => {
            let kept = folder::state_folder::copy_aside(&config.raft_folder, &config.folder, config.backups_rotate)?;
            tracing::warn!(copy = %kept.display(), "migrating data of an older format; a copy is kept");
        }
        Err(error @ store::Error::InUse(_)) => return Err(error.into()),
        // Ignore a format that cannot be read. When the stores are opened below, the data is repaired or the error is
        // reported.
        Ok(false) | Err(_) => {}
    }
    let stores = folder::repair::open(config, folder.path())
        .await
        .map_err(|error| folder::state_backup::explain_downgrade(config, error))?;
    match folder::startup::plan(config, found, &stores) {
        Ok(plan) => Ok((folder, stores, plan)),
        Err(error) => {
            stores.close().await;
            Err(error)
        }
    }
}

/// Moves the data of this peer's own cluster aside, and saves its new membership together with an empty log. After a
/// crash, the peer has both or neither.
async fn replace_by_empty_state(config: &Config, folder: &StateFolder, member: &Member) -> Result<()> {
    let replacement = Replacement::begin(folder.path())?;
    Stores::open(replacement.path()).await?.close().await;
    replacement.commit(&config.folder, member, config.backups_rotate).map(drop)
}

/// The bound ports. They stay open while the servers are replaced, for example when this peer has joined a cluster.
struct Ports {
    grpc: std::net::TcpListener,
    metrics: Option<std::net::TcpListener>,
}

impl Ports {
    fn new(listeners: Listeners) -> Result<Ports> {
        let metrics = listeners.metrics.map(TcpListener::into_std).transpose().map_err(listener_error)?;
        Ok(Ports { grpc: listeners.grpc.into_std().map_err(listener_error)?, metrics })
    }

    fn listen(&self) -> Result<Listeners> {
        let listen = |port: &std::net::TcpListener| TcpListener::from_std(port.try_clone()?);
        let metrics = self.metrics.as_ref().map(listen).transpose().map_err(listener_error)?;
        Ok(Listeners { grpc: listen(&self.grpc).map_err(listener_error)?, metrics })
    }
}

fn listener_error(error: std::io::Error) -> pinfold_common::Error {
    pinfold_common::Error::internal(format!("cannot duplicate the listener: {error}"))
}

/// Moves this peer's state aside after the peer has left its cluster or was removed. First writes a marker that
/// prevents the next start, even if this process stops before the state is moved.
fn set_aside(config: &Config, member: &Member, reason: &str) -> Result<RemovedMarker> {
    tracing::warn!(reason, "this peer is no longer a member: moving its state aside and stopping");
    let marker = folder::startup::mark_removed(config, member, reason)?;
    folder::state_folder::set_aside(&config.raft_folder, &config.folder, config.backups_rotate)?;
    Ok(marker)
}

/// Asks cluster members to admit this peer, and answers status requests meanwhile. Returns `None` on shutdown.
async fn join(
    config: &Config,
    way: &Way,
    ports: &Ports,
    tls: Arc<Tls>,
    channels: &Channels,
    shutdown: &Shutdown,
) -> Result<Option<Joined>> {
    let until_joined = shutdown.child();
    let (reason, why) = watch::channel("asking to join a cluster".to_owned());
    // The channel holds one invitation. If a second member invites this peer at the same time, that member gets an
    // error.
    let (invitations, mut invited) = mpsc::channel(1);
    let peer_id = config.identity.peer_id.to_bytes();
    let joining = grpc::Joining {
        peer_id,
        instance: config.instance,
        is_returning: way.planned.returns,
        raft_folder: config.raft_folder.clone(),
        invitations,
        reason: why,
        shutdown: until_joined.clone(),
    };
    let routes = grpc::joining_routes(joining);
    let tasks = serve(ports.listen()?, tls, Arc::new(NoMembers), routes, &until_joined);
    let joined = membership::join(config, channels, way, &reason, &mut invited, &until_joined).await;
    until_joined.trigger();
    finish(tasks).await;
    match joined {
        Some(joined) => Ok(Some(joined)),
        None => Ok(until_joined.outcome().map(|()| None)?),
    }
}

/// Starts the servers on both ports.
fn serve(
    listeners: Listeners,
    tls: Arc<Tls>,
    members: Arc<dyn Members>,
    routes: Routes,
    shutdown: &Shutdown,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let serving = server::serve(listeners.grpc, tls, members, routes, shutdown.clone());
    tasks.spawn(essential("gRPC server", serving, shutdown.clone()));
    if let Some(listener) = listeners.metrics {
        let serving = serve_metrics(listener, shutdown.clone());
        tasks.spawn(essential("metrics server", serving, shutdown.clone()));
    }
    tasks
}

/// The member list of a peer without a cluster, which is empty.
struct NoMembers;

impl Members for NoMembers {
    fn member_status(&self, _peer: &PeerId) -> MemberStatus {
        MemberStatus::Unknown
    }
}

/// The members according to the replicated peerset.
struct MembersFromState(State);

impl Members for MembersFromState {
    fn member_status(&self, peer: &PeerId) -> MemberStatus {
        let facts = self.0.facts();
        let bytes = peer.to_bytes();
        if facts.peers.member(PeerBytes::of(&bytes)).is_some() {
            MemberStatus::Member
        } else if facts.peers.was_removed(PeerBytes::of(&bytes)) {
            MemberStatus::Removed
        } else {
            MemberStatus::Unknown
        }
    }
}

/// Why this peer has stopped serving its cluster, unless there was an error.
enum Ended {
    Stopped,
    /// This peer left the cluster, because `leave_on_shutdown` is set.
    Left,
    /// This peer should have left the cluster, but could not.
    NotLeft(String),
    /// Another peer removed this peer.
    Removed(String),
    /// Another cluster has admitted this peer, whose own cluster was empty.
    Joined(Member),
    /// The original of this peer runs at this address.
    Clone(String),
    Moved(Relocation),
    /// This node must make way for a new one.
    LostEntries(PlannedJoin),
}

async fn serve_member(
    config: &Config,
    member: Member,
    stores: Stores,
    listeners: Listeners,
    tls: Arc<Tls>,
    channels: &Channels,
    shutdown: &Shutdown,
) -> Result<Ended> {
    // Check the log to see whether this peer is new, because Raft reports its status only some time after its start.
    let is_new = stores.log.status().last.is_none() && stores.log.vote().is_none();
    let founders =
        if is_new && member.node_id & pinset::JOINER_BIT == 0 { membership::founders(config)? } else { None };
    membership::check_role(config, &stores.state.facts().peers, member.node_id, founders.is_some())?;
    let raft = Node::start(raft::Start {
        config: config.raft.clone(),
        cluster_id: member.cluster_id.clone(),
        node_id: member.node_id,
        stores: stores.clone(),
        links: Links::new(&tls, &config.hints()),
        introduction: membership::introduction(config, &member)?,
    })
    .await
    .map_err(|error| fatal(&stores, error))?;
    let (leadership, watched) = watch::channel(Leadership::UNKNOWN);
    let own = config.identity.peer_id;
    let cluster = Arc::new(Cluster {
        config: config.clone(),
        own,
        own_bytes: own.into(),
        successions: Default::default(),
        copies: Default::default(),
        quota_turn: Default::default(),
        credits: Default::default(),
        node_id: member.node_id,
        state: stores.state.clone(),
        raft: raft.clone(),
        tls: tls.clone(),
        channels: channels.clone(),
        leadership: watched,
    });
    let allocator = Arc::new(Allocator::new(cluster.clone()));
    let repin = Arc::new(Repin::new(cluster.clone(), allocator.clone()));
    let membership = Arc::new(Membership::new(cluster.clone(), repin.clone()));
    let secret = Arc::new(SecretRotation::new(membership.clone()));
    // Stops the tasks of this service. This happens later than `shutdown`, because the tasks must run while this peer
    // hands over its leadership.
    let end = Shutdown::new();
    let coordinator = Coordinator::start(cluster.clone(), allocator.clone(), end.clone());
    let backups = Worker::in_one_step("backups", "pin");
    let state_check = Worker::in_one_step("state-check", "pin");
    let names = Arc::new(names::Registry::new(cluster.clone(), coordinator.clone()));
    let services = grpc::Services {
        names: names.clone(),
        workers: vec![backups.clone(), state_check.clone()],
        cluster: cluster.clone(),
        coordinator,
        membership: membership.clone(),
        repin: repin.clone(),
        allocator: allocator.clone(),
        secret: secret.clone(),
        log_levels: LogLevels::default(),
        unfinished: Arc::default(),
        shutdown: end.clone(),
        export_permit: Arc::new(Semaphore::new(1)),
        backup_permit: Arc::new(Semaphore::new(1)),
    };
    let members = Arc::new(MembersFromState(stores.state.clone()));
    let mut tasks = serve(listeners, tls, members, services.routes(), &end);
    let failed = raft.failed();
    if let Some(founders) = founders
        && let Err(error) = raft.initialize(&founders).await
    {
        raft.shutdown().await;
        end.trigger();
        return Err(pinfold_common::Error::from(error).into());
    }
    let stop = || end.clone();
    tasks.spawn(essential("leader tracker", cluster::track_leader(cluster.clone(), leadership, stop()), stop()));
    tasks.spawn(finite("founding", membership::found(cluster.clone(), member.cluster_id.clone(), stop()), stop()));
    tasks.spawn(finite("joining", membership::join_when_possible(membership.clone(), stop()), stop()));
    tasks.spawn(essential("membership supervisor", membership::supervise(membership.clone(), stop()), stop()));
    tasks.spawn(essential("pending members", membership::resolve_pending_members(cluster.clone(), stop()), stop()));
    tasks.spawn(essential("cluster secret", secret.run(stop()), stop()));
    tasks.spawn(essential("invitations", membership::invitations::end_obsolete(membership.clone(), stop()), stop()));
    tasks.spawn(essential("removals", membership::finish_removals(membership.clone(), stop()), stop()));
    tasks.spawn(essential("contact reports", repin::contacts::report(cluster.clone(), repin.clone(), stop()), stop()));
    tasks.spawn(essential("expiry", completion::expiry::run(cluster.clone(), stop()), stop()));
    tasks.spawn(essential("completion", completion::run(cluster.clone(), stop()), stop()));
    tasks.spawn(essential("names", names.run(stop()), stop()));
    tasks.spawn(essential("usage records", space::run(cluster.clone(), stop()), stop()));
    tasks.spawn(essential("reservations", space::ledger::expire(cluster.clone(), stop()), stop()));
    tasks.spawn(essential("uploads without a pin", space::unpinned::upkeep::run(cluster.clone(), stop()), stop()));
    tasks.spawn(essential("backup metric", settings::content_backups::export_metric(cluster.clone(), stop()), stop()));
    tasks.spawn(essential("allocation prefetcher", allocator.prefetch(stop()), stop()));
    tasks.spawn(essential("re-pinning", repin::run(repin.clone(), stop()), stop()));
    tasks.spawn(finite("administrator reset", accounts::carry_out_reset(cluster.clone(), stop()), stop()));
    tasks.spawn(finite("backups", folder::state_backup::run(cluster.clone(), backups, stop()), stop()));
    tasks.spawn(finite("state verification", folder::scrub::run(cluster.clone(), state_check, stop()), stop()));
    let ended = tokio::select! {
        ended = stopped(&membership, &cluster, shutdown) => Ok(ended),
        member = membership.joined_other_cluster() => Ok(Ended::Joined(member)),
        expulsion = expulsion(membership.clone(), &cluster, end.clone()) => Ok(match expulsion {
            Expulsion::Removed(_) if shutdown.is_triggered() => Ended::Left,
            Expulsion::Removed(reason) => Ended::Removed(reason),
            Expulsion::Clone(original) => Ended::Clone(original),
        }),
        relocation = membership::follow_address(&membership) => Ok(Ended::Moved(relocation)),
        planned = membership::renewal_is_due(&cluster) => Ok(Ended::LostEntries(planned)),
        error = failed => Err(error),
        error = end.failed() => Err(error),
    };
    let ended = ended.map_err(|error| fatal(&stores, error));
    if let Err(error @ Error::Store(_)) = ended {
        // Write nothing after a disk error.
        end.trigger();
        return Err(error);
    }
    write_peerstore(&cluster);
    // Raft first hands over the leadership. Requests that arrive in the meantime are forwarded to the next leader.
    raft.shutdown().await;
    end.trigger();
    finish(tasks).await;
    ended
}

/// Returns the error with which this service ends. After a storage error, other parts fail too, so the storage error is
/// reported as the cause.
fn fatal(stores: &Stores, error: pinfold_common::Error) -> Error {
    stores.failure().get().map_or(Error::Common(error), Error::Store)
}

/// Waits for `shutdown`. Then leaves the cluster if `leave_on_shutdown` is set and this peer was ready.
async fn stopped(membership: &Membership, cluster: &Cluster, shutdown: &Shutdown) -> Ended {
    let mut leadership = cluster.leadership.clone();
    let ready = leadership.wait_for(|leadership| leadership.is_ready());
    let was_ready = shutdown.race(ready).await.is_some_and(|leadership| leadership.is_ok());
    shutdown.triggered().await;
    match cluster.config.leave_on_shutdown {
        Some(timeout) if was_ready => match membership::leave(membership, timeout).await {
            // Wait forever. The task `expulsion` ends the service when it notices that this peer has left the cluster.
            Ok(()) => std::future::pending().await,
            Err(error) => {
                tracing::error!(%error, "cannot leave the cluster; this peer stops, but it stays a member and keeps its data");
                Ended::NotLeft(format!("leave the cluster: {error}; this peer is still a member, and its data is kept"))
            }
        },
        Some(_) | None => Ended::Stopped,
    }
}

/// Waits until this peer has been removed and Raft no longer needs its vote, or until it turns out to be a clone.
async fn expulsion(membership: Arc<Membership>, cluster: &Cluster, end: Shutdown) -> Expulsion {
    let mut removed = cluster.raft.removed();
    let by_raft = async {
        if removed.wait_for(|removed| *removed).await.is_err() {
            std::future::pending::<()>().await;
        }
        "another node's Raft reported the removal".to_owned()
    };
    let by_member = async {
        match membership::announce(membership, end).await {
            Some(expulsion) => expulsion,
            None => std::future::pending().await,
        }
    };
    let reason = tokio::select! {
        reason = membership::removed(cluster) => reason,
        expulsion = by_member => match expulsion {
            Expulsion::Removed(reason) => reason,
            Expulsion::Clone(_) => return expulsion,
        },
        reason = by_raft => reason,
    };
    tracing::warn!(reason, "this peer was removed from its cluster");
    membership::wait_until_out_of_raft(cluster).await;
    Expulsion::Removed(reason)
}

/// Waits until all tasks have ended, or the deadline has passed.
async fn finish(mut tasks: JoinSet<()>) {
    let ended = async { while tasks.join_next().await.is_some() {} };
    if tokio::time::timeout(END_DEADLINE, ended).await.is_err() {
        tracing::warn!("requests were still running when the shutdown deadline passed");
    }
}

/// Saves the addresses of the other members, one multiaddress per line. After a restart, they help this peer to find
/// the others, even if it has lost its state. A failure is only logged, because the file is not essential.
fn write_peerstore(cluster: &Cluster) {
    let facts = cluster.state.facts();
    if !facts.has_admitted(cluster.node_id) {
        // This peer does not know the members yet. Keep the addresses from `ctl init`, because a founder needs them.
        return;
    }
    let others = facts.peers.members().filter(|row| row.node_id != cluster.node_id);
    let lines: String = others.flat_map(|row| &row.multiaddresses).map(|address| format!("{address}\n")).collect();
    let path = &cluster.config.peerstore;
    if let Err(error) = pinfold_common::files::write_atomically(path, lines.as_bytes(), pinfold_common::files::PRIVATE)
    {
        tracing::warn!(%error, path = %path.display(), "cannot write the peerstore");
    }
}
