//! A file that an event can follow to the disks of the peers.

use std::rc::Rc;

use pinfold_common::Cid;
use pinfold_tests::stored::{self, Damage};

use crate::attempts::{RECOVERY_TIMEOUT, SoakError, eventually};
use crate::cluster::Member;
use crate::command::ctl;
use crate::events::wait_for_nodes;
use crate::world::World;

/// A pinned file whose blocks no other pin has.
pub struct Probe {
    pub cid: String,
    pub pieces: [u64; 3],
    pub holders: Vec<Rc<Member>>,
}

impl Probe {
    /// Uploads the file, and waits for its copies. One of them is on `preferred` if possible.
    pub async fn add(world: &World<'_>, pieces: [u64; 3], preferred: &[Rc<Member>]) -> Result<Probe, SoakError> {
        let file = tempfile::NamedTempFile::new_in(&world.cluster.folder)?;
        std::fs::write(file.path(), stored::file(&pieces))?;
        let names: Vec<&str> = preferred.iter().map(|member| member.name.as_str()).collect();
        let (path, peers) = (file.path().to_string_lossy(), names.join(","));
        let arguments = [&["add", "-Q", "--allocations", &peers, &path], &stored::PIECE_ARGUMENTS[..]].concat();
        let cid = String::from_utf8(ctl(&world.cluster, &arguments).await?)?.trim().to_owned();
        wait_for_nodes(world, &[cid.parse::<Cid>()?.to_bytes()]).await?;
        let mut holders = world.cluster.members();
        holders.retain(|member| stored::has_all(&member.peer, &pieces));
        if holders.len() < 2 {
            return Err(format!("{cid} counts as complete, but is on {} disks", holders.len()).into());
        }
        Ok(Probe { cid, pieces, holders })
    }

    pub async fn new(world: &World<'_>, among: &[Rc<Member>]) -> Result<Probe, SoakError> {
        Probe::add(world, [(); 3].map(|()| world.random()), &[world.choose(among)?]).await
    }

    pub fn damage(&self, holder: &Member, piece: u64, how: Damage) -> Result<(), SoakError> {
        let was_there = stored::damage(&holder.peer, piece, how);
        if was_there { Ok(()) } else { Err(format!("{} has lost a block of {}", holder.name, self.cid).into()) }
    }

    /// Waits until two disks have the whole file, and reads it.
    pub async fn check(&self, world: &World<'_>) -> Result<(), SoakError> {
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

    pub async fn remove(&self, world: &World<'_>) -> Result<(), SoakError> {
        ctl(&world.cluster, &["pin", "rm", "--no-status", &self.cid]).await.map(drop)
    }
}
