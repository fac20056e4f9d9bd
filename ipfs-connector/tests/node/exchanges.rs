//! Tests of the sources of blocks: other peers over mutual TLS, and HTTP gateways. Some of them are faulty.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use ipfs_connector::node::{Block, NodeError, PeerExchange};
use ipfs_network::exchange::{BlockExchange, Gateways, Want};
use ipfs_network::routers::Routers;
use ipfs_network::swarm::Trust;
use ipfs_node::Sources;
use ipfs_node::{EmbeddedConfig, EmbeddedNode, Reach};
use ipfs_unixfs::Verified;
use ipfs_unixfs::content::read_block;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::model::peerset::{PeerInfo, PeerSet, PeerState, PeersHandle, View};
use pinfold_common::model::pin::PinMode;
use pinfold_common::program::server::serve;
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind, Tls};
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::connector::blocks_server::{Blocks, BlocksServer};
use pinfold_proto::connector::{
    BlockReply, GetBlocks, OfferCall, OfferReply, PinnedCall, PinnedReply, PutBlocks, PutBlocksReply,
    UnfinishedUploadCall, UnfinishedUploadReply,
};
use pinfold_proto::types::ServiceAddresses;
use tokio::net::TcpListener;
use tonic::{Request, Response, Status, Streaming};

use crate::dag::*;
use crate::embedded::{config, open};
use crate::fake_kubo::{Answer, http_server};

/// The connector of another peer. It returns blocks from its disk or, if `lies` is set, wrong data.
struct Serving {
    node: EmbeddedNode,
    requests: Arc<AtomicUsize>,
    lies: bool,
}

#[tonic::async_trait]
impl Blocks for Serving {
    type GetStream = BoxStream<'static, Result<BlockReply, Status>>;

    async fn put(&self, _: Request<Streaming<PutBlocks>>) -> Result<Response<PutBlocksReply>, Status> {
        Err(Status::unimplemented("this peer only returns blocks"))
    }

    async fn offer(&self, _: Request<OfferCall>) -> Result<Response<OfferReply>, Status> {
        Err(Status::unimplemented("offers"))
    }

    async fn unfinished(&self, _: Request<UnfinishedUploadCall>) -> Result<Response<UnfinishedUploadReply>, Status> {
        Err(Status::unimplemented("unfinished uploads"))
    }

    async fn pinned(&self, _: Request<PinnedCall>) -> Result<Response<PinnedReply>, Status> {
        Err(Status::unimplemented("this peer only returns blocks"))
    }

    async fn get(&self, request: Request<Streaming<GetBlocks>>) -> Result<Response<Self::GetStream>, Status> {
        self.requests.fetch_add(1, Ordering::SeqCst);
        let (node, lies) = (self.node.clone(), self.lies);
        let answers = request.into_inner().flat_map(move |wanted| {
            let node = node.clone();
            futures::stream::iter(wanted.unwrap().cids).then(move |bytes| {
                let node = node.clone();
                async move {
                    let cid = cid_from_bytes(&bytes).unwrap();
                    let data = node.get_block_local(&cid).await.unwrap();
                    let data = data.map(|data| if lies { Bytes::from_static(b"lies") } else { data });
                    Ok(BlockReply { cid: bytes, found: data.is_some(), data: data.unwrap_or_default() })
                }
            })
        });
        Ok(Response::new(answers.boxed()))
    }
}

struct OtherPeer {
    info: PeerInfo,
    node: EmbeddedNode,
    requests: Arc<AtomicUsize>,
    _folder: tempfile::TempDir,
}

fn info(identity: &Identity, connector: String) -> PeerInfo {
    PeerInfo {
        peer_id: identity.peer_id,
        node_id: 1,
        name: String::new(),
        addresses: ServiceAddresses { connector, ..ServiceAddresses::default() },
        multiaddresses: Vec::new(),
        version: String::new(),
        wire_version: String::new(),
        state: PeerState::Healthy,
        voter: true,
        joined_index: 1,
        witness: false,
        machine_name: String::new(),
    }
}

fn view(peers: Vec<PeerInfo>) -> View {
    View { peerset: PeerSet { peers, ..PeerSet::default() }, ready: true, ..View::default() }
}

async fn other_peer(secret: &ClusterSecret, members: &PeersHandle, lies: bool, shutdown: &Shutdown) -> OtherPeer {
    let folder = tempfile::tempdir().unwrap();
    let node = open(&folder, Vec::new()).await;
    let identity = Identity::generate();
    let tls = Tls::new(secret, &identity, ServiceKind::Connector).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let requests = Arc::new(AtomicUsize::new(0));
    let serving = Serving { node: node.clone(), requests: requests.clone(), lies };
    let routes = tonic::service::Routes::new(BlocksServer::new(serving));
    tokio::spawn(serve(listener, tls, Arc::new(members.clone()), routes, shutdown.clone()));
    OtherPeer { info: info(&identity, address), node, requests, _folder: folder }
}

/// Of the other peers, one is down, one has no blocks, one sends wrong data, and one has all blocks. Nearly all
/// requests go to the peer that has the blocks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pin_fetches_from_the_peer_that_has_the_blocks() {
    let (secret, shutdown, own) = (ClusterSecret::generate(), Shutdown::new(), Identity::generate());
    let members = PeersHandle::fixed(view(vec![info(&own, String::new())]));
    let empty = other_peer(&secret, &members, false, &shutdown).await;
    let liar = other_peer(&secret, &members, true, &shutdown).await;
    let holder = other_peer(&secret, &members, false, &shutdown).await;
    let down = info(&Identity::generate(), "127.0.0.1:1".into());
    let peers = PeersHandle::fixed(view(vec![
        info(&own, "127.0.0.1:1".into()),
        down,
        empty.info.clone(),
        liar.info.clone(),
        holder.info.clone(),
    ]));
    let channels = Channels::new(Tls::new(&secret, &own, ServiceKind::Connector).unwrap());
    let folder = tempfile::tempdir().unwrap();
    let others: Arc<dyn BlockExchange> = Arc::new(PeerExchange::new(channels, peers));
    let node = open(&folder, vec![others]).await;

    let blocks = tree(3, 30);
    put(&holder.node, &blocks).await;
    put(&liar.node, &blocks).await;
    let done = pin(&node, blocks[0].cid, PinMode::Recursive).await.unwrap();
    assert_eq!(done.blocks, blocks.len() as u64);
    assert_eq!(count_here(&node, &blocks).await, blocks.len());
    assert!(empty.requests.load(Ordering::SeqCst) <= 5, "{:?} requests", empty.requests);
    println!("holder: {:?} requests for {} blocks", holder.requests, blocks.len());

    let error = pin(&node, tree(1, 1)[0].cid, PinMode::Recursive).await.unwrap_err();
    assert!(matches!(&error, NodeError::NoProviders(text) if text.contains("other peers")), "{error:?}");
    shutdown.trigger();
}

fn gateway_answers(block: &Block, data: Bytes) -> impl Fn(&str) -> Answer + Send + Sync + 'static {
    let path = format!("GET /ipfs/{}?format=raw ", block.cid);
    move |head: &str| {
        if head.starts_with(&path) && head.to_lowercase().contains("accept: application/vnd.ipld.raw") {
            Answer::new(200).body(&data)
        } else {
            Answer::new(404)
        }
    }
}

/// Gateways that return wrong data, redirects or errors are skipped.
#[tokio::test]
async fn a_block_comes_from_the_first_gateway_that_has_it() {
    let block = leaf(100_000);
    let good = http_server(gateway_answers(&block, block.data.clone())).await;
    let liar = http_server(gateway_answers(&block, unique(100))).await;
    let failing = http_server(|_| Answer::new(503)).await;
    let target = format!("{good}/ipfs/{}?format=raw", block.cid);
    let redirecting = http_server(move |_| Answer::new(302).header("Location", &target)).await;
    let empty = http_server(|_| Answer::new(404)).await;
    let want = Want { cid: block.cid, root: block.cid };

    let all =
        Gateways::new(&[liar.clone(), failing.clone(), redirecting.clone(), empty.clone(), good.clone()]).unwrap();
    assert_eq!(all.fetch(want).await.unwrap().unwrap().into_data(), block.data);
    assert_eq!(Gateways::new(std::slice::from_ref(&empty)).unwrap().fetch(want).await, Ok(None));
    for bad in [liar, failing, redirecting, "http://127.0.0.1:1".to_owned()] {
        let gateways = Gateways::new(&[bad, empty.clone()]).unwrap();
        assert!(gateways.fetch(want).await.is_err(), "the gateway that failed may have the block");
        let sources = Sources::new(vec![Arc::new(gateways)]);
        let error = sources.fetch(want, Duration::from_secs(5)).await.unwrap_err();
        assert!(matches!(&error, NodeError::NoProviders(text) if text.contains("gateways: ")), "{error:?}");
    }
    for text in ["ftp://host", "nonsense", "http://"] {
        assert!(Gateways::new(&[text.to_owned()]).is_err(), "{text}");
    }

    let folder = tempfile::tempdir().unwrap();
    let config = EmbeddedConfig { gateways: vec![format!("{good}/")], ..config(&folder) };
    let node = EmbeddedNode::open(config, Vec::new()).await.unwrap();
    pin(&node, block.cid, PinMode::Recursive).await.unwrap();
    assert!(has(&node, &block).await);
}

/// A gateway with these blocks, which counts its requests.
async fn gateway(blocks: &[Block]) -> (String, Arc<AtomicUsize>) {
    let requests = Arc::<AtomicUsize>::default();
    let (counter, blocks) = (requests.clone(), blocks.to_vec());
    let url = http_server(move |head| {
        counter.fetch_add(1, Ordering::SeqCst);
        let found = blocks.iter().find(|block| head.starts_with(&format!("GET /ipfs/{}?format=raw ", block.cid)));
        found.map_or(Answer::new(404), |block| Answer::new(200).body(&block.data))
    });
    (url.await, requests)
}

/// Other peers that cannot be reached. Counts the requests to them.
struct Unreachable(Arc<AtomicUsize>);

#[async_trait]
impl BlockExchange for Unreachable {
    fn name(&self) -> &'static str {
        "other peers"
    }

    async fn fetch(&self, _: Want) -> ipfs_network::Result<Option<Verified>> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Err(ipfs_network::FetchError::Down("connection refused".to_owned()))
    }
}

/// Further requests to unreachable peers would delay the reader.
#[tokio::test]
async fn a_block_from_outside_is_read_after_a_single_request_to_unreachable_peers() {
    let block = leaf(1000);
    let (url, _) = gateway(std::slice::from_ref(&block)).await;
    let folder = tempfile::tempdir().unwrap();
    let requests = Arc::<AtomicUsize>::default();
    let config = EmbeddedConfig { gateways: vec![url], ..config(&folder) };
    let node = EmbeddedNode::open(config, vec![Arc::new(Unreachable(requests.clone()))]).await.unwrap();
    let reach = Reach::Everywhere { max_outside_bytes: u64::MAX };
    let source = node.blocks(block.cid, reach, ReaderMemory::default());
    assert_eq!(*read_block(&source, &block.cid).await.unwrap().data(), block.data);
    assert_eq!(requests.load(Ordering::SeqCst), 1);
}

/// The record of a provider, which may have an HTTP gateway.
fn provider(gateway: Option<&str>) -> String {
    let port = gateway.and_then(|url| url.rsplit(':').next());
    let http = port.map(|port| format!(r#","/ip4/127.0.0.1/tcp/{port}/http""#)).unwrap_or_default();
    format!(r#"{{"Schema":"peer","ID":"12D3","Addrs":["/ip4/127.0.0.1/udp/4001/quic-v1"{http}],"Protocols":[]}}"#)
}

const DOCUMENT: &str = "application/json";
const STREAM: &str = "application/x-ndjson";

/// A delegated router that names providers for one CID.
async fn router(cid: cid::Cid, providers: &[String], media_type: &'static str) -> String {
    let body = match media_type {
        STREAM => providers.join("\n"),
        _ => format!(r#"{{"Providers":[{}]}}"#, providers.join(",")),
    };
    let path = format!("GET /routing/v1/providers/{cid} ");
    let answer = move |head: &str| match head.starts_with(&path) {
        true => Answer::new(200).header("Content-Type", media_type).body(body.as_bytes()),
        false => Answer::new(404),
    };
    http_server(answer).await
}

async fn node_with(folder: &tempfile::TempDir, routers: &[String], gateways: Vec<String>) -> EmbeddedNode {
    let routers = Routers::new(routers, Trust::AlsoPrivate).unwrap();
    // This is shorter than the timeout of a single request, so that a test fails if a pin waits for a provider that
    // never answers.
    let pin_timeout = Duration::from_secs(20);
    let config = EmbeddedConfig { routers, gateways, pin_timeout, ..config(folder) };
    EmbeddedNode::open(config, Vec::new()).await.unwrap()
}

#[tokio::test]
async fn a_pin_waits_for_a_provider_or_gateway_that_limits_its_rate() {
    for is_provider in [true, false] {
        let blocks = tree(2, 5);
        let (served, limited_since) = (blocks.clone(), std::sync::OnceLock::new());
        let url = http_server(move |head| {
            let asked = served.iter().position(|block| head.contains(&block.cid.to_string())).unwrap();
            match asked > 0 && limited_since.get_or_init(std::time::Instant::now).elapsed() < Duration::from_secs(4) {
                true => Answer::new(429).header("Retry-After", "1"),
                false => Answer::new(200).body(&served[asked].data),
            }
        })
        .await;
        let folder = tempfile::tempdir().unwrap();
        let node = match is_provider {
            true => node_with(&folder, &[router(blocks[0].cid, &[provider(Some(&url))], STREAM).await], vec![]).await,
            false => node_with(&folder, &[], vec![url]).await,
        };
        pin(&node, blocks[0].cid, PinMode::Recursive).await.unwrap();
        assert_eq!(count_here(&node, &blocks).await, blocks.len());
    }
}

/// A router that names one provider for all CIDs. `refusal` may answer instead, given the time since the first request.
async fn counting_router(gateway: &str, refusal: fn(Duration) -> Option<Answer>) -> (String, Arc<AtomicUsize>) {
    let (record, requests) = (provider(Some(gateway)), Arc::<AtomicUsize>::default());
    let (counted, first) = (requests.clone(), std::sync::OnceLock::new());
    let url = http_server(move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        let found = || Answer::new(200).header("Content-Type", STREAM).body(record.as_bytes());
        refusal(first.get_or_init(std::time::Instant::now).elapsed()).unwrap_or_else(found)
    });
    (url.await, requests)
}

#[tokio::test]
async fn pins_ask_the_provider_of_earlier_pins_before_the_routers() {
    let blocks: Vec<Block> = (1000..1040).map(leaf).collect();
    let (router, requests) = counting_router(&gateway(&blocks).await.0, |_| None).await;
    let folder = tempfile::tempdir().unwrap();
    let node = node_with(&folder, &[router], Vec::new()).await;
    for block in &blocks {
        pin(&node, block.cid, PinMode::Recursive).await.unwrap();
    }
    assert_eq!(requests.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_recent_provider_that_lacks_a_pin_neither_hides_its_provider_nor_appears_in_its_error() {
    let [first, second, unknown] = [1000, 1001, 1002].map(leaf);
    let mut routers = Vec::new();
    for block in [&first, &second] {
        let (url, _) = gateway(std::slice::from_ref(block)).await;
        routers.push(router(block.cid, &[provider(Some(&url))], STREAM).await);
    }
    let folder = tempfile::tempdir().unwrap();
    let node = node_with(&folder, &routers, Vec::new()).await;
    for block in [&first, &second] {
        pin(&node, block.cid, PinMode::Recursive).await.unwrap();
    }
    let error = pin(&node, unknown.cid, PinMode::Recursive).await.unwrap_err().to_string();
    assert!(error.contains("no provider found") && !error.contains("not found"), "{error}");
}

#[tokio::test]
async fn a_router_that_limits_its_rate_gets_a_pause_from_all_pins() {
    let blocks: Vec<Block> = (1000..1004).map(leaf).collect();
    let (url, _) = gateway(&blocks).await;
    let for_a_moment = |since| (since < Duration::from_secs(3)).then(|| Answer::new(429).header("Retry-After", "3"));
    let (router, _) = counting_router(&url, for_a_moment).await;
    let folder = tempfile::tempdir().unwrap();
    let node = node_with(&folder, &[router], Vec::new()).await;
    pin(&node, blocks[0].cid, PinMode::Recursive).await.unwrap();

    let (router, requests) = counting_router(&url, |_| Some(Answer::new(429).header("Retry-After", "600"))).await;
    let folder = tempfile::tempdir().unwrap();
    let node = node_with(&folder, &[router], Vec::new()).await;
    for block in &blocks[1..] {
        let error = pin(&node, block.cid, PinMode::Recursive).await.unwrap_err().to_string();
        assert!(error.contains("too many requests; waiting for"), "{error}");
    }
    assert_eq!(requests.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn the_pause_of_a_router_does_not_hold_up_the_gateways() {
    let blocks = tree(2, 5);
    let (url, _) = gateway(&blocks).await;
    // The pause outlasts the pin, but a look-up waits for its end.
    let (router, requests) = counting_router(&url, |_| Some(Answer::new(429).header("Retry-After", "25"))).await;
    let folder = tempfile::tempdir().unwrap();
    let node = node_with(&folder, &[router], vec![url]).await;
    pin(&node, blocks[0].cid, PinMode::Recursive).await.unwrap();
    assert_eq!(requests.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_pin_that_waits_for_a_router_rarely_asks_the_gateways_again() {
    let blocks = [leaf(1000)];
    let for_a_moment = |since| (since < Duration::from_secs(3)).then(|| Answer::new(429).header("Retry-After", "3"));
    let (router, _) = counting_router(&gateway(&blocks).await.0, for_a_moment).await;
    let (without_block, requests) = gateway(&[]).await;
    let folder = tempfile::tempdir().unwrap();
    let node = node_with(&folder, &[router], vec![without_block]).await;
    pin(&node, blocks[0].cid, PinMode::Recursive).await.unwrap();
    assert!(requests.load(Ordering::SeqCst) <= 3);
}

/// Of the providers, one has no gateway, one accepts connections but never answers, one has only the root, one sends
/// wrong data, one always fails, and one has all blocks. The configured gateway is not needed.
// guarantees: K8
#[tokio::test]
async fn a_pin_fetches_from_the_providers_that_speak_http() {
    let blocks = tree(3, 30);
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent_url = format!("http://{}", silent.local_addr().unwrap());
    let (partial, _) = gateway(&blocks[..1]).await;
    let (good, served) = gateway(&blocks).await;
    let liar = http_server(|_| Answer::new(200).body(b"lies")).await;
    let failing = http_server(|_| Answer::new(503)).await;
    let (unneeded, unneeded_requests) = gateway(&blocks).await;
    let named = [None, Some(&silent_url), Some(&partial), Some(&liar)].map(|url| provider(url.map(String::as_str)));
    let one = router(blocks[0].cid, &named, STREAM).await;
    let two = router(blocks[0].cid, &[provider(Some(&failing)), provider(Some(&good))], DOCUMENT).await;

    let folder = tempfile::tempdir().unwrap();
    let node = node_with(&folder, &[one, two], vec![unneeded]).await;
    let done = pin(&node, blocks[0].cid, PinMode::Recursive).await.unwrap();
    assert_eq!(done.blocks, blocks.len() as u64);
    assert_eq!(count_here(&node, &blocks).await, blocks.len());
    assert!(served.load(Ordering::SeqCst) >= blocks.len() - 1);
    assert_eq!(unneeded_requests.load(Ordering::SeqCst), 0, "gateways come last");
    drop(silent);
}

// guarantees: K8
#[tokio::test]
async fn a_failed_look_up_says_what_was_asked_and_gateways_come_last() {
    let block = leaf(1000);
    let closed = "http://127.0.0.1:1".to_owned();
    let (empty, _) = gateway(&[]).await;
    let (good, _) = gateway(std::slice::from_ref(&block)).await;
    let cases = [
        (vec![provider(None), provider(None), provider(None)], "127.0.0.1 named 3, none of them over HTTP"),
        (vec![], "127.0.0.1 named no providers"),
        (vec![provider(Some(&empty)), provider(None)], "127.0.0.1 named 2, 1 of them over HTTP; 127.0.0.1: not found"),
    ];
    for (providers, expected) in cases {
        let routers = [router(block.cid, &providers, DOCUMENT).await];
        let folder = tempfile::tempdir().unwrap();
        let node = node_with(&folder, &routers, Vec::new()).await;
        let error = pin(&node, block.cid, PinMode::Recursive).await.unwrap_err();
        assert!(matches!(&error, NodeError::NoProviders(text) if text.contains(expected)), "{error:?}");
        drop(node);

        let folder = tempfile::tempdir().unwrap();
        let node = node_with(&folder, &routers, vec![good.clone()]).await;
        pin(&node, block.cid, PinMode::Recursive).await.unwrap();
        assert!(has(&node, &block).await);
    }
    let folder = tempfile::tempdir().unwrap();
    let node = node_with(&folder, &[closed], Vec::new()).await;
    let error = pin(&node, block.cid, PinMode::Recursive).await.unwrap_err();
    assert!(error.to_string().contains("127.0.0.1: Connection refused"), "{error:?}");
}
