//! Tests that `ctl rebalance` moves pins from full peers to empty ones.

use std::collections::BTreeMap;

use pinfold_common::model::pin::PinRequest;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::types::repin_change_call::Switch;
use pinfold_proto::types::repin_status_reply::Phase;
use pinfold_proto::types::{RepinChangeCall, RepinStatusReply};
use pinfold_proto::{api, types};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::pins::{self, Pinset, pin_all};
use serde_json::{Value, json};

use super::repin::{id, pinset, settings, start, status, status_when, without_peers};

const PINS: usize = 200;
/// Number of pins that move per second. The test must have enough time to kill the leader before all pins have moved.
const PER_SECOND: u32 = 40;
/// Number of pins whose status is checked after the run.
const SAMPLE: usize = 5;

/// Allocates all pins to the first two of four peers.
async fn pin_on_two(cluster: &TestCluster) {
    let request = |number: usize| {
        let mut request = pins::request("uneven", number, (2, 2));
        request.user_allocations = vec![id(cluster, 0), id(cluster, 1)];
        request
    };
    let requests = (0..PINS).map(request).collect();
    pin_all(cluster.pins(0), requests).await;
}

fn counts(cluster: &TestCluster, pins: &Pinset) -> Vec<usize> {
    let count = |index| pins.values().filter(|pin| pin.allocations.contains(&id(cluster, index))).count();
    (0..cluster.len()).map(count).collect()
}

fn run_of(status: &RepinStatusReply) -> types::Rebalance {
    status.rebalance.unwrap_or_default()
}

async fn change(cluster: &TestCluster, switch: Switch) -> RepinStatusReply {
    let call = RepinChangeCall { switch: switch as i32, ..RepinChangeCall::default() };
    cluster.repin(1).change(call).await.unwrap().into_inner()
}

/// A dry run must change nothing. Afterwards, half of the pins must move to the empty peers, at the configured rate and
/// with all their options. `pause` must stop the moves, and the loss of the leader must not. When the cluster is
/// balanced, another run must change nothing.
#[tokio::test(flavor = "multi_thread")]
async fn rebalancing_moves_half_of_the_pins_to_empty_peers() {
    let mut keys = settings("30s");
    keys.retain(|(key, _)| *key != "repin.pins_per_second");
    keys.push(("repin.pins_per_second", json!(PER_SECOND)));
    let cluster = start(4, keys).await;
    pin_on_two(&cluster).await;
    let before = pinset(&cluster, 0).await.expect("a list");
    assert_eq!(counts(&cluster, &before), [PINS, PINS, 0, 0]);

    let plan = cluster.ctl_json(1, &["rebalance", "--dry-run"]).await;
    assert_eq!(plan["moves"], json!(PINS), "{plan}");
    let by_peer: BTreeMap<&str, &Value> =
        plan["peers"].as_array().unwrap().iter().map(|row| (row["peer"].as_str().unwrap(), row)).collect();
    let first = by_peer[cluster.peer(0).peer_id.to_string().as_str()];
    assert_eq!((&first["items"], &first["share"], &first["gives"]), (&json!(PINS), &json!(100), &json!(100)), "{plan}");
    assert_eq!(pinset(&cluster, 0).await.as_ref(), Some(&before), "a dry run changes nothing");

    assert_eq!(change(&cluster, Switch::Pause).await.phase(), Phase::Paused, "the answer shows the change");
    assert!(run_of(&change(&cluster, Switch::Rebalance).await).running);
    let held = status_when(&cluster, 1, "re-pinning is paused", |status| status.phase() == Phase::Paused).await;
    assert_eq!((run_of(&held).running, run_of(&held).moved), (true, 0));
    assert_eq!(pinset(&cluster, 0).await.as_ref(), Some(&before), "nothing moves while paused");
    assert_ne!(change(&cluster, Switch::Resume).await.phase(), Phase::Paused);
    status_when(&cluster, 1, "20 pins are moved", |status| run_of(status).moved >= 20).await;
    let leader = cluster.leader(&[0, 1, 2, 3]).await;
    let service = cluster.peer(leader).service(ServiceKind::Consensus).unwrap();
    service.kill().await;
    let others: Vec<usize> = (0..4).filter(|index| *index != leader).collect();
    cluster.leader(&others).await;
    service.resume().await;
    let done = status_when(&cluster, others[0], "the next leader completes the run", |status| {
        !run_of(status).running && status.unconfirmed == 0
    });
    done.await;

    let after = eventually("all old copies are released", || async {
        let pins = pinset(&cluster, others[0]).await?;
        pins.values().all(|pin| pin.leaving.is_empty()).then_some(pins)
    })
    .await;
    assert_eq!(counts(&cluster, &after), [PINS / 2; 4]);
    for (cid, pin) in &after {
        assert_eq!(pin.allocations.len(), 2);
        assert_eq!(without_peers(pin), without_peers(&before[cid]), "all options are kept");
    }
    for cid in after.keys().step_by(PINS / SAMPLE) {
        let cid = pinfold_common::ids::cid_from_bytes(cid).unwrap().to_string();
        eventually(&format!("{cid} is on two nodes"), || async {
            let info = cluster.rest(others[0]).status(&cid).await;
            let count = |wanted: &str| info.peer_map.values().filter(|there| there.status == wanted).count();
            ((count("pinned"), count("remote")) == (2, 2)).then_some(())
        })
        .await;
    }

    let plan = cluster.ctl_json(1, &["rebalance", "--apply"]).await;
    assert_eq!(plan["moves"], json!(0), "{plan}");
    assert_eq!(pinset(&cluster, others[0]).await.as_ref(), Some(&after), "a balanced cluster is left unchanged");
    assert!(!run_of(&status(&cluster, others[0]).await.unwrap()).running);
}

/// If no peer has the content of a pin, the pin must not block draining, rebalancing or removing peers. Until all peers
/// have answered, one of them may have the content, so the pin stays where it is.
#[tokio::test(flavor = "multi_thread")]
async fn pins_with_missing_content_do_not_block_moves() {
    const MISSING: u64 = 12;
    const PRESENT: u64 = 4;
    let cluster = start(4, settings("30s")).await;
    let request = |cid| {
        let mut request = types::PinRequest::from(PinRequest::new(cid));
        request.user_allocations = vec![id(&cluster, 0), id(&cluster, 1)];
        let options = request.options.get_or_insert_default();
        (options.replication_factor_min, options.replication_factor_max) = (2, 2);
        request
    };
    let missing = (0..MISSING).map(|number| request(content::absent_cid(number)));
    let present = (0..PRESENT).map(|number| request(content::identity_cid(&format!("present {number}"))));
    pin_all(cluster.pins(0), missing.chain(present).collect()).await;

    let silent = cluster.peer(3).service(ServiceKind::Connector).unwrap();
    silent.kill().await;
    cluster.wait_for_alert(cluster.leader(&[0, 1, 2, 3]).await, 3).await;
    let drain = api::DrainPeerRequest { peer_id: id(&cluster, 0), draining: true };
    cluster.api(1).drain_peer(drain).await.unwrap();
    let has_moved = |status: &RepinStatusReply| (status.settled, status.unconfirmed) == (PRESENT, MISSING);
    let waiting = status_when(&cluster, 1, "all pins with content have moved", has_moved).await;
    assert_eq!(waiting.missing, 0, "peer 3 has not answered");
    silent.resume().await;
    eventually("the drained peer has no pins left", || async {
        let pins = pinset(&cluster, 1).await?;
        let names = |pin: &types::Pin| pin.allocations.iter().chain(&pin.leaving).any(|peer| *peer == id(&cluster, 0));
        (!pins.values().any(names)).then_some(())
    })
    .await;
    assert_eq!(status(&cluster, 1).await.unwrap().missing, MISSING);

    cluster.ctl_prints(1, &["peers", "undrain", &cluster.peer(0).peer_id.to_string()]).await;
    cluster.ctl_json(1, &["rebalance", "--apply"]).await;
    let after = status(&cluster, 1).await.unwrap();
    assert!(after.unconfirmed == 0 && after.missing > MISSING, "{after:?}");
    cluster.ctl_prints(1, &["peers", "rm", &cluster.peer(2).peer_id.to_string()]).await;
}
