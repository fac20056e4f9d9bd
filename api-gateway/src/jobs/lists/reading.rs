//! Reads a list that the cluster has stored.

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::EntityKind;
use ipfs_unixfs::content::{load, read_file};
use pinfold_common::Result;
use pinfold_common::formats::shared_list::{self, Entry, MAX_LIST_BYTES, not_a_list};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::memory::ReaderMemory;

use crate::auth::User;
use crate::operations::Operations;

/// A mirror needs about 50 bytes of memory for each pin of a list.
pub const MAX_PINS: u64 = 20_000_000;

/// Returns the size of the list's file, and its entries.
pub async fn read_list(operations: &Operations, cid: &[u8]) -> Result<(u64, BoxStream<'static, Result<Entry>>)> {
    let blocks = operations.blocks(&User::Anyone, ReaderMemory::default())?;
    let EntityKind::File(file) = load(&blocks, &cid_from_bytes(cid)?).await?.kind else {
        return Err(not_a_list());
    };
    if file.size_bytes() > MAX_LIST_BYTES {
        return Err(not_a_list());
    }
    let pieces = read_file(blocks, &file, 0..file.size_bytes()).boxed();
    let entries = stream::try_unfold((pieces, shared_list::Reader::default()), |(mut pieces, mut reader)| async {
        let Some(piece) = pieces.try_next().await? else { return reader.finish().map(|()| None) };
        let entries = reader.feed(&piece)?;
        Ok(Some((stream::iter(entries.into_iter().map(Ok)), (pieces, reader))))
    });
    Ok((file.size_bytes(), entries.try_flatten().boxed()))
}
