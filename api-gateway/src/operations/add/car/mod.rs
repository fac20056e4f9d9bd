//! Imports CAR files. Blocks are verified and stored unchanged. The roots are pinned only if their DAGs are complete:
//! together with blocks that the cluster has already, which are copied to the destinations of the upload.

mod graph;

use std::collections::HashSet;

use bytes::Bytes;
use futures::Stream;
use ipfs_unixfs::car::{CarReader, unixfs_size};
use ipfs_unixfs::{Block, MAX_UPLOAD_ROOTS, Verified, inline_data};
use pinfold_common::{Cid, Code, Error, Result};

use self::graph::{Graph, Search};
use super::importer::{QUEUE_BYTES, next_input};
use super::memory::Reservation;
use super::upload::{Dag, Upload};
use super::{AddParams, CarStats, Done, Event, Input, WithoutRoots};

/// Number of missing blocks that are requested from the cluster together.
const READ_BLOCKS: usize = 8;
/// Approximate memory of a root.
const ROOT_BYTES: usize = 320;

pub(super) async fn import<S>(params: &AddParams, input: &mut S, upload: Upload) -> Result<Done>
where
    S: Stream<Item = Result<Input>> + Unpin,
{
    let memory = upload.budget().reservation();
    let mut import = Import {
        upload,
        memory,
        graph: Graph::default(),
        files: Vec::new(),
        name_bytes: 0,
        roots: Vec::new(),
        known_roots: HashSet::new(),
        first_root: None,
        stats: CarStats::default(),
        without_roots: params.without_roots,
    };
    while let Some(entry) = next_input(input, import.upload.stopped()).await? {
        let Input::File { path, .. } = entry else {
            return Err(Error::invalid("expected CAR file is not of type file"));
        };
        import.read_file(path.to_string(), input).await?;
    }
    if import.files.is_empty() {
        return Err(Error::invalid("add: nothing to add"));
    }
    let car = import.stats;
    Ok(Done { car, ..import.finish(params).await? })
}

struct Import {
    upload: Upload,
    memory: Reservation,
    graph: Graph,
    files: Vec<CarFile>,
    /// Approximate memory of `files`.
    name_bytes: usize,
    /// The roots, each with the position of the first file that names it.
    roots: Vec<(Cid, usize)>,
    known_roots: HashSet<Cid>,
    /// This block is sent last, because a destination with an older release takes the last block for the root.
    first_root: Option<Block>,
    stats: CarStats,
    without_roots: WithoutRoots,
}

struct CarFile {
    name: String,
    /// The total size of its blocks.
    bytes: u64,
}

impl Import {
    async fn read_file<S>(&mut self, name: String, input: &mut S) -> Result<()>
    where
        S: Stream<Item = Result<Input>> + Unpin,
    {
        let mut reader = CarReader::default();
        let bytes_before = self.stats.bytes;
        let is_first = self.files.is_empty();
        let in_file = |error: Error| if is_first { error } else { error.context(&name) };
        loop {
            self.reserve_memory(reader.memory_bytes()).await?;
            match next_input(input, self.upload.stopped()).await? {
                Some(Input::Data(data)) => reader.feed(&data),
                Some(Input::EndOfFile) => break,
                Some(Input::Directory { .. } | Input::File { .. } | Input::Symlink { .. }) | None => {
                    return Err(Error::invalid("add: the upload ended before the end of the CAR file"));
                }
            }
            while let Some(block) = reader.next_block().map_err(in_file)? {
                self.stats.blocks += 1;
                self.stats.bytes += block.data.len() as u64;
                let first_root = self.roots.first().map(|(root, _)| root).or(reader.roots().first());
                let is_first_root = first_root == Some(&block.cid);
                self.store(block, is_first_root).await?;
            }
        }

        for root in reader.finish().map_err(in_file)? {
            // Programs that cannot write a file without a root name the empty identity CID instead.
            // Kubo pins it nevertheless.
            let is_root = inline_data(&root) != Some(b"") || self.without_roots == WithoutRoots::PinNothing;
            if is_root && self.known_roots.insert(root) {
                self.roots.push((root, self.files.len()));
            }
        }
        if self.roots.len().max(self.files.len()) > MAX_UPLOAD_ROOTS {
            return Err(Error::invalid(format!("car: more than {MAX_UPLOAD_ROOTS} roots or files")));
        }
        self.name_bytes += name.len() + size_of::<CarFile>();
        self.files.push(CarFile { name, bytes: self.stats.bytes - bytes_before });
        Ok(())
    }

    async fn reserve_memory(&mut self, reader_bytes: usize) -> Result<()> {
        let root_bytes = self.first_root.as_ref().map_or(0, |root| root.data.len()) + self.roots.len() * ROOT_BYTES;
        self.memory.resize(QUEUE_BYTES + self.graph.memory_bytes() + reader_bytes + root_bytes + self.name_bytes).await
    }

    async fn store(&mut self, block: Block, is_first_root: bool) -> Result<()> {
        if inline_data(&block.cid).is_some() || !self.graph.add(&block)? {
            return Ok(());
        }
        if !is_first_root {
            return self.upload.put(block).await;
        }
        // A reference to the data would keep the whole buffer with the other blocks in memory.
        let copy = Block { cid: block.cid, data: Bytes::copy_from_slice(&block.data) };
        match self.first_root.replace(copy) {
            Some(earlier) => self.upload.put(earlier).await,
            None => Ok(()),
        }
    }

    async fn finish(mut self, params: &AddParams) -> Result<Done> {
        let pins_top = params.without_roots == WithoutRoots::PinTop;
        if self.roots.is_empty()
            && pins_top
            && let Some(top) = self.graph.only_top()?
        {
            self.roots.push((top, 0));
        }
        let problem = if params.no_pin {
            None
        } else if !self.roots.is_empty() {
            self.complete().await?
        } else if pins_top {
            Some(Error::invalid("car: no root is named, so nothing was pinned"))
        } else {
            None
        };

        let size = self.first_root.as_ref().map(|root| (root.cid, unixfs_size(root)));
        if let Some(root) = self.first_root.take() {
            self.upload.put(root).await?;
        }
        if let Some(problem) = problem {
            // As in Kubo, the blocks stay, so that another file can complete the DAG.
            return Err(match self.keep().await {
                Ok(_) => Error::invalid(format!("{problem}; the blocks are kept for now, so you can add the rest")),
                Err(_) => problem,
            });
        }

        for (cid, position) in &self.roots {
            let file = &self.files[*position];
            let name = file.name.clone();
            let bytes = file.bytes;
            let size = size.filter(|(root, _)| root == cid).map_or(0, |(_, size)| size);
            let allocations = self.upload.allocations();
            self.upload.emit(Event::Added { name, cid: *cid, bytes: Some(bytes), size, allocations }).await?;
        }
        if params.no_pin || self.roots.is_empty() {
            return self.keep().await;
        }
        self.upload.finish(self.roots.iter().map(|(root, _)| *root).collect(), Dag::Complete).await
    }

    /// Stores the blocks without pinning anything.
    async fn keep(self) -> Result<Done> {
        let last_root = self.roots.last().map(|(root, _)| *root);
        let dag = if self.graph.is_closed() { Dag::Complete } else { Dag::Unknown };
        let done = self.upload.keep(self.graph.tops()?, dag).await?;
        Ok(Done { root: last_root.unwrap_or(done.root), ..done })
    }

    /// Copies the blocks that the roots need and the files lack from the cluster. Returns why that is not possible.
    async fn complete(&mut self) -> Result<Option<Error>> {
        let mut search = Search::default();
        for (root, _) in &self.roots {
            if let Some(inline) = Verified::inline(root) {
                self.graph.add(&Block { cid: *root, data: inline.into_data() })?;
            }
            self.graph.want(&mut search, root);
        }
        loop {
            let missing = self.graph.missing(&mut search, READ_BLOCKS)?;
            let Some(first) = missing.first().copied() else { return Ok(None) };
            let blocks = match self.upload.read_blocks(missing).await {
                Ok(blocks) => blocks,
                Err(error) if matches!(error.code, Code::NotFound | Code::Unavailable) => {
                    let what = if self.known_roots.contains(&first) {
                        format!("the root {first} is not in the file")
                    } else {
                        format!("{} linked blocks are not in the file, for example {first}", search.missing_count())
                    };
                    let is_certain = error.code == Code::NotFound;
                    let elsewhere = if is_certain { "no peer has it" } else { "no peer that responds has it" };
                    return Ok(Some(Error::invalid(format!("car: {what}, and {elsewhere}"))));
                }
                Err(error) => return Err(error),
            };
            for block in blocks {
                let cid = *block.cid();
                let is_first_root = self.roots.first().is_some_and(|(root, _)| *root == cid);
                self.store(Block { cid, data: block.into_data() }, is_first_root).await?;
            }
            self.reserve_memory(0).await?;
        }
    }
}
