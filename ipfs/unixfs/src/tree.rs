//! Builds a tree of directories from entries that arrive depth first and sorted by name. Memory holds only the
//! directories on the path to the current entry.

use bstr::BString;

use crate::{Attributes, CidFormat, DirectoryBlocks, DirectoryEntries};

/// The outermost directory has no name. It wraps the top-level entries.
pub struct TreeBuilder {
    format: CidFormat,
    open: Vec<OpenDirectory>,
}

struct OpenDirectory {
    name: BString,
    entries: DirectoryEntries,
    attributes: Attributes,
    had_entries: bool,
}

/// A directory whose entries are complete. The caller adds its root to the parent, unless it leaves it out.
pub struct ClosedDirectory {
    pub path: BString,
    pub name: BString,
    /// As in Kubo, even directories count that were left out.
    pub had_entries: bool,
    format: CidFormat,
    attributes: Attributes,
    entries: DirectoryEntries,
}

impl ClosedDirectory {
    /// The last block is the root.
    pub fn take_blocks(&mut self) -> DirectoryBlocks {
        std::mem::take(&mut self.entries).into_blocks(self.format, self.attributes)
    }
}

impl TreeBuilder {
    /// `attributes` are those of the wrapping directory.
    pub fn new(format: CidFormat, attributes: Attributes) -> TreeBuilder {
        let mut tree = TreeBuilder { format, open: Vec::new() };
        tree.open(b"", attributes);
        tree
    }

    /// The number of open directories, including the wrapping one.
    pub fn depth(&self) -> usize {
        self.open.len()
    }

    /// The names on the path to the innermost directory.
    pub fn names(&self) -> impl Iterator<Item = &BString> {
        self.open.iter().skip(1).map(|directory| &directory.name)
    }

    pub fn open(&mut self, name: &[u8], attributes: Attributes) {
        if let Some(parent) = self.open.last_mut() {
            parent.had_entries = true;
        }
        let entries = DirectoryEntries::default();
        self.open.push(OpenDirectory { name: name.into(), entries, attributes, had_entries: false });
    }

    /// Changes the attributes of the innermost directory.
    pub fn set_attributes(&mut self, attributes: Attributes) {
        if let Some(innermost) = self.open.last_mut() {
            innermost.attributes = attributes;
        }
    }

    /// Adds an entry to the innermost directory. `cid` is binary.
    pub fn add(&mut self, name: &[u8], cid: &[u8], dag_bytes: u64) {
        if let Some(innermost) = self.open.last_mut() {
            innermost.entries.push(name, cid, dag_bytes);
            innermost.had_entries = true;
        }
    }

    /// Closes the innermost directory.
    pub fn close(&mut self) -> Option<ClosedDirectory> {
        let path = bstr::join("/", self.names()).into();
        let OpenDirectory { name, entries, attributes, had_entries } = self.open.pop()?;
        Some(ClosedDirectory { path, name, had_entries, format: self.format, attributes, entries })
    }
}
