//! The key of the embedded node, which is not the key of its peer.

use std::io;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use libp2p_identity::Keypair;
use pinfold_base::files::{PRIVATE, read_small, write_once};
use serde::{Deserialize, Serialize};

const FILE: &str = "identity.json";
const MAX_FILE_BYTES: u64 = 64 * 1024;

#[derive(Serialize, Deserialize)]
struct Stored {
    id: String,
    /// libp2p's protobuf encoding, in base64.
    private_key: String,
}

/// Returns the node's own key, which is created at the first start.
pub fn load_or_create(folder: &Path) -> io::Result<Keypair> {
    std::fs::create_dir_all(folder)?;
    let path = folder.join(FILE);
    if let Some(bytes) = read_small(&path, MAX_FILE_BYTES)? {
        // The errors of the libraries are dropped, because they can quote the private key.
        let expected = format!(
            "{}: expected a JSON object with a private_key and its id; bring back a copy of this file, or delete it to give \
             the node a new ID, which keeps all blocks",
            path.display()
        );
        return parse(&bytes).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, expected));
    }

    let key = Keypair::generate_ed25519();
    let id = key.public().to_peer_id();
    let private_key = STANDARD.encode(key.to_protobuf_encoding().map_err(io::Error::other)?);
    write_once(&path, &serde_json::to_vec_pretty(&Stored { id: id.to_string(), private_key })?, PRIVATE)?;
    Ok(key)
}

fn parse(bytes: &[u8]) -> Option<Keypair> {
    let stored: Stored = serde_json::from_slice(bytes).ok()?;
    let encoded = STANDARD.decode(stored.private_key.trim()).ok()?;
    let key = Keypair::from_protobuf_encoding(&encoded).ok()?;
    if key.public().to_peer_id().to_string() == stored.id { Some(key) } else { None }
}
