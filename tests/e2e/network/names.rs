//! IPNS between the cluster and stock Kubo nodes.

use pinfold_test_support::wait::eventually;
use pinfold_tests::content::bytes;
use pinfold_tests::internet::Internet;
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::Need;
use serde_json::json;

use super::{cluster, dht, eventually_has, proxy};
use crate::names::{publish, state};

async fn resolves(kubo: &KuboNode, link: &str, cid: &str) {
    eventually(&format!("a record with {cid}"), || async {
        let path = kubo.try_run(&["name", "resolve", "--nocache", link]).await.ok()?;
        (path.trim_ascii() == format!("/ipfs/{cid}").as_bytes()).then_some(())
    })
    .await;
}

// guarantees: Y2
#[tokio::test(flavor = "multi_thread")]
async fn kubo_resolves_a_name_after_its_publisher_is_gone() {
    let Some(internet) =
        Internet::enter("network::names::kubo_resolves_a_name_after_its_publisher_is_gone", &[Need::Kubo])
    else {
        return;
    };
    let servers = dht(&internet, 3).await;
    let bootstrap = [servers[0].address().await];
    let cluster = cluster(3, "public", &bootstrap, vec![("repin.grace", json!("3s"))]).await;
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();

    // The name has lived in Kubo, and has a higher sequence number than the cluster would choose.
    let owner = &servers[1];
    let link = format!("/ipns/{}", owner.run(&["key", "gen", "--type=rsa", "--size=2048", "blog"]).await);
    owner.run(&["name", "publish", "--key=blog", "--sequence=9000000000000000", &owner.add(b"old").await]).await;
    owner.run(&["key", "export", "-o", &at("kubo.key"), "blog"]).await;
    assert_eq!(cluster.ctl_prints(0, &["name", "key", "import", "blog", &at("kubo.key")]).await.trim(), link);
    let first = publish(&cluster, 0, "1", &[]).await;
    resolves(&servers[2], &link, &first).await;

    cluster.peer(0).kill().await;
    let reader = KuboNode::start(
        Some(internet.server()),
        &[("Routing.Type", json!("dhtclient")), ("Bootstrap", json!(bootstrap))],
        None,
    )
    .await;
    resolves(&reader, &link, &first).await;
    cluster.wait_for_alert(1, 0).await;
    let second = publish(&cluster, 1, "2", &[]).await;
    resolves(&reader, &link, &second).await;
    assert_eq!(reader.run(&["cat", &format!("/ipfs/{second}/index.html")]).await, "2");

    cluster.ctl_prints(1, &["name", "key", "export", "blog", &at("cluster.key")]).await;
    assert!(link.ends_with(&reader.run(&["key", "import", "back", &at("cluster.key")]).await));
    let other = owner.run(&["key", "gen", "shop"]).await;
    owner.run(&["key", "export", "--format=pem-pkcs8-cleartext", "-o", &at("shop.pem"), "shop"]).await;
    assert!(cluster.ctl_prints(1, &["name", "key", "import", "shop", &at("shop.pem")]).await.contains(&other));
}

// guarantees: Y3
#[tokio::test(flavor = "multi_thread")]
async fn a_name_of_kubo_is_followed() {
    let Some(internet) = Internet::enter("network::names::a_name_of_kubo_is_followed", &[Need::Kubo]) else { return };
    let mut servers = dht(&internet, 3).await;
    let cluster = cluster(1, "fetch", &[servers[0].address().await], Vec::new()).await;
    let owner = &servers[1];
    let release = async |data: &[u8]| {
        let cid = owner.add(data).await;
        owner.run(&["name", "publish", &cid]).await;
        cid
    };
    let shows = async |what: &str, condition: &dyn Fn(&serde_json::Value) -> bool| {
        eventually(what, || async { Some(state(&cluster, 0, "news").await).filter(condition) }).await
    };
    let first = release(b"first").await;
    cluster
        .ctl_prints(
            0,
            &[
                "pin",
                "follow",
                &format!("/ipns/{}", owner.id),
                "--name",
                "news",
                "--interval",
                "1s",
                "--max-size",
                "2MB",
            ],
        )
        .await;
    shows("the first version", &|name| name["cid"] == first).await;
    assert!(cluster.ctl_prints(0, &["pin", "explain", &first]).await.contains("last checked"));
    assert_eq!(
        proxy(&cluster, 0, &format!("name/resolve?arg={}", owner.id)).await.json()["Path"],
        format!("/ipfs/{first}")
    );

    release(&bytes(1, 20_000_000)).await;
    let name =
        shows("the refusal", &|name| name["following"]["problem"].as_str().unwrap().contains("larger than the limit"))
            .await;
    assert_eq!(name["cid"], first);
    let data = bytes(2, 1_000_000);
    let second = release(&data).await;
    shows("the second version", &|name| name["cid"] == second && name["versions"][1]["kept"] == false).await;

    for server in &mut servers {
        server.kill().await;
    }
    let name = shows("a failed look-up", &|name| name["following"]["problem"] != "").await;
    assert_eq!(name["cid"], second);
    eventually_has(&cluster, 0, &second, &data).await;
}
