//! Tests with flipped bits, truncated files and full disks. The peer either repairs the data, or refuses to start and
//! names the damaged file. It never starts with an empty pinset.

use std::path::Path;

use pinfold_common::machine::member::Member;
use pinfold_proto::consensus::change_accounts_call::Change;
use pinfold_proto::consensus::{PinManyCall, UnpinCall, pin_result};
use pinfold_sqlite::VFS;
use pinfold_test_support::skip;
use pinfold_test_support::wait::eventually;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{ConnectOptions as _, Connection as _, Row as _};

use super::accounts::{accounts, change};
use super::{Running, copy_folder, export, list, pin_some};
use crate::harness::{Cluster, cid, request};

/// Whichever bit is flipped, the peer either still has all its pins, or refuses to start and names the damaged file.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_is_detected_or_harmless() {
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    peer.set("backup.interval", "0s".into());
    peer.write_folder();
    let running = Running::start(&peer).await;
    pin_some(&peer, 0..300).await;
    peer.pins().unpin(UnpinCall { cid: cid(7), ..UnpinCall::default() }).await.unwrap();
    // Kill the process, so that the WAL files are not empty.
    running.kill();
    let raft = peer.path().join("raft");
    let kept = tempfile::tempdir().unwrap();
    let kept = kept.path().join("raft");
    copy_folder(&raft, &kept);
    let whole = export(&peer);
    let member = std::fs::read(peer.path().join("member.json")).unwrap();
    let (mut refused, mut harmless) = (0, 0);
    let mut seed: u64 = 1;
    // Make a second copy, in which the databases contain everything and there are no WAL files.
    let whole_files = kept.with_file_name("whole");
    copy_folder(&raft, &whole_files);
    assert!(!whole_files.join("state.db-wal").exists());
    let all = ["log.db", "log.db-wal", "state.db", "state.db-wal"].map(|name| (&kept, name));
    for (kept, name) in all.into_iter().chain(["log.db", "state.db"].map(|name| (&whole_files, name))) {
        let bytes = std::fs::read(kept.join(name)).unwrap();
        assert!(!bytes.is_empty(), "{name}");
        for _ in 0..16 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let at = (seed >> 33) as usize % bytes.len();
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (seed >> 60 & 7);
            std::fs::remove_dir_all(&raft).unwrap();
            copy_folder(kept, &raft);
            std::fs::write(raft.join(name), flipped).unwrap();
            let (code, stdout, stderr) = peer.run_program(&["state", "export"], "");
            match code {
                0 => {
                    assert_eq!(stdout, whole, "byte {at} of {name} made a wrong answer");
                    harmless += 1;
                }
                74 | 78 => {
                    assert_eq!(stdout, "", "byte {at} of {name}: a partial export");
                    assert!(stderr.contains("raft/"), "byte {at} of {name}: {stderr}");
                    refused += 1;
                }
                other => panic!("byte {at} of {name}: exit code {other}: {stderr}"),
            }
        }
    }
    eprintln!("{refused} flips refused, {harmless} harmless");
    assert!(refused > 20, "only {refused} of 96 were detected");

    // Truncated and missing files.
    for (name, length) in [("log.db", 4096), ("state.db", 8192), ("state.db", 0), ("log.db", 100)] {
        std::fs::remove_dir_all(&raft).unwrap();
        copy_folder(&kept, &raft);
        for suffix in ["-wal", "-shm"] {
            let _ = std::fs::remove_file(raft.join(format!("{name}{suffix}"))); // it may not exist
        }
        let bytes = std::fs::read(raft.join(name)).unwrap();
        std::fs::write(raft.join(name), &bytes[..bytes.len().min(length)]).unwrap();
        let (code, stdout, stderr) = peer.run_program(&["state", "export"], "");
        assert!(code != 0 || stdout == whole, "{name} cut to {length}: {stderr}");
        assert!(code == 0 || stdout.is_empty());
    }
    std::fs::remove_dir_all(&raft).unwrap();
    copy_folder(&kept, &raft);
    for flipped in 0..member.len() {
        let mut bytes = member.clone();
        bytes[flipped] ^= 2;
        std::fs::write(peer.path().join("member.json"), &bytes).unwrap();
        if Member::load(peer.path()).is_ok_and(|found| found.is_some_and(|found| found == original(&member))) {
            continue;
        }
        let error = Member::load(peer.path()).expect_err("damage is detected");
        assert!(error.to_string().contains("member.json"), "{error}");
    }
    std::fs::write(peer.path().join("member.json"), &member).unwrap();
    peer.start(&[]).await;
    peer.ready().await;
    assert_eq!(list(&peer).await.len(), 299);
    peer.stop().await.unwrap();
}

fn original(member: &[u8]) -> Member {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("member.json"), member).unwrap();
    Member::load(folder.path()).unwrap().unwrap()
}

/// A small disk that is mounted over a peer's folder, and unmounted on drop.
pub struct SmallDisk(std::path::PathBuf);

impl SmallDisk {
    /// Mounts the disk. Returns `None` if that is not permitted.
    pub fn over(path: &Path, size: &str) -> Option<SmallDisk> {
        SmallDisk::mount(&["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"], path)
            .then(|| SmallDisk(path.to_owned()))
    }

    pub fn grow(&self, size: &str) {
        assert!(SmallDisk::mount(&["-o", &format!("remount,size={size}")], &self.0));
    }

    fn mount(arguments: &[&str], path: &Path) -> bool {
        let mut mount = std::process::Command::new("mount");
        mount.args(arguments).arg(path).output().is_ok_and(|output| output.status.success())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// If the disk is full, the process stops with exit code 74 and says why. When there is space again, all acknowledged
/// pins are still there. An import for which there is not enough space changes nothing.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_stops_the_peer_and_loses_no_acknowledged_pin() {
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    let Some(disk) = SmallDisk::over(peer.path(), "6m") else {
        return skip::lacks("permission to mount a tmpfs");
    };
    peer.set("backup.interval", "0s".into());
    peer.write_folder();
    let mut running = Running::start(&peer).await;
    let mut acknowledged = 0;
    loop {
        let requests = (acknowledged..acknowledged + 500).map(request).collect();
        let reply = peer.pins().pin_many(PinManyCall { requests, request_key: Vec::new() }).await;
        let Ok(reply) = reply else { break };
        if !reply.into_inner().results.iter().all(|item| matches!(item.result, Some(pin_result::Result::Pin(_)))) {
            break;
        }
        acknowledged += 500;
        assert!(acknowledged < 100_000, "the disk is not full");
    }
    let status = running.0.wait().unwrap();
    assert_eq!(status.code(), Some(74), "after {acknowledged} pins");
    disk.grow("64m");
    let held: std::collections::BTreeSet<Vec<u8>> = {
        let running = Running::start(&peer).await;
        let held = list(&peer).await.into_iter().map(|pin| pin.cid).collect();
        running.kill();
        held
    };
    assert!((0..acknowledged).all(|number| held.contains(&cid(number))), "all of {acknowledged}");

    let whole = export(&peer);
    let outside = tempfile::tempdir().unwrap();
    let file = outside.path().join("pins.jsonl");
    std::fs::write(&file, whole.replace("\"name\":\"\"", &format!("\"name\":\"{}\"", "x".repeat(1000)))).unwrap();
    let used = 2 << 20;
    std::fs::write(peer.path().join("filler"), vec![0; (64 << 20) - disk_used(peer.path()) - used]).unwrap();
    let (code, _, stderr) = peer.run_program(&["state", "import", "-f", file.to_str().unwrap()], "");
    assert_eq!(code, 74, "{stderr}");
    assert!(!peer.path().join("raft.new").exists() && !peer.path().join("raft.old.0").exists());
    std::fs::remove_file(peer.path().join("filler")).unwrap();
    assert_eq!(export(&peer), whole);
}

/// Returns the total size of all files in a folder and its subfolders.
fn disk_used(folder: &Path) -> usize {
    let entries = std::fs::read_dir(folder).unwrap().map(Result::unwrap);
    entries
        .map(|entry| match entry.metadata().unwrap() {
            metadata if metadata.is_dir() => disk_used(&entry.path()),
            metadata => (metadata.len() as usize).next_multiple_of(4096),
        })
        .sum()
}

/// Waits until a running peer has purged this entry from its log.
async fn until_purged(raft: &Path, index: u64) {
    // With its default VFS, SQLite could not open the file while the peer uses it.
    let options = SqliteConnectOptions::new().filename(raft.join("log.db")).vfs(VFS).read_only(true);
    eventually("the log is purged", || async {
        let mut log = options.connect().await.unwrap();
        let first = sqlx::query("SELECT min(first) FROM groups").fetch_one(&mut log).await.unwrap().get::<i64, _>(0);
        log.close().await.unwrap();
        first > index as i64
    })
    .await;
}

/// A damaged state is rebuilt from the log alone, or from a backup and the log entries after it. No acknowledged pin is
/// lost, and the damaged files are kept. If the log does not have all of these entries, the peer refuses to start.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_state_is_rebuilt_from_a_backup_or_the_log() {
    use pinfold_proto::consensus::CreateBackupCall;
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    for (key, value) in
        [("snapshot_threshold", 20.into()), ("trailing_logs", 1.into()), ("snapshot_interval", "50ms".into())]
    {
        peer.set(&format!("consensus.raft.{key}"), value);
    }
    peer.set("backup.interval", "0s".into());
    peer.start(&[]).await;
    peer.ready().await;
    pin_some(&peer, 0..400).await;
    peer.stop().await.unwrap();
    let damage = |folder: &Path| {
        let current = std::fs::read_to_string(folder.join("CURRENT")).unwrap_or_else(|_| "state.db".into());
        let path = folder.join(current);
        let mut bytes = std::fs::read(&path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle..middle + 5000].fill(0x5a);
        std::fs::write(&path, bytes).unwrap();
        assert!(!path.with_extension("db-wal").exists(), "a clean stop removes the WAL");
    };
    let raft = peer.path().join("raft");
    damage(&raft);
    peer.start(&[]).await;
    peer.ready().await;
    assert_eq!(list(&peer).await.len(), 400, "from the whole log");
    assert!(raft.join("damaged.0/state.db").exists());

    change(&peer, Change::CreateSessionKey(true)).await;
    let session_key = accounts(&peer).await.session_key;
    for number in 400..700 {
        pin_some(&peer, number..number + 1).await;
    }
    // The log is not purged again until it has hundreds of new entries, so it keeps all entries after the backup.
    until_purged(&raft, 0).await;
    let backup = peer.state().create_backup(CreateBackupCall { with_keys: false }).await.unwrap().into_inner();
    pin_some(&peer, 750..760).await;
    let expected = list(&peer).await;
    peer.stop().await.unwrap();
    damage(&raft);
    peer.start(&[]).await;
    peer.ready().await;
    assert_eq!(list(&peer).await, expected, "from the backup and the log");
    assert_eq!(accounts(&peer).await.session_key, session_key, "a new key would end the sessions of all users");
    assert!(raft.join("damaged.1").exists());

    for number in 760..1100 {
        pin_some(&peer, number..number + 1).await;
    }
    until_purged(&raft, backup.backup.unwrap().index + 1).await;
    peer.stop().await.unwrap();
    damage(&raft);
    peer.start(&[]).await;
    let refused = peer.ended().await.unwrap_err().to_string();
    assert!(refused.contains("raft/state"), "the log was purged beyond the backup: {refused}");
}
