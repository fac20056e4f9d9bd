//! Kills consensus-svc at each system call that writes, while it creates a cluster, restarts after a crash, or joins a
//! cluster. It is configured to take snapshots and truncate the log very often. After each restart, it must have every
//! acknowledged pin.

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use pinfold_common::security::tls::ClusterSecret;
use pinfold_test_support::scope::{scope, seed};
use pinfold_tests::needs::{self, Need};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use crate::report::Report;
use crate::single_peer::{Pinned, SinglePeer, was_killed};
use crate::trace::{Effect, Point, Trace};

/// Number of pin requests during the run that records the system calls.
const RECORDED_REQUESTS: usize = 30;
const MAX_REQUESTS: usize = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// Starts with an empty folder and creates a cluster.
    Found,
    /// Starts with the folder of a peer that was killed.
    Restart,
    /// Starts with an empty folder and joins another peer.
    Join,
}

const PHASES: [(Phase, usize); 3] = [(Phase::Found, 18), (Phase::Restart, 12), (Phase::Join, 10)];

struct Fixture {
    folder: tempfile::TempDir,
    secret: ClusterSecret,
    /// A peer that was killed. Each `Restart` uses a copy of its folder.
    template: SinglePeer,
    template_pins: Pinned,
}

/// The peers of one trial, and the pins that they have acknowledged.
struct Trial {
    victim: SinglePeer,
    member: Option<SinglePeer>,
    pinned: Mutex<Pinned>,
}

impl Fixture {
    async fn new() -> Fixture {
        let folder = tempfile::Builder::new().prefix("pinfold-points-").tempdir().expect("a temporary folder");
        let secret = ClusterSecret::generate();
        let template = SinglePeer::prepare(&folder.path().join("template"), &secret);
        let running = template.start(None, None);
        template.ready().await;
        let pinned = Mutex::default();
        template.pin_many("template", RECORDED_REQUESTS, &pinned).await;
        running.kill().await;
        let template_pins = pinned.into_inner().unwrap();
        Fixture { folder, secret, template, template_pins }
    }

    fn trial(&self, phase: Phase, name: &str) -> Trial {
        let folder = self.folder.path().join(name).join("peer");
        match phase {
            Phase::Found => {
                Trial { victim: SinglePeer::prepare(&folder, &self.secret), member: None, pinned: Mutex::default() }
            }
            Phase::Restart => Trial {
                victim: self.template.copy_to(&folder, &self.secret),
                member: None,
                pinned: Mutex::new(self.template_pins.clone()),
            },
            Phase::Join => Trial {
                victim: SinglePeer::prepare(&folder, &self.secret),
                member: Some(SinglePeer::prepare(&folder.with_file_name("member"), &self.secret)),
                pinned: Mutex::default(),
            },
        }
    }

    fn log(&self, name: &str) -> PathBuf {
        self.folder.path().join(format!("{name}.strace"))
    }

    /// Runs this phase without a fault, and returns all system calls of consensus-svc that write.
    async fn points(&self, phase: Phase) -> Vec<Point> {
        let name = format!("{phase:?}-record");
        let trial = self.trial(phase, &name);
        let trace = Trace::record(self.log(&name));
        let member = trial.start_member().await;
        let running = trial.victim.start(trial.member.as_ref(), Some(&trace));
        trial.victim.ready().await;
        trial.pin_target().pin_many(&name, RECORDED_REQUESTS, &trial.pinned).await;
        running.kill().await;
        if let Some(member) = member {
            member.kill().await;
        }
        let points: Vec<Point> = trace.points(&trial.victim.folder).into_iter().collect();
        assert!(points.len() > 20, "{phase:?}: strace recorded only {} system calls that write", points.len());
        points
    }

    /// Kills consensus-svc at one system call, starts it again and checks its pins. Returns how many pins were
    /// acknowledged, and how many were requested.
    async fn kill_at(&self, number: usize, phase: Phase, point: &Point) -> (usize, usize) {
        let name = format!("{phase:?}-{number}-{}-{}", point.call, point.nth);
        let trial = self.trial(phase, &name);
        let trace = Trace::inject(point, Effect::Kill, self.log(&name));
        let member = trial.start_member().await;
        let mut running = trial.victim.start(trial.member.as_ref(), Some(&trace));
        let died = running.pin_until_exit(trial.pin_target(), &name, MAX_REQUESTS, &trial.pinned).await;
        let died = died.unwrap_or_else(|| panic!("{name}: the process never reached this system call"));
        assert!(was_killed(died), "{name}: expected SIGKILL, got {died}\n{}", trial.victim.log_tail());
        let running = trial.victim.start(trial.member.as_ref(), None);
        trial.victim.verify(&name, &trial.pinned).await;
        running.kill().await;
        if let Some(member) = member {
            member.kill().await;
        }
        let pinned = trial.pinned.into_inner().unwrap();
        delete_folder(trial.victim.folder.parent().expect("the folder of the trial"));
        (pinned.acknowledged.len(), pinned.requested.len())
    }
}

impl Trial {
    /// The peer that receives the pin requests.
    fn pin_target(&self) -> &SinglePeer {
        self.member.as_ref().unwrap_or(&self.victim)
    }

    async fn start_member(&self) -> Option<crate::single_peer::Running> {
        let member = self.member.as_ref()?;
        let running = member.start(None, None);
        member.ready().await;
        member.pin_many("before", RECORDED_REQUESTS / 3, &self.pinned).await;
        Some(running)
    }
}

fn delete_folder(folder: &Path) {
    std::fs::remove_dir_all(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
}

/// A crash neither loses nor duplicates an acknowledged pin, and consensus-svc works after the restart.
// guarantees: I4
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_killed_at_any_write_loses_no_acknowledged_pin() {
    if !needs::are_met(&[Need::Strace]) {
        return;
    }
    let mut report = Report::new("kill -9 at every write");
    let fixture = Fixture::new().await;
    let mut random = StdRng::seed_from_u64(seed());
    let mut todo = Vec::new();
    let mut known = 0;
    for (phase, sample) in PHASES {
        let mut points = fixture.points(phase).await;
        known += points.len();
        points.shuffle(&mut random);
        points.truncate(scope().choose(sample, usize::MAX));
        todo.extend(points.into_iter().map(|point| (phase, point)));
    }
    let total = todo.len();
    // All `Restart` trials use the same port, so they must run one after the other. The other trials run at the same
    // time.
    let (restarts, others): (Vec<_>, Vec<_>) = todo.into_iter().partition(|(phase, _)| *phase == Phase::Restart);
    let run = async |trials: Vec<(Phase, Point)>| {
        let mut pins = Vec::new();
        for (number, (phase, point)) in trials.into_iter().enumerate() {
            pins.push(fixture.kill_at(number, phase, &point).await);
        }
        pins
    };
    let (first, second) = tokio::join!(run(restarts), run(others));
    for (acknowledged, requested) in first.into_iter().chain(second) {
        report.fault("killed at a write");
        report.add_operations(requested, requested - acknowledged);
    }
    report.note(format!("{total} of {known} known points"));
    report.finish();
}
