//! A peer gets a second disk for a while.

use std::path::Path;

use pinfold_tests::cluster::programs;
use pinfold_tests::stored::SECOND_DISK;
use serde_json::Value;
use tokio::process::Command;

use super::mount::AbsentMount;
use crate::attempts::{RECOVERY_TIMEOUT, SoakError, eventually};
use crate::check;
use crate::cluster::Member;
use crate::new_peer::Kind;
use crate::world::World;

/// The disk is absent and comes back, is lost and replaced, and is removed with its blocks.
pub async fn come_and_go(world: &World<'_>) -> Result<(), SoakError> {
    // The index of this peer is in its folder, and so does not move.
    let victim = world.cluster.of_kind(Kind::Embedded).pop().unwrap_or_else(|| world.cluster.steady());
    let disk = victim.peer.folder.join(SECOND_DISK);
    let name = disk.to_string_lossy();
    ctl(&victim, &["disks", "add", &name]).await?;

    until(&victim, &disk, |found| found["used_bytes"].as_u64() > Some(0)).await?;
    let mount = AbsentMount::at(&disk)?;
    until(&victim, &disk, |found| found["state"] == "absent").await?;
    mount.bring_back()?;
    until(&victim, &disk, |found| found["state"] == "working").await?;
    check::recovered(world).await?;

    // Renaming makes the loss one event.
    let lost = disk.with_extension("lost");
    std::fs::rename(&disk, &lost)?;
    until(&victim, &disk, |found| found["state"] == "absent").await?;
    std::fs::remove_dir_all(lost)?;
    ctl(&victim, &["new-disk", &name]).await?;
    check::recovered(world).await?;

    ctl(&victim, &["disks", "rm", &name]).await.map(drop)
}

async fn until(member: &Member, disk: &Path, condition: impl Fn(&Value) -> bool) -> Result<(), SoakError> {
    eventually(RECOVERY_TIMEOUT, || async {
        let listed: Value = serde_json::from_slice(&ctl(member, &["disks", "ls", "--local", "--enc=json"]).await?)?;
        let mut disks = listed["disks"].as_array().into_iter().flatten();
        match disks.any(|found| found["folder"].as_str() == disk.to_str() && condition(found)) {
            true => Ok(()),
            false => Err(format!("the disks of {} are not as expected: {listed}", member.name).into()),
        }
    })
    .await
}

/// Runs `ctl` on the machine of a peer, through its socket.
async fn ctl(member: &Member, arguments: &[&str]) -> Result<Vec<u8>, SoakError> {
    let mut command = Command::new(programs().path("ctl")?);
    let running = command.arg("--config").arg(&member.peer.folder).args(arguments).kill_on_drop(true).output();
    let output = tokio::time::timeout(RECOVERY_TIMEOUT, running).await??;
    match output.status.success() {
        true => Ok(output.stdout),
        false => Err(format!("ctl {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr)).into()),
    }
}
