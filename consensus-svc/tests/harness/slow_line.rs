//! Lets a new member stay for a while in the state after the first log entries.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{Cluster, Peer};

/// openraft sends at most this many entries to a new node, and then waits for its answer.
const FIRST_ENTRIES: u64 = 8;

/// Appends entries to the log of a cluster of one, so that whatever follows is not among the first entries.
pub async fn lengthen_log(founder: &mut Peer) {
    // Each start appends an entry.
    for _ in 0..FIRST_ENTRIES {
        founder.stop().await.unwrap();
        founder.start(&[]).await;
        founder.ready().await;
    }
}

/// Creates a peer whose answers to the leader are slow, as on a long line or with a slow disk.
pub async fn slow_peer(cluster: &Cluster) -> Peer {
    let mut peer = cluster.peer().await;
    let address = delay_answers(&peer.address, Duration::from_millis(200)).await;
    peer.set("services.consensus.announce_multiaddress", address.into());
    peer
}

/// Forwards connections to `target`, and delays what it sends back. Returns the multiaddress of the proxy.
async fn delay_answers(target: &str, delay: Duration) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let target = target.to_owned();
    tokio::spawn(async move {
        while let Ok((caller, _)) = listener.accept().await {
            tokio::spawn(forward(caller, target.clone(), delay));
        }
    });
    format!("/ip4/127.0.0.1/tcp/{port}")
}

async fn forward(mut caller: TcpStream, target: String, delay: Duration) -> std::io::Result<()> {
    let mut peer = TcpStream::connect(target).await?;
    let (mut from_caller, mut to_caller) = caller.split();
    let (mut from_peer, mut to_peer) = peer.split();
    let answers = async {
        let mut buffer = vec![0; 1 << 20];
        loop {
            from_peer.peek(&mut buffer).await?;
            tokio::time::sleep(delay).await;
            match from_peer.read(&mut buffer).await? {
                0 => return Ok(()),
                length => to_caller.write_all(&buffer[..length]).await?,
            }
        }
    };
    tokio::select! {
        ended = tokio::io::copy(&mut from_caller, &mut to_peer) => ended.map(drop),
        ended = answers => ended,
    }
}
