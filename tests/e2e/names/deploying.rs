//! A deployment is checked, and is all or nothing.

use std::os::unix::fs::symlink;
use std::time::Duration;

use pinfold_proto::api::{UploadVersionRequest, VersionBlock};
use pinfold_proto::types::PublishName;
use pinfold_test_http::{Part, Request};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use serde_json::{Value, json};

use super::{Folder, fails, publish, serves, state, visit, write_site};
use crate::users::{ANN, as_ann, start};

async fn everything(cluster: &TestCluster) -> (Value, Vec<String>) {
    (cluster.rest(0).get("/names").await.json(), cluster.rest(0).allocations().await.into_keys().collect())
}

// guarantees: Y1
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_deployment_changes_nothing() {
    let cluster = TestCluster::start(2).await;
    let first = publish(&cluster, 0, "1", &[]).await;
    publish(&cluster, 0, "2", &[]).await;
    let before = everything(&cluster).await;

    let sound = Folder::with(&[("index.html", "3")]);
    let forced = Folder::with(&[("index.html", "3"), ("_redirects", "# old\n/old /new 301!\n/* /index.html 200\n")]);
    let linked = Folder::with(&[("index.html", "3")]);
    symlink(sound.path("index.html"), linked.path("main.css")).unwrap();
    let leaking = Folder::with(&[("index.html", "3"), (".git/config", "secret")]);
    symlink(".git/config", leaking.path("config")).unwrap();
    let empty = Folder::with(&[(".DS_Store", "")]);
    let absent = content::absent_cid(1).to_string();
    for name in ["blog", "new"] {
        for (content, why) in [
            (forced.top(), "_redirects, line 2"),
            (linked.top(), "leads out of the site"),
            (leaking.top(), "hidden or ignored"),
            (empty.top(), "add --force"),
            (&absent, "ctl pin add --wait"),
        ] {
            fails(&cluster, &["publish", name, content, "--site", "--keep=1", "--domain=a.example"], why).await;
        }
        for expected in [&first, &absent] {
            let arguments = ["publish", name, sound.top(), "--keep=1", "--domain=a.example", "--if-current", expected];
            fails(&cluster, &arguments, "nothing was published").await;
        }
    }
    let link = Part { content_type: "application/symlink", ..Part::file("site/main.css", b"../shared.css") };
    let upload = Request::line("POST /names/new?site=true").multipart(&[Part::file("site/index.html", b"3"), link]);
    let reply = upload.send(&cluster.peer(1).api).await.unwrap();
    assert!(reply.status == 409 && reply.text().contains("leads out of the site"), "{}", reply.text());
    eventually("the old state", || async { (everything(&cluster).await == before).then_some(()) }).await;

    let name = cluster.ctl_json(1, &["publish", "blog", empty.top(), "--site", "--force"]).await;
    assert_eq!((&name["site"], &name["versions"][0]["version"]), (&json!(true), &json!(3)));
    fails(&cluster, &["publish", "blog", forced.top()], "line 2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_leaves_after_its_last_block_leaves_no_pin_that_the_name_does_not_list() {
    let cluster = TestCluster::start(1).await;
    for milliseconds in 0..60_u64 {
        let name = format!("site-{milliseconds}");
        let data = milliseconds.to_be_bytes().to_vec();
        let cid =
            pinfold_common::Cid::new_v1(ipfs_unixfs::codec::RAW, ipfs_unixfs::HashFunction::SHA2_256.digest(&data));
        let version = UploadVersionRequest {
            publish: Some(PublishName { name: name.clone(), ..Default::default() }),
            blocks: vec![VersionBlock { cid: cid.to_bytes(), data: data.into() }],
            root: cid.to_bytes(),
        };
        let form = Request::line(&format!("POST /names/rest-{name}")).multipart(&[Part::file("f", name.as_bytes())]);
        let mut client = cluster.names(0);
        let both =
            async { tokio::join!(client.upload(futures::stream::iter([version])), form.send(&cluster.peer(0).api)) };
        let _ = tokio::time::timeout(Duration::from_millis(milliseconds), both).await;
    }

    eventually("a version for each pin", || async {
        let (names, pins) = everything(&cluster).await;
        !pins.is_empty() && pins.iter().all(|cid| names.to_string().contains(cid))
    })
    .await;
}

/// The minimum number of copies of each pin.
async fn copies(cluster: &TestCluster) -> Vec<Value> {
    let request = Request::line("GET /allocations").header("Authorization", ANN);
    let pins = request.send(&cluster.peer(0).api).await.unwrap().lines::<Value>();
    pins.iter().map(|pin| pin["replication_factor_min"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_upload_of_a_kept_version_leaves_its_copies() {
    let cluster = TestCluster::start(2).await;
    let first = publish(&cluster, 0, "1", &["--replication=2"]).await;
    publish(&cluster, 0, "2", &[]).await;
    let folder = Folder::with(&[]);
    write_site(&folder.path(""), "1");

    let deploy = ["publish", "blog", folder.top(), "--replication=1"];
    fails(&cluster, &[&deploy[..], &["--if-current", &first]].concat(), "nothing was published").await;
    assert_eq!(copies(&cluster).await, [2, 2]);
    assert_eq!(cluster.ctl_json(0, &deploy).await["cid"], first);
    assert_eq!(copies(&cluster).await, [1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_that_the_quota_allows_for_only_some_versions_are_given_to_none() {
    let cluster = start(2).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "3500kB"], "").await;
    let as_bob = |arguments: &[&'static str]| [&["--basic-auth=bob:bob-password"], arguments].concat();
    let folder = Folder::with(&[]);
    for seed in [1, 2] {
        std::fs::write(folder.path("file"), content::bytes(seed, 1_000_000)).unwrap();
        let deploy = [&as_bob(&["publish", "--replication=1", "blog"])[..], &[folder.top()]].concat();
        cluster.ctl_prints(0, &deploy).await;
    }

    fails(&cluster, &as_bob(&["name", "set", "blog", "--replication=2"]), "quota exceeded").await;
    assert_eq!(copies(&cluster).await, [1, 1]);
    let absent = content::absent_cid(1).to_string();
    let deploy = [&as_bob(&["publish", "--replication=2", "blog"])[..], &[&absent]].concat();
    fails(&cluster, &deploy, "quota exceeded").await;
    assert_eq!(copies(&cluster).await, [1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_setting_the_cid_stays_and_each_fault_is_a_warning() {
    let cluster = TestCluster::start(1).await;
    let folder = Folder::with(&[("index.html", "1"), ("_redirects", "/a /b 301!"), (".well-known/a.json", "{}")]);
    symlink("index.html", folder.path("main.css")).unwrap();
    let (code, out, err) = cluster.run_ctl(0, &["publish", "blog", folder.top()]).await;
    let plain = cluster.ctl_prints(0, &["add", "-rQ", "--only-hash", "--profile=unixfs-v1-2025", folder.top()]).await;
    assert!(code == 0 && out.contains(plain.trim()), "{out}{err}");
    for warning in [".well-known is left out", "_redirects, line 1", "the link \"main.css\"", "--site"] {
        assert!(err.contains(warning), "{warning}: {err}");
    }
    let (_, _, err) = cluster.run_ctl(0, &["name", "set", "blog", "--site"]).await;
    assert!(err.contains("_redirects, line 1") && !err.contains("main.css"), "{err}");

    let name = cluster.ctl_json(0, &["publish", "other", Folder::with(&[]).top()]).await;
    assert!(name["warnings"][0].as_str().unwrap().contains("no files"), "{name}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_for_one_name_repeats_a_deployment_but_changes_no_setting() {
    let cluster = start(1).await;
    let folder = Folder::with(&[("index.html", "1")]);
    as_ann(&cluster, 0, &["publish", "blog", folder.top(), "--keep=5", "--domain=a.example"], "").await;
    let token = as_ann(&cluster, 0, &["token", "create", "--role", "pin", "--publish", "blog"], "").await;
    let first = cluster.rest(0).with_token(token.trim()).get("/names/blog").await.json()["cid"].clone();
    let deploy = async |query: &str| {
        let request = Request::line(&format!("POST /names/blog?wait=1m&{query}"));
        let request = request.header("Authorization", &format!("Bearer {}", token.trim()));
        request.multipart(&[Part::file("site/index.html", b"2")]).send(&cluster.peer(0).api).await.unwrap()
    };
    let query = format!("site=true&keep=5&add-domain=a.example&message=abc123&if-current={}", first.as_str().unwrap());
    for _ in 0..2 {
        let name = deploy(&query).await.json();
        assert_eq!((&name["versions"][0]["version"], &name["versions"][0]["message"]), (&json!(2), &json!("abc123")));
    }
    for setting in ["keep=1", "site=false", "add-domain=b.example"] {
        assert_eq!(deploy(setting).await.status, 403, "{setting}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_rollback_goes_further_back_and_none_waits_in_vain() {
    let cluster = TestCluster::start(1).await;
    for text in ["good", "bad", "worse"] {
        publish(&cluster, 0, text, &["--message", text]).await;
    }
    for text in ["bad", "good"] {
        cluster.ctl_prints(0, &["name", "rollback", "blog"]).await;
        serves(&cluster, 0, "blog.localhost", text).await;
    }
    fails(&cluster, &["name", "rollback", "blog"], "no such earlier version").await;
    assert!(cluster.ctl_prints(0, &["name", "history", "blog"]).await.contains("back to version 1: good"));

    let absent = content::absent_cid(1).to_string();
    fails(&cluster, &["publish", "blog", &absent, "--keep=1"], "cannot get the content").await;
    assert_eq!(cluster.ctl_json(0, &["name", "rollback", "blog"]).await["keep"], 3);
    cluster.ctl_prints(0, &["name", "set", "blog", "--keep=1"]).await;
    eventually("one pin", || async { (progress(cluster.rest(0).allocations().await.len()) == 1).then_some(()) }).await;
    let worse = state(&cluster, 0, "blog").await["versions"][2]["cid"].as_str().unwrap().to_owned();
    eventually("the collection", || async {
        cluster.ctl_prints(0, &["ipfs", "gc"]).await;
        (cluster.run_ctl(0, &["ls", &worse]).await.0 != 0).then_some(())
    })
    .await;
    fails(&cluster, &["name", "rollback", "blog", "--to=3"], "no longer stored").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preview_is_served_as_the_site_until_it_is_promoted() {
    let cluster = TestCluster::start(2).await;
    publish(&cluster, 0, "live", &[]).await;
    fails(&cluster, &["name", "promote", "blog"], "no preview").await;
    let older = Folder::with(&[("index.html", "older")]);
    cluster.ctl_prints(0, &["publish", "blog", older.top(), "--preview"]).await;
    let folder = Folder::with(&[("index.html", "draft"), ("about.html", "about")]);
    let arguments = ["publish", "blog", folder.top(), "--site", "--keep=1", "--preview", "--message=abc123"];
    let url = cluster.ctl_prints(0, &arguments).await;
    let host = url.trim().strip_prefix("http://").unwrap().trim_end_matches('/');
    cluster.ctl_prints(0, &["publish", "other", folder.top(), "--preview"]).await;
    fails(&cluster, &["publish", host.split('.').next().unwrap(), older.top()], "reserved for previews").await;
    serves(&cluster, 1, host, "draft").await;
    assert_eq!(visit(&cluster.port(1, "ipfs.gateway"), host, "/about").await.text(), "about");
    serves(&cluster, 1, "blog.localhost", "live").await;
    let name = state(&cluster, 0, "blog").await;
    assert_eq!((&name["site"], &name["keep"]), (&json!(false), &json!(3)));
    let cid = name["previews"][0]["cid"].as_str().unwrap();
    fails(&cluster, &["pin", "rm", cid], "a version of the name").await;

    for arguments in [&["name", "promote", "blog"][..], &["name", "promote", "blog", cid]] {
        let name = cluster.ctl_json(1, arguments).await;
        assert_eq!((&name["cid"], &name["site"], &name["keep"]), (&json!(cid), &json!(true), &json!(1)));
        assert_eq!((&name["versions"][0]["version"], &name["versions"][0]["message"]), (&json!(2), &json!("abc123")));
        assert_eq!(name["previews"].as_array().unwrap().len(), 1);
    }
    fails(&cluster, &["name", "promote", "blog"], "no preview that is newer").await;
    serves(&cluster, 0, "blog.localhost", "draft").await;
    assert_eq!(cluster.ctl_json(0, &["name", "set", "blog", "--remove-previews"]).await["previews"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_recipe_for_ci_works_with_its_token() {
    let cluster = start(1).await;
    let token = as_ann(&cluster, 0, &["token", "create", "--role", "pin", "--publish", "blog"], "").await;
    let guide = std::fs::read_to_string(pinfold_tests::sources::root().join("docs/guides/website.md")).unwrap();
    let recipe = guide.split("```bash\n").nth(1).unwrap().split("```").next().unwrap();
    let programs = TestCluster::ctl().parent().unwrap().display().to_string();
    for branch in ["main", "main", "draft", "draft"] {
        let project = Folder::with(&[("dist/index.html", branch)]);
        let mut job = tokio::process::Command::new("sh");
        job.args(["-c", &format!("PATH={programs}:$PATH; {recipe}")]).current_dir(project.top());
        job.envs([("BRANCH", branch), ("COMMIT", "abc123"), ("XDG_CACHE_HOME", project.top())]);
        job.envs([("PINFOLD_HOST", cluster.peer(0).api.as_str()), ("PINFOLD_TOKEN", token.trim())]);
        let output = job.output().await.unwrap();
        assert!(output.status.success(), "{}", output.stderr.escape_ascii());
    }
    let rest = cluster.rest(0).with_token(token.trim());
    let name = rest.get("/names/blog").await.json();
    assert_eq!([&name["versions"], &name["previews"]].map(|list| list.as_array().unwrap().len()), [1, 1]);
    assert_eq!(rest.post("/names/blog/settings?remove-previews=true").await.json()["previews"], json!([]));
    serves(&cluster, 0, "blog.localhost", "main").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_refusal_to_unpin_a_version_says_what_removes_it() {
    let cluster = TestCluster::start(1).await;
    let old = super::publish(&cluster, 0, "first", &[]).await;
    let current = super::publish(&cluster, 0, "second", &[]).await;
    super::publish(&cluster, 0, "third", &["--preview"]).await;
    let preview = super::state(&cluster, 0, "blog").await["previews"][0]["cid"].as_str().unwrap().to_owned();
    for (cid, advice) in [(old, "--keep 1"), (current, "publish another"), (preview, "--remove-previews")] {
        let (_, _, errors) = cluster.run_ctl(0, &["pin", "rm", &cid]).await;
        assert!(errors.contains(advice), "{errors}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preview_is_charged_with_the_copies_of_its_name() {
    let cluster = start(2).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "5MB"], "").await;
    let folder = Folder::with(&[("index.html", "small")]);
    let add = async |copies: &str, seed: u64| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content::bytes(seed, 3_000_000)).unwrap();
        let arguments = ["add", "-Q", "--wait", "--replication", copies, file.path().to_str().unwrap()];
        as_ann(&cluster, 0, &arguments, "").await.trim().to_owned()
    };
    let publish = async |arguments: &[&str]| {
        cluster.run_ctl(0, &[&["--basic-auth=bob:bob-password", "publish"], arguments].concat()).await
    };

    // Ann's pins have the other number of copies.
    for (name, own, of_ann, fits) in [("double", "2", "1", false), ("single", "1", "2", true)] {
        assert_eq!(publish(&[name, folder.top(), "--replication", own]).await.0, 0);
        let cid = add(of_ann, fits.into()).await;
        let (code, _, errors) = publish(&[name, &cid, "--preview"]).await;
        assert_eq!(code == 0, fits, "{name}: {errors}");
    }
}
