//! After a random history, asks `ctl health --without` about a place, really stops it, reads everything and tries a change.

use std::time::Duration;

use futures::future::join_all;
use pinfold_test_support::scope::seed;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content::identity_cid;
use pinfold_tests::stored::{self, AS_PIECES, Damage};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use super::{start_in, wait_until_protected_except};
use crate::joining::{Joined, join};

const PLACES: [(&str, &str); 5] = [("a", "m1"), ("a", "m1"), ("a", "m2"), ("b", "m3"), ("c", "m4")];
/// The peer that joins is in the zone `c`, which therefore never fails.
const FAILING: [&str; 6] = ["a", "b", "m1", "m2", "m3", "m4"];
const ROUNDS: usize = 4;
const EVENTS_PER_ROUND: usize = 6;

#[derive(Debug, PartialEq, Eq)]
struct Consequences {
    unreadable_pins: u64,
    changes_stop: bool,
}

struct History {
    cluster: TestCluster,
    random: StdRng,
    /// The CIDs of the uploads. Each consists of the piece with the number of its position.
    files: Vec<String>,
    is_up: [bool; PLACES.len()],
    joined: Option<Joined>,
    changes: u64,
}

impl History {
    fn any_running(&mut self) -> usize {
        let running: Vec<usize> = (0..PLACES.len()).filter(|at| self.is_up[*at]).collect();
        *running.choose(&mut self.random).unwrap()
    }

    async fn event(&mut self) {
        let at = self.any_running();
        match self.random.random_range(0..8) {
            0..=3 => self.upload(at).await,
            4 if self.is_up.iter().all(|is_up| *is_up) => {
                eprintln!("peer{at} fails");
                self.cluster.peer(at).kill().await;
                self.is_up[at] = false;
                // Sometimes longer than the grace period.
                tokio::time::sleep(Duration::from_secs(self.random.random_range(0..12))).await;
            }
            5 => self.restart_all().await,
            _ => self.damage(at).await,
        }
    }

    /// An upload may be refused while peers are missing.
    async fn upload(&mut self, at: usize) {
        let copies = self.random.random_range(1..=3);
        let query = format!("{AS_PIECES}&replication-min={copies}&replication-max={copies}");
        let answer = self.cluster.rest(at).add(&query, "file", &stored::file(&[self.files.len() as u64])).await;
        if answer.status == 200 && answer.trailer("X-Stream-Error").concat().is_empty() {
            self.files.push(answer.lines::<Value>().pop().unwrap()["cid"].as_str().unwrap().to_owned());
        }
    }

    /// Damages a copy that has two others. Nobody can predict with damage that has not been found, so it is looked for.
    async fn damage(&mut self, at: usize) {
        let copies =
            |piece: &u64| (0..PLACES.len()).filter(|at| stored::has_all(self.cluster.peer(*at), &[*piece])).count();
        let mut spare = (0..self.files.len() as u64).filter(|piece| copies(piece) >= 3);
        if let Some(piece) = spare.find(|piece| stored::damage(self.cluster.peer(at), *piece, Damage::FlipBit)) {
            eprintln!("piece {piece} is damaged on peer{at}");
            self.cluster.run_ctl(at, &["pin", "verify", &self.files[piece as usize]]).await;
        }
    }

    async fn restart_all(&mut self) {
        join_all((0..PLACES.len()).filter(|at| !self.is_up[*at]).map(|at| self.cluster.peer(at).resume())).await;
        self.is_up.fill(true);
        self.cluster.cluster.wait_ready(pinfold_tests::cluster::TIMEOUT, |_, _| {}).await.unwrap();
    }

    /// Returns the predicted and the actual consequences, unless no peer would be left to ask.
    async fn predict_and_stop(&mut self, place: &str) -> Option<(Consequences, Consequences)> {
        let is_there = |at: &usize| PLACES[*at].0 == place || PLACES[*at].1 == place;
        let survivor = (0..PLACES.len()).find(|at| self.is_up[*at] && !is_there(at))?;
        let asked = self.any_running();
        let (code, out, _) = self.cluster.run_ctl(asked, &["--enc", "json", "health", "--without", place]).await;
        join_all((0..PLACES.len()).filter(is_there).map(|at| self.cluster.peer(at).kill())).await;
        (0..PLACES.len()).filter(is_there).for_each(|at| self.is_up[at] = false);

        let outage = &serde_json::from_str::<Value>(&out).unwrap()["outages"][0];
        assert_eq!(code, i32::from(outage["safe"] == false), "{out}");
        let pins = |field: &str| outage[field].as_u64().unwrap();
        let unreadable_pins = pins("unreadable_pins") + pins("other_unreadable_pins");
        let predicted = Consequences { unreadable_pins, changes_stop: outage["changes_stop"] == true };

        let mut unreadable_pins = 0;
        for (piece, cid) in (0..).zip(&self.files) {
            let content = crate::content::cat(&self.cluster, survivor, cid).await;
            unreadable_pins += u64::from(content != Some(stored::file(&[piece])));
        }
        self.changes += 1;
        let cid = identity_cid(&format!("change {}", self.changes)).to_string();
        let add = ["pin", "add", "--no-status", "--replication", "-1", &cid];
        let change = || async { (self.cluster.run_ctl(survivor, &add).await.0 == 0).then_some(()) };
        let changes_stop = if predicted.changes_stop {
            change().await.is_none() && change().await.is_none()
        } else {
            eventually("a change, as predicted", change).await;
            false
        };
        let actual = Consequences { unreadable_pins, changes_stop };
        eprintln!("without {place}: predicted {predicted:?}, actual {actual:?}");
        Some((predicted, actual))
    }

    /// A peer that has failed often gets no copies for up to an hour, even if they would spread a pin better.
    async fn wait_until_protected(&self) -> Value {
        let awaits_stable_peer = |finding: &Value, all: &[Value]| {
            finding["kind"] == "spread" && all.iter().any(|other| other["subject"] == "flapping")
        };
        wait_until_protected_except(&self.cluster, 0, awaits_stable_peer).await
    }

    /// Waits for full protection, and deletes the blocks of former holders, which no prediction counts on.
    async fn settle(&mut self) {
        self.restart_all().await;
        self.wait_until_protected().await;
        eventually("the end of all moves", || async {
            self.cluster.run_ctl(0, &["ipfs", "gc"]).await;
            let mut differences = Vec::new();
            for (piece, cid) in (0..).zip(&self.files) {
                let pin = self.cluster.rest(0).get(&format!("/allocations/{cid}")).await.json();
                for at in 0..PLACES.len() {
                    let peer = self.cluster.peer(at);
                    let is_holder = pin["allocations"].as_array().unwrap().contains(&peer.peer_id.to_string().into());
                    if is_holder != stored::has_all(peer, &[piece]) {
                        differences.push(format!("piece {piece} on peer{at}, which is a holder: {is_holder}"));
                    }
                }
            }
            progress(differences).is_empty()
        })
        .await;
        self.wait_until_protected().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn a_prediction_is_never_too_good_and_is_exact_once_the_cluster_has_settled() {
    eprintln!("PINFOLD_CHAOS_SEED={}", seed());
    let mut history = History {
        cluster: start_in(&PLACES, "5s").await,
        random: StdRng::seed_from_u64(seed()),
        files: Vec::new(),
        is_up: [true; PLACES.len()],
        joined: None,
        changes: 0,
    };
    let joins_in = history.random.random_range(0..ROUNDS);
    for round in 0..ROUNDS {
        if round == joins_in {
            history.joined = Some(join(&history.cluster, &["--zone", "c", "--set", "cluster.machine=m5"]).await);
        }
        for _ in 0..EVENTS_PER_ROUND {
            history.event().await;
        }
        let place = *FAILING.choose(&mut history.random).unwrap();
        if let Some((predicted, actual)) = history.predict_and_stop(place).await {
            assert!(predicted.unreadable_pins >= actual.unreadable_pins);
        }

        history.settle().await;
        let place = *FAILING.choose(&mut history.random).unwrap();
        let (predicted, actual) = history.predict_and_stop(place).await.unwrap();
        assert_eq!(predicted, actual, "without {place}");
        history.settle().await;
    }

    let health = history.wait_until_protected().await;
    let is_spread = health["findings"].as_array().unwrap().iter().all(|finding| finding["kind"] != "spread");
    for outage in health["survival"]["outages"].as_array().unwrap() {
        assert!(!is_spread || outage["unreadable_pins"] == outage["single_copy_pins"], "{outage}");
        assert!(outage["scope"] == "zone" || outage["changes_stop"] == false, "{outage}");
    }
}
