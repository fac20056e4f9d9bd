//! Gateways whose search index a test can stop, while everything else in them goes on.

use std::path::PathBuf;

use ctl::local::Programs;
use tempfile::TempDir;

use crate::preload;

/// Wrappers that preload `starved_index.c` into the services. They must live as long as the cluster.
pub struct StarvableIndexes(TempDir);

impl StarvableIndexes {
    pub fn compile() -> StarvableIndexes {
        let this = StarvableIndexes(tempfile::tempdir().expect("a temporary folder"));
        let variable = format!("STARVED_INDEX_FILE={}", this.marker().display());
        preload::into_services(this.0.path(), include_str!("starved_index.c"), &variable);
        this
    }

    pub fn programs(&self) -> Programs {
        Programs::in_folder(self.0.path().to_owned())
    }

    /// Stops the indexes of all peers, also of those that start later.
    pub fn starve(&self) {
        std::fs::write(self.marker(), "").expect("the folder is writable");
    }

    pub fn resume(&self) {
        std::fs::remove_file(self.marker()).expect("the indexes have been stopped");
    }

    fn marker(&self) -> PathBuf {
        self.0.path().join("starved")
    }
}
