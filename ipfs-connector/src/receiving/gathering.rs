//! Waits a moment for the end of a small upload, because its blocks and its hold can then share one sync.

use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use tokio::time::{Instant, timeout_at};

use crate::node::{Block, Blocks};

/// Limits of a small upload. A gateway sends the last blocks and the end together.
const MAX_BYTES: usize = 1024 * 1024;
const MAX_BLOCKS: usize = 256;
const MAX_WAIT: Duration = Duration::from_millis(50);

pub enum Gathered {
    All(Vec<Block>),
    /// The blocks that have arrived, and then the rest.
    Unfinished(Blocks),
}

pub async fn gather(mut blocks: Blocks) -> Gathered {
    let mut gathered = Vec::new();
    let mut bytes = 0;
    let mut failure = None;
    let deadline = Instant::now() + MAX_WAIT;
    while failure.is_none() && bytes <= MAX_BYTES && gathered.len() <= MAX_BLOCKS {
        match timeout_at(deadline, blocks.next()).await {
            Ok(None) => return Gathered::All(gathered),
            Ok(Some(Ok(block))) => {
                bytes += block.data.len();
                gathered.push(block);
            }
            Ok(Some(Err(error))) => failure = Some(Err(error)),
            Err(_) => break,
        }
    }
    Gathered::Unfinished(stream::iter(gathered.into_iter().map(Ok).chain(failure)).chain(blocks).boxed())
}
