//! Fills the storage of peers.

use bytes::Bytes;
use ctl::client::{Client, Failure, Outcome};
use pinfold_common::Code;
use pinfold_common::model::metric::FREESPACE;
use pinfold_proto::api;
use pinfold_proto::types::Metric;
use pinfold_tests::content;

use crate::alerts::{DISK, STORAGE};
use crate::attempts::{RECOVERY_TIMEOUT, SoakError, eventually};
use crate::cluster::Member;
use crate::files::upload;
use crate::health::read_summary;
use crate::new_peer::Kind;
use crate::world::World;

/// Size of each file that is added to fill the storage.
const FILE_BYTES: usize = 16 << 20;
/// Files are added until only this percentage of the storage is free. A peer gets no new pins when less than 15 percent
/// are free.
const FREE_PERCENT: u64 = 8;
/// Maximum number of files that other peers may get instead, for example because the intended peer was slow for a
/// moment.
const MISPLACED_FILES: u64 = 4;
/// Maximum time in seconds for which a single request waits until the IPFS nodes have finished.
const WAIT_SECONDS: u32 = 40;

/// Adds files to a peer until it accepts no more. Then removes the files, and runs a garbage collection on all IPFS
/// nodes.
pub async fn fill_with_content(world: &World<'_>) -> Result<(), SoakError> {
    let mut candidates = world.cluster.of_kind(Kind::DataDisk);
    // Choose the newest peer, because it has not failed yet. A peer that has failed repeatedly would get files only if
    // no other peer could take them.
    let victim = candidates.pop().ok_or("no peer is suitable for this event")?;
    world.disturb(&victim, STORAGE);
    let needed = missing_bytes(world, &victim).await?.div_ceil(FILE_BYTES as u64);
    let (mut stored, mut cids) = (0, Vec::new());
    while stored < needed && (cids.len() as u64) < needed + MISPLACED_FILES {
        let done = add(world, &victim, FILE_BYTES).await?;
        stored += u64::from(done.pin.unwrap_or_default().allocations.contains(&victim.id()));
        cids.push(done.root);
    }
    wait_until_full(world, &victim).await?;
    eventually(RECOVERY_TIMEOUT, || async {
        let done = add(world, &victim, 1000).await?;
        let is_avoided = !done.pin.unwrap_or_default().allocations.contains(&victim.id());
        world.cluster.ask("remove a file", |client| unpin(client, done.root.clone())).await?;
        if is_avoided { Ok(()) } else { Err(format!("{} is full, but still gets new pins", victim.name).into()) }
    })
    .await?;
    // Wait until the nodes have pinned the files. Otherwise, the garbage collection would keep the blocks of these
    // uploads for up to an hour.
    wait_for_nodes(world, &cids).await?;
    for cid in &cids {
        world.cluster.ask("remove a file", |client| unpin(client, cid.clone())).await?;
    }
    wait_for_nodes(world, &cids).await?;
    world.cluster.ask("collect garbage", collect_garbage).await
}

/// Returns how many bytes must be added to this peer, so that only [`FREE_PERCENT`] of its storage remains free.
async fn missing_bytes(world: &World<'_>, member: &Member) -> Result<u64, SoakError> {
    let id = member.id();
    eventually(RECOVERY_TIMEOUT, || async {
        let metrics = world.cluster.try_at(member, "read the free space", read_free_space).await?;
        let metric = metrics.into_iter().find(|metric| metric.peer == id).ok_or("the free space is unknown")?;
        let free: u64 = metric.value.parse()?;
        Ok(free.saturating_sub(metric.capacity_bytes * FREE_PERCENT / 100))
    })
    .await
}

async fn read_free_space(client: Client) -> Outcome<Vec<Metric>> {
    let request = api::MetricsRequest { name: FREESPACE.to_owned() };
    Ok(client.cluster().metrics(request).await?.into_inner().metrics)
}

/// Adds a random file with a single copy. The copy is stored on this peer if possible.
async fn add(world: &World<'_>, member: &Member, length: usize) -> Result<api::Done, SoakError> {
    let data = Bytes::from(content::bytes(rand::random(), length));
    let pin = api::RootPinOptions {
        replication_factor_min: Some(1),
        replication_factor_max: Some(1),
        ..api::RootPinOptions::default()
    };
    let options = api::AddOptions {
        pin: Some(pin),
        user_allocations: vec![member.id()],
        cid_version: 1,
        ..api::AddOptions::default()
    };
    world.cluster.ask("add a file", |client| upload(client, options.clone(), data.clone())).await
}

async fn unpin(client: Client, cid: Vec<u8>) -> Outcome {
    let request = api::UnpinRequest { cid, request_key: Vec::new(), purge: false };
    match client.pins().unpin(request).await.map_err(Failure::from) {
        // An earlier attempt has removed the pin, but its answer was lost.
        Err(Failure::Api(error)) if error.code == Code::NotFound => Ok(()),
        outcome => outcome.map(drop),
    }
}

/// Waits until the IPFS nodes have pinned these files. If the files are no longer in the pinset, waits until the nodes
/// have unpinned them.
pub async fn wait_for_nodes(world: &World<'_>, cids: &[Vec<u8>]) -> Result<(), SoakError> {
    let steady = world.cluster.steady();
    for cid in cids {
        eventually(RECOVERY_TIMEOUT, || async {
            world.cluster.try_at(&steady, "wait for a file", |client| wait(client, cid.clone())).await
        })
        .await?;
    }
    Ok(())
}

async fn wait(client: Client, cid: Vec<u8>) -> Outcome {
    let reply = client.pins().wait(api::WaitRequest { cid, seconds: WAIT_SECONDS }).await?.into_inner();
    if reply.complete { Ok(()) } else { Err(Failure::WaitTimedOut) }
}

async fn collect_garbage(client: Client) -> Outcome {
    let request = api::CollectGarbageRequest { local: false };
    let mut replies = client.cluster().collect_garbage(request).await?.into_inner();
    while let Some(reply) = replies.message().await? {
        let mut errors = reply.errors.into_iter().chain([reply.error]);
        if let Some(error) = errors.find(|error| !error.is_empty()) {
            return Err(Failure::local(format!("collecting garbage at {}", reply.peername), error));
        }
    }
    Ok(())
}

/// Waits until the cluster raises an alert because this peer is full.
async fn wait_until_full(world: &World<'_>, member: &Member) -> Result<(), SoakError> {
    let (steady, id) = (world.cluster.steady(), member.id());
    eventually(RECOVERY_TIMEOUT, || async {
        let summary = world.cluster.try_at(&steady, "read the health", read_summary).await?;
        match summary.firing.iter().any(|alert| alert.peer_id == id && alert.subject == "full") {
            true => Ok(()),
            false => Err(format!("there is no alert about the full disk of {}", member.name).into()),
        }
    })
    .await
}

/// Fills the file system of a peer, and then frees the space again.
pub async fn fill_disk(world: &World<'_>) -> Result<(), SoakError> {
    for member in world.cluster.unsteady() {
        let Some(disk) = member.disk.clone() else { continue };
        world.disturb(&member, DISK);
        let filler = tokio::task::spawn_blocking(move || disk.fill(0)).await?;
        wait_until_full(world, &member).await?;
        std::fs::remove_file(filler)?;
    }
    Ok(())
}
