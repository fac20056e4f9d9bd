//! Tests how `ctl` explains pins that do not complete, and unpins that wait for approval.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use ctl::local::cluster::Ipfs;
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_common::Cid;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster, programs};
use pinfold_tests::rest::PinStatus;
use pinfold_tests::{content, router};
use serde_json::json;

/// `ctl pin explain` must show why a pin fails, how many attempts there were, when the next one starts, and what the
/// operator can do.
#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_pin_is_explained() {
    let provider = br#"{"Providers":[{"Schema":"peer","ID":"12D3","Addrs":["/ip4/1.2.3.4/tcp/4001"]}]}"#;
    let router = router::serve("application/json", |_| Some(provider.to_vec())).await;
    let settings = vec![("ipfs.routers", json!([router]))];
    let cluster = TestCluster::start_with(2, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let dead = content::absent_cid(7).to_string();
    cluster.ctl_prints(0, &["pin", "add", &dead, "--name", "dead", "--no-status"]).await;
    let explained = eventually("the reason", || async {
        let explained = cluster.ctl_json(0, &["pin", "explain", &dead]).await;
        let peers = explained["peers"].as_array()?.clone();
        peers.iter().all(|peer| peer["reason"] == "no_providers" && peer["next_try"].is_string()).then_some(explained)
    })
    .await;
    assert_eq!(explained["peers"].as_array().unwrap().len(), 2);
    let explanation = eventually("an explanation with advice", || async {
        // `ctl` gives no advice while an attempt is running.
        let explanation = cluster.ctl_prints(0, &["pin", "explain", &dead]).await;
        explanation.contains("ctl recover").then_some(explanation)
    })
    .await;
    assert!(explanation.contains("(dead)") && explanation.lines().count() < 24, "{explanation}");
    for part in
        ["no provider found: 127.0.0.1 named 1, none of them over HTTP", "127.0.0.1 knows 1 provider, 0 over HTTP"]
    {
        assert!(explanation.contains(part), "{part:?} is missing in\n{explanation}");
    }

    let gc = cluster.ctl_json(0, &["ipfs", "gc"]).await;
    assert_eq!(gc["peer_map"].as_object().unwrap().len(), 2, "{gc}");
    assert_eq!(cluster.ctl_prints(0, &["approve"]).await, "No unpin operations need approval.\n");
    let peering = cluster.ctl_json(0, &["ipfs", "peering"]).await;
    assert_eq!(peering["Peers"], serde_json::json!([]), "embedded nodes have no public addresses");
}

/// If a peer has lost its tracker database, it does not know which pins on its IPFS node belong to the cluster. It must
/// therefore wait for `ctl approve` before it removes any of them.
#[tokio::test(flavor = "multi_thread")]
async fn unpins_after_a_loss_of_the_tracker_wait_for_approval() {
    let cluster = TestCluster::start(1).await;
    let kept = content::identity_cid("kept until approved").to_string();
    cluster.ctl_prints(0, &["pin", "add", &kept, "--wait", "--no-status"]).await;
    let connector = cluster.peer(0).service(ServiceKind::Connector).unwrap();
    connector.kill().await;
    std::fs::remove_dir_all(cluster.peer(0).folder.join("tracker")).unwrap();
    connector.resume().await;
    cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    eventually("the pin is tracked again", || async {
        (cluster.rest(0).status(&kept).await.peer_map.values().next()?.status == "pinned").then_some(())
    })
    .await;
    cluster.ctl_prints(0, &["pin", "rm", &kept, "--no-status"]).await;
    let held = eventually("the unpin waits for approval", || async {
        let held = cluster.ctl_json(0, &["approve"]).await;
        (progress(held[0]["held"].as_array()?.len()) == 1).then_some(held)
    })
    .await;
    assert_eq!((&held[0]["held"][0]["cid"], &held[0]["held"][0]["cause"]), (&kept.as_str().into(), &"adopted".into()));
    assert!(cluster.ctl_prints(0, &["approve"]).await.contains("1 unpin waiting for approval"));
    for command in [&["status"][..], &["health"], &["pin", "explain", &kept]] {
        let (_, out, err) = cluster.run_ctl(0, command).await;
        assert!(format!("{out}{err}").contains("ctl approve"), "{command:?} hides the waiting unpin:\n{out}{err}");
    }
    assert!(cluster.ctl_prints(0, &["approve", "--all"]).await.contains("1 unpin approved"));
    eventually("no unpin waits for approval", || async {
        (cluster.ctl_prints(0, &["approve"]).await == "No unpin operations need approval.\n").then_some(())
    })
    .await;
}

/// The status and the number of attempts for every CID on this peer.
async fn tracked(cluster: &TestCluster) -> BTreeMap<String, (String, u32)> {
    let lines = cluster.rest(0).get("/pins?local=true").await.lines::<PinStatus>();
    let entries = lines.into_iter().filter_map(|info| {
        let here = info.peer_map.into_values().next()?;
        Some((info.cid, (here.status, here.attempt_count)))
    });
    entries.collect()
}

/// Kills the connector while its queue contains many pins that cannot be fetched. After a restart, the queue must
/// contain the same pins with their numbers of attempts. They must not block other pins.
#[tokio::test(flavor = "multi_thread")]
async fn the_pin_queue_survives_a_crash() {
    const DEAD: u64 = 200;
    let cluster = TestCluster::start(1).await;
    let dead: Vec<String> = (0..DEAD).map(|number| content::absent_cid(number).to_string()).collect();
    for cid in &dead {
        assert_eq!(cluster.rest(0).post(&format!("/pins/{cid}")).await.status, 200);
    }
    let before = eventually("ten pins were attempted", || async {
        let tracked = tracked(&cluster).await;
        let tried = dead.iter().filter(|cid| tracked.get(*cid).is_some_and(|(_, attempts)| *attempts > 0)).count();
        (progress(tried) >= 10).then_some(tracked)
    })
    .await;
    let connector = cluster.peer(0).service(ServiceKind::Connector).unwrap();
    connector.kill().await;
    connector.resume().await;
    cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    let after = tracked(&cluster).await;
    for cid in &dead {
        let (status, attempts) = &after[cid];
        // The last attempt may be missing, because it was not yet on disk.
        assert!(attempts + 1 >= before[cid].1, "{cid}: {attempts} attempts after {}", before[cid].1);
        assert!(["pin_queued", "pinning", "pin_error"].contains(&status.as_str()), "{cid}: {status}");
    }
    let good = content::identity_cid("behind the dead").to_string();
    cluster.ctl_prints(0, &["pin", "add", &good, "--wait", "--no-status"]).await;
}

/// An import removes 30 of 40 pins. This could be a mistake, so the peers must wait for an operator's approval before
/// they unpin the content.
#[tokio::test(flavor = "multi_thread")]
async fn a_mass_unpin_after_an_import_waits_for_approval() {
    let cluster = TestCluster::start(1).await;
    let cids: Vec<String> = (0..40).map(|n| content::identity_cid(&format!("imported {n}")).to_string()).collect();
    for cid in &cids {
        cluster.ctl_prints(0, &["pin", "add", cid, "--wait", "--no-status"]).await;
    }
    let folder = &cluster.peer(0).folder;
    let export = cluster.ctl_prints(0, &["state", "export", "--consistent"]).await;
    let some: String = export.lines().take(10).flat_map(|line| [line, "\n"]).collect();
    let file = folder.join("some.jsonl");
    std::fs::write(&file, some).unwrap();
    cluster.peer(0).stop().await;
    let mut import = tokio::process::Command::new(programs().path("consensus-svc").unwrap());
    let output = import.arg("--config").arg(folder).args(["state", "import", "--force"]).arg(&file).output().await;
    let output = output.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    cluster.peer(0).resume().await;
    cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();

    let held = eventually("the unpins wait for approval", || async {
        let held = cluster.ctl_json(0, &["approve"]).await;
        (progress(held[0]["held"].as_array()?.len()) == 30).then_some(held)
    })
    .await;
    let first = &held[0]["held"][0];
    assert!(first["why"].as_str().unwrap().contains("mass-unpin guard"), "{first}");
    for cid in &cids {
        let info: PinStatus = cluster.rest(0).get(&format!("/pins/{cid}?local=true")).await.parse();
        let here = info.peer_map.values().next().map_or("", |here| here.status.as_str());
        assert!(["pinned", "unpin_queued"].contains(&here), "{cid}: {here}");
    }
    assert!(cluster.ctl_prints(0, &["approve", "--all"]).await.contains("30 unpins approved"));
    eventually("ten pins are left", || async {
        let tracked = tracked(&cluster).await;
        (progress(tracked.len()) == 10 && tracked.values().all(|(status, _)| status == "pinned")).then_some(())
    })
    .await;
}

/// The source of these blocks may be their last one, and may be gone before the next attempt.
#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_fetches_all_blocks_in_reach_although_one_is_missing() {
    const DAG_JSON: u64 = 0x0129;
    let mut blocks = BTreeMap::new();
    let mut chain: Vec<Cid> = Vec::new();
    for level in 0..50 {
        let links = chain.last().copied().into_iter().chain([content::absent_cid(level)]);
        let data = serde_json::Value::from_iter(links.map(|cid| json!({"/": cid.to_string()}))).to_string();
        let cid = Cid::new_v1(DAG_JSON, Code::Sha2_256.digest(data.as_bytes()));
        blocks.insert(cid.hash().digest().to_vec(), data.into_bytes());
        chain.push(cid);
    }
    let served = Arc::new(Mutex::new(BTreeSet::new()));
    let noted = served.clone();
    let gateway = router::serve("application/vnd.ipld.raw", move |cid| {
        let block = blocks.get(cid.parse::<Cid>().ok()?.hash().digest())?;
        noted.lock().unwrap().insert(block.clone());
        Some(block.clone())
    })
    .await;
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: vec![gateway] }, Vec::new()).await;
    let root = chain[49].to_string();
    cluster.ctl_prints(0, &["pin", "add", &root, "--no-status"]).await;
    eventually("the first error", || async {
        cluster.ctl_prints(0, &["status", &root]).await.contains("no_providers").then_some(())
    })
    .await;
    assert_eq!(served.lock().unwrap().len(), chain.len());
}
