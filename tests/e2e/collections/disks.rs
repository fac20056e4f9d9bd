//! Downloads and backups on disks that are full, or that cannot store everything.

use std::path::PathBuf;

use pinfold_test_support::small_disk::unmount;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::needs::{Need, are_met};

use super::Keeper;

const EXFAT: [Need; 4] = [Need::Root, Need::LoopDevice, Need::MkfsExfat, Need::ExfatFuse];
const MOUNT_EXFAT: &str = "truncate -s 80M image; mkfs.exfat image; mount -t exfat-fuse -o loop image disk";
/// Leaves no byte on the disk, not even of the space that a file system holds back for pending writes.
const FILL: &str = "fallocate -l $(($(stat -f -c '%a * %S' disk) - 2000000)) disk/large; cat /dev/zero > disk/other; \
    sync -f disk; dd if=/dev/zero of=disk/other bs=1k oflag=append conv=notrunc; true";

/// The folder `disk` of a keeper, with a file system of its own.
struct Disk(PathBuf);

impl Disk {
    async fn mount(keeper: &Keeper, commands: &str) -> Disk {
        keeper.ok(&format!("set -e; PATH=$PATH:/usr/sbin; mkdir -p disk; {commands}")).await;
        Disk(keeper.path("disk"))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        unmount(&self.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exfat_gets_all_that_it_can_take_and_the_rest_is_named() {
    if !are_met(&EXFAT) {
        return;
    }
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    let _disk = Disk::mount(&keeper, MOUNT_EXFAT).await;
    for name in ["Dir/a", "IMG.JPG", "at 12:00", "dir/b", "img.jpg", "what?/c", "z"] {
        keeper.write(&format!("d/{name}"), name);
    }
    keeper.ok("ln -s z d/link; chmod 400 d/z").await;
    let cid = keeper.ok("ctl add -rQ --wait --preserve-mode --preserve-mtime d").await.out;
    keeper.ok("ctl backup push target").await;

    for command in [format!("ctl get {cid} -o disk/d"), format!("ctl backup restore target {cid} --to disk/d")] {
        for option in ["", "--force"] {
            let ran = keeper.run(&format!("{command} {option}")).await;
            assert!(ran.code == 1 && ran.out.contains("(3 files") && !ran.errors.contains("--force"), "{ran:?}");
            for name in ["at 12:00", "dir", "img.jpg", "link", "what?"] {
                assert!(ran.errors.contains(&format!("cannot save disk/d/{name}: ")), "{name}: {ran:?}");
            }
            let saved = keeper.ok("cd disk/d; grep -r . . | LC_ALL=C sort").await.out;
            assert_eq!(saved, "./Dir/a:Dir/a\n./IMG.JPG:IMG.JPG\n./z:z");
        }
        keeper.ok("rm -r disk/d").await;
    }

    // This name is not taken for that of the folder with the incomplete files.
    keeper.write("upper/a", "a");
    keeper.write("upper/.CTL-GET", "upper");
    keeper.ok("ctl get $(ctl add -rHQ --wait upper) -o disk/upper && diff -r upper disk/upper").await;

    // The earlier spelling of a renamed file is no twin.
    keeper.ok("mkdir old new; echo 1 > old/readme; echo 2 > new/README").await;
    keeper.ok("ctl get $(ctl add -rQ --wait old) -o disk/renamed").await;
    keeper.ok("ctl get --force $(ctl add -rQ --wait new) -o disk/renamed && cmp new/README disk/renamed/README").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_does_not_fit_leaves_its_space_to_smaller_files() {
    if !are_met(&[Need::Tmpfs]) {
        return;
    }
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    let _disk = Disk::mount(&keeper, "mount -t tmpfs -o size=3m none disk").await;
    keeper.fill("d/small", 0..2);
    keeper.ok("head -c 5000000 /dev/urandom > d/large").await;
    keeper.fails("ctl get $(ctl add -rQ --wait d) -o disk/d", "cannot save disk/d/large: ").await;
    keeper.ok("diff -r d/small disk/d/small").await;
}

/// Makes two backups. Each pack has something that only the first one needs, and the last pack has nothing else.
async fn back_up_twice(keeper: &Keeper) {
    for round in 0..3 {
        keeper.fill(&format!("old{round}"), round * 10..round * 10 + 4);
        keeper.ok(&format!("ctl add -r --wait old{round}")).await;
        if round < 2 {
            keeper.fill(&format!("kept{round}"), round * 10 + 5..round * 10 + 8);
            keeper.ok(&format!("ctl add -r --wait kept{round}")).await;
        }
        keeper.ok("ctl backup push --keep 1 disk/target").await;
    }
    keeper.ok("ctl pin rm old0 && ctl pin rm old1 && ctl pin rm old2 && ctl backup push --keep 2 disk/target").await;
}

async fn assert_a_full_disk_is_freed(mount: &str, before: &str) {
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    let _disk = Disk::mount(&keeper, mount).await;
    back_up_twice(&keeper).await;
    keeper.ok(&format!("set -e; mkdir disk/tmp; {before}")).await;
    keeper.ok(FILL).await;

    let pruned = keeper.ok("TMPDIR=$PWD/disk/tmp ctl backup prune disk/target --keep 1").await;
    assert_eq!(pruned.out, "removed 1 backup, and freed 12 MB");
    keeper.ok("ctl backup verify disk/target").await;
}

/// The target has no reserve, as after an earlier release, and a backup has ended before it could write an index.
#[tokio::test(flavor = "multi_thread")]
async fn pruning_frees_a_full_tmpfs() {
    if are_met(&[Need::Tmpfs]) {
        let before = "rm -f disk/target/reserve; rm $(ls disk/target/index/* | head -1)";
        assert_a_full_disk_is_freed("mount -t tmpfs -o size=30m none disk", before).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pruning_frees_a_full_exfat() {
    if are_met(&EXFAT) {
        assert_a_full_disk_is_freed(MOUNT_EXFAT, "true").await;
    }
}

/// A full XFS refuses even an empty file.
#[tokio::test(flavor = "multi_thread")]
async fn pruning_frees_a_full_xfs() {
    if are_met(&[Need::Root, Need::LoopDevice, Need::MkfsXfs]) {
        assert_a_full_disk_is_freed("truncate -s 320M image; mkfs.xfs image; mount -o loop image disk", "true").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pruning_says_how_much_space_it_needs_if_every_pack_is_in_use() {
    if !are_met(&[Need::Tmpfs]) {
        return;
    }
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    let _disk = Disk::mount(&keeper, "mount -t tmpfs -o size=20m none disk").await;
    keeper.fill("old", 0..3);
    keeper.fill("kept", 3..6);
    keeper.ok("set -e; ctl add -r --wait old; ctl add -r --wait kept; ctl backup push disk/target").await;
    keeper.ok("ctl pin rm old && ctl backup push disk/target").await;
    keeper.ok(FILL).await;

    keeper.fails("ctl backup prune disk/target --keep 1", "free 4.0 MB on it").await;
    keeper.ok("ctl backup verify disk/target && truncate -s -4MB disk/large").await;
    assert_eq!(keeper.ok("ctl backup prune disk/target").await.out, "removed 0 backups, and freed 3.0 MB");
}

/// The CIDs and the index of these blocks are larger than their content.
#[tokio::test(flavor = "multi_thread")]
async fn the_space_that_pruning_asks_for_is_enough_for_small_blocks() {
    if !are_met(&[Need::Tmpfs]) {
        return;
    }
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    let _disk = Disk::mount(&keeper, "mount -t tmpfs -o size=20m none disk").await;
    keeper.ok("head -c 576000 /dev/urandom > kept; head -c 100000 /dev/urandom > old").await;
    keeper.ok("ctl add --wait --chunker size-32 --raw-leaves kept && ctl add --wait old").await;
    keeper.ok("ctl backup push disk/target && ctl pin rm old && ctl backup push disk/target").await;
    keeper.ok(FILL).await;

    let refused = keeper.run("ctl backup prune disk/target --keep 1").await;
    let advice = refused.errors.split_once("; free ").and_then(|(_, rest)| rest.split_once(" MB"));
    let megabytes: f64 = advice.unwrap_or_else(|| panic!("{refused:?}")).0.parse().unwrap();
    keeper.ok(&format!("truncate -s -{:.0}KB disk/large", megabytes * 1000.0)).await;
    keeper.ok("ctl backup prune disk/target && ctl backup verify disk/target").await;
}
