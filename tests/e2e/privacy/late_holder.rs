//! What a late holder has served to strangers must leave the caches of the other peers when it obeys.

use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::Request;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};

use super::{add, ask_gateway, piece_cid};

#[tokio::test(flavor = "multi_thread")]
async fn caches_forget_a_pin_that_has_become_private() {
    let late = LateHolder::start().await;

    late.cache_after(&["pin", "add", "--no-status", "--private", &late.cid]).await;

    late.assert_hidden_when_holder_returns().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn caches_forget_a_private_part_of_a_public_pin_that_is_removed() {
    let late = LateHolder::start().await;
    add(&late.cluster, &[1, 3], &["--private", "--replication=1", &format!("--allocations=peer{}", late.holder)]).await;

    late.cache_after(&["pin", "rm", "--no-status", &late.cid]).await;

    late.assert_hidden_when_holder_returns().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_with_an_edit_empties_its_cache_without_its_consensus_service() {
    let late = LateHolder::start().await;
    late.cluster.ctl_prints(late.other(), &["files", "mkdir", "site/folder"]).await;
    late.cache_after(&["pin", "add", "--no-status", "--private", &late.cid]).await;

    late.cluster.peer(late.other()).service(ServiceKind::Consensus).unwrap().stop().await;

    late.assert_hidden_when_holder_returns().await;
}

/// A follower with the only copy of a public pin, which has the first piece.
struct LateHolder {
    cluster: TestCluster,
    holder: usize,
    cid: String,
}

impl LateHolder {
    async fn start() -> LateHolder {
        let cluster = TestCluster::start(3).await;
        let holder = (cluster.leader(&[0, 1, 2]).await + 1) % 3;
        let cid = add(&cluster, &[1, 2], &["--replication=1", &format!("--allocations=peer{holder}")]).await;
        LateHolder { cluster, holder, cid }
    }

    /// The follower that caches the first piece.
    fn other(&self) -> usize {
        (self.holder + 1) % 3
    }

    async fn status(&self) -> u16 {
        let request = Request::line(&format!("GET /ipfs/{}?format=raw", piece_cid(1)));
        ask_gateway(&self.cluster, self.other(), request).await.status
    }

    /// Runs a command that the holder misses.
    async fn cache_after(&self, command: &[&str]) {
        self.cluster.peer(self.holder).service(ServiceKind::Consensus).unwrap().stop().await;
        self.cluster.ctl_prints(self.other(), command).await;
        // A connector that has started keeps blocks for the longest time.
        let connector = self.cluster.peer(self.other()).service(ServiceKind::Connector).unwrap();
        connector.stop().await;
        connector.resume().await;
        self.cluster.peer(self.other()).wait_ready(TIMEOUT, |_| {}).await.unwrap();
        eventually("the late holder serves", || async { self.status().await == 200 }).await;
    }

    async fn assert_hidden_when_holder_returns(&self) {
        self.cluster.peer(self.holder).service(ServiceKind::Consensus).unwrap().resume().await;
        eventually("the cache is empty", || async { self.status().await != 200 }).await;
    }
}
