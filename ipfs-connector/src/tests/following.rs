//! Tests the stream of statuses from which all gateways update their search indexes, and the changes of the list of
//! incomplete copies.

use std::collections::HashMap;

use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::connector::incomplete_copy::Activity;
use pinfold_proto::connector::{
    FollowStatusCall, IncompleteCall, IncompleteCopy, IncompleteReply, RecoverCall, StatusCursor,
};
use pinfold_test_support::wait::eventually;
use tokio::sync::Mutex;

use super::node::{Plan, TestNode};
use super::{Connector, TestPeer, WAIT_TIMEOUT, cid};
use crate::node::NodeError;

/// More pins than one message contains.
const PINS: u32 = 1_200;

/// What a client knows from the stream alone.
#[derive(Default)]
struct Follower {
    statuses: HashMap<Vec<u8>, TrackerStatus>,
    cursor: Option<StatusCursor>,
}

impl Follower {
    /// Connects, and receives messages until the pins with these numbers have the expected statuses.
    async fn follow(&mut self, connector: &Connector, expected: &[(u32, TrackerStatus)]) {
        let is_known = self.cursor.is_some();
        let call = FollowStatusCall { cursor: self.cursor };
        let mut stream = connector.tracker().follow(call).await.unwrap().into_inner();
        let receiving = async {
            while !expected.iter().all(|(number, status)| self.statuses.get(&cid(*number).to_bytes()) == Some(status)) {
                let reply = stream.message().await.unwrap().expect("the stream has no end");
                assert!(!is_known || reply.page.is_none(), "a known follower gets only changes");
                self.cursor = reply.cursor.or(self.cursor);
                let statuses = reply.infos.into_iter().map(|info| (info.cid, TrackerStatus::from_proto(info.status)));
                self.statuses.extend(statuses);
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, receiving).await.expect("the follower learns all statuses");
    }
}

// guarantees: N2
#[tokio::test(flavor = "multi_thread")]
async fn followers_learn_the_last_status_of_each_pin_also_after_a_reconnect() {
    use TrackerStatus::{Pinned, Unpinned};
    let peer = TestPeer::new().await;
    let connector = peer.start(TestNode::new()).await;
    let (mut one, mut other) = (Follower::default(), Follower::default());
    let pinned: Vec<(u32, TrackerStatus)> = (0..PINS).map(|number| (number, Pinned)).collect();
    peer.pinset.put((0..PINS).map(|number| peer.local_pin(&cid(number))));
    tokio::join!(one.follow(&connector, &pinned), other.follow(&connector, &pinned));

    peer.pinset.remove(&cid(0).to_bytes());
    peer.pinset.put([peer.local_pin(&cid(PINS))]);
    let changed = [(0, Unpinned), (PINS, Pinned)];
    tokio::join!(one.follow(&connector, &changed), other.follow(&connector, &changed));
    connector.stop().await;
}

/// What a caller of `Incomplete` knows from its replies.
#[derive(Default)]
struct Listener {
    copies: HashMap<Vec<u8>, IncompleteCopy>,
    cursor: Option<StatusCursor>,
}

impl Listener {
    async fn ask(&mut self, connector: &Connector, min_index: u64, limit: u32) -> IncompleteReply {
        let call = IncompleteCall { min_index, cursor: self.cursor, limit };
        let reply = connector.holdings().incomplete(call).await.unwrap().into_inner();
        self.copies.retain(|cid, _| reply.only_changes && !reply.ended.contains(cid));
        self.copies.extend(reply.copies.iter().map(|copy| (copy.cid.clone(), copy.clone())));
        self.cursor = reply.cursor;
        reply
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_changes_of_the_incomplete_copies_add_up_to_their_whole_list() {
    const FAILING: u32 = 20;
    let (mut peer, node) = (TestPeer::new().await, TestNode::new());
    peer.max_attempts = 1;
    for number in 0..FAILING {
        node.plan(&cid(number), Plan::Fail(NodeError::Other("no".to_owned())));
    }
    node.plan(&cid(FAILING), Plan::Hang);
    let connector = peer.start(node.clone()).await;
    let index = peer.pinset.put((0..FAILING).map(|number| peer.local_pin(&cid(number))));
    let listener = Mutex::new(Listener::default());
    eventually("a list that no longer changes", async || {
        let mut listener = listener.lock().await;
        let reply = listener.ask(&connector, index, 0).await;
        let given_up = listener.copies.values().filter(|copy| copy.activity() == Activity::GivenUp).count();
        reply.only_changes && reply.copies.is_empty() && given_up == FAILING as usize
    })
    .await;
    let mut listener = listener.into_inner();

    node.unplan(&cid(0));
    connector.tracker().recover(RecoverCall { cid: cid(0).to_bytes() }).await.unwrap();
    peer.pinset.remove(&cid(1).to_bytes());
    let index = peer.pinset.put([peer.remote_pin(&cid(2)), peer.local_pin(&cid(FAILING))]);
    connector.until(&cid(0), TrackerStatus::Pinned).await;
    connector.until(&cid(FAILING), TrackerStatus::Pinning).await;

    let changes = listener.ask(&connector, index, 0).await;
    assert!(changes.only_changes && changes.copies.len() == 1 && changes.index >= Some(index), "{changes:?}");
    let mut newcomer = Listener::default();
    newcomer.ask(&connector, index, 0).await;
    assert_eq!((listener.copies.len(), &listener.copies), (FAILING as usize - 2, &newcomer.copies));

    let cut = listener.ask(&connector, index, 5).await;
    assert_eq!((cut.copies.len(), cut.more, cut.only_changes, cut.index, cut.cursor), (5, true, false, None, None));
    connector.stop().await;
}
