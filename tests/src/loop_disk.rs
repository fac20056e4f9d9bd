//! An ext4 file system on a loop device, with simulated failures. After a simulated power failure, all data that was
//! not synced is lost, and all writes fail until the disk is mounted again.

use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::process::run;
use pinfold_test_support::small_disk::unmount;

/// Number of bytes that [`LoopDisk::fill`] writes to fill the disk. The rest of the space is only allocated, because
/// this is faster and does not slow down other programs.
const WRITTEN_BYTES: u64 = 32 << 20;

pub struct LoopDisk {
    image: PathBuf,
    /// The mount point.
    pub folder: PathBuf,
}

impl LoopDisk {
    /// Creates the image and the mount point inside `within`.
    pub fn new(within: &Path, size_mib: u64) -> LoopDisk {
        LoopDisk::create(within, size_mib, &[])
    }

    /// Creates a disk that can contain only this number of files.
    pub fn with_inodes(within: &Path, size_mib: u64, inodes: u32) -> LoopDisk {
        LoopDisk::create(within, size_mib, &["-N", &inodes.to_string()])
    }

    /// Creates a disk with blocks of 1 KiB, the default of `mkfs.ext4` for disks below 512 MB. These blocks are smaller
    /// than a memory page. On a full disk, a write to a memory-mapped file may therefore fail in the middle of a page.
    pub fn with_small_blocks(within: &Path, size_mib: u64) -> LoopDisk {
        LoopDisk::create(within, size_mib, &["-b", "1024"])
    }

    fn create(within: &Path, size_mib: u64, options: &[&str]) -> LoopDisk {
        let disk = LoopDisk { image: within.join("disk.img"), folder: within.join("disk") };
        let image = std::fs::File::create(&disk.image).expect("a file for the disk");
        image.set_len(size_mib * 1024 * 1024).expect("a sparse file");
        std::fs::create_dir_all(&disk.folder).expect("a folder to mount it on");
        run(Command::new("mkfs.ext4").args(["-q", "-F"]).args(options).arg(&disk.image));
        disk.mount();
        disk
    }

    /// Mounts the disk, and checks that it is writable. Without the option `--rw`, `mount` might mount it read-only.
    fn mount(&self) {
        run(Command::new("mount").args(["--rw", "-o", "loop,errors=remount-ro"]).arg(&self.image).arg(&self.folder));
        let probe = self.folder.join("mounted");
        std::fs::write(&probe, b"x").unwrap_or_else(|error| panic!("{} is writable: {error}", probe.display()));
        std::fs::remove_file(&probe).expect("the file is writable");
    }

    /// Simulates a power failure: discards everything that was not synced, including the part of the ext4 journal that
    /// is only in memory. Checks that further writes fail.
    pub fn cut_power(&self) {
        run(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(&self.folder));
        let written = std::fs::write(self.folder.join("after-the-cut"), b"x");
        assert!(written.is_err(), "the disk at {} still accepts writes after the power cut", self.folder.display());
    }

    /// Makes the kernel remount the disk read-only, as after a metadata error. Checks that further writes fail.
    pub fn make_read_only(&self) {
        let found = Command::new("losetup").args(["--noheadings", "-O", "NAME", "-j"]).arg(&self.image).output();
        let found = String::from_utf8(found.expect("losetup runs").stdout).expect("text");
        let device = found.trim().strip_prefix("/dev/").expect("a loop device");
        let trigger = format!("/sys/fs/ext4/{device}/trigger_fs_error");
        std::fs::write(&trigger, "1").unwrap_or_else(|error| panic!("{trigger}: {error}"));
        let written = std::fs::write(self.folder.join("after-the-error"), b"x").map_err(|error| error.kind());
        assert_eq!(written, Err(std::io::ErrorKind::ReadOnlyFilesystem));
    }

    /// Makes all writes wait until the result is dropped.
    pub fn freeze(&self) -> impl Drop {
        struct Frozen(PathBuf);
        impl Drop for Frozen {
            fn drop(&mut self) {
                let _ = Command::new("fsfreeze").arg("--unfreeze").arg(&self.0).status();
            }
        }
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.folder));
        Frozen(self.folder.clone())
    }

    /// Creates empty files until the disk has no free inodes. Returns their folder.
    pub fn fill_with_files(&self) -> PathBuf {
        let folder = self.folder.join("filler");
        std::fs::create_dir_all(&folder).expect("a folder");
        let failed = (0..).find_map(|number| std::fs::write(folder.join(number.to_string()), []).err());
        assert_eq!(failed.map(|error| error.kind()), Some(std::io::ErrorKind::StorageFull));
        folder
    }

    /// Creates a file that fills the disk until only `free_kib` are free. Returns the path of this file.
    pub fn fill(&self, free_kib: u64) -> PathBuf {
        const BLOCK: [u8; 1024] = [7; 1024];
        let path = self.folder.join("filler");
        let mut file = std::fs::File::create(&path).expect("a file");
        let disk = statvfs(&self.folder).expect("the disk is mounted");
        let reserved = (disk.f_bfree * disk.f_frsize).saturating_sub(WRITTEN_BYTES);
        if reserved > 0 {
            fallocate(&file, FallocateFlags::empty(), 0, reserved).expect("the disk has this space");
            file.seek(SeekFrom::End(0)).expect("the file is readable");
        }
        loop {
            let written = (0_u64..).find(|_| file.write_all(&BLOCK).is_err()).expect("the disk can be filled");
            // Syncing the file releases blocks that were reserved for metadata.
            file.sync_all().expect("the file is writable");
            if written == 0 {
                break;
            }
        }
        let length = file.metadata().expect("the file is writable").len();
        file.set_len(length - free_kib * 1024).and_then(|()| file.sync_all()).expect("the file is writable");
        path
    }

    /// Leaves an empty mount point, as if the disk were unplugged.
    pub fn pull(&self) {
        self.cut_power();
        unmount(&self.folder);
    }

    /// Mounts the disk again after [`pull`](LoopDisk::pull).
    pub fn plug(&self) {
        assert_eq!(
            std::fs::read_dir(&self.folder).expect("a mount point").count(),
            0,
            "the mount point has been filled"
        );
        self.mount_copy();
    }

    /// Mounts the disk again after a simulated failure. No process may have open files on the disk.
    pub fn power_on(&self) {
        run(Command::new("umount").arg(&self.folder));
        self.mount_copy();
    }

    fn mount_copy(&self) {
        // Continue with a copy of the image. If another test has run `ip netns exec` in the meantime, the failed file
        // system is still mounted in that process's namespace, and `mount` would reuse it.
        let copy = self.image.with_extension("copy");
        run(Command::new("cp").arg("--sparse=always").arg(&self.image).arg(&copy));
        std::fs::rename(&copy, &self.image).expect("the folder is writable");
        self.mount();
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        unmount(&self.folder);
    }
}
