//! Small mirrors keep a large collection together, keep its link alive, and bring it back.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;

use pinfold_common::time::Timestamp;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content::bytes;
use pinfold_tests::internet::{Internet, ROUTER};
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::Need;
use pinfold_tests::process::ProcessTree;
use pinfold_tests::rest::Rest;
use serde_json::{Value, json};
use tokio::process::Command;

use super::{add, cluster, dht};
use crate::names::{Folder, state};

const DAY_SECONDS: i64 = 86_400;

struct Mirror {
    _running: ProcessTree,
    rest: Rest,
}

impl Mirror {
    /// Mirrors with the same number have the same folder and the same ports.
    fn start(folder: &Path, number: u16, link: &str, bootstrap: &str, options: &[&str]) -> Mirror {
        let mut command = Command::new(TestCluster::ctl());
        command.args(["mirror", link, "--interval=1s", "--set=ipfs.routers=[]"]).args(options);
        command.args([format!("--folder=mirror{number}"), format!("--port-offset={}", number * 100)]);
        command.arg(format!("--set=ipfs.embedded.bootstrap={}", json!([bootstrap])));
        command.arg(format!("--set=ipfs.embedded.listen_multiaddress=/ip4/{ROUTER}/tcp/{}", 4001 + number));
        let running = ProcessTree::spawn(command.current_dir(folder).stdin(Stdio::null()));
        Mirror { _running: running, rest: Rest::new(&format!("127.0.0.1:{}", 9094 + number * 100)) }
    }

    /// Waits until the mirror has fetched all its pins, and its state meets a condition.
    async fn settles(&self, condition: impl Fn(&Value) -> bool) -> Value {
        eventually("the part of the mirror", || async {
            let part = progress(self.rest.send("GET /names/mirror").await.ok()?.json()["mirror"].clone());
            let is_fetched = |pin: Value| pin["size"].is_u64();
            let pins = self.rest.send("GET /allocations").await.ok()?.lines::<Value>();
            (condition(&part) && pins.into_iter().all(is_fetched)).then_some(part)
        })
        .await
    }

    async fn has(&self, cid: &str) -> bool {
        self.rest.allocations().await.contains_key(cid)
    }
}

/// The pins of a mirror, without its lists.
async fn parts(mirror: &Mirror) -> BTreeSet<String> {
    let pins = mirror.rest.get("/allocations").await.lines::<Value>();
    pins.iter().filter(|pin| pin["name"] != "mirror").map(|pin| pin["cid"].as_str().unwrap().to_owned()).collect()
}

/// Four folders with six files each, of 24 MB in all.
fn collection() -> (Folder, Vec<(String, Vec<u8>)>) {
    let folder = Folder::with(&[]);
    let files: Vec<_> =
        (0..24).map(|number| (format!("box{}/scan{number}", number % 4), bytes(number, 1_000_000))).collect();
    for (path, content) in &files {
        std::fs::create_dir_all(folder.path(path).parent().unwrap()).unwrap();
        std::fs::write(folder.path(path), content).unwrap();
    }
    (folder, files)
}

/// The path and the remaining lifetime of the record that the DHT has for a link.
async fn record(node: &KuboNode, link: &str) -> Option<(String, i64)> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), node.try_run(&["routing", "get", link]).await.ok()?).unwrap();
    let shown = node.run(&["name", "inspect", "--enc=json", file.path().to_str().unwrap()]).await;
    let entry = &serde_json::from_str::<Value>(&shown).unwrap()["Entry"];
    let expiry = Timestamp::parse(entry["Validity"].as_str().unwrap()).unwrap();
    Some((entry["Value"].as_str().unwrap().to_owned(), expiry.seconds - Timestamp::now().seconds))
}

// guarantees: Y4
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn an_archive_comes_back_from_three_partial_mirrors() {
    let name = "network::archives::an_archive_comes_back_from_three_partial_mirrors";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let servers = dht(&internet, 2).await;
    let bootstrap = servers[0].address().await;
    let archive = cluster(1, "public", std::slice::from_ref(&bootstrap), Vec::new()).await;
    let (scans, files) = collection();
    let root = archive.ctl_prints(0, &["add", "-rQ", "--wait", "--name=Scans of 100% Bücher", scans.top()]).await;
    let root = root.trim();
    let letter = add(&archive, b"a letter", &["--name=letter"]).await;
    let link = archive.ctl_prints(0, &["share", "archive", "--with-names"]).await.trim().to_owned();
    let home = Folder::with(&[]);
    let key = home.path("key").display().to_string();
    archive.ctl_prints(0, &["name", "key", "export", "archive", &key]).await;

    let start_mirrors = |bootstrap: &str| {
        let start = |number| {
            Mirror::start(&home.path(""), number, &link, bootstrap, &["--space=13MB", &format!("--slice={number}/3")])
        };
        [1, 2, 3].map(start)
    };
    let mirrors = start_mirrors(&bootstrap);
    for mirror in &mirrors {
        let part = mirror.settles(|part| part["list_parts"] == 25 && part["pins"].as_u64() >= Some(11)).await;
        assert!(part["size"].as_u64() < Some(12_000_000), "{part}");
    }
    let (list, lifetime) = record(&servers[1], &link).await.unwrap();
    assert!(lifetime > 364 * DAY_SECONDS);

    // The DHT forgets records after two days. A new one has never had them.
    archive.peer(0).kill().await;
    drop((archive, mirrors, servers));
    let servers = dht(&internet, 2).await;
    let bootstrap = servers[0].address().await;
    let _mirrors = start_mirrors(&bootstrap);
    assert_eq!(eventually("the record from a mirror", || record(&servers[1], &link)).await.0, list);

    for port in [9194, 9294, 9394] {
        // Each mirror would announce its pins again within a day.
        let host = format!("--host=127.0.0.1:{port}");
        eventually("a new announcement", || async {
            let started = Command::new(TestCluster::ctl()).args([&host, "workers", "start", "announce"]).output().await;
            started.unwrap().status.success().then_some(())
        })
        .await;
    }
    let list_cid = list.trim_start_matches("/ipfs/");
    eventually("three providers", || async {
        (progress(servers[1].run(&["routing", "findprovs", list_cid]).await.lines().count()) == 3).then_some(())
    })
    .await;

    let archive = cluster(1, "public", &[bootstrap], Vec::new()).await;
    archive.ctl_prints(0, &["name", "key", "import", "archive", &key]).await;
    assert_eq!(archive.ctl_prints(0, &["share", "archive", "--with-names"]).await.trim(), link);
    eventually("the warning", || async {
        archive.ctl_prints(0, &["name", "history", "archive"]).await.contains("would lack 2 pins").then_some(())
    })
    .await;
    assert_eq!(record(&servers[1], &link).await.unwrap().0, list);

    archive.ctl_prints(0, &["import", "mirror", &link]).await;
    let restored = home.path("restored");
    archive.ctl_prints(0, &["get", root, "-o", restored.to_str().unwrap()]).await;
    for (path, content) in files {
        assert!(std::fs::read(restored.join(&path)).unwrap() == content, "{path}");
    }
    for (cid, name) in [(root, "Scans of 100% Bücher"), (&letter, "letter")] {
        let pin = archive.rest(0).get(&format!("/allocations/{cid}")).await.json();
        assert_eq!((&pin["name"], &pin["mode"]), (&json!(name), &json!("recursive")));
    }
    assert_eq!(archive.rest(0).allocations().await.len(), 3, "the two pins and the list");

    let new = add(&archive, b"a new letter", &[]).await;
    let list = eventually("the next list", || async {
        let list = format!("/ipfs/{}", state(&archive, 0, "archive").await["cid"].as_str()?);
        let has_new = archive.ctl_prints(0, &["cat", &list]).await.contains(&new);
        (has_new && record(&servers[1], &link).await?.0 == list).then_some(list)
    })
    .await;
    archive.ctl_prints(0, &["name", "rm", "-f", "archive"]).await;
    eventually("the last record", || async {
        record(&servers[1], &link).await.filter(|(value, lifetime)| *value == list && *lifetime <= DAY_SECONDS)
    })
    .await;
    assert_eq!(archive.rest(0).get("/names").await.json(), json!({"names": []}));
}

// guarantees: P5
#[tokio::test(flavor = "multi_thread")]
async fn a_partial_mirror_follows_new_versions_and_keeps_its_parts_when_the_source_fails() {
    let name = "network::archives::a_partial_mirror_follows_new_versions_and_keeps_its_parts_when_the_source_fails";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let servers = dht(&internet, 2).await;
    let source = &servers[1];
    let publish = async |cid: &str, size: u64| {
        source.run(&["name", "publish", &source.add(format!("pinfold-list 1\n{cid} {size}\n").as_bytes()).await]).await
    };
    let folder = Folder::with(&[]);
    for number in 0..200 {
        std::fs::write(folder.path(&format!("scan{number}")), bytes(number, 100_000)).unwrap();
    }
    std::fs::write(folder.path("film"), bytes(200, 11_000_000)).unwrap();
    // With these options, the folder is sharded.
    let add = ["add", "-rQ", "--max-directory-links=10", "--max-hamt-fanout=8", folder.top()];
    let first = source.run(&add).await;
    publish(&first, 31_000_000).await;
    let home = Folder::with(&[]);
    let link = format!("/ipns/{}", source.id);
    let mirror = Mirror::start(&home.path(""), 0, &link, &source.address().await, &["--space=10MB"]);
    let is_full = |part: &Value| part["size"].as_u64() > Some(8_500_000) && part["too_large"] == 1;
    mirror.settles(is_full).await;
    assert!(mirror.rest.get("/ui/names/mirror").await.text().contains("too small for 1 item"));
    let before = parts(&mirror).await;

    for number in 0..5 {
        std::fs::write(folder.path(&format!("scan{number}")), bytes(1000 + number, 100_000)).unwrap();
    }
    let second = source.run(&add).await;
    publish(&second, 31_000_000).await;
    eventually("the end of the first version", || async { (!mirror.has(&first).await).then_some(()) }).await;
    let part = mirror.settles(is_full).await;
    let after = parts(&mirror).await;
    assert!(part["held_removals"] == 0 && after.contains(&second), "{part}");
    assert!(after.intersection(&before).count() * 2 > after.len());

    std::fs::write(folder.path("lost"), "nobody has this version").unwrap();
    let third = source.run(&[&add[..], &["--only-hash"]].concat()).await;
    publish(&third, 31_000_000).await;
    eventually("the wait for the folder", || async {
        mirror.rest.get("/ui/names/mirror").await.text().contains("Waits for the first blocks").then_some(())
    })
    .await;
    // A further list shows that the mirror has had another round.
    publish(&third, 32_000_000).await;
    eventually("the next round", || async {
        (mirror.rest.get("/names/mirror").await.json()["mirror"]["list_size"] == 32_000_000).then_some(())
    })
    .await;
    assert!(parts(&mirror).await.is_superset(&after));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn a_mirror_splits_its_folder_for_less_space_and_follows_a_change_in_every_part() {
    let name = "network::archives::a_mirror_splits_its_folder_for_less_space_and_follows_a_change_in_every_part";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let servers = dht(&internet, 2).await;
    let source = &servers[1];
    let folder = Folder::with(&[]);
    let publish = async |seed: u64| {
        for number in 0..50 {
            std::fs::write(folder.path(&format!("scan{number}")), bytes(seed + number, 400_000)).unwrap();
        }
        let cid = source.run(&["add", "-rQ", folder.top()]).await;
        let list = source.add(format!("pinfold-list 1\n{cid} 20010000\n").as_bytes()).await;
        source.run(&["name", "publish", &list]).await;
        cid
    };
    let first = publish(0).await;
    let home = Folder::with(&[]);
    let link = format!("/ipns/{}", source.id);
    let address = source.address().await;
    let mirror = Mirror::start(&home.path(""), 0, &link, &address, &["--space=30MB"]);
    mirror.settles(|part| part["pins"] == 1).await;
    drop(mirror);
    eventually("the end of the mirror", || async {
        let is_free = |port: &u16| std::net::TcpListener::bind(("0.0.0.0", *port)).is_ok();
        [4001, 9094, 9096, 9098, 9099].iter().all(is_free).then_some(())
    })
    .await;

    let mirror = Mirror::start(&home.path(""), 0, &link, &address, &["--space=15MB"]);
    let is_split = |part: &Value| part["list_parts"] == 50 && part["pins"] == 33;
    mirror.settles(is_split).await;
    eventually("the end of the whole folder", || async {
        let pin = mirror.rest.get(&format!("/allocations/{first}")).await.json();
        (pin["mode"] == "direct").then_some(())
    })
    .await;

    let before = parts(&mirror).await;
    publish(100).await;
    eventually("the new parts", || async { parts(&mirror).await.is_disjoint(&before).then_some(()) }).await;
    assert_eq!(mirror.settles(is_split).await["held_removals"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn force_keeps_the_filters_of_a_share() {
    let cluster = TestCluster::start(1).await;
    let public = add(&cluster, b"for all", &["--name=public"]).await;
    let private = add(&cluster, b"salaries", &["--name=private"]).await;
    cluster.ctl_prints(0, &["share", "archive", "--with-names", "--filter=name=public*"]).await;
    cluster.ctl_prints(0, &["share", "archive", "--force"]).await;
    let later = add(&cluster, b"for all, too", &["--name=public too"]).await;
    let list = eventually("the list", || async {
        Some(cluster.run_ctl(0, &["cat", "archive"]).await.1).filter(|list| list.contains(&later))
    })
    .await;
    assert!(list.contains(&public) && list.contains("name=public") && !list.contains(&private), "{list}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_from_mirrors_tries_a_failed_pin_again() {
    let name = "network::archives::an_import_from_mirrors_tries_a_failed_pin_again";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let servers = dht(&internet, 2).await;
    let source = &servers[1];
    let folder = Folder::with(&[("file", "out of reach at first")]);
    let cid = source.run(&["add", "-rQ", "--only-hash", folder.top()]).await;
    source.run(&["name", "publish", &source.add(format!("pinfold-list 1\n{cid} 100\n").as_bytes()).await]).await;

    let settings = vec![("pin_tracker.stateless.first_retry_delay", json!("1h"))];
    let archive = cluster(1, "fetch", &[source.address().await], settings).await;
    let come_back = async {
        let has_failed =
            || async { archive.ctl_prints(0, &["status", &cid]).await.contains("PIN_ERROR").then_some(()) };
        eventually("the first failure", has_failed).await;
        source.run(&["add", "-rQ", folder.top()]).await;
    };
    let import = ["import", "mirror", &format!("/ipns/{}", source.id)];
    tokio::join!(archive.ctl_prints(0, &import), come_back);
    assert_eq!(archive.ctl_prints(0, &["cat", &format!("{cid}/file")]).await, "out of reach at first");
}
