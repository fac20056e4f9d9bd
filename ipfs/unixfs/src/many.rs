//! Hashes many blocks at once: on all cores, and several in one pass where the processor has no SHA instructions.

use crate::dag::Block;
use crate::hash::HashFunction;

/// A thread is worth starting for this much data.
pub const THREAD_BYTES: usize = 512 * 1024;
/// With fewer blocks of one length, hashing them one by one is as fast.
const MIN_TOGETHER: usize = 4;

/// Passes parts of a list to `work`, on a thread for each `bytes_per_thread` of all `bytes`. Keeps the order.
pub fn on_all_cores<T: Sync, R: Send>(
    items: &[T],
    bytes: usize,
    bytes_per_thread: usize,
    work: impl Fn(&[T]) -> Vec<R> + Sync,
) -> Vec<R> {
    static CORES: std::sync::LazyLock<usize> =
        std::sync::LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

    let threads = (bytes / bytes_per_thread).clamp(1, *CORES);
    if threads == 1 {
        return work(items);
    }
    let mut parts = items.chunks(items.len().div_ceil(threads));
    let first = parts.next().unwrap_or_default();
    let work = &work;
    std::thread::scope(|scope| {
        let start = |part| std::thread::Builder::new().spawn_scoped(scope, move || work(part)).map_err(|_| part);
        let others: Vec<_> = parts.map(start).collect();
        let mut results = work(first);
        for other in others {
            results.extend(match other {
                Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                // The process has reached its limit of threads.
                Err(part) => work(part),
            });
        }
        results
    })
}

/// Whether [`confirm_together`] is faster than `ring`. Debug builds do not optimize its crate, which takes two minutes.
pub fn is_together_faster() -> bool {
    #[cfg(target_arch = "x86_64")]
    return !cfg!(debug_assertions) && is_x86_feature_detected!("avx2") && !is_x86_feature_detected!("sha");
    #[cfg(not(target_arch = "x86_64"))]
    false
}

/// Says for each block whether it is now known to match its CID. The caller must hash the others.
///
/// The crate that does this is young. It never makes a CID and never rejects a block, so a wrong digest only costs time.
pub fn confirm_together(blocks: &[Block]) -> Vec<bool> {
    let is_sha256 = |at: &usize| HashFunction::of_hash(blocks[*at].cid.hash()) == Some(HashFunction::SHA2_256);
    let length = |at: &usize| blocks[*at].data.len();
    let mut positions: Vec<usize> = (0..blocks.len()).filter(is_sha256).collect();
    positions.sort_by_key(length);

    let mut are_confirmed = vec![false; blocks.len()];
    for alike in positions.chunk_by(|one, next| length(one) == length(next)).filter(|alike| alike.len() >= MIN_TOGETHER)
    {
        let messages: Vec<&[u8]> = alike.iter().map(|at| &blocks[*at].data[..]).collect();
        let mut digests = vec![[0; 32]; messages.len()];
        tape_sha256::hash_many(&messages, &mut digests);
        for (at, digest) in alike.iter().zip(digests) {
            are_confirmed[*at] = blocks[*at].cid.hash().digest() == digest;
        }
    }
    are_confirmed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dag::raw_block;
    use crate::{CidFormat, Verified};

    #[test]
    fn among_many_blocks_exactly_the_wrong_ones_are_refused() {
        let sizes = [0, 55, 64, 300_000].into_iter().cycle();
        let mut blocks: Vec<Block> =
            (0..90).zip(sizes).map(|(byte, size)| raw_block(CidFormat::V1, vec![byte; size].into())).collect();
        blocks[7].data = blocks[11].data.clone();
        blocks[89].data = vec![0; 55].into();
        let wrong = |are_right: Vec<bool>| (0..90).filter(|at| !are_right[*at]).collect::<Vec<_>>();

        assert_eq!(wrong(confirm_together(&blocks)), [7, 89]);
        assert_eq!(wrong(Verified::check_all(&blocks).iter().map(Result::is_ok).collect()), [7, 89]);
    }
}
