//! What two users have stored before the upgrade: a pin that they share, a removal, and a name.

use std::path::Path;

use pinfold_test_http::Request;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use serde_json::Value;

use super::operator::Operator;

const QUOTA_BYTES: usize = 5_000_000;
const SHARED: &str = "a file of Bob and Eve";
const REMOVED: &str = "a file that Eve has removed";
const PAGES: [&str; 2] = ["the first version", "the second version"];

pub struct Customers {
    folder: tempfile::TempDir,
    shared: String,
    /// What the previous release has shown Eve as the name of the shared pin. She has not given it a name.
    name_for_eve: Value,
    pub removed: String,
    history: Value,
}

/// Uploads a file as this user, and returns its CID.
pub async fn add(user: &Operator, folder: &Path, name: &str, text: &str) -> String {
    let path = folder.join("file");
    std::fs::write(&path, text).unwrap();
    user.run(&["add", "-Q", "--wait", "--name", name, path.to_str().unwrap()]).await
}

/// The page that the gateway of a peer serves for the name.
pub async fn page(gateway: &str) -> String {
    Request::line("GET /index.html").header("Host", "blog.localhost").send(gateway).await.unwrap().text()
}

impl Customers {
    pub const CURRENT_PAGE: &str = PAGES[1];

    pub async fn create(administrator: &Operator) -> Customers {
        for user in ["bob", "eve"] {
            administrator.run(&["user", "add", "--role", "pin", user]).await;
        }
        administrator.run(&["user", "set", "bob", &format!("--quota={QUOTA_BYTES}"), "--max-pins=10"]).await;
        let (bob, eve) = (administrator.named("bob"), administrator.named("eve"));
        let folder = tempfile::tempdir().unwrap();

        let shared = add(&bob, folder.path(), "shared", SHARED).await;
        eve.run(&["pin", "add", "--wait", &shared]).await;
        let name_for_eve = eve.json(&["pin", "ls", &shared]).await["name"].clone();
        let removed = add(&eve, folder.path(), "removed", REMOVED).await;
        eve.run(&["pin", "rm", "--wait", &removed]).await;

        let site = folder.path().join("site");
        std::fs::create_dir(&site).unwrap();
        for text in PAGES {
            std::fs::write(site.join("index.html"), text).unwrap();
            bob.run(&["publish", "blog", site.to_str().unwrap()]).await;
        }
        let history = bob.json(&["name", "history", "blog"]).await;
        Customers { folder, shared, name_for_eve, removed, history }
    }

    /// Checks the cluster or a restored backup of it, and changes nothing.
    pub async fn assert_is_whole(&self, cluster: &TestCluster, administrator: &Operator) {
        for (user, name) in [("bob", "shared"), ("eve", self.name_for_eve.as_str().unwrap())] {
            let user = administrator.named(user);
            assert_eq!(user.json(&["pin", "ls", &self.shared]).await["name"], name);
            assert_eq!(user.run(&["cat", &self.shared]).await, SHARED);
        }
        let history = administrator.json(&["name", "history", "blog"]).await;
        for field in ["cid", "ipns", "owner"] {
            assert!(history[field].is_string(), "{history}");
            assert_eq!(history[field], self.history[field]);
        }
        let gateway = cluster.port(0, "ipfs.gateway");
        eventually("the website", || async { (page(&gateway).await == Self::CURRENT_PAGE).then_some(()) }).await;
    }

    /// The users go on with what they have, and with the `ctl` that they have.
    pub async fn continue_work(&self, cluster: &TestCluster, administrator: &Operator) {
        let (bob, eve) = (administrator.named("bob"), administrator.named("eve"));
        let large = self.folder.path().join("large");
        std::fs::write(&large, content::bytes(1, QUOTA_BYTES)).unwrap();
        let refusal = bob.fail(&["add", large.to_str().unwrap()]).await;
        assert!(refusal.contains("quota"), "{refusal}");

        bob.run(&["pin", "rm", "--no-status", &self.shared]).await;
        assert_eq!(eve.json(&["pin", "ls", &self.shared]).await["name"], self.name_for_eve);
        eve.run(&["pin", "restore", "--wait", &self.removed]).await;
        assert_eq!(eve.json(&["pin", "ls", &self.removed]).await["name"], "removed");
        assert_eq!(eve.run(&["cat", &self.removed]).await, REMOVED);

        bob.run(&["name", "rollback", "blog"]).await;
        let gateway = cluster.port(0, "ipfs.gateway");
        eventually("the rollback", || async { (page(&gateway).await == PAGES[0]).then_some(()) }).await;
    }
}
