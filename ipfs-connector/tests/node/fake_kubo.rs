//! Tests of the Kubo client against a minimal HTTP server that simulates faults: errors in trailers, interrupted
//! responses, timeouts, and invalid data.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use ipfs_connector::kubo::{KuboConfig, KuboNode};
use ipfs_connector::node::{IpfsNode, NodeError, PinState};
use pinfold_common::model::pin::PinMode;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, UnixListener};

use crate::dag::*;

/// A response, sent in pieces.
#[derive(Clone, Debug)]
pub struct Answer {
    status: u16,
    headers: String,
    pieces: Vec<Piece>,
}

#[derive(Clone, Debug)]
enum Piece {
    Data(Vec<u8>),
    Trailer(String),
    /// The connection stays open, but no more data is sent.
    Silence,
    /// The connection is closed before the end of the response.
    Cut,
    /// The same data is repeated forever, at an interval.
    Forever(Vec<u8>, Duration),
}

impl Answer {
    pub fn new(status: u16) -> Answer {
        Answer { status, headers: String::new(), pieces: Vec::new() }
    }

    pub fn header(mut self, name: &str, value: &str) -> Answer {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }

    pub fn body(mut self, data: &[u8]) -> Answer {
        self.pieces.push(Piece::Data(data.to_vec()));
        self
    }

    pub fn trailer(mut self, text: &str) -> Answer {
        self.pieces.push(Piece::Trailer(text.to_owned()));
        self
    }

    fn then(mut self, piece: Piece) -> Answer {
        self.pieces.push(piece);
        self
    }

    async fn write(&self, out: &mut (impl AsyncWrite + Unpin)) -> std::io::Result<()> {
        let head = format!(
            "HTTP/1.1 {} Some Reason\r\n{}Trailer: X-Stream-Error\r\nTransfer-Encoding: chunked\r\n\r\n",
            self.status, self.headers
        );
        out.write_all(head.as_bytes()).await?;
        let mut trailer = String::new();
        for piece in &self.pieces {
            match piece {
                Piece::Data(data) => chunk(out, data).await?,
                Piece::Trailer(text) => trailer = format!("X-Stream-Error: {text}\r\n"),
                Piece::Silence => std::future::pending().await,
                Piece::Cut => return Err(std::io::ErrorKind::ConnectionAborted.into()),
                Piece::Forever(data, interval) => loop {
                    chunk(out, data).await?;
                    tokio::time::sleep(*interval).await;
                },
            }
        }
        out.write_all(format!("0\r\n{trailer}\r\n").as_bytes()).await
    }
}

async fn chunk(out: &mut (impl AsyncWrite + Unpin), data: &[u8]) -> std::io::Result<()> {
    if data.is_empty() {
        return Ok(());
    }
    out.write_all(format!("{:x}\r\n", data.len()).as_bytes()).await?;
    out.write_all(data).await?;
    out.write_all(b"\r\n").await?;
    out.flush().await
}

/// Handles one connection, without support for request bodies.
async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin, answer: Arc<dyn Fn(&str) -> Answer + Send + Sync>) {
    let mut buffer = Vec::new();
    loop {
        let end = loop {
            if let Some(end) = buffer.windows(4).position(|window| window == b"\r\n\r\n") {
                break end + 4;
            }
            match stream.read_buf(&mut buffer).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        };
        let head = String::from_utf8_lossy(&buffer[..end]).into_owned();
        buffer.drain(..end);
        if answer(&head).write(&mut stream).await.is_err() {
            return;
        }
    }
}

/// Starts a server on a free port, and returns its URL.
pub async fn http_server(answer: impl Fn(&str) -> Answer + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let answer: Arc<dyn Fn(&str) -> Answer + Send + Sync> = Arc::new(answer);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, answer.clone()));
        }
    });
    format!("http://{address}")
}

/// Timeout for tests in which calls time out.
const SHORT: Duration = Duration::from_millis(800);
/// Timeout for all other tests, long enough for a busy machine.
const LONG: Duration = Duration::from_secs(60);

/// A client whose calls all have the same timeout.
fn client(api: &str, timeout: Duration) -> KuboNode {
    let config = KuboConfig {
        request_timeout: timeout,
        pin_timeout: timeout,
        unpin_timeout: timeout,
        gc_timeout: timeout,
        ..KuboConfig::new(pinfold_common::address::parse_multiaddr(api).unwrap())
    };
    KuboNode::new(config).unwrap()
}

/// A client for a Kubo that sends `answer` in response to `command`. For other commands it reports that nothing is
/// pinned.
async fn kubo_with(command: &'static str, answer: Answer) -> KuboNode {
    kubo_within(LONG, command, answer).await
}

async fn kubo_within(timeout: Duration, command: &'static str, answer: Answer) -> KuboNode {
    let url = http_server(move |head| {
        if head.starts_with(&format!("POST /api/v0/{command}")) {
            answer.clone()
        } else if head.starts_with("POST /api/v0/version") {
            Answer::new(200).body(b"{\"Version\":\"0\"}")
        } else if head.starts_with("POST /api/v0/files/flush") {
            Answer::new(200).body(b"{}")
        } else {
            Answer::new(500).body(b"{\"Message\":\"path 'x' is not pinned\",\"Code\":0,\"Type\":\"error\"}")
        }
    })
    .await;
    client(&format!("/ip4/127.0.0.1/tcp/{}", url.rsplit(':').next().unwrap()), timeout)
}

async fn pin_with(answer: Answer) -> Result<ipfs_connector::node::PinProgress, NodeError> {
    pin_within(LONG, answer).await
}

async fn pin_within(timeout: Duration, answer: Answer) -> Result<ipfs_connector::node::PinProgress, NodeError> {
    // This CID needs no block, so that the connector does not ask for one when it hashes the content.
    let cid: cid::Cid = "bafkqaaa".parse().unwrap();
    let answer = Answer {
        pieces: answer
            .pieces
            .into_iter()
            .map(|piece| match piece {
                Piece::Data(data) => {
                    Piece::Data(String::from_utf8(data).unwrap().replace("CID", &cid.to_string()).into_bytes())
                }
                other => other,
            })
            .collect(),
        ..answer
    };
    let node = kubo_within(timeout, "pin/add", answer).await;
    pin(&node, cid, PinMode::Recursive).await
}

const PROGRESS: &[u8] = b"{\"Progress\":3,\"Bytes\":300}\n";
const PINNED: &[u8] = b"{\"Pins\":[\"CID\"]}\n";

/// The response must contain `Pins` with the right CID, and the trailer must be empty.
#[tokio::test]
async fn a_pin_is_done_only_after_a_complete_response() {
    let done = pin_with(Answer::new(200).body(PROGRESS).body(PINNED)).await.unwrap();
    assert_eq!((done.blocks, done.bytes), (3, 300));
    pin_with(Answer::new(200).body(PINNED).trailer("")).await.unwrap();

    let error = pin_with(Answer::new(200).body(PROGRESS).trailer("pin: no space left on device")).await.unwrap_err();
    assert!(matches!(&error, NodeError::DiskFull(text) if text.contains("pin/add?arg=")), "{error:?}");
    let error = pin_with(Answer::new(200).body(PINNED).trailer("pin: flush: broken")).await.unwrap_err();
    assert!(matches!(error, NodeError::Other(_)), "{error:?}");
    let error = pin_with(Answer::new(200).body(PROGRESS)).await.unwrap_err();
    assert!(error.to_string().contains("without a confirmation"), "{error:?}");
    let error = pin_with(Answer::new(200).body(b"{\"Pins\":[\"QmWrong\"]}")).await.unwrap_err();
    assert!(error.to_string().contains("instead"), "{error:?}");
    let error = pin_with(Answer::new(200).body(PROGRESS).then(Piece::Cut)).await.unwrap_err();
    assert!(matches!(&error, NodeError::Down(text) if text.contains("cut off")), "{error:?}");
    let error = pin_with(Answer::new(200).body(b"<html>").trailer("")).await.unwrap_err();
    assert!(matches!(error, NodeError::Other(_)), "{error:?}");
    let error = pin_with(Answer::new(200).body(&vec![b'x'; 3_000_000])).await.unwrap_err();
    assert!(error.to_string().contains("a line of more than"), "{error:?}");
}

/// A pin makes progress when its number of blocks or bytes increases. If there was never any progress, the pin fails
/// with `NoProviders`. If progress stops later, the pin fails with `Stalled`.
#[tokio::test]
async fn a_pin_without_progress_ends_after_the_pin_timeout() {
    let again = |data: &[u8]| Piece::Forever(data.to_vec(), Duration::from_millis(50));
    for stuck in [again(PROGRESS), Piece::Silence, again(b"{\"Progress\":-7,\"Bytes\":-1}\n")] {
        let pinning = pin_within(SHORT, Answer::new(200).body(PROGRESS).then(stuck));
        let error = tokio::time::timeout(Duration::from_secs(60), pinning).await.unwrap().unwrap_err();
        assert!(matches!(&error, NodeError::Stalled(text) if text.contains("3 blocks and 300 bytes")), "{error:?}");
    }
    for nothing in [Piece::Silence, again(b"{}\n")] {
        let error = pin_within(SHORT, Answer::new(200).then(nothing)).await.unwrap_err();
        assert!(matches!(error, NodeError::NoProviders(_)), "{error:?}");
    }
    let mut alive = Answer::new(200);
    for bytes in 0..20 {
        alive = alive.body(format!("{{\"Progress\":1,\"Bytes\":{bytes}}}\n").as_bytes());
    }
    pin_with(alive.body(PINNED)).await.unwrap();
}

#[tokio::test]
async fn errors_in_trailers_are_detected_for_all_calls() {
    let cid = leaf(10).cid;
    let line = format!("{{\"Cid\":\"{cid}\",\"Type\":\"recursive\"}}\n");
    let node = kubo_with("pin/ls", Answer::new(200).body(line.as_bytes()).trailer("pinner: closed")).await;
    let listed: Vec<_> = node.pin_ls(PinMode::Recursive).collect().await;
    assert_eq!(listed[0], Ok((cid, PinMode::Recursive)));
    assert!(matches!(&listed[1], Err(NodeError::Other(text)) if text.contains("pinner: closed")));
    assert!(node.pin_state(&cid).await.is_err());

    let gone = format!("{{\"Key\":{{\"/\":\"{cid}\"}}}}\n{{\"Error\":\"could not delete\"}}\n");
    let answer = Answer::new(200).body(gone.as_bytes());
    let node = kubo_with("repo/gc", answer.clone().trailer("encountered errors during gc run")).await;
    let events: Vec<_> = node.gc(futures::stream::empty().boxed()).collect().await;
    assert_eq!(events.len(), 2, "{events:?}");
    assert!(events.iter().all(Result::is_ok));
    let node = kubo_with("repo/gc", answer.trailer("context canceled")).await;
    let events: Vec<_> = node.gc(futures::stream::empty().boxed()).collect().await;
    assert!(matches!(events.last(), Some(Err(NodeError::Other(_)))), "{events:?}");

    let node = kubo_with("repo/stat", Answer::new(200).body(b"{\"RepoSize\":1,").trailer("failed")).await;
    assert!(node.repo_stat().await.is_err());
}

#[tokio::test]
async fn wrong_and_excessive_blocks_are_refused() {
    let block = leaf(100);
    let node = kubo_with("block/get", Answer::new(200).body(&block.data)).await;
    assert_eq!(node.get_block_local(&block.cid).await.unwrap(), Some(block.data.clone()));
    assert_eq!(node.get_block_local(&leaf(100).cid).await, Ok(None));
    tokio::time::timeout(LONG, node.damage_found()).await.unwrap();
    let node = kubo_with("block/get", Answer::new(200).body(&vec![0; 3_000_000])).await;
    assert!(matches!(node.get_block_local(&block.cid).await, Err(NodeError::Refused(_))));
}

/// Every call reports a timeout. A pin must not fail with `NoProviders`, because the content may be available.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kubo_that_never_responds_is_a_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let connect = || client(&format!("/ip4/127.0.0.1/tcp/{}", listener.local_addr().unwrap().port()), SHORT);
    let node = connect();
    let cid = leaf(10).cid;
    assert!(matches!(node.id().await, Err(NodeError::Timeout(_))));
    assert!(matches!(node.repo_stat().await, Err(NodeError::Timeout(_))));
    assert!(matches!(node.pin_state(&cid).await, Err(NodeError::Timeout(_))));
    assert!(matches!(node.pin_rm(&cid).await, Err(NodeError::Timeout(_))));
    assert!(matches!(node.get_block_local(&cid).await, Err(NodeError::Timeout(_))));
    assert!(matches!(node.put_blocks(stream(&[leaf(10)])).await, Err(NodeError::Timeout(_))));
    // After so many failures, the first client sends no more requests.
    let node = connect();
    let listed: Vec<_> = node.pin_ls(PinMode::Direct).collect().await;
    assert!(matches!(listed.as_slice(), [Err(NodeError::Timeout(_))]), "{listed:?}");
    let events: Vec<_> = node.gc(futures::stream::empty().boxed()).collect().await;
    assert!(matches!(events.as_slice(), [Err(NodeError::Timeout(_))]), "{events:?}");
    assert!(matches!(pin(&node, cid, PinMode::Recursive).await, Err(NodeError::Timeout(_))));
}

/// The errors say why Kubo cannot be reached. After several failures, only health checks and occasional trial requests
/// are sent.
#[tokio::test]
async fn a_kubo_that_does_not_run_is_down() {
    let node = client("/ip4/127.0.0.1/tcp/1", LONG);
    let cid = leaf(10).cid;
    let error = node.id().await.unwrap_err();
    assert!(matches!(&error, NodeError::Down(text) if text.contains("refused")), "{error:?}");
    assert!(matches!(pin(&node, cid, PinMode::Recursive).await, Err(NodeError::Down(_))));
    assert!(matches!(node.put_blocks(stream(&[leaf(10)])).await, Err(NodeError::Down(_))));
    for _ in 0..15 {
        assert!(matches!(node.repo_stat().await, Err(NodeError::Down(_))));
    }
    let error = node.repo_stat().await.unwrap_err();
    assert!(error.to_string().contains("request not sent"), "{error}");
    let error = node.id().await.unwrap_err();
    assert!(error.to_string().contains("refused"), "health checks are always sent: {error}");
}

/// Errors have the messages of IPFS Cluster, because scripts compare them. Unpinning a CID that is not pinned succeeds.
#[tokio::test]
async fn messages_are_those_of_ipfs_cluster_and_repeated_calls_succeed() {
    let cid = leaf(10).cid;
    let refused = br#"{"Message":"pin: boom","Code":0,"Type":"error"}"#;
    let error = pin_with(Answer::new(500).body(refused)).await.unwrap_err().to_string();
    assert!(error.starts_with("IPFS error (pin/add?arg=bafk"), "{error}");
    assert!(error.ends_with("&recursive=true&progress=true). Code: 500. Message: pin: boom"), "{error}");
    let none = br#"{"Message":"not pinned or pinned indirectly","Code":0,"Type":"error"}"#;
    kubo_with("pin/rm", Answer::new(500).body(none)).await.pin_rm(&cid).await.unwrap();
    assert!(kubo_with("pin/rm", Answer::new(500).body(refused)).await.pin_rm(&cid).await.is_err());

    let line = format!("{{\"Cid\":\"{cid}\",\"Type\":\"recursive\"}}\n");
    let node = kubo_with("pin/ls", Answer::new(200).body(line.as_bytes())).await;
    assert_eq!(node.pin_state(&cid).await.unwrap(), PinState::Recursive);
    let recursively = br#"{"Message":"pin: bafk already pinned recursively","Code":0,"Type":"error"}"#;
    let error = pin_with(Answer::new(500).body(recursively)).await.unwrap_err();
    assert!(matches!(error, NodeError::Refused(_)));
}

#[tokio::test]
async fn redirects_are_not_followed() {
    let elsewhere = http_server(|_| Answer::new(200).body(b"{\"RepoSize\":1,\"StorageMax\":2}")).await;
    let node = kubo_with("repo/stat", Answer::new(307).header("Location", &elsewhere)).await;
    assert!(node.repo_stat().await.is_err());
}

#[tokio::test]
async fn the_rpc_works_over_a_unix_socket() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("api.sock");
    let listener = UnixListener::bind(&path).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let answer = |_: &str| Answer::new(200).body(b"{\"RepoSize\":1,\"StorageMax\":2}");
            tokio::spawn(serve(stream, Arc::new(answer)));
        }
    });
    let node = client(&format!("/unix{}", path.display()), LONG);
    assert_eq!(node.repo_stat().await.unwrap().size_bytes, 1);
}
