//! Lets root act as the owner of a peer's folder, so that the peer can still use every file that root writes there.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{CapabilitySets, capabilities, set_capabilities, set_thread_res_gid, set_thread_res_uid};

/// The user and the group of a folder, if root runs this program and the folder belongs to somebody else.
pub fn other_than_root(folder: &Path) -> Option<(u32, u32)> {
    let metadata = std::fs::metadata(folder).ok().filter(|_| geteuid().is_root())?;
    (metadata.uid() != 0).then(|| (metadata.uid(), metadata.gid()))
}

/// From now on, the files of this thread, and of the threads that it starts, belong to the owner of the folder. Root
/// keeps its rights, so that it can still read and write the files that a command names.
pub fn act_as_owner_of(folder: &Path) -> io::Result<()> {
    let Some((user, group)) = other_than_root(folder) else { return Ok(()) };
    let before = capabilities(None)?;
    set_thread_res_gid(None, Gid::from_raw(group), None)?;
    set_thread_res_uid(None, Uid::from_raw(user), None)?;
    // The kernel has cleared the effective capabilities.
    Ok(set_capabilities(None, CapabilitySets { effective: before.permitted, ..before })?)
}

/// Like [`act_as_owner_of`], but only for `work`. Programs that root starts later stay those of root.
pub fn as_owner_of<T: Send>(folder: &Path, work: impl FnOnce() -> T + Send) -> T {
    if other_than_root(folder).is_none() {
        return work();
    }
    let acting = || {
        if let Err(error) = act_as_owner_of(folder) {
            eprintln!("{}", warning(folder, &error));
        }
        work()
    };
    std::thread::scope(|scope| scope.spawn(acting).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Root may be unable to change its user, for example in a container.
pub fn warning(folder: &Path, error: &io::Error) -> String {
    format!("cannot act as the owner of {}, so new files there belong to root: {error}", folder.display())
}
