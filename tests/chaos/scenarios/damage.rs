//! Damages files of a stopped peer: flips bits, truncates files, and overwrites pages with wrong data. When the peer is
//! started again, it must either refuse to run and name the damaged file, or have every acknowledged pin.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Mutex;
use std::time::Duration;

use pinfold_common::config::keys::KEYS;
use pinfold_common::security::tls::ClusterSecret;
use pinfold_test_support::scope::{scope, seed};
use pinfold_tests::needs::{self, Need};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::report::Report;
use crate::scenarios::{EXIT_DISK, EXIT_REFUSED};
use crate::single_peer::{Pinned, SinglePeer, was_killed};
use crate::trace::{Effect, Point, Trace};

const REQUESTS: usize = 40;
const AFTER_BACKUP: usize = 3;
const WAL_HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
/// Maximum time to wait for a peer that may listen at an unknown address, because its configuration is damaged.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The files to damage, each with the file name that the error message must contain.
const STORES: [(&str, &str); 5] = [
    ("raft/log.db", "raft/log.db"),
    ("raft/log.db-wal", "raft/log.db"),
    ("raft/state.db", "raft/state.db"),
    ("raft/state.db-wal", "raft/state.db"),
    ("member.json", "member.json"),
];
const SETTINGS: [(&str, &str); 2] = [("identity.json", "identity.json"), ("service.json", "service.json")];
const BACKUP_FILES: [&str; 3] = ["state.db", "service.json", "manifest.json"];

/// The result of a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Refused,
    Served,
    /// The process runs, but does not respond at its usual address.
    Elsewhere,
}

/// Stopped peers whose folders are copied: one was killed, and one was stopped cleanly.
struct Templates {
    folder: tempfile::TempDir,
    secret: ClusterSecret,
    killed: SinglePeer,
    closed: SinglePeer,
    pinned: Pinned,
    backup: PathBuf,
    backed_up: Pinned,
}

impl Templates {
    async fn new() -> Templates {
        let folder = tempfile::Builder::new().prefix("pinfold-damage-").tempdir().expect("a temporary folder");
        let secret = ClusterSecret::generate();
        let killed = SinglePeer::prepare(&folder.path().join("killed").join("peer"), &secret);
        let pinned = Mutex::default();
        let running = killed.start(None, None);
        killed.ready().await;
        killed.pin_many("before", REQUESTS, &pinned).await;
        let backup = killed.back_up().await;
        let backup = backup.strip_prefix(&killed.folder).expect("the backup is in the folder of the peer").to_owned();
        let backed_up = pinned.lock().unwrap().clone();
        killed.pin_many("after", AFTER_BACKUP, &pinned).await;
        running.kill().await;
        let closed = killed.copy_to(&folder.path().join("closed").join("peer"), &secret);
        let running = closed.start(None, None);
        closed.ready().await;
        running.stop().await;
        let pinned = pinned.into_inner().unwrap();
        Templates { folder, secret, killed, closed, pinned, backup, backed_up }
    }

    /// Copies the folder of the peer `from`, and damages one file in the copy. Returns the damaged peer and its
    /// temporary folder.
    fn victim(
        &self,
        from: &SinglePeer,
        file: &Path,
        damage: impl FnOnce(Vec<u8>) -> Vec<u8>,
    ) -> (SinglePeer, tempfile::TempDir) {
        let own = tempfile::Builder::new().tempdir_in(self.folder.path()).expect("a temporary folder");
        let victim = from.copy_to(&own.path().join("peer"), &self.secret);
        let path = victim.folder.join(file);
        let whole = std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let damaged = damage(whole.clone());
        assert!(damaged != whole, "the file is unchanged");
        std::fs::write(&path, damaged).expect("the folder is writable");
        (victim, own)
    }
}

/// Starts the damaged peer. It must refuse to run with a message that contains `name`, or have all pins.
async fn outcome(victim: &SinglePeer, what: &str, name: &str, pinned: &Pinned) -> Outcome {
    let mut running = victim.start(None, None);
    let timeout = if name == "service.json" { UNREACHABLE_TIMEOUT } else { pinfold_tests::cluster::TIMEOUT };
    let outcome = tokio::select! {
        ended = running.wait_for_exit() => {
            return refused(ended, what, name, &victim.log_tail());
        }
        () = victim.ready() => Outcome::Served,
        () = tokio::time::sleep(timeout) => Outcome::Elsewhere,
    };
    if outcome == Outcome::Served {
        victim.verify(what, &Mutex::new(pinned.clone())).await;
    }
    assert!(
        outcome == Outcome::Served || name == "service.json",
        "{what}: neither refused nor ready\n{}",
        victim.log_tail()
    );
    running.kill().await;
    outcome
}

/// Like `outcome`, for damage that the peer may not notice when it starts. The peer may return all pins at first, and
/// exit later, when it reads the damaged page.
async fn outcome_in_time(victim: &SinglePeer, what: &str, name: &str, pinned: &Pinned) -> Outcome {
    let mut running = victim.start(None, None);
    let serves = tokio::select! {
        _ = running.wait_for_exit() => false,
        () = victim.ready() => match victim.try_list().await {
            Ok(listed) => {
                pinned.check(&listed, what);
                victim.pin(what, 0, &Mutex::new(pinned.clone())).await
            }
            Err(_) => false,
        },
    };
    if serves {
        running.kill().await;
        return Outcome::Served;
    }
    let ended = running
        .wait_for_exit_with_timeout()
        .await
        .unwrap_or_else(|| panic!("{what}: still running\n{}", victim.log_tail()));
    let log = victim.log_tail();
    refused(ended, what, name, &log)
}

/// Checks that the peer exited with the right code, and that its message names the damaged file.
fn refused(ended: ExitStatus, what: &str, name: &str, log: &str) -> Outcome {
    assert!(matches!(ended.code(), Some(EXIT_REFUSED | EXIT_DISK)), "{what}: {ended}\n{log}");
    // If the configuration is invalid, the message may contain the name of a setting instead of the file name.
    let is_key = || name == "service.json" && KEYS.iter().any(|key| log.contains(key.path));
    assert!(log.contains(name) || is_key(), "{what}: the message does not contain {name}\n{log}");
    Outcome::Refused
}

/// The number of peers with each outcome.
#[derive(Default)]
struct Tally(BTreeMap<Outcome, usize>);

impl Tally {
    fn add(&mut self, outcome: Outcome) {
        *self.0.entry(outcome).or_default() += 1;
    }

    fn of(&self, outcome: Outcome) -> usize {
        self.0.get(&outcome).copied().unwrap_or_default()
    }

    fn add_to(&self, report: &mut Report) {
        let count = |outcome| self.of(outcome);
        report.note(format!("{} refused, {} served all pins", count(Outcome::Refused), count(Outcome::Served)));
        if count(Outcome::Elsewhere) > 0 {
            report.note(format!("{} served at another address until the file was restored", count(Outcome::Elsewhere)));
        }
    }
}

fn flip(random: &mut StdRng, mut bytes: Vec<u8>, what: &mut String) -> Vec<u8> {
    let at = random.random_range(0..bytes.len());
    bytes[at] ^= 1 << random.random_range(0..8);
    what.push_str(&format!(", byte {at} of {}", bytes.len()));
    bytes
}

/// A peer either detects a flipped bit or works correctly despite the bit. A damaged backup is never restored.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn flipped_bits_are_detected_or_harmless() {
    let mut report = Report::new("flipped bits, one peer");
    let templates = Templates::new().await;
    let mut random = StdRng::seed_from_u64(seed());
    let mut tally = Tally::default();
    for round in 0..scope().choose(2, 60) {
        for (file, name) in STORES.into_iter().chain(SETTINGS) {
            // Alternate between the two stopped peers. The one that was stopped cleanly has no WAL files.
            let from = if round % 2 == 1 { &templates.closed } else { &templates.killed };
            let from = if from.folder.join(file).exists() { from } else { &templates.killed };
            let mut what = format!("{file}, round {round}");
            let (victim, _folder) =
                templates.victim(from, Path::new(file), |bytes| flip(&mut random, bytes, &mut what));
            let outcome = outcome(&victim, &what, name, &templates.pinned).await;
            tally.add(outcome);
            report.fault(&format!("flip in {file}"));
            if SETTINGS.contains(&(file, name)) && outcome != Outcome::Served {
                std::fs::copy(from.folder.join(file), victim.folder.join(file)).expect("the file can be restored");
                let back = self::outcome(&victim, &format!("{what}, restored"), "raft", &templates.pinned).await;
                assert_eq!(back, Outcome::Served, "{what}, restored\n{}", victim.log_tail());
            }
        }
        for file in BACKUP_FILES {
            let mut what = format!("{file} of a backup, round {round}");
            let path = templates.backup.join(file);
            let (victim, _folder) =
                templates.victim(&templates.killed, &path, |bytes| flip(&mut random, bytes, &mut what));
            let backup = victim.folder.join(&templates.backup);
            let (code, output) = victim.command(&["state", "restore", "-f", &backup.display().to_string()]).await;
            let pinned = match code {
                Some(0) => &templates.backed_up,
                _ => {
                    assert!(matches!(code, Some(EXIT_REFUSED | EXIT_DISK)), "{what}: {code:?} {output}");
                    assert!(output.contains(file), "{what}: {output}");
                    tally.add(Outcome::Refused);
                    &templates.pinned
                }
            };
            report.fault(&format!("flip in {file} of a backup"));
            let started = outcome(&victim, &what, "raft", pinned).await;
            assert_eq!(started, Outcome::Served, "{what}: {}", victim.log_tail());
        }
    }
    assert!(tally.of(Outcome::Refused) > 0, "no flipped bit was detected");
    tally.add_to(&mut report);
    let pinned = &templates.pinned;
    pinned.count(&mut report);
    report.finish();
}

/// Reads a big-endian integer, as SQLite stores it.
fn number(bytes: &[u8], at: usize, length: usize) -> usize {
    bytes[at..at + length].iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

/// Returns the offset of the first page and the size of each page. In a WAL, the frames are the pages. Any other file
/// counts as a single page.
fn layout(file: &str, bytes: &[u8]) -> (usize, usize) {
    match file {
        _ if file.ends_with(".db-wal") => (WAL_HEADER_BYTES, FRAME_HEADER_BYTES + number(bytes, 8, 4)),
        _ if file.ends_with(".db") => (0, number(bytes, 16, 2)),
        _ => (0, bytes.len()),
    }
}

/// Returns the positions at which the file is truncated: all boundaries between pages, and the bytes next to them.
fn cuts(file: &str, bytes: &[u8]) -> Vec<usize> {
    let (first, step) = layout(file, bytes);
    let boundaries = std::iter::once(0).chain((first..=bytes.len()).step_by(step));
    let around = boundaries.flat_map(|at| [at.saturating_sub(1), at, at + 1]);
    let mut cuts: Vec<usize> = around.filter(|at| *at < bytes.len()).collect();
    cuts.dedup();
    cuts
}

/// A peer either detects that a file was truncated, or restores the missing data from its other files.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn truncated_files_are_detected_or_repaired() {
    let mut report = Report::new("truncated files, one peer");
    let templates = Templates::new().await;
    let mut random = StdRng::seed_from_u64(seed());
    let mut tally = Tally::default();
    let closed = ["raft/log.db", "raft/state.db"].map(|file| (&templates.closed, file, file));
    for (from, file, name) in STORES.map(|(file, name)| (&templates.killed, file, name)).into_iter().chain(closed) {
        let whole = std::fs::read(from.folder.join(file)).expect("the file exists");
        let length = whole.len();
        let mut cuts = cuts(file, &whole);
        cuts.shuffle(&mut random);
        cuts.truncate(scope().choose(3, 100));
        for cut in cuts {
            let (victim, _folder) = templates.victim(from, Path::new(file), |bytes| bytes[..cut].to_vec());
            let what = format!("{file} of {length} bytes truncated to {cut}");
            tally.add(outcome(&victim, &what, name, &templates.pinned).await);
            report.fault(&format!("truncated {file}"));
        }
    }
    assert!(tally.of(Outcome::Refused) > 0, "no truncated file was detected");
    tally.add_to(&mut report);
    let pinned = &templates.pinned;
    pinned.count(&mut report);
    report.finish();
}

/// Ways to damage a single page.
#[derive(Clone, Copy, Debug)]
enum Page {
    /// The second half of the page consists of zeros or comes from another page, as after an incomplete write.
    Torn,
    /// The page contains the data of another page, as if the disk had written that page to the wrong place.
    Misdirected,
}

fn damage_page(random: &mut StdRng, kind: Page, mut bytes: Vec<u8>, file: &str, what: &mut String) -> Vec<u8> {
    let (first, step) = layout(file, &bytes);
    let pages: Vec<usize> = (first..bytes.len()).step_by(step).filter(|at| at + step <= bytes.len()).collect();
    let whole = bytes.clone();
    // Some pages have the same content, so try again until the file has changed.
    for _ in 0..1000 {
        let (at, other) = (pages[random.random_range(0..pages.len())], pages[random.random_range(0..pages.len())]);
        let half = step / 2;
        match kind {
            Page::Torn if random.random_bool(0.5) => bytes[at + half..at + step].fill(0),
            Page::Torn => bytes[at + half..at + step].copy_from_slice(&whole[other + half..other + step]),
            Page::Misdirected => bytes[at..at + step].copy_from_slice(&whole[other..other + step]),
        }
        if bytes != whole {
            what.push_str(&format!(" {kind:?} {at} from {other}"));
            break;
        }
    }
    bytes
}

/// A peer detects a damaged page when it starts or when it reads the page, or restores the page from its other files.
/// It never uses the damaged content.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn torn_and_misdirected_pages_are_detected_or_repaired() {
    let mut report = Report::new("torn and misdirected pages, one peer");
    let templates = Templates::new().await;
    let mut random = StdRng::seed_from_u64(seed());
    let mut tally = Tally::default();
    let stores = STORES.into_iter().filter(|(file, _)| file.starts_with("raft/"));
    let closed = ["raft/log.db", "raft/state.db"].map(|file| (&templates.closed, file, file));
    for (from, file, name) in stores.map(|(file, name)| (&templates.killed, file, name)).chain(closed) {
        // Skip files with a single page, because there is no other page whose content could be used.
        let whole = std::fs::read(from.folder.join(file)).expect("the file exists");
        let (first, step) = layout(file, &whole);
        for round in 0..if whole.len() >= first + 2 * step { scope().choose(1, 60) } else { 0 } {
            for kind in [Page::Torn, Page::Misdirected] {
                let mut what = format!("{file} {round}");
                let damage = |bytes| damage_page(&mut random, kind, bytes, file, &mut what);
                let (victim, _folder) = templates.victim(from, Path::new(file), damage);
                tally.add(outcome_in_time(&victim, &what, name, &templates.pinned).await);
                report.fault(&format!("{kind:?} page of {file}"));
            }
        }
    }
    assert!(tally.of(Outcome::Refused) > 0, "no damaged page was detected");
    tally.add_to(&mut report);
    let pinned = &templates.pinned;
    pinned.count(&mut report);
    report.finish();
}

/// Returns the positions in the WAL at which the last transaction starts and ends.
fn last_transaction(wal: &[u8]) -> (usize, usize) {
    let (first, step) = layout("log.db-wal", wal);
    let frames = (first..).step_by(step).take_while(|at| at + step <= wal.len());
    let ours = frames.filter(|at| wal[at + 8..at + 16] == wal[16..24]);
    let commits: Vec<usize> = ours.filter(|at| number(wal, at + 4, 4) != 0).map(|at| at + step).collect();
    let [.., before, last] = commits[..] else { panic!("only {} transactions", commits.len()) };
    (before, last)
}

/// After a crash, the last transaction in the WAL may be incomplete. The peer has not acknowledged such a transaction,
/// and must ignore it at the next start.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_last_transaction_is_ignored() {
    if !needs::are_met(&[Need::Strace]) {
        return;
    }
    let mut report = Report::new("incomplete last transaction, one peer");
    let folder = tempfile::Builder::new().prefix("pinfold-tail-").tempdir().expect("a temporary folder");
    let secret = ClusterSecret::generate();
    let template = SinglePeer::prepare(&folder.path().join("template").join("peer"), &secret);
    let running = template.start(None, None);
    template.ready().await;
    running.kill().await;
    for nth in scope().choose(vec![12], (8..40).step_by(4).collect()) {
        let name = format!("killed at fdatasync {nth}");
        let killed = template.copy_to(&folder.path().join(format!("{nth}")).join("peer"), &secret);
        let point = Point { call: "fdatasync".to_owned(), nth };
        let trace = Trace::inject(&point, Effect::Kill, folder.path().join(format!("{nth}.strace")));
        let pinned = Mutex::default();
        let mut running = killed.start(None, Some(&trace));
        let ended = running
            .pin_until_exit(&killed, &name, 500, &pinned)
            .await
            .unwrap_or_else(|| panic!("{name}: still running"));
        assert!(was_killed(ended), "{name}: {ended}");
        let wal = std::fs::read(killed.folder.join("raft/log.db-wal")).expect("the WAL exists after a crash");
        let (begins, ends) = last_transaction(&wal);
        for cut in [begins, begins + 1, begins + 100, ends - 1] {
            let victim = killed.copy_to(&folder.path().join(format!("{nth}-{cut}")).join("peer"), &secret);
            std::fs::write(victim.folder.join("raft/log.db-wal"), &wal[..cut]).expect("the folder is writable");
            let running = victim.start(None, None);
            let so_far = pinned.lock().unwrap().clone();
            victim.verify(&format!("{name}, truncated at {cut}"), &Mutex::new(so_far)).await;
            running.kill().await;
            report.fault("truncated last transaction");
        }
        let pinned = pinned.into_inner().unwrap();
        pinned.count(&mut report);
    }
    report.finish();
}
