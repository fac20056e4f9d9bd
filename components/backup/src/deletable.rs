//! Finds out which packs a bucket would delete, without deleting them. To rewrite any other pack would only add a copy.

use std::collections::HashSet;
use std::time::SystemTime;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use object_store::path::Path;
use object_store::{Attribute, GetOptions, GetRange};
use pinfold_common::Result;
use pinfold_common::time::Timestamp;

use crate::http::{LEGAL_HOLD, RETAINED_UNTIL};
use crate::layout::{self, PACKS};
use crate::pack::pack_path;
use crate::target::Target;

/// An empty file beside the packs, to which the same rules apply. It stays as long as the bucket refuses to delete it.
const PROBE: &str = "deletion-test";
const PARALLEL_READS: usize = 8;

/// Returns those of these packs that can be deleted. The caller must hold the lock.
pub async fn deletable(target: &Target, mut packs: HashSet<String>) -> Result<HashSet<String>> {
    if target.is_folder() || packs.is_empty() {
        return Ok(packs);
    }

    let files = target.list(PACKS).await?;
    let probe = format!("{PACKS}/{PROBE}");
    let earlier_probe = files.iter().find(|file| file.name == PROBE).map(|file| file.modified);
    if earlier_probe.is_some() && !is_deleted(target, &probe).await? {
        return Ok(HashSet::new());
    }
    target.put(&probe, Bytes::new()).await?;
    if !is_deleted(target, &probe).await? {
        // A lock lasts equally long for all files, so it has ended for those that are older than the earlier probe.
        let is_released = |modified: SystemTime| earlier_probe.is_some_and(|probe| modified <= probe);
        let released = files.iter().filter(|file| is_released(file.modified));
        let released: HashSet<&str> = released.filter_map(|file| layout::pack_name(&file.name)).collect();
        packs.retain(|pack| released.contains(pack.as_str()));
    }

    Ok(not_retained(target, packs).await)
}

/// Returns those of these packs that Object Lock does not protect. Unlike [`deletable`], it writes nothing.
pub async fn not_retained(target: &Target, packs: HashSet<String>) -> HashSet<String> {
    if target.is_folder() {
        return packs;
    }
    let checks = stream::iter(packs).map(|pack| unless_retained(target.clone(), pack));
    checks.buffer_unordered(PARALLEL_READS).filter_map(std::future::ready).collect().await
}

/// Fails only if the whole target is out of reach.
async fn is_deleted(target: &Target, file: &str) -> Result<bool> {
    match target.delete(file).await {
        Ok(()) => Ok(true),
        Err(_) => target.check_present().await.map(|()| false),
    }
}

/// With Object Lock, a deletion succeeds, but only hides the file. The server says that only to keys that may know it.
async fn unless_retained(target: Target, pack: String) -> Option<String> {
    let first_byte = GetOptions { range: Some(GetRange::Bounded(0..1)), ..GetOptions::default() };
    // The attempt to rewrite a pack deals with one that cannot be read.
    let Ok(found) = target.store.get_opts(&Path::from(pack_path(&pack)), first_byte).await else { return Some(pack) };
    let value = |name: &'static str| found.attributes.get(&Attribute::Metadata(name.into())).map(|value| &**value);
    let until = value(RETAINED_UNTIL).and_then(|time| Timestamp::parse(time).ok());
    let is_retained = value(LEGAL_HOLD) == Some("ON") || until.is_some_and(|until| until > Timestamp::now());
    if is_retained { None } else { Some(pack) }
}
