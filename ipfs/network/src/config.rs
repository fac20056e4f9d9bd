//! The options of a node that takes part in the IPFS network.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use libp2p_pnet::PreSharedKey;
use multiaddr::Multiaddr;
use pinfold_base::text;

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

const KEY_HEADER: &str = "/key/swarm/psk/1.0.0/";
const KEY_BYTES: usize = 32;

impl SwarmKey {
    /// Reads a file `swarm.key`. Like Kubo, this ignores what follows the key.
    pub fn from_file(bytes: &[u8]) -> Result<SwarmKey, &'static str> {
        const EXPECTED: &str = "expected the three lines /key/swarm/psk/1.0.0/, then /base16/, /base64/ or /bin/, and then a key of 32 bytes";
        let key = binary_key(bytes).map(<[u8]>::to_vec).or_else(|| encoded_key(&text::decode(bytes).ok()?));
        let key = key.and_then(|key| key.first_chunk::<KEY_BYTES>().copied()).ok_or(EXPECTED)?;
        Ok(SwarmKey(PreSharedKey::new(key)))
    }
}

fn binary_key(bytes: &[u8]) -> Option<&[u8]> {
    let mut lines = bytes.splitn(3, |byte| *byte == b'\n');
    let is_binary = lines.next()?.trim_ascii() == KEY_HEADER.as_bytes() && lines.next()?.trim_ascii() == b"/bin/";
    lines.next().filter(|_| is_binary)
}

fn encoded_key(text: &str) -> Option<Vec<u8>> {
    let [KEY_HEADER, encoding, lines @ ..] = &text.split_whitespace().collect::<Vec<_>>()[..] else { return None };
    let key = lines.concat();
    match *encoding {
        "/base16/" => hex::decode(key.get(..2 * KEY_BYTES)?).ok(),
        "/base64/" => STANDARD.decode(key.get(..4 * KEY_BYTES.div_ceil(3))?).ok(),
        _ => None,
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
    /// Whether a public node that cannot be reached asks its router to forward the port.
    pub use_upnp: bool,
    /// Whether it otherwise listens at relays.
    pub use_relays: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swarm_keys_are_read_in_every_encoding_with_any_line_ends_and_never_quoted() {
        let mut secret = [0xab; KEY_BYTES];
        secret[0] = b'\n';
        let hex = hex::encode(secret);
        for file in [
            format!("{KEY_HEADER}\r\n/base16/\r\n{hex}\r\n\r\n").into_bytes(),
            format!("{KEY_HEADER}\n/base64/\n{}\n", STANDARD.encode(secret)).into_bytes(),
            [format!("{KEY_HEADER}\n/bin/\n").as_bytes(), &secret].concat(),
        ] {
            let parsed = SwarmKey::from_file(&file).unwrap();
            assert_eq!(parsed.0, PreSharedKey::new(secret));
            assert!(!format!("{parsed:?}").contains(&hex));
        }
        let short = format!("{KEY_HEADER}\n/bin/\nshort");
        for text in [hex, format!("{KEY_HEADER}\n/base16/\n{}", "é".repeat(32)), short, String::new()] {
            assert!(SwarmKey::from_file(text.as_bytes()).unwrap_err().contains("three lines"));
        }
    }
}
