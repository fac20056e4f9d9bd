//! Tests `ctl import` with a pinning service and with a Kubo node.

mod service;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;
use std::sync::atomic::Ordering;

use ctl::local::cluster::Ipfs;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};
use serde_json::json;

use self::service::{Manners, Service, TOKEN};
use crate::kubo::{cat, daemon};

/// The pinning service refuses all requests after the first page, so the import fails. When the service accepts
/// requests again, the same command must continue the import.
// guarantees: M2
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_import_from_a_pinning_service_continues() {
    let cluster = TestCluster::start(1).await;
    let folder = tempfile::tempdir().unwrap();
    let token = folder.path().join("token").display().to_string();
    let cids: Vec<String> =
        (0..7).map(|number| content::identity_cid(&format!("import {number}")).to_string()).collect();
    let absent = content::absent_cid(1).to_string();
    let pin = |(number, cid): (usize, &String)| json!({"cid": cid, "name": format!("n{number}"), "meta": {"app": "x"}});
    let mut pins: Vec<_> = cids.iter().enumerate().map(pin).collect();
    pins.push(json!({"cid": absent}));
    pins.push(json!({"cid": "nonsense"}));
    let service = Service::start(pins, Manners::Correct).await;
    let import = async |options: &[&str]| {
        let arguments = ["import", "service", &service.url, "--token-file", &token];
        cluster.run_ctl(0, &[&arguments[..], options].concat()).await
    };

    std::fs::write(&token, "wrong").unwrap();
    let (code, _, errors) = import(&[]).await;
    assert!(code == 1 && errors.contains("the token is unknown"), "{code} {errors}");
    std::fs::write(&token, format!("{TOKEN}\n")).unwrap();
    let (code, listed, errors) = import(&["--dry-run"]).await;
    assert!(
        code == 2 && listed.lines().count() == 9 && errors.contains("8 pins would be imported"),
        "{listed}{errors}"
    );
    assert!(cluster.rest(0).allocations().await.is_empty());

    service.allowed_pages.store(1, Ordering::SeqCst);
    let (code, _, errors) = import(&[]).await;
    assert!(
        code == 1 && errors.contains("try tomorrow") && errors.contains("run the command again"),
        "{code} {errors}"
    );
    assert!(errors.contains("3 pins imported. An error has stopped the command"), "{errors}");
    assert_eq!(cluster.rest(0).allocations().await.len(), 3);
    let before = errors.split("--before ").nth(1).unwrap().trim().to_owned();
    cluster.ctl_prints(0, &["pin", "add", "--no-status", "--name", "mine", &cids[0]]).await;

    service.allowed_pages.store(usize::MAX, Ordering::SeqCst);
    let (_, rest, _) = import(&["--dry-run", "--before", &before]).await;
    assert!(!rest.contains(&cids[1]) && rest.contains(&cids[3]), "{rest}");
    let (code, out, errors) = import(&["--replication", "1"]).await;
    assert!(code == 2 && out.contains(&format!("{absent} | ERROR: ")), "{code} {out}{errors}");
    assert!(out.contains("nonsense | ERROR: ") && out.lines().count() == 2, "{out}");
    assert!(errors.contains("8 pins imported; 1 failed; the content of 1 is missing"), "{errors}");
    let imported = cluster.rest(0).allocations().await;
    assert_eq!(imported.len(), 8);
    assert_eq!((imported[&cids[0]].name.as_str(), imported[&cids[6]].name.as_str()), ("mine", "n6"));
    assert_eq!(imported[&cids[6]].metadata.as_ref().unwrap()["app"], "x");
    assert!(imported[&absent].origins.as_ref().unwrap()[0].starts_with("/ip4/192.0.2.7/"));
}

/// An embedded node cannot fetch anything from the old node, so the command copies the content. A Kubo node can find
/// the old one through the addresses that the import has stored as origins of the pins.
// guarantees: M2
#[tokio::test(flavor = "multi_thread")]
async fn the_pins_of_a_kubo_node_are_imported_with_their_content() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let old = daemon::start();
    let file = old.folder.path().join("file");
    let ipfs = |arguments: &[&str]| {
        let output = Command::new("ipfs").args(arguments).env("IPFS_PATH", old.folder.path()).output().unwrap();
        assert!(output.status.success(), "ipfs {arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    let data = content::bytes(77, 1_000_000);
    std::fs::write(&file, &data).unwrap();
    let named = ipfs(&["add", "-Q", "--pin=false", file.to_str().unwrap()]);
    ipfs(&["pin", "add", "--name", "photos", &named]);
    std::fs::write(&file, "a single block").unwrap();
    let single = ipfs(&["add", "-Q", "--pin=false", "--raw-leaves", file.to_str().unwrap()]);
    ipfs(&["pin", "add", "--recursive=false", &single]);

    let embedded = TestCluster::start(2).await;
    for _ in 0..2 {
        embedded.ctl_prints(0, &["import", "kubo", &old.api]).await;
    }
    let cluster = TestCluster::start_with(1, Ipfs::StartKubo, Vec::new()).await;
    cluster.ctl_prints(0, &["import", "kubo", "--no-copy", &old.api]).await;
    let imported = cluster.rest(0).allocations().await;
    assert_eq!((imported[&named].name.as_str(), imported[&named].mode.as_str()), ("photos", "recursive"));
    assert_eq!(imported[&single].mode, "direct");

    std::fs::write(&file, "only in the mutable files").unwrap();
    let mutable = ipfs(&["add", "-Q", "--pin=false", "--to-files=/photo", file.to_str().unwrap()]);
    ipfs(&["pin", "add", "--recursive=false", &ipfs(&["files", "stat", "--hash", "/"])]);
    ipfs(&["key", "gen", "blog"]);
    let (_, _, notes) = embedded.run_ctl(0, &["import", "kubo", &old.api]).await;
    assert!(notes.contains("--files") && notes.contains("IPNS keys (self, blog)"), "{notes}");
    embedded.ctl_prints(0, &["import", "kubo", "--files", &old.api]).await;
    assert_eq!(embedded.ctl_prints(0, &["cat", &mutable]).await, "only in the mutable files");

    // Kubo has only the first block of one file.
    std::fs::write(&file, content::bytes(78, 600_000)).unwrap();
    let partial = ipfs(&["add", "-Q", "--pin=false", file.to_str().unwrap()]);
    ipfs(&["block", "rm", ipfs(&["refs", &partial]).lines().last().unwrap()]);
    ipfs(&["files", "cp", "--parents", &format!("/ipfs/{partial}"), "/album/partial"]);
    ipfs(&["files", "cp", "/photo", "/album/whole"]);
    ipfs(&["files", "chmod", "0750", "/album"]);
    for path in ["/whole/a", "/whole/taken/b"] {
        ipfs(&["files", "cp", "--parents", "/photo", path]);
    }
    std::fs::write(&file, "without a pin").unwrap();
    ipfs(&["add", "--pin=false", "--to-files=/whole/0", file.to_str().unwrap()]);
    let tree = crate::proxy::as_kubo::Rpc(&embedded, crate::users::ANN);
    // The refused upload of a folder is private, which says nothing about its entries.
    std::fs::write(&file, "secret").unwrap();
    ipfs(&["add", "--pin=false", "--to-files=/whole/secret", file.to_str().unwrap()]);
    embedded.ctl_prints(0, &["add", "--private", file.to_str().unwrap()]).await;
    tree.ok(&format!("files/cp?arg=/ipfs/{mutable}&arg=/whole/taken&parents=true")).await;
    let (code, _, notes) = embedded.run_ctl(0, &["import", "kubo", "--into-files", &old.api]).await;
    assert!(notes.contains("left out /whole/taken") && notes.contains("left out /whole/secret"), "{notes}");
    assert!(code == 1 && notes.contains("left out /album/partial"), "{notes}");
    drop(old);
    assert_eq!(tree.ok("files/read?arg=/whole/0").await.text(), "without a pin");
    assert!(tree.ok("files/stat?arg=/album").await.json()["Mode"].as_str().unwrap().ends_with("0750"));
    for path in ["/photo", "/album/whole", "/whole/a"] {
        assert_eq!(tree.ok(&format!("files/read?arg={path}")).await.text(), "only in the mutable files");
    }
    let copied = embedded.rest(0).allocations().await;
    assert_eq!((copied[&named].name.as_str(), copied[&single].mode.as_str()), ("photos", "direct"));
    for cid in [&named, &single] {
        crate::pinning::settled(&embedded, 1, cid, 2).await;
        embedded.ctl_prints(1, &["pin", "verify", cid]).await;
    }
    assert!(cat(&cluster, 0, &named).await.unwrap() == data);
    let (code, _, errors) = cluster.run_ctl(0, &["import", "kubo", "127.0.0.1:1"]).await;
    assert!(code == 1 && errors.contains("the address of Kubo's RPC API"), "{errors}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_complete_ones_of_the_mutable_files_are_imported_and_the_others_named() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let old = daemon::start();
    let ipfs = |arguments: &[&str]| {
        let output = Command::new("ipfs").args(arguments).env("IPFS_PATH", old.folder.path()).output().unwrap();
        assert!(output.status.success(), "ipfs {arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    let put = |path: &str, data: &[u8]| {
        let file = old.folder.path().join("file");
        std::fs::write(&file, data).unwrap();
        let cid = ipfs(&["add", "-Q", "--pin=false", file.to_str().unwrap()]);
        ipfs(&["files", "cp", "--parents", &format!("/ipfs/{cid}"), path]);
        cid
    };
    let partial = put("/album/a partial", &content::bytes(1, 600_000));
    let absent = put("/album/b absent", b"absent");
    let complete = ["/album/c", "/later/deep/d", "/z"];
    for path in complete {
        put(path, path.as_bytes());
    }
    let latin = Command::new("ipfs")
        .args(["files", "cp", "/z"])
        .arg(OsStr::from_bytes(b"/album/caf\xe9"))
        .env("IPFS_PATH", old.folder.path())
        .status();
    assert!(latin.unwrap().success());
    ipfs(&["files", "chmod", "0750", "/album"]);
    ipfs(&["block", "rm", &absent, ipfs(&["refs", &partial]).lines().last().unwrap()]);
    let root = ipfs(&["files", "stat", "--hash", "/"]);
    let cluster = TestCluster::start(1).await;
    cluster.ctl_prints(0, &["pin", "add", "--no-status", "--private", &root]).await;

    let (code, _, notes) = cluster.run_ctl(0, &["import", "kubo", "--files", "--no-wait", &old.api]).await;

    assert!(notes.contains("left out /album/a partial") && notes.contains("left out /album/b absent"), "{notes}");
    assert_eq!((code, notes.matches("left out /").count()), (2, 2), "{notes}");
    let (code, out, _) = cluster.run_ctl(0, &["import", "kubo", "--files", "--wait-timeout=1s", &old.api]).await;
    assert!(code == 2 && out.contains(&format!("{root} | ERROR")), "{code} {out}");
    drop(old);
    let mut pins = cluster.rest(0).allocations().await;
    assert!(pins.contains_key(&root), "{pins:?}");
    pins.retain(|_, pin| pin.name == "mutable files (complete part)");
    assert_eq!(pins.len(), 1, "{pins:?}");
    let part = pins.into_keys().next().unwrap();
    for path in complete {
        assert_eq!(cluster.ctl_prints(0, &["cat", &format!("/ipfs/{part}{path}")]).await, path);
    }
    assert_eq!(cluster.rest(0).get(&format!("/allocations/{part}")).await.json()["private"], true);
    let saved = tempfile::tempdir().unwrap();
    cluster.ctl_prints(0, &["get", &part, "-o", saved.path().to_str().unwrap()]).await;
    assert_eq!(std::fs::read(saved.path().join(OsStr::from_bytes(b"album/caf\xe9"))).unwrap(), b"/z");
    assert_eq!(saved.path().join("album").metadata().unwrap().mode() & 0o777, 0o750);
}

// guarantees: M2
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_missed_if_a_service_counts_wrongly_and_limits_requests() {
    let (cluster, folder) = (TestCluster::start(1).await, tempfile::tempdir().unwrap());
    let token = folder.path().join("token").display().to_string();
    std::fs::write(&token, format!("\u{feff}{TOKEN}\r\n")).unwrap();
    let pins = (0..7).map(|number| json!({"cid": content::identity_cid(&number.to_string()).to_string()}));
    let service = Service::start(pins.collect(), Manners::Rough).await;
    cluster.ctl_prints(0, &["import", "service", &service.url, "--token-file", &token]).await;
    assert_eq!(cluster.rest(0).allocations().await.len(), 7);
}
