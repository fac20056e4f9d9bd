//! Tests `ctl add` with files, folders, URLs and standard input, and with uploads that fail.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use ctl::local::cluster::Ipfs;
use pinfold_common::formats::json::AddedJson;
use pinfold_common::ids::parse_cid;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::{Part, Request};
use pinfold_test_support::small_disk::SmallDisk;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use pinfold_tests::needs::{self, Need};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};

/// Starts `ctl add` with these arguments. The caller writes its standard input.
fn add(cluster: &TestCluster, arguments: &[&str]) -> Child {
    Command::new(TestCluster::ctl())
        .args(["--host", &cluster.peer(0).api, "add"])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

/// Writes `input`, waits for the process, and returns its exit code, standard output and standard error.
async fn finish(mut adding: Child, input: &[u8]) -> (i32, String, String) {
    let mut stdin = adding.stdin.take().unwrap();
    let writing = async move {
        stdin.write_all(input).await.unwrap();
        drop(stdin);
    };
    let ((), output) = tokio::join!(writing, adding.wait_with_output());
    let output = output.unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// Starts a web server and returns its `host:port`. It serves `/there/data.bin`. For `/cut`, it closes the connection
/// in the middle of the response.
async fn start_web_server(data: Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let authority = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut connection, _)) = listener.accept().await {
            let mut request = vec![0; 4096];
            let read = connection.read(&mut request).await.unwrap_or_default();
            let head = |status: &str| {
                format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", data.len())
            };
            let answer = match String::from_utf8_lossy(&request[..read]).split(' ').nth(1) {
                Some("/there/data.bin?x=1") => [head("200 OK").as_bytes(), &data].concat(),
                Some("/cut") => [head("200 OK").as_bytes(), &data[..data.len() / 2]].concat(),
                _ => [head("404 Not Found").as_bytes(), &data].concat(),
            };
            // Ignore errors, because the client may have closed the connection.
            let _ = connection.write_all(&answer).await;
        }
    });
    authority
}

/// One command can add files, folders, URLs and standard input together. If one of them cannot be read, the command
/// fails, and nothing is pinned.
#[tokio::test(flavor = "multi_thread")]
async fn ctl_adds_files_folders_urls_and_standard_input() {
    let cluster = TestCluster::start(1).await;
    let data = content::bytes(9, 700_000);
    let web_server = start_web_server(data.clone()).await;
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    std::fs::create_dir(path("sub")).unwrap();
    for name in ["one.bin", "sub/two.bin", "sub/.hidden"] {
        std::fs::write(path(name), &data).unwrap();
    }

    let url = format!("http://{web_server}/there/data.bin?x=1");
    let (code, text, errors) = finish(add(&cluster, &["-r", &path("one.bin"), &path("sub"), &url]), b"").await;
    assert_eq!(code, 0, "{text} {errors}");
    let lines: Vec<Vec<&str>> = text.lines().map(|line| line.splitn(3, ' ').collect()).collect();
    let names: Vec<&str> = lines.iter().map(|line| line[2]).collect();
    assert_eq!(names, ["one.bin", "sub/two.bin", "data.bin", "sub", ""], "{text}");
    assert!([1, 2].iter().all(|at| lines[*at][1] == lines[0][1]), "{text}");
    assert_eq!(cluster.rest(0).allocations().await.into_keys().collect::<Vec<_>>(), [lines[4][1]]);

    let (code, text, errors) = finish(add(&cluster, &["--quieter", "-"]), &data).await;
    assert_eq!((code, text.trim()), (0, lines[0][1]), "{errors}");
    assert!(cluster.rest(0).allocations().await.contains_key(text.trim()));

    std::fs::set_permissions(path("one.bin"), std::fs::Permissions::from_mode(0o640)).unwrap();
    let (_, kept, _) = finish(add(&cluster, &["-Q", "--preserve-mode", &path("one.bin")]), b"").await;
    assert!(!kept.trim().is_empty() && kept != text, "the mode is part of the file");

    let pinned = cluster.rest(0).allocations().await.len();
    for (url, why) in
        [(format!("http://{web_server}/missing"), "404"), (format!("http://{web_server}/cut"), "fetching")]
    {
        let (code, _, errors) = finish(add(&cluster, &[&url]), b"").await;
        assert!(code == 1 && errors.contains(why), "{url}: {code} {errors}");
    }
    assert_eq!(cluster.rest(0).allocations().await.len(), pinned);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_killed_during_an_upload_leaves_no_pin() {
    let cluster = TestCluster::start(1).await;
    let mut adding = add(&cluster, &["-"]);
    adding.stdin.as_mut().unwrap().write_all(&content::bytes(10, 20 << 20)).await.unwrap();
    adding.kill().await.unwrap();
    let (code, text, errors) = finish(add(&cluster, &["-Q", "-"]), b"whole").await;
    assert_eq!(code, 0, "{errors}");
    assert_eq!(cluster.rest(0).allocations().await.into_keys().collect::<Vec<_>>(), [text.trim()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn adding_pinned_content_again_moves_no_copy() {
    let cluster = TestCluster::start(3).await;
    let rest = cluster.rest(0);
    let peers: Vec<String> = (0..cluster.len()).map(|peer| cluster.peer(peer).peer_id.to_string()).collect();
    let add = async |data: &[u8], choice: &str| {
        let query = format!("cid-version=1&replication-min=1&replication-max=1{choice}");
        let answer = rest.add(&query, "file.bin", data).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
        let added: Vec<AddedJson> = answer.lines();
        added.last().and_then(|file| file.cid.clone()).expect("a CID")
    };
    let holders = async |cid: &str| rest.allocations().await[cid].allocations.clone().unwrap();
    for (seed, holder) in (20..).zip(&peers) {
        let data = content::bytes(seed, 300_000);
        let cid = add(&data, &format!("&user-allocations={holder}")).await;
        assert_eq!(holders(&cid).await, std::slice::from_ref(holder));
        eventually("the content is pinned", || async {
            (rest.status(&cid).await.peer_map[holder].status == TrackerStatus::Pinned.name()).then_some(())
        })
        .await;
        assert_eq!(add(&data, "").await, cid);
        assert_eq!(holders(&cid).await, std::slice::from_ref(holder));
    }
    let (data, chosen) = (content::bytes(20, 300_000), &peers[1]);
    let cid = add(&data, &format!("&user-allocations={chosen}")).await;
    assert_eq!(holders(&cid).await, std::slice::from_ref(chosen), "user allocations override existing ones");
}

/// If the content is already pinned, `ctl add` changes only the options that the user has given. `POST /add` replaces
/// all options, as in IPFS Cluster.
#[tokio::test(flavor = "multi_thread")]
async fn ctl_add_keeps_the_options_of_an_existing_pin() {
    let cluster = TestCluster::start(2).await;
    let data = content::bytes(30, 1000);
    let add_again = async |options: &[&str]| {
        let (code, text, errors) =
            finish(add(&cluster, &[&["-Q", "--cid-version", "1"], options, &["-"]].concat()), &data).await;
        assert_eq!(code, 0, "{errors}");
        cluster.rest(0).allocations().await.remove(text.trim()).expect("the content is pinned")
    };
    let one_copy = ["--replication-min", "1", "--replication-max", "1"];
    let first = add_again(&[&one_copy[..], &["--name", "n", "--metadata", "a=1", "--expire-in", "24h"]].concat()).await;
    let second = add_again(&["--metadata", "b=2"]).await;
    assert_eq!((second.replication_factor_min, second.replication_factor_max), (1, 1));
    assert_eq!((&second.name, second.expire_at), (&first.name, first.expire_at));
    assert_eq!(second.allocations, first.allocations);
    assert_eq!(json!(second.metadata), json!({"a": "1", "b": "2"}));

    let cleared = add_again(&["--name", "", "--expire-in", "never"]).await;
    assert!(cleared.name.is_empty() && cleared.expire_at.is_unset(), "{cleared:?}");
    assert_eq!((cleared.metadata, cleared.replication_factor_max), (second.metadata, 1));

    let answer = cluster.rest(0).add("cid-version=1", "", &data).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    let replaced = cluster.rest(0).allocations().await.into_values().next().unwrap();
    assert_eq!((replaced.metadata.unwrap_or_default().len(), replaced.replication_factor_max), (0, 2));
}

/// A peer whose IPFS node stores its blocks on a 16 MiB disk. The fields are dropped in this order, because the
/// processes use the disk.
struct SmallDiskPeer {
    cluster: TestCluster,
    disk: SmallDisk,
    _folder: tempfile::TempDir,
}

impl SmallDiskPeer {
    async fn start() -> SmallDiskPeer {
        let folder = tempfile::Builder::new().prefix("pinfold-full-").tempdir().unwrap();
        let disk = SmallDisk::mount_over(folder.path(), "16m").expect("a small disk");
        let settings = vec![
            ("ipfs.embedded.folder", json!(disk.folder().join("ipfs"))),
            // This limit is larger than the disk, so that it has no effect.
            ("ipfs.embedded.storage_max_bytes", json!(1_u64 << 30)),
            // Measure the free space often, so that the peer soon notices when the disk has grown.
            ("informer.disk.metric_ttl", json!("2s")),
        ];
        let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
        SmallDiskPeer { cluster, disk, _folder: folder }
    }

    async fn assert_no_pins(&self) {
        assert_eq!(self.cluster.rest(0).allocations().await.len(), 0);
    }
}

/// An upload that does not fit on the disk fails with status 507, returns no CID and pins nothing. When the
/// disk has grown, the same upload succeeds.
#[tokio::test(flavor = "multi_thread")]
async fn an_upload_to_a_full_disk_fails_with_status_507_and_without_a_cid() {
    const FULL: &str = "No space left on device";
    if !needs::are_met(&[Need::Root, Need::Tmpfs]) {
        return;
    }
    let data = content::bytes(11, 24 << 20);
    let upload = |query: &str| {
        Request::line(&format!("POST /add?cid-version=1{query}")).multipart(&[Part::file("large.bin", &data)])
    };

    let peer = SmallDiskPeer::start().await;
    let streamed = upload("").send(&peer.cluster.peer(0).api).await.unwrap();
    assert!(streamed.status == 507 && streamed.text().contains(FULL), "{} {}", streamed.status, streamed.text());
    peer.assert_no_pins().await;
    drop(peer);

    let peer = SmallDiskPeer::start().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &data).unwrap();
    let (code, printed, errors) = finish(add(&peer.cluster, &["-Q", file.path().to_str().unwrap()]), b"").await;
    assert!(code == 2 && errors.contains("`ctl usage`") && errors.contains(FULL), "{code} {printed:?} {errors}");
    assert_eq!(printed, "");
    peer.assert_no_pins().await;
    drop(peer);

    let peer = SmallDiskPeer::start().await;
    for attempt in 0..2 {
        let whole = upload("&stream-channels=false").send(&peer.cluster.peer(0).api).await.unwrap();
        assert_eq!((whole.status, &whole.json()["code"]), (507, &json!(507)), "{}", whole.text());
        assert!(attempt > 0 || whole.text().contains(FULL), "{}", whole.text());
    }
    peer.assert_no_pins().await;

    peer.disk.grow("256m");
    let rest = peer.cluster.rest(0);
    let answer = eventually("the upload succeeds", || async {
        let answer = rest.add("cid-version=1&stream-channels=false", "large.bin", &data).await;
        assert!(answer.status == 200 || answer.status == 507, "{} {}", answer.status, answer.text());
        (answer.status == 200).then_some(answer)
    })
    .await;
    let added: Vec<AddedJson> = answer.parse();
    let root = parse_cid(added[0].cid.as_ref().unwrap()).unwrap();
    assert!(content::read_file(&mut peer.cluster.blocks(0), &root).await.unwrap() == data);
    assert_eq!(rest.allocations().await.into_keys().collect::<Vec<_>>(), [root.to_string()]);
}

/// After a crash, the newest small blocks are only in the WAL of the store. The node must start even if the disk is
/// full, and serve all content.
// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn after_a_crash_a_node_with_a_full_disk_still_serves_all_content() {
    if !needs::are_met(&[Need::Root, Need::Tmpfs]) {
        return;
    }
    let peer = SmallDiskPeer::start().await;
    let (rest, connector) = (peer.cluster.rest(0), peer.cluster.peer(0).service(ServiceKind::Connector).unwrap());
    let data = content::bytes(12, 50_000);
    let answer = rest.add("cid-version=1&stream-channels=false", "small.bin", &data).await;
    let added: Vec<AddedJson> = answer.parse();
    let root = parse_cid(added[0].cid.as_ref().unwrap()).unwrap();
    let is_served = || async { content::read_file(&mut peer.cluster.blocks(0), &root).await.unwrap() == data };

    connector.kill().await;

    let filler = std::fs::write(peer.disk.folder().join("filler"), vec![0; 16 << 20]);
    assert_eq!(filler.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    connector.resume().await;
    peer.cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    assert!(is_served().await);

    peer.disk.grow("64m");
    eventually("an upload succeeds", || async {
        let answer = rest.add("", "other.bin", &content::bytes(13, 1000)).await;
        (answer.status == 200 && answer.trailer("X-Stream-Error").concat().is_empty()).then_some(())
    })
    .await;
    assert!(is_served().await);
}
