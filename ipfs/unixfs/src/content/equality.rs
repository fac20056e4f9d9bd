//! Finds out whether two entries differ only in their attributes, or in how they became blocks.

use std::pin::pin;

use bytes::{Buf as _, Bytes};
use futures::TryStreamExt as _;

use super::{BlockSource, Change, EntryKind, ReadError, load, read_file};
use crate::{EntityKind, Piece};

/// Whether both sides of a change have the same content. Reads files only if they were split in different ways.
pub async fn has_same_content<S: BlockSource>(source: &S, change: &Change) -> Result<bool, ReadError> {
    let Some((old, new)) = change.old.as_ref().zip(change.new.as_ref()).filter(|(old, new)| old.kind == new.kind)
    else {
        return Ok(false);
    };
    let bytes = match old.kind {
        EntryKind::File { bytes } => bytes,
        EntryKind::Symlink { .. } => return Ok(true),
        EntryKind::Folder | EntryKind::Other => return Ok(false),
    };
    let (EntityKind::File(old), EntityKind::File(new)) =
        (load(source, &old.cid).await?.kind, load(source, &new.cid).await?.kind)
    else {
        return Ok(false);
    };
    let layout = |piece: &Piece| (piece.bytes, piece.cid.version(), piece.cid.codec(), piece.cid.hash().code());
    let ((_, old_pieces), (_, new_pieces)) = (old.select(&(0..bytes)), new.select(&(0..bytes)));
    if old_pieces.iter().map(layout).eq(new_pieces.iter().map(layout)) {
        return Ok(old == new);
    }

    let mut old = pin!(read_file(source.clone(), &old, 0..bytes));
    let mut new = pin!(read_file(source.clone(), &new, 0..bytes));
    let mut unmatched = Bytes::new();
    while let Some(mut data) = old.try_next().await? {
        while !data.is_empty() {
            if unmatched.is_empty() {
                let Some(next) = new.try_next().await? else { return Ok(false) };
                unmatched = next;
            }
            let common = data.len().min(unmatched.len());
            if data[..common] != unmatched[..common] {
                return Ok(false);
            }
            data.advance(common);
            unmatched.advance(common);
        }
    }
    Ok(true)
}
