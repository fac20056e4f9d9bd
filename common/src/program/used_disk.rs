//! Keeps a peer that is no member from creating a cluster if an earlier peer has used its data folder. The new cluster
//! would have none of the pins on that disk.

use std::path::Path;

use crate::Result;
use crate::config::File;
use crate::machine::installation::used_disk_advice;
use crate::machine::member::{MEMBER_FILE, PlannedJoin};
use crate::machine::owner::as_owner_of;
use crate::model::peerset::load_peerset;

/// The folders that every block store has.
const STORE_FOLDERS: [&str; 2] = ["blocks", "incoming"];

/// Whether an embedded node has used this folder.
pub fn has_store(folder: &Path) -> bool {
    STORE_FOLDERS.iter().all(|name| folder.join(name).is_dir())
}

/// For a command that chooses the data folder. Returns a warning if the peer will now wait.
pub fn prevent_founding(file: &File) -> Result<Option<String>> {
    if is_used(file)? { plan_to_wait(file.folder()) } else { Ok(None) }
}

/// The same at a start, when the store may be from an earlier start that has not led to a cluster, or an operator may
/// have set the state aside in order to create one.
///
/// The services may start in any order. The connector calls this, then creates `tracker`, and then the store. Others
/// therefore look for the store first.
pub fn prevent_founding_at_start(file: &File) -> Result<Option<String>> {
    if !is_used(file)? {
        return Ok(None);
    }
    let folder = file.folder();
    let peerset = load_peerset(&folder.join("gateway").join("peerset.pb")).ok().flatten().unwrap_or_default();
    let has_lost_state = !peerset.peers.is_empty() && !folder.join("raft.old.0").exists();
    if folder.join("tracker").exists() && !has_lost_state {
        return Ok(None);
    }
    as_owner_of(folder, || plan_to_wait(folder))
}

fn is_used(file: &File) -> Result<bool> {
    let data = file.folder().join(file.string("ipfs.embedded.folder")?);
    Ok(file.string("ipfs.backend")? == "embedded" && has_store(&data))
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
