//! One connection to another node, and the task that moves its data.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use multiaddr::{Multiaddr, Protocol};
use multistream_select::{Negotiated, Version, dialer_select_proto, listener_select_proto};
use parking_lot::Mutex;
use pinfold_base::PeerId;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use super::handshake::{Muxer, Secured};
use super::silence::Silence;
use super::slots::{Hold, Slot};
use crate::wire::within;

/// Maximum number of streams that the other node may have open.
const MAX_INCOMING_STREAMS: usize = 32;

/// How long a connection rests when it has too many streams, before it resets the newest one. Kubo opens a stream for
/// each message, and a burst of them ends as soon as they have been read.
const STREAM_LIMIT_WAIT: Duration = Duration::from_millis(100);

/// Timeout for opening a stream and agreeing on its protocol.
const OPEN_DEADLINE: Duration = Duration::from_secs(10);

pub const PING: &str = "/ipfs/ping/1.0.0";
pub const PING_BYTES: usize = 32;

/// Silence after which the other node is pinged, which also keeps the way through a NAT open, and after which it counts
/// as gone.
const PING_AFTER: Duration = Duration::from_secs(25);
const MAX_SILENCE: Duration = Duration::from_secs(55);

pub type Stream = Negotiated<yamux::Stream>;

type Opening = oneshot::Sender<yamux::Stream>;

/// How a connection came about.
pub(super) struct Way {
    pub address: Multiaddr,
    pub is_incoming: bool,
    pub local_port: Option<u16>,
}

impl Way {
    pub fn incoming(address: Multiaddr) -> Way {
        Way { address, is_incoming: true, local_port: None }
    }
}

pub struct Connection {
    pub peer: PeerId,
    pub address: Multiaddr,
    pub is_incoming: bool,
    /// The port from which this node has dialed, unless the connection is incoming or relayed.
    pub(super) local_port: Option<u16>,
    /// This end of the connection, as the other node sees it.
    pub(super) outside: OnceCell<SocketAddr>,
    /// The nodes to which holes have been punched from that port.
    pub(super) punched_nodes: Mutex<Vec<PeerId>>,
    /// Number of rounds of a hole punch that the other node has begun.
    pub(super) punch_rounds: watch::Sender<u32>,
    pub(super) slot: Slot,
    pub(super) silence: Silence,
    /// Whether the node may have content, and is not just a server of the DHT or a relay.
    is_source: AtomicBool,
    openings: mpsc::Sender<Opening>,
}

/// A stream that the other node has opened.
pub struct Incoming {
    pub connection: Arc<Connection>,
    stream: yamux::Stream,
    permit: OwnedSemaphorePermit,
}

impl Incoming {
    /// Agrees on one of the protocols. The stream counts towards the limit until the permit is dropped.
    pub async fn accept(
        self,
        protocols: &'static [&'static str],
    ) -> io::Result<(&'static str, Stream, OwnedSemaphorePermit)> {
        let (protocol, stream) =
            timeout(OPEN_DEADLINE, listener_select_proto(self.stream, protocols.to_vec())).await??;
        Ok((protocol, stream, self.permit))
    }
}

impl Connection {
    /// Returns the connection, and the task that has to run for it.
    pub(super) fn new(
        Secured { peer, muxer, silence }: Secured,
        Way { address, is_incoming, local_port }: Way,
        slot: Slot,
        streams: mpsc::Sender<Incoming>,
    ) -> (Arc<Connection>, impl Future<Output = ()>) {
        let (openings, requests) = mpsc::channel(1);
        slot.touch();
        let is_source = is_incoming && !is_relayed(&address);
        let connection = Arc::new(Connection {
            peer,
            address,
            is_incoming,
            local_port,
            outside: OnceCell::new(),
            punched_nodes: Mutex::default(),
            punch_rounds: watch::Sender::new(0),
            slot,
            silence,
            is_source: AtomicBool::new(is_source),
            openings,
        });
        let driven = connection.clone();
        let task = async move {
            let driving = async {
                tokio::select! {
                    biased;
                    ended = driven.drive(muxer, requests, streams) => ended.map_err(io::Error::other),
                    () = driven.fallen_silent() => Err(io::ErrorKind::TimedOut.into()),
                }
            };
            if let Some(Err(error)) = driven.slot.end.race(driving).await {
                tracing::debug!(%peer, %error, "lost a connection");
            }
            driven.close();
        };
        (connection, task)
    }

    pub fn id(&self) -> u64 {
        self.slot.id
    }

    pub fn is_relayed(&self) -> bool {
        is_relayed(&self.address)
    }

    /// A relay ends a connection after a few blocks, and with it the chance of a hole punch. So such a connection is marked
    /// as a source only when no direct one has followed.
    pub fn may_carry_blocks(&self) -> bool {
        !self.is_relayed() || self.is_source()
    }

    pub fn is_source(&self) -> bool {
        self.is_source.load(Ordering::Relaxed)
    }

    pub fn mark_as_source(&self) {
        self.is_source.store(true, Ordering::Relaxed);
    }

    pub fn is_closed(&self) -> bool {
        self.slot.end.is_triggered()
    }

    pub fn hold(&self) -> Hold {
        self.slot.hold()
    }

    /// Records that the connection is in use.
    pub fn touch(&self) {
        self.slot.touch();
    }

    pub fn close(&self) {
        self.slot.release();
    }

    pub fn close_unless_held(&self) {
        if !self.slot.is_held() {
            self.close();
        }
    }

    pub async fn closed(&self) {
        self.slot.end.triggered().await;
    }

    /// Opens a stream with the first of the protocols that the other node speaks.
    pub async fn open(&self, protocols: &'static [&'static str]) -> io::Result<Stream> {
        within(OPEN_DEADLINE, async {
            let (opening, opened) = oneshot::channel();
            self.openings.send(opening).await.map_err(|_| io::ErrorKind::NotConnected)?;
            let stream = opened.await.map_err(|_| io::ErrorKind::NotConnected)?;
            let (_, negotiated) = dialer_select_proto(stream, protocols.to_vec(), Version::V1).await?;
            Ok(negotiated)
        })
        .await
    }

    /// Makes the other node send something. Even a refusal shows that it is there.
    pub(super) async fn ping(&self) -> io::Result<()> {
        let mut stream = self.open(&[PING]).await?;
        let mut bytes: [u8; PING_BYTES] = rand::random();
        within(OPEN_DEADLINE, async {
            stream.write_all(&bytes).await?;
            stream.flush().await?;
            stream.read_exact(&mut bytes).await?;
            stream.close().await
        })
        .await
    }

    async fn fallen_silent(&self) {
        while self.silence.duration() < MAX_SILENCE {
            if self.silence.duration() >= PING_AFTER {
                // Only the silence counts.
                let _ = self.ping().await;
            }
            sleep(PING_AFTER.saturating_sub(self.silence.duration()).max(Duration::from_secs(1))).await;
        }
    }

    async fn drive(
        self: &Arc<Self>,
        mut muxer: Muxer,
        mut requests: mpsc::Receiver<Opening>,
        streams: mpsc::Sender<Incoming>,
    ) -> yamux::Result<()> {
        let permits = Arc::new(Semaphore::new(MAX_INCOMING_STREAMS));
        let mut waiting: Option<Opening> = None;
        loop {
            let next = poll_fn(|context| poll_streams(&mut muxer, &mut requests, &mut waiting, context));
            let Some(stream) = next.await.transpose()? else { return Ok(()) };
            if let Ok(Ok(permit)) = timeout(STREAM_LIMIT_WAIT, permits.clone().acquire_owned()).await
                && streams.send(Incoming { connection: self.clone(), stream, permit }).await.is_err()
            {
                return Ok(());
            }
        }
    }
}

fn is_relayed(address: &Multiaddr) -> bool {
    address.iter().any(|part| part == Protocol::P2pCircuit)
}

/// Opens the streams that this node requests, and returns the next one that the other node opens. `waiting` keeps a
/// request until the muxer can open a stream for it.
fn poll_streams(
    muxer: &mut Muxer,
    requests: &mut mpsc::Receiver<Opening>,
    waiting: &mut Option<Opening>,
    context: &mut Context<'_>,
) -> Poll<Option<yamux::Result<yamux::Stream>>> {
    loop {
        if waiting.is_none()
            && let Poll::Ready(request) = requests.poll_recv(context)
        {
            *waiting = request;
        }
        if waiting.is_some()
            && let Poll::Ready(stream) = muxer.poll_new_outbound(context)?
            && let Some(opening) = waiting.take()
        {
            // The caller may be gone.
            let _ = opening.send(stream);
        } else {
            return muxer.poll_next_inbound(context);
        }
    }
}
