//! Turns files and folders into blocks. The results come in the order in which a peer reports them: the files as they
//! are read, and then the folders.

use std::io::Read;
use std::os::unix::ffi::OsStrExt as _;

use bstr::BString;
use ipfs_unixfs::{Attributes, ClosedDirectory, FileBuilder, Node, Splitter, TreeBuilder, symlink};
use pinfold_proto::api;

use super::folders::{Found, LeftOut, Walk, failed, has_changed, has_vanished};
use super::inputs::{Input, open_url};
use super::outbox::Outbox;
use super::recipe::Recipe;
use super::unchanged::{Known, Recorder, Stamp, Stamper};
use crate::failure::{Failure, Outcome};

const READ_BYTES: usize = 256 * 1024;
/// Limits of the chunks that are hashed together.
const HASHED_AT_ONCE_BYTES: usize = 4 * 1024 * 1024;
const HASHED_AT_ONCE_CHUNKS: usize = 1024;
/// How often a file is read that changes meanwhile.
const MAX_READS: usize = 3;

/// What is known when all blocks are in the outbox.
#[derive(Default)]
pub struct Built {
    pub roots: Vec<api::UploadRoot>,
    /// The results that are reported only when the roots are pinned.
    pub last: Vec<api::Added>,
    pub left_out: LeftOut,
    /// The size of the files that have not been read, because they are unchanged.
    pub unread_bytes: u64,
    pub recorder: Option<Recorder>,
}

pub struct Builder<'a> {
    recipe: Recipe,
    outbox: &'a mut Outbox,
    known: Known,
    built: Built,
    tree: TreeBuilder,
    /// One for each open folder.
    open: Vec<OpenFolder>,
    /// The results of the folders in the current input.
    folders: Vec<api::Added>,
    /// The current input, once it is complete.
    top: Option<Entry>,
    buffer: Vec<u8>,
}

/// A complete file, link or folder.
struct Entry {
    node: Node,
    /// `None` if the entry cannot be recognised in the next run.
    stamp: Option<Stamp>,
    /// The number of its record, if its blocks have not been built.
    unread: Option<usize>,
}

struct OpenFolder {
    stamper: Option<Stamper>,
    /// The records of the entries that have not been read.
    unread: Vec<usize>,
    has_read_entry: bool,
}

/// Reads a file, and ends early if it is no longer as `before`.
struct WhileUnchanged<'a> {
    file: &'a std::fs::File,
    before: Option<&'a std::fs::Metadata>,
    reads: u64,
}

impl Read for WhileUnchanged<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        const READS_PER_CHECK: u64 = 4;

        self.reads += 1;
        match self.before.filter(|_| self.reads.is_multiple_of(READS_PER_CHECK)) {
            Some(before) if has_changed(before, &self.file.metadata()?) => Ok(0),
            Some(_) | None => self.file.read(buffer),
        }
    }
}

/// A complete input.
struct Top {
    name: BString,
    entry: Entry,
    /// The results that have not been reported.
    results: Vec<api::Added>,
}

fn result(path: &[u8], node: &Node) -> api::Added {
    let name = String::from_utf8_lossy(path).into_owned();
    api::Added { name, cid: node.cid.to_bytes(), size_bytes: node.dag_bytes, allocations: Vec::new() }
}

impl<'a> Builder<'a> {
    /// Files in `known` are not read. `recorder` receives all entries.
    pub fn new(recipe: Recipe, known: Known, recorder: Option<Recorder>, outbox: &'a mut Outbox) -> Builder<'a> {
        Builder {
            recipe,
            outbox,
            known,
            built: Built { recorder, ..Built::default() },
            tree: TreeBuilder::new(recipe.format, recipe.attributes(None)),
            open: Vec::new(),
            folders: Vec::new(),
            top: None,
            buffer: vec![0; READ_BYTES],
        }
    }

    /// Several inputs must be wrapped, and have different names.
    pub fn run(mut self, inputs: &[Input], walk: &Walk) -> Outcome<Built> {
        let mut tops = Vec::new();
        for input in inputs {
            tops.extend(self.input(input, walk)?);
        }
        tops.sort_by(|one, other| one.name.cmp(&other.name));
        let file_name = if let [only] = &tops[..] { only.name.to_string() } else { String::new() };

        let mut results = Vec::new();
        for Top { name, entry, results: own } in tops {
            if entry.unread.is_some() {
                self.outbox.subtree(entry.node.cid)?;
            }
            self.tree.add(&name, &entry.node.cid.to_bytes(), entry.node.dag_bytes);
            results.extend(own);
        }
        if self.recipe.wraps
            && let Some(mut wrapper) = self.tree.close()
        {
            results.push(result(b"", &self.build_folder(&mut wrapper)?));
        }

        let root = results.pop().ok_or_else(|| Failure::local("reading the files", "there is nothing to add"))?;
        results.into_iter().try_for_each(|added| self.outbox.added(added))?;
        self.built.roots = vec![api::UploadRoot { cid: root.cid.clone(), file_name }];
        self.built.last = vec![root];
        Ok(self.built)
    }

    /// Returns `None` for an empty folder that is left out.
    fn input(&mut self, input: &Input, walk: &Walk) -> Outcome<Option<Top>> {
        let mut name = BString::from(input.name());
        let attributes = self.recipe.attributes(None);
        let read = |node| Some(Entry { node, stamp: None, unread: None });
        match input {
            Input::Stdin { .. } => {
                self.top =
                    read(self.file(std::io::stdin().lock(), attributes, || "reading standard input".to_owned())?);
            }
            Input::Url { url, .. } => {
                self.top = read(self.file(open_url(url)?, attributes, || format!("fetching {url}"))?)
            }
            Input::Path { path, .. } => {
                let left_out = walk.visit(path, |found| self.found(&name, found))?;
                self.built.left_out.add(left_out);
                self.close_folders(0)?;
            }
        }

        let Some(entry) = self.top.take() else { return Ok(None) };
        let mut results = std::mem::take(&mut self.folders);
        if results.is_empty() {
            // As in Kubo, content without a name is wrapped under its CID.
            if name.is_empty() && self.recipe.wraps {
                name = entry.node.cid.to_string().into();
            }
            results.push(result(&name, &entry.node));
            if self.recipe.wraps {
                results.drain(..).try_for_each(|added| self.outbox.added(added))?;
            }
        }
        Ok(Some(Top { name, entry, results }))
    }

    fn found(&mut self, top: &[u8], found: &Found) -> Outcome {
        let Found { below, depth, metadata, link_target, .. } = found;
        self.close_folders(*depth)?;
        let name = below.file_name().map_or(top, |name| name.as_bytes());
        let attributes = self.recipe.attributes(Some(metadata));
        if metadata.is_dir() {
            let mut stamper = self.built.recorder.is_some().then(Stamper::default);
            stamper.iter_mut().for_each(|stamper| stamper.add(format!("{attributes:?}").as_bytes()));
            self.tree.open(name, attributes);
            self.open.push(OpenFolder { stamper, unread: Vec::new(), has_read_entry: false });
            return Ok(());
        }

        let is_stored = metadata.is_file() || (metadata.is_symlink() && link_target.is_none());
        let stamp = if is_stored && self.built.recorder.is_some() { Stamp::of_file(below, metadata) } else { None };
        let entry = match self.unchanged(stamp) {
            Some(entry) => {
                self.outbox.count_read(metadata.len());
                self.built.unread_bytes += metadata.len();
                Some(entry)
            }
            None if metadata.is_symlink() => {
                self.link(found, attributes)?.map(|node| Entry { node, stamp, unread: None })
            }
            None => self.read_file(found, stamp)?,
        };
        let Some(entry) = entry else {
            self.built.left_out.vanished.push(&found.path);
            return Ok(());
        };

        // Nobody asks for the results of a version.
        if *depth > 0 && self.built.recorder.is_none() {
            self.outbox.added(result(&[top, b"/", below.as_os_str().as_bytes()].concat(), &entry.node))?;
        }
        self.add(name, entry);
        Ok(())
    }

    /// Reads a file again if it changes meanwhile. `None` if it has been deleted.
    fn read_file(&mut self, found: &Found, stamp: Option<Stamp>) -> Outcome<Option<Entry>> {
        let path = &found.path;
        let unreadable = |error| failed(path, error);
        let mut last = None;
        for reading in 1..=MAX_READS {
            let file = match std::fs::File::open(path) {
                Err(error) if has_vanished(found, &error) => return Ok(None),
                file => file.map_err(unreadable)?,
            };
            let before = file.metadata().map_err(unreadable)?;
            // What is sent counts towards a quota, so a reading that will be repeated ends early.
            let from = WhileUnchanged { file: &file, before: (reading < MAX_READS).then_some(&before), reads: 0 };
            let node =
                self.file(from, self.recipe.attributes(Some(&before)), || format!("reading {}", path.display()))?;
            if !has_changed(&before, &file.metadata().map_err(unreadable)?) {
                let stamp = stamp.filter(|_| !has_changed(&found.metadata, &before));
                return Ok(Some(Entry { node, stamp, unread: None }));
            }
            last = Some(Entry { node, stamp: None, unread: None });
        }
        self.built.left_out.changed.push(path);
        Ok(last)
    }

    fn unchanged(&self, stamp: Option<Stamp>) -> Option<Entry> {
        let number = self.known.find(stamp?)?;
        Some(Entry { node: self.known.node(number)?, stamp, unread: Some(number) })
    }

    /// Adds an entry to the innermost folder.
    fn add(&mut self, name: &[u8], entry: Entry) {
        if let (Some(recorder), Some(stamp)) = (&mut self.built.recorder, entry.stamp) {
            recorder.add(stamp, &entry.node);
        }
        let Some(folder) = self.open.last_mut() else {
            self.top = Some(entry);
            return;
        };
        self.tree.add(name, &entry.node.cid.to_bytes(), entry.node.dag_bytes);
        folder.unread.extend(entry.unread);
        folder.has_read_entry |= entry.unread.is_none();
        match (&mut folder.stamper, entry.stamp) {
            (Some(stamper), Some(stamp)) => {
                stamper.add(name);
                stamper.add(stamp.as_bytes());
            }
            (stamper, _) => *stamper = None,
        }
    }

    /// Finishes the innermost folders until `depth` of them are open.
    fn close_folders(&mut self, depth: usize) -> Outcome {
        while self.open.len() > depth
            && let (Some(open), Some(mut folder)) = (self.open.pop(), self.tree.close())
        {
            let is_root = self.open.is_empty() && !self.recipe.wraps;
            if self.recipe.skips_empty_folders && !folder.had_entries && !is_root {
                continue;
            }
            let stamp = open.stamper.map(Stamper::finish);
            let entry = match self.unchanged(stamp).filter(|_| !open.has_read_entry) {
                Some(entry) => entry,
                None => {
                    for node in open.unread.into_iter().filter_map(|number| self.known.node(number)) {
                        self.outbox.subtree(node.cid)?;
                    }
                    Entry { node: self.build_folder(&mut folder)?, stamp, unread: None }
                }
            };
            if self.open.is_empty() || self.built.recorder.is_none() {
                self.folders.push(result(&folder.path, &entry.node));
            }
            self.add(&folder.name, entry);
        }
        Ok(())
    }

    fn build_folder(&mut self, folder: &mut ClosedDirectory) -> Outcome<Node> {
        let mut root = None;
        for next in folder.take_blocks() {
            let (block, node) = next.map_err(|error| error.context(&folder.path))?;
            self.outbox.block(block)?;
            root = Some(node);
        }
        Ok(root.unwrap_or_else(|| unreachable!("a folder has at least one block")))
    }

    /// `None` if the link has been deleted.
    fn link(&mut self, found: &Found, attributes: Attributes) -> Outcome<Option<Node>> {
        let target = match found.link_target.clone().map_or_else(|| std::fs::read_link(&found.path), Ok) {
            Err(error) if has_vanished(found, &error) => return Ok(None),
            target => target.map_err(|error| failed(&found.path, error))?,
        };
        let (block, node) = symlink(self.recipe.format, target.as_os_str().as_bytes(), attributes);
        self.outbox.block(block)?;
        Ok(Some(node))
    }

    fn file(&mut self, mut from: impl Read, attributes: Attributes, action: impl Fn() -> String) -> Outcome<Node> {
        let mut splitter = Splitter::new(self.recipe.chunker);
        let mut builder = FileBuilder::new(self.recipe.format, self.recipe.layout, attributes);
        let mut blocks = Vec::new();
        let mut chunks = Vec::new();
        let mut unhashed_bytes = 0;
        loop {
            let length = match from.read(&mut self.buffer) {
                Ok(0) => break,
                Ok(length) => length,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(Failure::local(action(), error)),
            };
            self.outbox.count_read(length as u64);
            splitter.feed(&self.buffer[..length]);
            // After a short read, the next one may take long.
            let is_short = length < self.buffer.len();
            while let Some(chunk) = splitter.next_chunk() {
                unhashed_bytes += chunk.len();
                chunks.push(chunk);
                if is_short || unhashed_bytes >= HASHED_AT_ONCE_BYTES || chunks.len() >= HASHED_AT_ONCE_CHUNKS {
                    builder.push_all(&std::mem::take(&mut chunks), &mut blocks);
                    unhashed_bytes = 0;
                    blocks.drain(..).try_for_each(|block| self.outbox.block(block))?;
                }
            }
        }

        chunks.extend(splitter.rest());
        builder.push_all(&chunks, &mut blocks);
        let node = builder.finish(&mut blocks);
        blocks.into_iter().try_for_each(|block| self.outbox.block(block))?;
        Ok(node)
    }
}

#[cfg(test)]
mod tests;
