//! A volunteer's mirror, with the commands of the guide.

use std::process::Stdio;

use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content::bytes;
use pinfold_tests::internet::{Internet, ROUTER};
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::Need;
use pinfold_tests::rest::Rest;
use serde_json::{Value, json};
use tokio::process::Command;

use super::{add, cluster, dht};
use crate::names::guide_commands;

const PINS: u64 = 30;
const PIN_BYTES: usize = 500_000;

// guarantees: Y4
#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_serves_its_part_after_the_cluster_is_gone() {
    let Some(internet) =
        Internet::enter("network::mirrors::a_mirror_serves_its_part_after_the_cluster_is_gone", &[Need::Kubo])
    else {
        return;
    };
    let servers = dht(&internet, 3).await;
    let bootstrap = [servers[0].address().await];
    let cluster = cluster(1, "public", &bootstrap, Vec::new()).await;
    let mut cids = Vec::new();
    for number in 0..PINS {
        cids.push(
            add(
                &cluster,
                &bytes(number, PIN_BYTES),
                &["--name", &format!("archive-{number}"), "--metadata", "team=hidden"],
            )
            .await,
        );
    }
    let private = add(&cluster, b"not shared", &[]).await;
    let folder = tempfile::tempdir().unwrap();
    let shell = |line: &str, host: &str| {
        let mut command = Command::new("sh");
        let programs = TestCluster::ctl().parent().unwrap().display().to_string();
        command.args(["-c", &format!("PATH={programs}:$PATH; exec {line}")]).env("PINFOLD_HOST", host);
        command.current_dir(folder.path()).stdin(Stdio::null()).kill_on_drop(true);
        command
    };
    let [share, mirror, approve]: [String; 3] = guide_commands("mirrors.md").try_into().unwrap();
    let link = String::from_utf8(
        shell(&share.replace(" --with-names", ""), &cluster.peer(0).api).output().await.unwrap().stdout,
    )
    .unwrap()
    .trim()
    .to_owned();
    let list =
        eventually("the list", || async { String::from_utf8(servers[1].try_run(&["cat", &link]).await.ok()?).ok() })
            .await;
    assert!(cids.iter().all(|cid| list.contains(cid)) && list.lines().count() as u64 == PINS + 1, "{list}");
    assert!(!list.contains(&private) && !list.contains("hidden") && !list.contains("archive"));

    let start = |space: &str| {
        let settings = format!(
            "--interval 1s --set ipfs.routers=[] --set 'ipfs.embedded.bootstrap={}' --set ipfs.embedded.listen_multiaddress=/ip4/{ROUTER}/tcp/4001",
            json!(bootstrap)
        );
        let line = format!("{} {settings} > log 2>&1", mirror.replace("<link>", &link).replace("200GB", space));
        shell(&line, "127.0.0.1:1").spawn().unwrap()
    };
    let says = async |text: &str| {
        eventually(text, || async {
            std::fs::read_to_string(folder.path().join("log")).ok()?.contains(text).then_some(())
        })
        .await
    };
    let rest = Rest::new("127.0.0.1:9094");
    let held =
        async || -> Vec<String> { rest.allocations().await.into_keys().filter(|cid| cids.contains(cid)).collect() };

    let mut running = start("10MB");
    says("fetched 17 of 17 pins").await;
    says("http://localhost:9094/ui/names/mirror").await;
    says("others can reach this peer").await;
    let part = held().await;
    assert!(rest.get("/ui/names/mirror").await.text().contains("Keeps 17 of 30 pins"));
    rustix::process::kill_process(
        rustix::process::Pid::from_raw(running.id().unwrap() as i32).unwrap(),
        rustix::process::Signal::INT,
    )
    .unwrap();
    assert!(running.wait().await.unwrap().success());
    let _running = start("100MB");
    says("fetched 30 of 30 pins").await;
    assert_eq!(part.len(), 17);

    // One removal is followed, and many wait.
    cluster.ctl_prints(0, &["pin", "rm", "--no-status", &cids[29]]).await;
    eventually("one removal", || async { (progress(held().await.len()) == 29).then_some(()) }).await;
    cluster.ctl_prints(0, &["share", "archive", "--filter", "name=archive-1*"]).await;
    says("would remove 18 pins").await;
    assert_eq!(held().await.len(), 29);

    cluster.peer(0).kill().await;
    let reader = KuboNode::start(
        Some(internet.server()),
        &[("Routing.Type", json!("dhtclient")), ("Bootstrap", json!(bootstrap))],
        None,
    )
    .await;
    assert!(reader.try_run(&["cat", &cids[0]]).await.unwrap() == bytes(0, PIN_BYTES));

    assert!(shell(&approve, "127.0.0.1:9094").status().await.unwrap().success());
    eventually("the approved removals", || async { (progress(held().await.len()) == 11).then_some(()) }).await;
    eventually("the end of the warning", || async {
        (rest.get("/names/mirror").await.parse::<Value>()["mirror"]["held_removals"] == 0).then_some(())
    })
    .await;
}

// guarantees: P5
#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_keeps_an_old_version_until_it_has_the_new_one() {
    let name = "network::mirrors::a_mirror_keeps_an_old_version_until_it_has_the_new_one";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let servers = dht(&internet, 2).await;
    let source = &servers[1];
    let list = async |line: String| {
        source.run(&["name", "publish", &source.add(format!("pinfold-list 1\n{line}\n").as_bytes()).await]).await
    };
    let (folder, old) = (tempfile::tempdir().unwrap(), source.add(&bytes(1, PIN_BYTES)).await);
    list(format!("{old} 100 direct")).await;
    let mut mirror = Command::new(TestCluster::ctl());
    mirror.args(["mirror", &format!("/ipns/{}", source.id), "--space=100MB", "--interval=1s", "--set=ipfs.routers=[]"]);
    mirror.arg(format!("--set=ipfs.embedded.bootstrap={}", json!([source.address().await])));
    let _running = pinfold_tests::process::ProcessTree::spawn(mirror.current_dir(&folder).stdin(Stdio::null()));
    let rest = Rest::new("127.0.0.1:9094");
    let until = async |cid: &str, condition: fn(Value) -> bool| {
        eventually(cid, || async {
            condition(rest.send(&format!("GET /allocations/{cid}")).await.ok()?.json()).then_some(())
        })
        .await;
    };
    until(&old, |pin| pin["mode"] == "direct").await;
    list(format!("{old} {PIN_BYTES}")).await;
    until(&old, |pin| pin["size"].as_u64() > Some(PIN_BYTES as u64)).await;

    let file = folder.path().join("new");
    std::fs::write(&file, bytes(2, PIN_BYTES)).unwrap();
    let new = source.run(&["add", "-Q", "--only-hash", file.to_str().unwrap()]).await;
    list(format!("{new} {PIN_BYTES}")).await;
    until(&new, |pin| pin["mode"] == "recursive").await;
    assert!(rest.allocations().await.contains_key(&old));
    assert_eq!(rest.add("", "new", &bytes(2, PIN_BYTES)).await.status, 200);
    until(&old, |pin| pin["code"] == 404).await;
}
