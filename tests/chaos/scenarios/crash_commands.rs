//! `state restore` and `state import` replace the state of a stopped peer. These tests kill the command at each of its
//! system calls that write. Afterwards, the peer must have the old or the new state, or refuse to start and name the
//! command to repeat. The repeated command must succeed.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Mutex;

use pinfold_common::security::tls::ClusterSecret;
use pinfold_test_support::scope::{scope, seed};
use pinfold_tests::needs::{self, Need};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use crate::report::Report;
use crate::scenarios::EXIT_REFUSED;
use crate::single_peer::{Pinned, SinglePeer};
use crate::trace::{Effect, Point, Trace};

const REQUESTS: usize = 20;
const SAMPLE: usize = 4;
const KILLED: Option<i32> = None;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StateCommand {
    Restore,
    Import,
}

const COMMANDS: [StateCommand; 2] = [StateCommand::Restore, StateCommand::Import];

/// A stopped peer, with a backup and an export that can replace its state. Each trial uses a copy of this peer.
struct Template {
    folder: tempfile::TempDir,
    secret: ClusterSecret,
    peer: SinglePeer,
    pinned: Pinned,
    earlier: Pinned,
    backup: PathBuf,
    exported: PathBuf,
}

impl Template {
    async fn new() -> Template {
        let folder = tempfile::Builder::new().prefix("pinfold-commands-").tempdir().expect("a temporary folder");
        let secret = ClusterSecret::generate();
        let peer = SinglePeer::prepare(&folder.path().join("template").join("peer"), &secret);
        let pinned = Mutex::default();
        let running = peer.start(None, None);
        peer.ready().await;
        peer.pin_many("earlier", REQUESTS, &pinned).await;
        let backup = peer
            .back_up()
            .await
            .strip_prefix(&peer.folder)
            .expect("the backup is in the folder of the peer")
            .to_owned();
        running.stop().await;
        let exported = folder.path().join("exported.json");
        let (code, output) = peer.command(&["state", "export", "-f", &exported.display().to_string()]).await;
        assert_eq!(code, Some(0), "{output}");
        let earlier = pinned.lock().unwrap().clone();
        let running = peer.start(None, None);
        peer.ready().await;
        peer.pin_many("later", REQUESTS, &pinned).await;
        running.kill().await;
        Template { folder, secret, peer, pinned: pinned.into_inner().unwrap(), earlier, backup, exported }
    }

    fn copy(&self) -> (SinglePeer, tempfile::TempDir) {
        let own = tempfile::Builder::new().tempdir_in(self.folder.path()).expect("a temporary folder");
        (self.peer.copy_to(&own.path().join("peer"), &self.secret), own)
    }

    /// The arguments of the command when it runs on `victim`, which is a copy of the peer.
    fn arguments(&self, command: StateCommand, victim: &SinglePeer) -> [String; 4] {
        let (verb, file) = match command {
            StateCommand::Restore => ("restore", victim.folder.join(&self.backup)),
            StateCommand::Import => ("import", self.exported.clone()),
        };
        ["state", verb, "-f", &file.display().to_string()].map(str::to_owned)
    }

    async fn run(&self, command: StateCommand, victim: &SinglePeer, trace: Option<&Trace>) -> (Option<i32>, String) {
        let arguments = self.arguments(command, victim);
        victim.traced_command(&arguments.each_ref().map(String::as_str), trace).await
    }

    /// Runs the command without a fault, and returns all its system calls that write.
    async fn points(&self, command: StateCommand) -> Vec<Point> {
        let (victim, own) = self.copy();
        let trace = Trace::record(own.path().join("strace"));
        let (code, output) = self.run(command, &victim, Some(&trace)).await;
        assert_eq!(code, Some(0), "{output}");
        let points: Vec<Point> = trace.points(&victim.folder).into_iter().collect();
        assert!(points.len() > 20, "{command:?}: strace recorded only {} system calls that write", points.len());
        points
    }

    /// Kills the command at one system call, and checks the peer. Returns false if the command completed before this
    /// call.
    async fn kill_at(&self, command: StateCommand, point: &Point) -> bool {
        let what = format!("{command:?} killed at {} {}", point.call, point.nth);
        let (victim, own) = self.copy();
        let trace = Trace::inject(point, Effect::Kill, own.path().join("strace"));
        let (code, output) = self.run(command, &victim, Some(&trace)).await;
        assert!(code == KILLED || code == Some(0), "{what}: {code:?} {output}");
        let mut running = victim.start(None, None);
        tokio::select! {
            ended = running.wait_for_exit() => {
                let log = victim.log_tail();
                assert_eq!(ended.code(), Some(EXIT_REFUSED), "{what}: {ended}\n{log}");
                let names_command = log.contains("state restore") || log.contains("state import");
                assert!(names_command, "{what}: the error names no command\n{log}");
            }
            () = victim.ready() => {
                let here: BTreeSet<Vec<u8>> = victim.list().await.into_iter().collect();
                let has_all = self.pinned.acknowledged.iter().all(|cid| here.contains(cid));
                let has = if has_all { &self.pinned } else { &self.earlier };
                victim.verify(&what, &Mutex::new(has.clone())).await;
                running.kill().await;
            }
        }
        let (again, output) = self.run(command, &victim, None).await;
        assert_eq!(again, Some(0), "{what}, repeated: {output}");
        let running = victim.start(None, None);
        victim.verify(&format!("{what}, repeated"), &Mutex::new(self.earlier.clone())).await;
        running.kill().await;
        code == KILLED
    }
}

/// After the command was killed, the peer has either the old or the new state, and the command can be repeated.
// guarantees: I6, I9
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_restore_or_import_leaves_the_old_or_the_new_state() {
    if !needs::are_met(&[Need::Strace]) {
        return;
    }
    let mut report = Report::new("kill -9 during restore and import");
    let template = Template::new().await;
    let mut random = StdRng::seed_from_u64(seed());
    let (mut known, mut tried, mut killed) = (0, 0, 0);
    for command in COMMANDS {
        let mut points = template.points(command).await;
        known += points.len();
        points.shuffle(&mut random);
        points.truncate(scope().choose(SAMPLE, usize::MAX));
        for point in points {
            tried += 1;
            if template.kill_at(command, &point).await {
                killed += 1;
                report.fault(&format!("{command:?} killed"));
            }
        }
    }
    assert!(killed * 2 > tried, "only {killed} of {tried} commands were killed");
    report.note(format!("{killed} kills at {tried} of {known} known points"));
    template.pinned.count(&mut report);
    report.finish();
}
