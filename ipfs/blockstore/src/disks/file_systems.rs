//! Tells where a folder is mounted, and which folders share their free space.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Equal for folders on the same file system. Does blocking I/O.
pub fn name_of(folder: &Path) -> String {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let pool = folder.canonicalize().ok().and_then(|real| pool_of(&mounts, &real));
    pool.unwrap_or_else(|| folder.metadata().map_or(0, |found| found.dev()).to_string())
}

/// The top folder of the file system in which a folder is, or would be created. Does blocking I/O.
pub fn mount_point_of(folder: &Path) -> PathBuf {
    let real = folder.ancestors().find_map(|folder| folder.canonicalize().ok()).unwrap_or_default();
    let device_of = |folder: &Path| folder.metadata().map(|found| found.dev()).ok();
    let device = device_of(&real);
    real.ancestors().take_while(|folder| device_of(folder) == device).last().unwrap_or(&real).to_owned()
}

/// Whether a folder has been on a file system at this mount point, and is now on the one around it.
pub fn is_unmounted(mount_point: &Path, folder: &Path) -> bool {
    mount_point.parent().is_some_and(|parent| parent.starts_with(mount_point_of(folder)))
}

/// The subvolumes of Btrfs and the datasets of ZFS have device numbers of their own, but take space from one pool.
fn pool_of(mounts: &str, folder: &Path) -> Option<String> {
    let parse = |line: &str| {
        let (mount, system) = line.split_once(" - ")?;
        let point = mount.split(' ').nth(4)?.replace("\\040", " ");
        folder.starts_with(&point).then(|| (point.len(), system.to_owned()))
    };
    let (_, system) = mounts.lines().filter_map(parse).max_by_key(|(length, _)| *length)?;
    let mut words = system.split(' ');
    match (words.next()?, words.next()?) {
        ("btrfs" | "bcachefs", device) => Some(device.to_owned()),
        ("zfs", dataset) => dataset.split('/').next().map(|pool| format!("zfs:{pool}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datasets_and_subvolumes_belong_to_their_pools() {
        let mounts = "21 1 8:1 / / rw - ext4 /dev/sda1 rw
30 21 0:40 / /tank/a rw shared:5 - zfs tank/a rw
31 21 0:41 / /tank/my\\040b rw - zfs tank/b rw
32 30 8:17 / /tank/a/usb rw - xfs /dev/sdb1 rw
33 21 0:42 /@data /data rw - btrfs /dev/sdc rw,subvol=/@data";
        let pools = ["/tank/a/x", "/tank/my b", "/tank/a/usb/x", "/data/x", "/database"]
            .map(|folder| pool_of(mounts, Path::new(folder)).unwrap_or_default());
        assert_eq!(pools, ["zfs:tank", "zfs:tank", "", "/dev/sdc", ""]);
    }
}
