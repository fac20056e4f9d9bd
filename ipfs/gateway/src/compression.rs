//! Compresses the text files of names. A file is compressed as a whole, and kept for the next visitors.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flate2::write::GzEncoder;
use futures::{Stream, TryStreamExt as _};
use ipfs_unixfs::content::ReadError;
use moka::sync::Cache;
use pinfold_base::Cid;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Limits of the size of the files that are compressed.
const MIN_BYTES: u64 = 256;
const MAX_BYTES: u64 = 16 * 1024 * 1024;
const MAX_CACHED_BYTES: usize = 32 * 1024 * 1024;
/// Time for which a compressed file is kept. A denylist that blocks one of its inner blocks applies only afterwards.
const CACHE_TIME: Duration = Duration::from_secs(30);
const PARALLEL_FILES: usize = 4;
/// Maximum time for which a file waits for its turn. Afterwards, it is sent as it is.
const QUEUE_DEADLINE: Duration = Duration::from_secs(2);

pub struct Compressor {
    cache: Cache<Cid, Bytes>,
    turns: Arc<Semaphore>,
}

impl Compressor {
    pub fn new() -> Compressor {
        let weight = |_: &Cid, data: &Bytes| u32::try_from(data.len() + MIN_BYTES as usize).unwrap_or(u32::MAX);
        let cache = Cache::builder()
            .max_capacity(pinfold_base::cgroup::budget(MAX_CACHED_BYTES) as u64)
            .weigher(weight)
            .time_to_live(CACHE_TIME)
            .build();
        Compressor { cache, turns: Arc::new(Semaphore::new(PARALLEL_FILES)) }
    }

    /// Returns the file `cid` in the format gzip, or `None` if the gateway is too busy.
    pub async fn gzip(
        &self,
        cid: Cid,
        content: impl Stream<Item = Result<Bytes, ReadError>>,
    ) -> Result<Option<Bytes>, ReadError> {
        if let Some(compressed) = self.cache.get(&cid) {
            return Ok(Some(compressed));
        }
        let Ok(Ok(turn)) = timeout(QUEUE_DEADLINE, self.turns.clone().acquire_owned()).await else { return Ok(None) };
        // Another request may have compressed the same file in the meantime.
        if let Some(compressed) = self.cache.get(&cid) {
            return Ok(Some(compressed));
        }
        let pieces: Vec<Bytes> = content.try_collect().await?;
        let Ok(Ok(compressed)) = tokio::task::spawn_blocking(|| compress(pieces, turn)).await else { return Ok(None) };
        self.cache.insert(cid, compressed.clone());
        Ok(Some(compressed))
    }
}

/// The turn lasts until the work is done, even if the client has gone.
fn compress(pieces: Vec<Bytes>, _turn: OwnedSemaphorePermit) -> std::io::Result<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
    for piece in pieces {
        encoder.write_all(&piece)?;
    }
    Ok(encoder.finish()?.into_boxed_slice().into())
}

pub fn is_worthwhile(media_type: &str, size_bytes: u64) -> bool {
    let essence = media_type.split(';').next().unwrap_or_default();
    let is_text = essence.starts_with("text/")
        || ["json", "xml", "javascript", "mpegurl"].iter().any(|ending| essence.ends_with(ending))
        || matches!(essence, "application/wasm" | "font/ttf" | "font/otf");
    is_text && (MIN_BYTES..=MAX_BYTES).contains(&size_bytes)
}

/// Whether a value of the header `Accept-Encoding` names gzip, and does not refuse it.
pub fn accepts_gzip(header: &str) -> bool {
    header.split(',').any(|offer| {
        let (coding, weight) = offer.split_once(';').unwrap_or((offer, ""));
        let is_refused = weight.split_once('=').is_some_and(|(_, weight)| weight.trim().parse() == Ok(0.0_f32));
        coding.trim().eq_ignore_ascii_case("gzip") && !is_refused
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weight_of_zero_refuses_gzip() {
        assert!(["gzip", "br, GZIP;q=0.5", "gzip, deflate"].into_iter().all(accepts_gzip));
        assert!(!["", "identity", "br, gzip; q=0.0"].into_iter().any(accepts_gzip));
    }
}
