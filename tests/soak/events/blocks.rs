//! Damages, loses and collects blocks. These events look at the disks of the peers, and compare them with what the
//! cluster reports.

use std::rc::Rc;

use pinfold_common::Cid;
use pinfold_tests::stored::{self, Damage};

use crate::attempts::{RECOVERY_TIMEOUT, SoakError, eventually};
use crate::cluster::Member;
use crate::command::{ctl, ctl_ending_with};
use crate::health::read_summary;
use crate::world::World;

/// A pinned file whose blocks no other pin has.
struct Probe {
    cid: String,
    pieces: [u64; 3],
    holders: Vec<Rc<Member>>,
}

impl Probe {
    /// Uploads the file, and waits for its copies. One of them is on `preferred` if possible.
    async fn add(world: &World<'_>, pieces: [u64; 3], preferred: &[Rc<Member>]) -> Result<Probe, SoakError> {
        let file = tempfile::NamedTempFile::new_in(&world.cluster.folder)?;
        std::fs::write(file.path(), stored::file(&pieces))?;
        let names: Vec<&str> = preferred.iter().map(|member| member.name.as_str()).collect();
        let (path, peers) = (file.path().to_string_lossy(), names.join(","));
        let arguments = [&["add", "-Q", "--allocations", &peers, &path], &stored::PIECE_ARGUMENTS[..]].concat();
        let cid = String::from_utf8(ctl(&world.cluster, &arguments).await?)?.trim().to_owned();
        super::storage::wait_for_nodes(world, &[cid.parse::<Cid>()?.to_bytes()]).await?;
        let mut holders = world.cluster.members();
        holders.retain(|member| stored::has_all(&member.peer, &pieces));
        if holders.len() < 2 {
            return Err(format!("{cid} counts as complete, but is on {} disks", holders.len()).into());
        }
        Ok(Probe { cid, pieces, holders })
    }

    async fn new(world: &World<'_>, among: &[Rc<Member>]) -> Result<Probe, SoakError> {
        Probe::add(world, [(); 3].map(|()| world.random()), &[world.choose(among)?]).await
    }

    fn damage(&self, holder: &Member, piece: u64, how: Damage) -> Result<(), SoakError> {
        let was_there = stored::damage(&holder.peer, piece, how);
        if was_there { Ok(()) } else { Err(format!("{} has lost a block of {}", holder.name, self.cid).into()) }
    }

    /// Waits until two disks have the whole file, and reads it.
    async fn check(&self, world: &World<'_>) -> Result<(), SoakError> {
        eventually(RECOVERY_TIMEOUT, || async {
            let members = world.cluster.members();
            match members.iter().filter(|member| stored::has_all(&member.peer, &self.pieces)).count() {
                2.. => Ok(()),
                disks => Err(format!("{} is intact on {disks} disks", self.cid).into()),
            }
        })
        .await?;
        let is_right = ctl(&world.cluster, &["cat", &self.cid]).await? == stored::file(&self.pieces);
        if is_right { Ok(()) } else { Err(format!("{} has changed", self.cid).into()) }
    }

    async fn remove(&self, world: &World<'_>) -> Result<(), SoakError> {
        ctl(&world.cluster, &["pin", "rm", "--no-status", &self.cid]).await.map(drop)
    }
}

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
    ctl_ending_with(&[1], &world.cluster, &["pin", "verify", &probe.cid]).await?;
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

/// Removes two pins, and restores the first. The embedded nodes must delete the second by themselves, and keep the first.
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
    restored.check(world).await?;
    restored.remove(world).await
}
