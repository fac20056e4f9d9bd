//! Tests the stream of statuses from which all gateways update their search indexes.

use std::collections::HashMap;

use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::connector::{FollowStatusCall, StatusCursor};

use super::node::TestNode;
use super::{Connector, TestPeer, WAIT_TIMEOUT, cid};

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
