//! The protocols with which nodes introduce themselves, and check that a connection works.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use multiaddr::{Multiaddr, Protocol};
use pinfold_base::address::is_public;

use super::connection::PING_BYTES;
use super::{Connection, Stream, Swarm, ip_of};
use crate::wire::{self, invalid, within};

pub const IDENTIFY: &str = "/ipfs/id/1.0.0";
const PUSH: &str = "/ipfs/id/push/1.0.0";

pub const AGENT: &str = concat!("pinfold-embedded/", env!("CARGO_PKG_VERSION"));

const MAX_MESSAGE_BYTES: usize = 8 * 1024;
const MAX_ADDRESSES: usize = 32;

/// Limits for the answers on one stream. While an answer waits, further data piles up unread.
const MAX_PINGS: usize = 1000;
const ECHO_DEADLINE: Duration = Duration::from_secs(1);

/// Timeout for a message, and for the next ping.
const DEADLINE: Duration = Duration::from_secs(30);

/// Timeout for asking how a connection looks from outside, while a dial waits.
const OBSERVE_DEADLINE: Duration = Duration::from_secs(3);

#[derive(Clone, PartialEq, prost::Message)]
pub struct Introduction {
    #[prost(bytes, tag = 1)]
    public_key: Vec<u8>,
    #[prost(bytes, repeated, tag = 2)]
    addresses: Vec<Vec<u8>>,
    #[prost(string, repeated, tag = 3)]
    pub protocols: Vec<String>,
    /// The address of the receiver, as the sender sees it.
    #[prost(bytes, tag = 4)]
    observed: Vec<u8>,
    #[prost(string, tag = 5)]
    protocol_version: String,
    #[prost(string, tag = 6)]
    pub agent: String,
}

impl Introduction {
    pub fn observed(self) -> io::Result<Multiaddr> {
        Multiaddr::try_from(self.observed).map_err(invalid)
    }

    /// The addresses at which the sender listens.
    pub fn addresses(self) -> impl Iterator<Item = Multiaddr> {
        self.addresses.into_iter().filter_map(|address| Multiaddr::try_from(address).ok())
    }
}

pub(crate) async fn introduce(
    swarm: &Swarm,
    connection: &Connection,
    protocols: &[&str],
    mut stream: Stream,
) -> io::Result<()> {
    let introduction = Introduction {
        public_key: swarm.key.encode_protobuf(),
        addresses: swarm.addresses.seen_from(connection).iter().take(MAX_ADDRESSES).map(Multiaddr::to_vec).collect(),
        protocols: protocols.iter().map(|protocol| (*protocol).to_owned()).collect(),
        observed: connection.address.to_vec(),
        protocol_version: "ipfs/0.1.0".to_owned(),
        agent: AGENT.to_owned(),
    };
    within(DEADLINE, wire::write(&mut stream, &introduction)).await?;
    within(DEADLINE, stream.close()).await
}

/// Tells a node the addresses of this one without being asked. They replace those that it knows.
pub(crate) async fn push(swarm: &Swarm, connection: &Connection, protocols: &[&str]) -> io::Result<()> {
    introduce(swarm, connection, protocols, connection.open(&[PUSH]).await?).await
}

pub async fn ask(connection: &Connection) -> io::Result<Introduction> {
    let mut stream = connection.open(&[IDENTIFY]).await?;
    within(DEADLINE, wire::read(&mut stream, MAX_MESSAGE_BYTES)).await
}

/// Asks a node from which public address this one seems to come.
pub(super) async fn observed_ip(connection: &Connection) -> io::Result<IpAddr> {
    let observed = ask(connection).await?.observed()?;
    ip_of(&observed).filter(|ip| is_public(*ip)).ok_or_else(|| invalid("the node sees no public address"))
}

/// This end of a connection, as the other node sees it. The node is asked only once.
pub(super) async fn outside_socket(connection: &Connection) -> Option<SocketAddr> {
    let asking = connection.outside.get_or_try_init(async || {
        let observed = ask(connection).await?.observed()?;
        match (ip_of(&observed), observed.iter().nth(1)) {
            (Some(ip), Some(Protocol::Tcp(port))) => Ok(SocketAddr::new(ip.to_canonical(), port)),
            _ => Err(invalid("the node sees no TCP address")),
        }
    });
    within(OBSERVE_DEADLINE, asking).await.ok().copied()
}

pub(crate) async fn answer_pings(mut stream: Stream) -> io::Result<()> {
    let mut ping = [0; PING_BYTES];
    for _ in 0..MAX_PINGS {
        within(DEADLINE, stream.read_exact(&mut ping)).await?;
        within(ECHO_DEADLINE, stream.write_all(&ping)).await?;
        within(ECHO_DEADLINE, stream.flush()).await?;
    }
    Ok(())
}
