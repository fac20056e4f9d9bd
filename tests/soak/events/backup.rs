//! Checks that a cluster can be restored from a backup on another machine.

use ctl::client::{Client, Outcome};
use pinfold_common::time::Timestamp;
use pinfold_proto::api;
use pinfold_proto::types::Backup;
use pinfold_tests::cluster::programs;
use tokio::process::Command;

use crate::access::Access;
use crate::attempts::{RECOVERY_TIMEOUT, SoakError, eventually};
use crate::check::list;
use crate::cluster::Cluster;
use crate::command::ctl;
use crate::new_peer::{self, Kind, Place};
use crate::world::{FIRST_ZONE, World};
use crate::{album, files, health, site};

const NAME: &str = "restored";

/// Creates a backup, and restores it to a new peer, which then forms a separate cluster. The restored cluster must have
/// all pins, and accept the clients' token.
pub async fn restore_elsewhere(world: &World<'_>) -> Result<(), SoakError> {
    let cluster = &world.cluster;
    let before = world.ledger.borrow().snapshot(Timestamp::now().seconds);
    let source = world.choose(&cluster.members())?;
    // A linearizable read makes sure that this peer has applied all changes that the ledger contains.
    cluster.ask_at(&source, "list the pins", |client| list(client, &world.names)).await?;
    let backup = cluster.ask_at(&source, "create a backup", create_backup).await?;
    // Some pins may expire before the restored cluster is checked. It need not have these pins any more.
    let checked_at = Timestamp::now().seconds + 2 * RECOVERY_TIMEOUT.as_secs() as i64;
    let after = world.ledger.borrow().snapshot(checked_at);

    let new =
        new_peer::create(&cluster.folder, NAME, Kind::Embedded, None, Place::default(), &cluster.messages).await?;
    let mut restore = Command::new(programs().path("ctl")?);
    restore.arg("--config").arg(&new.folder).args(["backup", "restore", "--force", &backup.path]);
    new_peer::run("ctl backup restore", &mut restore).await?;
    let peer = new.start(NAME, &cluster.messages)?;
    peer.wait_ready(RECOVERY_TIMEOUT, |_| {}).await?;

    let access = cluster.access();
    let listed = eventually(RECOVERY_TIMEOUT, || async {
        // The restored peer may not know the users yet.
        Ok(list(access.connect(&peer.api).await?, &world.names).await?)
    })
    .await?;
    listed.check(&before, &after).map_err(|problem| format!("the restored backup is incomplete: {problem}"))?;
    peer.stop().await;
    std::fs::remove_dir_all(cluster.folder.join(NAME))?;
    std::fs::remove_dir_all(&backup.path)?;
    Ok(())
}

async fn create_backup(client: Client) -> Outcome<Backup> {
    Ok(client.state().create_backup(api::CreateBackupRequest { with_keys: false }).await?.into_inner())
}

/// The folder with the content backups of the run.
pub fn target(world: &World<'_>) -> String {
    world.cluster.folder.join("backups").to_string_lossy().into_owned()
}

/// Adds a backup with content to the target of the run, and restores it into a new cluster that can fetch nothing. That
/// cluster must have the pins, the files, the website, the private folder and the tenants, and accept the clients' token.
pub async fn restore_content(world: &World<'_>) -> Result<(), SoakError> {
    let target = target(world);
    let before = world.ledger.borrow().snapshot(Timestamp::now().seconds);
    let files = files::readable(world);
    let edits = world.report.edits.get();
    ctl(&world.cluster, &["backup", "push", "--keep=2", &target]).await?;
    ctl(&world.cluster, &["backup", "verify", &target]).await?;

    let folder = world.cluster.folder.join(NAME);
    std::fs::create_dir(&folder)?;
    let restored = Cluster::new(&folder, Vec::new(), None)?;
    for _ in 0..2 {
        restored.add(Kind::Embedded, FIRST_ZONE).await?;
    }
    health::recovered(&restored).await?;
    ctl(&restored, &["backup", "restore", &target]).await?;
    restored.set_access(Access { trusted: restored.access().trusted, ..world.cluster.access() });
    let listed = restored.ask("list the pins", |client| list(client, &world.names)).await?;
    let after = world.ledger.borrow().snapshot(Timestamp::now().seconds);
    listed
        .check_required(&before, &after)
        .map_err(|problem| format!("the restored backup is incomplete: {problem}"))?;
    files::check_all(world, &restored, &files).await?;
    let version = world.site.borrow().clone();
    site::check(&restored, &version).await?;
    album::check(&restored, edits).await?;
    world.tenants.check(&restored).await?;
    restored.stop().await;
    Ok(std::fs::remove_dir_all(folder)?)
}
