//! Tests disks that are read-only, full, without free inodes, or unreadable. consensus-svc must exit with the code for
//! disk errors. When the disk works again, consensus-svc must have all pins.

use std::sync::Mutex;

use pinfold_common::security::tls::ClusterSecret;
use pinfold_test_support::scope::scope;
use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::loop_disk::LoopDisk;
use pinfold_tests::needs::{self, Need};

use crate::report::Report;
use crate::scenarios::{EXIT_DISK, EXIT_REFUSED};
use crate::single_peer::{Pinned, SinglePeer};
use crate::trace::Trace;

const DISK: [Need; 3] = [Need::Root, Need::LoopDevice, Need::Mkfs];
const DISK_MIB: u64 = 96;
const INODES: u32 = 64;
const REQUESTS: usize = 20;
const MAX_REQUESTS: usize = 2_000;

/// The kernel makes a file system read-only after an error. The process must exit at its next write, and must not start
/// again until the disk is writable.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn a_read_only_disk_ends_the_process_until_it_is_writable_again() {
    if !needs::are_met(&DISK) {
        return;
    }
    let mut report = Report::new("read-only disk, one peer");
    let folder = tempfile::Builder::new().prefix("pinfold-read-only-").tempdir().expect("a temporary folder");
    let disk = LoopDisk::new(folder.path(), DISK_MIB);
    let mut peer = SinglePeer::prepare(&disk.folder.join("peer"), &ClusterSecret::generate());
    peer.log_to(folder.path().join("peer.log"));
    let pinned = Mutex::default();
    for round in 0..scope().choose(1, 10) {
        let mut running = peer.start(None, None);
        peer.verify(&format!("round {round}"), &pinned).await;
        peer.pin_many(&format!("{round}"), REQUESTS, &pinned).await;
        disk.make_read_only();
        let ended = running.pin_until_exit(&peer, &format!("{round}, read-only"), MAX_REQUESTS, &pinned).await;
        let ended = ended.expect("the process exits");
        assert_eq!(ended.code(), Some(EXIT_DISK), "{ended}\n{}", peer.log_tail());
        let second_exit = peer.start(None, None).wait_for_exit_with_timeout().await.expect("the process exits");
        assert_eq!(second_exit.code(), Some(EXIT_DISK), "{second_exit}\n{}", peer.log_tail());
        disk.power_on();
        report.fault("read-only disk");
    }
    let running = peer.start(None, None);
    peer.verify("writable again", &pinned).await;
    running.kill().await;
    finish(report, pinned.into_inner().unwrap());
}

/// If the disk has no free inodes, a running peer may continue, but a stopped peer must refuse to start.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_does_not_start_without_free_inodes() {
    if !needs::are_met(&DISK) {
        return;
    }
    let mut report = Report::new("no free inodes, one peer");
    let folder = tempfile::Builder::new().prefix("pinfold-inodes-").tempdir().expect("a temporary folder");
    let disk = LoopDisk::with_inodes(folder.path(), DISK_MIB, INODES);
    let mut peer = SinglePeer::prepare(&disk.folder.join("peer"), &ClusterSecret::generate());
    peer.log_to(folder.path().join("peer.log"));
    let pinned = Mutex::default();
    let mut running = peer.start(None, None);
    peer.verify("first start", &pinned).await;
    let filler = disk.fill_with_files();
    report.fault("no free inodes");
    match running.pin_until_exit(&peer, "no free inodes", REQUESTS, &pinned).await {
        None => {
            report.note("the peer continues".to_owned());
            running.kill().await;
        }
        Some(ended) => {
            assert_eq!(ended.code(), Some(EXIT_DISK), "{ended}\n{}", peer.log_tail());
            report.note("the peer exits".to_owned());
        }
    }
    // At each start, a peer writes its start counter to a new file. This fails, because the disk has no free inode.
    let second_exit = peer.start(None, None).wait_for_exit_with_timeout().await.expect("the process exits");
    assert_eq!(second_exit.code(), Some(EXIT_DISK), "{second_exit}\n{}", peer.log_tail());
    assert!(peer.log_tail().contains("No space left"), "{}", peer.log_tail());
    std::fs::remove_dir_all(filler).expect("the files can be deleted");
    let running = peer.start(None, None);
    peer.verify("with free inodes", &pinned).await;
    running.kill().await;
    finish(report, pinned.into_inner().unwrap());
}

/// If the disk is full, the exit code must be 74, no matter whether the peer is already running or just starting. The
/// test uses a disk whose blocks are smaller than a memory page. On such a disk, a write to a memory-mapped file could
/// end the process with a signal.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_with_small_blocks_ends_the_peer_as_documented() {
    if !needs::are_met(&DISK) {
        return;
    }
    let mut report = Report::new("full disk with small blocks, one peer");
    let folder = tempfile::Builder::new().prefix("pinfold-full-").tempdir().expect("a temporary folder");
    let disk = LoopDisk::with_small_blocks(folder.path(), DISK_MIB);
    let mut peer = SinglePeer::prepare(&disk.folder.join("peer"), &ClusterSecret::generate());
    peer.log_to(folder.path().join("peer.log"));
    let pinned = Mutex::default();
    let mut running = peer.start(None, None);
    peer.verify("first start", &pinned).await;
    let filler = disk.fill(0);
    report.fault("full disk");
    let ended = running.pin_until_exit(&peer, "full", MAX_REQUESTS, &pinned).await.expect("the process exits");
    assert_eq!(ended.code(), Some(EXIT_DISK), "{ended}\n{}", peer.log_tail());
    assert!(peer.log_tail().contains("disk is full"), "{}", peer.log_tail());
    std::fs::remove_file(filler).expect("the file can be deleted");
    // Test different amounts of free space, because they determine which write is the first to fail.
    for free_kib in scope().choose(vec![8, 32, 72], (0..=96).step_by(4).collect()) {
        let running = peer.start(None, None);
        peer.ready().await;
        running.stop().await;
        let filler = disk.fill(free_kib);
        for _ in 0..2 {
            let mut running = peer.start(None, None);
            let ended = running.pin_until_exit(&peer, &format!("{free_kib} KiB free"), MAX_REQUESTS, &pinned).await;
            let ended = ended.expect("the process exits");
            assert_eq!(ended.code(), Some(EXIT_DISK), "{free_kib} KiB free: {ended}\n{}", peer.log_tail());
        }
        std::fs::remove_file(filler).expect("the file can be deleted");
        report.fault("start on a nearly full disk");
    }
    let running = peer.start(None, None);
    peer.verify("with free space", &pinned).await;
    running.kill().await;
    finish(report, pinned.into_inner().unwrap());
}

/// A failed read must end the process with exit code 74, or with 78 if SQLite reports damaged data. No client may
/// receive an incomplete list.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn failed_reads_end_the_process_and_never_shorten_a_list() {
    if !needs::are_met(&[Need::Strace]) {
        return;
    }
    let mut report = Report::new("EIO on reads, one peer");
    let folder = tempfile::Builder::new().prefix("pinfold-unreadable-").tempdir().expect("a temporary folder");
    let secret = ClusterSecret::generate();
    let template = SinglePeer::prepare(&folder.path().join("template").join("peer"), &secret);
    let pinned = Mutex::default();
    let running = template.start(None, None);
    template.ready().await;
    template.pin_many("before", REQUESTS, &pinned).await;
    // When the peer stops cleanly, it moves all data from the WAL to the database files. The next start must then read
    // these files.
    running.stop().await;
    let pinned = pinned.into_inner().unwrap();
    for file in ["raft/log.db", "raft/state.db"] {
        for nth in scope().choose(vec![1, 4], (1..16).collect()) {
            let name = format!("{file}, reads fail from number {nth}");
            let own = tempfile::tempdir_in(folder.path()).expect("a temporary folder");
            let victim = template.copy_to(&own.path().join("peer"), &secret);
            let trace = Trace::unreadable(&victim.folder.join(file), nth, own.path().join("strace"));
            let mut running = victim.start(None, Some(&trace));
            let ended = tokio::select! {
                ended = running.wait_for_exit() => ended,
                () = victim.ready() => {
                    // The peer may start despite a failed read if it can rebuild its state from the log. It may also
                    // start if it reads the file less often than expected, so that no read fails.
                    let is_repaired = trace.injected() > 0;
                    let log = victim.log_tail();
                    assert!(!is_repaired || log.contains("rebuilding it"), "{name}: not rebuilt\n{log}");
                    running.kill().await;
                    if is_repaired {
                        verify_after_restart(&victim, &name, &pinned).await;
                        report.fault(&format!("EIO on reads of {file} at start, repaired"));
                    }
                    continue;
                }
            };
            assert!(trace.injected() > 0, "{name}: the fault did not take effect");
            assert!(matches!(ended.code(), Some(EXIT_DISK | EXIT_REFUSED)), "{name}: {ended}\n{}", victim.log_tail());
            assert!(
                victim.log_tail().contains(file),
                "{name}: the message does not contain {file}\n{}",
                victim.log_tail()
            );
            verify_after_restart(&victim, &name, &pinned).await;
            report.fault(&format!("EIO on reads of {file} at start"));
        }
    }
    let own = tempfile::tempdir_in(folder.path()).expect("a temporary folder");
    let victim = template.copy_to(&own.path().join("peer"), &secret);
    let mut running = victim.start(None, None);
    victim.ready().await;
    let trace = Trace::unreadable(&victim.folder.join("raft/state.db"), 1, own.path().join("strace"));
    let attached = trace.attach(running.pid()).await;
    // The connections that read lists have not cached any data yet, so they must read the file.
    let listed = tokio::time::timeout(TIMEOUT, victim.try_list()).await.expect("an answer or an error");
    if let Ok(listed) = listed {
        assert!(listed.len() >= pinned.acknowledged.len(), "the list is incomplete: {} pins", listed.len());
    }
    let ended = running.wait_for_exit_with_timeout().await;
    assert!(trace.injected() > 0, "the fault did not take effect");
    let ended = ended.unwrap_or_else(|| panic!("still running\n{}", victim.log_tail()));
    assert!(matches!(ended.code(), Some(EXIT_DISK | EXIT_REFUSED)), "{ended}\n{}", victim.log_tail());
    attached.detach().await;
    verify_after_restart(&victim, "state.db while running", &pinned).await;
    report.fault("EIO on reads while running");
    finish(report, pinned);
}

/// Starts the peer on a working disk and checks that it has all pins.
async fn verify_after_restart(peer: &SinglePeer, context: &str, pinned: &Pinned) {
    let running = peer.start(None, None);
    peer.verify(context, &Mutex::new(pinned.clone())).await;
    running.kill().await;
}

fn finish(mut report: Report, pinned: Pinned) {
    pinned.count(&mut report);
    report.finish();
}
