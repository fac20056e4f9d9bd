//! Runs the common cases against real Kubo daemons, which are connected only to each other. Requires `ipfs` on the
//! PATH; otherwise the tests are skipped.

use std::process::Command;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use ipfs_connector::kubo::{KuboConfig, KuboNode};
use ipfs_connector::node::{IpfsNode, NodeError, PinAdd, PinEvent, PinState};
use pinfold_common::model::pin::PinMode;
use pinfold_test_support::wait::eventually;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

#[path = "../daemon/mod.rs"]
mod daemon;

use daemon::{Daemon, START_DEADLINE, is_here, start};

use crate::cases::{CASES, Fixture, PIN_TIMEOUT};
use crate::dag::*;

fn node(daemon: &Daemon) -> KuboNode {
    let config = KuboConfig {
        request_timeout: Duration::from_secs(20),
        pin_timeout: PIN_TIMEOUT,
        ..KuboConfig::new(daemon.api.parse().unwrap())
    };
    KuboNode::new(config).unwrap()
}

async fn until_ready(node: &KuboNode) {
    eventually("Kubo responds", || node.id()).await;
}

async fn connect(from: &KuboNode, to: &KuboNode) {
    let addresses = to.id().await.unwrap().addresses;
    let addresses: Vec<_> = addresses.iter().map(|address| address.parse().unwrap()).collect();
    from.swarm_connect(&addresses).await.unwrap();
}

/// Also tests what only Kubo supports, such as connecting to other nodes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubo_passes_the_common_cases() {
    if !is_here() {
        return;
    }
    let (mut first, second) = (start(), start());
    let (node, other) = (node(&first), self::node(&second));
    until_ready(&node).await;
    until_ready(&other).await;
    println!("kubo: {}", node.id().await.unwrap().agent);

    origins_are_dialed(&first, &other).await;
    connect(&node, &other).await;
    let peers = node.swarm_peers().await.unwrap();
    assert_eq!(peers, [other.id().await.unwrap().peer_id]);
    unreachable_peers(&node).await;

    let fixture = Fixture { node: Box::new(node.clone()), other: Box::new(other.clone()) };
    for (name, case) in CASES {
        let started = Instant::now();
        case(&fixture).await;
        println!("kubo: {name} ({:?})", started.elapsed());
    }
    interop(&first, &node).await;
    throughput(&node).await;

    // If Kubo is killed during a pin, the pin and all later calls report that Kubo is down.
    let mut events = node.pin_add(PinAdd::new(tree(1, 1)[0].cid, PinMode::Recursive));
    let _ = tokio::time::timeout(Duration::from_millis(300), events.next()).await;
    first.child.kill().unwrap();
    first.child.wait().unwrap();
    let last = events.filter(|event| std::future::ready(event.is_err())).next().await;
    assert!(matches!(last, Some(Err(NodeError::Down(_)))), "{last:?}");
    let error = node.id().await.err();
    assert!(matches!(error, Some(NodeError::Down(_))), "{error:?}");
}

#[tokio::test]
async fn kubo_opens_its_repository_after_a_crash_that_follows_two_collections() {
    if !is_here() {
        return;
    }
    let mut daemon = start();
    let (node, kept) = (node(&daemon), tree(1, 1));
    until_ready(&node).await;
    put(&node, &kept).await;
    let events: Vec<_> = node.gc(futures::stream::iter([Ok(kept[0].cid)]).boxed()).collect().await;
    assert!(events.iter().all(Result::is_ok), "{events:?}");
    gc(&node).await;
    daemon.child.kill().unwrap();
    daemon.child.wait().unwrap();

    std::fs::remove_file(daemon.folder.path().join("api")).unwrap();
    let listed = Command::new("ipfs").args(["files", "ls"]).env("IPFS_PATH", daemon.folder.path()).output().unwrap();
    assert!(listed.status.success() && listed.stdout.is_empty(), "{listed:?}");
}

/// A pin connects to its origins and fetches the content from there, even if the first dial fails.
async fn origins_are_dialed(daemon: &Daemon, other: &KuboNode) {
    let node =
        KuboNode::new(KuboConfig { pin_timeout: START_DEADLINE, ..KuboConfig::new(daemon.api.parse().unwrap()) });
    let node = node.unwrap();
    assert_eq!(node.swarm_peers().await.unwrap(), []);
    let blocks = tree(1, 2);
    put(other, &blocks).await;
    let address = other.id().await.unwrap().addresses.remove(0);
    let port = address.split('/').nth(4).unwrap();
    let target = format!("127.0.0.1:{port}");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = address.replace(&format!("/tcp/{port}"), &format!("/tcp/{}", listener.local_addr().unwrap().port()));
    tokio::spawn(async move {
        drop(listener.accept().await.unwrap());
        let (mut from, _) = listener.accept().await.unwrap();
        copy_bidirectional(&mut from, &mut TcpStream::connect(target).await.unwrap()).await
    });
    let request = PinAdd { origins: vec![origin.parse().unwrap()], ..PinAdd::new(blocks[0].cid, PinMode::Recursive) };
    let events: Vec<_> = node.pin_add(request).collect().await;
    assert!(matches!(events.last(), Some(Ok(PinEvent::Done(_)))), "{events:?}");
}

async fn unreachable_peers(node: &KuboNode) {
    let nobody = "/ip4/127.0.0.1/tcp/1/p2p/12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6".parse().unwrap();
    let error = node.swarm_connect(&[nobody]).await.unwrap_err();
    assert!(matches!(error, NodeError::Other(_)), "{error:?}");
}

/// DAGs created by `ipfs add` have the same number of blocks and the same paths on Kubo and on the embedded node.
async fn interop(daemon: &Daemon, kubo: &KuboNode) {
    let tree = tempfile::tempdir().unwrap();
    std::fs::create_dir(tree.path().join("sub")).unwrap();
    std::fs::write(tree.path().join("sub/large"), vec![5u8; 3_000_000]).unwrap();
    for n in 0..300 {
        std::fs::write(tree.path().join(format!("file-{n}")), format!("content {n}")).unwrap();
    }
    for arguments in [
        vec!["add", "-rQ"],
        vec!["add", "-rQ", "--cid-version=1"],
        vec!["add", "-rQ", "--cid-version=1", "--hash=blake3", "--max-hamt-fanout=8", "--max-directory-links=50"],
    ] {
        let output = Command::new("ipfs")
            .args(&arguments)
            .arg(tree.path())
            .env("IPFS_PATH", daemon.folder.path())
            .output()
            .unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        let root: cid::Cid = String::from_utf8(output.stdout).unwrap().trim().parse().unwrap();
        assert_eq!(kubo.pin_state(&root).await.unwrap(), PinState::Recursive);
        let folder = tempfile::tempdir().unwrap();
        let beside = std::sync::Arc::new(FromKubo(kubo.clone()));
        let embedded = crate::embedded::open(&folder, vec![beside]).await;
        let done = pin(&embedded, root, PinMode::Recursive).await.unwrap();
        for name in ["sub/large", "file-0", "file-299"] {
            let path = format!("/ipfs/{root}/{name}");
            assert_eq!(embedded.resolve(&path).await.unwrap(), kubo.resolve(&path).await.unwrap(), "{path}");
        }
        kubo.pin_rm(&root).await.unwrap();
        let mut seen = 0;
        let mut events = kubo.pin_add(PinAdd::new(root, PinMode::Recursive));
        while let Some(event) = events.next().await {
            if let PinEvent::Done(progress) = event.unwrap() {
                seen = progress.blocks;
            }
        }
        println!("kubo: {arguments:?}: {} blocks on the embedded node, {seen} on kubo", done.blocks);
        assert_eq!(done.blocks, seen);
    }
}

/// A Kubo daemon as a source of blocks for the embedded node.
struct FromKubo(KuboNode);

#[async_trait::async_trait]
impl ipfs_network::exchange::BlockExchange for FromKubo {
    fn name(&self) -> &'static str {
        "kubo"
    }

    async fn fetch(&self, want: ipfs_network::exchange::Want) -> ipfs_network::Result<Option<ipfs_unixfs::Verified>> {
        let data = self.0.get_block_local(&want.cid).await.unwrap();
        Ok(data.map(|data| ipfs_unixfs::Verified::check(want.cid, data).unwrap()))
    }
}

/// Prints measurements, without checking them.
async fn throughput(node: &KuboNode) {
    let leaves: Vec<_> = (0..400).map(|_| leaf(262_144)).collect();
    let started = Instant::now();
    put(node, &leaves).await;
    println!("kubo: 100 MiB put as one CAR in {:?}", started.elapsed());
    let small: Vec<_> = (0..200).map(|_| leaf(10)).collect();
    put(node, &small).await;
    let started = Instant::now();
    for leaf in &small {
        pin(node, leaf.cid, PinMode::Recursive).await.unwrap();
    }
    println!("kubo: {} pins one after the other in {:?}", small.len(), started.elapsed());
}
