//! Names that point to the newest complete version. `network::names` tests them on the IPFS network.

mod apis;
mod deploying;
mod keys;
mod lists;
mod serving;
mod sites;
mod versions;

use std::path::{Path, PathBuf};

use pinfold_test_http::{Reply, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::sources::root;
use serde_json::Value;

/// A temporary folder.
pub struct Folder(tempfile::TempDir);

impl Folder {
    /// `files` are paths with their content.
    pub fn with(files: &[(&str, &str)]) -> Folder {
        let folder = Folder(tempfile::Builder::new().prefix("pinfold-test-site-").tempdir().unwrap());
        for (path, content) in files {
            std::fs::create_dir_all(folder.path(path).parent().unwrap()).unwrap();
            std::fs::write(folder.path(path), content).unwrap();
        }
        folder
    }

    pub fn top(&self) -> &str {
        self.0.path().to_str().unwrap()
    }

    pub fn path(&self, below: &str) -> PathBuf {
        self.0.path().join(below)
    }
}

async fn fails(cluster: &TestCluster, arguments: &[&str], why: &str) {
    let (code, out, err) = cluster.run_ctl(0, arguments).await;
    assert!(code != 0 && (out.contains(why) || err.contains(why)), "{arguments:?}: {out}{err}");
}

/// Writes a site whose first page has this text.
pub fn write_site(folder: &Path, text: &str) {
    std::fs::create_dir_all(folder.join("pages/empty")).unwrap();
    std::fs::write(folder.join("index.html"), text).unwrap();
    std::fs::write(folder.join("pages/about.html"), format!("about {text}")).unwrap();
}

/// Publishes such a site as `blog`, and returns its CID.
pub async fn publish(cluster: &TestCluster, at: usize, text: &str, options: &[&str]) -> String {
    let folder = tempfile::tempdir().unwrap();
    write_site(folder.path(), text);
    let name = cluster.ctl_json(at, &[&["publish", "blog", folder.path().to_str().unwrap()], options].concat()).await;
    name["cid"].as_str().unwrap().to_owned()
}

pub async fn state(cluster: &TestCluster, at: usize, name: &str) -> Value {
    cluster.rest(at).get(&format!("/names/{name}")).await.json()
}

/// The commands in the `sh` blocks of a guide.
pub fn guide_commands(guide: &str) -> Vec<String> {
    let text = std::fs::read_to_string(root().join("docs/guides").join(guide)).unwrap();
    text.split("```sh\n")
        .skip(1)
        .flat_map(|block| block.split("```").next().unwrap().lines())
        .map(str::to_owned)
        .collect()
}

async fn visit(gateway: &str, host: &str, path: &str) -> Reply {
    Request::new("GET", path).header("Host", host).send(gateway).await.unwrap()
}

/// Waits until the gateway knows the host of a name, and no longer shows its own first page.
pub async fn is_served(cluster: &TestCluster, at: usize, host: &str) {
    let gateway = cluster.port(at, "ipfs.gateway");
    eventually(host, || async { (!visit(&gateway, host, "/").await.header("x-ipfs-path").is_empty()).then_some(()) })
        .await;
}

async fn serves(cluster: &TestCluster, at: usize, host: &str, text: &str) {
    let gateway = cluster.port(at, "ipfs.gateway");
    eventually(&format!("{text:?} at {host}"), || async {
        (visit(&gateway, host, "/").await.text() == text).then_some(())
    })
    .await;
}
