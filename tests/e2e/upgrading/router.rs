//! A mirror behind a router that would forward a port for it.

use std::time::Duration;

use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::internet::Internet;
use pinfold_tests::needs::Need;

use super::previous_programs;
use crate::network::at_home::{Home, stop};
use crate::network::dht;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the previous release; run it with make test-upgrade"]
async fn an_upgraded_mirror_opens_no_port_on_its_router() {
    let name = "upgrading::router::an_upgraded_mirror_opens_no_port_on_its_router";
    let previous = previous_programs();
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::Nft, Need::Miniupnpd]) else { return };
    let servers = dht(&internet, 3).await;
    let mut home = Home::new(&internet, &servers).await;
    // A mirror that 0.3.0 has created has no setting for UPnP.
    home.program = previous.join("ctl");
    let mirror = home.start_mirror().await;
    home.says("through relays").await;
    stop(mirror).await;
    let file = home.folder.path().join("pinfold-mirror/peer0/service.json");
    let mut settings: serde_json::Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    settings["ipfs"]["embedded"].as_object_mut().unwrap().remove("use_upnp");
    std::fs::write(&file, settings.to_string()).unwrap();
    let _router = home.machine.start_upnp(home.folder.path());

    for ctl in [previous.join("ctl"), TestCluster::ctl()] {
        home.program = ctl;
        let mirror = home.start_mirror().await;
        home.says("through relays").await;
        // The node knows now that nobody can dial it. With UPnP, it would ask its router at once.
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(home.leases(), "");
        stop(mirror).await;
    }

    // The router does forward the port if the owner allows it.
    home.ctl(&["--config=pinfold-mirror/peer0", "config", "set", "ipfs.embedded.use_upnp", "true"]).await.unwrap();
    let _mirror = home.start_mirror().await;
    eventually("a lease", || async { home.leases().contains("TCP:4001").then_some(()) }).await;
}
