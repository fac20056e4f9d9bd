//! Keeps a peer that is no member from creating a cluster if an earlier peer has used its data folder. The new cluster
//! would have none of the pins on that disk.

use std::path::Path;

use crate::config::File;
use crate::machine::installation::used_disk_advice;
use crate::machine::member::{CLEANED_FILE, MEMBER_FILE, PlannedJoin};
use crate::machine::owner::as_owner_of;
use crate::model::peerset::load_peerset;
use crate::{Result, disk_label};

/// The folders that every block store has.
const STORE_FOLDERS: [&str; 2] = ["blocks", "incoming"];

/// Whether an embedded node has used this folder.
pub fn has_store(folder: &Path) -> bool {
    STORE_FOLDERS.iter().all(|name| folder.join(name).is_dir()) || has_packs(folder)
}

/// Whether this is a labelled disk with content.
pub fn has_packs(folder: &Path) -> bool {
    let packs = std::fs::read_dir(folder.join("packs"));
    folder.join(disk_label::FILE).exists() && packs.is_ok_and(|mut packs| packs.next().is_some())
}

/// For a command that chooses the data folder. Returns a warning if the peer will now wait.
pub fn prevent_founding(file: &File) -> Result<Option<String>> {
    if is_used(file)? { plan_to_wait(file.folder()) } else { Ok(None) }
}

/// The same at a start, when the store may be from an earlier start that has not led to a cluster.
///
/// The services may start in any order. The connector calls this, then creates `tracker`, and then the store. Others
/// therefore look for the store first.
pub fn prevent_founding_at_start(file: &File) -> Result<Option<String>> {
    let folder = file.folder();
    let is_from_another_peer = is_used(file)? && !folder.join("tracker").exists();
    // The disk may not be mounted yet.
    if is_from_another_peer || (is_embedded(file)? && has_lost_state(folder)) {
        return as_owner_of(folder, || plan_to_wait(folder));
    }
    Ok(None)
}

/// Whether a service remembers a cluster, which no operator has given up. This says nothing about a member.
fn has_lost_state(folder: &Path) -> bool {
    let remembers_peers = |service: &&str| {
        let peerset = load_peerset(&folder.join(service).join("peerset.pb")).ok().flatten();
        peerset.is_some_and(|peerset| !peerset.peers.is_empty())
    };
    ["gateway", "monitor", "tracker"].iter().any(remembers_peers) && !folder.join(CLEANED_FILE).exists()
}

fn is_embedded(file: &File) -> Result<bool> {
    Ok(file.string("ipfs.backend")? == "embedded")
}

/// Whether the embedded node of this peer would find a store on one of its disks.
pub fn is_used(file: &File) -> Result<bool> {
    let mut folders = file.strings("ipfs.embedded.disks")?;
    folders.push(file.string("ipfs.embedded.folder")?);
    Ok(is_embedded(file)? && folders.iter().any(|folder| has_store(&file.folder().join(folder))))
}

fn plan_to_wait(folder: &Path) -> Result<Option<String>> {
    // A peer saves its membership before it removes its plan.
    let is_member = || folder.join(MEMBER_FILE).exists();
    if is_member() || PlannedJoin::load(folder)?.is_some() || is_member() {
        return Ok(None);
    }
    PlannedJoin { has_used_disk: true, ..PlannedJoin::default() }.save_and_keep_content(folder)?;
    Ok(Some(used_disk_advice(folder)))
}
