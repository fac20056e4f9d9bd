//! Turns a file, a folder or a CAR file into blocks on this machine, so that `ctl` can leave out those that the cluster has.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use indicatif::ProgressBar;
use ipfs_unixfs::car::CarReader;
use ipfs_unixfs::{Attributes, Block, DirectoryEntries, FileBuilder, Layout, Node, Profile, Splitter, symlink};
use pinfold_common::Cid;

use crate::client::{Failure, Outcome};
use crate::commands::add::folders::{Found, Walk, failed};
use crate::output;

/// The peers use the same profile for versions that arrive as files.
const PROFILE: Profile = Profile::V1Of2025;
const READ_BYTES: usize = 256 * 1024;

pub struct Builder<'a> {
    pub emit: &'a mut dyn FnMut(Block) -> Outcome,
    pub bar: &'a ProgressBar,
    pub buffer: Vec<u8>,
}

/// A folder whose entries are being collected.
#[derive(Default)]
struct OpenFolder {
    name: Vec<u8>,
    entries: DirectoryEntries,
}

impl Builder<'_> {
    /// Returns the root of a file or a folder.
    pub fn files(&mut self, top: &Path, walk: &Walk) -> Outcome<Cid> {
        // The first folder has only `top`, and is never built.
        let mut open = vec![OpenFolder::default()];
        let mut last_entry = None;
        walk.visit(top, |Found { path, below, metadata }| {
            self.close(&mut open, below.components().count() + 1)?;
            let name = below.file_name().unwrap_or_default().as_bytes();
            if metadata.is_dir() {
                open.push(OpenFolder { name: name.to_vec(), entries: DirectoryEntries::default() });
                return Ok(());
            }
            let node = if metadata.is_symlink() {
                self.link(path)?
            } else if metadata.is_file() || name.is_empty() {
                self.file(path)?
            } else {
                output::note(format_args!(
                    "warning: skipping {}, which is neither a file, a folder nor a link",
                    path.display()
                ));
                return Ok(());
            };
            add_entry(&mut open, name, &node);
            last_entry = Some(node);
            Ok(())
        })?;

        let top_folder = self.close(&mut open, 1)?;
        let root = top_folder.or(last_entry).ok_or_else(|| failed(top, "nothing to publish"))?;
        Ok(root.cid)
    }

    /// Builds the innermost folders until `depth` of them are open, and returns the last one.
    fn close(&mut self, open: &mut Vec<OpenFolder>, depth: usize) -> Outcome<Option<Node>> {
        let mut last = None;
        while open.len() > depth
            && let Some(OpenFolder { name, entries }) = open.pop()
        {
            for next in entries.into_blocks(PROFILE.format(), Attributes::default()) {
                let (block, node) = next.map_err(|error| Failure::local("building a folder", error))?;
                (self.emit)(block)?;
                last = Some(node);
            }
            if let Some(node) = &last {
                add_entry(open, &name, node);
            }
        }
        Ok(last)
    }

    fn link(&mut self, path: &Path) -> Outcome<Node> {
        let target = std::fs::read_link(path).map_err(|error| failed(path, error))?;
        let (block, node) = symlink(PROFILE.format(), target.as_os_str().as_bytes(), Attributes::default());
        (self.emit)(block)?;
        Ok(node)
    }

    fn file(&mut self, path: &Path) -> Outcome<Node> {
        let mut splitter = Splitter::new(PROFILE.chunker("")?);
        let mut builder = FileBuilder::new(PROFILE.format(), Layout::Balanced, Attributes::default());
        let mut blocks = Vec::new();
        self.read(path, |data, blocks| {
            splitter.feed(data);
            while let Some(chunk) = splitter.next_chunk() {
                builder.push(chunk, blocks);
            }
            Ok(())
        })?;
        if let Some(rest) = splitter.rest() {
            builder.push(rest, &mut blocks);
        }
        let node = builder.finish(&mut blocks);
        for block in blocks {
            (self.emit)(block)?;
        }
        Ok(node)
    }

    /// Returns the root that a CAR file names.
    pub fn car(&mut self, path: &Path) -> Outcome<Cid> {
        let mut reader = CarReader::default();
        self.read(path, |data, blocks| {
            reader.feed(data);
            while let Some(block) = reader.next_block().map_err(|error| failed(path, error))? {
                blocks.push(block);
            }
            Ok(())
        })?;
        match reader.finish().map_err(|error| failed(path, error))?.as_slice() {
            [root] => Ok(*root),
            roots => Err(failed(path, format!("a name points to one root, but the CAR file names {}", roots.len()))),
        }
    }

    /// Passes the content of a file to `convert` in pieces, and emits the blocks that it returns.
    fn read(&mut self, path: &Path, mut convert: impl FnMut(&[u8], &mut Vec<Block>) -> Outcome) -> Outcome {
        let mut file = File::open(path).map_err(|error| failed(path, error))?;
        let mut blocks = Vec::new();
        self.buffer.resize(READ_BYTES, 0);
        loop {
            let length = file.read(&mut self.buffer).map_err(|error| failed(path, error))?;
            if length == 0 {
                return Ok(());
            }
            convert(&self.buffer[..length], &mut blocks)?;
            for block in blocks.drain(..) {
                (self.emit)(block)?;
            }
            self.bar.inc(length as u64);
        }
    }
}

fn add_entry(open: &mut [OpenFolder], name: &[u8], node: &Node) {
    if let Some(folder) = open.last_mut() {
        folder.entries.push(name, &node.cid.to_bytes(), node.dag_bytes);
    }
}
