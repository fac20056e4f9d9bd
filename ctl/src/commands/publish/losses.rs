//! Says what a name loses with its pending version.

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::{Change, Entry, EntryKind, changes, load};
use pinfold_client::download::ClusterBlocks;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::phrases::count;
use pinfold_proto::types::{Name, NameVersion, Shape};

use crate::client::Client;

/// Maximum time for counting the files that leave a name.
const COUNTING_TIME: Duration = Duration::from_secs(10);

pub async fn warnings(client: &Client, name: &Name) -> Vec<String> {
    let Some((next, current)) = name.pending.as_ref().zip(name.versions.first()) else { return Vec::new() };
    let (label, number) = (&name.name, current.number);
    let way_back =
        format!("`ctl diff {label}@{number} {label}` shows the difference, and `ctl name rollback {label}` goes back");
    let mut warnings = Vec::new();
    if current.burst.is_some() {
        warnings.push(format!("this replaces the edits of version {number}; {way_back}"));
    }
    // The generator of a site renames most of its files with each build.
    if !name.site
        && let Ok(Some((leaving, all))) = tokio::time::timeout(COUNTING_TIME, most_leaving(client, current, next)).await
    {
        let all = count(all as u64, "file");
        warnings.push(format!("{leaving} of {all} leave {label}; {way_back}. `ctl files put` adds files to a name"));
    }
    if let Some((next, current)) =
        next.shape.as_ref().zip(current.shape.as_ref()).filter(|(next, current)| next != current)
    {
        let (now, before) = (options_text(next), options_text(current));
        warnings.push(format!(
            "version {number} was stored with {before}, and this one with {now}, so they may share few blocks"
        ));
    }
    warnings
}

/// The number of files that leave, and that of all, if most files of a folder leave.
async fn most_leaving(client: &Client, current: &NameVersion, next: &NameVersion) -> Option<(usize, usize)> {
    let top = async |version: &NameVersion| {
        let cid = cid_from_bytes(&version.cid).ok()?;
        Some(Entry::new(cid, &load(&ClusterBlocks::new(client), &cid).await.ok()?.kind))
    };
    let is_file = |entry: &Option<Entry>| entry.as_ref().is_some_and(|entry| entry.kind != EntryKind::Folder);
    let count_leaving = async |old: Entry, new: Option<Entry>, limit: usize| {
        let leaves = |change: &Change| std::future::ready(is_file(&change.old) && !is_file(&change.new));
        let leaving = changes(ClusterBlocks::new(client), Some(old), new).try_filter(leaves).take(limit);
        leaving.try_fold(0, async |count, _| Ok(count + 1)).await.ok()
    };

    let old = top(current).await.filter(|old| old.kind == EntryKind::Folder)?;
    let leaving: usize =
        count_leaving(old.clone(), Some(top(next).await?), usize::MAX).await.filter(|count| *count > 1)?;
    let all = count_leaving(old, None, 2 * leaving).await?;
    (all < 2 * leaving).then_some((leaving, all))
}

fn options_text(shape: &Shape) -> String {
    let mode = if shape.preserve_mode { " --preserve-mode" } else { "" };
    let mtime = if shape.preserve_mtime { " --preserve-mtime" } else { "" };
    format!("`--profile {}{mode}{mtime}`", shape.profile)
}
