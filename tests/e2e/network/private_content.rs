//! Stock Kubo, Helia and HTTP clients ask a public cluster for private content, while a router, a DHT and a webhook record
//! what they hear of it.

use std::sync::{Arc, Mutex};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use cid::Cid;
use futures::future::join_all;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::internet::{Internet, Machine};
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::Need;
use pinfold_tests::raw::OpenUpload;
use pinfold_tests::stored::{self, Damage, PIECE_ARGUMENTS};
use pinfold_tests::{content, router};
use serde_json::json;

use super::{cluster, dht, helia};
use crate::notifications::Receiver;
use crate::privacy::{add, assert_hidden, piece_cid};

/// The time for which an IPFS node waits for a private block, after it has got a public one from the same peers.
const PROBE_MS: u32 = 1500;
const PRIVATE_PIECES: [u64; 4] = [1, 2, 3, 4];
const PUBLIC_PIECES: [u64; 2] = [4, 5];

struct Strangers {
    kubo: KuboNode,
    helia: Machine,
    bootstrap: String,
    public: String,
    private: Vec<String>,
}

impl Strangers {
    async fn get_nothing(&self, cluster: &TestCluster, phase: &str) {
        println!("asking {phase}");
        let timeout = format!("--timeout={PROBE_MS}ms");
        let as_kubo = async {
            self.kubo.run(&["repo", "gc"]).await;
            for peer in 0..cluster.len() {
                self.kubo.run(&["swarm", "connect", &super::address(cluster, peer).await]).await;
            }
            assert!(self.kubo.try_run(&["cat", &self.public]).await.unwrap() == stored::file(&PUBLIC_PIECES));
            let asked = self.private.iter().map(async |cid| self.kubo.try_run(&["block", "get", &timeout, cid]).await);
            assert!(join_all(asked).await.iter().all(Result::is_err), "Kubo gets a private block {phase}");
        };
        let as_helia = async {
            let cids = [&self.bootstrap, &self.public].into_iter().chain(&self.private).map(String::as_str);
            let got = helia(&self.helia, &Vec::from_iter(cids), &[("PROBE_MS", &PROBE_MS.to_string())]).await;
            assert_eq!(got, self.public, "{phase}");
        };
        tokio::join!(assert_hidden(cluster, &self.private), as_kubo, as_helia);
    }
}

async fn wait_for_copies(cluster: &TestCluster, cid: &str) -> Vec<usize> {
    cluster.ctl_prints(0, &["pin", "add", "--wait", cid]).await;
    eventually("two copies", || async {
        let holders = (0..cluster.len()).filter(|peer| stored::has_all(cluster.peer(*peer), &PRIVATE_PIECES));
        Some(holders.collect::<Vec<_>>()).filter(|holders| holders.len() >= 2)
    })
    .await
}

// guarantees: S18
#[tokio::test(flavor = "multi_thread")]
async fn strangers_get_no_private_block_and_hear_no_private_cid() {
    let name = "network::private_content::strangers_get_no_private_block_and_hear_no_private_cid";
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::Helia]) else { return };
    let servers = dht(&internet, 2).await;
    servers[0].run(&["log", "level", "dht", "debug"]).await;
    let bootstrap = [servers[0].address().await];
    let heard = Arc::new(Mutex::new(Vec::new()));
    let recorder = heard.clone();
    let record = move |cid: &str| {
        recorder.lock().unwrap().push(cid.to_owned());
        None
    };
    let (webhook, webhook_url) = Receiver::start().await;
    let settings = vec![
        ("ipfs.routers", json!([router::serve("application/json", record).await])),
        ("ipfs.embedded.announce", json!("blocks")),
        ("monitor.notify_url", json!(webhook_url)),
        ("monitor.notify_after", json!("1s")),
    ];
    let cluster = cluster(3, "public", &bootstrap, settings).await;

    let public = add(&cluster, &PUBLIC_PIECES, &["--replication=-1"]).await;
    let root = add(&cluster, &PRIVATE_PIECES, &["--only-hash"]).await;
    // Enough data follows the pieces for the peers to write them.
    let unfinished = [stored::file(&[11, 12]), content::bytes(13, 20_000_000)].concat();
    let asks_everybody = [("Internal.Bitswap.BroadcastControl.Enable", json!(false))];
    let strangers = Strangers {
        kubo: KuboNode::start(Some(internet.server()), &asks_everybody, None).await,
        helia: internet.server(),
        bootstrap: bootstrap[0].clone(),
        public: public.clone(),
        private: [1, 2, 3, 11].map(piece_cid).into_iter().chain([root.clone()]).collect(),
    };

    let line = format!("POST /add?private=true&raw-leaves=true&{}", PIECE_ARGUMENTS[1].trim_start_matches('-'));
    let upload = OpenUpload::begin(&cluster.peer(0).api, &line, &unfinished).await;
    eventually("the first blocks", || async {
        (0..3).any(|peer| stored::has_all(cluster.peer(peer), &[11])).then_some(())
    })
    .await;
    add(&cluster, &PRIVATE_PIECES, &["--private", "--replication=2", "--allocations=peer0,peer1"]).await;
    strangers.get_nothing(&cluster, "during an upload").await;
    drop(upload);

    assert_eq!(wait_for_copies(&cluster, &root).await, [0, 1]);
    assert!(stored::damage(cluster.peer(0), 1, Damage::FlipBit));
    let repair = async { cluster.ctl_prints(0, &["pin", "verify", &root]).await };
    tokio::join!(repair, strangers.get_nothing(&cluster, "during a repair"));
    cluster.ctl_prints(0, &["pin", "explain", &root]).await;

    for phase in ["after a restart", "after a rebuild"] {
        cluster.peer(1).kill().await;
        if phase == "after a rebuild" {
            std::fs::write(cluster.peer(1).folder.join("ipfs/store.db.is-damaged"), "").unwrap();
        }
        cluster.peer(1).resume().await;
        cluster.peer(1).wait_ready(TIMEOUT, |_| {}).await.unwrap();
        strangers.get_nothing(&cluster, phase).await;
    }

    cluster.ctl_prints(0, &["pin", "move", &root, "--to=peer1,peer2"]).await;
    strangers.get_nothing(&cluster, "during a move").await;
    eventually("the new copy", || async { stored::has_all(cluster.peer(2), &PRIVATE_PIECES).then_some(()) }).await;
    let backups = tempfile::tempdir().unwrap();
    cluster.ctl_prints(0, &["backup", "push", backups.path().to_str().unwrap()]).await;

    cluster.ctl_prints(0, &["pin", "rm", "--wait", &root]).await;
    strangers.get_nothing(&cluster, "after a removal").await;
    cluster.ctl_prints(0, &["pin", "restore", "--wait", &root]).await;
    strangers.get_nothing(&cluster, "after an undo").await;
    cluster.ctl_prints(0, &["pin", "rm", "--purge", "--wait", &root]).await;
    cluster.ctl_prints(0, &["backup", "restore", "--force", backups.path().to_str().unwrap()]).await;
    let holders = wait_for_copies(&cluster, &root).await;
    strangers.get_nothing(&cluster, "after a restore").await;

    // The peers now look for a lost block, and report the loss.
    holders.iter().for_each(|peer| assert!(stored::damage(cluster.peer(*peer), 2, Damage::FlipBit)));
    assert_ne!(cluster.run_ctl(0, &["pin", "verify", &root]).await.0, 0);
    webhook.wait_for("Alert", "pin").await;

    // This shows that the router and the DHT record what they are asked for.
    let absent = content::absent_cid(1).to_string();
    cluster.ctl_prints(0, &["pin", "add", "--no-status", &absent]).await;
    let hash = |cid: &str| cid.parse::<Cid>().ok().map(|cid| cid.hash().to_bytes());
    let router_has = |cid: &str| heard.lock().unwrap().iter().any(|asked| hash(asked) == hash(cid));
    let dht_requests = |cid: &str| {
        let key = BASE64_STANDARD.encode(hash(cid).unwrap());
        let log = servers[0].log();
        log.lines().filter(|line| line.contains(&key)).map(str::to_owned).collect::<Vec<_>>().join("\n")
    };
    let addresses = join_all((0..3).map(|peer| super::address(&cluster, peer))).await;
    let dht_has = |cid: &str| {
        let requests = dht_requests(cid);
        addresses.iter().any(|address| requests.contains(address.rsplit('/').next().unwrap()))
    };
    eventually("requests for public content", || async { (router_has(&absent) && dht_has(&public)).then_some(()) })
        .await;
    for cid in &strangers.private {
        assert!(!router_has(cid) && !dht_has(cid), "{cid}: {}", dht_requests(cid));
        assert!(!webhook.texts().contains(cid), "{}", webhook.texts());
    }
}
