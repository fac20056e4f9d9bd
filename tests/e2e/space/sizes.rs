//! Tests the sizes of pins, and the commands that show them.

use ctl::local::cluster::Ipfs;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};

use super::{EMBEDDED, get_when, upload};

const BLOCK: usize = 256 * 1024;

async fn size_of(cluster: &TestCluster, cid: &str) -> u64 {
    let pin = get_when(cluster, &format!("/allocations/{cid}"), "a size", |pin| pin["size"].is_u64()).await;
    pin["size"].as_u64().unwrap()
}

async fn check_sizes(ipfs: Ipfs) {
    let cluster = TestCluster::start_with(2, ipfs, Vec::new()).await;
    let small = upload(&cluster, "raw-leaves=true", "note.txt", b"five!").await;
    let large = upload(&cluster, "raw-leaves=true&name=film", "film.bin", &content::bytes(1, 8 * BLOCK)).await;
    let repeated = upload(&cluster, "raw-leaves=true", "same.bin", &content::bytes(2, BLOCK).repeat(20)).await;
    let sizes = [size_of(&cluster, &small).await, size_of(&cluster, &large).await, size_of(&cluster, &repeated).await];
    assert_eq!(sizes.map(|size| size / BLOCK as u64), [0, 8, 1], "a repeated block counts once: {sizes:?}");
    assert_eq!(sizes[0], 5);

    // A pin by CID gets its size from the first complete copy.
    cluster.ctl_prints(0, &["pin", "rm", &repeated]).await;
    cluster.ctl_prints(1, &["pin", "add", "--wait", &repeated]).await;
    assert_eq!(size_of(&cluster, &repeated).await, sizes[2]);

    cluster.settle().await;

    let absent = content::absent_cid(1).to_string();
    cluster.ctl_prints(0, &["pin", "add", "--no-status", &absent]).await;
    let usage =
        get_when(&cluster, "/usage", "the usage", |usage| usage["largest"][1]["cid"] == repeated && usage["pins"] == 4)
            .await;
    let sum: u64 = sizes.iter().sum();
    assert_eq!(
        (&usage["unmeasured"], &usage["size"], &usage["size_of_copies"]),
        (&1.into(), &sum.into(), &(2 * sum).into()),
        "{usage}"
    );
    assert_eq!(usage["largest"][0]["name"], "film");
    for peer in usage["peers"].as_array().unwrap() {
        assert!(peer["size"] == sum && peer["disk"]["capacity"].as_u64() > Some(sum), "{usage}");
    }
    assert!(cluster.ctl_prints(1, &["usage"]).await.contains("film"));
    assert!(cluster.ctl_prints(1, &["peers", "ls"]).await.contains("> Disk: "));

    let listed = async |options: &[&str]| -> Vec<String> {
        let lines = cluster.ctl_prints(0, &[&["pin", "ls"], options].concat()).await;
        lines.lines().map(|line| line.split(' ').next().unwrap().to_owned()).collect()
    };
    let by_size = [large, repeated.clone(), small];
    assert_eq!(listed(&["--sort", "size", "--min-size", "1"]).await, by_size);
    assert_eq!(listed(&["--min-size", "1kB", "--max-size", "1MB"]).await, [repeated]);
    let page = cluster.rest(0).get("/ui/pins").await.text();
    assert!(page.contains("note.txt"), "an upload without a name shows its file name: {page}");
    assert!(cluster.rest(0).get("/ui/space").await.text().contains("film"));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_pin_with_content_has_a_size() {
    check_sizes(EMBEDDED).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_pin_with_content_in_kubo_has_a_size() {
    if are_met(&[Need::Kubo]) {
        check_sizes(Ipfs::StartKubo).await;
    }
}
