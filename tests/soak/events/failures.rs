//! Events in which peers or their IPFS nodes fail.

use std::rc::Rc;

use ctl::client::{Client, Outcome};
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::api;
use pinfold_proto::types::{PeerRepin, RepinStatusCall, RepinStatusReply, peer_repin};
use pinfold_tests::cluster::TIMEOUT;
use rustix::process::Signal;

use super::mount::AbsentMount;
use crate::alerts::{IPFS_NODE, SERVICES};
use crate::attempts::{RECOVERY_TIMEOUT, SoakError, eventually};
use crate::cluster::{Cluster, Member};
use crate::health::read_summary;
use crate::new_peer::{Kind, mount_point};
use crate::probe::Probe;
use crate::world::World;

/// Waits until one of these peers is the leader, and returns it.
async fn leader(cluster: &Cluster, among: &[Rc<Member>]) -> Result<Rc<Member>, SoakError> {
    eventually(TIMEOUT, || async {
        for member in among {
            // Other peers may not respond.
            let id = cluster.try_at(member, "ask for the leader", read_id).await;
            if id.is_ok_and(|id| id.role == "leader") {
                return Ok(member.clone());
            }
        }
        Err("none of the peers is the leader".into())
    })
    .await
}

async fn read_id(client: Client) -> Outcome<api::PeerId> {
    Ok(client.cluster().id(api::IdRequest {}).await?.into_inner())
}

/// Suspends consensus-svc on the leader until there is a new leader. The same can happen when a virtual machine is
/// migrated.
pub async fn freeze_leader(world: &World<'_>) -> Result<(), SoakError> {
    let members = world.cluster.members();
    let frozen = leader(&world.cluster, &members).await?;
    let others: Vec<Rc<Member>> = members.into_iter().filter(|member| member.name != frozen.name).collect();
    world.disturb(&frozen, SERVICES);
    let consensus = frozen.peer.service(ServiceKind::Consensus).ok_or("no consensus service")?;
    consensus.signal(Signal::STOP)?;
    let next = leader(&world.cluster, &others).await;
    consensus.signal(Signal::CONT)?;
    next.map(drop)
}

/// Kills a peer and restarts it at once. Chooses the leader, unless the leader is the peer that must never be
/// restarted.
pub async fn crash(world: &World<'_>) -> Result<(), SoakError> {
    let leading = leader(&world.cluster, &world.cluster.members()).await?;
    let is_steady = leading.name == world.cluster.steady().name;
    let victim = if is_steady { world.choose(&world.cluster.unsteady())? } else { leading };
    world.disturb(&victim, SERVICES);
    victim.kill().await;
    victim.resume().await;
    Ok(())
}

/// Kills a peer. Restarts it when other peers have replaced its copies.
pub async fn outage(world: &World<'_>) -> Result<(), SoakError> {
    let victim = world.choose(&world.cluster.unsteady())?;
    world.disturb(&victim, SERVICES);
    victim.kill().await;
    let (cluster, steady, id) = (&world.cluster, world.cluster.steady(), victim.id());
    eventually(RECOVERY_TIMEOUT, || async {
        let status = cluster.try_at(&steady, "read the state of re-pinning", read_loads).await?;
        let is_away = |peer: &PeerRepin| peer.peer_id == id && peer.state() == peer_repin::State::Away;
        if !status.peers.iter().any(is_away) {
            return Err(format!("{} does not count as away", victim.name).into());
        }
        let allocated: u64 = status.loads.iter().filter(|load| load.peer_id == id).map(|load| load.pins).sum();
        let waiting = allocated + status.unconfirmed;
        if waiting == 0 { Ok(()) } else { Err(format!("{waiting} pins wait for new copies").into()) }
    })
    .await?;
    victim.resume().await;
    Ok(())
}

/// Reads the status of re-pinning, including the number of pins on each peer.
async fn read_loads(client: Client) -> Outcome<RepinStatusReply> {
    Ok(client.repin().status(RepinStatusCall { loads: true }).await?.into_inner())
}

/// Stops the Kubo node of a peer. Restarts it when the cluster has noticed the failure.
pub async fn restart_kubo(world: &World<'_>) -> Result<(), SoakError> {
    for member in world.cluster.unsteady() {
        let Some(kubo) = &member.kubo else { continue };
        world.disturb(&member, IPFS_NODE);
        kubo.stop().await;
        wait_until_node_is_down(world, &member).await?;
        kubo.resume().await;
    }
    Ok(())
}

/// Restarts a peer without the disk for its blocks. It must leave the mount point empty, and continue by itself when
/// the disk is back.
pub async fn unmount(world: &World<'_>) -> Result<(), SoakError> {
    let victim = world.choose(&world.cluster.of_kind(Kind::DataDisk))?;
    // The peer remembers a folder from its first block on.
    let probe = Probe::new(world, std::slice::from_ref(&victim)).await?;
    world.disturb(&victim, SERVICES);
    victim.kill().await;
    let mount = AbsentMount::at(&mount_point(&victim.peer.folder))?;
    victim.resume().await;
    wait_until_node_is_down(world, &victim).await?;

    probe.check(world).await?;
    mount.bring_back()?;
    probe.remove(world).await
}

async fn wait_until_node_is_down(world: &World<'_>, member: &Member) -> Result<(), SoakError> {
    let (steady, id) = (world.cluster.steady(), member.id());
    eventually(RECOVERY_TIMEOUT, || async {
        let summary = world.cluster.try_at(&steady, "read the health", read_summary).await?;
        match summary.peers.iter().any(|peer| peer.peer_id == id && peer.ipfs_down) {
            true => Ok(()),
            false => Err(format!("the IPFS node of {} is not reported as down", member.name).into()),
        }
    })
    .await
}
