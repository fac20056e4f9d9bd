//! Kubo goes on asking a public peer from which it has read before.

use pinfold_test_support::wait::eventually;
use pinfold_tests::content;
use pinfold_tests::internet::Internet;
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::Need;
use serde_json::{Value, json};

use super::{cluster, proxy, reconfigure};

/// Without routing, Kubo finds content only by its broadcasts.
#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_peer_gets_the_broadcasts_of_a_former_reader() {
    let name = "network::readers::a_restarted_peer_gets_the_broadcasts_of_a_former_reader";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let cluster = cluster(1, "public", &[], Vec::new()).await;
    let reader = KuboNode::start(Some(internet.server()), &[("Routing.Type", json!("none"))], None).await;
    let data = content::bytes(1, 5000);
    let cid = cluster.rest(0).add("", "f", &data).await.json()["cid"].as_str().unwrap().to_owned();
    let connect = format!("swarm/connect?arg={}", reader.address().await);
    let read = async || assert!(reader.try_run(&["cat", &cid]).await.unwrap() == data);
    let messages = async || {
        let stat: Value = serde_json::from_str(&reader.run(&["bitswap", "stat", "--enc=json"]).await).unwrap();
        stat["MessagesReceived"].as_u64().unwrap()
    };

    // A new connection gets all present wants.
    tokio::join!(read(), async {
        eventually("the want", || async { reader.run(&["bitswap", "wantlist"]).await.contains(&cid).then_some(()) })
            .await;
        proxy(&cluster, 0, &connect).await
    });
    reader.run(&["repo", "gc"]).await;
    reconfigure(&cluster, 0, &[]).await;

    let before = messages().await;
    proxy(&cluster, 0, &connect).await;
    eventually("the greeting", || async { (messages().await > before).then_some(()) }).await;
    read().await;
}
