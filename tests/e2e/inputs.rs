//! Tests `ctl` with input as people have it. `ipfs` says what the right result is.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

/// Runs a script in which `ctl` contacts the cluster and `ipfs` has an offline repository. Returns what it prints.
async fn shell(cluster: &TestCluster, folder: &Path, script: &str) -> String {
    let mut command = Command::new("bash");
    command.args(["-euo", "pipefail", "-c", &format!("ctl() {{ \"$CTL\" \"$@\"; }}; {script}")]).current_dir(folder);
    command
        .env("CTL", TestCluster::ctl())
        .env("PINFOLD_HOST", &cluster.peer(0).api)
        .env("IPFS_PATH", folder.join("kubo"));
    let output = tokio::time::timeout(TIMEOUT, command.kill_on_drop(true).output()).await.expect(script).unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    assert!(output.status.success(), "{script}: {printed} {}", String::from_utf8_lossy(&output.stderr));
    printed
}

#[tokio::test(flavor = "multi_thread")]
async fn add_and_get_do_what_ipfs_does() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let (cluster, folder) = (TestCluster::start(1).await, tempfile::tempdir().unwrap());
    let run = async |script: &str| shell(&cluster, folder.path(), script).await;
    run("ipfs init -p test; mkfifo pipe; mkdir -p top/{empty/inner,sub,build}; echo a | tee top/{a.log,.hidden,build/out,sub/b}
         ln -s sub/b top/link; chmod 750 top/sub; chmod 600 top/a.log; printf 'build/\\r\\n' >rules
         touch -h -d @1000000000 top/link top/sub top")
    .await;
    std::fs::write(folder.path().join("top/big"), content::bytes(7, 2_500_000)).unwrap();
    for name in [&b"caf\xe8"[..], b"caf\xe9"] {
        std::fs::write(folder.path().join("top").join(OsStr::from_bytes(name)), name).unwrap();
    }
    for arguments in [
        "-r top",
        "-r -H -w top/",
        "-r --cid-version=1 --raw-leaves=false top",
        "-r --empty-dirs=false top",
        "-r --trickle --raw-leaves top",
        "-r --ignore '*.log' --ignore sub top",
        "-r --dereference-symlinks top",
        "-r --hash blake2b-160 --max-file-links 3 top",
        "-r --preserve-mode --preserve-mtime top",
        "--mode 0640 --mtime 5 --mtime-nsecs 6 top/big",
        "--pin=false pipe & cat top/big >pipe; wait $!",
        "-w - <top/big",
        "-w --stdin-name x - <top/a.log",
        "--only-hash top/big",
    ] {
        assert_eq!(
            run(&format!("ctl add -Q {arguments}")).await,
            run(&format!("ipfs add -Q {arguments}")).await,
            "{arguments}"
        );
    }
    assert_eq!(run("ctl add -Qr --ignore-rules-path rules top").await, run("ipfs add -Qr --ignore build top").await);

    let describe = |copy: &str| format!("cd {copy}; find . -printf '%p %y %m %T@ %l\\n' | sort; cat caf* | od -x");
    run("root=$(ctl add -QrH --preserve-mode --preserve-mtime top); ctl get -o copy $root
         ctl get -aC -o archive $root; mkdir unpacked; tar -C unpacked --strip-components=1 -xpf archive/$root.tar.gz")
    .await;
    assert_eq!(run(&describe("copy")).await, run(&describe("top")).await);
    run("diff -r top unpacked").await;

    // The examples of IPIP-499.
    for (profile, cid) in [
        ("unixfs-v0-2015", "Qmf412jQZiuVUtdgnB36FXFX7xg5V6KEbSJ4dpQuhkLyfD"),
        ("unixfs-v1-2025", "bafkreifzjut3te2nhyekklss27nh3k72ysco7y32koao5eei66wof36n5e"),
    ] {
        assert_eq!(run(&format!("printf 'hello world' | ctl add -Q --profile {profile} -")).await, cid);
    }
    // This folder is sharded only if its size is measured as the newer profile says.
    run("mkdir top/wide; cd top/wide; seq -f '%0220.0f' 1000 | xargs touch").await;
    let expected = run("ipfs config profile apply unixfs-v1-2025 >/dev/null; ipfs add -Qr top").await;
    assert_eq!(run("ctl add -Qr --profile unixfs-v1-2025 top").await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn car_files_may_have_several_roots_and_share_a_dag() {
    let (cluster, folder) = (TestCluster::start(1).await, tempfile::tempdir().unwrap());
    let run = async |script: &str| shell(&cluster, folder.path(), script).await;
    let raw = |text: &str| ipfs_unixfs::Block { cid: cid_of(0x55, text), data: text.to_owned().into() };
    let list = |blocks: &[&ipfs_unixfs::Block]| {
        let links: Vec<String> = blocks.iter().map(|block| format!("{{\"/\":\"{}\"}}", block.cid)).collect();
        let text = format!("[{}]", links.join(","));
        ipfs_unixfs::Block { cid: cid_of(0x0129, &text), data: text.into() }
    };
    let write = |name: &str, root: &ipfs_unixfs::Block, blocks: &[ipfs_unixfs::Block]| {
        std::fs::write(folder.path().join(name), ipfs_unixfs::car::writer::encode(&root.cid, blocks)).unwrap();
    };
    let (a, b, c) = (raw("a"), raw("b"), raw("c"));
    let (first, second) = (list(&[&a, &b]), list(&[&a, &c]));
    write("1.car", &first, &[first.clone(), a]);
    write("2.car", &first, &[b]);
    write("3.car", &second, &[second.clone(), c]);

    let refused = run("! ctl add --format car 1.car 2>&1").await;
    assert!(refused.contains("not in the file") && cluster.rest(0).allocations().await.is_empty(), "{refused}");
    assert_eq!(run("ctl add -q --wait --format car 1.car 2.car 3.car").await, format!("{}\n{}", first.cid, second.cid));
    // The block that this file lacks is in the cluster.
    run(&format!("ctl pin rm {0}; ctl add --format car 3.car; ctl pin verify {0}", second.cid)).await;
}

fn cid_of(codec: u64, text: &str) -> pinfold_common::Cid {
    pinfold_common::Cid::new_v1(codec, ipfs_unixfs::HashFunction::SHA2_256.digest(text.as_bytes()))
}

#[tokio::test(flavor = "multi_thread")]
async fn what_ctl_prints_can_be_given_back_to_it() {
    let (cluster, folder) = (TestCluster::start(1).await, tempfile::tempdir().unwrap());
    let run = async |script: &str| shell(&cluster, folder.path(), script).await;
    let root = run("mkdir top; echo a >top/a; ctl add -Qr --name $'two | parts\\nand lines' top").await;
    run("ctl pin add --ns --mode direct --name Büro --expire-in 30d bafkqaaa").await;
    let pins = async || {
        cluster.rest(0).allocations().await.into_iter().map(|(cid, pin)| (cid, pin.name, pin.mode)).collect::<Vec<_>>()
    };
    let before = pins().await;
    for list in [
        "ctl pin ls",
        "ctl pin ls | iconv -f UTF-8 -t UTF-16",
        "ctl pin ls -o json",
        "ctl pin ls -o table",
        "ctl status",
    ] {
        let said = run(&format!("{list} | ctl pin add --from-file - 2>&1")).await;
        assert!(said.contains("reading standard input as ") && said.contains("2 pins pinned"), "{list}: {said}");
        assert_eq!(pins().await, before, "{list}");
    }
    let said = run(&format!("! printf '{root},new\\nbafkqaaa,one, two\\n' | ctl pin add --from-file - 2>&1")).await;
    assert!(said.contains("line 2: ") && pins().await == before, "{said}");

    let url = run("ctl add -r top 2>&1 | sed -n 's/^open it at //p'").await;
    assert_eq!(run(&format!("ctl cat {url}/a; ctl cat ipfs://{root}/a")).await, "a\na");
    run(&format!("echo {url}/a inner | ctl pin add --from-file - --wait")).await;
    assert!(pins().await.iter().any(|(_, name, _)| name == "inner"));

    let other = pinfold_common::content_address::other_version(&root.parse().unwrap()).unwrap();
    let said = run(&format!("ctl status {other} 2>&1 || true")).await;
    assert!(said.contains(&format!("the same content is pinned as {root}")), "{said}");
    let name = cluster.ctl_json(0, &["id"]).await["peername"].as_str().unwrap().to_owned();
    run(&format!("ctl pin add --ns=True --allocations {} {root}", &name[..name.len() - 1])).await;
    let said = run(&format!("! ctl pin add --allocations nobody {root} 2>&1")).await;
    assert!(said.contains(&format!("the peers are {name}")), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn urls_are_fetched_with_the_proxy_and_the_certificates_of_the_environment() {
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key] = ["own.pem", "own.key"].map(|name| folder.path().join(name));
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(&certificate, own.cert.pem()).unwrap();
    std::fs::write(&key, own.signing_key.serialize_pem()).unwrap();
    let settings = vec![("ipfs.gateway.ssl_cert_file", json!(certificate)), ("ipfs.gateway.ssl_key_file", json!(key))];
    let cluster = TestCluster::start_with(1, crate::space::EMBEDDED, settings).await;

    // This proxy answers each request with its first line.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut connection, _)) = listener.accept().await {
            let mut lines = BufReader::new(&mut connection).lines();
            let first = lines.next_line().await.unwrap().unwrap();
            while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
            let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{first}", first.len());
            connection.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    let variables = format!("export HTTP_PROXY={proxy} HTTPS_PROXY={proxy} NO_PROXY=other.invalid");
    let run = async |script: &str| shell(&cluster, folder.path(), &format!("{variables}; {script}")).await;
    let cid = run("ctl add -Q --wait http://files.invalid/a").await;
    assert_eq!(run(&format!("ctl cat {cid}")).await, "GET http://files.invalid/a HTTP/1.1");

    let gateway = cluster.port(0, "ipfs.gateway");
    let url = format!("https://localhost:{}/ipfs/{cid}?format=raw", gateway.rsplit(':').next().unwrap());
    assert!(run(&format!("! ctl add -Q '{url}' 2>&1")).await.contains("certificate"));
    let block = run(&format!("SSL_CERT_FILE=own.pem ctl add -Q --wait '{url}'")).await;
    assert!(run(&format!("ctl cat {block}")).await.contains("GET http://files.invalid/a"));
}
