//! What the tenants do.

use std::path::Path;

use pinfold_tests::content;
use pinfold_tests::tcp_line::TcpLine;

use crate::attempts::SoakError;
use crate::command::Ctl;
use crate::tenants::{QUOTA_BYTES, SharedFile};
use crate::world::World;

const FILE_BYTES: usize = 1_000_000;
/// With two copies, a folder fits into the quota once, but not twice.
const FILES: u64 = (QUOTA_BYTES / 3 / FILE_BYTES) as u64;

/// The tenants replace their file. The old one must stay until both have removed it, and one of them can undo that.
pub async fn share_and_remove(world: &World<'_>) -> Result<(), SoakError> {
    let (cluster, tenants) = (&world.cluster, &world.tenants);
    let old = tenants.file.replace(SharedFile::add(cluster, &tenants.both, world.random()).await?);
    let [first, second] = tenants.both.each_ref().map(|tenant| tenant.ctl(cluster));
    let remove = ["pin", "rm", "--no-status", &old.cid];

    first.run(&remove).await?;
    second.run(&["pin", "ls", &old.cid]).await?;
    old.check(&second).await?;

    second.run(&remove).await?;
    first.run(&["pin", "restore", "--wait", &old.cid]).await?;
    second.fail(&["pin", "ls", &old.cid], "").await?;
    old.check(&first).await?;
    first.run(&remove).await.map(drop)
}

/// Kills the upload of a tenant in the middle, and repeats it. It must count against the quota once.
pub async fn interrupt_upload(world: &World<'_>) -> Result<(), SoakError> {
    let folder = tempfile::tempdir_in(&world.cluster.folder)?;
    let [upload, further, copy] = ["upload", "further", "copy"].map(|name| folder.path().join(name));
    fill(&upload, world.random())?;
    fill(&further, world.random())?;
    let direct = world.tenants.both[0].ctl(&world.cluster);
    let line = TcpLine::to(&direct.host).await;
    let tenant = Ctl { host: line.address.clone(), ..direct };

    let add = ["add", "-rQ", "--wait", &upload.to_string_lossy()];
    line.stop_after(FILES * FILE_BYTES as u64 * 3 / 4);
    let mut interrupted = tenant.start(&add)?;
    tokio::select! {
        () = line.until_stopped() => interrupted.kill().await?,
        ended = interrupted.wait() => return Err(format!("the upload has ended too early: {}", ended?).into()),
    }
    line.reset();
    let cid = tenant.line(&add).await?;

    tenant.run(&["get", &cid, "-o", &copy.to_string_lossy()]).await?;
    for name in (0..FILES).map(|number| number.to_string()) {
        if std::fs::read(copy.join(&name))? != std::fs::read(upload.join(&name))? {
            return Err(format!("{cid}/{name} is not the file that was uploaded").into());
        }
    }
    tenant.fail(&["add", "-rQ", &further.to_string_lossy()], "quota").await?;
    tenant.run(&["pin", "rm", "--no-status", &cid]).await.map(drop)
}

fn fill(folder: &Path, seed: u64) -> std::io::Result<()> {
    std::fs::create_dir(folder)?;
    for number in 0..FILES {
        std::fs::write(folder.join(number.to_string()), content::bytes(seed.wrapping_add(number), FILE_BYTES))?;
    }
    Ok(())
}
