//! Follows a pin that has every option through the APIs, a removal, an export and a backup.

use pinfold_common::ids::parse_cid;
use pinfold_common::security::identity::Identity;
use pinfold_proto::api;
use pinfold_proto::types::{KeyValue, PinOptions};
use pinfold_test_http::{Client, Part, Request};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};

use super::Target;
use crate::pinning::settled;
use crate::space::EMBEDDED;

const EXPIRY: &str = "2100-01-01T00:00:00Z";
const EXPIRY_SECONDS: i64 = 4_102_444_800;

async fn options_of(cluster: &TestCluster, cid: &str) -> PinOptions {
    let request = api::GetRequest { cid: parse_cid(cid).unwrap().to_bytes(), consistent: true };
    cluster.pins(0).get(request).await.unwrap().into_inner().pin.unwrap().options.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_option_of_a_pin_is_lost_on_any_way() {
    let cluster = TestCluster::start_with(1, EMBEDDED, Vec::new()).await;
    let mut cids = Vec::new();
    for number in 0..6_u8 {
        let answer = cluster.rest(0).add("", "file", &[number; 100]).await;
        cids.push(answer.lines::<pinfold_common::formats::json::AddedJson>().pop().unwrap().cid.unwrap());
    }
    let [by_rest, by_proxy, by_grpc, by_ctl, by_service, updated] = &cids[..] else { unreachable!() };
    let origin = format!("/ip4/127.0.0.1/tcp/1/p2p/{}", Identity::generate().peer_id);
    // A new option does not compile until it is added here.
    let all = PinOptions {
        replication_factor_min: 1,
        replication_factor_max: 2,
        name: "everything".to_owned(),
        shard_size_bytes: 12_345,
        metadata: vec![KeyValue { key: "team".to_owned(), value: "web".to_owned() }],
        pin_update: Vec::new(),
        expire_at_seconds: EXPIRY_SECONDS,
        origins: vec![pinfold_common::address::parse_multiaddr(&origin).unwrap().to_vec()],
        private: None,
    };

    let query = format!(
        "replication-min=1&replication-max=2&name=everything&shard-size=12345&meta-team=web&expire-at={EXPIRY}&origins={origin}"
    );
    assert_eq!(cluster.rest(0).post(&format!("/pins/{by_rest}?{query}")).await.status, 200);
    assert_eq!(options_of(&cluster, by_rest).await, all);
    let upload = Request::new("POST", &format!("/api/v0/add?{query}")).multipart(&[Part::file("file", &[1; 100])]);
    assert_eq!(Client::new(&cluster.port(0, "api.ipfsproxy")).send(&upload).await.unwrap().status, 200);
    // Only a pin by CID over REST records a shard size.
    assert_eq!(options_of(&cluster, by_proxy).await, PinOptions { shard_size_bytes: 0, ..all.clone() });

    // The other APIs have fewer options, and leave the rest as it is.
    let unchanged = options_of(&cluster, by_grpc).await.shard_size_bytes;
    let request = api::PinRequest {
        cid: parse_cid(by_grpc).unwrap().to_bytes(),
        replication_factor_min: Some(1),
        replication_factor_max: Some(2),
        name: Some(all.name.clone()),
        expire_at_seconds: Some(EXPIRY_SECONDS),
        metadata: all.metadata.clone(),
        origins: Some(api::Origins { addresses: all.origins.clone() }),
        ..api::PinRequest::default()
    };
    cluster.pins(0).pin(api::PinItem { request: Some(request), request_key: Vec::new() }).await.unwrap();
    assert_eq!(options_of(&cluster, by_grpc).await, PinOptions { shard_size_bytes: unchanged, ..all.clone() });
    let flags = format!("--rmin 1 --rmax 2 --name everything --metadata team=web --expire-in 100h --origins {origin}");
    cluster.ctl_prints(0, &[vec!["pin", "add", "--no-status", by_ctl], flags.split(' ').collect()].concat()).await;
    let found = options_of(&cluster, by_ctl).await;
    assert_ne!(found.expire_at_seconds, 0);
    assert_eq!(
        found,
        PinOptions { shard_size_bytes: unchanged, expire_at_seconds: found.expire_at_seconds, ..all.clone() }
    );
    cluster.ctl_prints(0, &["pin", "rm", "--no-status", by_service]).await;
    let object =
        serde_json::json!({"cid": by_service, "name": "everything", "origins": [origin], "meta": {"team": "web"}});
    let request = Request::new("POST", "/pins").body("application/json", object.to_string());
    assert_eq!(Client::new(&cluster.port(0, "api.pinsvcapi")).send(&request).await.unwrap().status, 202);
    let found = options_of(&cluster, by_service).await;
    assert_eq!((&found.name, &found.metadata, &found.origins), (&all.name, &all.metadata, &all.origins));
    assert_eq!(cluster.rest(0).post(&format!("/pins/{updated}?pin-update={by_rest}")).await.status, 200);
    let pin_update = parse_cid(by_rest).unwrap().to_bytes();
    assert_eq!(options_of(&cluster, updated).await, PinOptions { pin_update, ..all.clone() });

    cluster.ctl_prints(0, &["pin", "rm", "--no-status", by_rest]).await;
    cluster.ctl_prints(0, &["pin", "restore", by_rest]).await;
    assert_eq!(options_of(&cluster, by_rest).await, all);

    for cid in &cids {
        settled(&cluster, 0, cid, 1).await;
    }
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    target.run(&cluster, "push", &[]).await;
    let restored = TestCluster::start_with(1, EMBEDDED, Vec::new()).await;
    target.try_run(&restored, "restore", &[]).await.unwrap();
    for cid in &cids {
        assert_eq!(options_of(&restored, cid).await, options_of(&cluster, cid).await, "{cid} from the backup");
    }
    // A test can have only two clusters at a time.
    drop(restored);

    let export = folder.path().join("export");
    std::fs::write(&export, cluster.ctl_prints(0, &["state", "export", "--consistent"]).await).unwrap();
    let imported = TestCluster::start_with(1, EMBEDDED, Vec::new()).await;
    imported.peer(0).stop().await;
    let mut import = std::process::Command::new(pinfold_tests::cluster::programs().path("consensus-svc").unwrap());
    import.arg("--config").arg(&imported.peer(0).folder).args(["state", "import", "--force"]).arg(&export);
    pinfold_tests::process::run(&mut import);
    imported.peer(0).resume().await;
    imported.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    for cid in &cids {
        assert_eq!(options_of(&imported, cid).await, options_of(&cluster, cid).await, "{cid} from the export");
    }
}
