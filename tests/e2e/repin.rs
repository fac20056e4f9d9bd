//! Tests the automatic re-pinning after peers fail.

use std::time::Duration;

use ctl::local::peer::Peer;
use futures::future::join_all;
use pinfold_common::config::Overrides;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::types::repin_change_call::Switch;
use pinfold_proto::types::repin_status_reply::Phase;
use pinfold_proto::types::{
    MaintainCall, RepinChangeCall, RepinStatusCall, RepinStatusReply, UnsatisfiedCall, peer_repin,
};
use pinfold_proto::{api, types};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use pinfold_tests::pins::{self, Pinset, pin_all};
use serde_json::json;

/// With these settings, the cluster notices a missing peer after two seconds, and considers it failed after `grace`.
pub(super) fn settings(grace: &str) -> Overrides {
    vec![
        // With the default timeout, the leader can change while the machine is busy. The tests expect that the leader
        // changes only if they kill it.
        ("consensus.raft.election_timeout", json!("2s")),
        ("cluster.monitor_ping_interval", json!("1s")),
        ("monitor.pubsubmon.check_interval", json!("1s")),
        ("repin.grace", json!(grace)),
        ("repin.pins_per_second", json!(1000)),
    ]
}

pub(super) async fn start(peers: u16, settings: Overrides) -> TestCluster {
    let ipfs = ctl::local::cluster::Ipfs::Embedded { gateways: Vec::new() };
    TestCluster::start_with(peers, ipfs, settings).await
}

/// Creates pins with all kinds of options.
async fn pin_many(cluster: &TestCluster, at: usize, label: &str, count: usize, factors: (i32, i32)) {
    let request = |number: usize| {
        let mut request = pins::request(label, number, factors);
        let options = request.options.get_or_insert_default();
        options.expire_at_seconds = 4_000_000_000;
        options.metadata = vec![types::KeyValue { key: "kept".to_owned(), value: label.to_owned() }];
        request
    };
    for chunk in (0..count).collect::<Vec<usize>>().chunks(500) {
        let requests = chunk.iter().map(|number| request(*number)).collect();
        pin_all(cluster.pins(at), requests).await;
    }
}

pub(super) async fn pinset(cluster: &TestCluster, at: usize) -> Option<Pinset> {
    pins::list(cluster.pins(at)).await
}

pub(super) async fn status(cluster: &TestCluster, at: usize) -> Option<RepinStatusReply> {
    Some(cluster.repin(at).status(RepinStatusCall::default()).await.ok()?.into_inner())
}

/// Waits until the status of re-pinning satisfies `condition`.
pub(super) async fn status_when(
    cluster: &TestCluster,
    at: usize,
    what: &str,
    condition: impl Fn(&RepinStatusReply) -> bool,
) -> RepinStatusReply {
    eventually(what, || async { progress(status(cluster, at).await).filter(&condition) }).await
}

fn state_of(status: &RepinStatusReply, peer: &[u8]) -> Option<peer_repin::State> {
    status.peers.iter().find(|row| row.peer_id == peer).map(types::PeerRepin::state)
}

pub(super) fn id(cluster: &TestCluster, index: usize) -> Vec<u8> {
    cluster.peer(index).peer_id.to_bytes()
}

/// Returns the pin without its allocations and revision, which may change when the pin moves.
pub(super) fn without_peers(pin: &types::Pin) -> types::Pin {
    types::Pin { allocations: Vec::new(), leaving: Vec::new(), revision: 0, ..pin.clone() }
}

/// Kills two of five peers at the same moment, including the leader, and then kills the new leaders too. All pins must
/// regain their minimum number of replicas and keep their options. Pins that still have enough replicas must not be
/// changed. When the killed peers return, surplus replicas must be removed.
// guarantees: H1, H2, H3, H4, H6, H9.1, H9.2, H9.4, H9.5, H9.8
#[tokio::test(flavor = "multi_thread")]
async fn all_pins_regain_their_minimum_after_two_of_five_peers_are_killed() {
    const PINS: usize = 300;
    let cluster = start(5, settings("1s")).await;
    pin_many(&cluster, 0, "two", PINS, (2, 2)).await;
    pin_many(&cluster, 0, "leeway", PINS, (1, 3)).await;
    pin_many(&cluster, 0, "everywhere", 10, (-1, -1)).await;
    let before = pinset(&cluster, 0).await.expect("a list");
    let leader = cluster.leader(&[0, 1, 2, 3, 4]).await;
    let dead = [leader, (leader + 1) % 5];
    let dead_ids = dead.map(|index| id(&cluster, index));
    let alive: Vec<usize> = (0..5).filter(|index| !dead.contains(index)).collect();
    tokio::join!(cluster.peer(dead[0]).kill(), cluster.peer(dead[1]).kill());

    // Only three of five peers are left. While one of them is down, the cluster has no majority.
    for round in 0..3 {
        let at = cluster.leader(&alive).await;
        let service = cluster.peer(at).service(ServiceKind::Consensus).unwrap();
        service.kill().await;
        service.resume().await;
        status_when(&cluster, alive[0], &format!("a leader after kill {round}"), |_| true).await;
    }
    let counts = |pin: &types::Pin| pin.allocations.iter().filter(|peer| !dead_ids.contains(peer)).count();
    let after = eventually("all pins have their minimum again", || async {
        let pins = pinset(&cluster, alive[0]).await?;
        let has_minimum = |pin: &types::Pin| {
            let min = usize::try_from(pin.options.as_ref().unwrap().replication_factor_min).unwrap_or(0);
            counts(pin) >= min && pin.leaving.is_empty()
        };
        (progress(pins.len()) == before.len() && pins.values().all(has_minimum)).then_some(pins)
    })
    .await;
    let mut moved = 0;
    for (cid, pin) in &after {
        let old = &before[cid];
        assert_eq!(without_peers(pin), without_peers(old), "all options are kept");
        let (min, max) = factors(pin);
        if min == -1 || counts(old) >= min as usize {
            assert_eq!(pin, old, "a pin that has its minimum is not changed");
        } else {
            assert_eq!(pin.allocations.len(), max.min(3) as usize, "all possible replicas are created");
            assert_eq!(pin.allocations.len(), counts(pin), "all allocations are live peers");
            moved += 1;
        }
    }
    assert!(moved > PINS / 4, "{moved}");
    for (cid, pin) in after.iter().step_by(40) {
        let min = usize::try_from(factors(pin).0).unwrap_or(alive.len());
        let cid = pinfold_common::ids::cid_from_bytes(cid).unwrap().to_string();
        eventually(&format!("{cid} is pinned on its allocations"), || async {
            let info = cluster.rest(alive[0]).status(&cid).await;
            let live = |peer: &String| !dead_ids.iter().any(|dead| is_id(dead, peer));
            let held = info.peer_map.iter().filter(|(peer, running)| live(peer) && running.status == "pinned").count();
            (held >= min.max(1)).then_some(())
        })
        .await;
    }

    for index in dead {
        cluster.peer(index).resume().await;
    }
    status_when(&cluster, alive[0], "all peers are back", |status| status.peers.is_empty()).await;
    eventually("surplus replicas are removed", || async {
        let pins = pinset(&cluster, dead[0]).await?;
        let is_settled = |pin: &types::Pin| {
            let (_, max) = factors(pin);
            pin.leaving.is_empty() && (max == -1 || pin.allocations.len() <= max as usize)
        };
        (progress(pins.len()) == before.len() && pins.values().all(is_settled)).then_some(())
    })
    .await;
}

fn factors(pin: &types::Pin) -> (i32, i32) {
    let options = pin.options.as_ref().unwrap();
    (options.replication_factor_min, options.replication_factor_max)
}

fn is_id(bytes: &[u8], text: &str) -> bool {
    pinfold_common::ids::peer_from_bytes(bytes).is_ok_and(|peer| peer.to_string() == text)
}

/// A peer disappears twice, each time for less than the grace period. This must neither move pins nor add entries to
/// the Raft log.
// guarantees: H9.7
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_returns_within_the_grace_period_moves_no_pin() {
    let cluster = start(3, settings("30s")).await;
    pin_many(&cluster, 0, "still", 50, (2, 2)).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let unreliable = (leader + 1) % 3;
    let index_of = || async { applied_index(&cluster, leader).await };
    let (before, at) = (pinset(&cluster, leader).await.unwrap(), index_of().await);
    for _ in 0..2 {
        cluster.peer(unreliable).kill().await;
        let is_suspected =
            |status: &RepinStatusReply| state_of(status, &id(&cluster, unreliable)) == Some(peer_repin::State::Doubted);
        status_when(&cluster, leader, "the missing peer is noticed", is_suspected).await;
        cluster.peer(unreliable).resume().await;
        status_when(&cluster, leader, "the peer is back", |status| status.peers.is_empty()).await;
    }
    assert_eq!(cluster.leader(&[0, 1, 2]).await, leader);
    assert_eq!(index_of().await, at, "no entry was written");
    assert_eq!(pinset(&cluster, leader).await.unwrap(), before);
}

/// The index of the last log entry that the peer has applied. Sends a linearizable read first, so that the peer applies
/// all committed entries.
async fn applied_index(cluster: &TestCluster, at: usize) -> u64 {
    let cid = content::identity_cid("nowhere").to_bytes();
    let missing = api::GetRequest { cid, consistent: true };
    let _ = cluster.pins(at).get(missing).await;
    cluster.consensus_status(at).await.applied_index
}

/// With `disable_repinning`, the cluster reports a failed peer but does not move its pins. A pin still moves if a user
/// pins its CID again.
// guarantees: C3, H5, H7
#[tokio::test(flavor = "multi_thread")]
async fn with_repinning_disabled_a_pin_moves_only_when_it_is_pinned_again() {
    let mut keys = settings("1s");
    keys.push(("cluster.disable_repinning", json!(true)));
    let cluster = start(3, keys).await;
    pin_many(&cluster, 0, "stays", 50, (2, 2)).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let dead = (leader + 1) % 3;
    let before = pinset(&cluster, leader).await.unwrap();
    cluster.peer(dead).kill().await;
    let status = status_when(&cluster, leader, "the peer is away and its pins are under-replicated", |status| {
        state_of(status, &id(&cluster, dead)) == Some(peer_repin::State::Away) && status.under_replicated > 0
    })
    .await;
    assert_eq!((status.phase(), status.moved), (Phase::Disabled, 0));
    assert_eq!(pinset(&cluster, leader).await.unwrap(), before);
    cluster.wait_for_alert(leader, dead).await;

    let on_dead = before.values().find(|pin| pin.allocations.contains(&id(&cluster, dead))).unwrap();
    let cid = pinfold_common::ids::cid_from_bytes(&on_dead.cid).unwrap();
    let answer = cluster.rest(leader).post(&format!("/pins/{cid}?replication-min=2&replication-max=2")).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    let moved = &pinset(&cluster, leader).await.unwrap()[&on_dead.cid];
    assert!(!moved.allocations.contains(&id(&cluster, dead)), "pinning again moves the pin");
}

/// Kills all peers, and starts all but one of them again. Only the missing peer may be considered failed, and only pins
/// that now lack replicas may be changed.
// guarantees: H9.10
#[tokio::test(flavor = "multi_thread")]
async fn after_a_restart_of_the_cluster_only_the_missing_peer_is_replaced() {
    const PINS: usize = 100;
    // On a busy machine, the peers take several seconds to restart. With a shorter grace period, the cluster would
    // consider them failed before they are back.
    let cluster = start(5, settings("20s")).await;
    pin_many(&cluster, 0, "two", PINS, (2, 2)).await;
    pin_many(&cluster, 0, "leeway", PINS, (1, 3)).await;
    let before = pinset(&cluster, 0).await.expect("a list");
    let missing = cluster.leader(&[0, 1, 2, 3, 4]).await;
    let running: Vec<usize> = (0..5).filter(|index| *index != missing).collect();
    join_all(cluster.cluster.peers.iter().map(Peer::kill)).await;
    join_all(running.iter().map(|index| cluster.peer(*index).resume())).await;
    for index in &running {
        cluster.peer(*index).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    }
    let gone = id(&cluster, missing);
    let live = |pin: &types::Pin| pin.allocations.iter().filter(|peer| **peer != gone).count();
    let needs_one = |pin: &types::Pin| live(pin) < factors(pin).0 as usize;
    assert!(before.values().any(needs_one));
    let after = eventually("all pins have their minimum again", || async {
        let pins = pinset(&cluster, running[0]).await?;
        (progress(pins.len()) == before.len() && pins.values().all(|pin| !needs_one(pin) && pin.leaving.is_empty()))
            .then_some(pins)
    })
    .await;
    for (cid, pin) in &after {
        let old = &before[cid];
        assert_eq!(without_peers(pin), without_peers(old), "all options are kept");
        if !needs_one(old) {
            assert_eq!(pin, old, "a pin that has its minimum is not changed");
        }
    }
    for row in cluster.consensus_status(running[0]).await.peerset.expect("members").peers {
        let is_away = row.state() == types::peer::State::Away;
        assert_eq!((is_away, row.back_index), (row.peer_id == gone, 0), "{row:?}");
    }
}

/// If a pin needs more peers than are available, the cluster must list it with the reason, and repair it when a peer
/// returns. `pause` and maintenance must suspend re-pinning.
// guarantees: H9.6
#[tokio::test(flavor = "multi_thread")]
async fn pins_that_cannot_be_repaired_are_listed_until_a_peer_returns() {
    let cluster = start(3, settings("1s")).await;
    pin_many(&cluster, 0, "three", 20, (3, 3)).await;
    pin_many(&cluster, 0, "one", 60, (1, 1)).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let (contacted, dead) = ((leader + 1) % 3, (leader + 2) % 3);
    let peer_id = id(&cluster, dead);
    let maintained = cluster.repin(contacted).maintain(MaintainCall { peer_id: peer_id.clone(), seconds: 3600 }).await;
    assert!(maintained.unwrap().into_inner().until_seconds > 0);
    let pause = RepinChangeCall { switch: Switch::Pause as i32, ..RepinChangeCall::default() };
    cluster.repin(contacted).change(pause).await.unwrap();
    cluster.peer(dead).kill().await;
    // When the alert has fired, the grace period is over. The peer must still not be considered away, because it is in
    // maintenance.
    cluster.wait_for_alert(leader, dead).await;
    tokio::time::timeout(Duration::from_secs(3), async {
        let is_away = |status: RepinStatusReply| state_of(&status, &peer_id) == Some(peer_repin::State::Away);
        while !status(&cluster, contacted).await.is_some_and(is_away) {
            tokio::time::sleep(pinfold_tests::cluster::POLL_INTERVAL).await;
        }
    })
    .await
    .expect_err("a peer in maintenance is not considered away");
    let over = MaintainCall { peer_id: peer_id.clone(), seconds: 0 };
    cluster.repin(contacted).maintain(over).await.unwrap();
    let held = status_when(&cluster, contacted, "away, counted and paused", |status| {
        state_of(status, &peer_id) == Some(peer_repin::State::Away) && status.under_replicated > 20
    })
    .await;
    assert_eq!((held.phase(), held.moved), (Phase::Paused, 0));

    let resume = RepinChangeCall { switch: Switch::Resume as i32, ..RepinChangeCall::default() };
    cluster.repin(contacted).change(resume).await.unwrap();
    status_when(&cluster, contacted, "20 pins cannot be repaired", |status| {
        status.unsatisfied == 20 && status.under_replicated == 20
    })
    .await;
    let listed = cluster.repin(contacted).unsatisfied(UnsatisfiedCall::default()).await.unwrap().into_inner();
    assert_eq!((listed.items.len(), listed.total, listed.more), (20, 20, false));
    let item = &listed.items[0];
    assert_eq!((item.live, item.needed, item.candidates), (2, 3, 0));
    assert!(item.reason.contains(&format!("peer{dead} (away)")), "{}", item.reason);
    // On the web page, the list must not contain pins that already have enough new replicas, even if the failed peer
    // still has copies of them.
    eventually("the figure on the web page and the list behind it agree", || async {
        let page = async |path: &str| cluster.rest(contacted).get(path).await.text();
        let (overview, list) = (page("/ui/").await, page("/ui/pins?show=few").await);
        let (_, figure) = overview.split_once("\"/ui/pins?show=few\"")?;
        let is_shown = figure.split_once("</strong>")?.0.ends_with(">20");
        (is_shown && progress(list.matches("id=\"pin-").count()) == 20).then_some(())
    })
    .await;

    cluster.peer(dead).resume().await;
    cluster.peer(dead).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    status_when(&cluster, contacted, "all pins are repaired", |status| {
        status.unsatisfied == 0 && status.under_replicated == 0
    })
    .await;
}
