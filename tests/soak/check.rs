//! Checks the cluster after each event, and at the end of the run.

use std::time::{Duration, Instant};

use ctl::client::{Client, Failure, Outcome};
use pinfold_common::time::Timestamp;
use pinfold_proto::api;

use crate::attempts::{RECOVERY_TIMEOUT, SoakError};
use crate::cluster::Member;
use crate::ledger::{Listed, Names};
use crate::world::World;
use crate::{album, files, health, site};

/// Pause before the whole pinset is listed again.
const LIST_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the cluster has recovered. Then checks that every peer lists all expected pins and no others, serves
/// the right version of the website, has all edits of the private folder, and shows the tenants what is theirs.
pub async fn recovered(world: &World<'_>) -> Result<(), SoakError> {
    health::recovered(&world.cluster).await?;
    for member in world.cluster.members() {
        pinset(world, &member).await?;
    }
    let version = world.site.borrow().clone();
    site::check(&world.cluster, &version).await?;
    album::check(&world.cluster, world.report.edits.get()).await?;
    world.tenants.check(&world.cluster).await?;
    world.disturbances.borrow_mut().end_all(Timestamp::now());
    Ok(())
}

/// Checks that no service has crashed since the last call. The supervisor restarts a crashed service, so the state of
/// the cluster does not show this.
pub fn services(world: &World<'_>) -> Result<(), SoakError> {
    match world.cluster.messages.take().into_iter().next() {
        Some(message) => Err(format!("a service has ended by itself, and its log says why: {message}").into()),
        None => Ok(()),
    }
}

/// Checks the cluster at the end of the run, when all clients have stopped. The IPFS nodes must finish all their work,
/// and nothing may be lost.
pub async fn everything(world: &World<'_>) -> Result<(), SoakError> {
    world.report.begin_event("all clients stop");
    world.report.end_event();
    health::settled(&world.cluster).await?;
    recovered(world).await?;
    files::check_all(world, &world.cluster, &files::readable(world)).await?;
    alerts(world).await?;
    services(world)?;
    world.report.recovered();
    Ok(())
}

/// Compares the pinset of a peer with the ledger. Fails at once if a pin is missing, but gives the cluster time to
/// remove expired pins.
async fn pinset(world: &World<'_>, member: &Member) -> Result<(), SoakError> {
    let started = Instant::now();
    loop {
        let now = Timestamp::now().seconds;
        let before = world.ledger.borrow().snapshot(now);
        let listed = world.cluster.ask_at(member, "list the pins", |client| list(client, &world.names)).await?;
        let after = world.ledger.borrow().snapshot(Timestamp::now().seconds);
        listed.check(&before, &after).map_err(|problem| format!("{}: {problem}", member.name))?;
        let expiry = world.ledger.borrow_mut().check_expiry(&listed, now);
        match expiry {
            Ok(()) => return Ok(()),
            Err(late) if started.elapsed() > RECOVERY_TIMEOUT => return Err(late.into()),
            Err(_) => tokio::time::sleep(LIST_INTERVAL).await,
        }
    }
}

/// Lists all pins. The list includes all changes that were acknowledged before this call.
pub async fn list(client: Client, names: &Names) -> Outcome<Listed> {
    let request = api::ListRequest { consistent: true, ..api::ListRequest::default() };
    let mut replies = client.pins().list(request).await?.into_inner();
    let mut listed = Listed::default();
    while let Some(reply) = replies.message().await? {
        for pin in reply.pins {
            listed.add(names, pin.cid).map_err(|problem| Failure::local("listing the pins", problem))?;
        }
    }
    Ok(listed)
}

/// Checks that there were no false alerts.
pub async fn alerts(world: &World<'_>) -> Result<(), SoakError> {
    for member in world.cluster.members() {
        let mut explained = 0;
        for alert in world.cluster.ask_at(&member, "list the alerts", list_alerts).await? {
            let at = alert.triggered_at.map(Timestamp::from).unwrap_or_default();
            if at < world.ready_since {
                continue;
            }
            if !world.disturbances.borrow().explain(&alert.peer_id, &alert.subject, at) {
                return Err(format!("{} has raised a false alert: {} (at {at})", member.name, alert.what).into());
            }
            explained += 1;
        }
        world.report.alerts.set(world.report.alerts.get().max(explained));
    }
    Ok(())
}

async fn list_alerts(client: Client) -> Outcome<Vec<api::Alert>> {
    Ok(client.cluster().alerts(api::AlertsRequest {}).await?.into_inner().alerts)
}
