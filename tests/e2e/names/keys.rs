//! The keys of names are secrets.

use std::path::Path;

use pinfold_tests::cluster::{TIMEOUT, TestCluster};

use super::{publish, serves, state};

/// Whether a file in a folder or its subfolders contains these bytes.
fn contains(path: &Path, secret: &[u8]) -> bool {
    match std::fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| contains(&entry.unwrap().path(), secret)),
        Err(_) => std::fs::read(path).unwrap().windows(secret.len()).any(|window| window == secret),
    }
}

// guarantees: Y2
#[tokio::test(flavor = "multi_thread")]
async fn backups_have_the_names_but_their_keys_only_on_request() {
    let (cluster, folder) = (TestCluster::start(1).await, tempfile::tempdir().unwrap());
    let at = |name: &str| folder.path().join(name).display().to_string();
    for text in ["1", "2", "3"] {
        publish(&cluster, 0, text, &[]).await;
    }
    let before = state(&cluster, 0, "blog").await;
    cluster.ctl_prints(0, &["name", "key", "export", "blog", &at("blog.key")]).await;
    let key = std::fs::read(at("blog.key")).unwrap();
    let secret = &key[4..36];
    let name =
        cluster.names(0).get(pinfold_proto::api::NameRequest { name: "blog".to_owned() }).await.unwrap().into_inner();
    assert!(name.has_key && name.key.is_empty());

    let (_, _, note) = cluster.run_ctl(0, &["backup", "push", &at("without")]).await;
    assert!(note.contains("lacks the IPNS keys"), "{note}");
    cluster.ctl_prints(0, &["backup", "push", "--with-keys", &at("with")]).await;
    let without = cluster.ctl_json(0, &["backup", "create"]).await["path"].as_str().unwrap().to_owned();
    let with = cluster.ctl_json(0, &["backup", "create", "--with-keys"]).await["path"].as_str().unwrap().to_owned();
    cluster.ctl_prints(0, &["state", "export", "-f", &at("export")]).await;
    for (path, has_key) in
        [(at("without"), false), (at("with"), true), (without.clone(), false), (with, true), (at("export"), false)]
    {
        assert_eq!(contains(Path::new(&path), secret), has_key, "{path}");
    }

    let other = TestCluster::start(1).await;
    other.ctl_prints(0, &["backup", "restore", &at("with")]).await;
    serves(&other, 0, "blog.localhost", "3").await;
    let after = state(&other, 0, "blog").await;
    assert_eq!(
        (&after["ipns"], &after["has_key"], &after["versions"]),
        (&before["ipns"], &before["has_key"], &before["versions"])
    );
    assert!(after["sequence"].as_u64() > before["sequence"].as_u64());

    cluster.peer(0).stop_without_leaving().await;
    cluster
        .ctl_prints(
            0,
            &["--config", cluster.peer(0).folder.to_str().unwrap(), "backup", "restore", "--force", &without],
        )
        .await;
    cluster.peer(0).resume().await;
    cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    serves(&cluster, 0, "blog.localhost", "3").await;
    assert!(cluster.ctl_prints(0, &["name", "history", "blog"]).await.contains("The IPNS key is missing"));
    let link = cluster.ctl_prints(0, &["name", "key", "import", "blog", &at("blog.key")]).await;
    assert_eq!(link.trim(), before["ipns"]);
    assert_ne!(
        cluster.run_ctl(0, &["name", "key", "renew", "blog"]).await.0,
        0,
        "a key is replaced only after a confirmation"
    );
}
