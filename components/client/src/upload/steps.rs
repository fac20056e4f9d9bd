//! The blocks of an upload in batches, while they are being built or read.

use futures::stream::{self, BoxStream, Stream, StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::Block;
use pinfold_proto::api;

use super::build::Built;
use super::outbox::Batch;
use crate::failure::{Failure, Outcome};

pub enum Step {
    Batch(Batch),
    Done(Built),
}

/// Nothing is read before the first step is asked for.
pub struct Steps<'a>(pub(super) BoxStream<'a, Outcome<Step>>);

impl<'a> Steps<'a> {
    /// For blocks that exist already. The progress begins at `read_bytes`.
    pub fn of_blocks(
        blocks: impl Stream<Item = Outcome<Block>> + Send + 'a,
        roots: Vec<api::UploadRoot>,
        read_bytes: u64,
    ) -> Steps<'a> {
        let batches = stream::try_unfold((blocks.fuse().boxed(), read_bytes), |(mut blocks, read_bytes)| async move {
            let mut batch = Batch { read_bytes, ..Batch::default() };
            while !batch.is_full()
                && let Some(block) = blocks.try_next().await?
            {
                batch.read_bytes += block.data.len() as u64;
                batch.push(block);
            }
            let read_bytes = batch.read_bytes;
            Ok((!batch.blocks.is_empty()).then_some((Step::Batch(batch), (blocks, read_bytes))))
        });
        let done = Step::Done(Built { roots, ..Built::default() });
        Steps(batches.chain(stream::iter([Ok(done)])).boxed())
    }

    /// May be cancelled. Fails after the last step.
    pub async fn next(&mut self) -> Outcome<Step> {
        self.0.try_next().await?.ok_or_else(|| Failure::local("reading the files", "the reader has ended too early"))
    }
}
