//! Assigns ports to local peers. The first peer has the default ports. The ports of each further peer are 10 higher.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::{Mutex, PoisonError};

use super::{LocalError, Result};

/// Number of ports reserved for each peer.
const PORTS_PER_PEER: u16 = 10;

/// Number of ports that [`Ports::free`] returns.
const FREE_PORTS: usize = 13;
/// Lowest port that [`Ports::free`] returns.
const FIRST_FREE_PORT: u16 = 10_000;
/// Number of port blocks that processes can reserve.
const BLOCK_COUNT: u16 = 200;
/// Number of ports in a block.
const BLOCK_SIZE: u16 = 100;

static RESERVED: Mutex<ReservedPorts> = Mutex::new(ReservedPorts { locks: Vec::new(), next_block: 0, remaining: 0..0 });

/// The blocks of ports that this process has reserved. A listener on the first port of a block is its lock. Unlike a
/// file, it holds for all users, and is gone when the process ends.
struct ReservedPorts {
    locks: Vec<TcpListener>,
    /// Number of the next block to try.
    next_block: u16,
    /// Ports of the current block that have not been returned yet.
    remaining: std::ops::Range<u16>,
}

impl ReservedPorts {
    fn next(&mut self) -> std::io::Result<u16> {
        loop {
            if let Some(port) = self.remaining.next() {
                return Ok(port);
            }
            self.reserve_block()?;
        }
    }

    fn reserve_block(&mut self) -> std::io::Result<()> {
        while self.next_block < BLOCK_COUNT {
            let first = FIRST_FREE_PORT + self.next_block * BLOCK_SIZE;
            self.next_block += 1;
            match TcpListener::bind((Ipv4Addr::LOCALHOST, first)) {
                Ok(lock) => {
                    self.remaining = first + 1..first + BLOCK_SIZE;
                    self.locks.push(lock);
                    return Ok(());
                }
                Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        Err(std::io::Error::new(
            std::io::ErrorKind::AddrInUse,
            "other processes have reserved all ports between 10000 and 30000",
        ))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    pub gateway: u16,
    /// The Pinning Service API.
    pub pinning: u16,
    pub consensus: u16,
    pub monitor: u16,
    pub connector: u16,
    /// The IPFS gateway of the embedded node.
    pub ipfs_gateway: u16,
    pub ipfs_proxy: u16,
    pub metrics: [u16; 4],
    pub kubo_rpc: u16,
    pub kubo_swarm: u16,
}

impl Ports {
    /// Returns the ports of peer `index`, with `offset` added to each.
    pub fn of(index: u16, offset: u16) -> Result<Ports> {
        let shift = index.checked_mul(PORTS_PER_PEER).and_then(|own| own.checked_add(offset));
        let port = |base: u16| shift.and_then(|by| base.checked_add(by));
        let all = || {
            Some(Ports {
                gateway: port(9094)?,
                pinning: port(9097)?,
                consensus: port(9096)?,
                monitor: port(9098)?,
                connector: port(9099)?,
                ipfs_gateway: port(8080)?,
                ipfs_proxy: port(9095)?,
                metrics: [port(8888)?, port(8889)?, port(8890)?, port(8891)?],
                kubo_rpc: port(5001)?,
                kubo_swarm: port(4001)?,
            })
        };
        all()
            .ok_or_else(|| LocalError::new(format!("--port-offset {offset}: ports of peer {index} would exceed 65535")))
    }

    /// Returns unused ports, for tests. No other call returns the same ports, not even in another process. The ports
    /// are below the range that the kernel uses for outgoing connections.
    pub fn free() -> std::io::Result<Ports> {
        let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
        let mut ports = Vec::with_capacity(FREE_PORTS);
        while ports.len() < FREE_PORTS {
            let port = reserved.next()?;
            if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
                ports.push(port);
            }
        }
        Ok(Ports {
            gateway: ports[0],
            consensus: ports[1],
            monitor: ports[2],
            connector: ports[3],
            metrics: [ports[4], ports[5], ports[6], ports[7]],
            kubo_rpc: ports[8],
            kubo_swarm: ports[9],
            ipfs_gateway: ports[10],
            pinning: ports[11],
            ipfs_proxy: ports[12],
        })
    }

    /// Fails if one of the ports is in use.
    pub fn check_free(&self, index: u16) -> Result<()> {
        self.check_free_except(index, &[])
    }

    /// Like [`Ports::check_free`], but skips the ports in `unused`.
    pub fn check_free_except(&self, index: u16, unused: &[u16]) -> Result<()> {
        let Ports { gateway, pinning, ipfs_proxy, consensus, monitor, connector, ipfs_gateway, metrics, .. } = *self;
        let others = [gateway, pinning, ipfs_proxy, consensus, monitor, connector, ipfs_gateway];
        let mut used = others.into_iter().chain(metrics).filter(|port| !unused.contains(port));
        used.try_for_each(|port| check_port(index, port))
    }
}

/// Fails if a port of peer `index` is in use.
pub fn check_port(index: u16, port: u16) -> Result<()> {
    let Err(error) = TcpListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port))) else { return Ok(()) };
    Err(LocalError::new(match error.kind() {
        std::io::ErrorKind::AddrInUse => format!(
            "port {port} of peer {index} is in use by another program: stop that program, or choose other ports with \
             --port-offset"
        ),
        _ => format!("port {port} of peer {index} cannot be used: {error}"),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_peer_has_its_own_ports_and_conflicts_name_the_port() {
        assert_eq!(Ports::of(2, 0).unwrap().gateway, 9114);
        assert!(Ports::of(49, 60_000).is_err());
        let held = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut ports = Ports::free().unwrap();
        ports.monitor = held.local_addr().unwrap().port();
        let error = ports.check_free(1).unwrap_err().to_string();
        assert!(error.contains(&ports.monitor.to_string()) && error.contains("in use"), "{error}");
    }

    /// Another user may own what is in the temporary folder, or have a different one.
    #[test]
    fn reserving_ports_needs_no_temporary_folder() {
        let mut other = std::process::Command::new(std::env::current_exe().unwrap());
        let output = other.arg("each_peer_has_its_own_ports").env("TMPDIR", "/dev/null").output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains("ok. 1 passed"), "{text}");
    }

    #[test]
    fn two_reservations_share_no_port() {
        let mut first = ReservedPorts { locks: Vec::new(), next_block: 0, remaining: 0..0 };
        let mut second = ReservedPorts { locks: Vec::new(), next_block: 0, remaining: 0..0 };
        let mut ports = std::collections::HashSet::new();
        for _ in 0..2 * BLOCK_SIZE {
            assert!(ports.insert(first.next().unwrap()) && ports.insert(second.next().unwrap()));
        }
    }
}
