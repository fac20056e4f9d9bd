//! What a peer that stands in for Kubo does differently: it has Kubo's keys, and keeps unpinned content. See also
//! `unpinned.rs`.

use ctl::local::cluster::Ipfs;
use ctl::local::ports::Ports;
use pinfold_common::config::Overrides;
use pinfold_common::program::optional_port::IPFS_PROXY;
use pinfold_test_http::{Part, Reply, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use serde_json::json;

use crate::users::{ANN, BOB, EVE, as_ann, ctl};

const MB: usize = 1_000_000;

/// One peer with the settings of `--as-kubo`, on free ports.
pub async fn start(more: Overrides) -> TestCluster {
    start_peers(1, more).await
}

pub async fn start_peers(peers: u16, more: Overrides) -> TestCluster {
    let mut settings = ::ctl::local::as_kubo::settings(&Ports::of(0, 0).unwrap());
    settings.retain(|(key, _)| *key != IPFS_PROXY);
    TestCluster::start_with(peers, Ipfs::Embedded { gateways: Vec::new() }, [settings, more].concat()).await
}

pub async fn with_tenants() -> TestCluster {
    add_tenants(start(Vec::new()).await).await
}

pub async fn add_tenants(cluster: TestCluster) -> TestCluster {
    ctl(&cluster, 0, &["user", "add", "ann"], "ann-password").await;
    for user in ["bob", "eve"] {
        as_ann(&cluster, 0, &["user", "add", "--role=tenant", user], &format!("{user}-password")).await;
        as_ann(&cluster, 0, &["user", "set", "--quota=5MB", user], "").await;
    }
    cluster
}

/// A client with this `Authorization` header.
pub struct Rpc<'a>(pub &'a TestCluster, pub &'a str);

impl Rpc<'_> {
    pub async fn send(&self, call: &str, parts: &[Part<'_>]) -> Reply {
        let request = Request::new("POST", &format!("/api/v0/{call}")).header("Authorization", self.1);
        let request = if parts.is_empty() { request } else { request.multipart(parts) };
        request.send(&self.0.port(0, "api.ipfsproxy")).await.unwrap()
    }

    pub async fn call(&self, call: &str) -> Reply {
        self.send(call, &[]).await
    }

    pub async fn ok(&self, call: &str) -> Reply {
        let reply = self.call(call).await;
        assert_eq!(reply.status, 200, "{call}: {}", reply.text());
        reply
    }

    pub async fn add(&self, options: &str, seed: u64, bytes: usize) -> Result<String, String> {
        let reply = self.send(&format!("add?{options}"), &[Part::file("f", &content::bytes(seed, bytes))]).await;
        if reply.status != 200 {
            return Err(reply.text());
        }
        Ok(reply.json()["Hash"].as_str().unwrap().to_owned())
    }

    async fn keys_besides_self(&self) -> Vec<serde_json::Value> {
        let list = self.ok("key/list").await.json();
        list["Keys"].as_array().unwrap().iter().filter(|key| key["Name"] != "self").cloned().collect()
    }

    pub async fn has(&self, cid: &str) -> bool {
        self.call(&format!("dag/stat?arg={cid}&offline=true")).await.status == 200
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unpinned_content_is_charged_but_not_beside_its_pin() {
    let cluster = with_tenants().await;
    let bob = Rpc(&cluster, BOB);
    let first = bob.add("pin=false", 1, MB).await.unwrap();
    let second = bob.add("pin=false", 2, 3 * MB).await.unwrap();
    assert!(bob.add("pin=false", 3, 2 * MB).await.unwrap_err().contains("quota"));

    bob.ok(&format!("pin/add?arg={second}")).await;
    bob.add("pin=false", 4, MB / 2).await.unwrap();
    assert!(bob.add("pin=false", 5, MB).await.unwrap_err().contains("quota"), "the first upload still counts");
    assert!(Rpc(&cluster, ANN).has(&first).await);
    assert_eq!(bob.call(&format!("block/rm?arg={first}")).await.status, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_have_their_own_keys_and_removing_one_unpins_nothing() {
    let cluster = with_tenants().await;
    let (bob, eve) = (Rpc(&cluster, BOB), Rpc(&cluster, EVE));
    for (title, options) in [("blog", "pin=false"), ("Site.example.org", "expire-in=1h")] {
        let own = bob.ok(&format!("key/gen?arg={title}")).await.json();
        assert!(eve.call(&format!("key/rm?arg={title}")).await.text().contains("no key named"));
        let other = eve.ok(&format!("key/gen?arg={title}")).await.json();
        assert_ne!(own["Id"], other["Id"]);
        assert_eq!(eve.keys_besides_self().await, std::slice::from_ref(&other));

        let cid = eve.add(options, title.len() as u64, 1000).await.unwrap();
        assert_eq!(eve.ok(&format!("name/publish?arg={cid}&key={title}")).await.json()["Name"], other["Id"]);
        let site = Request::line("GET /").header("Host", &format!("{}.localhost", title.to_lowercase()));
        assert_ne!(
            site.send(&cluster.port(0, "ipfs.gateway")).await.unwrap().body,
            content::bytes(title.len() as u64, 1000)
        );

        eve.ok(&format!("key/rm?arg={title}")).await;
        let pin = Request::line(&format!("GET /allocations/{cid}")).header("Authorization", EVE);
        assert_eq!(pin.send(&cluster.peer(0).api).await.unwrap().json()["expire_at"], "0001-01-01T00:00:00Z");
        eve.ok(&format!("pin/rm?arg={cid}")).await;
    }
    assert!(as_ann(&cluster, 0, &["name", "ls"], "").await.contains("key \"Site.example.org\""));
    let ann = Rpc(&cluster, ANN);
    ann.ok("key/gen?arg=mine").await;
    assert_eq!(ann.ok("key/rename?arg=mine&arg=blog&force=true").await.json()["Overwrite"], false);
    assert_eq!(bob.keys_besides_self().await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_can_block_the_default_key_of_another_user() {
    // With the first 6 bytes of the SHA-256 hash of "bob".
    const USUAL_LABEL: &str = "self-81b637d8fcd2";
    let cluster = with_tenants().await;
    let bob = Rpc(&cluster, BOB);
    let eve = Rpc(&cluster, EVE);
    let taken = eve.ok(&format!("key/gen?arg={USUAL_LABEL}")).await.json();
    let publish = format!("name/publish?arg={}", bob.add("", 1, 100).await.unwrap());
    let own = bob.ok(&publish).await.json();
    assert_ne!(own["Name"], taken["Id"]);

    eve.ok(&format!("key/rm?arg={USUAL_LABEL}")).await;
    assert_eq!(bob.ok(&publish).await.json(), own);

    // Nor can the user displace it.
    assert_eq!(bob.ok(&format!("key/gen?arg={USUAL_LABEL}")).await.json()["Name"], USUAL_LABEL);
    assert_eq!(bob.ok(&publish).await.json(), own);
    for label in [USUAL_LABEL, "self"] {
        ctl(&cluster, 0, &["--basic-auth=bob:bob-password", "publish", label, "bafkqaaa"], "").await;
        assert_eq!(bob.ok(&publish).await.json(), own);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_administrator_keeps_the_default_key_when_the_owner_of_self_is_removed() {
    let cluster = with_tenants().await;
    let ann = Rpc(&cluster, ANN);
    let cid = Rpc(&cluster, EVE).add("", 1, 100).await.unwrap();
    ctl(&cluster, 0, &["--basic-auth=eve:eve-password", "publish", "self", &cid], "").await;
    let publish = format!("name/publish?arg={cid}");
    let own = ann.ok(&publish).await.json();
    as_ann(&cluster, 0, &["user", "rm", "eve"], "").await;
    assert_eq!(ann.ok(&publish).await.json(), own);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_role_does_not_change_the_default_key() {
    let cluster = with_tenants().await;
    let bob = Rpc(&cluster, BOB);
    let publish = format!("name/publish?arg={}", bob.add("", 1, 100).await.unwrap());
    let own = bob.ok(&publish).await.json();
    as_ann(&cluster, 0, &["user", "set", "--role=admin", "bob"], "").await;
    assert_eq!(bob.ok(&publish).await.json(), own);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_does_not_leave_the_keys_of_a_removed_user_to_a_namesake() {
    let cluster = with_tenants().await;
    let bob = Rpc(&cluster, BOB);
    let id = bob.ok("key/gen?arg=blog").await.json()["Id"].as_str().unwrap().to_owned();
    let folder = tempfile::tempdir().unwrap();
    let target = folder.path().to_str().unwrap();
    as_ann(&cluster, 0, &["backup", "push", "--with-keys", target], "").await;
    bob.ok("key/rm?arg=blog").await;
    as_ann(&cluster, 0, &["user", "rm", "bob"], "").await;

    as_ann(&cluster, 0, &["backup", "restore", target], "").await;
    as_ann(&cluster, 0, &["user", "add", "--role=tenant", "bob"], "bob-password").await;
    assert!(!bob.ok("key/list").await.text().contains(&id));

    as_ann(&cluster, 0, &["user", "rm", "bob"], "").await;
    let (_, _, notes) =
        cluster.run_ctl(0, &["--basic-auth=ann:ann-password", "backup", "restore", target, "--add-users"]).await;
    assert!(notes.contains("`ctl name set blog --give-back`"), "{notes}");
    as_ann(&cluster, 0, &["name", "set", "blog", "--give-back"], "").await;
    assert!(bob.ok("key/list").await.text().contains(&id));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_does_not_give_keys_to_a_namesake_who_is_there_already() {
    let cluster = with_tenants().await;
    let bob = Rpc(&cluster, BOB);
    let id = bob.ok("key/gen?arg=blog").await.json()["Id"].as_str().unwrap().to_owned();
    let folder = tempfile::tempdir().unwrap();
    let target = folder.path().to_str().unwrap();
    let restore = ["--basic-auth=ann:ann-password", "backup", "restore", target, "--add-users"];
    as_ann(&cluster, 0, &["backup", "push", "--with-keys", target], "").await;
    bob.ok("key/rm?arg=blog").await;
    cluster.run_ctl(0, &restore).await;
    assert!(bob.ok("key/list").await.text().contains(&id), "the owner gets the key back");

    bob.ok("key/rm?arg=blog").await;
    as_ann(&cluster, 0, &["user", "rm", "bob"], "").await;
    as_ann(&cluster, 0, &["user", "add", "--role=tenant", "bob"], "bob-password").await;
    let (_, _, notes) = cluster.run_ctl(0, &restore).await;
    assert!(!bob.ok("key/list").await.text().contains(&id));
    assert!(notes.contains("`ctl name set blog --give-back`"), "{notes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_gives_pins_to_a_new_tenant_with_the_name_of_their_owner_only_on_request() {
    let cluster = with_tenants().await;
    let bob = Rpc(&cluster, BOB);
    let cid = bob.add("", 1, 1000).await.unwrap();
    let of_eve = Rpc(&cluster, EVE).add("", 2, 1000).await.unwrap();
    let id = bob.ok("key/gen?arg=blog").await.json()["Id"].as_str().unwrap().to_owned();
    let kept_id = bob.ok("key/gen?arg=kept").await.json()["Id"].as_str().unwrap().to_owned();
    let folder = tempfile::tempdir().unwrap();
    let target = folder.path().to_str().unwrap();
    as_ann(&cluster, 0, &["backup", "push", "--with-keys", target], "").await;
    bob.ok("key/rm?arg=blog").await;
    bob.ok(&format!("pin/rm?arg={cid}")).await;
    as_ann(&cluster, 0, &["user", "rm", "bob"], "").await;
    as_ann(&cluster, 0, &["user", "add", "--role=tenant", "bob"], "bob-password").await;

    for chosen in [&[][..], &[cid.as_str()]] {
        let restore = [&["--basic-auth=ann:ann-password", "backup", "restore", target], chosen].concat();
        let (code, _, notes) = cluster.run_ctl(0, &restore).await;
        assert!(!bob.ok("pin/ls").await.text().contains(&cid));
        assert!(code != 0 && notes.contains("--give-back=bob"), "{notes}");
    }
    as_ann(&cluster, 0, &["backup", "restore", target, &of_eve], "").await;

    as_ann(&cluster, 0, &["backup", "restore", target, "--give-back=bob"], "").await;
    assert!(bob.ok("pin/ls").await.text().contains(&cid));
    let keys = bob.ok("key/list").await.text();
    assert!(keys.contains(&id) && keys.contains(&kept_id), "{keys}");

    let mistyped = ["--basic-auth=ann:ann-password", "backup", "restore", target, "--give-back=bob,eva"];
    let (code, _, notes) = cluster.run_ctl(0, &mistyped).await;
    assert!(code != 0 && notes.contains("no user \"eva\""), "{notes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_key_without_an_owner_does_not_take_the_key_name_of_a_user() {
    let without_users = start(Vec::new()).await;
    let nobody = Rpc(&without_users, ANN);
    nobody.ok("key/gen?arg=Key_A").await;
    nobody.ok("key/rename?arg=Key_A&arg=site").await;
    let folder = tempfile::tempdir().unwrap();
    let target = folder.path().to_str().unwrap();
    ctl(&without_users, 0, &["backup", "push", "--with-keys", target], "").await;
    nobody.ok("key/rm?arg=site").await;

    let cluster = add_tenants(without_users).await;
    let ann = Rpc(&cluster, ANN);
    let own = ann.ok("key/gen?arg=site").await.json()["Id"].clone();
    as_ann(&cluster, 0, &["backup", "restore", target], "").await;
    assert_eq!(ann.ok("key/rm?arg=site").await.json()["Keys"][0]["Id"], own);
    assert!(ann.call("key/rm?arg=site").await.text().contains("no key named"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_name_never_passes_to_the_key_of_another_user() {
    let cluster = with_tenants().await;
    let ann = Rpc(&cluster, ANN);
    let own = ann.ok("key/gen?arg=Key_A").await.json()["Id"].clone();
    ann.ok("key/rename?arg=Key_A&arg=blog").await;
    // The list of an administrator also has the keys of other users.
    let of_bob = Rpc(&cluster, BOB).ok("key/gen?arg=blog").await.json()["Id"].clone();

    let list = ann.ok("key/list").await.json();
    let name_of = |id| list["Keys"].as_array().unwrap().iter().find(|key| key["Id"] == id).unwrap()["Name"].clone();
    assert_eq!(name_of(own), "blog");
    ann.ok("key/rm?arg=blog").await;
    assert!(ann.call("key/rm?arg=blog").await.text().contains("no key named"));
    assert!(ann.call("name/publish?arg=bafkqaaa&key=blog").await.text().contains("no key by the given name"));
    let title = name_of(of_bob.clone());
    assert_eq!(ann.ok(&format!("key/rm?arg={}", title.as_str().unwrap())).await.json()["Keys"][0]["Id"], of_bob);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_administrator_never_gets_the_default_key_of_another_user() {
    let cluster = with_tenants().await;
    let ann = Rpc(&cluster, ANN);
    let publish = "name/publish?arg=bafkqaaa";
    ctl(&cluster, 0, &["--basic-auth=eve:eve-password", "publish", "self", "bafkqaaa"], "").await;
    let of_eve = Rpc(&cluster, EVE).ok(publish).await.json();
    as_ann(&cluster, 0, &["user", "set", "--role=admin", "eve"], "").await;
    assert!(ann.keys_besides_self().await.iter().any(|key| key["Id"] == of_eve["Name"]));
    as_ann(&cluster, 0, &["user", "rm", "eve"], "").await;
    assert_ne!(ann.ok(publish).await.json()["Name"], of_eve["Name"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn administrators_keep_their_shared_default_key_whatever_becomes_of_its_owner() {
    let cluster = with_tenants().await;
    let ann = Rpc(&cluster, ANN);
    as_ann(&cluster, 0, &["user", "set", "--role=admin", "bob"], "").await;
    let shared = Rpc(&cluster, BOB).ok("key/gen?arg=self").await.json();
    for change in [&["user", "set", "--role=pin", "bob"][..], &["user", "rm", "bob"]] {
        as_ann(&cluster, 0, change, "").await;
        assert_eq!(ann.ok("key/list").await.json()["Keys"], json!([shared]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_cannot_purge_content_that_was_kept_before_the_first_user() {
    let without_users = start(Vec::new()).await;
    let kept = Rpc(&without_users, ANN).add("pin=false", 1, 1000).await.unwrap();
    let cluster = add_tenants(without_users).await;
    let bob = Rpc(&cluster, BOB);
    let own = bob.add("pin=false", 2, 1000).await.unwrap();
    for cid in [&kept, &own] {
        bob.ok(&format!("pin/add?arg={cid}")).await;
    }
    eventually("the peer has noticed the pins", || async {
        !as_ann(&cluster, 0, &["uploads", "ls"], "").await.contains("bob")
    })
    .await;

    for cid in [&kept, &own] {
        ctl(&cluster, 0, &["--basic-auth=bob:bob-password", "pin", "rm", "--purge", cid], "").await;
    }
    let ann = Rpc(&cluster, ANN);
    eventually("the purge", || async { !ann.has(&own).await }).await;
    assert!(ann.has(&kept).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_a_peer_names_its_unpinned_content_and_ends_the_charge() {
    let cluster = add_tenants(start_peers(2, Vec::new()).await).await;
    Rpc(&cluster, BOB).add("pin=false", 1, MB).await.unwrap();
    let at_second =
        async |arguments: &[&str]| cluster.run_ctl(1, &[&["--basic-auth=ann:ann-password"], arguments].concat()).await;
    let is_note = |line: &str| line.contains("peer0 has") && line.contains("without a pin");
    eventually("the note", || async { at_second(&["health"]).await.1.lines().any(is_note) }).await;
    assert!(at_second(&["uploads", "ls"]).await.1.contains("on peer0"));

    let (code, _, notes) = at_second(&["peers", "rm", "peer0"]).await;
    assert!(code == 0 && notes.contains("content without a pin is not copied"), "{notes}");
    eventually("the end of the charge", || async {
        let (code, listed, _) = at_second(&["uploads", "ls"]).await;
        code == 0 && !listed.contains("on peer0")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_pin_is_taken_back_unless_somebody_else_has_asked_for_it() {
    let cluster = start_peers(2, Vec::new()).await;
    let rpc = Rpc(&cluster, ANN);
    let (alone, shared) = (content::absent_cid(1), content::absent_cid(2).to_string());
    let calls = [format!("pin/add?arg={alone}&timeout=1s"), format!("pin/add?arg={shared}&timeout=5s")];
    let asking_too = async {
        eventually("the pin", || async { cluster.rest(0).allocations().await.remove(&shared) }).await;
        assert_eq!(cluster.rest(1).post(&format!("/pins/{shared}")).await.status, 200);
    };
    let (first, second, ()) = tokio::join!(rpc.call(&calls[0]), rpc.call(&calls[1]), asking_too);

    assert_eq!((first.status, second.status), (500, 500));
    assert_eq!(cluster.rest(0).allocations().await.into_keys().collect::<Vec<_>>(), [shared]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_that_may_not_unpin_pins_nothing() {
    let cluster = with_tenants().await;
    let bob = Rpc(&cluster, BOB);
    let site = tempfile::tempdir().unwrap();
    std::fs::write(site.path().join("index.html"), "blog").unwrap();
    let publish = ["--basic-auth=bob:bob-password", "--enc=json", "publish", "blog", site.path().to_str().unwrap()];
    let name: serde_json::Value = serde_json::from_str(&ctl(&cluster, 0, &publish, "").await).unwrap();
    let new = bob.add("pin=false", 1, 1000).await.unwrap();
    let update = format!("pin/update?arg={}&arg={new}", name["cid"].as_str().unwrap());

    let refused = bob.call(&update).await;

    assert!(refused.status != 200 && refused.text().contains("name"), "{}", refused.text());
    assert!(!bob.ok("pin/ls?type=recursive").await.text().contains(&new));
    bob.ok(&format!("{update}&unpin=false")).await;
}
