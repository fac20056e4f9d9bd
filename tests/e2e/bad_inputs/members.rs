//! Tests invalid requests that a faulty or hijacked member sends to other peers. They must be refused or have no
//! effect.

use ipfs_unixfs::MAX_BLOCK_BYTES;
use pinfold_common::model::pin::MAX_REQUEST_KEY_BYTES;
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ServiceKind, Tls};
use pinfold_proto::{connector, consensus, monitor, types};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use prost::Message;
use tonic::transport::Channel;

use super::RefusalChecks;
use super::grpc::call;

/// A metric about free space, modified by `change`. If other peers accepted it, the sender could get all new pins.
fn metric(change: impl FnOnce(&mut types::Metric)) -> types::Metric {
    let mut metric = types::Metric {
        name: "freespace".into(),
        value: "5".into(),
        weight: 5,
        valid: true,
        ttl_ms: 60_000,
        sequence: u64::MAX,
        ..types::Metric::default()
    };
    change(&mut metric);
    metric
}

/// Metrics that no correct peer sends. Other peers must ignore them.
fn bad_metrics() -> Vec<(&'static str, types::Metric)> {
    vec![
        ("more free space than any disk has", metric(|metric| metric.weight = i64::MAX)),
        ("negative free space", metric(|metric| metric.weight = -5)),
        ("free space in words", metric(|metric| metric.value = "plenty".into())),
        ("free space of 1 MB of text", metric(|metric| metric.value = "9".repeat(1_000_000))),
        ("a metric without a name", metric(|metric| metric.name.clear())),
        ("a metric with a name of 10,000 bytes", metric(|metric| metric.name = "n".repeat(10_000))),
        ("a metric that expires at once", metric(|metric| metric.ttl_ms = 0)),
    ]
}

type Row = (&'static str, &'static str, Vec<u8>, &'static str);

/// Requests that must be refused: a description, the method, the message, and a part of the expected error message.
fn bad_requests() -> Vec<Row> {
    fn row(what: &'static str, path: &'static str, message: impl Message, refusal: &'static str) -> Row {
        (what, path, message.encode_to_vec(), refusal)
    }
    let cid = || content::identity_cid("x").to_bytes();
    let absent = || content::absent_cid(7).to_bytes();
    let allocate = |item| monitor::AllocateRequest { items: vec![item] };
    let item =
        || monitor::Item { cid: cid(), replication_factor_min: 1, replication_factor_max: 2, ..Default::default() };
    let put = |cid, data: Vec<u8>| connector::PutBlocks {
        blocks: vec![connector::Block { cid, data: data.into() }],
        ..Default::default()
    };
    let unpin = |cid, request_key| consensus::UnpinCall { cid, request_key, ..Default::default() };
    let pin = || types::PinRequest { cid: cid(), ..Default::default() };
    vec![
        // The monitor.
        row(
            "1,000 metrics",
            "monitor.v1.Gossip/Push",
            monitor::PushCall { metrics: vec![metric(|_| {}); 1000], ping: None },
            "too many metrics",
        ),
        row(
            "1,001 allocations",
            "monitor.v1.Allocation/Allocate",
            monitor::AllocateRequest { items: vec![item(); 1001] },
            "too many items",
        ),
        row(
            "an allocation with an unknown purpose",
            "monitor.v1.Allocation/Allocate",
            allocate(monitor::Item { growth: 9, ..item() }),
            "unknown growth 9",
        ),
        row(
            "an allocation with contradicting factors",
            "monitor.v1.Allocation/Allocate",
            allocate(monitor::Item { replication_factor_min: 5, ..item() }),
            "item 0: ",
        ),
        row(
            "an allocation to an invalid peer",
            "monitor.v1.Allocation/Allocate",
            allocate(monitor::Item { priority: vec![vec![9]], ..item() }),
            "priority: ",
        ),
        row(
            "an allocation for a CID of 1 KiB",
            "monitor.v1.Allocation/Allocate",
            allocate(monitor::Item { cid: vec![1; 1024], ..item() }),
            "cid: longer than",
        ),
        // The connector.
        row("a block that does not match its CID", "connector.v1.Blocks/Put", put(absent(), b"x".to_vec()), "CID"),
        row("a block with an invalid CID", "connector.v1.Blocks/Put", put(vec![1], b"x".to_vec()), "cid"),
        row("a block above 2 MiB", "connector.v1.Blocks/Put", put(absent(), vec![0; MAX_BLOCK_BYTES + 1]), "at most"),
        row(
            "257 blocks at once",
            "connector.v1.Blocks/Get",
            connector::GetBlocks { cids: vec![cid(); 257], ..Default::default() },
            "257 CIDs given",
        ),
        row(
            "a block without a CID",
            "connector.v1.Blocks/Get",
            connector::GetBlocks { cids: vec![vec![]], ..Default::default() },
            "cid",
        ),
        row(
            "the status of 1,001 CIDs",
            "connector.v1.Tracker/Status",
            connector::TrackerStatusCall { cids: vec![cid(); 1001], min_index: 0, with_verified: false },
            "1001 CIDs given",
        ),
        row("the recovery of no CID", "connector.v1.Tracker/Recover", connector::RecoverCall { cid: vec![] }, "cid"),
        row(
            "the holdings of 1,001 CIDs",
            "connector.v1.Holdings/Lacks",
            connector::LacksCall { cids: vec![cid(); 1001] },
            "1001 CIDs given",
        ),
        // The leader.
        row(
            "1,001 forwarded pins",
            "consensus.v1.Forward/PinMany",
            consensus::PinManyCall { requests: vec![pin(); 1001], request_key: vec![] },
            "1001 given",
        ),
        row(
            "a forwarded pin with a long request key",
            "consensus.v1.Forward/PinMany",
            consensus::PinManyCall { requests: vec![pin()], request_key: vec![0; MAX_REQUEST_KEY_BYTES + 1] },
            "request_key: ",
        ),
        row("a forwarded unpin without a CID", "consensus.v1.Forward/Unpin", unpin(vec![], vec![]), "cid"),
        row(
            "a forwarded unpin of a CID that is not pinned",
            "consensus.v1.Forward/Unpin",
            unpin(absent(), vec![]),
            "pin is not part of the pinset",
        ),
        row(
            "the removal of an invalid peer",
            "consensus.v1.Forward/RemovePeer",
            consensus::RemovePeerCall { peer_id: vec![9], ..Default::default() },
            "peer ID: ",
        ),
        row(
            "the draining of a peer that is not a member",
            "consensus.v1.Forward/DrainPeer",
            consensus::DrainPeerCall { peer_id: pinfold_common::PeerId::random().to_bytes(), draining: true },
            "",
        ),
    ]
}

/// A connection to a service of the peer `target`, with the certificate of another member.
fn channel(cluster: &TestCluster, member: usize, target: usize, kind: ServiceKind) -> Channel {
    let secret = cluster.config(member).secret().unwrap();
    let identity = Identity::load(&cluster.peer(member).folder).unwrap();
    let tls = Tls::new(&secret, &identity, ServiceKind::Consensus).unwrap();
    let address = cluster.config(target).announce(kind).unwrap();
    Channels::new(tls).to(kind, &cluster.peer(target).peer_id, &address)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_faulty_member_cannot_harm_the_others() {
    let cluster = TestCluster::start(3).await;
    let mut checks = RefusalChecks::new(&cluster);
    let target = cluster.leader(&[0, 1, 2]).await;
    let member = (target + 1) % cluster.len();
    for (what, path, message, refusal) in bad_requests() {
        let kind = match path.split('.').next() {
            Some("consensus") => ServiceKind::Consensus,
            Some("monitor") => ServiceKind::Monitor,
            _ => ServiceKind::Connector,
        };
        let answer = call(channel(&cluster, member, target, kind), &format!("/pinfold.{path}"), message).await;
        let found = match answer {
            Err(status) if status.code() == tonic::Code::Internal => Err(format!("an internal error: {status:?}")),
            Err(status) if status.message().contains(refusal) && status.message().len() <= super::MAX_MESSAGE_BYTES => {
                Ok(())
            }
            Err(status) => Err(format!("{:?} instead of {refusal:?}", status.message())),
            Ok(_) => Err("the call succeeded".to_owned()),
        };
        checks.record(what, found);
    }

    let names = || async { cluster.rest(target).get("/monitor/metrics").await.text() };
    let before = names().await;
    let mut gossip = monitor::gossip_client::GossipClient::new(channel(&cluster, member, target, ServiceKind::Monitor));
    for (what, metric) in bad_metrics() {
        let value = metric.value.clone();
        let pushed = gossip.push(monitor::PushCall { metrics: vec![metric], ping: None }).await;
        let known = cluster.rest(target).get("/monitor/metrics/freespace").await.json();
        let is_stored = known.as_array().unwrap().iter().any(|known| known["value"] == value);
        let found = match pushed {
            Ok(_) if is_stored || names().await != before => Err(format!("the metric was stored: {known}")),
            Ok(_) => Ok(()),
            Err(status) => Err(format!("{status:?}")),
        };
        checks.record(what, found);
    }
    // Metrics about other peers must be ignored.
    let victim = cluster.peer((target + 2) % cluster.len()).peer_id;
    let about_another = metric(|metric| {
        metric.peer = victim.to_bytes();
        metric.name = "tag:stolen".into();
    });
    gossip.push(monitor::PushCall { metrics: vec![about_another], ping: None }).await.unwrap();
    let stored = cluster.rest(target).get("/monitor/metrics/tag:stolen").await.json();
    let sender = cluster.peer(member).peer_id.to_string();
    let found = if stored[0]["peer"] == sender { Ok(()) } else { Err(format!("{stored}")) };
    checks.record("a metric in the name of another member", found);
    checks.finish(28).await;
}
