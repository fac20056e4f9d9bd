//! Tests `ctl up`: its output and its error messages, and that a restarted cluster has the same pins.

use std::net::TcpListener;
use std::process::Stdio;

use ctl::local::ports::Ports;
use pinfold_common::config::{Args, File};
use pinfold_common::formats::json::AddedJson;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use pinfold_tests::process::ProcessTree;
use pinfold_tests::rest::Rest;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{Child, Command};

/// A port offset at which the ports of two peers belong to one test, also while its cluster is stopped.
struct ReservedOffset {
    offset: u16,
    _lock: TcpListener,
}

/// The ports are above those of outgoing connections and of [`Ports::free`], and apart from those of the samples of
/// earlier releases. An offline cluster does not use the ports of Kubo, which are lower.
fn reserve_offset() -> ReservedOffset {
    const FIRST_OFFSET: u16 = 55_000;
    const FIRST_LOCK_PORT: u16 = 63_000;
    // With more offsets, the metrics ports of one cluster would reach the API ports of another.
    const OFFSETS: u16 = 10;
    let reserve = |number: u16| {
        let lock = TcpListener::bind(("127.0.0.1", FIRST_LOCK_PORT + number)).ok()?;
        let offset = FIRST_OFFSET + number * 20;
        let is_free = (0..2).all(|index| Ports::of(index, offset).unwrap().check_free(index).is_ok());
        is_free.then_some(ReservedOffset { offset, _lock: lock })
    };
    (0..OFFSETS).find_map(reserve).expect("free ports")
}

#[test]
fn two_tests_never_get_the_same_ports() {
    let first = reserve_offset();
    let second = reserve_offset();
    assert!(first.offset.abs_diff(second.offset) >= 20);
}

fn up(folder: &std::path::Path, offset: u16) -> Command {
    let mut command = Command::new(TestCluster::ctl());
    command.args(["up", "--peers", "2", "--offline", "--folder", folder.to_str().unwrap()]);
    command.args(["--port-offset", &offset.to_string()]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

/// Reads the output of `ctl up` until the cluster is ready.
async fn read_startup_output(child: &mut Child) -> Vec<String> {
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut seen = Vec::new();
    let reading = async {
        while let Some(line) = lines.next_line().await.unwrap() {
            let last = line.starts_with("Ctrl-C stops");
            seen.push(line);
            if last {
                return;
            }
        }
        panic!("ctl up ended early: {seen:?}\n{}", errors_of(child).await);
    };
    tokio::time::timeout(TIMEOUT, reading).await.expect("ctl up prints all lines");
    seen
}

async fn errors_of(ended: &mut Child) -> String {
    let mut errors = String::new();
    ended.stderr.take().unwrap().read_to_string(&mut errors).await.unwrap();
    errors
}

fn interrupt(child: &Child) {
    let pid = Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
}

/// Also checks that a second `ctl up` refuses to start in the same folder or on the same ports.
#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_local_cluster_keeps_its_pins() {
    let folder = tempfile::tempdir().unwrap();
    let reserved = reserve_offset();
    let offset = reserved.offset;
    let rest = Rest::new(&format!("127.0.0.1:{}", 9094 + offset));

    let mut child = ProcessTree::spawn(&mut up(folder.path(), offset));
    let lines = read_startup_output(&mut child).await.join("\n");
    for expected in [
        "2 peers ready",
        "export PATH=",
        "export PINFOLD_HOST=127.0.0.1:",
        "peer0   http://localhost:",
        "peer1   http://localhost:",
        "/ipfs/<cid>",
    ] {
        assert!(lines.contains(expected), "{expected}: {lines}");
    }
    let page = lines.lines().find_map(|line| line.strip_prefix("Web page:")).expect("the address of the web page");
    let host = page.trim().strip_prefix("http://").and_then(|rest| rest.strip_suffix('/')).expect("a URL");
    assert_eq!(Rest::new(host).get("/ui/").await.status, 200, "{page}");
    let answer = rest.add("", "kept.bin", &content::bytes(9, 300_000)).await;
    let cid = answer.lines::<AddedJson>().pop().unwrap().cid.unwrap();
    let second = up(folder.path(), offset).output().await.unwrap();
    let message = String::from_utf8_lossy(&second.stderr).into_owned();
    assert!(second.status.code() == Some(1) && message.contains("a cluster is already running in"), "{message}");
    let elsewhere = tempfile::tempdir().unwrap();
    let taken = up(elsewhere.path(), offset).output().await.unwrap();
    let message = String::from_utf8_lossy(&taken.stderr).into_owned();
    assert!(taken.status.code() == Some(1) && message.contains("is in use by another program"), "{message}");
    interrupt(&child);
    let ended = tokio::time::timeout(TIMEOUT, child.wait()).await.expect("ctl up stops").unwrap();
    assert_eq!(ended.code(), Some(0));
    assert!(rest.send("GET /id").await.is_err(), "the API still answers");

    // Like `ctl up 2>&1 | head -1`: the cluster continues to run if nobody reads the rest of the output.
    let mut child = ProcessTree::spawn(&mut up(folder.path(), offset));
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let first = tokio::time::timeout(TIMEOUT, lines.next_line()).await.expect("ctl up starts").unwrap();
    let Some(first) = first else { panic!("ctl up ended early: {}", errors_of(&mut child).await) };
    assert!(first.starts_with("2 peers ready"), "{first}");
    drop((lines, child.stderr.take()));
    eventually("the pin of the first run", || async {
        let status = rest.status(&cid).await;
        (progress(status.peer_map.values().filter(|peer| peer.status == "pinned").count()) == 2).then_some(())
    })
    .await;
    interrupt(&child);
    let ended = tokio::time::timeout(TIMEOUT, child.wait()).await.expect("ctl up stops").unwrap();
    assert_eq!(ended.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offline_cluster_with_kubo_knows_no_public_router() {
    let folder = tempfile::tempdir().unwrap();
    let reserved = reserve_offset();
    // Nothing listens there.
    let node = format!("/ip4/127.0.0.1/tcp/{}", Ports::free().unwrap().kubo_rpc);
    let _running = ProcessTree::spawn(up(folder.path(), reserved.offset).arg(format!("--ipfs=kubo={node},{node}")));
    let arguments = Args { folder: Some(folder.path().join("peer1")), ..Args::default() };
    let file = eventually("the configuration", || async { File::load(&arguments).ok() }).await;
    assert_eq!(file.strings("ipfs.routers").unwrap(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn under_nohup_the_cluster_survives_its_terminal() {
    let folder = tempfile::tempdir().unwrap();
    let reserved = reserve_offset();
    let plain = up(folder.path(), reserved.offset);
    let mut command = Command::new("nohup");
    command.arg(plain.as_std().get_program()).args(plain.as_std().get_args());
    let mut running = ProcessTree::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
    read_startup_output(&mut running).await;
    kill_process(Pid::from_raw(running.id().unwrap().try_into().unwrap()).unwrap(), Signal::HUP).unwrap();

    let pinned =
        crate::daemon::ctl(&folder.path().join("peer0"), &["pin", "add", "--wait", "bafkqaaa"], &[]).output().await;
    assert!(pinned.unwrap().status.success());
    // As a second signal, this would kill the peers, and end with exit code 1.
    interrupt(&running);
    assert!(tokio::time::timeout(TIMEOUT, running.wait()).await.unwrap().unwrap().success());
}
