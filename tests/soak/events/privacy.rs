//! A file becomes private while one of its holders is down, and public again.

use pinfold_tests::cluster::TIMEOUT;

use crate::album::is_served;
use crate::alerts::SERVICES;
use crate::attempts::{SoakError, eventually};
use crate::command::ctl;
use crate::probe::Probe;
use crate::world::World;

pub async fn hide_and_show(world: &World<'_>) -> Result<(), SoakError> {
    let cluster = &world.cluster;
    let probe = Probe::new(world, &cluster.unsteady()).await?;
    until_served(world, &probe.cid, true).await?;

    let mut holders = probe.holders.clone();
    holders.retain(|holder| holder.name != cluster.steady().name);
    let victim = world.choose(&holders)?;
    world.disturb(&victim, SERVICES);
    victim.kill().await;
    let hide = ["pin", "add", "--no-status", "--private", &probe.cid];
    eventually(TIMEOUT, || ctl(cluster, &hide)).await?;
    victim.resume().await;
    cluster.wait_ready(&victim).await?;
    until_served(world, &probe.cid, false).await?;
    probe.check(world).await?;

    ctl(cluster, &["pin", "add", "--no-status", "--public", &probe.cid]).await?;
    until_served(world, &probe.cid, true).await?;
    probe.remove(world).await
}

async fn until_served(world: &World<'_>, cid: &str, is_expected: bool) -> Result<(), SoakError> {
    for member in world.cluster.members() {
        eventually(TIMEOUT, || async {
            match is_served(&member, cid).await? {
                is_served if is_served == is_expected => Ok(()),
                true => Err(format!("{} gives the private file {cid} to strangers", member.name).into()),
                false => Err(format!("{} hides the public file {cid}", member.name).into()),
            }
        })
        .await?;
    }
    Ok(())
}
