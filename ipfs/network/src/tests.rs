//! Nodes that talk to each other on loopback, with their content in memory.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{AsyncReadExt as _, AsyncWriteExt as _, StreamExt as _};
use ipfs_unixfs::{Verified, codec};
use ipld_core::ipld::Ipld;
use libp2p_identity::Keypair;
use multiaddr::{Multiaddr, Protocol};
use multihash::Multihash;
use parking_lot::Mutex;
use pinfold_base::{Cid, PeerId, PinMode, Result};
use pinfold_test_support::scope::{Scope, scope};
use pinfold_test_support::wait::{Wait, eventually, progress};
use tokio_util::task::AbortOnDropHandle;

use crate::exchange::{Providers, Want};
use crate::routers::Routers;
use crate::swarm::Trust;
use crate::{Content, Mode, Network, NetworkConfig, Strategy, SwarmKey, bitswap};

fn encoded(codec: u64, data: Vec<u8>) -> Verified {
    let hash = Multihash::wrap(0x12, ring::digest::digest(&ring::digest::SHA256, &data).as_ref()).unwrap();
    Verified::check(Cid::new_v1(codec, hash), Bytes::from(data)).unwrap()
}

pub fn block(number: u32, size: usize) -> Verified {
    encoded(codec::RAW, number.to_le_bytes().repeat(size.div_ceil(4)))
}

fn parent(children: &[Verified]) -> Verified {
    let links = Ipld::List(children.iter().map(|child| Ipld::Link(*child.cid())).collect());
    encoded(codec::DAG_CBOR, serde_ipld_dagcbor::to_vec(&links).unwrap())
}

#[derive(Default)]
struct Memory {
    stored: Mutex<HashMap<Cid, Verified>>,
    /// The blocks of other members.
    elsewhere: Mutex<HashMap<Cid, Verified>>,
    pinned: Mutex<HashMap<Cid, PinMode>>,
    denied: Mutex<HashSet<Cid>>,
    members: Mutex<HashSet<PeerId>>,
    loans: AtomicUsize,
    /// Whether reads never end.
    stalls: AtomicBool,
    /// The time that the next look into the store takes.
    delay: Mutex<Duration>,
}

#[async_trait]
impl Content for Memory {
    fn is_member(&self, node: &PeerId) -> bool {
        self.members.lock().contains(node)
    }

    fn allows(&self, cid: &Cid) -> bool {
        !self.denied.lock().contains(cid)
    }

    async fn sizes(&self, cids: &[Cid]) -> Result<Vec<Option<u64>>> {
        let delay = std::mem::take(&mut *self.delay.lock());
        tokio::time::sleep(delay).await;
        Ok(cids.iter().map(|cid| Some(self.stored.lock().get(cid)?.data().len() as u64)).collect())
    }

    async fn read(&self, cids: &[Cid]) -> Result<Vec<Option<Verified>>> {
        if self.stalls.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        Ok(cids.iter().map(|cid| self.stored.lock().get(cid).cloned()).collect())
    }

    async fn pin_modes(&self, cids: &[Cid]) -> Result<Vec<Option<PinMode>>> {
        Ok(cids.iter().map(|cid| self.pinned.lock().get(cid).copied()).collect())
    }

    async fn are_complete(&self, pins: &[Cid]) -> Result<Vec<bool>> {
        Ok(self.pin_modes(pins).await?.iter().map(Option::is_some).collect())
    }

    async fn fetch_from_member(&self, want: Want) -> Option<Verified> {
        self.loans.fetch_add(1, Ordering::Relaxed);
        self.elsewhere.lock().get(&want.cid).cloned()
    }
}

fn by_cid(blocks: &[Verified]) -> HashMap<Cid, Verified> {
    blocks.iter().map(|block| (*block.cid(), block.clone())).collect()
}

struct Node {
    network: Network,
    content: Arc<Memory>,
    _running: AbortOnDropHandle<()>,
    _folder: tempfile::TempDir,
}

impl Node {
    async fn start(mode: Mode, blocks: &[Verified]) -> Node {
        Node::start_with(blocks, &Keypair::generate_ed25519(), |config| config.mode = mode).await
    }

    async fn start_with(blocks: &[Verified], key: &Keypair, change: impl FnOnce(&mut NetworkConfig)) -> Node {
        Node::start_with_providers(blocks, key, None, change).await
    }

    async fn start_with_providers(
        blocks: &[Verified],
        key: &Keypair,
        providers: Option<Arc<Providers>>,
        change: impl FnOnce(&mut NetworkConfig),
    ) -> Node {
        let mut config = NetworkConfig {
            mode: Mode::Public,
            listen: vec!["127.0.0.1:0".parse().unwrap()],
            announced: Vec::new(),
            bootstrap: Vec::new(),
            swarm_key: None,
            trust_in_strangers: Trust::OnlyPublic,
            trust_in_origins: Trust::AlsoPrivate,
            max_connections: 10,
            upload_limit: None,
            busy_upload_limit: None,
            strategy: Strategy::Files,
            use_upnp: false,
            use_relays: false,
        };
        change(&mut config);
        let folder = tempfile::tempdir().unwrap();
        let network = Network::open(config, key, folder.path(), providers).await.unwrap();
        let content = Arc::new(Memory { stored: Mutex::new(by_cid(blocks)), ..Memory::default() });
        let (running, served) = (network.clone(), content.clone());
        let running = AbortOnDropHandle::new(tokio::spawn(async move { running.run(served).await }));
        Node { network, content, _running: running, _folder: folder }
    }

    fn address(&self) -> [Multiaddr; 1] {
        [self.network.swarm().addresses.all().remove(0).with(Protocol::P2p(self.network.swarm().own))]
    }

    async fn connect(&self, other: &Node) -> bool {
        self.network.connect(&other.address()).await
    }

    async fn gets(&self, block: &Verified, root: &Verified) -> bool {
        let fetched = self.network.exchange().fetch(Want { cid: *block.cid(), root: *root.cid() }).await;
        fetched.is_ok_and(|fetched| fetched.as_ref() == Some(block))
    }

    async fn gets_many(&self, blocks: &[Verified], root: &Verified) -> HashMap<Cid, Verified> {
        let cids = blocks.iter().map(|block| *block.cid()).collect();
        let streamed = self.network.exchange().fetch_many(*root.cid(), cids);
        let blocks = streamed.filter_map(async |streamed| match streamed {
            crate::exchange::Streamed::Block(block) => Some(block),
            _ => None,
        });
        by_cid(&blocks.collect::<Vec<_>>().await)
    }
}

#[tokio::test]
async fn thousands_of_blocks_and_the_largest_ones_come_from_an_origin() {
    let blocks: Vec<Verified> =
        (0..3000).map(|number| block(number, if number % 1000 == 7 { 2 << 20 } else { 2000 })).collect();
    let (origin, node) = (Node::start(Mode::Public, &blocks).await, Node::start(Mode::Fetch, &[]).await);
    node.network.set_origins(blocks[0].cid(), &origin.address());
    assert!(node.network.swarm().connections().is_empty(), "origins are dialed only when a block is needed");
    assert!(node.gets(&blocks[0], &blocks[0]).await);
    assert!(node.gets_many(&blocks, &blocks[0]).await == by_cid(&blocks));
}

#[tokio::test]
async fn a_closed_network_lets_go_of_its_content() {
    let blocks = [block(1, 2000)];
    let (origin, node) = (Node::start(Mode::Public, &blocks).await, Node::start(Mode::Fetch, &[]).await);
    node.network.set_origins(blocks[0].cid(), &origin.address());
    assert!(node.gets(&blocks[0], &blocks[0]).await);

    // The content of a peer refers to its network, so the network outlives it.
    let (network, content) = (origin.network.clone(), Arc::downgrade(&origin.content));
    drop(origin);
    network.close().await;

    Wait::new("the content is dropped").until(|| async { progress(content.strong_count()) == 0 }).await.unwrap();
}

#[tokio::test]
async fn a_large_dag_comes_from_several_nodes_and_survives_the_loss_of_one() {
    let blocks: Vec<Verified> = (0..400).map(|number| block(number, 64 * 1024)).collect();
    let node = Node::start(Mode::Fetch, &[]).await;
    let mut holders = Vec::new();
    for _ in 0..3 {
        holders.push(
            Node::start_with(&blocks, &Keypair::generate_ed25519(), |config| config.upload_limit = Some(8 << 20)).await,
        );
        assert!(holders.last().unwrap().connect(&node).await);
    }
    assert!(node.gets(&blocks[0], &blocks[0]).await);
    let sent = |holder: &Node| holder.network.swarm().traffic.sent.total();
    let losing = async {
        let senders = || holders.iter().filter(|holder| sent(holder) > 500_000).count();
        // Look often, so that the holder is lost before the transfer ends.
        let wait = Wait::new("two holders send").with_pause(Duration::from_millis(10));
        wait.until(|| async { progress(senders()) >= 2 }).await.unwrap();
        holders.iter().max_by_key(|holder| sent(holder)).unwrap().network.close().await;
    };
    let both = tokio::time::timeout(Duration::from_secs(60), async {
        tokio::join!(node.gets_many(&blocks, &blocks[0]), losing)
    });
    assert!(both.await.expect("two nodes send blocks").0 == by_cid(&blocks));
}

// guarantees: Q2
#[tokio::test]
async fn a_node_that_only_fetches_serves_members_and_nobody_else() {
    let blocks = [block(1, 10), block(2, 5000)];
    let (holder, node) = (Node::start(Mode::Fetch, &blocks).await, Node::start(Mode::Fetch, &[]).await);
    assert!(node.connect(&holder).await);
    for block in &blocks {
        assert!(!node.gets(block, block).await);
    }
    holder.content.members.lock().insert(node.network.swarm().own);
    for block in &blocks {
        assert!(node.gets(block, block).await);
    }
}

// guarantees: Q4
#[tokio::test]
async fn other_members_are_asked_only_for_the_blocks_of_pins_that_are_not_denied() {
    let [leaf, denied, unknown] = [1, 2, 3].map(|number| block(number, 5000));
    let root = parent(&[leaf.clone(), denied.clone()]);
    let (public, node) = (Node::start(Mode::Public, &[]).await, Node::start(Mode::Fetch, &[]).await);
    *public.content.elsewhere.lock() = by_cid(&[root.clone(), leaf.clone(), denied.clone(), unknown.clone()]);
    public.content.pinned.lock().insert(*root.cid(), PinMode::Recursive);
    public.content.denied.lock().insert(*denied.cid());
    assert!(node.connect(&public).await);
    assert!(!node.gets(&unknown, &unknown).await);
    assert_eq!(public.content.loans.load(Ordering::Relaxed), 0);
    assert!(node.gets(&root, &root).await && node.gets(&leaf, &root).await);
    let loans = public.content.loans.load(Ordering::Relaxed);
    assert!(!node.gets(&denied, &root).await);
    public.content.pinned.lock().insert(*root.cid(), PinMode::Direct);
    assert!(!node.gets(&leaf, &root).await);
    public.content.pinned.lock().clear();
    assert!(!node.gets(&leaf, &root).await);
    assert_eq!(public.content.loans.load(Ordering::Relaxed), loans);
}

// guarantees: Q6
#[tokio::test]
async fn wrong_data_is_not_taken() {
    let wanted = block(1, 100);
    let forged = Verified::unchanged(*wanted.cid(), block(2, 100).into_data());
    let (liar, node) = (Node::start(Mode::Public, &[forged]).await, Node::start(Mode::Fetch, &[]).await);
    assert!(node.connect(&liar).await);
    assert!(node.network.exchange().fetch(Want { cid: *wanted.cid(), root: *wanted.cid() }).await.is_err());
}

#[tokio::test]
async fn every_kind_of_key_connects_but_only_under_its_own_id() {
    let node = Node::start(Mode::Fetch, &[]).await;
    for key in [Keypair::generate_ecdsa(), Keypair::generate_secp256k1()] {
        let other = Node::start_with(&[], &key, |_| {}).await;
        let wrong = other.network.swarm().addresses.all().remove(0).with(Protocol::P2p(PeerId::random()));
        assert!(!node.network.connect(&[wrong]).await);
        assert!(node.connect(&other).await);
    }
}

#[tokio::test]
async fn private_origins_can_be_forbidden() {
    let blocks = [block(1, 10)];
    let origin = Node::start(Mode::Public, &blocks).await;
    let node =
        Node::start_with(&[], &Keypair::generate_ed25519(), |config| config.trust_in_origins = Trust::OnlyPublic).await;
    node.network.set_origins(blocks[0].cid(), &origin.address());
    assert!(tokio::time::timeout(Duration::from_secs(1), node.gets(&blocks[0], &blocks[0])).await.is_err());
    assert_eq!(origin.network.swarm().traffic.received.total(), 0);
}

#[tokio::test]
async fn a_message_above_the_limit_ends_its_stream_and_nothing_else() {
    let blocks = [block(1, 10)];
    let (public, node) = (Node::start(Mode::Public, &blocks).await, Node::start(Mode::Fetch, &[]).await);
    assert!(node.connect(&public).await);
    let mut stream = node.network.swarm().connections()[0].open(&bitswap::PROTOCOLS).await.unwrap();
    let mut length = Vec::new();
    prost::encode_length_delimiter(bitswap::message::MAX_MESSAGE_BYTES + 1, &mut length).unwrap();
    stream.write_all(&length).await.unwrap();
    // The receiver would also end the stream if it waited in vain for the message, but only after 30 seconds.
    assert_eq!(tokio::time::timeout(Duration::from_secs(20), stream.read(&mut [0])).await.unwrap().unwrap_or(0), 0);
    assert!(node.gets(&blocks[0], &blocks[0]).await);
}

/// The node that is asked first says that it has everything, and then sends useless data for ever.
// guarantees: Q6
#[tokio::test]
async fn a_node_that_promises_blocks_and_stalls_does_not_hold_up_a_pin() {
    let blocks = [block(1, 5000)];
    let (staller, node) = (Node::start(Mode::Fetch, &[]).await, Node::start(Mode::Fetch, &[]).await);
    let origin = Node::start(Mode::Public, &blocks).await;
    staller.content.members.lock().insert(node.network.swarm().own);
    staller.content.stalls.store(true, Ordering::Relaxed);
    *staller.content.stored.lock() = by_cid(&blocks);
    assert!(staller.connect(&node).await);
    // A pin with origins waits for nodes that connect.
    node.network.set_origins(blocks[0].cid(), &[Protocol::P2p(origin.network.swarm().own).into()]);
    let mut stream = staller.network.swarm().connections()[0].open(&bitswap::PROTOCOLS).await.unwrap();
    let stalling = async {
        let junk = bitswap::message::Message {
            blocks: vec![bitswap::message::Payload::of(block(2, 200_000))],
            ..Default::default()
        };
        for round in 0..100 {
            stream.write_all(&junk.clone().encode()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(300)).await;
            assert!(round != 2 || origin.connect(&node).await);
        }
    };
    tokio::select! {
        has = node.gets(&blocks[0], &blocks[0]) => assert!(has),
        () = stalling => panic!("the block has not come from the origin"),
    }
}

#[tokio::test]
async fn a_private_swarm_does_not_get_the_servers_of_the_public_network() {
    let config = Node::start(Mode::Fetch, &[]).await.network.config().clone();
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("servers.txt"), format!("/ip4/11.0.0.1/tcp/4001/p2p/{}", PeerId::random()))
        .unwrap();
    let key = SwarmKey::from_file(format!("/key/swarm/psk/1.0.0/ /base16/ {}", "ab".repeat(32)).as_bytes()).unwrap();
    for (swarm_key, servers) in [(None, 1), (Some(key), 0)] {
        let config = NetworkConfig { swarm_key, ..config.clone() };
        let network = Network::open(config, &Keypair::generate_ed25519(), folder.path(), None).await.unwrap();
        assert_eq!(network.known_servers(), servers);
        network.close().await;
    }
}

#[tokio::test]
async fn other_nodes_are_asked_to_dial_the_announced_port() {
    let announce = |config: &mut NetworkConfig| config.announced = vec!["/dns4/a.example/tcp/14001".parse().unwrap()];
    let node = Node::start_with(&[], &Keypair::generate_ed25519(), announce).await;
    assert_eq!(node.network.swarm().addresses.outside_port(), Some(14001));
}

/// Lets the timers of all nodes run ten times as fast. A paused clock would not wait for their sockets.
async fn speed_up_the_clock() {
    loop {
        tokio::time::sleep(Duration::from_millis(10)).await;
        tokio::time::pause();
        tokio::time::advance(Duration::from_millis(90)).await;
        tokio::time::resume();
    }
}

#[tokio::test]
async fn an_origin_may_answer_late_and_pause_in_the_middle() {
    let blocks = [block(1, 5000), block(2, 5000)];
    let (origin, node) = (Node::start(Mode::Public, &blocks).await, Node::start(Mode::Fetch, &[]).await);
    node.network.set_origins(blocks[0].cid(), &origin.address());
    if scope() == Scope::Selection {
        tokio::spawn(speed_up_the_clock());
    }
    for (block, seconds) in blocks.iter().zip([11, 21]) {
        *origin.content.delay.lock() = Duration::from_secs(seconds);
        assert!(node.gets(block, &blocks[0]).await);
    }
}

#[tokio::test]
async fn a_dead_connection_does_not_hide_the_new_address_of_its_node() {
    let blocks = [block(1, 5000)];
    let key = Keypair::generate_ed25519();
    let (old, node) = (Node::start_with(&[], &key, |_| {}).await, Node::start(Mode::Fetch, &[]).await);
    let line = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("/ip4/127.0.0.1/tcp/{}/p2p/{}", line.local_addr().unwrap().port(), node.network.swarm().own);
    let address = [address.parse().unwrap()];
    let mut far = tokio::net::TcpStream::connect(node.network.swarm().addresses.listening[0]).await.unwrap();
    let mut near = None;
    let carrying = async { tokio::io::copy_bidirectional(near.insert(line.accept().await.unwrap().0), &mut far).await };
    let connecting = async {
        assert!(old.network.connect(&address).await);
        eventually("the connection", || async { !node.network.swarm().connections().is_empty() }).await;
    };
    // Afterwards, the line stays open but carries nothing.
    tokio::select! {
        _ = carrying => panic!("the line has ended"),
        () = connecting => {}
    }

    let moved = Node::start_with(&blocks, &key, |config| config.listen = vec!["127.0.0.2:0".parse().unwrap()]).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    node.network.set_origins(blocks[0].cid(), &moved.address());
    assert!(node.gets(&blocks[0], &blocks[0]).await);
}

#[tokio::test]
async fn the_error_says_that_an_origin_has_only_other_transports() {
    let cid = *block(1, 10).cid();
    let node = Node::start(Mode::Fetch, &[]).await;
    node.network
        .set_origins(&cid, &[format!("/ip4/127.0.0.1/udp/1/quic-v1/p2p/{}", PeerId::random()).parse().unwrap()]);
    let error = node.network.exchange().fetch(Want { cid, root: cid }).await.unwrap_err().to_string();
    assert!(error.contains("1 with neither TCP nor WebSocket"), "{error}");
}

#[tokio::test]
async fn a_provider_that_a_router_names_after_its_pause_is_asked() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let blocks = [block(1, 2000)];
    let holder = Node::start(Mode::Public, &blocks).await;
    let (id, address) = (holder.network.swarm().own, holder.network.swarm().addresses.all().remove(0));
    let providers = format!(r#"{{"Providers":[{{"Schema":"peer","ID":"{id}","Addrs":["{address}"]}}]}}"#);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        for (status, body) in [("429 Too Many Requests", ""), ("200 OK", providers.as_str())] {
            let (mut connection, _) = listener.accept().await.unwrap();
            assert_ne!(connection.read(&mut [0; 4096]).await.unwrap(), 0);
            let answer =
                format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}", body.len());
            connection.write_all(answer.as_bytes()).await.unwrap();
        }
    });

    let routers = Routers::new(&[url], Trust::AlsoPrivate).unwrap().unwrap();
    let trusting = |config: &mut NetworkConfig| config.trust_in_strangers = Trust::AlsoPrivate;
    let key = Keypair::generate_ed25519();
    let node = Node::start_with_providers(&[], &key, Some(Arc::new(Providers::new(routers))), trusting).await;
    assert!(node.gets(&blocks[0], &blocks[0]).await);
}
