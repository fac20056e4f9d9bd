//! Peers whose wall clocks a test can change while they run.

use ctl::local::Programs;
use ctl::local::peer::Peer;
use tempfile::TempDir;

use crate::preload;

/// The file with the offset in seconds, in the folder of a peer.
const OFFSET_FILE: &str = "clock-offset";

/// Wrappers that preload `clock.c` into the services. They must live as long as the cluster.
pub struct ShiftableClocks(TempDir);

impl ShiftableClocks {
    pub fn compile() -> ShiftableClocks {
        let folder = tempfile::tempdir().expect("a temporary folder");
        // The services are started with `--config <folder>`, so the folder is the second argument.
        let variable = format!("CLOCK_OFFSET_FILE=\"$2/{OFFSET_FILE}\"");
        preload::into_services(folder.path(), include_str!("../bench/failover/clock.c"), &variable);
        ShiftableClocks(folder)
    }

    pub fn programs(&self) -> Programs {
        Programs::in_folder(self.0.path().to_owned())
    }
}

/// Sets how far the clock of a peer is ahead.
pub fn shift(peer: &Peer, seconds: i64) {
    let new = peer.folder.join(format!("{OFFSET_FILE}.new"));
    std::fs::write(&new, seconds.to_string()).expect("the folder is writable");
    std::fs::rename(new, peer.folder.join(OFFSET_FILE)).expect("the folder is writable");
}
