//! A real ext4 with a journal, on a model of a hard disk. Needs root, FUSE and a loop device.

mod fuse;
mod mechanics;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use tokio::process::Command;

use self::mechanics::Mechanics;
pub use self::mechanics::{BYTES_PER_SECOND, Costs};
use crate::node::run;
use crate::rest::BenchError;

/// The image is sparse. On a small disk, everything would be near.
const IMAGE_BYTES: u64 = 256 << 30;

pub struct HardDisk {
    /// Where the file system is mounted.
    pub folder: PathBuf,
    device: PathBuf,
    mechanics: Arc<Mutex<Mechanics>>,
}

impl HardDisk {
    pub async fn mount(parent: &Path) -> Result<HardDisk, BenchError> {
        let connection = File::options().read(true).write(true).open("/dev/fuse")?;
        let image = File::create_new(parent.join("image"))?;
        image.set_len(IMAGE_BYTES)?;
        let lazily = "nodiscard,lazy_itable_init=1,lazy_journal_init=1";
        run(Command::new("mkfs.ext4").args(["-q", "-E", lazily]).arg(parent.join("image"))).await?;

        let disk = HardDisk { folder: parent.join("disk"), device: parent.join("device"), mechanics: Arc::default() };
        std::fs::create_dir(&disk.folder)?;
        File::create(&disk.device)?;
        let mut mount = Command::new("mount");
        mount.args(["-i", "-n", "-c", "-t", "fuse", "-o", "fd=0,rootmode=100000,user_id=0,group_id=0", "model"]);
        run(mount.arg(&disk.device).stdin(connection.try_clone()?)).await?;
        let mechanics = disk.mechanics.clone();
        std::thread::spawn(move || {
            if let Err(error) = fuse::serve(connection, &image, &mechanics) {
                eprintln!("bench: the model of the disk has failed: {error}");
            }
        });
        disk.mount_file_system().await?;
        Ok(disk)
    }

    async fn mount_file_system(&self) -> Result<(), BenchError> {
        // Without these options, the kernel would use the disk in the background.
        let options = "loop,noinit_itable,no_prefetch_block_bitmaps";
        run(Command::new("mount").args(["-t", "ext4", "-o", options]).args([&self.device, &self.folder]))
            .await
            .map(drop)
    }

    /// Makes the kernel forget all that it has read. No file may be open.
    pub async fn remount(&self) -> Result<(), BenchError> {
        run(Command::new("umount").arg(&self.folder)).await?;
        self.mount_file_system().await
    }

    /// Returns what some work costs the disk, with the writes that it leaves in the kernel's cache.
    pub async fn costs_of<T>(
        &self,
        work: impl Future<Output = Result<T, BenchError>>,
    ) -> Result<(T, Costs), BenchError> {
        let before = self.costs_so_far()?;
        let result = work.await?;
        let after = self.costs_so_far()?;
        Ok((result, Costs { seeks: after.seeks - before.seeks, busy: after.busy - before.busy }))
    }

    fn costs_so_far(&self) -> Result<Costs, BenchError> {
        rustix::fs::syncfs(File::open(&self.folder)?)?;
        Ok(self.mechanics.lock().map_err(|_| "the model of the disk has failed")?.costs)
    }
}

impl Drop for HardDisk {
    fn drop(&mut self) {
        for path in [&self.folder, &self.device] {
            // After an error, it may not be mounted.
            let _ = std::process::Command::new("umount").arg("--lazy").arg(path).stderr(Stdio::null()).status();
        }
    }
}
