//! Tests files that consensus-svc may not read or write. It must report the file, and must not create a new one.

use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;
use std::sync::Mutex;

use pinfold_common::security::tls::ClusterSecret;
use pinfold_tests::cluster::programs;
use pinfold_tests::needs::{self, Need};

use crate::report::Report;
use crate::scenarios::{EXIT_DISK, EXIT_REFUSED};
use crate::single_peer::SinglePeer;

const NOBODY_UID: u32 = 65534;
const REQUESTS: usize = 5;

/// Makes one file after another accessible only to root, and starts the peer as another user. consensus-svc must exit
/// with an error that names the file, and must work again when it can access the file.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_may_not_access_a_file_exits_with_its_name() {
    if !needs::are_met(&[Need::Root]) {
        return;
    }
    let mut report = Report::new("inaccessible files, one peer");
    let folder = tempfile::Builder::new().prefix("pinfold-owner-").tempdir().expect("a temporary folder");
    std::fs::set_permissions(folder.path(), std::fs::Permissions::from_mode(0o755)).expect("the folder is writable");
    // Copy the program, because the other user may not have access to the build folder.
    let program = folder.path().join("consensus-svc");
    std::fs::copy(programs().path("consensus-svc").expect("consensus-svc is built"), &program).expect("a copy");
    let peer = SinglePeer::prepare(&folder.path().join("peer"), &ClusterSecret::generate());
    chown_recursively(&peer.folder, NOBODY_UID);
    let pinned = Mutex::default();
    let running = peer.start_as(NOBODY_UID, &program);
    peer.ready().await;
    peer.pin_many("before", REQUESTS, &pinned).await;
    running.stop().await;
    for file in ["service.json", "identity.json", "member.json", "raft/log.db", "raft/state.db", "raft"] {
        let path = peer.folder.join(file);
        let mode = std::fs::metadata(&path).expect("the file exists").permissions();
        chown(&path, Some(0), Some(0)).expect("we are root");
        let private = if path.is_dir() { 0o700 } else { 0o600 };
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(private)).expect("we are root");
        let ended = peer.start_as(NOBODY_UID, &program).wait_for_exit_with_timeout().await.expect("the process exits");
        let log = peer.log_tail();
        assert!(matches!(ended.code(), Some(EXIT_REFUSED | EXIT_DISK)), "{file}: {ended}\n{log}");
        let last = log.lines().last().unwrap_or_default();
        assert!(last.contains(file), "the error does not contain {file}\n{log}");
        report.fault(file);
        chown(&path, Some(NOBODY_UID), Some(NOBODY_UID)).expect("we are root");
        std::fs::set_permissions(&path, mode).expect("we are root");
    }
    let running = peer.start_as(NOBODY_UID, &program);
    peer.verify("access restored", &pinned).await;
    running.kill().await;
    let pinned = pinned.into_inner().unwrap();
    pinned.count(&mut report);
    report.finish();
}

fn chown_recursively(path: &Path, user: u32) {
    chown(path, Some(user), Some(user)).expect("we are root");
    if path.is_dir() {
        for entry in std::fs::read_dir(path).expect("a folder").flatten() {
            chown_recursively(&entry.path(), user);
        }
    }
}
