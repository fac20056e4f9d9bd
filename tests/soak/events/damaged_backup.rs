//! Damages the target of the content backups, and compares each verdict about it with what can be read.

use std::path::Path;

use pinfold_tests::stored;

use super::backup::target;
use super::mount::AbsentMount;
use crate::attempts::SoakError;
use crate::command::Ctl;
use crate::probe::Probe;
use crate::world::World;

const SECTOR_BYTES: usize = 4096;
/// This many bytes of random content are in no other file.
const MARK_BYTES: usize = 32;

/// First the disk of the target is not mounted, and then a sector of it reads as zeros.
pub async fn damage_and_repair(world: &World<'_>) -> Result<(), SoakError> {
    let (ctl, target) = (Ctl::of(&world.cluster), target(world));
    let push = ["backup", "push", "--keep=2", &target];
    let verify = ["backup", "verify", &target];
    let probe = Probe::new(world, &world.cluster.members()).await?;
    ctl.run(&push).await?;

    let mount = AbsentMount::at(Path::new(&target))?;
    ctl.fail(&push, "new-disk").await?;
    mount.bring_back()?;

    zero_a_sector(Path::new(&target), probe.pieces[1])?;
    let folder = tempfile::tempdir_in(&world.cluster.folder)?;
    let saved = folder.path().join(&probe.cid);
    let save = ["backup", "restore", &target, &probe.cid, "--to", &folder.path().to_string_lossy()];
    ctl.fail(&verify, "--repair").await?;
    ctl.fail(&save, &probe.cid).await?;
    if saved.exists() {
        return Err(format!("a damaged backup has given a file for {}", probe.cid).into());
    }

    ctl.fail(&["backup", "verify", "--repair", &target], "").await?;
    ctl.run(&push).await?;
    ctl.run(&verify).await?;
    ctl.run(&save).await?;
    if std::fs::read(saved)? != stored::file(&probe.pieces) {
        return Err(format!("the repaired backup has other content for {}", probe.cid).into());
    }
    probe.remove(world).await
}

/// Overwrites a sector in the middle of a piece.
fn zero_a_sector(target: &Path, piece: u64) -> Result<(), SoakError> {
    let content = stored::file(&[piece]);
    let mark = &content[content.len() / 2..][..MARK_BYTES];
    for entry in std::fs::read_dir(target.join("blocks"))? {
        let path = entry?.path();
        let mut pack = std::fs::read(&path)?;
        if let Some(at) = pack.windows(MARK_BYTES).position(|bytes| bytes == mark) {
            pack[at..at + SECTOR_BYTES].fill(0);
            return Ok(std::fs::write(path, pack)?);
        }
    }
    Err("the backup lacks a file that was pinned before it".into())
}
