//! Edits of one name from all peers at once, while processes are killed. Their order is unknown, so each file has a model
//! of its own: the states in which it may be.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::Request;
use pinfold_test_support::scope::{scope, seed};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

const PEERS: usize = 3;
const CLIENTS: u64 = 6;
/// Number of acknowledged edits between two kills.
const EDITS_BETWEEN_KILLS: usize = 15;
const FOLDERS: [&str; 2] = ["here", "there"];
/// The status of `outcome_unknown`.
const UNKNOWN: u16 = 504;

/// The content of a file in each of the [`FOLDERS`], as the seed and the size of its bytes.
type State = [Option<(u64, usize)>; 2];

/// The states in which each file may be. A file with several of them is not changed again.
type Files = BTreeMap<String, Vec<State>>;

/// Returns a request, and the state after it.
fn next_edit(random: &mut StdRng, file: &str, mut state: State) -> (Request, State) {
    let from = random.random_range(0..2);
    let [path, other] = [from, 1 - from].map(|at| format!("/dav/shared/{}/{file}", FOLDERS[at]));
    let request = match (state[from], random.random_range(0..4)) {
        (None, _) | (_, 0) => {
            let (seed, bytes) = (random.random(), *[9, 9, 9, 400_000].choose(random).expect("a size"));
            state[from] = Some((seed, bytes));
            Request::new("PUT", &path).body("application/octet-stream", content::bytes(seed, bytes))
        }
        (Some(_), 1) => {
            state[1 - from] = state[from];
            Request::new("COPY", &path).header("Destination", &other)
        }
        (Some(_), 2) => {
            state[1 - from] = state[from].take();
            Request::new("MOVE", &path).header("Destination", &other)
        }
        (Some(_), _) => {
            state[from] = None;
            Request::new("DELETE", &path)
        }
    };
    (request, state)
}

struct Run {
    cluster: TestCluster,
    acknowledged: AtomicUsize,
    kills_left: AtomicUsize,
}

impl Run {
    async fn edit(&self, client: u64) -> Files {
        let mut random = StdRng::seed_from_u64(seed().wrapping_add(client));
        let mut files = Files::new();
        let mut number = 0;
        while self.kills_left.load(Ordering::Relaxed) > 0 {
            let file = format!("{client}-{number}");
            let states = files.entry(file.clone()).or_insert_with(|| vec![State::default()]);
            let (request, after) = next_edit(&mut random, &file, states[0]);
            match request.send(&self.cluster.peer(random.random_range(0..PEERS)).api).await {
                Ok(reply) if reply.status < 300 => {
                    *states = vec![after];
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                Ok(reply) if reply.status != UNKNOWN => println!("{} {file}: {}", request.method, reply.text()),
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {}
                Ok(_) | Err(_) => states.push(after),
            }
            if states.len() > 1 || random.random_bool(0.2) {
                number += 1;
            }
        }
        files
    }

    async fn let_edits_happen(&self) {
        let goal = self.acknowledged.load(Ordering::Relaxed) + EDITS_BETWEEN_KILLS;
        eventually("edits", || async { (self.acknowledged.load(Ordering::Relaxed) >= goal).then_some(()) }).await;
    }

    async fn kill(&self) {
        let mut random = StdRng::seed_from_u64(seed());
        while self.kills_left.load(Ordering::Relaxed) > 0 {
            self.let_edits_happen().await;
            let peer = self.cluster.peer(random.random_range(0..PEERS));
            match peer.services().nth(random.random_range(0..8)) {
                Some(service) => service.kill().await,
                None => peer.kill().await,
            }
            tokio::time::sleep(Duration::from_millis(random.random_range(0..3000))).await;
            peer.resume().await;
            self.cluster.cluster.wait_ready(TIMEOUT, |_, _| {}).await.expect("a cluster that is ready");
            self.cluster.ctl_prints(0, &["ipfs", "gc"]).await;
            self.kills_left.fetch_sub(1, Ordering::Relaxed);
        }
    }

    async fn assert_has(&self, peer: usize, files: &Files) {
        for (file, states) in files {
            let mut found = Vec::new();
            for folder in FOLDERS {
                let request = Request::new("GET", &format!("/dav/shared/{folder}/{file}"));
                let reply = request.send(&self.cluster.peer(peer).api).await.expect("an answer");
                assert!([200, 404].contains(&reply.status), "{folder}/{file}: {}", reply.text());
                found.push((reply.status == 200).then_some(reply.body));
            }
            let is_found =
                |state: &State| found == state.map(|file| file.map(|(seed, bytes)| content::bytes(seed, bytes)));
            let sizes: Vec<Option<usize>> = found.iter().map(|data| data.as_ref().map(Vec::len)).collect();
            assert!(states.iter().any(is_found), "seed {}: {file} has {sizes:?} instead of {states:?}", seed());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_acknowledged_edit_is_lost_and_no_refused_one_happens() {
    let cluster = TestCluster::start(PEERS as u16).await;
    cluster.ctl_prints(0, &["files", "mkdir", "shared"]).await;
    cluster.ctl_prints(0, &["name", "set", "shared", "--replication=2"]).await;
    for folder in FOLDERS {
        cluster.ctl_prints(0, &["files", "mkdir", &format!("shared/{folder}")]).await;
    }
    let run = Run { cluster, acknowledged: AtomicUsize::new(0), kills_left: AtomicUsize::new(scope().choose(4, 40)) };
    let (files, ()) = tokio::join!(join_all((0..CLIENTS).map(|client| run.edit(client))), run.kill());
    let files: Files = files.into_iter().flatten().collect();
    println!("{:?} edits of {} files", run.acknowledged, files.len());

    // Each copy must be complete by itself.
    run.cluster.settle().await;
    run.cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    for away in 0..PEERS {
        let connector = run.cluster.peer(away).service(ServiceKind::Connector).expect("a connector");
        connector.kill().await;
        run.assert_has((away + 1) % PEERS, &files).await;
        connector.resume().await;
        run.cluster.settle().await;
    }
}
