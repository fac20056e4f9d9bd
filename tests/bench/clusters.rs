//! The parts beyond the default ones. Some share clusters of one and three peers over REST and gRPC. This module
//! also starts the clusters for the other benchmarks.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use ctl::local::Programs;
use ctl::local::cluster::{Cluster, Ipfs, Options, PortPlan};
use ctl::local::service::MessageHandler;
use pinfold_common::config::Overrides;
use pinfold_common::ids::parse_cid;
use pinfold_common::model::pin::PinRequest;
use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_proto::api;
use pinfold_tests::process::resident_bytes;
use tonic::transport::{Channel, Endpoint};

use crate::load::{Http, Outcome, closed_loop};
use crate::outages::{self, LeaderLoss};
use crate::report::Report;
use crate::rest::{self, BenchError, fresh_cid};
use crate::search::wait_for_index;
use crate::{
    Arguments, Part, add, backup, bitswap, distance, expiry, objects, pages, pin, proposals, read, small_files, store,
    sweep, users,
};

pub const TIMEOUT: Duration = Duration::from_secs(300);
const BATCH_SIZE: u64 = 100;
const WITH_SHARED_CLUSTER: [Part; 8] =
    [Part::Rest, Part::Grpc, Part::Batches, Part::Spread, Part::Lists, Part::Add, Part::Gap, Part::Restart];

pub async fn run(report: &mut Report, arguments: &Arguments) -> Result<(), BenchError> {
    let folder = tempfile::Builder::new().prefix("pinfold-bench-").tempdir()?;
    let rate = crate::disk::fdatasync_rate(report, folder.path(), Duration::from_secs(1))?;
    let needs_shared_cluster = WITH_SHARED_CLUSTER.into_iter().any(|part| arguments.wants(part));
    for &peers in arguments.peers.iter().filter(|_| needs_shared_cluster) {
        let cluster = start(folder.path().join(format!("peers{peers}")), peers).await?;
        measure_cluster(report, &cluster, peers, rate, arguments).await?;
        cluster.stop().await;
    }
    if arguments.wants(Part::Expiry) {
        expiry::run(report, folder.path()).await?;
    }
    if arguments.wants(Part::Users) {
        users::run(report, folder.path(), arguments.seconds).await?;
    }
    if arguments.wants(Part::Objects) {
        objects::run(report, folder.path()).await?;
    }
    if arguments.wants(Part::Proposals) {
        proposals::run(report, folder.path(), arguments.seconds).await?;
    }
    if arguments.wants(Part::AddKubo) {
        add::run(report, arguments.add_kubo_mib).await?;
    }
    if arguments.wants(Part::PinKubo) {
        pin::run(report, arguments.pin_kubo_items).await?;
    }
    if arguments.wants(Part::SmallFiles) {
        small_files::run(report).await?;
    }
    if arguments.wants(Part::Store) {
        store::run(report, arguments.files, arguments.add_kubo_mib).await?;
    }
    if arguments.wants(Part::Read) {
        read::run(report, arguments.read_mib).await?;
    }
    if arguments.wants(Part::Bitswap) {
        bitswap::run(report, arguments.add_kubo_mib).await?;
    }
    if arguments.wants(Part::Sweep) {
        sweep::run(report, arguments.keys).await?;
    }
    if arguments.wants(Part::Backup) {
        backup::run(report, arguments.files, arguments.add_kubo_mib).await?;
    }
    if arguments.wants(Part::Collection) {
        crate::collection::run(report, arguments.files, arguments.add_kubo_mib).await?;
    }
    if arguments.wants(Part::Distance) {
        distance::run(report).await?;
    }
    Ok(())
}

async fn start(folder: PathBuf, peers: u16) -> Result<Cluster, BenchError> {
    start_with(folder, peers, Vec::new()).await
}

/// Starts a cluster with embedded IPFS nodes and waits until it is ready.
pub async fn start_with(folder: PathBuf, peers: u16, settings: Overrides) -> Result<Cluster, BenchError> {
    start_on(folder, peers, Ipfs::Embedded { gateways: Vec::new() }, settings).await
}

/// Starts a cluster with IPFS nodes of type `ipfs` and waits until it is ready.
pub async fn start_on(folder: PathBuf, peers: u16, ipfs: Ipfs, settings: Overrides) -> Result<Cluster, BenchError> {
    start_of(pinfold_tests::cluster::programs(), folder, peers, ipfs, settings).await
}

/// Like `start_on`, but runs the service programs in `programs`.
pub async fn start_of(
    programs: Programs,
    folder: PathBuf,
    peers: u16,
    ipfs: Ipfs,
    settings: Overrides,
) -> Result<Cluster, BenchError> {
    let options =
        Options { folder, peers, ipfs, as_kubo: false, replication: None, ports: PortPlan::Free, programs, settings };
    let tell: MessageHandler = Arc::new(|service, message| eprintln!("{service}: {message}"));
    let cluster = Cluster::start(options, tell).await?;
    cluster.wait_ready(TIMEOUT, |_, _| {}).await?;
    Ok(cluster)
}

async fn measure_cluster(
    report: &mut Report,
    cluster: &Cluster,
    peers: u16,
    fdatasync: f64,
    arguments: &Arguments,
) -> Result<(), BenchError> {
    let leader = leader(cluster).await;
    let authority = cluster.peers[leader].api.clone();
    memory(report, cluster, &format!("memory.{peers}.empty"), "Memory of the four services, empty pinset");
    if arguments.wants(Part::Rest) {
        rest::pins(report, &peers.to_string(), &authority, arguments).await;
    }
    let counter = Arc::new(AtomicU64::new(1 << 50));
    if arguments.wants(Part::Grpc) {
        grpc(report, &authority, peers, &arguments.clients, arguments.seconds, &counter).await?;
    }
    if arguments.wants(Part::Batches) {
        batches(report, &authority, peers, arguments.seconds, &counter).await?;
    }
    if let Some(single) = report.get(&format!("rest.pins.{peers}.1")) {
        report.figure(&format!("ratio.fdatasync.{peers}"), "pins of 1 client / fdatasyncs", single / fdatasync, "x");
    }
    if peers == 1 {
        return Ok(());
    }
    if arguments.wants(Part::Spread) {
        spread_over_gateways(report, cluster, arguments.seconds).await;
    }
    if arguments.wants(Part::Lists) {
        measure_full_pinset(report, cluster, &authority, arguments).await?;
    }
    if arguments.wants(Part::Add) {
        rest::add(report, &authority, arguments.add_mib).await?;
    }
    if arguments.wants(Part::Gap) {
        outages::gap(report, cluster, LeaderLoss::Killed).await?;
        outages::gap(report, cluster, LeaderLoss::Stopped).await?;
        outages::kills(report, cluster).await?;
    }
    if arguments.wants(Part::Restart) {
        outages::restart(report, cluster).await?;
    }
    Ok(())
}

/// Checks that all peers have every pin. Then measures how long it takes to list all pins, and how much memory the
/// peers use.
async fn measure_full_pinset(
    report: &mut Report,
    cluster: &Cluster,
    authority: &str,
    arguments: &Arguments,
) -> Result<(), BenchError> {
    rest::fill(authority, arguments.items).await?;
    check_equal_pinsets(report, cluster).await?;
    let started = Instant::now();
    for peer in &cluster.peers {
        wait_for_index(&peer.api).await?;
    }
    let took = started.elapsed().as_secs_f64();
    report.figure("index.lag", "until the IPFS nodes and the search indexes have caught up", took, "s");
    rest::lists(report, authority).await;
    check_list_goals(report);
    memory(report, cluster, "memory.3.full", "Memory of the four services, full pinset");
    let goal = "at most a quarter of the memory of IPFS Cluster, per peer";
    report.goal_against_ipfs_cluster("memory.3.full", goal, |ratio| ratio <= 0.25);
    pages::run(report, authority).await
}

/// The index of the leader, or 0 if no peer reports that it is the leader.
pub async fn leader(cluster: &Cluster) -> usize {
    current_leader(cluster).await.unwrap_or(0)
}

pub async fn current_leader(cluster: &Cluster) -> Option<usize> {
    for (index, peer) in cluster.peers.iter().enumerate() {
        if let Ok(mut client) = cluster_client(&peer.api)
            && let Ok(reply) = client.id(api::IdRequest {}).await
            && reply.into_inner().role == "leader"
        {
            return Some(index);
        }
    }
    None
}

pub fn channel(authority: &str) -> Result<Channel, tonic::transport::Error> {
    Ok(Endpoint::from_shared(format!("http://{authority}"))?.tcp_nodelay(true).connect_lazy())
}

pub fn cluster_client(authority: &str) -> Result<api::cluster_client::ClusterClient<Channel>, tonic::transport::Error> {
    Ok(api::cluster_client::ClusterClient::new(channel(authority)?).max_decoding_message_size(MAX_MESSAGE_BYTES))
}

pub fn pins_client(authority: &str) -> Result<api::pins_client::PinsClient<Channel>, tonic::transport::Error> {
    Ok(api::pins_client::PinsClient::new(channel(authority)?).max_decoding_message_size(MAX_MESSAGE_BYTES))
}

pub fn request(number: u64) -> api::PinRequest {
    let cid = parse_cid(&fresh_cid(number)).expect("a valid CID");
    PinRequest::new(cid).into()
}

/// Pins all requests in one call. Fails if the cluster refuses any of them.
pub async fn pin_all(
    client: &mut api::pins_client::PinsClient<Channel>,
    requests: Vec<api::PinRequest>,
) -> Result<(), BenchError> {
    let reply = client.pin_many(api::PinManyRequest { requests, request_key: Vec::new() }).await?.into_inner();
    let is_pin = |result: &api::pin_many_reply::Result| {
        matches!(result.result, Some(api::pin_many_reply::result::Result::Pin(_)))
    };
    match reply.results.iter().find(|result| !is_pin(result)) {
        Some(refused) => Err(format!("a pin was not accepted: {refused:?}").into()),
        None => Ok(()),
    }
}

pub async fn grpc(
    report: &mut Report,
    authority: &str,
    peers: u16,
    clients: &[usize],
    seconds: u64,
    counter: &Arc<AtomicU64>,
) -> Result<(), BenchError> {
    report.section(&format!("gRPC Pins.Pin, {peers} peers"));
    for &clients in clients {
        let outcome = single_pins(authority, clients, seconds, counter).await?;
        report.figure(&format!("grpc.pins.{peers}.{clients}"), &format!("{clients} clients"), outcome.rate(), "pins/s");
        outcome.print_latencies();
    }
    Ok(())
}

/// Lets several clients create pins, one pin per request. The clients share up to eight connections.
pub async fn single_pins(
    authority: &str,
    clients: usize,
    seconds: u64,
    counter: &Arc<AtomicU64>,
) -> Result<Outcome, BenchError> {
    let stubs: Result<Vec<_>, _> = (0..clients.min(8)).map(|_| pins_client(authority)).collect();
    let stubs = Arc::new(stubs?);
    let step = move |client: usize, number| {
        let mut stub = stubs[client % stubs.len()].clone();
        async move {
            let item = api::PinItem { request: Some(request(number)), request_key: Vec::new() };
            stub.pin(item).await.is_ok()
        }
    };
    Ok(closed_loop(clients, Duration::from_secs(seconds), counter, step).await)
}

pub async fn batches(
    report: &mut Report,
    authority: &str,
    peers: u16,
    seconds: u64,
    counter: &Arc<AtomicU64>,
) -> Result<(), BenchError> {
    report.section(&format!("gRPC Pins.PinMany, batches of {BATCH_SIZE}, {peers} peers"));
    for clients in [1, 16] {
        let stubs: Result<Vec<_>, _> = (0..clients).map(|_| pins_client(authority)).collect();
        let stubs = Arc::new(stubs?);
        let outcome = closed_loop(clients, Duration::from_secs(seconds), counter, move |client, number| {
            let mut stub = stubs[client].clone();
            async move {
                let first = (1 << 51) + number * BATCH_SIZE;
                pin_all(&mut stub, (first..first + BATCH_SIZE).map(request).collect()).await.is_ok()
            }
        })
        .await;
        let name = format!("grpc.batch.{peers}.{clients}");
        report.figure(&name, &format!("{clients} clients"), outcome.rate() * BATCH_SIZE as f64, "pins/s");
        outcome.print_latencies();
    }
    let figures = (report.get("grpc.batch.1.16"), report.get("grpc.batch.3.16"));
    if let (Some(one), Some(three)) = figures {
        report.figure("ratio.batch", "batches: three peers / one peer", three / one, "x");
    }
    Ok(())
}

async fn spread_over_gateways(report: &mut Report, cluster: &Cluster, seconds: u64) {
    report.section("REST POST /pins/{cid}, 3 peers, 64 clients on all three gateways");
    let counter = Arc::new(AtomicU64::new(1 << 45));
    let connections = (0..64).map(|client| Http::new(&cluster.peers[client % cluster.peers.len()].api)).collect();
    let outcome = rest::pin_over(connections, Duration::from_secs(seconds), &counter).await;
    report.figure("rest.pins.spread.64", "64 clients", outcome.rate(), "pins/s");
    outcome.print_latencies();
}

/// Checks that all peers list the same number of pins.
async fn check_equal_pinsets(report: &mut Report, cluster: &Cluster) -> Result<(), BenchError> {
    let mut counts = Vec::new();
    for peer in &cluster.peers {
        let answer = Http::new(&peer.api).send("GET", "/allocations").await;
        counts.push(answer.ok_or("no answer to GET /allocations")?.2);
    }
    let same = counts.windows(2).all(|pair| pair[0] == pair[1]);
    report.goal("every peer has every accepted pin", same, &format!("{counts:?}"));
    Ok(())
}

fn check_list_goals(report: &mut Report) {
    for (name, what) in [("rest.list", "lists"), ("rest.status_all", "status of all pins")] {
        let goal = format!("{what} at least 10 x as fast as IPFS Cluster");
        report.goal_against_ipfs_cluster(name, &goal, |ratio| ratio >= 10.0);
    }
}

/// Reports how much memory each peer uses, and records the largest value as `name`.
fn memory(report: &mut Report, cluster: &Cluster, name: &str, title: &str) {
    report.section(title);
    let mut largest = 0.0;
    for (index, peer) in cluster.peers.iter().enumerate() {
        let mut total = 0.0;
        let mut parts = Vec::new();
        for service in peer.services() {
            let bytes = service.pid().map_or(0, resident_bytes) as f64;
            total += bytes;
            parts.push(format!("{} {:.0}", service.name(), bytes / 1e6));
        }
        println!("  peer {index}: {:.0} MB ({} MB)", total / 1e6, parts.join(", "));
        if total > largest {
            largest = total;
        }
    }
    report.figure(name, "largest peer", largest, "bytes");
}
