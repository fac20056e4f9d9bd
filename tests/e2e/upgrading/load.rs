//! The clients that use a cluster during its upgrade.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use pinfold_common::formats::json::AddedJson;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::rest::Rest;
use tokio::sync::{RwLock, RwLockWriteGuard};

use super::customers::{Customers, page};
use super::stock::{Stock, small_file};

/// Pause of a client between two pins.
const PAUSE: Duration = Duration::from_millis(20);
/// Number of pins that a client creates for each file that it uploads.
const PINS_PER_FILE: usize = 100;
/// Number of pins that must succeed before the next peer is upgraded.
const PINS_PER_STEP: usize = 200;

/// Clients that use all peers in turn. Like a load balancer, they send no requests to a peer that is being upgraded.
pub struct Load {
    peers: Vec<RwLock<Apis>>,
    /// The folder from which the clients read.
    root: String,
    is_over: AtomicBool,
    pins: AtomicUsize,
}

pub struct Apis {
    rest: Rest,
    /// The address of the IPFS gateway.
    gateway: String,
}

/// What a client has done.
#[derive(Default)]
pub struct Done {
    pub pinned: BTreeSet<String>,
    pub unpinned: BTreeSet<String>,
    /// Contents by CID.
    pub files: BTreeMap<String, String>,
}

impl Load {
    pub fn new(cluster: &TestCluster, stock: &Stock, token: &str) -> Load {
        let apis = |at| {
            RwLock::new(Apis { rest: cluster.rest(at).with_token(token), gateway: cluster.port(at, "ipfs.gateway") })
        };
        Load {
            peers: (0..cluster.len()).map(apis).collect(),
            root: stock.root.clone(),
            is_over: AtomicBool::new(false),
            pins: AtomicUsize::new(0),
        }
    }

    /// The peer gets no requests until the result is dropped.
    pub async fn avoid(&self, peer: usize) -> RwLockWriteGuard<'_, Apis> {
        self.peers[peer].write().await
    }

    pub fn end(&self) {
        eprintln!("{} rounds of requests have succeeded", self.pins.load(Ordering::Relaxed));
        self.is_over.store(true, Ordering::Relaxed);
    }

    /// Sends requests until `is_over` is set. Each request must succeed at the first attempt.
    pub async fn client(&self, number: usize) -> Done {
        let mut done = Done::default();
        for n in 0_usize.. {
            if self.is_over.load(Ordering::Relaxed) {
                break;
            }
            let Ok(apis) = self.peers[(number + n) % self.peers.len()].try_read() else { continue };
            let Apis { rest, gateway } = &*apis;
            let (path, data) = small_file((n * 7919 + number) as u64);
            let read = Rest::new(gateway).get(&format!("/ipfs/{}/{path}", self.root)).await;
            assert!(read.body == data, "{path}: {} {}", read.status, read.text());
            assert_eq!(page(gateway).await, Customers::CURRENT_PAGE);

            let cid = content::identity_cid(&format!("client {number} pin {n}")).to_string();
            let pin = format!("/pins/{cid}");
            let pinned = rest.post(&format!("{pin}?replication-min=1&replication-max=2")).await;
            assert_eq!(pinned.status, 200, "pin {n} of client {number}: {}", pinned.text());
            assert_eq!(rest.status(&cid).await.cid, cid);
            if n.is_multiple_of(3) {
                let unpinned = rest.delete(&pin).await;
                assert_eq!(unpinned.status, 200, "unpin {n} of client {number}: {}", unpinned.text());
                done.unpinned.insert(cid);
            } else {
                done.pinned.insert(cid);
            }
            if n.is_multiple_of(PINS_PER_FILE) {
                let text = format!("file {n} of client {number}");
                let added = rest.add("replication-min=1&replication-max=2", "file.txt", text.as_bytes()).await;
                assert_eq!(added.status, 200, "{text}: {}", added.text());
                let root = added.lines::<AddedJson>().pop().and_then(|file| file.cid);
                done.files.insert(root.unwrap_or_else(|| panic!("{text}: {}", added.text())), text);
            }
            self.pins.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(PAUSE).await;
        }
        done
    }

    pub async fn more_pins(&self) {
        let enough = self.pins.load(Ordering::Relaxed) + PINS_PER_STEP;
        eventually("more pins", || async { progress(self.pins.load(Ordering::Relaxed)) >= enough }).await;
    }
}
