//! The calls of Kubo's API that announce blocks and look for their providers.

use pinfold_test_support::wait::eventually;
use pinfold_tests::content::{absent_cid, bytes};
use pinfold_tests::internet::Internet;
use pinfold_tests::needs::Need;
use serde_json::Value;

use super::{add, announcers, cluster, dht, proxy};

#[tokio::test(flavor = "multi_thread")]
async fn the_proxy_announces_every_block_of_a_dag() {
    let name = "network::providing::the_proxy_announces_every_block_of_a_dag";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let servers = dht(&internet, 2).await;
    let cluster = cluster(1, "public", &[servers[0].address().await], Vec::new()).await;
    let call = async |call: String| proxy(&cluster, 0, &call).await;
    let fields = async |line: String, field: &str| -> Vec<String> {
        let reply = call(line).await;
        assert_eq!(reply.status, 200, "{}", reply.text());
        reply.lines::<Value>().iter().map(|line| line[field].as_str().unwrap().to_owned()).collect()
    };
    let node = call("id".to_owned()).await.json()["ID"].as_str().unwrap().to_owned();
    assert_eq!(call("version".to_owned()).await.json()["Version"], "0.43.1");

    for (seed, name) in [(1, "routing/provide"), (2, "provide/once")] {
        let root = add(&cluster, &bytes(seed, 600_000), &[]).await;
        announcers(&cluster, 0, &root, 1).await;
        let leaves = fields(format!("refs?arg={root}"), "Ref").await;
        assert_eq!(servers[1].run(&["routing", "findprovs", &leaves[0]]).await, "");

        let queued = fields(format!("{name}?arg=/ipfs/{root}&arg={root}&recursive=true"), "Queued").await;

        let all = [std::slice::from_ref(&root), &leaves].concat();
        assert_eq!(queued, if name == "provide/once" { all } else { Vec::new() });
        for leaf in &leaves {
            eventually("the record", || async { servers[1].run(&["routing", "findprovs", leaf]).await == node }).await;
        }
        let found = call(format!("routing/findprovs?arg=/ipfs/{root}")).await;
        assert_eq!(found.status, 200, "{}", found.text());

        let private = add(&cluster, &bytes(seed + 10, 600_000), &["--private"]).await;
        for cid in [private, absent_cid(1).to_string()] {
            let refused = call(format!("{name}?arg={cid}&recursive=true")).await.text();
            assert!(refused.contains(&format!("block {cid} not found locally, cannot provide")), "{refused}");
        }
    }
}
