//! Decides with which IPFS node the connector runs. While the disk of the embedded node is absent or has failed, the
//! connector runs without a node, so that it can say so, and holds no file of that disk open.

use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use ipfs_gateway::Denylist;
use ipfs_network::names::Records;
use ipfs_node::{EmbeddedConfig, EmbeddedNode, Reader, Sources};
use pinfold_common::idle::doze;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::{essential, finite};
use pinfold_common::{Error, Result};
use pinfold_transfer::Arrivals;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::data_folder::DataFolder;
use crate::disks::{Failure, Fault};
use crate::gateway::{BesideKubo, GatewayPorts, Holders, Pinset};
use crate::kubo::KuboNode;
use crate::layout::Layout;
use crate::network::{self, Participant};
use crate::node::{AbsentNode, PeerExchange};
use crate::{Backend, Config, Listeners, Surroundings, run_with};

/// Interval at which the connector looks whether its stage is still the right one.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum time for which a node on a failed disk may take to close.
const CLOSE_DEADLINE: Duration = Duration::from_secs(10);

#[derive(Clone, PartialEq, Eq)]
enum Stage {
    Writable,
    /// The node only serves what it has.
    ReadOnly,
    /// Contains the reason.
    Absent(String),
}

/// Returns without an error also when an attempt to move the index has ended.
pub async fn run_until_index_moves(
    config: &Config,
    listeners: &Listeners,
    surroundings: &Surroundings,
    shutdown: &Shutdown,
) -> Result<()> {
    let Some(layout) = &surroundings.layout else { return run(config, listeners, surroundings, shutdown).await };
    let end = shutdown.child();
    let running = run(config, listeners, surroundings, &end).inspect(|_| end.trigger());
    let (ran, moving) = tokio::join!(running, end.race(layout.due_move()).inspect(|_| end.trigger()));
    let Some(moving) = moving.flatten().filter(|_| ran.is_ok() && !shutdown.is_triggered()) else {
        return ran.and(shutdown.outcome());
    };

    let end = shutdown.child();
    let why = format!("the index is moving to {}", moving.target.display());
    let waiting = without_node(config.clone(), duplicate(listeners)?, surroundings, &why, &end);
    let (ran, _) = tokio::join!(waiting, shutdown.race(layout.carry_out(moving)).inspect(|_| end.trigger()));
    ran.and(shutdown.outcome())
}

/// Runs one stage after the other, until `shutdown` or an error that no disk explains.
async fn run(config: &Config, listeners: &Listeners, surroundings: &Surroundings, shutdown: &Shutdown) -> Result<()> {
    // The failure with which not even a read-only node could run.
    let mut fatal = None;
    loop {
        if shutdown.race(surroundings.disks.begin_anew()).await.is_none() {
            return shutdown.outcome();
        }
        let stage = due_stage(config, surroundings, &Stage::Absent(String::new()), fatal.as_ref());
        let end = shutdown.child();
        let running = async {
            let ran = match &stage {
                Stage::Absent(why) => {
                    without_node(config.clone(), duplicate(listeners)?, surroundings, why, &end).await
                }
                Stage::Writable | Stage::ReadOnly => {
                    with_node(config.clone(), duplicate(listeners)?, surroundings.clone(), &stage, end.clone()).await
                }
            };
            end.trigger();
            ran
        };
        let watching = end.race(async {
            // A node that is open goes on serving when its disk turns read-only.
            let mut now = stage.clone();
            loop {
                doze(POLL_INTERVAL).await;
                match due_stage(config, surroundings, &now, fatal.as_ref()) {
                    Stage::ReadOnly if now == Stage::Writable => now = Stage::ReadOnly,
                    due if due != now => return end.trigger(),
                    Stage::Writable | Stage::ReadOnly | Stage::Absent(_) => {}
                }
            }
        });
        let (ran, _) = tokio::join!(running, watching);
        if shutdown.is_triggered() {
            return ran.and(shutdown.outcome());
        }
        fatal = None;
        if let Err(error) = ran {
            shutdown.race(surroundings.disks.try_all()).await;
            let failure = store_failure(config, surroundings);
            if failure.is_none() || matches!(stage, Stage::Absent(_)) {
                return Err(error);
            }
            tracing::warn!(%error, "the IPFS node cannot run on its disk");
            fatal = failure.filter(|_| stage == Stage::ReadOnly);
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn store_failure(config: &Config, surroundings: &Surroundings) -> Option<Failure> {
    let Backend::Embedded(embedded) = &config.backend else { return None };
    surroundings.disks.failure().filter(|failure| failure.folder == embedded.folder)
}

fn due_stage(config: &Config, surroundings: &Surroundings, now: &Stage, fatal: Option<&Failure>) -> Stage {
    let has_node = !matches!(now, Stage::Absent(_));
    let Some(failure) = store_failure(config, surroundings) else {
        let obstacle = surroundings.data_folder.as_ref().filter(|_| !has_node).and_then(DataFolder::obstacle);
        return obstacle.map_or(Stage::Writable, Stage::Absent);
    };
    match failure.fault {
        Fault::ReadOnly if fatal != Some(&failure) => Stage::ReadOnly,
        // Closing the node would hang too.
        Fault::Hanging if has_node => now.clone(),
        Fault::ReadOnly | Fault::Hanging | Fault::Failing | Fault::Vanished | Fault::Foreign => {
            Stage::Absent(failure.to_string())
        }
    }
}

async fn without_node(
    mut config: Config,
    listeners: Listeners,
    surroundings: &Surroundings,
    why: &str,
    end: &Shutdown,
) -> Result<()> {
    tracing::error!("{why}");
    config.turn_gateway_off();
    let node = Arc::new(AbsentNode::new(why.to_owned()));
    tokio::select! {
        ran = run_with(config, listeners, node.clone(), None, surroundings.clone(), end.clone()) => ran,
        () = node.refuse_scrubs() => Ok(()),
    }
}

async fn with_node(
    mut config: Config,
    listeners: Listeners,
    surroundings: Surroundings,
    stage: &Stage,
    shutdown: Shutdown,
) -> Result<()> {
    let (channels, peers, own) = (surroundings.channels.clone(), surroundings.peers.clone(), config.tls.own());
    let disks = surroundings.layout.as_ref().map(Layout::disks).unwrap_or_default();
    // The loss of an index alone costs no block.
    if let Some(data_folder) = surroundings.data_folder.as_ref().filter(|_| disks.is_empty()) {
        data_folder.note_if_emptied();
    }
    let gateway = match &config.gateway {
        Some(gateway) => gateway.port.open(GatewayPorts::bind(gateway.clone())).await?,
        None => None,
    };
    if gateway.is_none() {
        config.turn_gateway_off();
    }
    let others = Arc::new(PeerExchange::new(channels.clone(), peers.clone()));
    let holders = Holders::new(channels.clone(), peers.clone());
    let address = listeners.grpc.local_addr().map_err(|error| Error::internal(format!("read a socket: {error}")))?;
    let arrivals = Arrivals::new(channels.clone(), peers.clone(), config.consensus.clone(), address.to_string());
    let pinset = Pinset::new(channels.to(ServiceKind::Consensus, &own, &config.consensus), arrivals);
    let names = || {
        pinfold_common::model::names::follow(
            channels.to(ServiceKind::Consensus, &own, &config.consensus),
            false,
            shutdown.clone(),
        )
    };
    let mut serving: JoinSet<()> = JoinSet::new();
    match config.backend.clone() {
        Backend::Kubo(kubo) => {
            let node = KuboNode::with_peers(kubo, vec![others.clone()])
                .map_err(|error| Error::from(error).context("ipfs_connector.ipfshttp.node_multiaddress"))?;
            let node = Arc::new(node);
            if let Some(ports) = gateway {
                let source = BesideKubo {
                    kubo: node.clone(),
                    peers: Arc::new(Sources::new(vec![others]).for_reader(Reader::Stranger)),
                    holders,
                    pinset,
                };
                let records = Records { routers: config.routers.clone(), network: None };
                let (denylist, gateway) = ports.prepare(source, records, names(), shutdown.clone()).await?;
                serving.spawn(essential("IPFS gateway", gateway, shutdown.clone()));
                serving.spawn(finite("denylists", denylist.watch(shutdown.clone()), shutdown.clone()));
            }
            let ran = run_with(config, listeners, node, None, surroundings, shutdown.clone()).await;
            shutdown.trigger();
            while serving.join_next().await.is_some() {}
            ran
        }
        Backend::Embedded(embedded) => {
            let is_read_only = *stage == Stage::ReadOnly;
            let embedded = EmbeddedConfig {
                routers: config.routers.clone(),
                shutdown: shutdown.clone(),
                is_read_only,
                disks,
                owner: own.to_string(),
                predecessors: surroundings.data_folder.as_ref().map_or(embedded.predecessors, DataFolder::predecessors),
                ..embedded
            };
            let node = EmbeddedNode::open(embedded, vec![others.clone()]).await?;
            node.set_seal(ipfs_node::Seal::Starting);
            // A new folder is known to exist from now on.
            shutdown.race(surroundings.disks.try_all()).await;
            let names = gateway.is_some().then(names);
            let running = async {
                let denylist = match gateway.zip(names) {
                    Some((ports, names)) => {
                        let records = Records { routers: config.routers.clone(), network: node.network().cloned() };
                        let source = ports.source(node.clone(), holders, pinset);
                        let (denylist, gateway) = ports.prepare(source, records, names, shutdown.clone()).await?;
                        serving.spawn(essential("IPFS gateway", gateway, shutdown.clone()));
                        denylist
                    }
                    None => Denylist::load(config.denylists.clone()).await?,
                };
                serving.spawn(finite("denylists", denylist.clone().watch(shutdown.clone()), shutdown.clone()));
                let rules = denylist.clone();
                node.deny(move |cid| network::is_denied(&rules, cid));
                let surroundings = Surroundings { denylist: denylist.clone(), ..surroundings.clone() };
                let participant = node.network().cloned().map(|network| Participant {
                    node: node.clone(),
                    network,
                    others,
                    denylist,
                    web_address: config.web_address.clone(),
                });
                run_with(config, listeners, Arc::new(node.clone()), participant, surroundings, shutdown.clone()).await
            };
            let ran = running.await;
            // If `run_with` has failed, the gateway is still running and must be stopped.
            shutdown.trigger();
            while serving.join_next().await.is_some() {}
            if surroundings.disks.failure().is_some() {
                let _ = timeout(CLOSE_DEADLINE, node.close()).await;
                return ran;
            }
            if let Some(data_folder) = &surroundings.data_folder
                && let Err(error) = data_folder.note_if_used(&node)
            {
                tracing::warn!(%error, "cannot record the folder of the blocks");
            }
            node.close().await;
            ran
        }
    }
}

fn duplicate(listeners: &Listeners) -> Result<Listeners> {
    let copy = |listener: &TcpListener| {
        let socket = listener.as_fd().try_clone_to_owned().and_then(|socket| TcpListener::from_std(socket.into()));
        socket.map_err(|error| Error::internal(format!("duplicate a socket: {error}")))
    };
    Ok(Listeners { grpc: copy(&listeners.grpc)?, metrics: listeners.metrics.as_ref().map(copy).transpose()? })
}
