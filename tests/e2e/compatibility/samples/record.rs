//! Lets a release create its samples. It uses only commands that the release has.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use libp2p_identity::Keypair;
use pinfold_test_http::{Client, Part, Reply, Request};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::content;
use serde_json::{Value, json};

use super::folder::{self, PEERS};
use super::local_cluster::{LocalCluster, USER, password, ports, reserve_ports};
use super::{CLUSTER, CONTENTS, Contents, EXPORT, TARGET, UNPINNED_TEXT, is_pinned_everywhere, large_text};
use crate::compatibility::release::{Release, documents};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to tests/testdata/releases"]
async fn record_samples() {
    let release = Release::to_record();
    let archive = release.new_file(CLUSTER).await;
    let _ports = reserve_ports().await;
    // The index of a block store has the paths of its disks, so these must say nothing about this machine.
    let folder = tempfile::Builder::new().prefix("pinfold-sample").rand_bytes(0).tempdir_in("/tmp").unwrap();
    folder::write_identities(folder.path());
    let mut cluster = LocalCluster::start(&release, folder.path(), PEERS).await;
    eventually("the metrics of all peers", || async {
        let metrics = cluster.ctl(&["health", "metrics", "freespace"]).await;
        (progress(metrics.lines().count()) == usize::from(PEERS)).then_some(())
    })
    .await;

    let mut files = add_files(&cluster, &folder.path().join("upload")).await;
    add_pins(&cluster).await;
    let mut lists = BTreeMap::new();
    let has = async |command: &str| release.output("ctl", &[command, "--help"], "").await.status.success();
    let mut large = None;
    let mut unpinned = None;
    let mut private = Vec::new();
    if has("user").await {
        add_users_and_their_pins(&mut cluster).await;
        if has("publish").await {
            cluster.ctl(&["user", "set", USER, "--quota", "1GB", "--max-pins", "100"]).await;
            large = Some(add_name(&cluster, &folder.path().join("site")).await);
            if has("diff").await {
                add_tenants(&cluster).await;
                add_site(&cluster, &folder.path().join("docs")).await;
            }
            if has("files").await {
                let added = add_private_content(&cluster, &folder.path().join("private")).await;
                private.extend(added.keys().cloned());
                files.extend(added);
            }
            if has("uploads").await {
                files.extend([upload_with_link().await]);
                cluster = keep_unpinned(cluster, &release, folder.path()).await;
                unpinned = Some(upload_without_pin().await);
            }
            let mut names = documents(&cluster.ctl(&["--enc", "json", "name", "ls"]).await);
            // A restore changes these fields.
            for name in &mut names {
                name.as_object_mut().unwrap().retain(|field, _| field != "has_key" && field != "sequence");
            }
            lists.insert("name".to_owned(), names);
        }
        for noun in ["user", "token"] {
            lists.insert(noun.to_owned(), documents(&cluster.ctl(&["--enc", "json", noun, "ls"]).await));
        }
    }
    eventually("all copies", || async { is_pinned_everywhere(&cluster).await.then_some(()) }).await;
    let export = cluster.ctl(&["state", "export", "--consistent"]).await;
    cluster.ctl(&["backup", "create"]).await;
    if large.is_some() {
        cluster.ctl(&["backup", "push", folder::peer(folder.path(), 0).join(TARGET).to_str().unwrap()]).await;
    }
    cluster.stop().await;

    let contents = serde_json::to_string_pretty(&Contents { files, lists, large, unpinned, private }).unwrap();
    fs::write(&archive, folder::pack(folder.path())).unwrap();
    fs::write(archive.with_file_name(EXPORT), export).unwrap();
    fs::write(archive.with_file_name(CONTENTS), contents + "\n").unwrap();
}

/// Uploads a file of several blocks and a folder. Returns the text of each file by its IPFS path.
async fn add_files(cluster: &LocalCluster, upload: &Path) -> BTreeMap<String, String> {
    let long: String = (0..20).map(|number| format!("line {number}\n")).collect();
    let texts = [("long.txt", long.as_str()), ("sub/short.txt", "hello\n")];
    fs::create_dir_all(upload.join("sub")).unwrap();
    for (name, text) in texts {
        fs::write(upload.join(name), text).unwrap();
    }
    let add = async |path: &Path, options: &[&str]| {
        let arguments = [&["add", "--quieter", "--chunker", "size-64", path.to_str().unwrap()], options].concat();
        cluster.ctl(&arguments).await.trim().to_owned()
    };
    let everywhere = ["--replication-min", "-1", "--replication-max", "-1"];
    let file =
        add(&upload.join("long.txt"), &[&["--name", "file", "--cid-version", "1"], &everywhere[..]].concat()).await;
    let top = add(upload, &["--recursive", "--name", "folder"]).await;
    let inner = texts.map(|(name, text)| (format!("/ipfs/{top}/{name}"), text.to_owned()));
    inner.into_iter().chain([(format!("/ipfs/{file}"), long.clone())]).collect()
}

/// Creates a name with two versions and a domain. Returns the IPFS path of a large file in it.
async fn add_name(cluster: &LocalCluster, site: &Path) -> String {
    import_key(cluster, "blog", 0).await;
    cluster.ctl(&["name", "set", "blog", "--domain", "blog.example"]).await;
    fs::create_dir(site).unwrap();
    let publish = ["--enc", "json", "publish", "blog", site.to_str().unwrap()];
    fs::write(site.join("index.html"), "first").unwrap();
    cluster.ctl(&publish).await;
    fs::write(site.join("large.txt"), large_text()).unwrap();
    format!("/ipfs/{}/large.txt", documents(&cluster.ctl(&publish).await)[0]["cid"].as_str().unwrap())
}

/// The archive will contain this key, so it must not be a secret. All its bytes are equal.
async fn import_key(cluster: &LocalCluster, name: &str, byte: u8) {
    let key = Keypair::ed25519_from_bytes([byte; 32]).unwrap().to_protobuf_encoding().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, key).unwrap();
    cluster.ctl(&["name", "key", "import", name, file.path().to_str().unwrap()]).await;
}

/// Creates a site with a message and a preview, and a token that can only publish it.
async fn add_site(cluster: &LocalCluster, site: &Path) {
    import_key(cluster, "docs", 1).await;
    fs::create_dir(site).unwrap();
    for (page, option) in [("published", "--message=Grüße"), ("previewed", "--preview")] {
        fs::write(site.join("index.html"), page).unwrap();
        cluster.ctl(&["publish", "--site", option, "docs", site.to_str().unwrap()]).await;
    }
    cluster.ctl(&["token", "create", "--publish=docs", "--name=deployments", "--expires-in=never"]).await;
}

/// Creates two tenants with requests of their own for a pin of the administrator, and suspends one.
async fn add_tenants(cluster: &LocalCluster) {
    let cid = content::identity_cid("owned").to_string();
    for tenant in ["bob", "eve"] {
        cluster.ctl_with_input(&["user", "add", "--role=tenant", tenant], &password()).await;
        let (name, metadata) = (format!("--name=of {tenant}"), format!("--metadata={tenant}=1"));
        cluster.ctl_as(tenant, &["pin", "add", "--no-status", &name, &metadata, "--expire-in=100y", &cid], "").await;
    }
    cluster.ctl(&["user", "set", "eve", "--suspend"]).await;
}

/// Creates a private pin, a private name that edits have filled, and mutable files. Returns the text of each private file
/// by its IPFS path.
async fn add_private_content(cluster: &LocalCluster, local: &Path) -> BTreeMap<String, String> {
    fs::create_dir(local).unwrap();
    let file = |name: &str| {
        fs::write(local.join(name), format!("private {name}")).unwrap();
        local.join(name).to_str().unwrap().to_owned()
    };
    let pinned = cluster.ctl(&["add", "--quieter", "--private", &file("pin")]).await;

    import_key(cluster, "album", 2).await;
    cluster.ctl(&["name", "set", "album", "--private"]).await;
    cluster.ctl(&["files", "put", &file("photo"), "album/new/"]).await;
    let moved = cluster.ctl(&["--enc", "json", "files", "mv", "album/new", "album/sorted"]).await;
    let album = documents(&moved)[0]["cid"].as_str().unwrap().to_owned();

    let write =
        Request::line("POST /api/v0/files/write?arg=/note&create=true").multipart(&[Part::file("f", b"mutable")]);
    send_for_reply(ports(0).ipfs_proxy, write).await;
    BTreeMap::from([
        (format!("/ipfs/{}", pinned.trim()), "private pin".to_owned()),
        (format!("/ipfs/{album}/sorted/photo"), "private photo".to_owned()),
    ])
}

async fn send(port: u16, request: Request) -> Value {
    send_for_reply(port, request).await.json()
}

/// Sends a request of the administrator, which must succeed.
async fn send_for_reply(port: u16, request: Request) -> Reply {
    let login = format!("Basic {}", BASE64_STANDARD.encode(format!("{USER}:{}", password())));
    let reply = request.header("authorization", &login).send(&format!("127.0.0.1:{port}")).await.unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply
}

/// Uses up an upload link. Returns the IPFS path and the text of its file.
async fn upload_with_link() -> (String, String) {
    const TEXT: &str = "uploaded with a link";
    let link = send(ports(0).gateway, Request::line("POST /upload-links?max-size=1000&name=linked")).await;
    let upload = Request::new("POST", link["path"].as_str().unwrap()).multipart(&[Part::file("f", TEXT.as_bytes())]);
    let added = send(ports(0).gateway, upload).await;
    (format!("/ipfs/{}", added["cid"].as_str().unwrap()), TEXT.to_owned())
}

/// Restarts the cluster, so that its first peer keeps uploads without a pin.
async fn keep_unpinned(cluster: LocalCluster, release: &Release, folder: &Path) -> LocalCluster {
    cluster.stop().await;
    let config = format!("--config={}", folder::peer(folder, 0).display());
    release.prints("ctl", &[&config, "config", "set", "api.ipfsproxy.keep_unpinned", "true"]).await;
    let mut restarted = LocalCluster::start(release, folder, PEERS).await;
    restarted.has_users = true;
    restarted
}

/// Returns the CID. The user has a quota, so the state gets a reservation for the upload.
async fn upload_without_pin() -> String {
    let upload = Request::line("POST /api/v0/add?pin=false").multipart(&[Part::file("f", UNPINNED_TEXT.as_bytes())]);
    send(ports(0).ipfs_proxy, upload).await["Hash"].as_str().unwrap().to_owned()
}

/// Creates pins with various options, and one that is removed again.
async fn add_pins(cluster: &LocalCluster) {
    let pins: [(&str, &[&str]); 4] = [
        ("described", &["--name", "Grüße", "--metadata", "a=1", "--metadata", "b=2"]),
        ("expiring", &["--expire-in", "876000h", "--replication-min", "1", "--replication-max", "3"]),
        ("direct", &["--mode", "direct"]),
        ("removed", &[]),
    ];
    for (text, options) in pins {
        let cid = content::identity_cid(text).to_string();
        cluster.ctl(&[&["pin", "add", "--no-status", &cid], options].concat()).await;
    }
    cluster.ctl(&["pin", "rm", "--no-status", &content::identity_cid("removed").to_string()]).await;
}

/// Creates a user, a token, a pin with an owner, and a pin object of the Pinning Service API.
async fn add_users_and_their_pins(cluster: &mut LocalCluster) {
    cluster.ctl_with_input(&["user", "add", USER], &password()).await;
    cluster.has_users = true;
    cluster.ctl(&["pin", "add", "--no-status", &content::identity_cid("owned").to_string()]).await;
    let create = ["--enc", "json", "token", "create", "--role", "pin", "--name", "uploads", "--expires-in", "never"];
    let token = documents(&cluster.ctl(&create).await)[0]["token"].as_str().unwrap().to_owned();
    let object = json!({"cid": content::identity_cid("object").to_string(), "name": "object", "meta": {"a": "1"}});
    let request = Request::new("POST", "/pins").header("authorization", &format!("Bearer {token}"));
    let client = Client::new(&format!("127.0.0.1:{}", ports(0).pinning));
    let reply = client.send(&request.body("application/json", object.to_string())).await.unwrap();
    assert_eq!(reply.status, 202, "{}", reply.text());
}
