//! The key `self`, and what `name/publish` takes as a path.

use pinfold_common::model::names::key;
use pinfold_test_http::{Part, Request};
use pinfold_tests::content;
use serde_json::{Value, json};

use super::as_kubo::{Rpc, start, with_tenants};
use crate::users::{ANN, BOB, EVE, as_ann};

impl Rpc<'_> {
    async fn text_of(&self, call: &str, field: &str) -> String {
        self.ok(call).await.json()[field].as_str().unwrap().to_owned()
    }

    async fn default_key(&self) -> Value {
        let list = self.ok("key/list").await.json();
        let keys = list["Keys"].as_array().unwrap();
        keys.iter().find(|key| key["Name"] == "self").unwrap_or_else(|| panic!("{list}"))["Id"].clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn self_is_listed_from_the_start_with_the_id_that_it_keeps() {
    let cluster = with_tenants().await;
    let node = Rpc(&cluster, ANN).text_of("id?peerid-base=base36", "ID").await;
    for user in [ANN, BOB] {
        let rpc = Rpc(&cluster, user);
        let listed = rpc.default_key().await;
        assert_ne!(listed, node, "nothing is signed with the key of the node");
        assert_eq!(rpc.ok("name/publish?arg=bafkqaaa").await.json()["Name"], listed);
    }

    as_ann(&cluster, 0, &["user", "set", "--role=read", "eve"], "").await;
    let names = as_ann(&cluster, 0, &["name", "ls"], "").await.lines().count();
    assert_eq!(Rpc(&cluster, EVE).default_key().await, node);
    assert_eq!(as_ann(&cluster, 0, &["name", "ls"], "").await.lines().count(), names, "a reader creates no name");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_id_of_the_node_means_the_default_key_of_each_caller() {
    let cluster = with_tenants().await;
    let ann = Rpc(&cluster, ANN);
    let node = ann.text_of("id", "ID").await;
    let in_base36 = ann.text_of("id?peerid-base=base36", "ID").await;
    for (seed, user) in [(1, ANN), (2, BOB)] {
        let rpc = Rpc(&cluster, user);
        let unpublished = rpc.call(&format!("name/resolve?arg={node}")).await.text();
        assert!(unpublished.contains("nothing has been published"), "{unpublished}");

        let cid = rpc.add("", seed, 100).await.unwrap();
        assert_eq!(rpc.ok(&format!("name/publish?arg={cid}&key={node}")).await.json()["Name"], rpc.default_key().await);
        for id in [&node, &in_base36] {
            for call in ["name/resolve?arg=", "resolve?arg=/ipns/", "resolve?recursive=false&arg=ipns://"] {
                assert_eq!(rpc.text_of(&format!("{call}{id}"), "Path").await, format!("/ipfs/{cid}"), "{call}");
            }
            assert_eq!(rpc.ok(&format!("cat?arg=/ipns/{id}")).await.body, content::bytes(seed, 100));
            assert_eq!(rpc.ok(&format!("pin/add?arg=/ipns/{id}")).await.json()["Pins"], json!([cid]));
        }
    }
    let elsewhere = Request::new("GET", &format!("/ipns/{in_base36}")).header("Host", "127.0.0.1");
    assert!(elsewhere.send(&cluster.port(0, "ipfs.gateway")).await.unwrap().status >= 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn publishing_a_name_takes_its_present_target_and_reveals_nothing_private() {
    let cluster = with_tenants().await;
    let ann = Rpc(&cluster, ANN);
    let source = ann.text_of("key/gen?arg=source", "Id").await;
    let copy = ann.text_of("key/gen?arg=copy", "Id").await;
    let first = format!("/ipfs/{}", ann.add("", 1, 100).await.unwrap());
    ann.ok(&format!("name/publish?key=source&arg={first}")).await;
    assert_eq!(ann.text_of(&format!("name/publish?key=copy&arg=/ipns/{source}"), "Value").await, first);

    as_ann(&cluster, 0, &["name", "set", "source", "--private"], "").await;
    let secret = ann.add("private=true", 2, 100).await.unwrap();
    ann.ok(&format!("name/publish?key=source&arg={secret}")).await;
    let refused = ann.call(&format!("name/publish?key=copy&arg=/ipns/{source}")).await.text();
    assert!(refused.contains("this content is private"), "{refused}");
    assert_eq!(ann.text_of(&format!("name/resolve?arg={copy}"), "Path").await, first);

    let hidden = Rpc(&cluster, BOB).call(&format!("name/publish?arg=/ipns/{source}")).await.text();
    assert!(hidden.contains("could not resolve name") && !hidden.contains(&secret), "{hidden}");
}

#[tokio::test(flavor = "multi_thread")]
async fn publishing_content_that_cannot_be_found_changes_nothing() {
    let cluster = start(Vec::new()).await;
    let rpc = Rpc(&cluster, ANN);
    let publish = format!("name/publish?arg={}&timeout=2s", content::absent_cid(1));

    assert!(rpc.call(&publish).await.text().contains("context deadline exceeded"));

    assert_eq!(cluster.rest(0).get("/names").await.json(), json!({"names": []}));
    assert!(cluster.rest(0).allocations().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_default_key_that_was_merely_listed_gives_way_to_an_import() {
    let cluster = with_tenants().await;
    let import =
        async |rpc: &Rpc<'_>| rpc.send("key/import?arg=self", &[Part::file("key", &key::generate().unwrap())]).await;
    let (ann, bob) = (Rpc(&cluster, ANN), Rpc(&cluster, BOB));
    let generated = ann.default_key().await;
    assert_eq!(ann.ok("key/gen?arg=self").await.json()["Id"], generated);
    let listed = bob.default_key().await;
    let imported = import(&bob).await.json()["Id"].clone();
    assert!(imported.is_string() && imported != listed, "{imported}");

    for (rpc, id) in [(ann, generated), (bob, imported)] {
        let refused = import(&rpc).await.text();
        assert!(refused.contains("already exists"), "{refused}");
        assert_eq!(rpc.ok("name/publish?arg=bafkqaaa").await.json()["Name"], id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_the_keys_does_not_decide_the_privacy_of_the_default_key() {
    let cluster = with_tenants().await;
    let (ann, eve) = (Rpc(&cluster, ANN), Rpc(&cluster, EVE));
    ann.default_key().await;
    let listed = eve.default_key().await;
    as_ann(&cluster, 0, &["user", "set", "eve", "--default-privacy=private"], "").await;

    let cid = eve.add("", 1, 100).await.unwrap();
    assert_eq!(eve.ok(&format!("name/publish?arg={cid}")).await.json()["Name"], listed);
    as_ann(&cluster, 0, &["files", "mkdir", "self/notes"], "").await;

    for label in [key::default_label("eve"), key::DEFAULT.to_owned()] {
        let read = Request::new("GET", &format!("/names/{label}")).header("Authorization", ANN);
        let name = read.send(&cluster.port(0, "api.restapi")).await.unwrap().json();
        assert_eq!(name["private"], true, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_the_keys_before_a_restore_does_not_cost_the_saved_default_key() {
    let folder = tempfile::tempdir().unwrap();
    let target = folder.path().to_str().unwrap();
    let old = start(Vec::new()).await;
    let cid = Rpc(&old, ANN).add("", 1, 100).await.unwrap();
    let id = Rpc(&old, ANN).text_of(&format!("name/publish?arg={cid}"), "Name").await;
    old.ctl_prints(0, &["backup", "push", "--with-keys", target]).await;
    let new = start(Vec::new()).await;
    let rpc = Rpc(&new, ANN);
    assert_ne!(rpc.default_key().await, id);

    new.ctl_prints(0, &["backup", "restore", target]).await;

    assert_eq!(rpc.default_key().await, id);
    assert_eq!(rpc.text_of("name/resolve", "Path").await, format!("/ipfs/{cid}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_imports_a_listed_default_key_but_replaces_no_other() {
    let cluster = with_tenants().await;
    let token = cluster
        .ctl_prints(0, &["--basic-auth", "bob:bob-password", "token", "create", "--role=pin", "--name=script"])
        .await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let import = async |options: &[&str]| {
        std::fs::write(file.path(), key::generate().unwrap()).unwrap();
        let path = file.path().to_str().unwrap();
        let label = key::default_label("bob");
        let arguments = ["--token", token.trim(), "name", "key", "import", &label, path];
        let (code, _, errors) = cluster.run_ctl(0, &[&arguments, options].concat()).await;
        if code == 0 { Ok(()) } else { Err(errors) }
    };
    let bob = Rpc(&cluster, BOB);
    let listed = bob.default_key().await;
    import(&[]).await.unwrap();
    assert_ne!(bob.default_key().await, listed);
    let refusal = import(&["--force"]).await.unwrap_err();
    assert!(refusal.contains("its owner with a password"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_in_a_listed_default_key_is_as_private_as_in_a_new_folder() {
    let cluster = start(Vec::new()).await;
    Rpc(&cluster, ANN).default_key().await;

    let put = Request::new("PUT", "/dav/self/notes").body("text/plain", "secret");
    assert_eq!(put.send(&cluster.port(0, "api.restapi")).await.unwrap().status, 201);

    let name = cluster.rest(0).get("/names/self").await.json();
    assert_eq!(name["private"], true, "{name}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listed_default_key_is_not_restored_without_its_key() {
    let folder = tempfile::tempdir().unwrap();
    let target = folder.path().to_str().unwrap();
    let old = start(Vec::new()).await;
    Rpc(&old, ANN).add("", 1, 100).await.unwrap();
    let lost = Rpc(&old, ANN).default_key().await;
    old.ctl_prints(0, &["backup", "push", target]).await;
    let new = start(Vec::new()).await;

    new.ctl_prints(0, &["backup", "restore", target]).await;

    let rpc = Rpc(&new, ANN);
    let listed = rpc.default_key().await;
    assert_ne!(listed, lost);
    assert_eq!(rpc.ok("name/publish?arg=bafkqaaa").await.json()["Name"], listed);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edit_of_a_missing_path_does_not_make_a_listed_default_key_private() {
    let cluster = start(Vec::new()).await;
    let rpc = Rpc(&cluster, ANN);
    rpc.default_key().await;

    let (_, _, said) = cluster.run_ctl(0, &["files", "rm", "self/absent"]).await;
    assert!(said.contains("does not exist"), "{said}");

    rpc.ok("name/publish?arg=bafkqaaa").await;
    let name = cluster.rest(0).get("/names/self").await.json();
    assert_ne!(name["private"], true, "{name}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_default_key_that_an_edit_has_made_private_stays_private() {
    let cluster = start(Vec::new()).await;
    let rpc = Rpc(&cluster, ANN);
    rpc.default_key().await;

    let absent = "QmQM4PdHpaetHhQW1GVBcEgxC7fi9dK8wZaisDVz5x8W3F";
    let (_, _, said) = cluster.run_ctl(0, &["files", "cp", absent, "self/absent"]).await;
    assert!(said.contains("cannot be fetched"), "{said}");
    let before = cluster.rest(0).get("/names/self").await.json();

    rpc.ok("name/publish?arg=bafkqaaa").await;
    let after = cluster.rest(0).get("/names/self").await.json();
    assert_eq!(after["private"], before["private"], "{after}");
}
