//! The label of a data disk: a small text file that says which disk this is, and whose. A peer with several disks writes
//! only to folders that have a label, so it never fills a mount point without its disk.

use std::io;
use std::path::{Path, PathBuf};

use crate::PeerId;
use crate::files::{PRIVATE, read_small, write_atomically};

pub const FILE: &str = "disk-label";
/// The file with the ID of the peer, in a folder that has only the index.
pub const OWNER_FILE: &str = "owner";
/// The folder that is used within one that has other files, such as `lost+found`.
pub const SUBFOLDER: &str = "pinfold";
/// Maximum number of disks of a peer.
pub const MAX_DISKS: usize = 64;
const MAX_FILE_BYTES: u64 = 4096;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    pub disk: i64,
    /// Equal for the disks that share an index. 0 until a peer has used the disk.
    pub store: i64,
    pub peer: String,
    pub cluster: String,
    /// Whether its store keeps blocks of an earlier peer. The index records that too, but may get lost.
    pub has_inherited: bool,
}

/// A random number above 0.
pub fn new_id() -> i64 {
    rand::random_range(1..i64::MAX)
}

pub fn id_text(id: i64) -> String {
    format!("{id:016x}")
}

/// The folders that may mean the same disk, because only some file systems need the [`SUBFOLDER`].
pub fn variants(folder: &Path) -> Vec<PathBuf> {
    let other = match folder.parent() {
        Some(parent) if folder.ends_with(SUBFOLDER) => parent.to_owned(),
        Some(_) | None => folder.join(SUBFOLDER),
    };
    vec![folder.to_owned(), other]
}

/// The peer whose index a folder has. `None` if the file is missing or damaged.
pub fn owner_of_index(folder: &Path) -> Option<PeerId> {
    let bytes = read_small(&folder.join(OWNER_FILE), MAX_FILE_BYTES).ok()??;
    String::from_utf8(bytes).ok()?.parse().ok()
}

impl Label {
    /// For a disk that any peer may take.
    pub fn blank() -> Label {
        Label { disk: new_id(), store: 0, peer: String::new(), cluster: String::new(), has_inherited: false }
    }

    /// `None` if the folder has no label, or a damaged one.
    pub fn read(folder: &Path) -> io::Result<Option<Label>> {
        match read_small(&folder.join(FILE), MAX_FILE_BYTES) {
            Ok(bytes) => Ok(bytes.and_then(|bytes| Label::parse(&String::from_utf8_lossy(&bytes)))),
            Err(error) if error.raw_os_error().is_none() || error.kind() == io::ErrorKind::NotADirectory => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The folder must exist.
    pub fn write(&self, folder: &Path) -> io::Result<()> {
        write_atomically(&folder.join(FILE), self.text().as_bytes(), PRIVATE)
    }

    fn text(&self) -> String {
        let Label { disk, store, peer, cluster, has_inherited } = self;
        let (disk, store) = (id_text(*disk), id_text(*store));
        format!("disk: {disk}\nstore: {store}\npeer: {peer}\ncluster: {cluster}\ninherited: {has_inherited}\n")
    }

    fn parse(text: &str) -> Option<Label> {
        let field = |name: &str| text.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()));
        let number = |name: &str| i64::from_str_radix(field(name)?, 16).ok();
        Some(Label {
            disk: number("disk").filter(|id| *id > 0)?,
            store: number("store")?,
            peer: field("peer")?.to_owned(),
            cluster: field("cluster")?.to_owned(),
            has_inherited: field("inherited") == Some("true"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_read_back_and_a_damaged_one_is_none() {
        let folder = tempfile::tempdir().unwrap();
        let label = Label { store: 7, peer: "12D3".to_owned(), ..Label::blank() };
        assert_eq!(Label::read(&folder.path().join("absent")).unwrap(), None);
        label.write(folder.path()).unwrap();
        assert_eq!(Label::read(folder.path()).unwrap(), Some(label));
        for damaged in [vec![0xff; 100], vec![b'a'; 10_000], Vec::new()] {
            std::fs::write(folder.path().join(FILE), damaged).unwrap();
            assert_eq!(Label::read(folder.path()).unwrap(), None);
        }
    }
}
