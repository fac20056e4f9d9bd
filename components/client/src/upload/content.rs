//! What an upload consists of, and the thread that turns it into blocks.

use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use futures::stream::{self, Stream, StreamExt as _};
use ipfs_unixfs::car::{CarReader, unixfs_size};
use ipfs_unixfs::{Block, is_identity};
use pinfold_proto::api;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use super::build::{Builder, Built};
use super::folders::{Walk, failed};
use super::inputs::Input;
use super::outbox::Outbox;
use super::recipe::Recipe;
use super::steps::{Step, Steps};
use super::unchanged::{CacheFile, Known, Stamp, Stamper};
use crate::failure::{Failure, Outcome};

const QUEUED_BATCHES: usize = 2;
const READ_BYTES: u64 = 256 * 1024;

pub struct Content {
    pub inputs: Vec<Input>,
    pub walk: Walk,
    /// `None` if the inputs are CAR files.
    pub recipe: Option<Recipe>,
    pub cache: Option<CacheFile>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// Trust the cache.
    Changed,
    All,
}

impl Content {
    /// Is the same whenever the same command runs on the same paths.
    pub fn key(&self) -> Stamp {
        let mut stamper = Stamper::default();
        for input in &self.inputs {
            let place = match input {
                Input::Path { path, .. } => path.canonicalize().unwrap_or_else(|_| path.clone()),
                Input::Stdin { name } => std::env::current_dir().unwrap_or_default().join(name),
                Input::Url { url, .. } => url.as_str().into(),
            };
            stamper.add(place.as_os_str().as_encoded_bytes());
        }
        stamper.add(format!("{:?}", self.recipe).as_bytes());
        stamper.finish()
    }

    pub fn can_be_read_again(&self) -> bool {
        self.inputs.iter().all(Input::is_on_disk)
    }

    pub fn steps(self: &Arc<Self>, reading: Reading) -> Steps<'static> {
        let content = self.clone();
        Steps(stream::once(async move { content.start_thread(reading) }).flatten().boxed())
    }

    /// The thread ends when the stream is dropped. The program does not wait for it, because it may wait for input.
    fn start_thread(self: Arc<Self>, reading: Reading) -> impl Stream<Item = Outcome<Step>> {
        let (sender, batches) = mpsc::channel(QUEUED_BATCHES);
        let (answer, result) = oneshot::channel();
        let runtime = tokio::runtime::Handle::current();
        std::thread::spawn(move || {
            let _for_urls = runtime.enter();
            let mut outbox = Outbox::new(sender);
            let built = self.build(reading, &mut outbox).and_then(|built| outbox.flush().map(|()| built));
            let _ = answer.send(built);
        });
        let end = async { result.await.map_err(|error| Failure::local("reading the files", error))?.map(Step::Done) };
        ReceiverStream::new(batches).map(|batch| Ok(Step::Batch(batch))).chain(stream::once(end))
    }

    fn build(&self, reading: Reading, outbox: &mut Outbox) -> Outcome<Built> {
        let Some(recipe) = self.recipe else { return self.read_cars(outbox) };
        let known =
            self.cache.as_ref().filter(|_| reading == Reading::Changed).map_or_else(Known::default, CacheFile::load);
        Builder::new(recipe, known, self.cache.as_ref().map(CacheFile::recorder), outbox).run(&self.inputs, &self.walk)
    }

    /// The result has no roots if the files name none.
    fn read_cars(&self, outbox: &mut Outbox) -> Outcome<Built> {
        let mut built = Built::default();
        for input in &self.inputs {
            let Input::Path { path, name } = input else {
                return Err(Failure::local("reading a CAR file", "it is no file"));
            };
            let file_name = name.to_string_lossy().into_owned();
            let (roots, first_size) = read_car(path, outbox)?;
            for cid in roots {
                if built.roots.iter().all(|root| root.cid != cid) {
                    let size_bytes = if built.roots.is_empty() { first_size } else { 0 };
                    built.last.push(api::Added {
                        name: file_name.clone(),
                        cid: cid.clone(),
                        size_bytes,
                        allocations: Vec::new(),
                    });
                    built.roots.push(api::UploadRoot { cid, file_name: file_name.clone() });
                }
            }
        }
        Ok(built)
    }
}

/// Returns the binary CIDs of the roots, and the size that the first of them has in UnixFS.
fn read_car(path: &Path, outbox: &mut Outbox) -> Outcome<(Vec<Vec<u8>>, u64)> {
    let mut file = std::fs::File::open(path).map_err(|error| failed(path, error))?;
    let mut reader = CarReader::default();
    let mut data = Vec::new();
    let mut first_size = 0;
    while (&mut file).take(READ_BYTES).read_to_end(&mut data).map_err(|error| failed(path, error))? > 0 {
        outbox.count_read(data.len() as u64);
        reader.feed(&data);
        data.clear();
        while let Some(block) = reader.next_block().map_err(|error| failed(path, error))? {
            if reader.roots().first() == Some(&block.cid) {
                first_size = unixfs_size(&block);
            }
            // A reference would keep the whole buffer of the reader in memory.
            outbox.block(Block { cid: block.cid, data: block.data.to_vec().into() })?;
        }
    }
    let roots = reader.finish().map_err(|error| failed(path, error))?;
    // Programs that cannot write a file without a root name the empty identity CID instead.
    let roots = roots.iter().filter(|root| !is_identity(root) || !root.hash().digest().is_empty());
    Ok((roots.map(|root| root.to_bytes()).collect(), first_size))
}
