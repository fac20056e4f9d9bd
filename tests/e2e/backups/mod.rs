//! Tests backups that contain the content, in a folder and on a server with the API of S3.

mod options;
mod requests;
mod restoring;
mod targets;

use std::path::{Path, PathBuf};
use std::process::Stdio;

use ctl::local::cluster::Ipfs;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::s3_server::{ACCESS_KEY, BUCKET, S3Server, SECRET_KEY};
use serde_json::{Value, json};
use tokio::process::Command;

use crate::doctor::unpack;
use crate::joining::join_with_variables;
use crate::pinning::settled;
use crate::space::{EMBEDDED, upload};
use crate::users::{self, BOB};

const FILES: u64 = 100;
const FILE_BYTES: usize = 300_000;

/// A target, with the environment variables that it needs.
struct Target(String, Vec<(&'static str, String)>);

impl Target {
    fn folder(parent: &Path) -> Target {
        Target(parent.join("target").to_str().unwrap().to_owned(), Vec::new())
    }

    fn command(&self, cluster: &TestCluster, verb: &str, more: &[&str]) -> Command {
        let mut command = Command::new(TestCluster::ctl());
        command.args(["--host", &cluster.peer(0).api, "--enc", "json", "backup", verb, &self.0]).args(more);
        command.envs(self.1.clone()).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Runs `ctl backup <verb>`, and returns what it has printed.
    async fn try_run(&self, cluster: &TestCluster, verb: &str, more: &[&str]) -> Result<String, String> {
        let output = tokio::time::timeout(TIMEOUT, self.command(cluster, verb, more).output()).await.unwrap().unwrap();
        let out = String::from_utf8(output.stdout).unwrap();
        if output.status.success() { Ok(out) } else { Err(out + &String::from_utf8_lossy(&output.stderr)) }
    }

    async fn run(&self, cluster: &TestCluster, verb: &str, more: &[&str]) -> Value {
        serde_json::from_str(&self.try_run(cluster, verb, more).await.unwrap()).unwrap()
    }

    fn packs(&self) -> Vec<PathBuf> {
        let files = std::fs::read_dir(Path::new(&self.0).join("blocks")).unwrap().map(|file| file.unwrap().path());
        files.filter(|path| path.extension().is_some_and(|extension| extension == "car")).collect()
    }
}

async fn add_folder(cluster: &TestCluster, folder: &Path) -> String {
    let arguments = ["add", "-r", "-Q", "--wait", "--name", "site", "--metadata", "team=web", folder.to_str().unwrap()];
    let cid = cluster.ctl_prints(0, &arguments).await.trim().to_owned();
    let is_measured = |pin: &Value| pin["cid"] == cid.as_str() && pin["size"].is_number();
    eventually("the size of the pin", || async { pins(cluster).await.iter().any(is_measured).then_some(()) }).await;
    cid
}

async fn cat(cluster: &TestCluster, at: usize, path: &str) -> Vec<u8> {
    let output =
        Command::new(TestCluster::ctl()).args(["--host", &cluster.peer(at).api, "cat", path]).output().await.unwrap();
    assert!(output.status.success(), "{path}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// The pins, without what depends on the cluster.
async fn pins(cluster: &TestCluster) -> Vec<Value> {
    let mut pins: Vec<Value> = cluster.rest(0).get("/allocations?consistent=true").await.lines();
    pins.iter_mut().for_each(|pin| drop(pin["allocations"].take()));
    pins
}

async fn check_the_loss_of_all_peers(target: Target, ipfs: fn() -> Ipfs) {
    let folder = tempfile::tempdir().unwrap();
    let file = |number: u64| folder.path().join(number.to_string());
    (0..FILES).for_each(|number| std::fs::write(file(number), content::bytes(number, FILE_BYTES)).unwrap());
    let cluster = TestCluster::start_with(2, ipfs(), Vec::new()).await;
    add_folder(&cluster, folder.path()).await;
    let single =
        upload(&cluster, "replication-min=1&replication-max=1&expire-in=100h", "single.txt", b"one copy").await;
    let first = target.run(&cluster, "push", &[]).await["uploaded"].as_f64().unwrap();
    assert!(first > (FILES as usize * FILE_BYTES) as f64);

    std::fs::write(file(0), content::bytes(FILES, FILE_BYTES)).unwrap();
    let root = add_folder(&cluster, folder.path()).await;
    let second = target.run(&cluster, "push", &[]).await["uploaded"].as_f64().unwrap();
    assert!((0.009..0.012).contains(&(second / first)), "{second} of {first} bytes for a change of 1 %");
    assert_eq!(target.run(&cluster, "verify", &[]).await["complete"], true);
    assert!(target.try_run(&cluster, "pins", &[]).await.unwrap().contains(&root));
    let before = pins(&cluster).await;
    drop(cluster);

    let cluster = TestCluster::start_with(2, ipfs(), Vec::new()).await;
    assert_eq!(target.run(&cluster, "restore", &[&single]).await["pins"], 1);
    assert_eq!(cat(&cluster, 1, &single).await, b"one copy");
    // A restore skips a pin only when its copy counts as complete.
    settled(&cluster, 0, &single, 1).await;
    let restored = target.run(&cluster, "restore", &[]).await;
    assert_eq!((&restored["pins"], &restored["skipped"]), (&json!(2), &json!(1)), "{restored}");
    assert_eq!(pins(&cluster).await, before);
    for number in 0..FILES {
        assert!(
            cat(&cluster, number as usize % 2, &format!("{root}/{number}")).await
                == std::fs::read(file(number)).unwrap()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_on_s3_brings_back_every_file_after_the_loss_of_all_peers() {
    if are_met(&[Need::Seaweed]) {
        let server = S3Server::start().await;
        check_the_loss_of_all_peers(Target(format!("s3://{BUCKET}/site"), server.variables()), || EMBEDDED).await;

        let cluster = TestCluster::start(1).await;
        let mut variables = server.variables();
        variables.push(("AWS_SECRET_ACCESS_KEY", format!("{SECRET_KEY}!")));
        let error = Target(format!("s3://{BUCKET}/site"), variables).try_run(&cluster, "ls", &[]).await.unwrap_err();
        assert!(error.contains("AWS_") && !error.contains(SECRET_KEY), "{error}");
        let error =
            Target(format!("s3://key:{SECRET_KEY}@{BUCKET}"), server.variables()).try_run(&cluster, "push", &[]).await;
        assert!(!error.unwrap_err().contains(SECRET_KEY));
        check_prefixes_on_s3(&cluster, &server).await;
        check_a_schedule_on_s3(&cluster, &server).await;
    }
}

/// 0.3.0 has stored the target `ann~1` below `ann%7E1`.
async fn check_prefixes_on_s3(cluster: &TestCluster, server: &S3Server) {
    let with_line_ends: Vec<_> = server.variables().into_iter().map(|(name, value)| (name, value + "\r\n")).collect();
    let target = |prefix: &str| Target(format!("s3://{BUCKET}/{prefix}"), with_line_ends.clone());
    let old = target("ann%7E1").run(cluster, "push", &[]).await;
    assert_eq!(target("ann~1").run(cluster, "ls", &[]).await, old["backup"]);

    target("bob~1").run(cluster, "push", &[]).await;
    let absent = target("bob%7E1").try_run(cluster, "ls", &[]).await.unwrap_err();
    assert!(absent.contains("contains no backups"), "{absent}");
}

/// The credentials must be in no file of the peer, and in no bundle.
async fn check_a_schedule_on_s3(cluster: &TestCluster, server: &S3Server) {
    let target = Target(format!("s3://{BUCKET}/scheduled"), server.variables());
    let cid = upload(cluster, "", "file", b"on a schedule").await;
    let setting = format!("backup.target={}", target.0);
    let arguments = ["--set", &setting, "--set", "logging.folder=logs", "--set", "backup.target_interval=2s"];
    let peer = join_with_variables(cluster, &arguments, server.variables()).await;
    let has_pin = || async { target.try_run(cluster, "pins", &[]).await.ok().filter(|pins| pins.contains(&cid)) };
    eventually("a backup with the pin", has_pin).await;

    let (bundle, unpacked) = (peer.folder.join("bundle.tar.gz"), tempfile::tempdir().unwrap());
    let mut command = Command::new(TestCluster::ctl());
    command.arg("--config").arg(&peer.folder).args(["debug", "bundle", "--output"]).arg(&bundle);
    let output = command.envs(server.variables()).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let mut files = unpack(&bundle, unpacked.path());
    for name in ["service.json", "logs/api-gateway.log"] {
        files.push((name.to_owned(), std::fs::read_to_string(peer.folder.join(name)).unwrap()));
    }
    for (name, text) in files {
        assert!(!text.contains(SECRET_KEY) && !text.contains(ACCESS_KEY), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_in_a_folder_brings_back_every_file_of_kubo_and_kubo_reads_it() {
    if are_met(&[Need::Kubo]) {
        let folder = tempfile::tempdir().unwrap();
        check_the_loss_of_all_peers(Target::folder(folder.path()), || Ipfs::StartKubo).await;

        let (kubo, other) = (KuboNode::start(None, &[], None).await, KuboNode::start(None, &[], None).await);
        for pack in Target::folder(folder.path()).packs() {
            kubo.run(&["dag", "import", "--pin-roots=false", pack.to_str().unwrap()]).await;
        }
        let data = content::bytes(5, FILE_BYTES);
        assert!(kubo.try_run(&["cat", "--offline", &other.add(&data).await]).await.unwrap() == data);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interruptions_and_damage_are_overcome_and_old_backups_expire() {
    let (cluster, folder) = (TestCluster::start(1).await, tempfile::tempdir().unwrap());
    let target = Target::folder(folder.path());
    let old = upload(&cluster, "", "old", &content::bytes(1, 3_000_000)).await;
    target.run(&cluster, "push", &[]).await;
    let old_packs = target.packs();
    let mistyped = Target(format!("{}s", target.0), Vec::new()).try_run(&cluster, "restore", &[]).await.unwrap_err();
    assert!(mistyped.contains("does not exist"), "{mistyped}");

    cluster.ctl_prints(0, &["pin", "rm", &old]).await;
    upload(&cluster, "", "new", &content::bytes(2, 150_000_000)).await;
    let mut pushing = target.command(&cluster, "push", &[]).stdout(Stdio::null()).spawn().unwrap();
    eventually("a further pack", || async { (progress(target.packs().len()) > old_packs.len()).then_some(()) }).await;
    pushing.kill().await.unwrap();
    assert_eq!(target.run(&cluster, "verify", &[]).await["complete"], true);
    let resumed = target.run(&cluster, "push", &[]).await;
    assert!(resumed["uploaded"].as_u64().unwrap() <= 151_000_000, "{resumed}");

    for pack in target.packs().into_iter().filter(|pack| !old_packs.contains(pack)) {
        let mut bytes = std::fs::read(&pack).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle..middle + 8].copy_from_slice(b"damaged!");
        std::fs::write(pack, bytes).unwrap();
    }
    assert!(target.try_run(&cluster, "verify", &["--repair"]).await.unwrap_err().contains("\"complete\": false"));
    target.run(&cluster, "push", &["--keep", "1"]).await;
    assert_eq!(target.run(&cluster, "verify", &[]).await["complete"], true);
    target.run(&cluster, "prune", &[]).await;
    assert!(old_packs.iter().all(|pack| !pack.exists()), "only the expired backup needed these");
    assert_eq!(target.run(&cluster, "verify", &[]).await["complete"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn users_with_their_pins_and_quotas_come_back() {
    let (cluster, folder) = (users::start(1).await, tempfile::tempdir().unwrap());
    let (target, ann) = (Target::folder(folder.path()), ["--basic-auth", "ann:ann-password"]);
    users::as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "1GB"], "").await;
    let as_bob = ["--basic-auth", "bob:bob-password", "add", "-Q", "-"];
    let cid = users::ctl(&cluster, 0, &as_bob, "of bob").await;
    let request = |line: &str| pinfold_test_http::Request::line(line).header("Authorization", BOB);
    let object =
        request("POST /pins").body("application/json", json!({"cid": cid.trim(), "name": "object"}).to_string());
    let object = object.send(&cluster.port(0, "api.pinsvcapi")).await.unwrap().json();
    assert!(target.try_run(&cluster, "push", &as_bob[..2]).await.is_err(), "a backup contains the pins of all users");
    target.run(&cluster, "push", &ann).await;
    drop(cluster);

    let cluster = TestCluster::start(1).await;
    target.run(&cluster, "restore", &[]).await;
    eventually("the users", || async { (cluster.rest(0).get("/id").await.status == 401).then_some(()) }).await;
    let usage = request("GET /usage").send(&cluster.peer(0).api).await.unwrap().json();
    assert_eq!(
        (&usage["users"][0]["pins"], &usage["users"][0]["quota"]),
        (&json!(1), &json!(1_000_000_000)),
        "{usage}"
    );
    let line = format!("GET /pins/{}", object["requestid"].as_str().unwrap());
    let restored = request(&line).send(&cluster.port(0, "api.pinsvcapi")).await.unwrap().json();
    assert_eq!(restored["pin"], object["pin"], "{restored}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_backs_up_on_a_schedule_and_says_when_the_last_good_backup_is_too_old() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let settings = vec![("backup.target", json!(target.0)), ("backup.target_interval", json!("2s"))];
    let cluster = TestCluster::start_with(1, EMBEDDED, settings).await;
    cluster.ctl_prints(0, &["workers", "start", "content-backups"]).await;
    eventually("the reason why no backup begins", || async {
        cluster.run_ctl(0, &["workers"]).await.1.contains("there are no pins").then_some(())
    })
    .await;
    let cid = upload(&cluster, "", "file", b"on a schedule").await;
    let has_pin = || async { target.try_run(&cluster, "pins", &[]).await.ok().filter(|pins| pins.contains(&cid)) };
    eventually("a backup with the pin", has_pin).await;

    // The pins of a backup without content can be listed while the peer runs.
    let name = cluster.ctl_json(0, &["backup", "create"]).await["path"].as_str().unwrap().to_owned();
    let mut export = Command::new(pinfold_tests::cluster::programs().path("consensus-svc").unwrap());
    let export = export.env("IPFS_CLUSTER_PATH", &cluster.peer(0).folder).args(["state", "export", "--from", &name]);
    let output = export.output().await.unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains(&cid), "{output:?}");

    // A file in the place of the folder makes all further backups fail.
    eventually("the target is replaced", || async {
        let _ = std::fs::remove_dir_all(&target.0);
        std::fs::write(&target.0, "").ok()
    })
    .await;
    eventually("a warning", || async {
        let report = cluster.run_ctl(0, &["--enc", "json", "doctor"]).await.1;
        let findings: Value = serde_json::from_str(&report).ok()?;
        let is_warning = |finding: &Value| finding["kind"] == "content-backup";
        findings["findings"].as_array()?.iter().any(is_warning).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_in_another_target_does_not_put_off_the_schedule() {
    let (cluster, folders) = (TestCluster::start(1).await, [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let (by_hand, scheduled) = (Target::folder(folders[0].path()), Target::folder(folders[1].path()));
    let cid = upload(&cluster, "", "file", b"in both targets").await;
    by_hand.run(&cluster, "push", &[]).await;
    let _peer = join_with_variables(&cluster, &["--set", &format!("backup.target={}", scheduled.0)], Vec::new()).await;
    let has_pin = || async { scheduled.try_run(&cluster, "pins", &[]).await.ok().filter(|pins| pins.contains(&cid)) };
    eventually("the first backup of the schedule", has_pin).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_that_was_waiting_for_its_successor_is_restored_for_good() {
    let (cluster, folder) = (TestCluster::start(1).await, tempfile::tempdir().unwrap());
    let (target, old) = (Target::folder(folder.path()), upload(&cluster, "no-pin=true", "old", b"old").await);
    let request = async |path: &str, cid: &str| {
        let request =
            pinfold_test_http::Request::new("POST", path).body("application/json", json!({"cid": cid}).to_string());
        let reply = request.send(&cluster.port(0, "api.pinsvcapi")).await.unwrap();
        format!("/pins/{}", reply.json()["requestid"].as_str().unwrap())
    };
    request(&request("/pins", &old).await, &content::absent_cid(1).to_string()).await;
    target.run(&cluster, "push", &[]).await;
    drop(cluster);

    let cluster = TestCluster::start(1).await;
    target.run(&cluster, "restore", &[&old]).await;
    let request = pinfold_proto::api::GetRequest { cid: old.parse::<cid::Cid>().unwrap().to_bytes(), consistent: true };
    let pin = cluster.pins(0).get(request).await.unwrap().into_inner().pin.unwrap();
    assert!(pin.owner_options.iter().all(|owner| owner.successor.is_empty()), "{pin:?}");
}
