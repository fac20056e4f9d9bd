//! Damages, loses and collects blocks. These events look at the disks of the peers, and compare them with what the
//! cluster reports.

use std::rc::Rc;

use pinfold_common::Cid;
use pinfold_tests::stored::{self, Damage};

use crate::attempts::{RECOVERY_TIMEOUT, SoakError, eventually};
use crate::cluster::Member;
use crate::command::{Ctl, ctl};
use crate::health::read_summary;
use crate::probe::Probe;
use crate::world::World;

/// Damages each block of one copy in another way. Nobody reads them, so a scrub or a verification must find them.
pub async fn damage(world: &World<'_>) -> Result<(), SoakError> {
    let probe = Probe::new(world, &world.cluster.members()).await?;
    let victim = world.choose(&probe.holders)?;
    for (piece, how) in probe.pieces.into_iter().zip([Damage::FlipBit, Damage::Empty, Damage::Delete]) {
        probe.damage(&victim, piece, how)?;
    }
    match victim.kubo {
        Some(_) => ctl(&world.cluster, &["pin", "verify", &probe.cid]).await?,
        None => ctl(&world.cluster, &["ipfs", "scrub"]).await?,
    };
    probe.check(world).await?;
    probe.remove(world).await
}

/// Deletes the same block of all copies. Every peer must report exactly this pin as lost, until it is uploaded again.
pub async fn lose(world: &World<'_>) -> Result<(), SoakError> {
    let probe = Probe::new(world, &world.cluster.members()).await?;
    for holder in &probe.holders {
        probe.damage(holder, probe.pieces[1], Damage::Delete)?;
    }
    Ctl::of(&world.cluster).fail(&["pin", "verify", &probe.cid], "No peer has a complete copy").await?;
    wait_for_lost(world, &[probe.cid.parse::<Cid>()?.to_bytes()]).await?;
    let probe = Probe::add(world, probe.pieces, &probe.holders).await?;
    probe.check(world).await?;
    wait_for_lost(world, &[]).await?;
    probe.remove(world).await
}

async fn wait_for_lost(world: &World<'_>, cids: &[Vec<u8>]) -> Result<(), SoakError> {
    for member in world.cluster.members() {
        eventually(RECOVERY_TIMEOUT, || async {
            let summary = world.cluster.try_at(&member, "read the health", read_summary).await?;
            match summary.pins_error.is_empty() && summary.lost_cids == cids {
                true => Ok(()),
                false => Err(format!("{} pins are lost, but {} reports {summary:?}", cids.len(), member.name).into()),
            }
        })
        .await?;
    }
    Ok(())
}

/// Removes two pins, and restores the first. The embedded nodes must delete the second by themselves, and keep the
/// first. The removal of the second must then be final.
pub async fn collect(world: &World<'_>) -> Result<(), SoakError> {
    let embedded = world.cluster.embedded();
    let (restored, removed) = (Probe::new(world, &embedded).await?, Probe::new(world, &embedded).await?);
    ctl(&world.cluster, &["pin", "rm", "--wait", &restored.cid]).await?;
    ctl(&world.cluster, &["pin", "restore", &restored.cid]).await?;
    removed.remove(world).await?;
    eventually(RECOVERY_TIMEOUT, || async {
        let has_any =
            |member: &&Rc<Member>| removed.pieces.iter().any(|piece| stored::has_all(&member.peer, &[*piece]));
        match embedded.iter().find(has_any) {
            Some(member) => Err(format!("{} has not collected {}", member.name, removed.cid).into()),
            None => Ok(()),
        }
    })
    .await?;
    if removed.holders.iter().all(|holder| holder.kubo.is_none()) {
        Ctl::of(&world.cluster).fail(&["pin", "restore", &removed.cid], "--force").await?;
    }
    restored.check(world).await?;
    restored.remove(world).await
}
