//! Reads the entries of a folder for a page. A folder does not say which of its entries are folders, so their first
//! blocks are read too, within limits.

use std::time::Duration;

use bstr::{BString, ByteSlice as _};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::{list, read_block};
use ipfs_unixfs::{Entity, EntityKind, codec};
use pinfold_base::Cid;
use tokio::time::{Instant, timeout_at};

use super::call::Call;
use super::pages::{Entry, EntryKind, Listing};
use super::reply::Failure;

/// Maximum number of entries on a directory page.
const MAX_ENTRIES: usize = 10_000;
/// Maximum total length of the paths on a directory page. Without this limit, long names could fill the memory.
const MAX_PATHS_BYTES: usize = 4 * 1024 * 1024;
/// Maximum total size of the blocks that are read to find the folders. The first block of a small file has all its data.
const MAX_PROBED_BYTES: usize = 128 * 1024 * 1024;
const PARALLEL_PROBES: usize = 8;
/// Maximum time to wait for the next block, and for all blocks.
const PROBE_SILENCE: Duration = Duration::from_secs(2);
const PROBE_DEADLINE: Duration = Duration::from_secs(20);

/// `folder_bytes` is the length of what the link to each entry has besides its name.
pub async fn read(call: &Call<'_>, cid: Cid, kind: EntityKind, folder_bytes: usize) -> Result<Listing, Failure> {
    let mut listing = Listing { cid, entries: Vec::new(), is_cut: false, is_provisional: false };
    let mut paths_bytes = 0;
    let mut links = list(call.blocks.clone(), kind).boxed();
    while let Some(link) = links.try_next().await? {
        paths_bytes += folder_bytes + link.name.len();
        if listing.entries.len() == MAX_ENTRIES || paths_bytes > MAX_PATHS_BYTES {
            listing.is_cut = true;
            break;
        }
        let name = BString::from(link.name.as_ref());
        let kind = EntryKind::by_name(&name.to_str_lossy());
        listing.entries.push(Entry { kind, name, cid: link.cid, bytes: link.dag_bytes });
    }
    listing.entries.sort_by(|one, other| one.name.cmp(&other.name));
    find_folders(call, &mut listing).await;
    Ok(listing)
}

/// An entry that is not read counts as a file.
async fn find_folders(call: &Call<'_>, listing: &mut Listing) {
    let mut probes = stream::iter(possible_folders(&listing.entries))
        .map(|(at, cid)| async move { (at, read_block(&call.blocks, &cid).await) })
        .buffer_unordered(PARALLEL_PROBES);
    let deadline = Instant::now() + PROBE_DEADLINE;
    let mut probed_bytes = 0;
    while probed_bytes < MAX_PROBED_BYTES {
        let Ok(probe) = timeout_at(deadline.min(Instant::now() + PROBE_SILENCE), probes.next()).await else {
            listing.is_provisional = true;
            return;
        };
        match probe {
            None => return,
            Some((_, Err(_))) => listing.is_provisional = true,
            Some((at, Ok(block))) => {
                probed_bytes += block.data().len();
                let kind = Entity::decode(block.cid(), block.data()).map(|entity| entity.kind);
                if let Ok(EntityKind::Directory(_) | EntityKind::Shard(_)) = kind {
                    listing.entries[at].kind = EntryKind::Folder;
                }
            }
        }
    }
}

/// The positions and CIDs of the entries that may be folders. The most likely ones come first.
fn possible_folders(entries: &[Entry]) -> Vec<(usize, Cid)> {
    let all = entries.iter().map(|entry| entry.cid).enumerate();
    let mut possible: Vec<(usize, Cid)> = all.filter(|(_, cid)| cid.codec() == codec::DAG_PB).collect();
    possible.sort_by_key(|(at, _)| match entries[*at].kind {
        EntryKind::Folder | EntryKind::Unknown => 0,
        EntryKind::File => 1,
        EntryKind::Picture | EntryKind::Video | EntryKind::Audio => 2,
    });
    possible
}
