//! What an application has left in the previous release: uploads that are kept without a pin, and upload links.

use pinfold_test_http::{Part, Reply, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;

use super::operator::Operator;

/// The quota of the one makes the previous release charge its uploads.
const USERS: [&str; 2] = ["with-quota", "without-quota"];
const KEPT_BYTES: usize = 600_000;

pub struct Applications {
    /// The CID and the content of each upload without a pin.
    kept: Vec<(String, Vec<u8>)>,
    used_link: String,
    /// The file that has used up its link.
    linked: String,
    unused_link: String,
}

async fn upload(cluster: &TestCluster, at: usize, link: &str, text: &str) -> Reply {
    Request::new("POST", link).multipart(&[Part::file("f", text.as_bytes())]).send(&cluster.peer(at).api).await.unwrap()
}

fn field(reply: &Reply, name: &str) -> String {
    reply.json()[name].as_str().unwrap_or_else(|| panic!("{}", reply.text())).to_owned()
}

impl Applications {
    pub async fn create(cluster: &TestCluster, administrator: &Operator, token: &str) -> Applications {
        let mut kept = Vec::new();
        for (at, user) in USERS.into_iter().enumerate() {
            administrator.run(&["user", "add", "--role", "pin", user]).await;
            if at == 0 {
                administrator.run(&["user", "set", user, "--quota=10MB"]).await;
            }
            let own = administrator.named(user).run(&["token", "create", "--role=pin", "--name=application"]).await;
            let data = content::bytes(1_000_000 + at as u64, KEPT_BYTES);
            let add = Request::line("POST /api/v0/add?pin=false&cid-version=1")
                .header("Authorization", &format!("Bearer {own}"));
            let add = add.multipart(&[Part::file("f", &data)]);
            let proxy = cluster.port(at, "api.ipfsproxy");
            // The peer may not know the token yet.
            let adding = || async { add.send(&proxy).await.ok().filter(|reply| reply.status == 200) };
            kept.push((field(&eventually("an upload without a pin", adding).await, "Hash"), data));
        }

        let rest = cluster.rest(0).with_token(token);
        let issue = async || field(&rest.post("/upload-links?max-size=1000&lifetime=24h&name=linked").await, "path");
        let (used_link, unused_link) = (issue().await, issue().await);
        let linked = field(&upload(cluster, 0, &used_link, "before the upgrade").await, "cid");
        Applications { kept, used_link, linked, unused_link }
    }

    /// Call this before any garbage collection, which ends the uploads.
    pub async fn assert_are_kept(&self, cluster: &TestCluster, administrator: &Operator) {
        for ((cid, data), user) in self.kept.iter().zip(USERS) {
            let user = administrator.named(user);
            eventually("the record", || async { user.run(&["--enc=json", "uploads", "ls"]).await.contains(cid) }).await;
            for at in 0..cluster.len() {
                let read = Request::line(&format!("GET /ipfs/{cid}")).send(&cluster.port(at, "ipfs.gateway")).await;
                assert!(read.unwrap().body == *data, "{cid} at peer {at}");
            }
        }
    }

    /// Each link allows one upload, whichever release has seen it.
    pub async fn use_links(&self, cluster: &TestCluster) {
        assert_eq!(field(&upload(cluster, 1, &self.used_link, "before the upgrade").await, "cid"), self.linked);
        assert_eq!(upload(cluster, 1, &self.used_link, "a second file").await.status, 403);
        assert_eq!(upload(cluster, 2, &self.unused_link, "after the upgrade").await.status, 200);
        assert_eq!(upload(cluster, 0, &self.unused_link, "a second file").await.status, 403);
    }
}
