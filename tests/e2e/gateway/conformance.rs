//! Runs `gateway-conformance`, the test suite of the IPFS project for gateways. The test data of the suite is stored on
//! the tested peer.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use ctl::local::cluster::Ipfs;
use futures::stream;
use ipfs_unixfs::car::CarReader;
use pinfold_common::ids::{parse_peer_id, peer_id_base36};
use pinfold_proto::connector::{Block, PutBlocks};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::router;
use serde_json::{Value, json};
use tokio::process::Command;

use super::address;

/// Environment variable with the path to which a report is written.
const REPORT: &str = "PINFOLD_CONFORMANCE_REPORT";

/// Tests that are expected to fail: the beginning of their names, and the reason.
const EXPECTED_FAILURES: &[(&str, &str)] = &[
    (
        "TestProxyTunnelGatewaySubdomains",
        "The gateway refuses `CONNECT`; a server that accepts it counts as an open proxy. Requests with full URLs, which \
     clients send to HTTP proxies, work.",
    ),
    (
        "TestGatewaySubdomains/valid_file_and_subdirectory_paths_in_directory_listing",
        "It demands a link to a folder without the final slash, with which rclone would save the folder as a file.",
    ),
];

/// Whether each test has passed. Tests with subtests are left out.
struct Results(BTreeMap<String, bool>);

impl Results {
    fn parse(text: &str) -> Results {
        let outcome = |line: &str| {
            let event: Value = serde_json::from_str(line).ok()?;
            let passed = match event["Action"].as_str()? {
                "pass" => true,
                "fail" => false,
                _ => return None,
            };
            Some((event["Test"].as_str()?.to_owned(), passed))
        };
        let all: BTreeMap<String, bool> = text.lines().filter_map(outcome).collect();
        let parents: BTreeSet<&str> =
            all.keys().flat_map(|name| name.match_indices('/').map(|(at, _)| &name[..at])).collect();
        Results(all.iter().filter(|(name, _)| !parents.contains(name.as_str())).map(|(n, p)| (n.clone(), *p)).collect())
    }

    fn failed(&self) -> impl Iterator<Item = &String> {
        self.0.iter().filter(|(_, passed)| !**passed).map(|(name, _)| name)
    }

    /// The results by group, as Markdown.
    fn report(&self) -> String {
        let mut groups: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        for (name, passed) in &self.0 {
            let group = groups.entry(name.split('/').next().unwrap_or_default()).or_default();
            group.0 += usize::from(*passed);
            group.1 += 1;
        }
        let (passed, all) = groups.values().fold((0, 0), |sum, group| (sum.0 + group.0, sum.1 + group.1));
        let mut text = format!(
            "# Conformance of the IPFS gateway\n\nResults of \
             [gateway-conformance](https://github.com/ipfs/gateway-conformance), the test suite of the IPFS project.\n\
             `tests/gateway-conformance.sh` runs it and prints this report.\n\n\
             **{passed} of {all} tests pass.**\n\n| Group | Passed | Tests |\n|---|---:|---:|\n"
        );
        for (name, (passed, all)) in groups {
            let _ = writeln!(text, "| {name} | {passed} | {all} |");
        }
        if passed < all {
            text.push_str("\n## Tests that fail\n\n| Tests | Reason |\n|---|---|\n");
        }
        for (name, reason) in EXPECTED_FAILURES {
            let _ = writeln!(text, "| `{name}` | {reason} |");
        }
        text
    }
}

/// Starts a delegated router that returns the IPNS records in a folder. Returns its URL.
async fn serve_records(folder: &Path) -> String {
    let mut records = BTreeMap::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "ipns-record") {
            let name = path.file_name().unwrap().to_str().unwrap().split(['_', '.']).next().unwrap();
            records.insert(peer_id_base36(&parse_peer_id(name).unwrap()), std::fs::read(&path).unwrap());
        }
    }
    assert!(!records.is_empty());
    router::serve("application/vnd.ipfs.ipns-record", move |name| records.get(name).cloned()).await
}

/// Stores the blocks of all CAR files in a folder on one peer. Does not pin them, because some of the test data is
/// incomplete on purpose.
async fn load_fixtures(cluster: &TestCluster, folder: &Path) {
    let mut blocks = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "car") {
            let mut reader = CarReader::default();
            reader.feed(&std::fs::read(&path).unwrap());
            while let Some(block) = reader.next_block().unwrap_or_else(|error| panic!("{}: {error}", path.display())) {
                blocks.push(Block { cid: block.cid.to_bytes(), data: block.data });
            }
        }
    }
    assert!(!blocks.is_empty());
    // The gateway serves only blocks to which a pin or a root of an upload leads.
    let roots: BTreeSet<Vec<u8>> = blocks.iter().map(|block| block.cid.clone()).collect();
    let upload = PutBlocks { blocks, roots: roots.into_iter().collect(), ..PutBlocks::default() };
    cluster.blocks(0).put(stream::iter([upload])).await.unwrap();
}

// guarantees: K2
#[tokio::test(flavor = "multi_thread")]
async fn the_gateway_passes_the_conformance_suite() {
    if !are_met(&[Need::GatewayConformance]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let fixtures = folder.path().join("fixtures");
    let extract = Command::new("gateway-conformance")
        .args(["extract-fixtures", "--directory"])
        .arg(&fixtures)
        .output()
        .await
        .unwrap();
    assert!(extract.status.success(), "{}", String::from_utf8_lossy(&extract.stderr));
    let domains = std::fs::read_to_string(fixtures.join("dnslinks.json")).unwrap();
    let domains: Value = serde_json::from_str(&domains).unwrap();
    let settings = vec![
        ("ipfs.routers", json!([serve_records(&fixtures).await])),
        ("ipfs.gateway.sites", domains["domains"].clone()),
    ];
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    load_fixtures(&cluster, &fixtures).await;

    let address = address(&cluster, 0);
    let port = address.rsplit(':').next().unwrap();
    let json = folder.path().join("report.json");
    let run = Command::new("gateway-conformance")
        .args(["test", "--gateway-url", &format!("http://{address}")])
        .args(["--subdomain-url", &format!("http://localhost:{port}"), "--json"])
        .arg(&json)
        .args(["--", "-timeout", "10m"])
        .current_dir(folder.path())
        .kill_on_drop(true)
        .output()
        .await
        .unwrap();
    let results = Results::parse(&std::fs::read_to_string(&json).unwrap_or_default());
    let output = String::from_utf8_lossy(&run.stdout);
    assert!(results.0.len() > 700, "only {} results: {output:.5000}", results.0.len());
    if let Some(path) = std::env::var_os(REPORT) {
        std::fs::write(path, results.report()).unwrap();
    }
    let unexpected: Vec<&String> = results
        .failed()
        .filter(|name| !EXPECTED_FAILURES.iter().any(|(expected, _)| name.starts_with(expected)))
        .collect();
    assert!(unexpected.is_empty(), "{} tests failed: {unexpected:#?}", unexpected.len());
    for (expected, _) in EXPECTED_FAILURES {
        assert!(results.failed().any(|name| name.starts_with(expected)), "{expected} passes now");
    }
}
