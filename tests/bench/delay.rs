//! A TCP proxy on loopback that delays all data, as a long way through the internet does.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

const PIECE_BYTES: usize = 256 * 1024;

/// Number of pieces that can be on their way.
const PIECES: usize = 4096;

/// Returns the port of a proxy for `target`. It ends when the handle is dropped.
pub async fn start(
    target: u16,
    round_trip: Duration,
) -> std::io::Result<(u16, AbortOnDropHandle<std::io::Result<()>>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let port = listener.local_addr()?.port();
    let serving = async move {
        let mut directions = JoinSet::new();
        loop {
            let (near, far) = (listener.accept().await?.0, TcpStream::connect(("127.0.0.1", target)).await?);
            near.set_nodelay(true)?;
            far.set_nodelay(true)?;
            let (near, far) = (near.into_split(), far.into_split());
            directions.spawn(carry(near.0, far.1, round_trip / 2));
            directions.spawn(carry(far.0, near.1, round_trip / 2));
        }
    };
    Ok((port, AbortOnDropHandle::new(tokio::spawn(serving))))
}

async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) {
    let (sender, mut pieces) = mpsc::channel(PIECES);
    let reading = async move {
        let mut buffer = vec![0; PIECE_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer).await
            && sender.send((Instant::now() + delay, buffer[..length].to_vec())).await.is_ok()
        {}
    };
    let writing = async move {
        while let Some((due, piece)) = pieces.recv().await {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(reading, writing);
}
