//! Packs and unpacks the folder of a local cluster. An archive contains no identity and no secret: unpacking generates them.

use std::fs;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use libp2p_identity::Keypair;
use pinfold_common::config::FILE_NAME;
use pinfold_common::files::{PRIVATE, create_private_folder, write_atomically};
use pinfold_common::security::identity::{IDENTITY_FILE, Identity};
use pinfold_common::security::tls::ClusterSecret;
use pinfold_tests::content;
use serde_json::{Value, json};

pub const PEERS: u16 = 3;
/// Files and folders that an archive omits.
const OMITTED: [&str; 2] = [IDENTITY_FILE, "logs"];
/// The file in which a connector remembers where it has stored blocks, and what an archive has there for its own path.
const USED_FOLDERS: &str = "tracker/folders.json";
const PLACEHOLDER: &str = "<cluster>";

pub fn peer(cluster: &Path, index: u16) -> PathBuf {
    cluster.join(format!("peer{index}"))
}

/// Writes the identities of the peers and their IPFS nodes. They are the same each time, because the data contains
/// their IDs.
pub fn write_identities(cluster: &Path) {
    let folders = (0..PEERS).flat_map(|index| [peer(cluster, index), peer(cluster, index).join("ipfs/identity")]);
    for (seed, folder) in (0..).zip(folders) {
        let keys = Keypair::ed25519_from_bytes(content::bytes(seed, 32)).unwrap();
        let private_key = base64::engine::general_purpose::STANDARD.encode(keys.to_protobuf_encoding().unwrap());
        let identity = Identity::parse(&keys.public().to_peer_id().to_string(), &private_key).unwrap();
        create_private_folder(&folder).unwrap();
        identity.save(&folder).unwrap();
    }
}

pub fn settings(cluster: &Path, index: u16) -> Value {
    serde_json::from_slice(&fs::read(peer(cluster, index).join(FILE_NAME)).unwrap()).unwrap()
}

fn change_settings(cluster: &Path, change: impl Fn(&mut Value)) {
    for index in 0..PEERS {
        let mut tree = settings(cluster, index);
        change(&mut tree);
        let text = serde_json::to_vec_pretty(&tree).unwrap();
        write_atomically(&peer(cluster, index).join(FILE_NAME), &text, PRIVATE).unwrap();
    }
}

fn replace_in_used_folders(cluster: &Path, from: &str, to: &str) {
    for path in (0..PEERS).map(|index| peer(cluster, index).join(USED_FOLDERS)) {
        // Releases before 0.4.0 do not have this file.
        if let Ok(text) = fs::read_to_string(&path) {
            fs::write(path, text.replace(from, to)).unwrap();
        }
    }
}

/// Returns the folder of a stopped cluster as an archive. Panics if a file contains the secret or a key.
pub fn pack(cluster: &Path) -> Vec<u8> {
    let secret = settings(cluster, 0)["cluster"]["secret"].as_str().unwrap().to_owned();
    change_settings(cluster, |tree| tree["cluster"]["secret"] = json!(""));
    replace_in_used_folders(cluster, cluster.to_str().unwrap(), PLACEHOLDER);
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::best()));
    archive.mode(tar::HeaderMode::Deterministic);
    let mut left: Vec<PathBuf> = (0..PEERS).map(|index| peer(cluster, index)).collect();
    while let Some(path) = left.pop() {
        if OMITTED.iter().any(|name| path.ends_with(name)) {
            continue;
        }
        if path.is_dir() {
            left.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            let text = String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
            for private in [secret.as_str(), "PRIVATE KEY", "\"private_key\""] {
                assert!(!text.contains(private), "{} contains {private}", path.display());
            }
        }
        archive.append_path_with_name(&path, path.strip_prefix(cluster).unwrap()).unwrap();
    }
    archive.into_inner().unwrap().finish().unwrap()
}

pub fn unpack(archive: &Path) -> tempfile::TempDir {
    let cluster = tempfile::tempdir().unwrap();
    tar::Archive::new(GzDecoder::new(fs::File::open(archive).unwrap())).unpack(cluster.path()).unwrap();
    write_identities(cluster.path());
    replace_in_used_folders(cluster.path(), PLACEHOLDER, cluster.path().to_str().unwrap());
    let secret = ClusterSecret::generate().to_hex();
    change_settings(cluster.path(), |tree| {
        tree["cluster"]["secret"] = json!(secret);
        // The first release does not have this key, whose default names public routers.
        tree["ipfs"]["routers"] = json!([]);
    });
    cluster
}
