//! Events in which machines are lost, get another address, or go back to a snapshot.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use ctl::client::{Client, Outcome};
use pinfold_common::time::Timestamp;
use pinfold_proto::api;
use pinfold_proto::types::Departure;
use pinfold_proto::types::departure::Phase;
use tokio::process::Command;

use crate::alerts::{REPAIRS, SERVICES};
use crate::attempts::{RECOVERY_TIMEOUT, SoakError, eventually};
use crate::cluster::Member;
use crate::command::ctl;
use crate::new_peer::{Kind, mount_point, run};
use crate::probe::Probe;
use crate::verdicts::NOTICE_TIME;
use crate::world::{LARGE_ZONE, World};
use crate::{files, health};

/// Long enough for the verdicts to be wrong if they ignore the outage.
const ZONE_OUTAGE: Duration = NOTICE_TIME.saturating_mul(2);

/// Kills a peer, and deletes all its data.
async fn lose_machine(world: &World<'_>) -> Result<Rc<Member>, SoakError> {
    let lost = world.choose(&world.cluster.of_kind(Kind::DataDisk))?;
    world.disturb(&lost, SERVICES);
    lost.kill().await;
    std::fs::remove_dir_all(&lost.peer.folder)?;
    std::fs::remove_dir_all(mount_point(&lost.peer.folder))?;
    world.cluster.forget(&lost);
    Ok(lost)
}

/// A new peer takes the place of a lost peer, as with `ctl peers invite --replace`.
pub async fn replace(world: &World<'_>) -> Result<(), SoakError> {
    let lost = lose_machine(world).await?;
    let since = Timestamp::now();
    let new = world.cluster.replace(&lost).await?;
    world.disturbances.borrow_mut().begin(new.id(), SERVICES, since);
    Ok(())
}

/// Removes a lost peer from the cluster, and then adds a new peer.
pub async fn remove_and_add(world: &World<'_>) -> Result<(), SoakError> {
    let lost = lose_machine(world).await?;
    let steady = world.cluster.steady();
    let request = api::RemovePeerRequest { peer_id: lost.id(), force: false, wait_ms: 1000, ..Default::default() };
    eventually(RECOVERY_TIMEOUT, || async {
        let remove = |client| remove_peer(client, request.clone());
        let departure = world.cluster.try_at(&steady, "remove a peer", remove).await?;
        match departure.phase() {
            Phase::Removed => Ok(()),
            Phase::Unspecified | Phase::Draining | Phase::Reallocating | Phase::Drained => {
                Err(format!("{} is not removed yet: {departure:?}", lost.name).into())
            }
        }
    })
    .await?;
    let since = Timestamp::now();
    let new = world.cluster.add(lost.kind, lost.zone).await?;
    world.disturbances.borrow_mut().begin(new.id(), SERVICES, since);
    Ok(())
}

async fn remove_peer(client: Client, request: api::RemovePeerRequest) -> Outcome<Departure> {
    Ok(client.cluster().remove_peer(request).await?.into_inner().departure.unwrap_or_default())
}

/// A machine comes back from a power failure with another address.
pub async fn change_address(world: &World<'_>) -> Result<(), SoakError> {
    let victim = world.choose(&world.cluster.of_kind(Kind::DataDisk))?;
    // Until the other peers know the new address, their pings do not reach that peer.
    world.cluster.members().iter().for_each(|member| world.disturb(member, SERVICES));
    world.cluster.relocate(&victim).await
}

/// Both disks of a machine go back to a snapshot, so its peer forgets log entries and blocks that it has confirmed.
pub async fn restore_snapshot(world: &World<'_>) -> Result<(), SoakError> {
    let victim = world.choose(&world.cluster.of_kind(Kind::DataDisk))?;
    let disks = [victim.peer.folder.clone(), mount_point(&victim.peer.folder)];
    let snapshot_of = |disk: &Path| disk.with_extension("snapshot");
    world.disturb(&victim, SERVICES);
    victim.kill().await;
    for disk in &disks {
        run("cp", Command::new("cp").arg("-a").arg(disk).arg(snapshot_of(disk))).await?;
    }
    victim.resume().await;
    health::recovered(&world.cluster).await?;

    let probe = Probe::new(world, std::slice::from_ref(&victim)).await?;
    victim.kill().await;
    for disk in &disks {
        std::fs::remove_dir_all(disk)?;
        std::fs::rename(snapshot_of(disk), disk)?;
    }
    victim.resume().await;
    health::recovered(&world.cluster).await?;
    probe.check(world).await?;
    probe.remove(world).await
}

/// Two peers lose their power together. As the cluster has predicted, all files stay readable, and uploads go on.
pub async fn lose_zone(world: &World<'_>) -> Result<(), SoakError> {
    let (victims, survivors): (Vec<_>, Vec<_>) =
        world.cluster.members().into_iter().partition(|member| member.zone == LARGE_ZONE);
    eventually(RECOVERY_TIMEOUT, || ctl(&world.cluster, &["health", "--without", LARGE_ZONE])).await?;
    survivors.iter().for_each(|member| world.disturb(member, REPAIRS));
    for victim in &victims {
        world.disturb(victim, SERVICES);
        victim.kill().await;
    }
    files::check_all(world, &world.cluster, &files::readable(world)).await?;
    tokio::time::sleep(ZONE_OUTAGE).await;
    let probe = Probe::new(world, &survivors).await?;
    probe.check(world).await?;
    probe.remove(world).await?;
    for victim in &victims {
        victim.resume().await;
    }
    Ok(())
}
