//! `member.json`, which records a peer's cluster and node ID outside the `raft/` folder. If `raft/` is lost, this file
//! keeps the peer from creating a new, empty cluster. `removed.json` marks a peer that was removed from its cluster, and
//! `joining.json` says how a peer becomes a member.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::files::{PRIVATE, read_small, write_atomically};
use crate::{Error, Result};

pub const MEMBER_FILE: &str = "member.json";
pub const REMOVED_FILE: &str = "removed.json";
pub const JOINING_FILE: &str = "joining.json";
pub const PREDECESSOR_FILE: &str = "predecessor.json";
/// While this file exists in the peer's folder, the connector has not compared its pins with the cluster that the peer has
/// joined or rejoined by invitation.
pub const REJOINED_FILE: &str = "rejoined";
/// While this file exists, an operator has removed the state on purpose, so the peer may create a cluster.
pub const CLEANED_FILE: &str = "cleaned";
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// Content of `member.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    #[serde(with = "hex")]
    pub cluster_id: Vec<u8>,
    pub node_id: u64,
    /// Number of starts of this node. `raft/` contains the same counter. If the counter in `raft/` is lower, `raft/` is
    /// an old copy.
    #[serde(default)]
    pub starts: u64,
    /// What the cluster told this node when it joined: an encoded `pinfold.storage.v1.Introduction`. Empty if this peer
    /// created the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "hex")]
    pub introduction: Vec<u8>,
    /// The address that this peer announces for the services that have none in the configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guessed_address: Option<IpAddr>,
}

/// Content of `joining.json`. It is deleted when the peer has become a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlannedJoin {
    /// Multiaddresses of members, each with its peer ID.
    pub members: Vec<String>,
    /// The node whose place this peer takes; 0: none.
    pub replaces: u64,
    /// The ID in the invitation that names `replaces`.
    pub invitation: u64,
    /// Whether pins that have no copy on another peer may be given up.
    pub force: bool,
    /// This peer's own node, which has lost log entries and must make way for a new one; 0: none.
    pub renews: u64,
    /// Whether this peer has been a member before, so that it may hold content of users.
    pub returns: bool,
    /// An operator has told this peer to create a cluster instead.
    pub founds: bool,
    /// The data disk has the content of an earlier peer, so this peer must not create a cluster unless it is told to.
    pub has_used_disk: bool,
}

impl PlannedJoin {
    pub fn load(folder: &Path) -> Result<Option<PlannedJoin>> {
        load(folder, JOINING_FILE)
    }

    pub fn save(&self, folder: &Path) -> Result<()> {
        save(folder, JOINING_FILE, self)
    }

    /// For a join by invitation. The content that the peer brings along is then adopted, and not unpinned.
    pub fn save_and_keep_content(&self, folder: &Path) -> Result<()> {
        let marker = folder.join(REJOINED_FILE);
        write_atomically(&marker, b"", PRIVATE)
            .map_err(|error| Error::internal(format!("write {}: {error}", marker.display())))?;
        self.save(folder)
    }

    pub fn remove(folder: &Path) -> Result<()> {
        remove(folder, JOINING_FILE)
    }

    /// Whether nobody has said yet in which cluster the peer is to use its disk.
    pub fn is_undecided(&self) -> bool {
        self.has_used_disk && !self.founds && self.members.is_empty()
    }
}

/// Content of `predecessor.json`: the peer that this one replaces, and whose disks it may therefore use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// Empty if the invitation does not name it.
    #[serde(with = "hex")]
    pub peer_id: Vec<u8>,
}

impl Predecessor {
    pub fn load(folder: &Path) -> Result<Option<Predecessor>> {
        load(folder, PREDECESSOR_FILE)
    }

    pub fn save(&self, folder: &Path) -> Result<()> {
        save(folder, PREDECESSOR_FILE, self)
    }
}

/// Content of `removed.json`. While the file exists, the peer refuses to start. `ctl rejoin` deletes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedMarker {
    #[serde(with = "hex")]
    pub cluster_id: Vec<u8>,
    pub node_id: u64,
    /// How the peer learned that it was removed, for display.
    pub reason: String,
}

impl Member {
    pub fn load(folder: &Path) -> Result<Option<Member>> {
        load(folder, MEMBER_FILE)
    }

    pub fn save(&self, folder: &Path) -> Result<()> {
        save(folder, MEMBER_FILE, self)
    }
}

impl RemovedMarker {
    pub fn load(folder: &Path) -> Result<Option<RemovedMarker>> {
        load(folder, REMOVED_FILE)
    }

    pub fn save(&self, folder: &Path) -> Result<()> {
        save(folder, REMOVED_FILE, self)
    }
}

/// Deletes `member.json` and `removed.json`, so that the peer can join or create a cluster at its next start.
pub fn forget(folder: &Path) -> Result<()> {
    remove(folder, MEMBER_FILE)?;
    remove(folder, REMOVED_FILE)
}

/// Deletes a file in the peer's folder, if it exists.
pub fn remove(folder: &Path, name: &str) -> Result<()> {
    let path = folder.join(name);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Error::internal(format!("remove {}: {error}", path.display())))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

fn load<T: for<'de> Deserialize<'de>>(folder: &Path, name: &str) -> Result<Option<T>> {
    let path = folder.join(name);
    let read = read_small(&path, MAX_FILE_BYTES);
    let Some(bytes) = read.map_err(|error| Error::internal(format!("read {}: {error}", path.display())))? else {
        return Ok(None);
    };
    let invalid = |what: &dyn std::fmt::Display| Error::invalid(format!("read {}: {what}", path.display()));
    let Checksummed { value, sum } = serde_json::from_slice(&bytes).map_err(|error| invalid(&error))?;
    // Old files have no checksum.
    if sum.is_some_and(|sum| sum != checksum(&value)) {
        return Err(invalid(&"wrong checksum: the file was edited or is damaged"));
    }
    serde_json::from_value(value).map(Some).map_err(|error| invalid(&error))
}

/// A JSON object with a checksum, which detects flipped bits, for example in the node ID.
#[derive(Serialize, Deserialize)]
struct Checksummed {
    #[serde(flatten)]
    value: serde_json::Value,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sum: Option<String>,
}

fn checksum(value: &serde_json::Value) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, value.to_string().as_bytes());
    hex::encode(&digest.as_ref()[..8])
}

fn save<T: Serialize>(folder: &Path, name: &str, value: &T) -> Result<()> {
    let path = folder.join(name);
    let failed = |error: io::Error| Error::internal(format!("write {}: {error}", path.display()));
    let value = serde_json::to_value(value).map_err(|error| failed(error.into()))?;
    let checksummed = Checksummed { sum: Some(checksum(&value)), value };
    let mut bytes = serde_json::to_vec_pretty(&checksummed).map_err(|error| failed(error.into()))?;
    bytes.push(b'\n');
    write_atomically(&path, &bytes, PRIVATE).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_files_are_loaded_and_damaged_ones_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(Member::load(folder.path()).unwrap(), None);
        let member = Member {
            cluster_id: vec![1, 2, 255],
            node_id: u64::MAX,
            starts: 3,
            introduction: vec![7; 100_000],
            guessed_address: "10.0.0.1".parse().ok(),
        };
        member.save(folder.path()).unwrap();
        assert_eq!(Member::load(folder.path()).unwrap(), Some(member));
        let marker = RemovedMarker { cluster_id: vec![1], node_id: 7, reason: "the leader said so".into() };
        marker.save(folder.path()).unwrap();
        assert_eq!(RemovedMarker::load(folder.path()).unwrap(), Some(marker));

        let text = std::fs::read_to_string(folder.path().join(MEMBER_FILE)).unwrap();
        std::fs::write(folder.path().join(MEMBER_FILE), text.replace("0102ff", "0102fe")).unwrap();
        assert!(Member::load(folder.path()).unwrap_err().message.contains("checksum"));
        std::fs::write(folder.path().join(MEMBER_FILE), r#"{"cluster_id":"01","node_id":7}"#).unwrap();
        assert_eq!(Member::load(folder.path()).unwrap().unwrap().node_id, 7);
        std::fs::write(folder.path().join(MEMBER_FILE), "{").unwrap();
        assert!(Member::load(folder.path()).unwrap_err().message.contains(MEMBER_FILE));
        forget(folder.path()).unwrap();
        forget(folder.path()).unwrap();
        assert_eq!(Member::load(folder.path()).unwrap(), None);
        assert_eq!(RemovedMarker::load(folder.path()).unwrap(), None);
    }
}
