//! Checks that a page does not use more and more memory if it stays open while many pins change.

use std::time::{Duration, Instant};

use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content::identity_cid;
use pinfold_tests::devtools::{Footprint, Tab};
use pinfold_tests::needs::{self, Need};
use pinfold_tests::process::resident_bytes;

/// Environment variable with the duration of the test in seconds, such as 3600 for an hour.
const SECONDS: &str = "PINFOLD_OPEN_PAGE_SECONDS";
const DEFAULT_SECONDS: u64 = 60;
/// Number of pins that change constantly. The page lists all of them.
const PINS: usize = 40;
/// Maximum memory growth of the gateway and of the page, from the first third of the test to its end.
const GATEWAY_GROWTH_BYTES: u64 = 16_000_000;
const PAGE_GROWTH_BYTES: f64 = 2e6;
const PAGE_GROWTH_NODES: f64 = 1000.0;

/// Memory usage of the gateway and of the page.
struct Usage {
    gateway_bytes: u64,
    page: Footprint,
}

/// Renames pins for this time, so that the page changes constantly. Then returns the memory usage.
async fn use_page(cluster: &TestCluster, tab: &mut Tab, duration: Duration) -> Usage {
    let rest = cluster.rest(0);
    let end = Instant::now() + duration;
    let mut number = 0;
    while Instant::now() < end {
        let target = format!("/pins/{}?name=round-{number}", identity_cid(&format!("busy {}", number % PINS)));
        // On a busy machine, a request can exceed a deadline of the peer.
        eventually("the peer to rename a pin", || async {
            let reply = rest.post(&target).await;
            if reply.status != 200 {
                println!("{target}: {}", reply.text());
            }
            (reply.status == 200).then_some(())
        })
        .await;
        number += 1;
    }
    let last = format!("round-{}", number - 1);
    tab.wait_for_text(&last).await;
    let gateway = cluster.peer(0).service(ServiceKind::Gateway).and_then(|gateway| gateway.pid()).unwrap();
    Usage { gateway_bytes: resident_bytes(gateway), page: tab.footprint().await }
}

// guarantees: O4
#[tokio::test(flavor = "multi_thread")]
async fn a_page_that_stays_open_needs_no_more_memory() {
    if !needs::are_met(&[Need::Chromium]) {
        return;
    }
    let seconds = std::env::var(SECONDS).map_or(DEFAULT_SECONDS, |text| text.parse().expect("a number of seconds"));
    let cluster = TestCluster::start(1).await;
    let mut tab = Tab::start().await;
    tab.open(&format!("http://{}/ui/pins", cluster.peer(0).api)).await;
    let third = Duration::from_secs(seconds) / 3;
    let before = use_page(&cluster, &mut tab, third).await;
    let after = use_page(&cluster, &mut tab, 2 * third).await;
    let growth = after.gateway_bytes.saturating_sub(before.gateway_bytes);
    assert!(growth < GATEWAY_GROWTH_BYTES, "the gateway needs {growth} bytes more than {}", before.gateway_bytes);
    assert!(
        after.page.heap_bytes < before.page.heap_bytes + PAGE_GROWTH_BYTES
            && after.page.nodes < before.page.nodes + PAGE_GROWTH_NODES,
        "the page needs {:?}, and needed {:?} before",
        after.page,
        before.page
    );
}
