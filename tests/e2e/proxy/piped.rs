//! Arguments that the command `ipfs` reads from standard input. It puts the first line into the URL, and the others into
//! the body.

use std::process::Stdio;

use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::needs::{Need, are_met};
use tokio::process::Command;

use super::{CommandLine, FILE, FOLDER, TREE, address, as_kubo, write_tree};

/// Never dialed, because the line after it is invalid.
const UNUSED_ADDRESS: &str = "/ip4/127.0.0.1/tcp/0/p2p/12D3KooWKsZHgmciBELDDpsrQe5gBuqDQfgmAgRcVTsPAUAeZg3Y";

impl CommandLine<'_> {
    /// Returns the output, or the errors if the command fails.
    async fn piped(&self, arguments: &[&str], lines: &[&str]) -> String {
        let list = self.folder.join("list");
        std::fs::write(&list, lines.join("\n") + "\n").unwrap();
        let mut command = Command::new("ipfs");
        command.args(["--api", &self.api]).args(arguments).env("IPFS_PATH", self.folder.join("none"));
        command.stdin(Stdio::from(std::fs::File::open(list).unwrap())).kill_on_drop(true);
        let output = tokio::time::timeout(TIMEOUT, command.output()).await.unwrap().unwrap();
        let text = if output.status.success() { output.stdout } else { output.stderr };
        String::from_utf8_lossy(&text).trim_end().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_line_of_standard_input_is_an_argument() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let cluster = as_kubo::start(Vec::new()).await;
    let folder = tempfile::tempdir().unwrap();
    write_tree(&folder.path().join("tree"));
    let ipfs = CommandLine { api: address(&cluster, 0), folder: folder.path() };
    ipfs.run(&["add", "-r", "tree"]).await;

    let calls: [(&[&str], [&str; 2]); 4] = [
        (&["cat"], [FILE, FILE]),
        (&["refs"], [TREE, FOLDER]),
        (&["dag", "stat", "--progress=false"], [FILE, FOLDER]),
        (&["pin", "add"], [FILE, FOLDER]),
    ];
    for (call, lines) in calls {
        let piped = ipfs.piped(call, &lines).await;
        assert_eq!(piped, ipfs.run(&[call, &lines].concat()).await, "{call:?}");
    }
    // The command prints the headings of the folders only for several arguments on its command line.
    let listed = ipfs.piped(&["ls"], &[TREE, FOLDER]).await;
    assert!(listed.contains("a.txt") && listed.contains("big.bin"), "{listed}");
    assert_eq!(ipfs.piped(&["pin", "rm"], &[FILE, FOLDER]).await, format!("unpinned {FILE}\nunpinned {FOLDER}"));
    for key in ["one", "two"] {
        ipfs.run(&["key", "gen", key]).await;
    }
    assert_eq!(ipfs.piped(&["key", "rm"], &["one", "two"]).await, "one\ntwo");
    for (call, first, reason) in [
        (["routing", "provide"], FILE, "\"second-line\": error decoding Cid"),
        (["swarm", "connect"], UNUSED_ADDRESS, "not a multiaddress"),
    ] {
        let refused = ipfs.piped(&call, &[first, "second-line"]).await;
        assert!(refused.contains(reason), "{call:?}: {refused}");
    }
    // As in Kubo, a call that takes one argument reads one line.
    assert_eq!(ipfs.piped(&["block", "stat"], &[FILE, FOLDER]).await, ipfs.run(&["block", "stat", FILE]).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn cat_names_a_bad_path_among_good_ones_before_it_sends_anything() {
    let cluster = super::as_kubo::with_tenants().await;
    let good = pinfold_tests::content::identity_cid("text");
    let call = format!("cat?arg={good}&arg=nonsense");
    let reply = super::as_kubo::Rpc(&cluster, crate::users::ANN).call(&call).await;
    assert!(reply.status != 200 && reply.text().contains("nonsense"), "{}", reply.text());
}
