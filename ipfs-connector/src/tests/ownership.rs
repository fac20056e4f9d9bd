//! Tests that the connector records the right owner of each pin, even if it mostly uses the cached pin list instead of
//! asking the node.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use pinfold_common::Cid;
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::TrackerStatus;
use pinfold_test_support::wait::eventually;

use super::TestPeer;
use super::kubo_sim::{KuboSim, ListFault, Mood};
use crate::node::{PinAdd, PinState};

/// Enough pins for the connector to request a pin list.
const ITEMS: u32 = 3_000;
/// Enough pins to request a list, but few enough to look up each CID in a short time.
const FEW_ITEMS: u32 = 1_200;
/// Every tenth CID is pinned by someone else.
const STEP: u32 = 10;
/// Number of pins that the connector creates and then removes.
const OURS_REMOVED: u32 = 100;
/// Latency of each response. It gives the pin list time to arrive before most look-ups.
const LATENCY: Duration = Duration::from_millis(20);

/// A CID with an identity hash, which needs no block.
fn item(number: u32) -> Cid {
    Cid::new_v1(0x55, multihash::Multihash::wrap(0, &number.to_be_bytes()).unwrap())
}

async fn pin_beside_the_cluster(sim: &KuboSim, number: u32, mode: PinMode) {
    let events: Vec<_> = sim.engine().pin_add(PinAdd::new(item(number), mode)).collect().await;
    assert!(events.last().is_some_and(Result::is_ok), "{events:?}");
}

/// Pins `items` CIDs on a node where others have already pinned some of them. Then removes CIDs of both kinds from the
/// pinset, and checks which pins are left on the node. Returns the number of look-ups of single CIDs.
async fn pin_and_unpin_all(items: u32, list: ListFault, latency: Duration) -> usize {
    let foreign = items / STEP;
    let (mut peer, sim) = (TestPeer::new().await, KuboSim::start().await);
    peer.concurrent_pins = 64;
    let connector = peer.start(Arc::new(sim.node(Duration::from_secs(20)))).await;
    // A pin list is accepted only if the table knows some of its pins.
    peer.pinset.put((items..items + 20).map(|n| peer.local_pin(&item(n))));
    for n in items..items + 20 {
        connector.until(&item(n), TrackerStatus::Pinned).await;
    }
    for n in 0..foreign {
        let mode = if n % 2 == 0 { PinMode::Recursive } else { PinMode::Direct };
        pin_beside_the_cluster(&sim, n * STEP, mode).await;
    }
    let asked = || sim.journal("pin/ls").iter().filter(|argument| !argument.is_empty()).count();
    let before = asked();
    sim.set_list(list);
    sim.set_mood(Mood::Slow(latency));
    let index = peer.pinset.put((0..items).map(|n| peer.local_pin(&item(n))));
    connector.status(&item(0), index).await;
    eventually("all are pinned", async || {
        let waiting = connector.list(TrackerStatus::PinQueued.bit() | TrackerStatus::Pinning.bit()).await.len();
        if waiting == 0 { Ok(()) } else { Err(waiting.to_string()) }
    })
    .await;
    let look_ups = asked() - before;
    sim.set_mood(Mood::Well);

    let removed = (0..foreign).map(|n| n * STEP).chain((0..OURS_REMOVED).map(|n| n * STEP + 1));
    let last = removed.map(|n| peer.pinset.remove(&item(n).to_bytes())).max().unwrap();
    connector.status(&item(0), last).await;
    eventually("the connector's own pins are unpinned", async || {
        let mut left = 0;
        let mut pins = sim.engine().pin_ls(PinMode::Recursive);
        while let Some(pin) = pins.next().await {
            pin.unwrap();
            left += 1;
        }
        // The connector has removed none of the pins that others created, and the direct ones are direct again.
        if left == items + 20 - OURS_REMOVED - foreign / 2 { Ok(()) } else { Err(left.to_string()) }
    })
    .await;
    for n in 0..foreign {
        let expected = if n % 2 == 0 { PinState::Recursive } else { PinState::Direct };
        // Kubo needs two calls to make a pin direct.
        eventually("the pin of someone else", async || {
            let state = sim.engine().pin_state(&item(n * STEP)).await.unwrap();
            if state == expected { Ok(()) } else { Err(format!("{n}: {state:?}")) }
        })
        .await;
    }
    connector.stop().await;
    look_ups
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_pin_list_saves_look_ups_and_keeps_foreign_pins() {
    let look_ups = pin_and_unpin_all(ITEMS, ListFault::None, LATENCY).await;
    assert!(look_ups < ITEMS as usize, "{look_ups} look-ups for {ITEMS} pins");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_pin_list_claims_no_foreign_pins() {
    for list in [ListFault::Empty, ListFault::Hung] {
        let look_ups = pin_and_unpin_all(FEW_ITEMS, list, Duration::ZERO).await;
        let all = (2 * FEW_ITEMS - FEW_ITEMS / STEP) as usize;
        assert!(look_ups >= all, "{look_ups} look-ups");
    }
}
