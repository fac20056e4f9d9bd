//! Turns a pipe into a libp2p connection: the cipher of a private swarm, then Noise, then yamux.

use std::io;
use std::time::Duration;

use libp2p_core::upgrade::{InboundConnectionUpgrade as _, OutboundConnectionUpgrade as _};
use libp2p_identity::Keypair;
use libp2p_pnet::PnetConfig;
use multistream_select::{Version, dialer_select_proto, listener_select_proto};
use pinfold_base::PeerId;
use yamux::{DEFAULT_CREDIT, Mode};

use super::role;
use super::silence::Silence;
use super::socket::Pipe;
use crate::SwarmKey;

const NOISE: &str = "/noise";
const YAMUX: &str = "/yamux/1.0.0";

/// Number of streams at which a connection is closed. Streams that are refused count for a moment too.
const MAX_STREAMS: usize = 256;

/// By how much the windows of all streams of a connection may grow while they are read quickly.
const WINDOW_GROWTH_BYTES: usize = 16 * 1024 * 1024;

/// A frame of this size fits into one message of Noise.
const FRAME_BYTES: usize = 60 * 1024;

pub type Muxer = yamux::Connection<Pipe>;

/// A connection whose handshake is complete.
pub struct Secured {
    /// The node at the other end, which has proved its ID.
    pub peer: PeerId,
    pub muxer: Muxer,
    pub silence: Silence,
}

/// The part that this node takes in a handshake.
#[derive(Clone, Copy)]
pub enum Role {
    Client,
    Server,
    /// The server if the other node begins within this time, and otherwise the client.
    Undecided {
        patience: Duration,
    },
}

pub struct Handshake {
    noise: libp2p_noise::Config,
    swarm_key: Option<SwarmKey>,
}

impl Handshake {
    pub fn new(key: &Keypair, swarm_key: Option<SwarmKey>) -> io::Result<Handshake> {
        Ok(Handshake { noise: libp2p_noise::Config::new(key).map_err(io::Error::other)?, swarm_key })
    }

    pub async fn run(&self, pipe: Pipe, role: Role) -> io::Result<Secured> {
        let (silence, mut pipe) = Silence::of(pipe);
        if let Some(SwarmKey(key)) = self.swarm_key {
            pipe = Box::new(PnetConfig::new(key).handshake(pipe).await.map_err(io::Error::other)?);
        }
        let (mode, pipe) = match role {
            Role::Client => (Mode::Client, pipe),
            Role::Server => (Mode::Server, pipe),
            Role::Undecided { patience } => role::choose(pipe, patience).await?,
        };
        let pipe = agree(pipe, NOISE, mode).await?;
        let secured = match mode {
            Mode::Client => self.noise.clone().upgrade_outbound(pipe, NOISE),
            Mode::Server => self.noise.clone().upgrade_inbound(pipe, NOISE),
        };
        let (peer, pipe) = secured.await.map_err(io::Error::other)?;
        let pipe = agree(Box::new(pipe), YAMUX, mode).await?;
        let mut config = yamux::Config::default();
        config
            .set_max_num_streams(MAX_STREAMS)
            .set_max_connection_receive_window(Some(MAX_STREAMS * DEFAULT_CREDIT as usize + WINDOW_GROWTH_BYTES))
            .set_split_send_size(FRAME_BYTES);
        Ok(Secured { peer, muxer: Muxer::new(pipe, config, mode), silence })
    }
}

async fn agree(pipe: Pipe, protocol: &'static str, mode: Mode) -> io::Result<Pipe> {
    let (_, pipe) = match mode {
        Mode::Client => dialer_select_proto(pipe, [protocol], Version::V1).await?,
        Mode::Server => listener_select_proto(pipe, [protocol]).await?,
    };
    Ok(Box::new(pipe))
}
