//! The settings of the embedded node for the IPFS network.

use std::net::SocketAddr;
use std::path::Path;

use ipfs_network::routers::ALLOW_PRIVATE;
use ipfs_network::swarm::{Route, Transport, Trust};
use ipfs_network::{Mode, NetworkConfig, Strategy, SwarmKey};
use multiaddr::Multiaddr;
use pinfold_common::address::{host_port, peer_of};
use pinfold_common::config::File;
use pinfold_common::files::read_small;
use pinfold_common::ids::shorten;
use pinfold_common::{Error, Result};

const MODE: &str = "ipfs.embedded.network";
const LISTEN: &str = "ipfs.embedded.listen_multiaddress";
const ANNOUNCED: &str = "ipfs.embedded.announce_multiaddress";
const BOOTSTRAP: &str = "ipfs.embedded.bootstrap";
const KEY_FILE: &str = "ipfs.embedded.swarm_key_file";
const STRATEGY: &str = "ipfs.embedded.announce";
const CONNECTIONS: &str = "ipfs.embedded.max_connections";

/// A look-up and the servers of a key need this many.
const MIN_CONNECTIONS: u64 = 64;

const MAX_KEY_BYTES: u64 = 4096;

/// Returns `None` if libp2p is off. `node` is the folder of the embedded node.
pub fn from_file(file: &File, node: &Path) -> Result<Option<NetworkConfig>> {
    let mode = match file.string(MODE)?.to_ascii_lowercase().as_str() {
        "off" => return Ok(None),
        "fetch" => Mode::Fetch,
        "public" => Mode::Public,
        other => return Err(Error::invalid(format!("{MODE}: {:?} is not off, fetch or public", shorten(other)))),
    };
    let strategy = match file.string(STRATEGY)?.to_ascii_lowercase().as_str() {
        "roots" => Strategy::Roots,
        "files" => Strategy::Files,
        "blocks" => Strategy::Blocks,
        other => return Err(Error::invalid(format!("{STRATEGY}: {:?} is not roots, files or blocks", shorten(other)))),
    };
    let max_connections = file.uint(CONNECTIONS)?;
    if max_connections < MIN_CONNECTIONS {
        return Err(Error::invalid(format!("{CONNECTIONS}: must be at least {MIN_CONNECTIONS}")));
    }
    let swarm_key = swarm_key(file, node)?;
    let trust = |is_private_allowed| if is_private_allowed { Trust::AlsoPrivate } else { Trust::OnlyPublic };
    let limit = |key| file.uint(key).map(|limit| (limit > 0).then_some(limit));
    Ok(Some(NetworkConfig {
        mode,
        listen: file.multiaddrs(LISTEN)?.iter().map(socket).collect::<Result<_>>()?,
        announced: file.multiaddrs(ANNOUNCED)?.into_iter().map(announced).collect::<Result<_>>()?,
        bootstrap: bootstrap(file, swarm_key.is_some())?,
        swarm_key,
        // Only nodes with the key can name addresses in a private swarm.
        trust_in_strangers: trust(swarm_key.is_some() || file.bool(ALLOW_PRIVATE)?),
        trust_in_origins: trust(file.bool("ipfs.embedded.allow_private_origins")?),
        max_connections: usize::try_from(max_connections).unwrap_or(usize::MAX),
        upload_limit: limit("ipfs.embedded.upload_limit")?,
        busy_upload_limit: limit("ipfs.embedded.busy_upload_limit")?,
        strategy,
        use_upnp: file.bool("ipfs.embedded.use_upnp")?,
        use_relays: file.bool("ipfs.embedded.use_relays")?,
    }))
}

fn socket(address: &Multiaddr) -> Result<SocketAddr> {
    let invalid = || Error::invalid(format!("{LISTEN}: {address} is not a TCP address like /ip4/0.0.0.0/tcp/4001"));
    let is_only_host_and_port = address.iter().count() == 2;
    if !is_only_host_and_port {
        return Err(invalid());
    }
    let text = host_port(address).map_err(|_| invalid())?;
    text.parse().map_err(|_| invalid())
}

fn announced(mut address: Multiaddr) -> Result<Multiaddr> {
    if Route::of(&address).is_none_or(|route| route.relay.is_some() || route.transport != Transport::Tcp) {
        return Err(Error::invalid(format!(
            "{ANNOUNCED}: {address} is not a TCP address like /dns4/a.example/tcp/4001"
        )));
    }
    if peer_of(&address).is_some() {
        address.pop();
    }
    Ok(address)
}

/// Lists from Kubo also have addresses with other transports, which are ignored.
fn bootstrap(file: &File, is_private: bool) -> Result<Vec<Multiaddr>> {
    let mut addresses = file.multiaddrs(BOOTSTRAP)?;
    if let Some(address) = addresses.iter().find(|address| peer_of(address).is_none()) {
        return Err(Error::invalid(format!("{BOOTSTRAP}: {address} does not end in /p2p/<peer ID>")));
    }
    if !addresses.is_empty() && addresses.iter().all(|address| Route::of(address).is_none()) {
        return Err(Error::invalid(format!(
            "{BOOTSTRAP}: no address has TCP or WebSocket, which are the transports of the embedded node"
        )));
    }
    if is_private {
        let public = File::defaults().multiaddrs(BOOTSTRAP)?;
        addresses.retain(|address| !public.contains(address));
    }
    Ok(addresses)
}

fn swarm_key(file: &File, node: &Path) -> Result<Option<SwarmKey>> {
    let path = match file.string(KEY_FILE)?.as_str() {
        "" => [file.folder(), node]
            .into_iter()
            .map(|folder| folder.join("swarm.key"))
            .find(|path| path.symlink_metadata().is_ok()),
        named => Some(file.folder().join(named)),
    };
    let Some(path) = path else { return Ok(None) };
    let invalid = |why: &dyn std::fmt::Display| Error::invalid(format!("{KEY_FILE}: {}: {why}", path.display()));
    let bytes = read_small(&path, MAX_KEY_BYTES).map_err(|error| invalid(&error))?;
    SwarmKey::from_file(&bytes.ok_or_else(|| invalid(&"no such file"))?).map(Some).map_err(|why| invalid(&why))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_swarm_key_keeps_the_node_away_from_the_public_network() {
        let folder = tempfile::tempdir().unwrap();
        let read = |file: &File| from_file(file, &folder.path().join("ipfs"));
        assert!(read(&File::defaults()).unwrap().is_none());
        let file = File::defaults().in_folder(folder.path()).with(MODE, json!("public"));
        let public = read(&file).unwrap().unwrap();
        assert_eq!((public.bootstrap.len(), public.trust_in_strangers), (6, Trust::OnlyPublic));

        let key = format!("\u{feff}/key/swarm/psk/1.0.0/\r\n/base16/\r\n{}", "AB".repeat(32));
        std::fs::write(folder.path().join("swarm.key"), &key).unwrap();
        let private = read(&file).unwrap().unwrap();
        assert_eq!((private.bootstrap.len(), private.trust_in_strangers), (0, Trust::AlsoPrivate));
        std::fs::write(folder.path().join("swarm.key"), &key[..60]).unwrap();
        assert!(read(&file).unwrap_err().message.contains("three lines"));
    }

    #[test]
    fn errors_name_the_key_and_the_cause() {
        let folder = tempfile::tempdir().unwrap();
        for (key, value, cause) in [
            (MODE, json!("on"), "off, fetch or public"),
            (STRATEGY, json!("pinned"), "roots, files or blocks"),
            (LISTEN, json!(["/ip4/0.0.0.0/udp/4001/quic-v1"]), "not a TCP address"),
            (ANNOUNCED, json!(["/dns4/a.example/tcp/443/tls/ws"]), "not a TCP address"),
            (BOOTSTRAP, json!(["/ip4/192.0.2.1/tcp/4001"]), "/p2p/<peer ID>"),
            (KEY_FILE, json!("missing.key"), "no such file"),
            (CONNECTIONS, json!(5), "at least 64"),
        ] {
            let file = File::defaults().in_folder(folder.path()).with(MODE, json!("fetch")).with(key, value);
            let message = from_file(&file, folder.path()).unwrap_err().message;
            assert!(message.starts_with(key) && message.contains(cause), "{message}");
        }
    }
}
