//! Changes the disks of a peer. None of this may cost content.

use std::fs;
use std::path::Path;

use pinfold_test_support::wait::eventually;
use serde_json::Value;

use super::{Answer, Driver};

impl Driver {
    async fn disks_command(&self, peer: usize, arguments: &str) -> Answer<String> {
        self.run_ctl(&format!("--config {} disks {arguments}", self.cluster.peer(peer).folder.display())).await
    }

    /// `None` stands for a disk that is not listed.
    async fn until_disk_is(&self, peer: usize, disk: &Path, state: Option<&str>) {
        eventually("the state of a disk", || async {
            let listed = self.disks_command(peer, "ls --local --enc json").await.ok()?;
            let listed: Value = serde_json::from_str(&listed).ok()?;
            let found = listed["disks"].as_array()?.iter().find(|found| found["folder"].as_str() == disk.to_str());
            (found.and_then(|found| found["state"].as_str()) == state).then_some(())
        })
        .await;
    }

    pub(super) async fn add_disk(&mut self, peer: usize) -> Answer {
        let disk = tempfile::tempdir_in(self.folder.path()).expect("a folder").keep();
        self.disks_command(peer, &format!("add {}", disk.display())).await?;
        self.disks[peer].push(disk);
        Ok(())
    }

    pub(super) async fn replace_disk(&mut self, peer: usize, is_killed: bool) -> Answer {
        self.add_disk(peer).await?;
        let old = self.disks[peer].remove(0);
        self.disks_command(peer, &format!("rm --no-wait {}", old.display())).await?;
        if is_killed {
            self.cluster.peer(peer).kill().await;
            self.restart(peer).await;
        }
        self.until_disk_is(peer, &old, None).await;
        // Only a pack with unreadable parts would stay.
        assert!(!old.join("packs").exists(), "{} has kept packs", old.display());
        Ok(())
    }

    pub(super) async fn pull_disk(&mut self, peer: usize, is_killed: bool) -> Answer {
        // The index is on the first disk, and a peer without any disk is not ready.
        if self.disks[peer].len() == 1 {
            self.add_disk(peer).await?;
        }
        let disk = self.disks[peer].last().expect("a disk").clone();
        let pulled = disk.with_extension("pulled");
        if is_killed {
            self.cluster.peer(peer).kill().await;
        }
        fs::rename(&disk, &pulled).and_then(|()| fs::create_dir(&disk)).expect("a folder");
        if is_killed {
            self.restart(peer).await;
        }
        self.until_disk_is(peer, &disk, Some("absent")).await;
        fs::remove_dir(&disk).and_then(|()| fs::rename(&pulled, &disk)).expect("a mount point that has stayed empty");
        self.until_disk_is(peer, &disk, Some("working")).await;
        Ok(())
    }
}
