//! A client that adds files of different sizes, and reads them through any peer. The content of a file depends only on
//! the random seed of the run and on the number of the file.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use ctl::cli::ContentPath;
use ctl::client::{Client, Failure, Outcome};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::EntityKind;
use ipfs_unixfs::content::read_file;
use pinfold_client::download::{ClusterBlocks, explain, resolve};
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, ids};
use pinfold_proto::api::{self, add_reply, add_request, entry};
use pinfold_tests::content;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::MissedTickBehavior;

use crate::attempts::SoakError;
use crate::cluster::Cluster;
use crate::ledger::File;
use crate::plan::LIFETIME;
use crate::report::count;
use crate::world::World;

/// Interval at which files are added.
const INTERVAL: Duration = Duration::from_secs(1);
/// Number of files that never expire.
const KEPT: u64 = 50;
/// Number of files that are read after each new file.
const READS: usize = 3;
/// Readers skip files that expire within this time.
const READ_MARGIN_SECONDS: i64 = 10;
/// Minimum size of a file in bytes. With this size, no two files have the same random content.
const MIN_BYTES: usize = 32;
/// The maximum size of a file is 2 to the power of this number, in bytes.
const MAX_BITS: u32 = 21;
/// Size of the chunks in which a file is uploaded.
const PIECE_BYTES: usize = 256 << 10;
const READS_AT_ONCE: usize = 4;

/// Returns only if a file cannot be read or its content has changed.
pub async fn run(world: &World<'_>) -> Result<Infallible, SoakError> {
    let mut random = StdRng::seed_from_u64(world.plan.seed);
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for number in 0.. {
        ticks.tick().await;
        add(world, number).await?;
        let existing = readable(world);
        for file in existing.sample(&mut random, READS) {
            check(world, &world.cluster, file).await?;
        }
    }
    unreachable!("the loop has no end")
}

async fn add(world: &World<'_>, number: u64) -> Result<(), SoakError> {
    let expires_at = (number >= KEPT).then(|| Timestamp::now().seconds + LIFETIME.as_secs() as i64 * 2);
    let pin = api::RootPinOptions {
        name: Some(format!("file {number}")),
        expire_at_seconds: expires_at,
        ..api::RootPinOptions::default()
    };
    // Prefer a different peer for each file. Otherwise, peers with little free space would get no files.
    let members = world.cluster.members();
    let options = api::AddOptions {
        pin: Some(pin),
        user_allocations: vec![members[number as usize % members.len()].id()],
        cid_version: 1,
        request_key: format!("file {number}").into_bytes(),
        ..api::AddOptions::default()
    };
    let data = data_of(world.plan.seed, number);
    let done = world.cluster.ask("add a file", |client| upload(client, options.clone(), data.clone())).await?;
    let file = File { number, cid: ids::cid_from_bytes(&done.root)?, expires_at };
    world.ledger.borrow_mut().add_file(file);
    count(&world.report.files_added, 1);
    Ok(())
}

/// The files that will not expire soon.
pub fn readable(world: &World<'_>) -> Vec<File> {
    let until = Timestamp::now().seconds + READ_MARGIN_SECONDS;
    world.ledger.borrow().files().iter().filter(|file| file.exists_at(until)).cloned().collect()
}

/// Reads those of the files that have not expired.
pub async fn check_all(world: &World<'_>, cluster: &Cluster, files: &[File]) -> Result<(), SoakError> {
    let left = files.iter().filter(|file| file.exists_at(Timestamp::now().seconds + READ_MARGIN_SECONDS));
    stream::iter(left).map(|file| check(world, cluster, file)).buffer_unordered(READS_AT_ONCE).try_collect().await
}

/// Reads a file, and checks that its content has not changed.
async fn check(world: &World<'_>, cluster: &Cluster, file: &File) -> Result<(), SoakError> {
    let data = cluster.ask("read a file", |client| read(client, file.cid)).await;
    if data.is_err() && !file.exists_at(Timestamp::now().seconds) {
        // The file has expired in the meantime.
        return Ok(());
    }
    if data? != data_of(world.plan.seed, file.number) {
        return Err(format!("file {} ({}) has changed", file.number, file.cid).into());
    }
    count(&world.report.files_read, 1);
    Ok(())
}

/// Returns the content of a file. Its size is random, and small files are as likely as large ones.
fn data_of(seed: u64, number: u64) -> Bytes {
    let mut random = StdRng::seed_from_u64(seed.wrapping_mul(31).wrapping_add(number));
    let largest = MIN_BYTES << random.random_range(1..=MAX_BITS - MIN_BYTES.ilog2());
    let length = random.random_range(MIN_BYTES..=largest);
    Bytes::from(content::bytes(random.random(), length))
}

/// Uploads a file, and waits until enough peers have stored it.
pub async fn upload(client: Client, options: api::AddOptions, data: Bytes) -> Outcome<api::Done> {
    let entry = api::Entry { path: "file".to_owned(), kind: entry::Kind::File as i32, ..api::Entry::default() };
    let starts = (0..data.len()).step_by(PIECE_BYTES);
    let pieces = starts.map(|start| data.slice(start..data.len().min(start + PIECE_BYTES)));
    let parts: Vec<api::AddRequest> = [add_request::Part::Options(options), add_request::Part::Entry(entry)]
        .into_iter()
        .chain(pieces.map(add_request::Part::Data))
        .map(|part| api::AddRequest { part: Some(part) })
        .collect();
    let mut replies = client.add().add(stream::iter(parts)).await?.into_inner();
    while let Some(reply) = replies.message().await? {
        if let Some(add_reply::Reply::Done(done)) = reply.reply {
            return Ok(done);
        }
    }
    Err(Failure::Network("the upload ended without a result".to_owned()))
}

/// Reads a file from any peers that have it, and verifies every block.
async fn read(client: Client, cid: Cid) -> Outcome<Vec<u8>> {
    let path = ContentPath { root: cid, segments: Vec::new() };
    let blocks = ClusterBlocks::new(&client);
    let (_, entity) = resolve(&blocks, &path).await?;
    let EntityKind::File(node) = entity.kind else {
        return Err(Failure::local(format!("reading {path}"), "it is not a file"));
    };
    let mut pieces = std::pin::pin!(read_file(blocks, &node, 0..node.size_bytes()));
    let mut data = Vec::new();
    while let Some(piece) = pieces.try_next().await.map_err(|error| explain(&path, error))? {
        data.extend_from_slice(&piece);
    }
    Ok(data)
}
