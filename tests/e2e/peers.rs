//! Tests how operators add, drain and remove peers: `ctl peers`, the REST API and the readiness check.

use std::sync::atomic::{AtomicBool, Ordering};

use ctl::local::cluster::Ipfs;
use ctl::local::service::State;
use pinfold_common::formats::json::{AddedJson, IdJson, PinJson};
use pinfold_common::ids;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::api;
use pinfold_proto::types::departure::Phase;
use pinfold_test_http::Reply;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use serde_json::json;

async fn listed_peers(cluster: &TestCluster, at: usize) -> Vec<String> {
    let peers: Vec<IdJson> = cluster.rest(at).get("/peers").await.lines();
    peers.into_iter().map(|peer| peer.id).collect()
}

/// The services of a peer that are not ready, each with the reason.
async fn unready_services(cluster: &TestCluster, at: usize) -> Option<Vec<String>> {
    let health = cluster.api(at).health(api::HealthRequest {}).await.ok()?.into_inner();
    let unready = health.services.into_iter().filter(|service| !service.ready);
    Some(unready.map(|service| format!("{}: {}", service.name, service.reason)).collect())
}

/// Tests `ctl peers drain`, `undrain` and `rm`. A removed peer must stop by itself, and disappear from all lists. Its
/// supervisor must not restart it.
// guarantees: A4, F15, F16, F17
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_removed_by_ctl_stops_and_disappears_from_all_lists() {
    let cluster = TestCluster::start(3).await;
    let (_, version, _) = cluster.run_ctl(0, &["--enc", "json", "version"]).await;
    assert!(version.contains(pinfold_common::VERSION), "{version}");
    let (_, id, _) = cluster.run_ctl(0, &["--enc", "json", "id"]).await;
    let id: IdJson = serde_json::from_str(&id).unwrap();
    assert_eq!(
        (id.version.as_str(), id.rpc_protocol_version.as_str()),
        (pinfold_common::VERSION, "/ipfscluster/1.0/rpc")
    );
    let gone = cluster.peer(2).peer_id.to_string();
    let (code, out, err) = cluster.run_ctl(0, &["peers", "drain", &gone]).await;
    assert_eq!((code, out.as_str()), (0, format!("{gone} | drained\n").as_str()), "{err}");
    eventually("the listing shows that the peer is drained", || async {
        let (_, out, _) = cluster.run_ctl(1, &["peers", "ls"]).await;
        out.contains("> Draining: drained").then_some(())
    })
    .await;
    let cid = content::identity_cid("on three peers").to_string();
    eventually("a refusal that names the peer and the reason", || async {
        let (code, _, errors) = cluster.run_ctl(0, &["pin", "add", "-r", "3", &cid]).await;
        (code == 2 && errors.contains("Not available: peer2 (draining).")).then_some(())
    })
    .await;
    let (code, out, _) = cluster.run_ctl(1, &["--enc", "json", "peers", "undrain", &gone]).await;
    assert!(code == 0 && out.contains("\"phase\": \"not draining\""), "{out}");

    let (code, out, err) = cluster.run_ctl(1, &["peers", "rm", &gone]).await;
    assert_eq!((code, out.as_str()), (0, ""), "{err}");
    assert!(err.contains(&format!("{gone} | removed")), "{err}");
    for at in [0, 1] {
        eventually("the removed peer is no longer listed", || async {
            (progress(listed_peers(&cluster, at).await.len()) == 2).then_some(())
        })
        .await;
    }
    let consensus = cluster.peer(2).service(ServiceKind::Consensus).unwrap();
    let mut states = consensus.subscribe();
    let removed = tokio::time::timeout(TIMEOUT, states.wait_for(|state| *state == State::Removed));
    removed.await.expect("the removed peer stops").unwrap();
    assert!(cluster.peer(2).folder.join("raft.old.0/log.db").exists());
    let why = cluster.peer(2).not_ready().await.unwrap_err().to_string();
    assert!(why.contains("ctl rejoin"), "{why}");
    // `ctl up` must stop the remaining services of the removed peer.
    let all_stopped = eventually("all services of the removed peer are stopped", || async {
        cluster.peer(2).services().all(|service| service.state() == State::Stopped).then_some(())
    });
    tokio::select! {
        () = cluster.cluster.stop_removed_peers() => {}
        () = all_stopped => {}
    }
    // Other peers can be removed through REST, but not the last one.
    assert_eq!(cluster.rest(0).send(&format!("DELETE /peers/{gone}")).await.unwrap().status, 204);
    let other = cluster.peer(1).peer_id.to_string();
    assert_eq!(cluster.rest(1).send(&format!("DELETE /peers/{other}")).await.unwrap().status, 204);
    eventually("one peer is left", || async { (progress(listed_peers(&cluster, 0).await.len()) == 1).then_some(()) })
        .await;
    let last = cluster.peer(0).peer_id.to_string();
    let refused = cluster.rest(0).send(&format!("DELETE /peers/{last}")).await.unwrap();
    assert_eq!(refused.status, 409);
    assert!(refused.text().contains("cannot remove ourselves from a one-peer cluster"), "{}", refused.text());
}

/// Removes a running peer and a killed peer, both without `--force`. The cluster must move all their pins to other
/// peers first.
// guarantees: F15, F16, F21
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_first_moves_all_pins_even_those_of_a_killed_peer() {
    let settings = vec![
        ("cluster.monitor_ping_interval", json!("1s")),
        ("monitor.pubsubmon.check_interval", json!("1s")),
        ("repin.grace", json!("1s")),
        ("repin.pins_per_second", json!(1000)),
    ];
    let cluster = TestCluster::start_with(4, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    const ITEMS: usize = 24;
    for number in 0..ITEMS {
        // Half of the pins have a minimum of one replica and a maximum of three. They still have enough replicas when
        // they lose one.
        let factors = ["replication-min=2&replication-max=2", "replication-min=1&replication-max=3"][number % 2];
        let cid = content::identity_cid(&format!("stays {number}"));
        assert_eq!(cluster.rest(0).post(&format!("/pins/{cid}?{factors}")).await.status, 200);
    }
    let leader = cluster.leader(&[0, 1, 2, 3]).await;
    let [contacted, alive, dead] = [1, 2, 3].map(|step| (leader + step) % 4);
    for gone in [alive, dead] {
        if gone == dead {
            cluster.peer(dead).kill().await;
        }
        let id = cluster.peer(gone).peer_id.to_string();
        let before = allocations(&cluster, contacted).await;
        assert!(before.iter().any(|(_, peers)| peers.contains(&id)), "{before:?}");
        let (code, _, err) = cluster.run_ctl(contacted, &["peers", "rm", &id]).await;
        assert!(code == 0 && err.contains(&format!("{id} | removed")), "{err}");
        let after = eventually("no pin is allocated to the removed peer", || async {
            let pins = allocations(&cluster, contacted).await;
            pins.iter().all(|(_, peers)| !peers.contains(&id)).then_some(pins)
        })
        .await;
        assert_eq!(after.len(), ITEMS);
        assert!(after.iter().all(|(minimum, peers)| peers.len() >= *minimum), "{after:?}");
    }
}

/// For each pin, the minimum number of replicas and the peers to which it is allocated.
async fn allocations(cluster: &TestCluster, at: usize) -> Vec<(usize, Vec<String>)> {
    let pins: Vec<PinJson> = cluster.rest(at).get("/allocations").await.lines();
    let minimum = |pin: &PinJson| usize::try_from(pin.replication_factor_min).expect("a minimum");
    pins.into_iter().map(|pin| (minimum(&pin), pin.allocations.expect("allocations"))).collect()
}

/// If a pin is replicated on all peers, the removed peer may still have the only copy. The removal must then wait until
/// another peer has copied the content, and must report this as the reason.
// guarantees: F16, F21
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_waits_for_the_only_copy_of_a_pin_replicated_everywhere() {
    let cluster = TestCluster::start(3).await;
    let (stays, going) = ([0, 1], 2);
    for at in stays {
        cluster.peer(at).service(ServiceKind::Connector).unwrap().stop().await;
    }
    let data = content::bytes(7, 600_000);
    let everywhere = "local=true&replication-min=-1&replication-max=-1&cid-version=1";
    let answer = cluster.rest(going).add(everywhere, "only.bin", &data).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    let cid = answer.lines::<AddedJson>().pop().unwrap().cid.unwrap();
    let order = api::RemovePeerRequest {
        peer_id: cluster.peer(going).peer_id.to_bytes(),
        force: false,
        wait_ms: 1000,
        ..Default::default()
    };
    let ordered = async || Some(cluster.api(0).remove_peer(order.clone()).await.ok()?.into_inner().departure?);
    eventually("the removal says what it waits for", || async {
        let departure = ordered().await?;
        assert_ne!(departure.phase(), Phase::Removed, "removed together with the only copy");
        (departure.waits_for.contains(&cid) && departure.waits_for.contains("pinned everywhere")).then_some(())
    })
    .await;
    let at_rest = cluster.rest(1).delete(&format!("/peers/{}", cluster.peer(going).peer_id)).await;
    assert!(at_rest.status != 204 && at_rest.text().contains("pinned everywhere"), "{}", at_rest.text());
    // `ctl peers rm` follows the removal until another administrator cancels it.
    let gone = cluster.peer(going).peer_id.to_string();
    cluster.ctl_prints(1, &["peers", "undrain", &gone]).await;
    let is_listed = async || cluster.ctl_prints(1, &["peers", "ls"]).await.contains("> Being removed");
    eventually("the peer is no longer drained", || async { (!is_listed().await).then_some(()) }).await;
    let (removing, undraining) = (["peers", "rm", &gone], async {
        eventually("ctl has ordered the removal", || async { is_listed().await.then_some(()) }).await;
        cluster.ctl_prints(1, &["peers", "undrain", &gone]).await;
    });
    let ((code, out, err), ()) = tokio::join!(cluster.run_ctl(0, &removing), undraining);
    let printed = out + &err;
    assert!(code != 0 && printed.contains("the removal was cancelled in the meantime"), "{code}: {printed}");
    cluster.peer(stays[0]).service(ServiceKind::Connector).unwrap().resume().await;
    eventually("the peer is removed", || async { (ordered().await?.phase() == Phase::Removed).then_some(()) }).await;
    let root = ids::parse_cid(&cid).unwrap();
    assert!(content::read_file(&mut cluster.blocks(stays[0]), &root).await.unwrap() == data);
}

/// Changes the cluster secret while files are uploaded to all peers. No upload may fail. Afterwards, each service of a
/// peer is restarted and must still work.
// guarantees: F27
#[tokio::test(flavor = "multi_thread")]
async fn ctl_secret_rotate_changes_the_secret_of_all_services_without_an_outage() {
    let cluster = TestCluster::start(3).await;
    let secret = |at: usize| cluster.config(at).secret().unwrap();
    let old = secret(0);
    let changed = AtomicBool::new(false);
    let uploading = async {
        for number in 0.. {
            let everywhere = "replication-min=-1&replication-max=-1";
            let answer =
                cluster.rest(number % 3).add(everywhere, "a.bin", &content::bytes(number as u64, 300_000)).await;
            assert_eq!(answer.status, 200, "{}", answer.text());
            assert!(!answer.text().contains("error"), "{}", answer.text());
            if changed.load(Ordering::Acquire) {
                return answer.lines::<AddedJson>().pop().unwrap().cid.unwrap();
            }
        }
        unreachable!("the loop has no end")
    };
    let changing = async {
        let out = cluster.ctl_prints(1, &["secret", "rotate"]).await;
        assert!(out.ends_with("cluster.secret in the service.json of any peer.\n"), "{out}");
        changed.store(true, Ordering::Release);
    };
    let (last, ()) = tokio::join!(uploading, changing);
    assert!(secret(0) != old && secret(1) == secret(0) && secret(2) == secret(0));
    for kind in [ServiceKind::Monitor, ServiceKind::Connector, ServiceKind::Gateway, ServiceKind::Consensus] {
        let service = cluster.peer(2).service(kind).unwrap();
        service.stop().await;
        service.resume().await;
        cluster.peer(2).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    }
    eventually("the last upload is pinned on all peers", || async {
        let status = cluster.rest(2).status(&last).await;
        status.peer_map.values().all(|peer| peer.status == "pinned").then_some(())
    })
    .await;
}

/// With `leave_on_shutdown`, a peer leaves the cluster when it is stopped. If it is killed, it remains a member.
// guarantees: F20
#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_peer_leaves_and_a_killed_one_remains_a_member() {
    let settings = vec![("cluster.leave_on_shutdown", json!(true)), ("cluster.leave_timeout", json!("60s"))];
    let cluster = TestCluster::start_with(3, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    cluster.peer(2).kill().await;
    cluster.peer(2).resume().await;
    cluster.peer(2).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    // If a service refuses to run, `ctl daemon` stops the peer. The peer must remain a member of the cluster.
    cluster.peer(2).stop_without_leaving().await;
    cluster.peer(2).resume().await;
    // This peer must be ready, because the next step needs a majority.
    cluster.peer(2).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    assert_eq!(listed_peers(&cluster, 0).await.len(), 3);
    cluster.peer(1).stop().await;
    assert_eq!(cluster.peer(1).consensus_exit_code(), Some(0));
    assert!(cluster.peer(1).folder.join("removed.json").exists());
    eventually("the stopped peer has left", || async {
        (progress(listed_peers(&cluster, 0).await.len()) == 2).then_some(())
    })
    .await;
}

/// If one service of a peer fails, the peer's other services must continue, and the readiness check must name the
/// failed one. If two of three peers fail, the third must refuse writes and mark local reads as stale. In both cases,
/// the peer must recover by itself.
// guarantees: B6, C4, F2
#[tokio::test(flavor = "multi_thread")]
async fn a_missing_service_or_quorum_is_reported_until_it_returns() {
    let settings = vec![("consensus.raft.wait_for_leader_timeout", json!("5s"))];
    let cluster = TestCluster::start_with(3, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let (left, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let pin = async |at: usize, name: &str| {
        let cid = content::identity_cid(name);
        cluster.rest(at).post(&format!("/pins/{cid}?replication-min=1&replication-max=2")).await.status
    };
    for kind in [ServiceKind::Monitor, ServiceKind::Connector] {
        let service = cluster.peer(left).service(kind).unwrap();
        service.stop().await;
        eventually("the missing service is named", || async {
            unready_services(&cluster, left).await?.iter().any(|service| service.starts_with(kind.name())).then_some(())
        })
        .await;
        assert_eq!(pin(left, &format!("without {}", kind.name())).await, 200);
        service.resume().await;
        eventually("the peer is ready again", || async {
            unready_services(&cluster, left).await?.is_empty().then_some(())
        })
        .await;
    }
    let held = content::identity_cid("without monitor-svc");
    for at in [leader, other] {
        cluster.peer(at).service(ServiceKind::Consensus).unwrap().kill().await;
    }
    eventually("the peer reports that there is no leader", || async {
        unready_services(&cluster, left).await?.iter().any(|service| service.contains("no leader")).then_some(())
    })
    .await;
    let is_stale = |answer: &Reply| answer.header("x-pinfold-stale") == ["true"];
    let known = cluster.rest(left).get(&format!("/allocations/{held}")).await;
    assert_eq!((known.status, is_stale(&known)), (200, true));
    let list = cluster.rest(left).get("/allocations").await;
    assert_eq!((list.status, is_stale(&list)), (200, true));
    let unknown = cluster.rest(left).get(&format!("/allocations/{}", content::identity_cid("never"))).await;
    assert!(unknown.status == 404 && unknown.text().contains("may be outdated"), "{}", unknown.text());
    assert_eq!(pin(left, "refused").await, 500);
    for at in [leader, other] {
        cluster.peer(at).service(ServiceKind::Consensus).unwrap().resume().await;
    }
    eventually("the peer is ready again", || async {
        unready_services(&cluster, left).await?.is_empty().then_some(())
    })
    .await;
    let known = cluster.rest(left).get(&format!("/allocations/{held}")).await;
    assert_eq!((known.status, is_stale(&known)), (200, false));
    assert_eq!(pin(left, "accepted").await, 200);
}
