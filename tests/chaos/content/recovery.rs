//! The steps of a history that take content away and bring it back.

use std::time::{Duration, Instant};

use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::{clock, stored};

use super::history::{Mishap, Pick, pieces};
use super::run::Run;
use super::world::holds_by;

const DAY: i64 = 24 * 3600;
/// Time for which a jump of the clock lasts during an undo.
const JUMP_TIME: Duration = Duration::from_secs(3);
/// After the retention, a collection may win against an undo. It has not if the pin has a copy within this time.
const LATE_UNDO_TIME: Duration = Duration::from_secs(3);

impl Run<'_> {
    pub fn set_clock(&mut self, peer: usize, days: i64) {
        clock::shift(self.world.cluster.peer(peer), days * DAY);
        self.report.fault("clock jump");
    }

    /// All requests for the file stay in the model, because an undo brings them back.
    pub async fn undo(&mut self, file: Pick, meanwhile: Mishap, peer: Pick) {
        let Some(file) = file.of(&self.intact_files()) else { return };
        let cid = self.cids[&file].clone();
        let Some(holder) = peer.of(&self.disks_with(file)) else { return };
        eprintln!("  file {file} on peer {holder}");
        let began = Instant::now();
        if self.world.try_ctl(&["pin", "rm", "--no-status", &cid]).await.is_err() {
            // The removal may still take effect.
            return self.model.purged(file);
        }

        match meanwhile {
            Mishap::Restart | Mishap::Death if self.world.dead.is_none() => {
                self.world.kill(holder).await;
                if meanwhile == Mishap::Restart {
                    self.world.revive().await;
                }
            }
            Mishap::ClockJump => {
                self.set_clock(holder, 8);
                tokio::time::sleep(JUMP_TIME).await;
                self.set_clock(holder, 0);
            }
            Mishap::Nothing | Mishap::Restart | Mishap::Death => {}
        }

        let restored = self.world.try_ctl(&["pin", "restore", "--no-status", &cid]).await;
        // The store counts whole seconds.
        let is_in_time = began.elapsed() + Duration::from_secs(2) < self.world.retention;
        match restored {
            Ok(_) if is_in_time => self.report.fault("undo"),
            Ok(_) => {
                let is_back = async || !self.world.holders(&cid).await.is_empty();
                if !holds_by(Instant::now() + LATE_UNDO_TIME, is_back).await {
                    self.model.destroy(file);
                }
            }
            Err(error) => {
                if is_in_time && error.contains("the content is gone") {
                    self.violations.push(format!("file {file} is gone within the retention"));
                }
                self.model.purged(file);
            }
        }
    }

    pub async fn purge(&mut self, file: Pick) {
        let Some(file) = file.of(&self.model.files()) else { return };
        eprintln!("  file {file}");
        self.model.purged(file);
        if self.world.try_ctl(&["pin", "rm", "--purge", "--no-status", &self.cids[&file]]).await.is_ok() {
            self.report.fault("purge");
        }
    }

    pub async fn back_up(&mut self) {
        let target = self.world.target();
        let (is_complete, printed) = self.world.ctl(&["backup", "push", "--keep", "1", &target]).await;
        if !is_complete {
            return;
        }
        self.model.backup = String::from_utf8(printed).unwrap().split(' ').next().unwrap().to_owned();
        self.model.backed_up = self.intact_files();
        if let Err(error) = self.world.try_ctl(&["backup", "verify", &target]).await {
            self.violations.push(format!("a backup has succeeded, but is not complete: {error}"));
        }
    }

    pub async fn restore(&mut self, file: Pick) {
        let Some(file) = file.of(&self.model.backed_up) else { return };
        eprintln!("  file {file}");
        let cid = self.cids[&file].clone();
        match self.world.try_ctl(&["backup", "restore", "--name", &self.model.backup, &self.world.target(), &cid]).await
        {
            Ok(_) => {}
            // The cluster may lack a leader, or the holders of the pin.
            Err(error) if !error.contains("incomplete") && !error.contains("has no ") => return,
            Err(error) => return self.violations.push(format!("a complete backup lacks file {file}: {error}")),
        }
        self.report.fault("restore");
        self.model.uploaded(file);
        let reads_back = async || self.world.ctl(&["cat", &cid]).await == (true, stored::file(&pieces(file)));
        if !holds_by(Instant::now() + TIMEOUT, reads_back).await {
            self.violations.push(format!("file {file} has been restored, but cannot be read"));
        }
    }
}
