//! Tests through the real APIs that users who do not trust each other neither see nor affect each other.

use pinfold_common::formats::json::AddedJson;
use pinfold_test_http::{Client, Part, Reply, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use serde_json::{Value, json};

use crate::users::{ANN, BOB, EVE, as_ann, ctl, start};

const FILE_BYTES: usize = 600_000;

async fn send(cluster: &TestCluster, user: &str, line: &str) -> Reply {
    send_to(&cluster.peer(0).api, user, line).await
}

async fn send_to(address: &str, user: &str, line: &str) -> Reply {
    Request::line(line).header("Authorization", user).send(address).await.unwrap()
}

async fn add(cluster: &TestCluster, user: &str, query: &str, data: &[u8]) -> String {
    let request = Request::line(&format!("POST /add?{query}")).header("Authorization", user);
    let reply = request.multipart(&[Part::file("file", data)]).send(&cluster.peer(0).api).await.unwrap();
    reply.lines::<AddedJson>().pop().and_then(|added| added.cid).unwrap_or_else(|| panic!("{}", reply.text()))
}

/// Runs `ctl`, which may fail.
async fn run_as(cluster: &TestCluster, user: &str, arguments: &[&str]) -> (i32, String) {
    let login = format!("{user}:{user}-password");
    let (code, out, errors) = cluster.run_ctl(0, &[&["--basic-auth", &login], arguments].concat()).await;
    (code, out + &errors)
}

async fn must(cluster: &TestCluster, user: &str, arguments: &[&str]) -> String {
    let (code, printed) = run_as(cluster, user, arguments).await;
    assert_eq!(code, 0, "{user}: ctl {arguments:?}: {printed}");
    printed
}

async fn make_tenants(cluster: &TestCluster) {
    for user in ["bob", "eve"] {
        as_ann(cluster, 0, &["user", "set", user, "--role", "tenant"], "").await;
    }
}

/// Everything that Bob can ask about a CID and about his account, as text.
async fn answers_for_bob(cluster: &TestCluster, cid: &str) -> String {
    let mut all = String::new();
    for path in [
        "/allocations",
        &format!("/allocations/{cid}"),
        "/pins",
        &format!("/pins/{cid}"),
        "/search",
        "/usage",
        "/names",
    ] {
        all += &send(cluster, BOB, &format!("GET {path}")).await.text();
    }
    all += &send_to(&cluster.port(0, "api.pinsvcapi"), BOB, "GET /pins").await.text();
    for call in ["pin/ls?names=true", &format!("pin/ls?names=true&arg={cid}"), "key/list"] {
        all += &send_to(&cluster.port(0, "api.ipfsproxy"), BOB, &format!("POST /api/v0/{call}")).await.text();
    }
    for command in [&["pin", "ls", "--removed"][..], &["pin", "explain", cid], &["state", "export"], &["token", "ls"]] {
        all += &run_as(cluster, "bob", command).await.1;
    }

    let session = send(cluster, BOB, "POST /token").await.json()["token"].as_str().unwrap().to_owned();
    for page in ["", "pins", &format!("pins/{cid}"), "pins/removed", "names", "space", "access", "add"] {
        let request = Request::line(&format!("GET /ui/{page}"));
        let request = request.header("Cookie", &format!("pinfold_visit=1; pinfold_session={session}"));
        all += &request.send(&cluster.peer(0).api).await.unwrap().text();
    }
    all
}

/// Bob's pin and charge, without the CID and the times.
async fn summary_for_bob(cluster: &TestCluster, cid: &str) -> Value {
    let reply = send(cluster, BOB, &format!("GET /allocations/{cid}")).await;
    let pin = reply.json();
    let usage = send(cluster, BOB, "GET /usage").await.json();
    let options = ["name", "metadata", "replication_factor_min", "replication_factor_max", "mode"].map(|key| &pin[key]);
    json!([reply.status, options, usage["users"]])
}

/// Bob's history. With `eve`, she works on the same content before each of his steps.
async fn history(cluster: &TestCluster, data: &[u8], eve: Option<&str>) -> Vec<Value> {
    let interfere = async || {
        let Some(eve) = eve else { return };
        let cid = add(cluster, eve, "name=eve-label&meta-eve-key=1&replication-min=2&replication-max=2", data).await;
        must(cluster, "eve", &["pin", "rm", "--purge", &cid]).await;
        add(cluster, eve, "name=eve-label&meta-eve-key=1&replication-min=2&replication-max=2", data).await;
    };
    interfere().await;
    let cid = add(cluster, BOB, "name=mine&meta-k=v&replication-min=1&replication-max=1", data).await;
    let mut seen = vec![summary_for_bob(cluster, &cid).await];
    for command in [
        &["pin", "add", "--no-status", "--name", "renamed"][..],
        &["pin", "rm", "--no-status"],
        &["pin", "rm", "--no-status"],
        &["pin", "restore", "--wait"],
        &["cat"],
        &["pin", "rm", "--purge", "--no-status"],
        &["pin", "restore"],
    ] {
        interfere().await;
        let (code, _) = run_as(cluster, "bob", &[command, &[&cid]].concat()).await;
        seen.push(json!([command, code, summary_for_bob(cluster, &cid).await]));
        let answers = answers_for_bob(cluster, &cid).await;
        for trace in ["eve-label", "eve-key", "\"eve\"", ">eve<", " eve ", "eve:"] {
            assert!(!answers.contains(trace), "after {command:?}, bob sees {trace} in\n{answers}");
        }
    }
    seen
}

// guarantees: S17
#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_gets_the_same_answers_whatever_another_user_does_with_the_same_content() {
    let cluster = start(2).await;
    make_tenants(&cluster).await;
    let text = |letter: u8| vec![letter; 1000];
    let alone = history(&cluster, &text(b'a'), None).await;
    let codes: Vec<&Value> = alone[1..].iter().map(|step| &step[1]).collect();
    assert_eq!(json!(codes), json!([0, 0, 2, 0, 0, 0, 2]), "{alone:#?}");
    assert_eq!(history(&cluster, &text(b'b'), Some(EVE)).await, alone);
}

// guarantees: S17
#[tokio::test(flavor = "multi_thread")]
async fn a_user_neither_restores_nor_purges_what_another_one_has_removed() {
    let cluster = start(1).await;
    let data = "bob's only copy ".repeat(FILE_BYTES / 16);
    let cid = add(&cluster, BOB, "name=mine", data.as_bytes()).await;
    must(&cluster, "bob", &["pin", "rm", "--wait", &cid]).await;
    assert!(must(&cluster, "eve", &["pin", "restore", "--since", "2h"]).await.contains("0 pins restored"));
    assert_eq!(run_as(&cluster, "eve", &["pin", "restore", &cid]).await.0, 2);

    must(&cluster, "eve", &["pin", "add", "--wait", &cid]).await;
    let purged = must(&cluster, "eve", &["pin", "rm", "--purge", "--wait", &cid]).await;
    assert!(purged.contains("other users can still restore it"), "{purged}");
    // Purges are carried out in order.
    let later = add(&cluster, EVE, "", b"purged after the first").await;
    must(&cluster, "eve", &["pin", "rm", "--purge", "--wait", &later]).await;
    let later = later.parse().unwrap();
    eventually("the second purge", || async { content::get_block(&mut cluster.blocks(0), &later).await.err() }).await;

    must(&cluster, "bob", &["pin", "restore", "--wait", &cid]).await;
    assert!(must(&cluster, "bob", &["cat", &cid]).await == data);
}

#[tokio::test(flavor = "multi_thread")]
async fn administrators_see_and_remove_single_requests() {
    let cluster = start(1).await;
    let cid = add(&cluster, EVE, "name=tmp-1", b"shared").await;
    add(&cluster, BOB, "name=keep-forever", b"shared").await;
    let removed = must(&cluster, "bob", &["pin", "rm", "--force", "--filter", "name=tmp-*"]).await;
    assert!(removed.contains("0 pins removed"), "{removed}");
    let explained = must(&cluster, "ann", &["pin", "explain", &cid]).await;
    assert!(explained.contains("eve: \"tmp-1\"") && explained.contains("bob: \"keep-forever\""), "{explained}");

    let name = async || send(&cluster, ANN, &format!("GET /allocations/{cid}")).await.json()["name"].clone();
    assert_eq!(name().await, "tmp-1");
    assert_eq!(run_as(&cluster, "bob", &["pin", "rm", "--owner", "eve", &cid]).await.0, 2);
    must(&cluster, "ann", &["pin", "rm", "--owner", "eve", &cid]).await;
    assert_eq!(name().await, "keep-forever");
    must(&cluster, "ann", &["pin", "restore", "--owner", "eve", &cid]).await;
    must(&cluster, "ann", &["user", "rm", "--remove-pins", "bob"]).await;
    assert_eq!(name().await, "tmp-1");
    must(&cluster, "ann", &["pin", "restore", "--filter", "owner=bob"]).await;

    must(&cluster, "ann", &["pin", "rm", "--no-status", &cid]).await;
    assert_eq!(send(&cluster, EVE, &format!("GET /allocations/{cid}")).await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn users_manage_their_own_tokens_until_they_are_suspended() {
    let cluster = start(1).await;
    make_tenants(&cluster).await;
    let create = ["--basic-auth", "bob:bob-password", "token", "create", "--publish", "blog"];
    let bearer = format!("Bearer {}", ctl(&cluster, 0, &create, "").await.trim());
    let cid = add(&cluster, BOB, "", b"a page").await;
    let status = async |line: &str| send(&cluster, &bearer, line).await.status;
    assert_eq!(status(&format!("POST /names/blog?cid={cid}&wait=30s")).await, 200);
    for line in
        [&format!("POST /names/other?cid={cid}"), &format!("DELETE /pins/{cid}"), "DELETE /names/blog", "GET /peers"]
    {
        assert_eq!(status(line).await, 403, "{line}");
    }
    assert_ne!(run_as(&cluster, "bob", &["token", "create", "--role", "admin"]).await.0, 0);
    let listed = must(&cluster, "bob", &["token", "ls"]).await;
    assert!(listed.contains("publish blog of bob"), "{listed}");
    let id = listed.split(' ').next().unwrap();
    assert_eq!(must(&cluster, "eve", &["token", "ls"]).await, "");
    assert_eq!(run_as(&cluster, "eve", &["token", "revoke", id]).await.0, 2);

    must(&cluster, "ann", &["user", "set", "bob", "--suspend"]).await;
    assert_eq!([status("GET /names").await, send(&cluster, BOB, "GET /names").await.status], [403, 403]);
    must(&cluster, "ann", &["user", "set", "bob", "--resume"]).await;
    assert_eq!(status("GET /names").await, 200);
    must(&cluster, "bob", &["token", "revoke", id]).await;
    assert_eq!(status("GET /names").await, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_a_quota_has_stopped_does_not_keep_removed_content() {
    let cluster = start(1).await;
    let mut files = Vec::new();
    for seed in 0..8 {
        let cid = add(&cluster, BOB, "", &content::bytes(seed, 3_000_000)).await;
        must(&cluster, "bob", &["pin", "rm", "--wait", &cid]).await;
        files.push(cid);
    }
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "4MB"], "").await;
    must(&cluster, "bob", &["pin", "restore", "--wait", &files[0]]).await;
    let (code, refused) = run_as(&cluster, "bob", &["pin", "restore", &files[1]]).await;
    assert!(code == 2 && refused.contains("quota exceeded"), "{refused}");

    let links = json!(files.iter().map(|cid| json!({"/": cid})).collect::<Vec<_>>()).to_string();
    let request = Request::line("POST /api/v0/dag/put?pin=true").header("Authorization", BOB);
    request.multipart(&[Part::file("file", links.as_bytes())]).send(&cluster.port(0, "api.ipfsproxy")).await.unwrap();
    eventually("the collection of the removed content", || async {
        must(&cluster, "ann", &["ipfs", "gc"]).await;
        let mut kept = 0;
        for cid in &files {
            kept += u32::from(content::read_file(&mut cluster.blocks(0), &cid.parse().unwrap()).await.is_ok());
        }
        // A transfer may pass the quota by 8 MiB.
        (1..=4).contains(&kept).then_some(())
    })
    .await;
    assert!(content::read_file(&mut cluster.blocks(0), &files[0].parse().unwrap()).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_for_one_user_leaves_the_other_requests_alone() {
    let cluster = start(1).await;
    make_tenants(&cluster).await;
    let cid = add(&cluster, EVE, "name=tmp-1", b"shared").await;
    add(&cluster, BOB, "name=mine", b"shared").await;
    let pin_of = async |user: &str| send(&cluster, user, &format!("GET /allocations/{cid}")).await.json();
    let before = pin_of(BOB).await;
    must(&cluster, "ann", &["pin", "set", "--filter", "owner=eve", "--expire-in", "1h"]).await;
    assert_ne!(pin_of(EVE).await["expire_at"], before["expire_at"]);
    assert_eq!((pin_of(BOB).await, &pin_of(ANN).await["owners"]), (before.clone(), &json!(["eve", "bob"])));

    add(&cluster, ANN, "", b"shared").await;
    let next = add(&cluster, ANN, "", b"next").await;
    let update = format!("POST /api/v0/pin/update?arg={cid}&arg={next}");
    assert_eq!(send_to(&cluster.port(0, "api.ipfsproxy"), ANN, &update).await.status, 200);
    assert_eq!(pin_of(BOB).await, before);

    let service = cluster.port(0, "api.pinsvcapi");
    let object = Request::line("POST /pins").header("Authorization", EVE);
    object.body("application/json", json!({"cid": cid, "name": "keep"}).to_string()).send(&service).await.unwrap();
    must(&cluster, "ann", &["pin", "rm", "--force", "--filter", "owner=eve", "--filter", "name=tmp-*"]).await;
    assert_eq!(pin_of(EVE).await["name"], "keep");
    let (code, refused) = run_as(&cluster, "eve", &["pin", "set", "--filter", "name=keep", "--metadata", "a=b"]).await;
    assert!(code == 2 && refused.contains("change it there"), "{refused}");
    must(&cluster, "ann", &["pin", "restore", &cid]).await;
    assert!(must(&cluster, "ann", &["pin", "restore", &cid]).await.contains("--owner"));

    must(&cluster, "eve", &["pin", "restore", &cid]).await;
    assert!(must(&cluster, "eve", &["pin", "rm", "--wait", &cid]).await.contains("stays pinned"));
    must(&cluster, "eve", &["status"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_purge_of_a_removed_pin_never_pins_it_again() {
    let cluster = start(1).await;
    let cid = add(&cluster, BOB, "", b"to be destroyed").await;
    must(&cluster, "bob", &["pin", "rm", "--wait", &cid]).await;
    must(&cluster, "bob", &["pin", "rm", "--purge", &cid]).await;
    let root = cid.parse().unwrap();
    eventually("the purge", || async { content::get_block(&mut cluster.blocks(0), &root).await.err() }).await;
    assert!(must(&cluster, "bob", &["pin", "ls", "--removed"]).await.contains("PURGED"));
    assert!(!cluster.logs().contains("operation=\"restore\""));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_creates_and_revokes_a_token_on_the_web_page() {
    let cluster = start(1).await;
    make_tenants(&cluster).await;
    let session = send(&cluster, BOB, "POST /token").await.json()["token"].take();
    let cookie = format!("pinfold_visit=1; pinfold_session={}", session.as_str().unwrap());
    let api = &cluster.peer(0).api;
    let page = async || Request::line("GET /ui/access").header("Cookie", &cookie).send(api).await.unwrap().text();
    let after = |text: &str, start: &str| {
        text.split_once(start).unwrap_or_else(|| panic!("{text}")).1.split('"').next().unwrap().to_owned()
    };
    let form_token = after(&page().await, "name=\"token\" value=\"");
    let submit = async |path: &str, fields: &str| {
        let request = Request::new("POST", path).header("Cookie", &cookie);
        request
            .body("application/x-www-form-urlencoded", format!("token={form_token}&{fields}"))
            .send(api)
            .await
            .unwrap()
    };

    assert_eq!(submit("/ui/access/tokens", "name=x&role=pin&days=30&owner=eve").await.status, 403);
    let secret = after(&submit("/ui/access/tokens", "name=laptop&role=pin&days=30").await.text(), "data-copy=\"");
    let status = async |line: &str| send(&cluster, &format!("Bearer {secret}"), line).await.status;
    assert_eq!([status("GET /names").await, status("GET /peers").await], [200, 403]);
    let revoke = format!("/ui/access/tokens/{}/revoke", secret.split('_').nth(1).unwrap());
    assert!(page().await.contains(&revoke));
    assert_eq!(submit(&revoke, "confirm=yes").await.status, 303);
    assert_eq!(status("GET /names").await, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_does_not_wait_for_the_copies_of_another_user() {
    let cluster = start(3).await;
    let cid = add(&cluster, EVE, "no-pin=true", b"a page").await;
    let connector = cluster.peer(2).service(pinfold_common::security::tls::ServiceKind::Connector).unwrap();
    connector.stop().await;
    let pinned = send(&cluster, EVE, &format!("POST /pins/{cid}?replication-min=3&replication-max=3")).await;
    assert_eq!(pinned.status, 200, "{}", pinned.text());
    must(&cluster, "bob", &["publish", "--replication", "1", "blog", &cid]).await;
    let name = send(&cluster, BOB, "GET /names/blog").await.json();
    assert_eq!(name["cid"], cid, "{name}");
}

/// Returns Bob's events after a cursor, up to the first one that mentions `last`.
async fn events_of_bob(cluster: &TestCluster, after: &str, last: &str) -> String {
    let client = Client::new(&cluster.peer(0).api);
    let request = Request::line(&format!("GET /events?after={after}")).header("Authorization", BOB);
    let (sender, mut text) = tokio::sync::watch::channel(String::new());
    let read = |piece: &[u8]| sender.send_modify(|text| text.push_str(&String::from_utf8_lossy(piece)));
    tokio::select! {
        ended = client.send_and_read(&request, read) => panic!("the events have ended: {:?}", ended.err()),
        text = text.wait_for(|text| text.contains(last)) => text.unwrap().clone(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_removals_of_a_user_reach_a_later_one_of_that_name_only_on_request() {
    let cluster = start(1).await;
    make_tenants(&cluster).await;
    let cid = add(&cluster, BOB, "name=payroll", b"salaries").await;
    let events = events_of_bob(&cluster, "0", "payroll").await;
    let cursor = events.lines().rev().find_map(|line| line.strip_prefix("id: ")).unwrap();
    must(&cluster, "ann", &["user", "rm", "--remove-pins", "bob"]).await;
    as_ann(&cluster, 0, &["user", "add", "--role=tenant", "bob"], "bob-password").await;

    add(&cluster, BOB, "name=own-file", b"other").await;
    for after in ["0", cursor] {
        let events = events_of_bob(&cluster, after, "own-file").await;
        assert!(!events.contains("payroll"), "{events}");
    }
    assert!(!must(&cluster, "bob", &["pin", "ls", "--removed"]).await.contains(&cid));
    let (code, printed) = run_as(&cluster, "bob", &["pin", "restore", &cid, "--give-back=bob"]).await;
    assert!(code != 0 && printed.contains("no pin of yours"), "{printed}");
    for choice in [&[cid.as_str()][..], &["--owner=bob", &cid], &["--since=1h"]] {
        let (code, printed) = run_as(&cluster, "ann", &[&["pin", "restore"], choice].concat()).await;
        assert!(code != 0 && printed.contains("--give-back=bob"), "{printed}");
    }
    assert!(!must(&cluster, "bob", &["pin", "ls"]).await.contains(&cid));

    must(&cluster, "ann", &["pin", "restore", "--since=1h", "--give-back=bob"]).await;
    assert!(must(&cluster, "bob", &["pin", "ls"]).await.contains(&cid));
}
