//! The tree of files and directories in the current top-level entry, or in the whole upload if it is wrapped in a
//! directory. When the tree is complete, the blocks of its directories are built from it.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bstr::{BString, ByteSlice as _};
use ipfs_unixfs::{Attributes, Node};
use pinfold_common::ids::{MAX_PATH_BYTES, shorten};
use pinfold_common::{Error, Result};

/// Maximum length of a file name sent by a client.
const MAX_NAME_BYTES: usize = 4096;
/// Maximum number of segments in a file name sent by a client.
const MAX_NAME_SEGMENTS: usize = 256;
/// Maximum depth of a tree.
const MAX_DEPTH: usize = 1024;
/// Maximum number of entries in a tree, including directories that only occur in the paths of others.
const MAX_ENTRIES: usize = 1 << 20;
/// Approximate memory of an entry in the map, including the CID, but not the path.
const ENTRY_BYTES: usize = 160;
/// Separates the names in the keys of a tree. Names never contain this byte, and every other byte sorts after it.
pub(super) const SEPARATOR: u8 = 0;

/// The files and directories of a tree, sorted by path.
///
/// Directories that only occur in the paths of other entries take no memory. Otherwise, a small upload with deeply
/// nested names would need a lot of it.
#[derive(Debug, Default)]
pub(super) struct Tree {
    /// The key is the path with [`SEPARATOR`] instead of `/`. The entries of a directory therefore follow each other,
    /// and have the order of links in UnixFS.
    entries: BTreeMap<Box<[u8]>, Entry>,
    /// Number of entries, including directories that only occur in the paths of others.
    count: usize,
    memory_bytes: usize,
}

#[derive(Debug)]
pub(super) enum Entry {
    /// A complete file or symlink.
    File {
        /// The binary CID, which is much smaller than a `Cid`.
        cid: Box<[u8]>,
        dag_bytes: u64,
    },
    Directory(Box<Attributes>),
}

/// Converts a file name sent by a client to a relative path without empty and `.` segments. Rejects `..`. As in Kubo, a
/// slash at the start has no meaning.
pub fn clean_name(name: impl AsRef<[u8]>) -> Result<BString> {
    let name = name.as_ref();
    let bad = |why: &str| Error::invalid(format!("file name {:?}: {why}", shorten(&name.to_str_lossy())));
    if name.len() > MAX_NAME_BYTES {
        return Err(bad("too long"));
    }
    if name.contains(&0) {
        return Err(bad("contains a NUL"));
    }
    let segments: Vec<&[u8]> = name.split_str("/").filter(|segment| !matches!(*segment, b"" | b".")).collect();
    if segments.iter().any(|segment| *segment == b"..") {
        return Err(bad("must not contain '..'"));
    }
    if segments.len() > MAX_NAME_SEGMENTS {
        return Err(bad("too deep"));
    }
    Ok(bstr::join("/", segments).into())
}

/// Fails unless the path is relative and has neither empty parts nor `.` or `..`. The empty path stands for a file
/// without a name.
pub(super) fn check_path(path: &[u8]) -> Result<()> {
    if path.len() > MAX_PATH_BYTES {
        return Err(Error::invalid(format!("path of {} bytes, at most {MAX_PATH_BYTES} allowed", path.len())));
    }
    let depth = path.split_str("/").count();
    if depth > MAX_DEPTH {
        return Err(Error::invalid(format!("path of {depth} parts, at most {MAX_DEPTH} allowed")));
    }
    let is_plain = !path.contains(&SEPARATOR) && path.split_str("/").all(|name| !matches!(name, b"" | b"." | b".."));
    if !path.is_empty() && !is_plain {
        let path = shorten(&path.to_str_lossy());
        return Err(Error::invalid(format!("path {path:?}: must be relative, without NUL, empty parts, '.' and '..'")));
    }
    Ok(())
}

impl Tree {
    /// Whether a file or symlink with this path belongs to the current top-level entry, or can start one. A repeated
    /// top-level name starts a new entry, as in IPFS Cluster.
    pub fn accepts_file(&self, path: &[u8]) -> bool {
        path.contains(&b'/') && self.accepts_directory(path) || self.entries.is_empty()
    }

    /// Whether a directory with this path belongs to the current top-level entry, or can start one.
    pub fn accepts_directory(&self, path: &[u8]) -> bool {
        let Some((key, entry)) = self.entries.first_key_value() else { return true };
        let is_single_file = matches!(entry, Entry::File { .. }) && !key.contains(&SEPARATOR);
        !is_single_file && names(key).next() == path.split_str("/").next()
    }

    /// Adds a complete file or symlink.
    pub fn add_file(&mut self, path: &[u8], node: &Node) -> Result<()> {
        let cid = node.cid.to_bytes().into_boxed_slice();
        self.insert(path, Entry::File { cid, dag_bytes: node.dag_bytes })
    }

    /// Adds a directory, or sets its attributes if it exists.
    pub fn add_directory(&mut self, path: &[u8], attributes: Attributes) -> Result<()> {
        self.insert(path, Entry::Directory(Box::new(attributes)))
    }

    fn insert(&mut self, path: &[u8], entry: Entry) -> Result<()> {
        let key = path.replace("/", [SEPARATOR]).into_boxed_slice();
        // The map is sorted, so only these two neighbours can contain the new entry or lie within it.
        let previous = self.entries.range::<[u8], _>((Unbounded, Excluded(&*key))).next_back();
        let next = self.entries.range::<[u8], _>((Included(&*key), Unbounded)).next();
        let replaced = next.filter(|(other, _)| **other == key);
        let is_within_file =
            previous.is_some_and(|(other, entry)| matches!(entry, Entry::File { .. }) && is_within(&key, other));
        match entry {
            Entry::File { .. } if next.is_some_and(|(other, _)| *other == key || is_within(other, &key)) => {
                return Err(Error::invalid("add: the upload contains this path twice"));
            }
            Entry::Directory(_) if matches!(replaced, Some((_, Entry::File { .. }))) => {
                return Err(file_and_directory());
            }
            Entry::File { .. } | Entry::Directory(_) if is_within_file => return Err(file_and_directory()),
            Entry::File { .. } | Entry::Directory(_) => {}
        }
        let known = previous.into_iter().chain(next).map(|(other, _)| common_names(&key, other)).max().unwrap_or(0);
        self.count += names(&key).count() - known;
        if self.count > MAX_ENTRIES {
            return Err(Error::invalid(format!("add: more than {MAX_ENTRIES} entries in one directory tree")));
        }
        if replaced.is_none() {
            self.memory_bytes += ENTRY_BYTES + key.len();
        }
        self.entries.insert(key, entry);
        Ok(())
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Returns the entries in the order of their paths, which contain [`SEPARATOR`] instead of `/`. A directory comes
    /// before its content.
    pub fn into_entries(self) -> impl Iterator<Item = (Box<[u8]>, Entry)> + Send {
        self.entries.into_iter()
    }
}

fn file_and_directory() -> Error {
    Error::invalid("add: the upload contains a file and a directory with the same path")
}

/// Whether the path leads into `directory`. Both are keys of a tree.
fn is_within(path: &[u8], directory: &[u8]) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.starts_with(&[SEPARATOR]))
}

/// Number of leading names that both paths have in common.
fn common_names(one: &[u8], other: &[u8]) -> usize {
    names(one).zip(names(other)).take_while(|(one, other)| one == other).count()
}

/// Splits a key of a tree.
pub(super) fn names(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    key.split(|byte| *byte == SEPARATOR)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pinfold_common::ids::parse_cid;

    fn node() -> Node {
        let cid = parse_cid("QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn").unwrap();
        Node { cid, content_bytes: 0, dag_bytes: 4 }
    }

    #[test]
    fn only_plain_relative_paths_are_accepted() {
        check_path("a/b c/ü".as_bytes()).unwrap();
        check_path(b"").unwrap();
        let long = "x".repeat(4097);
        let deep = vec!["x"; 1025].join("/");
        for bad in ["/a", "a/", "a//b", "../a", "a/..", "./a", "a\0b", "/", &long, &deep] {
            assert!(check_path(bad.as_bytes()).is_err(), "{}", shorten(bad));
        }
    }

    #[test]
    fn another_top_level_name_or_a_repeated_file_starts_a_new_entry() {
        let mut tree = Tree::default();
        assert!(tree.accepts_file(b"a/b") && tree.accepts_directory(b"a"));
        tree.add_file(b"a/b", &node()).unwrap();
        assert!(tree.accepts_file(b"a/c") && tree.accepts_directory(b"a"));
        assert!(!tree.accepts_file(b"a") && !tree.accepts_file(b"c") && !tree.accepts_directory(b"c"));
        let mut file = Tree::default();
        file.add_file(b"a", &node()).unwrap();
        assert!(!file.accepts_file(b"a/b") && !file.accepts_directory(b"a"));
    }

    #[test]
    fn a_path_is_either_one_file_or_a_directory() {
        let mut tree = Tree::default();
        for path in ["a/b/c", "a/b.txt", "a/b-c", "a/b/d/e"] {
            tree.add_file(path.as_bytes(), &node()).unwrap();
        }
        tree.add_directory(b"a/b/d", Attributes::default()).unwrap();
        for taken in ["a/b/c", "a/b", "a", "a/b/c/x", "a/b/c/x/y", "a/b/d"] {
            assert!(tree.add_file(taken.as_bytes(), &node()).is_err(), "{taken}");
        }
        for file in ["a/b/c", "a/b.txt", "a/b.txt/x", "a/b/d/e"] {
            assert!(tree.add_directory(file.as_bytes(), Attributes::default()).is_err(), "{file}");
        }
        let paths: Vec<String> =
            tree.into_entries().map(|(key, _)| key.replace([SEPARATOR], "/").as_bstr().to_string()).collect();
        assert_eq!(paths, ["a/b/c", "a/b/d", "a/b/d/e", "a/b-c", "a/b.txt"]);
    }

    /// A directory without an entry of its own counts as an entry, because a block is created for it.
    #[test]
    fn the_memory_of_a_tree_does_not_depend_on_its_depth() {
        let mut tree = Tree::default();
        for top in 0..4096 {
            let path = format!("top/{top}/{}f", "d/".repeat(250));
            let before = tree.memory_bytes();
            tree.add_file(path.as_bytes(), &node()).unwrap();
            assert_eq!(tree.memory_bytes() - before, ENTRY_BYTES + path.len());
            assert_eq!(tree.count, 1 + (top + 1) * 252);
        }
        tree.add_file(b"top/0/x", &node()).unwrap();
        tree.add_directory(b"top/0/d/d", Attributes::default()).unwrap();
        assert_eq!(tree.count, 2 + 4096 * 252);
        let wide = (0..).find_map(|at| tree.add_file(format!("top/0/{at}").as_bytes(), &node()).err()).unwrap();
        assert!(wide.message.contains("entries in one directory tree"), "{wide}");
    }
}
