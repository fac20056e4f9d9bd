//! The options of a node that takes part in the IPFS network.

use std::net::SocketAddr;
use std::str::FromStr;

use libp2p_pnet::PreSharedKey;
use multiaddr::Multiaddr;

use crate::trust::Trust;

/// What a node does for strangers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Nothing. It contacts them only when it needs content.
    Fetch,
    /// It serves and announces content.
    Public,
}

/// Which blocks of a pin are announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy {
    Roots,
    /// The roots, and the first block of each file and directory below them.
    Files,
    Blocks,
}

/// The secret that all nodes of a private swarm share.
#[derive(Clone, Copy, Debug)]
pub struct SwarmKey(pub(crate) PreSharedKey);

impl FromStr for SwarmKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<SwarmKey, Self::Err> {
        const EXPECTED: &str = "expected the three lines /key/swarm/psk/1.0.0/, /base16/ and 64 hex characters";
        let ["/key/swarm/psk/1.0.0/", "/base16/", key] = text.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err(EXPECTED);
        };
        hex::FromHex::from_hex(key).map(|key| SwarmKey(PreSharedKey::new(key))).map_err(|_| EXPECTED)
    }
}

#[derive(Clone, Debug)]
pub struct NetworkConfig {
    pub mode: Mode,
    pub listen: Vec<SocketAddr>,
    /// The addresses at which others reach the node. If empty, the node finds them out.
    pub announced: Vec<Multiaddr>,
    /// The first contacts in the DHT. Each address ends in `/p2p/<peer ID>`.
    pub bootstrap: Vec<Multiaddr>,
    pub swarm_key: Option<SwarmKey>,
    /// Which addresses from the DHT and from routers are dialed.
    pub trust_in_strangers: Trust,
    /// Which addresses from the `origins` of pins are dialed.
    pub trust_in_origins: Trust,
    pub max_connections: usize,
    /// Bytes per second that strangers may read in total. `None` is no limit.
    pub upload_limit: Option<u64>,
    /// A further limit while the node moves blocks for its own pins or for other members.
    pub busy_upload_limit: Option<u64>,
    pub strategy: Strategy,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swarm_keys_are_read_with_any_line_ends_and_never_quoted() {
        let key = "ab".repeat(32);
        let parsed: SwarmKey = format!("/key/swarm/psk/1.0.0/\r\n/base16/\r\n{key}\r\n\r\n").parse().unwrap();
        assert_eq!(parsed.0, PreSharedKey::new([0xab; 32]));
        assert!(!format!("{parsed:?}").contains(&key));
        for text in [key.clone(), format!("/key/swarm/psk/1.0.0/\n/base16/\n{}", "é".repeat(32)), String::new()] {
            assert!(text.parse::<SwarmKey>().unwrap_err().contains("three lines"));
        }
    }
}
