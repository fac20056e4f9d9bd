//! Asks every peer for its verdict all the time, and checks each "All is well" against facts that do not come from the
//! cluster: which processes run, which lines are up, and which disks have the blocks of some sample files.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ctl::client::{Client, Outcome};
use futures::future::join_all;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::time::Timestamp;
use pinfold_proto::api;
use pinfold_tests::stored;

use crate::attempts::SoakError;
use crate::cluster::Member;
use crate::files::upload;
use crate::health::read_summary;
use crate::report::count;
use crate::world::World;

/// Maximum time for the cluster to notice a defect. A ping is valid for 10 seconds, and is checked every 5 seconds.
pub const NOTICE_TIME: Duration = Duration::from_secs(25);
/// Pause between two rounds of questions, and maximum wait for an answer.
const INTERVAL: Duration = Duration::from_secs(3);
/// Pause between two new sample files. It is shorter than most events, so that some files are placed during each.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(15);
const SAMPLE_LIFETIME_SECONDS: i64 = 300;
/// The findings with which a cluster that is well says that it is about to make or move copies.
const WORK_IN_PROGRESS: [&str; 2] = ["repairing", "spread"];

/// A pinned file of one block.
#[derive(Clone)]
struct Sample {
    piece: u64,
    cid: Vec<u8>,
    expires_at: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Defect {
    ProcessIsDown { peer: String, process: String },
    LineIsDown { peer: String },
    SampleIsInOneZone { piece: u64 },
    SampleIsLost { piece: u64 },
}

/// The current defects, each with the time at which it was first seen.
#[derive(Default)]
struct Defects(BTreeMap<Defect, Instant>);

impl Defects {
    fn update(&mut self, current: Vec<Defect>, now: Instant) {
        self.0.retain(|defect, _| current.contains(defect));
        for defect in current {
            self.0.entry(defect).or_insert(now);
        }
    }

    /// Returns a defect that proves the verdict wrong.
    fn contradiction(&self, verdict: &api::Verdict, asked_at: Instant) -> Option<&Defect> {
        if !verdict.well {
            return None;
        }
        let reports_work = verdict.findings.iter().any(|finding| WORK_IN_PROGRESS.contains(&finding.kind.as_str()));
        let is_reported = |defect: &Defect| reports_work && matches!(defect, Defect::SampleIsInOneZone { .. });
        let overdue = self.0.iter().filter(|(_, since)| **since + NOTICE_TIME <= asked_at);
        overdue.map(|(defect, _)| defect).find(|defect| !is_reported(defect))
    }
}

/// Returns only if a verdict is wrong, or the cluster stops accepting files.
pub async fn run(world: &World<'_>) -> Result<Infallible, SoakError> {
    let samples = RefCell::default();
    tokio::select! {
        ended = add_samples(world, &samples) => ended,
        ended = compare(world, &samples) => ended,
    }
}

async fn add_samples(world: &World<'_>, samples: &RefCell<Vec<Sample>>) -> Result<Infallible, SoakError> {
    let mut piece = world.plan.seed;
    loop {
        piece = piece.wrapping_add(1);
        let expires_at = Timestamp::now().seconds + SAMPLE_LIFETIME_SECONDS;
        let pin = api::RootPinOptions {
            name: Some(format!("sample {piece}")),
            expire_at_seconds: Some(expires_at),
            ..api::RootPinOptions::default()
        };
        let options = api::AddOptions { pin: Some(pin), cid_version: 1, ..api::AddOptions::default() };
        let data = Bytes::from(stored::file(&[piece]));
        let done = world.cluster.ask("add a sample", |client| upload(client, options.clone(), data.clone())).await?;
        samples.borrow_mut().push(Sample { piece, cid: done.root, expires_at });
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}

async fn compare(world: &World<'_>, samples: &RefCell<Vec<Sample>>) -> Result<Infallible, SoakError> {
    let mut defects = Defects::default();
    loop {
        let asked = world.cluster.members();
        let asked_at = Instant::now();
        let answers = join_all(asked.iter().map(|member| verdict_of(world, member))).await;

        // A defect that was there before the question, and is still there now, was there for the answer too.
        samples.borrow_mut().retain(|sample| sample.expires_at > Timestamp::now().seconds);
        let members = world.cluster.members();
        let pinned = samples.borrow().clone();
        let mut current = [of_machines(&members), of_copies(&members, &pinned)].concat();
        let copying = being_copied(world, &pinned, &current).await;
        current.retain(|defect| !copying.contains(defect));
        defects.update(current, Instant::now());

        for (member, answer) in asked.iter().zip(answers) {
            let Some(verdict) = answer else { continue };
            if let Some(defect) = defects.contradiction(&verdict, asked_at) {
                return Err(format!("{} says that all is well, despite {defect:?}", member.name).into());
            }
            count(if verdict.well { &world.report.well_verdicts } else { &world.report.other_verdicts }, 1);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn verdict_of(world: &World<'_>, member: &Member) -> Option<api::Verdict> {
    let answer = tokio::time::timeout(INTERVAL, world.cluster.try_at(member, "read the health", read_summary)).await;
    answer.ok()?.ok()?.verdict
}

/// Returns the missing copies that a peer is fetching. `ctl health` counts these pins, but has no finding for them.
async fn being_copied(world: &World<'_>, samples: &[Sample], defects: &[Defect]) -> Vec<Defect> {
    let steady = world.cluster.steady();
    let check = async |sample: &Sample| {
        let defect =
            Some(Defect::SampleIsInOneZone { piece: sample.piece }).filter(|defect| defects.contains(defect))?;
        let asking =
            world.cluster.try_at(&steady, "read a status", |client| is_being_copied(client, sample.cid.clone()));
        tokio::time::timeout(INTERVAL, asking).await.ok()?.ok()?.then_some(defect)
    };
    join_all(samples.iter().map(check)).await.into_iter().flatten().collect()
}

async fn is_being_copied(client: Client, cid: Vec<u8>) -> Outcome<bool> {
    let status = client.pins().status(api::StatusRequest { cid, ..api::StatusRequest::default() }).await?.into_inner();
    let mut of_peers = status.peers.iter().map(|peer| TrackerStatus::from_proto(peer.status));
    Ok(of_peers.any(|status| matches!(status, TrackerStatus::PinQueued | TrackerStatus::Pinning)))
}

fn of_machines(members: &[Rc<Member>]) -> Vec<Defect> {
    let mut defects = Vec::new();
    for member in members {
        for service in member.peer.services().chain(&member.kubo).filter(|service| service.pid().is_none()) {
            defects.push(Defect::ProcessIsDown { peer: member.name.clone(), process: service.name().to_owned() });
        }
        if member.host.as_ref().is_some_and(|host| host.line().is_down) {
            defects.push(Defect::LineIsDown { peer: member.name.clone() });
        }
    }
    defects
}

fn of_copies(members: &[Rc<Member>], samples: &[Sample]) -> Vec<Defect> {
    let pieces: Vec<u64> = samples.iter().map(|sample| sample.piece).collect();
    let mut zones: BTreeMap<u64, BTreeSet<&str>> = BTreeMap::new();
    for member in members {
        for piece in stored::intact(&member.peer, &pieces) {
            zones.entry(piece).or_default().insert(member.zone);
        }
    }
    let defect_of = |piece| match zones.get(&piece).map_or(0, BTreeSet::len) {
        0 => Some(Defect::SampleIsLost { piece }),
        1 => Some(Defect::SampleIsInOneZone { piece }),
        _ => None,
    };
    pieces.into_iter().filter_map(defect_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const WELL: api::Verdict = api::Verdict { well: true, findings: Vec::new() };

    #[test]
    fn only_a_lasting_defect_contradicts_all_is_well() {
        let start = Instant::now();
        let later = start + NOTICE_TIME;
        let down = Defect::LineIsDown { peer: "peer1".to_owned() };
        let mut defects = Defects::default();
        defects.update(vec![down.clone()], start);
        assert_eq!(defects.contradiction(&WELL, start), None);
        defects.update(vec![down.clone()], later);
        assert_eq!(defects.contradiction(&WELL, later), Some(&down));
        assert_eq!(defects.contradiction(&api::Verdict::default(), later), None);
        defects.update(Vec::new(), later);
        assert_eq!(defects.contradiction(&WELL, later), None);
    }

    #[test]
    fn a_running_repair_excuses_a_missing_copy_but_no_loss() {
        let start = Instant::now();
        let later = start + NOTICE_TIME;
        let finding = api::Finding { kind: "repairing".to_owned(), ..api::Finding::default() };
        let repairing = api::Verdict { well: true, findings: vec![finding] };
        let mut defects = Defects::default();
        defects.update(vec![Defect::SampleIsInOneZone { piece: 1 }], start);
        assert!(defects.contradiction(&WELL, later).is_some());
        assert!(defects.contradiction(&repairing, later).is_none());
        defects.update(vec![Defect::SampleIsLost { piece: 1 }], start);
        assert!(defects.contradiction(&repairing, later).is_some());
    }
}
