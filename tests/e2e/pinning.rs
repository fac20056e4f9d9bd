//! Tests adding, pinning and unpinning content through different peers.

use pinfold_common::formats::json::AddedJson;
use pinfold_common::{Cid, ids};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::pins::pin_range;

/// Returns the indexes of the peers whose IDs are in `allocations`.
pub fn holders(cluster: &TestCluster, allocations: &[String]) -> Vec<usize> {
    let ids = allocations.iter().map(|id| ids::parse_peer_id(id).unwrap());
    ids.map(|id| cluster.index_of(&id)).collect()
}

/// Waits until `count` peers have pinned the CID and all others report the status `remote`.
pub async fn settled(cluster: &TestCluster, at: usize, cid: &str, count: usize) {
    eventually(&format!("{cid} pinned on {count} peers"), || async {
        let status = cluster.rest(at).status(cid).await;
        progress(status.peer_map.values().map(|peer| &peer.status).collect::<Vec<_>>());
        let with = |name: &str| status.peer_map.values().filter(|peer| peer.status == name).count();
        (with("pinned") == count && with("remote") == status.peer_map.len() - count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn added_files_can_be_read_from_exactly_the_allocated_peers() {
    let cluster = TestCluster::start(3).await;
    let data = content::bytes(1, 3 * 1024 * 1024 + 17);
    let answer = cluster.rest(1).add("name=three", "three.bin", &data).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    let added: Vec<AddedJson> = answer.lines();
    let cid = added.last().unwrap().cid.clone().unwrap();
    // The default CID version must be the same as that of `ipfs add`.
    assert!(cid.starts_with("Qm"), "{cid}");

    settled(&cluster, 0, &cid, 2).await;
    let pin = cluster.rest(0).allocations().await.remove(&cid).unwrap();
    assert_eq!(pin.name, "three");
    let holders = holders(&cluster, &pin.allocations.unwrap());
    assert_eq!(holders.len(), 2);
    let root: Cid = ids::parse_cid(&cid).unwrap();
    for index in 0..cluster.len() {
        let read = content::read_file(&mut cluster.blocks(index), &root).await;
        match holders.contains(&index) {
            true => assert!(read.unwrap() == data, "peer {index} holds other bytes"),
            false => assert!(read.is_err(), "peer {index} has the file without being allocated"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_fetch_pinned_content_from_each_other() {
    let cluster = TestCluster::start(3).await;
    let data = content::bytes(2, 1_500_000);
    let answer = cluster.rest(0).add("replication=1&cid-version=1", "one.bin", &data).await;
    let cid = answer.lines::<AddedJson>().pop().unwrap().cid.unwrap();
    settled(&cluster, 0, &cid, 1).await;
    let answer = cluster.rest(2).post(&format!("/pins/{cid}?replication=-1")).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    settled(&cluster, 1, &cid, 3).await;
    let root = ids::parse_cid(&cid).unwrap();
    for index in 0..3 {
        assert!(content::read_file(&mut cluster.blocks(index), &root).await.unwrap() == data);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_peer_accepts_pins_and_unpins() {
    let cluster = TestCluster::start(3).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    for index in 0..3 {
        let cid = content::identity_cid(&format!("from {index}, led by {leader}")).to_string();
        let answer = cluster.rest(index).post(&format!("/pins/{cid}?replication=-1&name=n{index}")).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
        // The peer that has accepted the pin must list it at once.
        assert_eq!(cluster.rest(index).get(&format!("/allocations/{cid}")).await.status, 200);
        settled(&cluster, (index + 1) % 3, &cid, 3).await;

        let answer = cluster.rest((index + 1) % 3).delete(&format!("/pins/{cid}")).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
        eventually("unpinned everywhere", || async {
            let status = cluster.rest(index).status(&cid).await;
            status.peer_map.values().all(|peer| peer.status == "unpinned").then_some(())
        })
        .await;
        assert_eq!(cluster.rest(index).delete(&format!("/pins/{cid}")).await.status, 404);
    }
    for index in 0..3 {
        assert!(cluster.rest(index).allocations().await.is_empty());
    }
}

/// IPFS Cluster would fail this test, because it sometimes adds options of one pin to another (see
/// `tests/testdata/original/README.md`).
#[tokio::test(flavor = "multi_thread")]
async fn options_of_one_pin_do_not_appear_on_another() {
    let cluster = TestCluster::start(3).await;
    let rich = content::identity_cid("rich");
    let options = "name=rich&meta-kind=jpg&expire-in=1000h&replication-min=1&replication-max=3\
                   &origins=/ip4/127.0.0.1/tcp/4001/p2p/12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";
    let update = content::identity_cid("update");
    assert_eq!(cluster.rest(0).post(&format!("/pins/{rich}?{options}")).await.status, 200);
    assert_eq!(cluster.rest(0).post(&format!("/pins/{update}?pin-update={rich}")).await.status, 200);
    let plain: Vec<Cid> = (0..20).map(|n| content::identity_cid(&format!("plain {n}"))).collect();
    for (index, cid) in plain.iter().enumerate() {
        assert_eq!(cluster.rest(index % 3).post(&format!("/pins/{cid}")).await.status, 200);
    }
    for index in 0..3 {
        let pins = eventually("all pins on this peer", || async {
            let pins = cluster.rest(index).allocations().await;
            (progress(pins.len()) == plain.len() + 2).then_some(pins)
        })
        .await;
        for cid in &plain {
            let pin = &pins[&cid.to_string()];
            assert_eq!(pin.name, "");
            assert!(pin.expire_at.is_unset());
            assert_eq!(pin.metadata, None);
            assert_eq!(pin.origins, Some(Vec::new()));
            assert_eq!(pin.pin_update, None);
            assert_eq!((pin.replication_factor_min, pin.replication_factor_max), (2, 2));
        }
        assert_eq!(pins[&update.to_string()].pin_update, Some(rich.to_string()));
        assert_eq!(pins[&rich.to_string()].metadata.as_ref().unwrap()["kind"], "jpg");
    }
}

/// If a CID is already pinned, `ctl pin add` changes only the options that the user has given. The REST API resets all
/// others, as in IPFS Cluster.
#[tokio::test(flavor = "multi_thread")]
async fn ctl_pin_add_keeps_options_that_are_not_given() {
    let cluster = TestCluster::start(3).await;
    let cid = content::identity_cid("kept").to_string();
    let read = async || cluster.rest(1).allocations().await.remove(&cid).expect("the pin");
    let pin_add = async |options: &[&str]| {
        cluster.ctl_prints(1, &[&["pin", "add", "--no-status", &cid], options].concat()).await;
        read().await
    };
    let first_options = ["-r", "1", "--name", "kept", "--metadata", "a=1", "--metadata", "b=2", "--expire-in", "1000h"];
    let first = pin_add(&first_options).await;
    assert!(first.name == "kept" && !first.expire_at.is_unset());

    let more = pin_add(&["-r", "3"]).await;
    assert_eq!((more.replication_factor_min, more.replication_factor_max), (3, 3));
    assert_eq!((&more.name, &more.metadata, more.expire_at), (&first.name, &first.metadata, first.expire_at));

    let changed = pin_add(&["--name", "", "--expire-in", "never", "--metadata", "a=3"]).await;
    assert!(changed.name.is_empty() && changed.expire_at.is_unset());
    let metadata = changed.metadata.expect("metadata");
    assert_eq!((metadata["a"].as_str(), metadata["b"].as_str()), ("3", "2"));
    let cleared = pin_add(&["--clear-metadata", "--name", "again"]).await;
    assert_eq!((cleared.metadata, cleared.replication_factor_min), (None, 3));

    assert_eq!(cluster.rest(1).post(&format!("/pins/{cid}?replication=2")).await.status, 200);
    let reset = read().await;
    assert_eq!((reset.name.as_str(), reset.replication_factor_min), ("", 2));
}

/// 600 pins are distributed evenly over five equal peers, ± 10%.
#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_pins_is_spread_evenly() {
    let cluster = TestCluster::start(5).await;
    pin_range(cluster.pins(0), "burst", 0..600).await;
    let mut counts = vec![0; 5];
    for pin in cluster.rest(0).allocations().await.into_values() {
        for index in holders(&cluster, &pin.allocations.unwrap()) {
            counts[index] += 1;
        }
    }
    assert_eq!(counts.iter().sum::<i32>(), 1200);
    assert!(counts.iter().all(|count| (216..=264).contains(count)), "{counts:?}");
}

/// Tests the commands on the first page of the README, and the exit codes that scripts rely on.
// guarantees: J5
#[tokio::test(flavor = "multi_thread")]
async fn ctl_commands_of_the_readme_work() {
    let cluster = TestCluster::start(3).await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("big.bin");
    std::fs::write(&file, content::bytes(3, 5_000_000)).unwrap();
    let host = cluster.peer(2).api.clone();
    let ctl_at = |host: &str, arguments: &[&str]| {
        let mut command = tokio::process::Command::new(TestCluster::ctl());
        command.args(["--host", host]).args(arguments);
        async move {
            let output = command.output().await.unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            (output.status.code().unwrap(), text, String::from_utf8_lossy(&output.stderr).into_owned())
        }
    };
    let ctl = |arguments: &[&str]| ctl_at(&host, arguments);
    let (code, text, errors) = ctl(&["add", "--wait", "-Q", "-n", "big", file.to_str().unwrap()]).await;
    assert_eq!(code, 0, "{text} {errors}");
    let cid = text.trim().to_owned();
    let (code, text, _) = ctl(&["status", &cid]).await;
    assert_eq!(code, 0);
    assert_eq!(text.matches(": PINNED").count(), 2, "{text}");
    assert_eq!(text.matches(": REMOTE").count(), 1, "{text}");
    let (code, text, _) = ctl(&["pin", "ls"]).await;
    assert!(code == 0 && text.contains(&cid) && text.contains("| big | PIN |"), "{text}");
    let (code, text, _) = ctl(&["--enc", "json", "peers", "ls"]).await;
    assert!(code == 0 && text.matches("\"cluster_peers_addresses\"").count() == 3, "{text}");
    let (code, text, _) = ctl(&["id"]).await;
    assert!(code == 0 && text.contains("Sees 2 other peers"), "{text}");
    let (code, text, errors) = ctl(&["pin", "rm", "--wait", &cid]).await;
    assert!(code == 0 && text.matches(": UNPINNED").count() == 3, "{text} {errors}");
    let (code, _, text) = ctl(&["pin", "rm", &cid]).await;
    assert!(
        code == 2 && text.contains("`ctl pin ls` lists") && text.contains("pin is not part of the pinset"),
        "{text}"
    );
    let (code, _, text) = ctl_at("/ip4/127.0.0.1/tcp/1", &["id"]).await;
    assert!(code == 1 && text.contains("Error: cannot connect to"), "{text}");
    let (code, _, errors) = ctl(&["add", "/nonexistent"]).await;
    assert!(code == 1 && errors.contains("/nonexistent"), "{errors}");
    let (code, _, errors) = ctl(&["add", folder.path().to_str().unwrap()]).await;
    assert!(code == 1 && errors.contains("is a directory, but Recursive option is not set"), "{errors}");
}
