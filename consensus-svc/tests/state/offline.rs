//! Tests the commands `export`, `import`, `clean` and `recover` of `consensus-svc state`, and the folders `raft.old.N`.

use std::path::Path;

use pinfold_common::Error;
use pinfold_common::files::{PRIVATE, write_once};
use pinfold_common::formats::json::{PinSource, PinWriter};
use pinfold_common::machine::member::Member;
use pinfold_common::program::service::Fatal as _;
use pinfold_common::security::identity::Identity;
use pinfold_proto::consensus::{PinCall, UnpinCall};
use pinfold_proto::types;
use pinfold_test_support::skip;
use pinfold_test_support::wait::{eventually, progress};

use super::{IPFS_CLUSTER_EXPORT, Running, copy_folder, export, files, list, ok, pin_some, sorted};
use crate::harness::{Cluster, Peer, cid, request};

/// An export after `kill -9` contains exactly the acknowledged pins, in the format of IPFS Cluster, and changes nothing
/// on disk. While a peer is running, the commands fail and say why.
// guarantees: I5, I7
#[tokio::test(flavor = "multi_thread")]
async fn an_export_after_kill_9_has_exactly_the_acknowledged_pins() {
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    peer.set("services.consensus.metrics_multiaddress", "".into());
    peer.write_folder();
    let running = Running::start(&peer).await;
    pin_some(&peer, 0..1500).await;
    peer.pins().unpin(UnpinCall { cid: cid(7), ..UnpinCall::default() }).await.unwrap();
    let pins = list(&peer).await;
    for command in [vec!["state", "export"], vec!["state", "import", "-f", "/dev/null"], vec!["state", "clean", "-f"]] {
        let (code, stdout, stderr) = peer.run_program(&command, "");
        assert_eq!((code, stdout.as_str()), (75, ""), "{stderr}");
        assert!(stderr.contains("execution lock") && stderr.contains("another process"), "{stderr}");
    }
    running.kill();

    let text = export(&peer);
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 1499);
    for (line, pin) in lines.iter().zip(&pins) {
        assert_eq!(format!("{line}\n"), line_of(pin));
    }
    let keys = |line: &str| -> Vec<String> {
        serde_json::from_str::<serde_json::Map<String, serde_json::Value>>(line).unwrap().keys().cloned().collect()
    };
    assert_eq!(
        keys(lines[0]),
        keys(IPFS_CLUSTER_EXPORT.lines().next().unwrap()),
        "fields in the same order as in IPFS Cluster"
    );
    let [to_file, link] = ["export.jsonl", "link"].map(|name| peer.path().join(name));
    std::os::unix::fs::symlink(&to_file, &link).unwrap();
    for path in [&to_file, &link] {
        ok(&peer, &["state", "export", "-f", path.to_str().unwrap()], "");
        assert_eq!(std::fs::read_to_string(path).unwrap(), text);
    }
    assert!(link.is_symlink(), "only files are replaced, not links or devices such as /dev/null");
    let running = Running::start(&peer).await;
    assert_eq!(list(&peer).await, pins, "the export removed nothing");
    running.kill();
}

/// An import asks for confirmation and replaces the pinset. The old state is kept as `raft.old.0` and can be restored
/// by renaming it. An export of IPFS Cluster is imported without loss, and exporting it again gives the same lines.
// guarantees: I6, I9
#[tokio::test(flavor = "multi_thread")]
async fn an_export_of_ipfs_cluster_is_imported_without_loss() {
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    peer.write_folder();
    peer.start(&[]).await;
    peer.ready().await;
    pin_some(&peer, 0..10).await;
    let before = peer.status().await.unwrap();
    peer.stop().await.unwrap();
    let old = export(&peer);

    let declined = ok(&peer, &["state", "import"], &format!("n\n{IPFS_CLUSTER_EXPORT}"));
    assert!(declined.contains("will be replaced. Continue? [y/n]:"), "{declined}");
    assert_eq!(export(&peer), old, "nothing changes without a confirmation");
    let output = ok(&peer, &["state", "import"], &format!("y\n{IPFS_CLUSTER_EXPORT}"));
    assert!(output.contains("imported 9 pins") && output.contains("raft.old.0"), "{output}");
    assert_eq!(sorted(&export(&peer)), sorted(IPFS_CLUSTER_EXPORT), "every field is as in the original export");
    let pretty = IPFS_CLUSTER_EXPORT.replace(',', ",\n\t");
    ok(&peer, &["state", "import", "--force"], &pretty);
    assert_eq!(sorted(&export(&peer)), sorted(IPFS_CLUSTER_EXPORT));

    peer.start(&[]).await;
    peer.ready().await;
    let after = peer.status().await.unwrap();
    assert_eq!(after.pins, 9);
    assert_ne!(after.cluster_id, before.cluster_id, "a new cluster");
    assert_eq!(after.peerset.unwrap().peers.len(), 1);
    pin_some(&peer, 100..110).await;
    assert_eq!(list(&peer).await.len(), 19);
    peer.stop().await.unwrap();

    // The options of the command replace the values in the file, for every pin.
    let one = pinfold_common::security::identity::Identity::generate().peer_id.to_string();
    let file = peer.path().join("in.jsonl");
    std::fs::write(&file, IPFS_CLUSTER_EXPORT).unwrap();
    let file = file.to_str().unwrap();
    ok(&peer, &["state", "import", "-f", "--rmin", "2", "--rmax", "4", "--allocs", &one, file], "");
    let text = export(&peer);
    assert_eq!(text.matches(r#""replication_factor_min":2,"replication_factor_max":4"#).count(), 9);
    assert_eq!(text.matches(&format!(r#""allocations":["{one}"]"#)).count(), 9);

    // Even after three replacements, the first state can be restored by renaming its folder.
    ok(&peer, &["state", "clean", "-f"], "");
    std::fs::rename(peer.path().join("raft.old.3"), peer.path().join("raft")).unwrap();
    assert_eq!(export(&peer), old);
    peer.start(&[]).await;
    peer.ready().await;
    let again = peer.status().await.unwrap();
    assert_eq!((again.cluster_id, again.node_id, again.pins), (before.cluster_id, before.node_id, 10));
    peer.stop().await.unwrap();
}

/// If a line of the file is invalid, the error contains its number. In this case, and if the file cannot be read,
/// nothing is changed.
// guarantees: I6
#[tokio::test(flavor = "multi_thread")]
async fn an_import_with_an_invalid_line_changes_nothing() {
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    peer.write_folder();
    peer.start(&[]).await;
    peer.ready().await;
    pin_some(&peer, 0..10).await;
    peer.stop().await.unwrap();
    let old = export(&peer);
    let names = files(peer.path());
    let mut lines: Vec<String> = IPFS_CLUSTER_EXPORT.lines().map(str::to_owned).cycle().take(3000).collect();
    lines[2345] = lines[2345].replace("\"cid\":\"", "\"cid\":\"x");
    let (code, _, stderr) = peer.run_program(&["state", "import", "-f"], &lines.join("\n"));
    assert_ne!(code, 0);
    assert!(stderr.contains("line 2346: cid") && stderr.contains("nothing was changed"), "{stderr}");
    let (code, _, stderr) = peer.run_program(&["state", "import", "-f", "/nowhere"], "");
    assert_ne!(code, 0);
    assert!(stderr.contains("/nowhere"), "{stderr}");
    assert_eq!(files(peer.path()), names);
    assert_eq!(export(&peer), old);
    // If a CID occurs twice, the later pin replaces the earlier one.
    let output = ok(
        &peer,
        &["state", "import", "-f"],
        &format!("{IPFS_CLUSTER_EXPORT}{}", IPFS_CLUSTER_EXPORT.replace("\"hello\"", "\"later\"")),
    );
    assert!(output.contains("9 objects replaced an earlier object"), "{output}");
    let text = export(&peer);
    assert_eq!((text.lines().count(), text.matches("\"hello\"").count()), (9, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_over_a_damaged_state_warns_of_the_uploads_without_a_pin() {
    let cluster = Cluster::new();
    let peer = cluster.peer().await;
    peer.write_folder();
    let import = || ok(&peer, &["state", "import", "-f"], IPFS_CLUSTER_EXPORT);
    import();
    assert!(!import().contains("ctl uploads ls"));
    std::fs::write(peer.path().join("raft/state.db"), [b'x'; 8192]).unwrap();

    let output = import();

    assert!(output.contains("ctl uploads ls"), "{output}");
}

/// After `state clean`, the peer can create or join a cluster. Each old state is kept, and the newest one is
/// `raft.old.0`.
// guarantees: F18, I2
#[tokio::test(flavor = "multi_thread")]
async fn a_cleaned_peer_can_join_again_and_its_old_state_is_kept() {
    let (_cluster, mut peers) = Cluster::started(3).await;
    let [first, second, _third] = &mut peers[..] else { panic!() };
    second.write_folder();
    pin_some(first, 0..5).await;
    second.stop().await.unwrap();
    let declined = ok(second, &["state", "cleanup"], "\n");
    assert!(declined.contains("The peer state will be removed.  Existing pins may be lost. Continue? [y/n]:"));
    assert!(Member::load(second.path()).unwrap().is_some());
    let output = ok(second, &["state", "clean"], "y\n");
    assert!(output.contains("raft.old.0"), "{output}");
    assert_eq!(Member::load(second.path()).unwrap(), None);
    let (code, _, stderr) = second.run_program(&["state", "export"], "");
    assert_eq!(code, 78, "a missing state is an error, not an empty pinset: {stderr}");
    let old = second.path().join("raft.old.0");
    let (code, stdout, _) = second.run_program(&["state", "export", "--from", old.to_str().unwrap()], "");
    assert_eq!((code, stdout.lines().count()), (0, 5));
    assert!(ok(second, &["state", "clean", "-f"], "").contains("there was no state"), "nothing to keep");

    second.start(&[first.multiaddress()]).await;
    second.ready().await;
    let status = second.status().await.unwrap();
    assert_eq!((status.peerset.unwrap().peers.len(), status.pins), (3, 5));
    second.stop().await.unwrap();
    ok(second, &["state", "clean", "-f"], "");
    let node = |number: u32| Member::load(&second.path().join(format!("raft.old.{number}"))).unwrap().unwrap().node_id;
    assert_ne!(node(0), node(1));
    assert_eq!(node(0), status.node_id, "newest first");
}

/// If two of three peers are lost, one command turns the remaining peer into a new cluster with all acknowledged pins.
/// If the lost peers come back, they are rejected until `state clean` allows them to join the new cluster.
// guarantees: I8, I9
#[tokio::test(flavor = "multi_thread")]
async fn a_single_survivor_recovers_all_acknowledged_pins() {
    let (cluster, mut peers) = Cluster::started(3).await;
    pin_some(&peers[0], 0..1200).await;
    let old = peers[0].status().await.unwrap();
    eventually("the last peer has all", || async {
        peers[2].status().await.is_some_and(|status| progress(status.pins) == 1200)
    })
    .await;
    let pins = list(&peers[0]).await;
    for peer in &mut peers {
        peer.write_folder();
        peer.stop().await.unwrap();
    }
    let [first, second, survivor] = &mut peers[..] else { panic!() };
    assert!(ok(survivor, &["state", "recover"], "n\n").contains("as a new cluster, with 1,200 pins"));
    let output = ok(survivor, &["state", "recover", "--force"], "");
    assert!(output.contains("recovered 1,200 pins") && output.contains("ctl rejoin"), "{output}");
    survivor.start(&[]).await;
    survivor.ready().await;
    let status = survivor.status().await.unwrap();
    assert_ne!(status.cluster_id, old.cluster_id);
    assert!(status.lineage > old.lineage && status.peerset.unwrap().peers.len() == 1);
    assert_eq!(list(survivor).await, pins, "with their revisions and allocations");
    *cluster.monitors.peers.lock() = vec![survivor.id()];
    pin_some(survivor, 2000..2100).await;

    // The lost peers come back after all. The new cluster does not accept them, and they do not disturb it.
    first.start(&[survivor.multiaddress()]).await;
    second.start(&[]).await;
    eventually("the old cluster is one of its own", || async {
        first.status().await.is_some_and(|status| status.cluster_id == old.cluster_id && !status.leader.is_empty())
    })
    .await;
    let error = Error::from(
        first.membership_of(survivor).join(join_as_member(first, &old.cluster_id)).await.expect_err("another cluster"),
    );
    assert_eq!(error.code, pinfold_common::Code::Incompatible, "{error}");
    assert_eq!(survivor.status().await.unwrap().peerset.unwrap().peers.len(), 1);
    first.stop().await.unwrap();
    second.stop().await.unwrap();
    ok(first, &["state", "clean", "-f"], "");
    first.start(&[survivor.multiaddress()]).await;
    first.ready().await;
    assert_eq!(list(first).await.len(), 1300);

    // An old state folder can also be recovered on another peer.
    let kept = survivor.path().join("raft.old.0");
    ok(second, &["state", "recover", "-f", "--from", kept.to_str().unwrap()], "");
    assert_eq!(export(second).lines().count(), 1200);
}

fn join_as_member(peer: &Peer, cluster_id: &[u8]) -> pinfold_proto::consensus::JoinCall {
    let there = || "127.0.0.1:1".to_owned();
    let addresses =
        types::ServiceAddresses { consensus: there(), monitor: there(), connector: there(), gateway: there() };
    pinfold_proto::consensus::JoinCall {
        name: "old".into(),
        addresses: Some(addresses),
        multiaddresses: vec![peer.multiaddress()],
        version: pinfold_common::VERSION.into(),
        wire_version: pinfold_proto::WIRE_VERSION.into(),
        cluster_id: cluster_id.to_vec(),
        ..Default::default()
    }
}

/// IPFS Cluster can import an export of Pinfold without loss. If IPFS Cluster is not installed, the test prints a
/// message and does nothing.
// guarantees: I9
#[tokio::test(flavor = "multi_thread")]
async fn ipfs_cluster_imports_an_export_without_loss() {
    let theirs = |folder: &Path, arguments: &[&str]| {
        let mut program = std::process::Command::new("ipfs-cluster-service");
        program.arg("-c").arg(folder).args(arguments).output()
    };
    let folder = tempfile::tempdir().unwrap();
    let Ok(made) = theirs(folder.path(), &["init", "--consensus", "raft"]) else {
        return skip::lacks("ipfs-cluster-service");
    };
    assert!(made.status.success(), "{made:?}");
    let cluster = Cluster::new();
    let peer = cluster.peer().await;
    peer.write_folder();
    ok(&peer, &["state", "import", "-f"], IPFS_CLUSTER_EXPORT);
    let ours = folder.path().join("ours.jsonl");
    ok(&peer, &["state", "export", "-f", ours.to_str().unwrap()], "");
    let imported = theirs(folder.path(), &["state", "import", "-f", ours.to_str().unwrap()]).unwrap();
    assert!(imported.status.success(), "{imported:?}");
    let back = theirs(folder.path(), &["state", "export"]).unwrap();
    let back = String::from_utf8(back.stdout).unwrap();
    assert_eq!(sorted(&back), sorted(IPFS_CLUSTER_EXPORT));
    // The commands of Pinfold reject a state folder of IPFS Cluster.
    std::fs::rename(folder.path().join("raft"), peer.path().join("raft.theirs")).unwrap();
    std::fs::remove_dir_all(peer.path().join("raft")).unwrap();
    std::fs::rename(peer.path().join("raft.theirs"), peer.path().join("raft")).unwrap();
    let before = files(&peer.path().join("raft"));
    for command in [&["state", "export"][..], &["state", "clean", "-f"], &["-l", "error"]] {
        let (code, _, stderr) = peer.run_program(command, "");
        assert_eq!(code, 78, "{stderr}");
        assert!(stderr.contains("ipfs-cluster-service state"), "{stderr}");
    }
    assert_eq!(files(&peer.path().join("raft")), before, "the folder is unchanged");
}

/// A peer refuses to start with an older copy of `raft/`, because it might vote twice in the same term. The error
/// explains how to join again. The newest `raft/` still works after it was moved away and back.
// guarantees: I1, I2
#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_of_the_state_folder_is_refused() {
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    peer.start(&[]).await;
    peer.ready().await;
    pin_some(&peer, 0..10).await;
    peer.stop().await.unwrap();
    let (raft, copy) = (peer.path().join("raft"), peer.path().join("copy"));
    copy_folder(&raft, &copy);
    // The folder can be replaced with a copy that is still up to date.
    std::fs::remove_dir_all(&raft).unwrap();
    copy_folder(&copy, &raft);
    peer.start(&[]).await;
    peer.ready().await;
    pin_some(&peer, 10..20).await;
    peer.stop().await.unwrap();

    std::fs::rename(&raft, peer.path().join("newer")).unwrap();
    copy_folder(&copy, &raft);
    peer.start(&[]).await;
    let refused = peer.ended().await.unwrap_err();
    assert_eq!(format!("{:?}", refused.exit_code()), format!("{:?}", std::process::ExitCode::from(78)));
    for word in ["older copy", "ctl rejoin", "state recover"] {
        assert!(refused.to_string().contains(word), "{word}: {refused}");
    }
    std::fs::remove_dir_all(&raft).unwrap();
    std::fs::rename(peer.path().join("newer"), &raft).unwrap();
    peer.start(&[]).await;
    peer.ready().await;
    assert_eq!(list(&peer).await.len(), 20, "the rejected start changed nothing");
    peer.stop().await.unwrap();

    // A peer also refuses to start with the state folder of another peer.
    let mut other = cluster.peer().await;
    copy_folder(&raft, &other.path().join("raft"));
    std::fs::copy(peer.path().join("member.json"), other.path().join("member.json")).unwrap();
    other.start(&[]).await;
    let refused = other.ended().await.unwrap_err().to_string();
    for peer in [&peer, &other] {
        assert!(refused.contains(&peer.identity.peer_id.to_string()), "{refused}");
    }
}

/// The owners and the objects of pins are still there after an import, and after a recovery.
// guarantees: L4
#[tokio::test(flavor = "multi_thread")]
async fn pin_objects_survive_whatever_replaces_the_state() {
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    peer.write_folder();
    peer.start(&[]).await;
    peer.ready().await;
    let requester = |user: &str| Some(types::Requester { user: user.to_owned(), is_admin: false, is_tenant: false });
    let mut ids = Vec::new();
    for (number, user) in [(1, "ann"), (1, "bob"), (2, "ann")] {
        let object = Some(types::ObjectRequest::default());
        let asked = types::PinRequest { requester: requester(user), object, ..request(number) };
        let call = PinCall { request: Some(asked), request_key: Vec::new() };
        ids.push(peer.pins().pin(call).await.unwrap().into_inner().object.unwrap().id);
    }
    let owned = types::PinRequest { requester: requester("eve"), ..request(1) };
    peer.pins().pin(PinCall { request: Some(owned), request_key: Vec::new() }).await.unwrap();
    peer.stop().await.unwrap();

    let exported = export(&peer);
    assert_eq!(exported.lines().filter(|line| line.starts_with("{\"pin_object\":")).count(), 3, "{exported}");
    ok(&peer, &["state", "import", "--force"], &exported);
    assert_eq!(export(&peer), exported);
    ok(&peer, &["state", "recover", "--force"], "");
    assert_eq!(export(&peer), exported);

    peer.start(&[]).await;
    peer.ready().await;
    let remove = async |number: u32, user: &str, object: i64| {
        let call = UnpinCall { cid: cid(number), requester: requester(user), object, ..UnpinCall::default() };
        peer.pins().unpin(call).await.map(|reply| reply.into_inner().pin.unwrap())
    };
    assert!(remove(1, "eve", ids[0]).await.is_err(), "it is Ann's");
    remove(1, "ann", ids[0]).await.unwrap();
    remove(1, "eve", 0).await.unwrap();
    assert_eq!(list(&peer).await.len(), 2);
    remove(1, "bob", ids[1]).await.unwrap();
    assert_eq!(list(&peer).await.len(), 1, "only the pin of the last object is left");
}

/// If a state folder has format 1, the first start copies it to `raft.old.0` and migrates it. This also works if the
/// process that wrote the folder was killed. An export reads the folder without changing it.
// guarantees: E1, E3
#[tokio::test(flavor = "multi_thread")]
async fn a_state_folder_of_format_1_is_backed_up_and_migrated_once() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/testdata/format1");
    let expected = std::fs::read_to_string(sample.join("export.jsonl")).unwrap();
    let cluster = Cluster::new();
    // Write the private key to a file with the required permissions, because Git does not preserve them.
    let own = tempfile::tempdir().unwrap();
    let identity = std::fs::read(sample.join("identity.json")).unwrap();
    write_once(&own.path().join("identity.json"), &identity, PRIVATE).unwrap();
    let mut peer = cluster.peer_of(Identity::load(own.path()).unwrap()).await;
    peer.set("backup.interval", "0s".into());
    peer.write_folder();
    let raft = peer.path().join("raft");
    copy_folder(&sample.join("raft"), &raft);
    std::fs::copy(sample.join("member.json"), peer.path().join("member.json")).unwrap();
    assert_eq!(sorted(&export(&peer)), sorted(&expected));
    for round in 0..2 {
        let running = Running::start(&peer).await;
        let mut pins: Vec<String> = Vec::new();
        for pin in list(&peer).await {
            pins.push(line_of(&pin));
        }
        assert_eq!(sorted(&pins.concat()), sorted(&expected), "round {round}");
        running.kill();
        let old = peer.path().join("raft.old.0");
        assert!(!peer.path().join("raft.old.1").exists(), "it is copied only once");
        assert!(Member::load(&old).unwrap().is_some(), "it can be restored by renaming");
        let (code, stdout, stderr) = peer.run_program(&["state", "export", "--from", old.to_str().unwrap()], "");
        assert_eq!(code, 0, "{stderr}");
        assert_eq!(sorted(&stdout), sorted(&expected), "the copy is complete");
    }
}

fn line_of(pin: &pinfold_proto::types::Pin) -> String {
    let mut line = Vec::new();
    PinWriter::default().append(&mut line, pin, PinSource::State).unwrap();
    String::from_utf8(line).unwrap()
}
