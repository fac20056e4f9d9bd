//! Verifies received blocks without holding up the thread that moves the data.

use tokio::task::{JoinError, spawn_blocking};

use crate::dag::Block;
use crate::verified::{InvalidBlock, Verified};

/// This much is hashed in less time than the switch to another thread would take.
const MAX_QUICK_BYTES: usize = 16 * 1024;

/// Runs [`Verified::check_all`] on a blocking thread, unless the blocks are small.
pub async fn check_in_background(blocks: Vec<Block>) -> Vec<Result<Verified, InvalidBlock>> {
    if blocks.iter().map(|block| block.data.len()).sum::<usize>() <= MAX_QUICK_BYTES {
        return Verified::check_all(&blocks);
    }
    match spawn_blocking(move || Verified::check_all(&blocks)).await.map_err(JoinError::try_into_panic) {
        Ok(checked) => checked,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is ending, and drops this task too.
        Err(Err(_)) => std::future::pending().await,
    }
}
