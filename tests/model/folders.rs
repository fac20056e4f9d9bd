//! One edited name with two copies on three peers, whose edits meet purges, changes of privacy, absent peers and restores.
//! Each file has content of its own, so the model needs only the state of each file.

use std::collections::BTreeMap;
use std::path::Path;

use futures::FutureExt as _;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::{Reply, Request};
use pinfold_test_support::scope::{scope, seed};
use pinfold_test_support::wait::{Wait, eventually};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};

const PEERS: usize = 3;
const FILE_BYTES: usize = 20_000;
const RANDOM_STEPS: usize = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Put,
    Remove,
    /// `ctl name prune --purge`
    Purge,
    SetPrivate(bool),
    Collect,
    /// Kills a holder of the name.
    TakeAway,
    Return,
    /// The absent peer is removed, and joins again with its disk.
    Rejoin,
    /// Restores a backup into a new cluster, and goes on with that one.
    Restore,
}

use Step::{Collect, Purge, Put, Rejoin, Remove, Restore, Return, SetPrivate, TakeAway};

/// A purge beside a stand-in, on a peer that rejoins, and before a restore.
const FIXED_STEPS: [Step; 13] =
    [Put, SetPrivate(false), Put, TakeAway, Remove, Put, SetPrivate(true), Purge, Rejoin, Put, Restore, Put, Remove];
const KINDS: [Step; 14] = [
    Put,
    Put,
    Put,
    Remove,
    Remove,
    Purge,
    SetPrivate(true),
    SetPrivate(false),
    Collect,
    TakeAway,
    TakeAway,
    Return,
    Rejoin,
    Restore,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Present,
    /// It was put while a peer was away, so both other peers must have it.
    OnBothOthers,
    /// It may be on a disk, and may be served unless the name is private.
    Removed,
    Purged,
}

struct Run {
    cluster: TestCluster,
    random: StdRng,
    /// The CID and the state of each file, by its number.
    files: BTreeMap<u64, (String, State)>,
    is_private: bool,
    away: Option<usize>,
}

impl Run {
    async fn start(seed: u64) -> Run {
        let cluster = TestCluster::start(PEERS as u16).await;
        cluster.ctl_prints(0, &["files", "mkdir", "album"]).await;
        cluster.ctl_prints(0, &["name", "set", "album", "--replication=2"]).await;
        cluster.settle().await;
        Run { cluster, random: StdRng::seed_from_u64(seed), files: BTreeMap::new(), is_private: true, away: None }
    }

    fn running(&self) -> Vec<usize> {
        (0..PEERS).filter(|peer| Some(*peer) != self.away).collect()
    }

    fn with_state(&self, states: &[State]) -> Vec<u64> {
        self.files.iter().filter(|(_, (_, state))| states.contains(state)).map(|(number, _)| *number).collect()
    }

    fn change_states(&mut self, from: State, to: State) {
        self.files.values_mut().filter(|(_, state)| *state == from).for_each(|(_, state)| *state = to);
    }

    /// An edit is refused for some seconds after a holder has failed.
    async fn dav(&self, peer: usize, request: Request) -> Reply {
        let send =
            || async { request.send(&self.cluster.peer(peer).api).await.ok().filter(|reply| reply.status != 503) };
        let reply = eventually("an answer to an edit", send).await;
        assert!(reply.status < 300, "{} {}: {}", request.method, request.target, reply.text());
        reply
    }

    async fn step(&mut self, step: Step) {
        let peer = *self.running().choose(&mut self.random).expect("a peer");
        println!("peer {peer}: {step:?}");
        match (step, self.away) {
            (Put, _) => self.put(peer).await,
            (Remove, _) => {
                let present = self.with_state(&[State::Present, State::OnBothOthers]);
                let Some(number) = present.into_iter().choose(&mut self.random) else { return };
                self.dav(peer, Request::new("DELETE", &format!("/dav/album/{number}"))).await;
                self.files.entry(number).and_modify(|(_, state)| *state = State::Removed);
            }
            (Purge, _) => {
                self.cluster.ctl_prints(peer, &["name", "prune", "--purge", "album"]).await;
                self.change_states(State::Removed, State::Purged);
            }
            (SetPrivate(is_private), _) => {
                let flag = if is_private { "--private" } else { "--public" };
                self.cluster.ctl_prints(peer, &["name", "set", "album", flag]).await;
                self.is_private = is_private;
            }
            // It reports an absent peer as an error.
            (Collect, _) => drop(self.cluster.run_ctl(peer, &["ipfs", "gc"]).await),
            (TakeAway, None) => self.take_away().await,
            (Return | Rejoin, Some(away)) => self.bring_back(away, peer, step).await,
            (Restore, None) => self.restore(peer).await,
            (TakeAway | Restore, Some(_)) | (Return | Rejoin, None) => return,
        }
        self.check().await;
    }

    async fn put(&mut self, peer: usize) {
        let number = self.files.len() as u64;
        let path = format!("/dav/album/{number}");
        self.dav(peer, Request::new("PUT", &path).body("image/jpeg", content::bytes(number, FILE_BYTES))).await;
        let cid = self.dav(peer, Request::new("HEAD", &path)).await.header("etag").concat().replace('"', "");
        self.files.insert(number, (cid, if self.away.is_some() { State::OnBothOthers } else { State::Present }));
    }

    async fn take_away(&mut self) {
        let root = self.cluster.rest(0).get("/names/album").await.json()["cid"].as_str().expect("a CID").to_owned();
        let holders = self.cluster.rest(0).allocations().await.remove(&root).and_then(|pin| pin.allocations);
        let holder = holders.expect("holders").choose(&mut self.random).expect("a holder").parse().expect("an ID");
        let away = self.cluster.index_of(&holder);
        self.cluster.peer(away).kill().await;
        self.away = Some(away);
        self.cluster.leader(&self.running()).await;
    }

    async fn bring_back(&mut self, away: usize, other: usize, how: Step) {
        if how == Rejoin {
            let id = self.cluster.peer(away).peer_id.to_string();
            self.cluster.ctl_prints(other, &["peers", "rm", "--force", &id]).await;
            let invitation = ctl_on(&self.cluster.peer(other).folder, &["peers", "invite"]).await;
            let invitation = invitation.split_whitespace().find(|word| word.starts_with("pinfold-invite-"));
            ctl_on(&self.cluster.peer(away).folder, &["rejoin", "--force", invitation.expect("an invitation")]).await;
        }
        self.cluster.peer(away).resume().await;
        self.cluster.cluster.wait_ready(TIMEOUT, |_, _| {}).await.expect("a cluster that is ready");
        self.away = None;
        self.change_states(State::OnBothOthers, State::Present);

        // Neither a purge nor privacy waits for an approval.
        self.check_files().await;
        let approve = || self.cluster.run_ctl(other, &["approve", "--all"]).map(|_| false);
        tokio::select! {
            () = self.cluster.settle() => {}
            failure = Wait::new("a settled cluster").until(approve) => panic!("{failure:?}"),
        }
    }

    async fn restore(&mut self, peer: usize) {
        let folder = tempfile::tempdir().expect("a folder");
        let target = folder.path().to_str().expect("text");
        self.cluster.ctl_prints(peer, &["backup", "push", target]).await;
        self.cluster = TestCluster::start(PEERS as u16).await;
        self.cluster.ctl_prints(peer, &["backup", "restore", target]).await;
    }

    async fn is_readable(&self, peer: usize, number: u64) -> bool {
        let read = Request::line(&format!("POST /api/v0/cat?offline=true&arg={}", self.files[&number].0));
        let reply = read.send(&self.cluster.port(peer, "api.ipfsproxy")).await;
        reply.is_ok_and(|reply| reply.body == content::bytes(number, FILE_BYTES))
    }

    async fn is_served(&self, peer: usize, number: u64) -> bool {
        let read = Request::line(&format!("GET /ipfs/{}", self.files[&number].0));
        read.send(&self.cluster.port(peer, "ipfs.gateway")).await.expect("an answer").status == 200
    }

    async fn check(&self) {
        if self.away.is_none() {
            self.cluster.settle().await;
        }
        self.check_files().await;

        let running = self.running();
        let new_files = self.with_state(&[State::OnBothOthers]);
        for (stopped, other) in [(running[0], running[1]), (running[1], running[0])] {
            if new_files.is_empty() {
                break;
            }
            let connector = self.cluster.peer(stopped).service(ServiceKind::Connector).expect("a connector");
            connector.kill().await;
            for number in &new_files {
                assert!(self.is_readable(other, *number).await, "peer {other} lacks file {number}");
            }
            connector.resume().await;
            let is_ready = || async { self.cluster.run_ctl(stopped, &["health", "ready"]).await.0 == 0 };
            eventually("the connector", is_ready).await;
        }
    }

    async fn check_files(&self) {
        for peer in self.running() {
            for (number, (_, state)) in &self.files {
                let is_present = matches!(state, State::Present | State::OnBothOthers);
                let agrees = || async {
                    let (is_readable, is_served) =
                        (self.is_readable(peer, *number).await, self.is_served(peer, *number).await);
                    match state {
                        _ if is_present => is_readable && is_served != self.is_private,
                        State::Purged => !is_readable && !is_served,
                        _ => !(is_served && self.is_private),
                    }
                };
                eventually(&format!("file {number}, which is {state:?}, at peer {peer}"), agrees).await;
            }
        }
    }
}

/// Runs `ctl` on the machine of a peer.
async fn ctl_on(folder: &Path, arguments: &[&str]) -> String {
    let mut command = tokio::process::Command::new(TestCluster::ctl());
    let output = command.arg("--config").arg(folder).args(arguments).output().await.expect("ctl");
    assert!(output.status.success(), "ctl {arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edited_folder_agrees_with_its_model() {
    let mut run = Run::start(0).await;
    for step in FIXED_STEPS {
        run.step(step).await;
    }
    drop(run);

    for seed in (seed()..).take(scope().choose(0, 5)) {
        println!("seed {seed}");
        let mut run = Run::start(seed).await;
        for _ in 0..RANDOM_STEPS {
            let step = *KINDS.choose(&mut run.random).expect("a step");
            run.step(step).await;
        }
    }
}
