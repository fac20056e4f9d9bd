//! Builds the DAG of an upload, and reports its entries in the same order as Kubo.
//!
//! Files are split into blocks while they arrive, so memory never contains a whole file. Directories are built
//! bottom-up when their top-level entry is complete. Until then, memory contains a small record for each file in them.

use std::time::Duration;

use bstr::{BString, ByteSlice as _};
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use ipfs_unixfs::{Attributes, Block, CidFormat, FileBuilder, MAX_UPLOAD_ROOTS, Node, Splitter, TreeBuilder, symlink};
use pinfold_common::ids::shorten;
use pinfold_common::{Cid, Error, Result};

use super::memory::Reservation;
use super::tree::{Entry, Tree, check_path, names};
use super::upload::Upload;
use super::{AddParams, Event, Input};

/// Maximum time to wait for the next input.
const INPUT_DEADLINE: Duration = Duration::from_secs(300);
/// Maximum length of a symlink's target.
pub const MAX_TARGET_BYTES: usize = 4096;
/// Number of bytes between two progress events.
const PROGRESS_BYTES: u64 = 256 * 1024;
/// The data of a file is hashed in portions of this size, on other threads.
pub(super) const HASHED_AT_ONCE_BYTES: usize = 2 * 1024 * 1024;
const MAX_UNHASHED_CHUNKS: usize = 1024;
/// A file up to this size is hashed in less time than the switch to another thread would take.
const MAX_QUICK_BYTES: u64 = 16 * 1024;
/// Memory for the inputs and events that are queued.
pub(super) const QUEUE_BYTES: usize = 1024 * 1024;

/// Returns the next input, or `None` at the end. See [`Upload::stopped`].
pub(super) async fn next_input<S>(input: &mut S, stopped: impl Future<Output = Error>) -> Result<Option<Input>>
where
    S: Stream<Item = Result<Input>> + Unpin,
{
    let next = tokio::select! {
        biased;
        next = tokio::time::timeout(INPUT_DEADLINE, input.next()) => next,
        error = stopped => return Err(error),
    };
    match next {
        Ok(next) => next.transpose(),
        Err(_) => {
            let waited = INPUT_DEADLINE.as_secs();
            Err(Error::unavailable(format!("add: the client sent nothing for {waited}s")))
        }
    }
}

/// Reads all input. Returns the CID of the wrapping directory, or those of all top-level entries if the upload is not
/// wrapped.
pub(super) async fn import<S>(
    params: &AddParams,
    format: CidFormat,
    input: &mut S,
    upload: &mut Upload,
) -> Result<Vec<Cid>>
where
    S: Stream<Item = Result<Input>> + Unpin,
{
    let memory = upload.budget().reservation();
    let mut importer =
        Importer { params, format, tree: Tree::default(), file: None, roots: Vec::new(), memory, upload };
    loop {
        importer.reserve_memory().await?;
        let Some(next) = next_input(input, importer.upload.stopped()).await? else { break };
        match next {
            Input::Directory { path, attributes } => importer.directory(&path, attributes).await?,
            Input::File { path, attributes } => importer.begin_file(path, attributes).await?,
            Input::Symlink { path, target, attributes } => importer.symlink(path, &target, attributes).await?,
            Input::Data(data) => importer.data(&data).await?,
            Input::EndOfFile => importer.end_file().await?,
        }
    }
    importer.finish().await
}

struct Importer<'a> {
    params: &'a AddParams,
    format: CidFormat,
    /// Files and directories within the current top-level entry.
    tree: Tree,
    file: Option<OpenFile>,
    /// The complete top-level entries, or the wrapping directory.
    roots: Vec<Cid>,
    /// Memory that is reserved for `tree` and `file`.
    memory: Reservation,
    upload: &'a mut Upload,
}

struct OpenFile {
    path: BString,
    splitter: Splitter,
    builder: FileBuilder,
    /// The chunks that the builder has not got yet, and their size.
    chunks: Vec<Bytes>,
    chunk_bytes: usize,
    bytes: u64,
}

impl OpenFile {
    fn has_whole_portion(&self) -> bool {
        self.chunk_bytes >= HASHED_AT_ONCE_BYTES || self.chunks.len() >= MAX_UNHASHED_CHUNKS
    }

    fn hash_chunks(&mut self) -> Vec<Block> {
        let mut blocks = Vec::new();
        self.builder.push_all(&std::mem::take(&mut self.chunks), &mut blocks);
        self.chunk_bytes = 0;
        blocks
    }

    fn finish(self) -> (Node, Vec<Block>) {
        let OpenFile { splitter, mut builder, mut chunks, .. } = self;
        let mut blocks = Vec::new();
        chunks.extend(splitter.rest());
        builder.push_all(&chunks, &mut blocks);
        (builder.finish(&mut blocks), blocks)
    }
}

async fn in_background<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::internal(format!("add: {error}")))
}

impl Importer<'_> {
    async fn reserve_memory(&mut self) -> Result<()> {
        let file_bytes = self.file.as_ref().map_or(0, |file| file.splitter.memory_bytes() + file.chunk_bytes);
        let roots_bytes = self.roots.capacity() * size_of::<Cid>();
        self.memory.resize(QUEUE_BYTES + self.tree.memory_bytes() + file_bytes + roots_bytes).await
    }

    fn add_root(&mut self, cid: Cid) -> Result<()> {
        if self.roots.len() == MAX_UPLOAD_ROOTS {
            return Err(Error::invalid(format!(
                "add: more than {MAX_UPLOAD_ROOTS} top-level entries; wrap them in a directory, or send several requests"
            )));
        }
        self.roots.push(cid);
        Ok(())
    }

    async fn directory(&mut self, path: &[u8], attributes: Attributes) -> Result<()> {
        self.check_entry(path)?;
        if path.is_empty() {
            return Err(Error::invalid("add: a directory has no name"));
        }
        if !self.params.shape.wrap_with_directory && !self.tree.accepts_directory(path) {
            self.finish_top_entry().await?;
        }
        self.tree
            .add_directory(path, self.params.shape.stored_attributes(attributes))
            .map_err(|error| error.context(shorten(&path.to_str_lossy())))
    }

    async fn begin_file(&mut self, path: BString, attributes: Attributes) -> Result<()> {
        self.check_entry(&path)?;
        self.prepare_for(&path).await?;
        let splitter = Splitter::new(self.params.shape.chunker);
        let builder =
            FileBuilder::new(self.format, self.params.shape.layout, self.params.shape.stored_attributes(attributes));
        self.file = Some(OpenFile { path, splitter, builder, chunks: Vec::new(), chunk_bytes: 0, bytes: 0 });
        Ok(())
    }

    async fn data(&mut self, data: &Bytes) -> Result<()> {
        let Some(mut file) = self.file.take() else {
            return Err(Error::invalid("add: received data before the start of a file"));
        };
        file.splitter.feed(data);
        while let Some(chunk) = file.splitter.next_chunk() {
            file.chunk_bytes += chunk.len();
            file.chunks.push(chunk);
            // An upload must not wait for memory while it holds chunks, because the others may do the same.
            if file.has_whole_portion() || self.upload.budget().is_scarce() {
                let mut blocks;
                (blocks, file) = in_background(move || (file.hash_chunks(), file)).await?;
                self.upload.put_all(&mut blocks).await?;
            }
        }
        let steps_before = file.bytes / PROGRESS_BYTES;
        file.bytes += data.len() as u64;
        if self.params.reports.progress {
            for step in steps_before + 1..=file.bytes / PROGRESS_BYTES {
                let name = progress_name(self.params, &file.path);
                self.upload.emit(Event::Progress { name, bytes: step * PROGRESS_BYTES }).await?;
            }
        }
        self.file = Some(file);
        Ok(())
    }

    async fn end_file(&mut self) -> Result<()> {
        let Some(mut file) = self.file.take() else {
            return Err(Error::invalid("add: received the end of a file that was not started"));
        };
        let (path, bytes) = (std::mem::take(&mut file.path), file.bytes);
        let (node, mut blocks) =
            if bytes <= MAX_QUICK_BYTES { file.finish() } else { in_background(move || file.finish()).await? };
        self.upload.put_all(&mut blocks).await?;
        if self.params.reports.progress {
            self.upload.emit(Event::Progress { name: progress_name(self.params, &path), bytes }).await?;
        }
        self.insert(path, node).await
    }

    async fn symlink(&mut self, path: BString, target: &[u8], attributes: Attributes) -> Result<()> {
        self.check_entry(&path)?;
        if target.len() > MAX_TARGET_BYTES {
            let message =
                format!("{}: symlink target longer than {MAX_TARGET_BYTES} bytes", shorten(&path.to_str_lossy()));
            return Err(Error::invalid(message));
        }
        self.prepare_for(&path).await?;
        let (block, node) = symlink(self.format, target, self.params.shape.stored_attributes(attributes));
        self.upload.put(block).await?;
        self.insert(path, node).await
    }

    /// Checks the path of a new entry, before any of its data is stored.
    fn check_entry(&self, path: &[u8]) -> Result<()> {
        if let Some(file) = &self.file {
            return Err(Error::invalid(format!("add: {} is incomplete", shorten(&file.path.to_str_lossy()))));
        }

        check_path(path)
    }

    /// Finishes the current top-level entry, unless the file or symlink at `path` belongs to it.
    async fn prepare_for(&mut self, path: &[u8]) -> Result<()> {
        if self.params.shape.wrap_with_directory || self.tree.accepts_file(path) {
            Ok(())
        } else {
            self.finish_top_entry().await
        }
    }

    /// Adds a complete file or symlink to the tree, and reports it to the client.
    async fn insert(&mut self, path: BString, node: Node) -> Result<()> {
        // As in Kubo, content without a name is wrapped under its CID.
        let path =
            if path.is_empty() && self.params.shape.wrap_with_directory { node.cid.to_string().into() } else { path };
        self.tree.add_file(&path, &node).map_err(|error| error.context(shorten(&path.to_str_lossy())))?;
        if !self.params.shape.wrap_with_directory && !path.contains(&b'/') {
            self.add_root(node.cid)?;
        }
        if self.params.reports.silent { Ok(()) } else { self.upload.added(path.to_string(), &node).await }
    }

    /// Builds and reports the directories of the current top-level entry, or of the whole upload if it is wrapped.
    async fn finish_top_entry(&mut self) -> Result<()> {
        let attributes = self.params.shape.stored_attributes(Attributes::default());
        let mut open = TreeBuilder::new(self.format, attributes);
        for (key, entry) in std::mem::take(&mut self.tree).into_entries() {
            let names: Vec<&[u8]> = names(&key).collect();
            let directories = match &entry {
                Entry::File { .. } => &names[..names.len() - 1],
                Entry::Directory(_) => &names[..],
            };
            let still_open = open.names().zip(directories).take_while(|(open, name)| open == *name).count();
            while open.depth() > still_open + 1 {
                self.finish_innermost(&mut open).await?;
            }
            directories[still_open..].iter().for_each(|name| open.open(name, attributes));
            match entry {
                Entry::File { cid, dag_bytes } => open.add(names[names.len() - 1], &cid, dag_bytes),
                Entry::Directory(attributes) => open.set_attributes(*attributes),
            }
        }
        while open.depth() > self.root_depth() {
            self.finish_innermost(&mut open).await?;
        }
        Ok(())
    }

    /// The number of directories that are open around a root.
    fn root_depth(&self) -> usize {
        if self.params.shape.wrap_with_directory { 0 } else { 1 }
    }

    /// Builds and reports the innermost open directory, and adds it to its parent directory.
    async fn finish_innermost(&mut self, open: &mut TreeBuilder) -> Result<()> {
        let Some(mut directory) = open.close() else { return Ok(()) };
        let is_root = open.depth() == self.root_depth();
        if self.params.shape.skip_empty_directories && !directory.had_entries && !is_root {
            return Ok(());
        }
        let mut root = None;
        for next in directory.take_blocks() {
            let (block, node) = next.map_err(|error| error.context(shorten(&directory.path.to_str_lossy())))?;
            self.upload.put(block).await?;
            root = Some(node);
        }
        let node = root.unwrap_or_else(|| unreachable!("a directory has at least one block"));
        open.add(&directory.name, &node.cid.to_bytes(), node.dag_bytes);
        if is_root {
            self.add_root(node.cid)?;
        }
        self.upload.added(directory.path.to_string(), &node).await
    }

    async fn finish(mut self) -> Result<Vec<Cid>> {
        if let Some(file) = &self.file {
            return Err(Error::invalid(format!("add: {} is incomplete", shorten(&file.path.to_str_lossy()))));
        }
        self.finish_top_entry().await?;
        if self.roots.is_empty() { Err(Error::invalid("add: nothing to add")) } else { Ok(self.roots) }
    }
}

/// The name of a file in progress events: its path within the top-level entry. A single file has an empty name.
fn progress_name(params: &AddParams, path: &[u8]) -> String {
    let within_top = path.split_once_str("/").map(|(_, rest)| rest).unwrap_or_default();
    let name = if params.shape.wrap_with_directory || params.reports.progress_has_paths { path } else { within_top };
    name.to_str_lossy().into_owned()
}
