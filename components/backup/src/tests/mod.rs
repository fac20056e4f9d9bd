//! Backups of a cluster in memory to a folder. `tests/e2e/backups/` uses real clusters and S3.

mod bad_disk;
mod damage;
mod gaps;
mod providers;

use std::collections::{BTreeSet, HashMap};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::{Verified as Block, codec};
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::{api, types};

use super::*;

const DAY: i64 = 24 * 3600;

#[derive(Default)]
struct Cluster {
    id: u8,
    /// The log index of the pinset.
    index: u64,
    pins: Vec<types::Pin>,
    blocks: HashMap<Cid, Block>,
    reads: AtomicUsize,
    /// The connection breaks after this many blocks.
    breaks_after: Option<usize>,
    /// Pins that only the next export has.
    removed: std::sync::Mutex<Vec<types::Pin>>,
    /// The status of every pin.
    status: types::TrackerStatus,
    names: Vec<types::Name>,
    /// A folder that is deleted when the pinset is exported.
    deleted_at_export: Option<PathBuf>,
}

impl Cluster {
    fn store(&mut self, codec: u64, data: Vec<u8>) -> Cid {
        let cid = Cid::read_bytes(&[&[1][..], &varint(codec), &[0x12, 32], &sha256(&data)].concat()[..]).unwrap();
        self.blocks.insert(cid, Block::check(cid, data.into()).unwrap());
        cid
    }

    /// Pins a list of leaves, each of which consists of one repeated byte.
    fn pin(&mut self, leaves: impl IntoIterator<Item = u8>, leaf_bytes: usize) -> Cid {
        let link = |byte| format!("{{\"/\":\"{}\"}}", self.store(codec::RAW, vec![byte; leaf_bytes]));
        let links: Vec<String> = leaves.into_iter().map(link).collect();
        let root = self.store(codec::DAG_JSON, format!("[{}]", links.join(",")).into());
        let options =
            types::PinOptions { replication_factor_min: -1, replication_factor_max: -1, ..Default::default() };
        self.pins.push(types::Pin {
            cid: root.to_bytes(),
            r#type: 1,
            max_depth: -1,
            options: Some(options),
            stored: true,
            ..Default::default()
        });
        root
    }

    fn check_connection(&self) -> Result<()> {
        let is_broken = self.breaks_after.is_some_and(|most| self.reads.load(Ordering::Relaxed) >= most);
        if is_broken { Err(Error::unavailable("broken")) } else { Ok(()) }
    }
}

fn varint(number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encode_length_delimiter(number as usize, &mut bytes).unwrap();
    bytes
}

#[async_trait::async_trait]
impl BackedUpCluster for Cluster {
    async fn export(&self) -> Result<BoxStream<'static, Result<api::ExportReply>>> {
        if let Some(folder) = &self.deleted_at_export {
            std::fs::remove_dir_all(folder).unwrap();
        }
        let removed = std::mem::take(&mut *self.removed.lock().unwrap());
        let (pins, accounts) = ([self.pins.clone(), removed].concat(), Some(Default::default()));
        let reply = api::ExportReply {
            total: pins.len() as u64,
            pins,
            accounts,
            names: self.names.clone(),
            cluster_id: vec![self.id],
            index: self.index,
            ..Default::default()
        };
        Ok(stream::iter([Ok(reply)]).boxed())
    }

    async fn blocks(&self, cids: Vec<Cid>, _: &[u8]) -> Result<BoxStream<'static, Result<Block>>> {
        self.check_connection()?;
        let block = self.blocks.get(&cids[0]).ok_or_else(|| Error::not_found("no peer has it"))?;
        self.reads.fetch_add(1, Ordering::Relaxed);
        Ok(stream::iter([Ok(block.clone())]).boxed())
    }

    async fn status(&self, _: &[u8]) -> Result<Vec<api::PeerStatus>> {
        Ok(vec![api::PeerStatus { status: self.status.into(), ..Default::default() }])
    }

    async fn is_pinned(&self, cid: &[u8]) -> Result<bool> {
        self.check_connection().map(|()| self.pins.iter().any(|pin| pin.cid == cid))
    }
}

async fn new_target() -> (tempfile::TempDir, Target) {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::create(folder.path().to_str().unwrap(), &std::env::temp_dir()).await.unwrap();
    (folder, target)
}

async fn copy_of(original: &Path) -> (tempfile::TempDir, Target) {
    let (folder, target) = new_target().await;
    for kind in ["backups", "blocks", "index"] {
        std::fs::create_dir(folder.path().join(kind)).unwrap();
        for file in files(original, kind) {
            std::fs::copy(&file, folder.path().join(kind).join(file.file_name().unwrap())).unwrap();
        }
    }
    (folder, target)
}

fn last(count: usize) -> Keep {
    Keep { last: Some(count), ..Keep::default() }
}

fn keep_all() -> Retention {
    Retention { keep: Keep::default(), cluster_id: None, thorough: true }
}

/// The blocks that a restore of this backup would send.
async fn restorable(target: &Target, manifest: &Manifest) -> BTreeSet<Cid> {
    let mut snapshot = Snapshot::fetch(target, manifest.clone()).await.unwrap();
    let pins: Vec<_> = snapshot.pins().unwrap().map(Result::unwrap).collect();
    let mut reader = Reader::open(target, &snapshot).await.unwrap();
    let blocks = reader.read(&pins).await.unwrap().blocks;
    blocks.try_concat().await.unwrap().into_iter().flatten().map(|block| *block.cid()).collect()
}

async fn pushed(target: &Target, cluster: &Cluster, keep: usize) -> Pushed {
    push(target, cluster, last(keep), &Progress::default()).await.unwrap()
}

async fn verified(target: &Target, manifest: &Manifest, repair: bool) -> Verified {
    verify(target, manifest.clone(), repair, &Progress::default()).await.unwrap()
}

fn files(folder: &Path, name: &str) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(folder.join(name)).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    files
}

/// Makes a backup look as if a clock that is so many seconds ahead had made it.
fn shift_time(folder: &Path, manifest: &mut Manifest, seconds: i64) {
    manifest.created.seconds += seconds;
    let file = folder.join(format!("backups/{}.json", manifest.name));
    std::fs::write(&file, serde_json::to_vec(manifest).unwrap()).unwrap();
    let _ = std::fs::remove_file(file.with_extension("json.spare"));
}

fn stored_bytes(folder: &Path) -> u64 {
    files(folder, "blocks").iter().map(|file| file.metadata().unwrap().len()).sum()
}

#[tokio::test]
async fn an_interrupted_backup_leaves_the_earlier_one_whole_and_is_continued() {
    let ((_folder, target), mut cluster) = (new_target().await, Cluster::default());
    cluster.pin(0..4, 1000);
    let first = pushed(&target, &cluster, 1).await.manifest;
    cluster.pins.clear();
    cluster.pin(10..90, 1 << 20);
    cluster.breaks_after = Some(75);
    assert!(push(&target, &cluster, last(1), &Progress::default()).await.is_err());
    assert_eq!(choose(&target, None).await.unwrap(), first);
    assert_eq!(verified(&target, &first, false).await.blocks, 5);

    (cluster.breaks_after, cluster.reads) = (None, 0.into());
    let second = pushed(&target, &cluster, 1).await;
    assert!(cluster.reads.into_inner() <= 81 - 16, "what was stored is not read again");
    let checked = verified(&target, &second.manifest, false).await;
    assert_eq!((checked.is_complete(), checked.blocks, second.pruned.unwrap().backups), (true, 81, 1));
}

#[tokio::test]
async fn expiry_deletes_what_only_old_backups_of_the_same_cluster_need() {
    let ((folder, target), mut cluster) = (new_target().await, Cluster::default());
    cluster.pin(0..100, 10_000);
    pushed(&target, &cluster, 1).await;
    cluster.pins.clear();
    cluster.pin(1..101, 10_000);
    let small_change = pushed(&target, &cluster, 1).await;
    assert!(small_change.uploaded_bytes < 25_000, "{small_change:?}");
    assert_eq!(small_change.pruned.unwrap(), Pruned { backups: 1, ..Pruned::default() });
    cluster.pins.clear();
    cluster.pin(60..101, 10_000);
    let kept = pushed(&target, &cluster, 1).await.manifest;
    assert!((410_000..440_000).contains(&stored_bytes(folder.path())));

    let other = Cluster { id: 1, ..Cluster::default() };
    assert_eq!(pushed(&target, &other, 1).await.pruned.unwrap().backups, 0);
    assert!(choose(&target, None).await.unwrap_err().message.contains("several clusters"));
    assert!(verified(&target, &kept, false).await.is_complete());
    prune(&target, &Retention { keep: last(1), cluster_id: None, thorough: true }, &Progress::default()).await.unwrap();
    assert_eq!((stored_bytes(folder.path()), files(folder.path(), "backups").len()), (0, 6));
}

#[tokio::test]
async fn damage_is_found_and_the_next_backup_mends_it() {
    let ((folder, target), mut cluster) = (new_target().await, Cluster::default());
    cluster.pin(0..10, 1000);
    let manifest = pushed(&target, &cluster, 7).await.manifest;
    std::fs::write(&files(folder.path(), "index")[0], "an index can be made again").unwrap();
    assert!(verified(&target, &manifest, false).await.is_complete());
    assert_eq!(pushed(&target, &cluster, 7).await.uploaded_bytes, 0);

    let pack = &files(folder.path(), "blocks")[0];
    let mut bytes = std::fs::read(pack).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(pack, bytes).unwrap();
    assert_eq!(verified(&target, &manifest, true).await.damaged.into_values().collect::<Vec<_>>(), [1]);
    assert_eq!(verified(&target, &manifest, false).await.missing.blocks, 1);
    prune(&target, &keep_all(), &Progress::default()).await.unwrap();
    assert_eq!(restorable(&target, &manifest).await.len(), 10);
    assert!(pushed(&target, &cluster, 7).await.uploaded_bytes < 2000);
    assert!(verified(&target, &manifest, false).await.is_complete());
}

#[tokio::test]
async fn a_backup_that_lacks_lost_content_says_so_and_does_not_replace_the_last_complete_one() {
    let ((_folder, target), mut cluster) = (new_target().await, Cluster::default());
    cluster.pin(0..3, 10);
    let complete = pushed(&target, &cluster, 1).await.manifest;
    let (lost, never_had) = (cluster.pin(3..6, 10), cluster.pin(6..9, 10));
    cluster.pins[2].stored = false;
    // The first pin is lost too, but the earlier backup has it.
    cluster.blocks.clear();
    let second = pushed(&target, &cluster, 1).await;
    assert_eq!((&second.missing.pins, &second.unfinished.pins), (&[lost].into(), &[never_had].into()));
    assert_eq!(snapshots(&target).await.unwrap().0, [complete, second.manifest.clone()]);

    let mut snapshot = Snapshot::fetch(&target, second.manifest).await.unwrap();
    let pins: Vec<_> = snapshot.pins().unwrap().map(Result::unwrap).collect();
    let mut reader = Reader::open(&target, &snapshot).await.unwrap();
    let content = reader.read(&pins).await.unwrap();
    assert_eq!((content.missing.pins, content.unfinished.pins), ([lost].into(), [never_had].into()));
    assert_eq!(content.blocks.try_concat().await.unwrap().into_iter().flatten().count(), 4);
}

#[tokio::test]
async fn only_one_program_changes_a_target_and_only_an_empty_folder_becomes_one() {
    let (folder, target) = new_target().await;
    let lock = lock::Lock::acquire(&target).await.unwrap();
    let second = lock.hold(push(&target, &Cluster::default(), Keep::default(), &Progress::default())).await;
    assert!(second.unwrap_err().message.contains("is being changed by process"));
    assert!(files(folder.path(), "locks").is_empty());
    std::fs::remove_file(folder.path().join("pinfold-backups.json")).unwrap();
    let refused = Target::create(folder.path().to_str().unwrap(), folder.path()).await;
    assert!(refused.is_err_and(|error| error.message.contains("contains other files")));
    let refused = Target::check_name("s3://id:hunter2@bucket/x").unwrap_err();
    assert!(!refused.message.contains("hunter2"), "{refused}");
}

#[tokio::test]
async fn repeated_incomplete_backups_do_not_erase_the_history() {
    let ((_folder, target), mut cluster) = (new_target().await, Cluster::default());
    cluster.pin(0..3, 10);
    let complete = [pushed(&target, &cluster, 2).await.manifest, pushed(&target, &cluster, 2).await.manifest];
    cluster.pin(3..6, 10);
    cluster.blocks.clear();
    for _ in 0..4 {
        pushed(&target, &cluster, 2).await.pruned.unwrap();
    }
    let left = snapshots(&target).await.unwrap().0;
    // One more stays if a day has ended in between.
    assert!(matches!(left.len(), 4 | 5) && left.starts_with(&complete), "{left:?}");
}

#[tokio::test]
async fn a_backup_without_a_number_to_keep_leaves_a_longer_history_alone() {
    let ((_folder, target), cluster) = (new_target().await, Cluster::default());
    for _ in 0..9 {
        pushed(&target, &cluster, 9).await;
    }
    for _ in 0..2 {
        push(&target, &cluster, Keep::default(), &Progress::default()).await.unwrap();
        assert_eq!(snapshots(&target).await.unwrap().0.len(), 9);
    }
    pushed(&target, &cluster, 1).await;
    push(&target, &cluster, Keep::default(), &Progress::default()).await.unwrap();
    assert_eq!(snapshots(&target).await.unwrap().0.len(), 2);
}

#[tokio::test]
async fn a_backup_without_numbers_keeps_the_weeks_of_the_previous_one() {
    let (folder, target) = new_target().await;
    let cluster = Cluster::default();
    let mut old =
        push(&target, &cluster, Keep { weekly: Some(2), ..last(1) }, &Progress::default()).await.unwrap().manifest;
    shift_time(folder.path(), &mut old, -30 * DAY);
    let newest = pushed(&target, &cluster, 1).await.manifest;
    assert_eq!(snapshots(&target).await.unwrap().0, [old, newest]);

    push(&target, &cluster, Keep { weekly: Some(0), ..last(1) }, &Progress::default()).await.unwrap();
    assert_eq!(snapshots(&target).await.unwrap().0.len(), 1);
}

#[tokio::test]
async fn the_newest_backup_with_keys_is_private_and_stays_until_it_is_pruned() {
    let (folder, target) = new_target().await;
    let name = types::Name { name: "blog".to_owned(), key: vec![1], ..Default::default() };
    let with_keys = pushed(&target, &Cluster { names: vec![name], ..Cluster::default() }, 1).await.manifest;
    assert_eq!(folder.path().join("backups").metadata().unwrap().permissions().mode() & 0o777, 0o700);
    pushed(&target, &Cluster::default(), 1).await;
    let newest = pushed(&target, &Cluster::default(), 1).await.manifest;
    assert_eq!(snapshots(&target).await.unwrap().0, [with_keys, newest.clone()]);
    prune(&target, &Retention { keep: last(1), cluster_id: None, thorough: true }, &Progress::default()).await.unwrap();
    assert_eq!(snapshots(&target).await.unwrap().0, [newest]);
}

#[tokio::test]
async fn a_pin_that_is_purged_during_a_backup_is_left_out() {
    let ((_folder, target), mut cluster) = (new_target().await, Cluster::default());
    cluster.pin(0..3, 10);
    let purged = cluster.pin(3..6, 10);
    cluster.blocks.remove(&purged);
    cluster.removed = cluster.pins.split_off(1).into();
    let manifest = pushed(&target, &cluster, 1).await.manifest;
    assert!(manifest.is_complete() && verified(&target, &manifest, false).await.is_complete());
    assert_eq!((manifest.pins, cluster.reads.into_inner()), (1, 4));
}

#[tokio::test]
async fn a_pin_of_an_earlier_release_whose_holder_is_down_makes_the_backup_incomplete() {
    let ((_folder, target), mut cluster) = (new_target().await, Cluster::default());
    let old = cluster.pin(0..3, 10);
    (cluster.pins[0].stored, cluster.status) = (false, types::TrackerStatus::ClusterError);
    cluster.blocks.clear();
    let manifest = pushed(&target, &cluster, 1).await.manifest;
    assert!(!manifest.is_complete());
    assert_eq!(verified(&target, &manifest, false).await.missing.pins, [old].into());
}

/// Another program takes a lock for expired if its holder was suspended, and may then rely on any pack.
#[tokio::test]
async fn a_program_that_has_lost_its_lock_deletes_nothing_and_completes_no_backup() {
    let (folder, target) = new_target().await;
    let mut cluster = Cluster::default();
    cluster.pin(0..3, 10);
    let first = pushed(&target, &cluster, 1).await.manifest;
    let packs = files(folder.path(), "blocks");

    cluster.pins.clear();
    cluster.deleted_at_export = Some(folder.path().join("locks"));
    let refused = push(&target, &cluster, last(1), &Progress::default()).await.unwrap_err();
    assert!(refused.message.contains("has lost its lock"), "{refused}");
    assert_eq!((snapshots(&target).await.unwrap().0, files(folder.path(), "blocks")), (vec![first], packs));
}

#[tokio::test]
async fn files_of_other_programs_disturb_nothing_and_stay() {
    let folder = tempfile::tempdir().unwrap();
    let mut foreign = Vec::new();
    let mut leave = |path: PathBuf| {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, "not of Pinfold").unwrap();
        foreign.push(path);
    };
    for name in [".DS_Store", "Icon\r", "Thumbs.db", ".Trashes/501", "System Volume Information/id", "@eaDir/x"] {
        leave(folder.path().join(name));
    }
    let target = Target::create(folder.path().to_str().unwrap(), &std::env::temp_dir()).await.unwrap();
    let mut cluster = Cluster::default();
    cluster.pin(0..3, 10);
    let first = pushed(&target, &cluster, 1).await.manifest;

    for kind in ["backups", "blocks", "index", "locks"] {
        for file in files(folder.path(), kind) {
            let name = file.file_name().unwrap().to_str().unwrap();
            for companion in [format!("._{name}"), format!("@eaDir/{name}"), name.replacen('.', " (copy).", 1) + "~"] {
                leave(file.with_file_name(companion));
            }
        }
        for name in [".DS_Store", "Icon\r", "notes#1", "desktop.ini"] {
            leave(folder.path().join(kind).join(name));
        }
    }
    assert_eq!(choose(&target, None).await.unwrap(), first);
    assert!(verified(&target, &first, false).await.is_complete());
    cluster.pins.clear();
    assert_eq!(pushed(&target, &cluster, 1).await.pruned.unwrap().backups, 1);
    foreign.retain(|file| !file.exists());
    assert_eq!(foreign, Vec::<PathBuf>::new());
}

#[tokio::test]
async fn what_a_system_has_put_into_a_new_disk_or_share_does_not_count_as_content() {
    let create = async |name: &str| {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join(name)).unwrap();
        Target::create(folder.path().to_str().unwrap(), folder.path()).await.map(drop)
    };
    let of_servers = ["@Recycle", "@Recently-Snapshot", "@tmp", "#Recycle", "~snapshot", "Network Trash Folder"];
    let of_computers = ["$Recycle.Bin", "RECYCLER", "FOUND.000", "LOST.DIR", "aquota.user", "Desktop.ini"];
    for name in of_servers.into_iter().chain(of_computers) {
        assert_eq!(create(name).await, Ok(()), "{name}");
    }
    for name in ["photos", "found.items", "blocks"] {
        assert!(create(name).await.unwrap_err().message.contains("contains other files"), "{name}");
    }
}

#[tokio::test]
async fn a_backup_from_a_wrong_clock_neither_hides_nor_expires_later_ones() {
    for later_index in [4, 5, 6] {
        let (folder, target) = new_target().await;
        let mut cluster = Cluster { index: 5, ..Cluster::default() };
        let mut first = pushed(&target, &cluster, 7).await.manifest;
        shift_time(folder.path(), &mut first, 365 * DAY);

        cluster.index = later_index;
        let second = pushed(&target, &cluster, 7).await.manifest;
        assert_eq!(choose(&target, None).await.unwrap(), second);
        let third = pushed(&target, &cluster, 1).await.manifest;
        assert_eq!(snapshots(&target).await.unwrap().0, [third]);
    }
}

#[tokio::test]
async fn the_name_of_another_machine_does_not_become_a_folder() {
    for name in ["s3:s3.example.org/backups", "s3:/backups/pinfold", "ann@nas:/backups", "nas:backups"] {
        let refused = Target::create(name, &std::env::temp_dir()).await.err().unwrap();
        assert!(refused.message.contains("looks like another machine") && !Path::new(name).exists(), "{refused}");
    }
    assert!(Target::check_name("./nas:backups").is_ok() && Target::check_name("/mnt/12:00").is_ok());
}

#[tokio::test]
async fn backups_of_the_previous_release_are_ordered_as_they_were_added_too() {
    let (folder, target) = new_target().await;
    let mut made = Vec::new();
    // The log goes back when the machines are reset to a snapshot of their disks.
    for (is_old, index, clock_error) in [(true, 8, DAY), (true, 9, 0), (false, 3, 0), (true, 4, -DAY), (false, 5, 0)] {
        let mut manifest = pushed(&target, &Cluster { index, ..Cluster::default() }, 7).await.manifest;
        if is_old {
            manifest.sequence = 0;
            manifest.follows.clear();
        }
        shift_time(folder.path(), &mut manifest, clock_error);
        made.push(manifest);
        assert_eq!(snapshots(&target).await.unwrap().0, made);
    }
}
