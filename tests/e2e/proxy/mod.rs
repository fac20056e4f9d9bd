//! Tests that clients of Kubo work with the IPFS proxy: the command `ipfs`, and the JavaScript library
//! `kubo-rpc-client`.

mod applications;
pub mod as_kubo;
mod default_key;
mod differential;
mod mutable_files;
mod namesakes;
mod piped;
mod unpinned;

use std::path::Path;
use std::process::Output;

use ctl::local::cluster::Ipfs;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::needs::{self, Need};
use tokio::process::Command;

/// Kubo computes these CIDs for the files of [`write_tree`].
const FILE: &str = "QmZULkCELmmk5XNfCgTnCyFgAVxBRBXyDHGGMVoLFLiXEN";
const FOLDER: &str = "QmXf5X5DDdCRoVA8DiyhqcjKwvGz6Ah4js9JiLGwR56g8T";
const TREE: &str = "QmasXpcpnHhKLpZKoN8VqEv21LjXYeNB7YDRYKLPhoqq4g";
const TREE_V1: &str = "bafybeicbhhvlx5iqmpj6n44r3nfzvd3zlimf52m4jcbkxmdbbkj7cwurgm";
const BLOCK: &str = "bafkreieoltxmuosdqe247ujxf2x6s2omyrcapghdpdmlr3jeeqxqe2tqj4";
const DOCUMENT: &str = "bafyreiaytk2lxbxqlqtmjlyybtlitmdauzymmwqvqzzlci2gwbc2gkz5k4";

fn write_tree(top: &Path) {
    std::fs::create_dir_all(top.join("sub")).unwrap();
    std::fs::write(top.join("a.txt"), "hello\n").unwrap();
    std::fs::write(top.join("sub/big.bin"), "x".repeat(600_000)).unwrap();
    std::os::unix::fs::symlink("a.txt", top.join("link")).unwrap();
}

/// The address of a peer's IPFS proxy.
fn address(cluster: &TestCluster, at: usize) -> String {
    let key = "api.ipfsproxy.http_listen_multiaddress";
    cluster.config(at).multiaddrs(key).unwrap()[0].to_string()
}

/// Runs `ipfs` in a folder.
struct CommandLine<'a> {
    api: String,
    folder: &'a Path,
}

impl CommandLine<'_> {
    async fn output(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new("ipfs");
        command.args(["--api", &self.api]).args(arguments).current_dir(self.folder);
        // This folder does not exist, so the command has no local repository and must use the proxy.
        command.env("IPFS_PATH", self.folder.join("none")).kill_on_drop(true);
        tokio::time::timeout(TIMEOUT, command.output()).await.expect("ipfs ends in time").expect("ipfs runs")
    }

    /// Runs `ipfs`, which must succeed, and returns its output.
    async fn run(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments).await;
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }

    async fn assert_prints(&self, arguments: &[&str], expected: &str) {
        assert_eq!(self.run(arguments).await, expected, "{arguments:?}");
    }

    async fn assert_fails(&self, arguments: &[&str], message: &str) {
        let output = self.output(arguments).await;
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && errors.contains(message), "{arguments:?}: {errors}");
    }
}

async fn use_files(ipfs: &CommandLine<'_>, other: &CommandLine<'_>) {
    ipfs.assert_prints(&["add", "-Q", "--only-hash", "tree/a.txt"], FILE).await;
    ipfs.assert_prints(&["pin", "ls"], "").await;
    ipfs.assert_prints(&["add", "tree/a.txt"], &format!("added {FILE} a.txt")).await;
    ipfs.assert_prints(&["add", "-r", "-Q", "tree"], TREE).await;
    ipfs.assert_prints(&["add", "-r", "-Q", "--cid-version", "1", "--pin=false", "tree"], TREE_V1).await;
    ipfs.assert_prints(&["cat", FILE], "hello").await;
    ipfs.assert_prints(&["cat", "-o", "1", "-l", "3", &format!("/ipfs/{TREE}/a.txt")], "ell").await;
    ipfs.assert_prints(&["cat", &format!("{TREE}/link")], "a.txt").await;
    ipfs.assert_fails(&["cat", TREE], "this dag node is a directory").await;
    ipfs.assert_fails(&["cat", &format!("{TREE}/nope")], "no link named \"nope\"").await;
    let listed = ipfs.run(&["ls", TREE]).await;
    assert!(listed.contains(&format!("{FILE} 6 a.txt\n")) && listed.contains(&format!("{FOLDER} - sub/")), "{listed}");

    other.run(&["get", "-o", "copy", TREE]).await;
    let copy = other.folder.join("copy");
    assert_eq!(std::fs::read_to_string(copy.join("a.txt")).unwrap(), "hello\n");
    assert_eq!(std::fs::read_to_string(copy.join("sub/big.bin")).unwrap(), "x".repeat(600_000));
    assert_eq!(std::fs::read_link(copy.join("link")).unwrap(), Path::new("a.txt"));
}

async fn use_pins(ipfs: &CommandLine<'_>, other: &CommandLine<'_>) {
    let pins = async |client: &CommandLine<'_>| {
        let listed = client.run(&["pin", "ls", "--type", "recursive", "-q"]).await;
        let mut pins: Vec<String> = listed.lines().map(str::to_owned).collect();
        pins.sort();
        pins
    };
    assert_eq!(pins(ipfs).await, [FILE, TREE]);
    ipfs.assert_prints(&["pin", "rm", FILE], &format!("unpinned {FILE}")).await;
    ipfs.assert_fails(&["pin", "rm", FILE], "not pinned or pinned indirectly").await;
    ipfs.assert_prints(&["pin", "ls", FILE], &format!("{FILE} indirect through {TREE}")).await;
    ipfs.assert_fails(&["pin", "ls", "--type", "recursive", FILE], "is not pinned").await;
    ipfs.assert_prints(&["pin", "add", "--name", "greeting", FILE], &format!("pinned {FILE} recursively")).await;
    ipfs.assert_prints(&["pin", "ls", "--names", FILE], &format!("{FILE} recursive greeting")).await;
    ipfs.run(&["pin", "update", FILE, &format!("/ipfs/{TREE}/sub")]).await;
    eventually("the other peer to know the changes", || async { (pins(other).await == [FOLDER, TREE]).then_some(()) })
        .await;
    eventually("complete pins", || async {
        let verified = ipfs.run(&["pin", "verify", "--verbose"]).await;
        (progress(verified.matches(" ok").count()) == 2).then_some(())
    })
    .await;
}

async fn use_blocks(ipfs: &CommandLine<'_>) {
    std::fs::write(ipfs.folder.join("block"), "raw\n").unwrap();
    ipfs.assert_prints(&["block", "put", "block"], BLOCK).await;
    ipfs.assert_prints(&["block", "get", BLOCK], "raw").await;
    ipfs.assert_prints(&["block", "stat", BLOCK], &format!("Key: {BLOCK}\nSize: 4")).await;
    let document = format!("{{\"a\":1,\"l\":{{\"/\":\"{FILE}\"}}}}");
    std::fs::write(ipfs.folder.join("document"), &document).unwrap();
    ipfs.assert_prints(&["dag", "put", "document"], DOCUMENT).await;
    ipfs.assert_prints(&["dag", "get", DOCUMENT], &document).await;
    ipfs.assert_prints(&["resolve", &format!("/ipfs/{TREE}/sub")], &format!("/ipfs/{FOLDER}")).await;

    let archive = ipfs.output(&["dag", "export", "--progress=false", TREE]).await.stdout;
    std::fs::write(ipfs.folder.join("tree.car"), archive).unwrap();
    ipfs.run(&["pin", "rm", TREE]).await;
    ipfs.assert_prints(&["dag", "import", "tree.car"], &format!("Pinned root\t{TREE}\tsuccess")).await;
}

async fn use_the_node(ipfs: &CommandLine<'_>, cluster: &TestCluster) {
    let own = cluster.ctl_json(0, &["id"]).await;
    ipfs.assert_prints(&["id", "-f", "<id>"], own["ipfs"]["id"].as_str().unwrap()).await;
    assert!(ipfs.run(&["version"]).await.starts_with("ipfs version 0."));
    let stat = ipfs.run(&["repo", "stat"]).await;
    let size = stat.lines().find_map(|line| line.strip_prefix("RepoSize:")).unwrap_or_default();
    let size: u64 = size.trim().parse().unwrap();
    assert!(size > 2 * 300_000, "both peers have the large file, most of whose parts are equal: {stat}");
    ipfs.run(&["repo", "gc"]).await;
    ipfs.assert_prints(&["cat", &format!("{TREE}/a.txt")], "hello").await;
}

/// Runs `client.mjs`, unless Node.js or the library is missing on this machine.
async fn use_javascript(cluster: &TestCluster) {
    if !needs::are_met(&[Need::KuboRpcClient]) {
        return;
    }
    let library = needs::kubo_rpc_client().expect("it was found before");
    let address = address(cluster, 0);
    let port = address.rsplit('/').next().unwrap();
    let mut command = Command::new("node");
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/proxy/client.mjs"));
    command.arg(library).arg(format!("http://127.0.0.1:{port}")).kill_on_drop(true);
    let output = tokio::time::timeout(TIMEOUT, command.output()).await.expect("node ends in time").expect("node runs");
    let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && text.contains("done"), "{text}");
}

async fn use_everything(cluster: &TestCluster) {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    write_tree(&folders[0].path().join("tree"));
    let [ipfs, other] = [0, 1].map(|at| CommandLine { api: address(cluster, at), folder: folders[at].path() });
    use_files(&ipfs, &other).await;
    use_pins(&ipfs, &other).await;
    use_blocks(&ipfs).await;
    use_the_node(&ipfs, cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_for_kubo_work_with_embedded_nodes() {
    if !needs::are_met(&[Need::Kubo]) {
        return;
    }
    let cluster = TestCluster::start(2).await;
    use_everything(&cluster).await;
    use_javascript(&cluster).await;
    let folder = tempfile::tempdir().unwrap();
    let ipfs = CommandLine { api: address(&cluster, 0), folder: folder.path() };
    ipfs.assert_fails(&["bitswap", "wantlist"], "this peer has an embedded IPFS node").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_for_kubo_work_with_kubo_nodes() {
    if !needs::are_met(&[Need::Kubo]) {
        return;
    }
    let cluster = TestCluster::start_with(2, Ipfs::StartKubo, Vec::new()).await;
    use_everything(&cluster).await;
    use_javascript(&cluster).await;
    let folder = tempfile::tempdir().unwrap();
    let ipfs = CommandLine { api: address(&cluster, 0), folder: folder.path() };
    ipfs.assert_fails(&["config", "show"], "config/show: not allowed").await;
    assert!(ipfs.run(&["refs", TREE]).await.contains(FOLDER));
}
