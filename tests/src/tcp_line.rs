//! A TCP proxy that counts what its clients send, and that can stop in the middle.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pinfold_test_support::wait::eventually;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

pub struct TcpLine {
    pub address: String,
    state: Arc<State>,
    _serving: JoinSet<()>,
}

struct State {
    sent_bytes: AtomicU64,
    limit: AtomicU64,
    reset: Notify,
}

impl TcpLine {
    pub async fn to(target: &str) -> TcpLine {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let state = Arc::new(State { sent_bytes: 0.into(), limit: u64::MAX.into(), reset: Notify::new() });
        let shared = state.clone();
        let target = target.to_owned();
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                tokio::spawn(carry(near, target.clone(), shared.clone()));
            }
        });
        TcpLine { address, state, _serving: serving }
    }

    pub fn sent_bytes(&self) -> u64 {
        self.state.sent_bytes.load(Ordering::SeqCst)
    }

    pub fn stop_after(&self, bytes: u64) {
        self.state.limit.store(self.sent_bytes() + bytes, Ordering::SeqCst);
    }

    pub async fn until_stopped(&self) {
        eventually("the line stops", || async { self.state.is_stopped().then_some(()) }).await;
    }

    /// Closes all connections. New ones work.
    pub fn reset(&self) {
        self.state.reset.notify_waiters();
        self.state.limit.store(u64::MAX, Ordering::SeqCst);
    }
}

impl State {
    fn is_stopped(&self) -> bool {
        self.sent_bytes.load(Ordering::SeqCst) >= self.limit.load(Ordering::SeqCst)
    }
}

async fn carry(mut near: TcpStream, target: String, state: Arc<State>) -> std::io::Result<()> {
    let mut far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (mut near_in, mut near_out) = near.split();
    let (mut far_in, mut far_out) = far.split();
    let upwards = async {
        let mut buffer = vec![0; 64 * 1024];
        while let length @ 1.. = near_in.read(&mut buffer).await? {
            far_out.write_all(&buffer[..length]).await?;
            state.sent_bytes.fetch_add(length as u64, Ordering::SeqCst);
            if state.is_stopped() {
                std::future::pending::<()>().await;
            }
        }
        Ok(())
    };
    tokio::select! {
        ended = upwards => ended,
        ended = tokio::io::copy(&mut far_in, &mut near_out) => ended.map(drop),
        () = state.reset.notified() => Ok(()),
    }
}
