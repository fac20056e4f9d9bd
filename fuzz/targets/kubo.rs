//! Lets the connector call a simulated Kubo node that sends arbitrary responses. The first byte of the input selects
//! the call. The rest is the body of every response, up to a NUL byte. Any text after the NUL byte is sent as the
//! trailer `X-Stream-Error`.

#![no_main]

use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use futures::StreamExt as _;
use ipfs_connector::kubo::{KuboConfig, KuboNode};
use ipfs_connector::node::{ForwardedCall, IpfsNode as _, PinAdd};
use pinfold_common::Cid;
use pinfold_common::ids::parse_cid;
use pinfold_common::model::pin::PinMode;
use pinfold_fuzz::fuzz_target;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Runtime;

/// Maximum duration of a call. The simulated node always responds at once.
const CALL_DEADLINE: Duration = Duration::from_secs(60);

struct Kubo {
    runtime: Runtime,
    node: KuboNode,
    response: Arc<Mutex<Vec<u8>>>,
    cid: Cid,
    _folder: TempDir,
}

static KUBO: LazyLock<Kubo> = LazyLock::new(|| {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let folder = tempfile::tempdir().expect("a folder");
    let socket = folder.path().join("api");
    let response = Arc::<Mutex<Vec<u8>>>::default();
    let listener = runtime.block_on(async { UnixListener::bind(&socket) }).expect("a socket");
    let shared = response.clone();
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(respond(stream, shared.clone()));
        }
    });
    let api = pinfold_common::address::parse_multiaddr(&format!("/unix{}", socket.display())).expect("an address");
    let node = KuboNode::new(KuboConfig::new(api)).expect("a client");
    Kubo { runtime, node, response, cid: parse_cid("bafkqaaa").expect("a CID"), _folder: folder }
});

/// Sends the same response to every request on a connection.
async fn respond(mut stream: UnixStream, response: Arc<Mutex<Vec<u8>>>) {
    let mut request = Vec::new();
    while stream.read_buf(&mut request).await.is_ok_and(|count| count > 0) {
        if !request.ends_with(b"\r\n\r\n") {
            continue;
        }
        request.clear();
        let answer = response.lock().expect("no panic while locked").clone();
        if stream.write_all(&answer).await.is_err() {
            return;
        }
    }
}

fn encode(data: &[u8]) -> Vec<u8> {
    let mut parts = data.splitn(2, |byte| *byte == 0);
    let body = parts.next().unwrap_or_default();
    let mut answer = b"HTTP/1.1 200 OK\r\nTrailer: X-Stream-Error\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec();
    if !body.is_empty() {
        answer.extend(format!("{:x}\r\n", body.len()).as_bytes());
        answer.extend(body);
        answer.extend(b"\r\n");
    }
    answer.extend(b"0\r\n");
    if let Some(error) = parts.next() {
        answer.extend(b"X-Stream-Error: ");
        answer.extend(error.iter().filter(|byte| byte.is_ascii_graphic() || **byte == b' '));
        answer.extend(b"\r\n");
    }
    answer.extend(b"\r\n");
    answer
}

async fn call(node: &KuboNode, cid: &Cid, choice: u8) {
    match choice {
        0 => drop(node.id().await),
        1 => drop(node.repo_stat().await),
        2 => drop(node.pin_state(cid).await),
        3 => drop(node.pin_ls(PinMode::Recursive).count().await),
        4 => drop(node.pin_add(PinAdd::new(*cid, PinMode::Recursive)).count().await),
        5 => drop(node.pin_rm(cid).await),
        6 => drop(node.gc(futures::stream::empty().boxed()).count().await),
        7 => drop(node.gc_mode().await),
        8 => drop(node.resolve("/ipns/example.com").await),
        9 => drop(node.swarm_peers().await),
        10 => drop(node.gateway().await),
        11 => drop(node.max_connections().await),
        12 => {
            let call = ForwardedCall { command: "block/get".to_owned(), query: "arg=bafkqaaa".to_owned(), body: None };
            if let Ok(reply) = node.forward(call).await {
                reply.body.count().await;
            }
        }
        _ => {}
    }
}

fuzz_target!(|data: &[u8]| {
    let Some((choice, data)) = data.split_first() else { return };
    *KUBO.response.lock().expect("no panic while locked") = encode(data);
    // The timeout must be created inside the runtime.
    let calling = async { tokio::time::timeout(CALL_DEADLINE, call(&KUBO.node, &KUBO.cid, *choice)).await };
    KUBO.runtime.block_on(calling).expect("the call ends");
});
