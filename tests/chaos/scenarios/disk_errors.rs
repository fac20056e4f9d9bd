//! Makes a single write or sync of consensus-svc fail with EIO or ENOSPC. The process must then exit with code 74, and
//! no acknowledged pin may be lost.

use std::sync::Mutex;

use pinfold_common::security::tls::ClusterSecret;
use pinfold_test_support::scope::{scope, seed};
use pinfold_tests::needs::{self, Need};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use crate::report::Report;
use crate::scenarios::EXIT_DISK;
use crate::single_peer::{Pinned, SinglePeer};
use crate::trace::{Effect, Point, Trace};

const RECORDED_REQUESTS: usize = 30;
const MAX_REQUESTS: usize = 2_000;
const SAMPLE: usize = 6;
/// Maximum number of requests until a checkpoint of the WAL must have happened. Each request writes at least one page
/// to the WAL.
const MAX_REQUESTS_TO_CHECKPOINT: usize = 10_000;

/// The system calls that fail, each with its error.
const FAILURES: [(&str, &str); 6] = [
    ("fsync", "EIO"),
    ("fsync", "ENOSPC"),
    ("fdatasync", "EIO"),
    ("fdatasync", "ENOSPC"),
    ("pwrite64", "EIO"),
    ("pwrite64", "ENOSPC"),
];

/// After a disk error, the content of the file is unknown. The process must therefore neither continue nor repeat the
/// write.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn the_first_disk_error_ends_the_process() {
    if !needs::are_met(&[Need::Strace]) {
        return;
    }
    let mut report = Report::new("EIO and ENOSPC, one peer");
    let folder = tempfile::Builder::new().prefix("pinfold-errors-").tempdir().expect("a temporary folder");
    let secret = ClusterSecret::generate();
    let template = SinglePeer::prepare(&folder.path().join("template"), &secret);
    let recorded = Mutex::default();
    let record = Trace::record(folder.path().join("record.strace"));
    // Create the cluster first. Only the system calls after this are recorded, because the copies of this peer also
    // start with an existing cluster.
    let founding = template.start(None, None);
    template.ready().await;
    founding.kill().await;
    let running = template.start(None, Some(&record));
    template.ready().await;
    template.pin_many("template", RECORDED_REQUESTS, &recorded).await;
    running.kill().await;
    let recorded = recorded.into_inner().unwrap();
    let mut random = StdRng::seed_from_u64(seed());
    for (call, errno) in FAILURES {
        let points = record.relevant_points(&template.folder);
        let mut points: Vec<Point> = points.into_iter().filter(|point| point.call == call).collect();
        points.shuffle(&mut random);
        points.truncate(scope().choose(SAMPLE, usize::MAX));
        assert!(!points.is_empty(), "strace recorded no {call}");
        for point in points {
            let name = format!("{call}-{errno}-{}", point.nth);
            let victim = template.copy_to(&folder.path().join(&name).join("peer"), &secret);
            let trace = Trace::inject(&point, Effect::Fail(errno), folder.path().join(format!("{name}.strace")));
            let pinned = Mutex::new(recorded.clone());
            expect_disk_error_exit(&victim, &name, &trace, MAX_REQUESTS, &pinned).await;
            report.fault(&format!("{errno} at {call}"));
            let pinned = pinned.into_inner().unwrap();
            pinned.count(&mut report);
        }
    }
    report.finish();
}

/// Runs the peer with a fault, and checks that it exits with the code for disk errors. Then starts the peer without the
/// fault, and checks its pins.
async fn expect_disk_error_exit(
    victim: &SinglePeer,
    name: &str,
    trace: &Trace,
    max_requests: usize,
    pinned: &Mutex<Pinned>,
) {
    let mut running = victim.start(None, Some(trace));
    let ended = running.pin_until_exit(victim, name, max_requests, pinned).await;
    let ended = ended.unwrap_or_else(|| panic!("{name}: still running after {} injected errors", trace.injected()));
    assert!(trace.injected() > 0, "{name}: the fault did not take effect");
    assert_eq!(ended.code(), Some(EXIT_DISK), "{name}: {ended}\n{}", victim.log_tail());
    let running = victim.start(None, None);
    victim.verify(name, pinned).await;
    running.kill().await;
}

/// When the WAL reaches its maximum size, a checkpoint moves its content to the database. A disk error during the
/// checkpoint must end the process, even though no client waits for the checkpoint.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn a_disk_error_during_a_checkpoint_ends_the_process() {
    if !needs::are_met(&[Need::Strace]) {
        return;
    }
    let mut report = Report::new("disk errors during checkpoints, one peer");
    let folder = tempfile::Builder::new().prefix("pinfold-checkpoint-").tempdir().expect("a temporary folder");
    let secret = ClusterSecret::generate();
    let template = SinglePeer::prepare(&folder.path().join("template"), &secret);
    let pinned = Mutex::default();
    let running = template.start(None, None);
    template.ready().await;
    assert!(template.pin("template", 0, &pinned).await, "{}", template.log_tail());
    running.kill().await;
    for (file, call, errno) in [("log.db", "pwrite64", "ENOSPC"), ("state.db", "fdatasync", "EIO")] {
        let name = format!("{file}-{call}");
        let victim = template.copy_to(&folder.path().join(&name).join("peer"), &secret);
        let path = victim.folder.join("raft").join(file);
        assert!(path.is_file(), "{} exists", path.display());
        let trace = Trace::fail_on(&path, call, errno, folder.path().join(format!("{name}.strace")));
        let pinned = Mutex::new(Pinned::clone(&pinned.lock().unwrap()));
        expect_disk_error_exit(&victim, &name, &trace, MAX_REQUESTS_TO_CHECKPOINT, &pinned).await;
        report.fault(&format!("{errno} at {call} of {file}"));
    }
    report.finish();
}
