//! Peers whose wall clocks a test can change while they run.

use std::process::Command;

use ctl::local::Programs;
use ctl::local::peer::Peer;
use tempfile::TempDir;

use crate::cluster::programs;
use crate::process::{run, wrap};

/// The file with the offset in seconds, in the folder of a peer.
const OFFSET_FILE: &str = "clock-offset";

/// Wrappers that preload `clock.c` into the services. They must live as long as the cluster.
pub struct ShiftableClocks(TempDir);

impl ShiftableClocks {
    pub fn compile() -> ShiftableClocks {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let source = folder.path().join("clock.c");
        let library = folder.path().join("clock.so");
        std::fs::write(&source, include_str!("../bench/failover/clock.c")).expect("the folder is writable");
        run(Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]));

        // The services are started with `--config <folder>`, so the folder is the second argument.
        let prefix = format!("exec env CLOCK_OFFSET_FILE=\"$2/{OFFSET_FILE}\" LD_PRELOAD={}", library.display());
        for name in ["consensus-svc", "monitor-svc", "ipfs-connector", "api-gateway"] {
            let program = programs().path(name).expect("the service is built");
            wrap(folder.path(), &program, &prefix).expect("the folder is writable");
        }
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
