//! Tests clients that send little data, but try to make the gateway use much memory or CPU time, or many connections.

use std::fmt::Write as _;

use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::{BOUNDARY, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::process::resident_bytes;
use pinfold_tests::raw::Connection;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::RefusalChecks;

/// Maximum growth of the gateway's memory during and after an upload of small files.
const MAX_GROWTH_BYTES: u64 = 50 << 20;

fn head(body_bytes: usize) -> String {
    format!(
        "POST /add HTTP/1.1\r\nHost: localhost\r\nContent-Type: multipart/form-data; boundary={BOUNDARY}\r\n\
         Content-Length: {body_bytes}\r\n\r\n"
    )
}

/// Starts to upload empty files with these names. Returns the open connection when the gateway has received all files.
async fn begin_upload(authority: &str, names: impl Iterator<Item = String> + Send + 'static) -> TcpStream {
    let stream = TcpStream::connect(authority).await.unwrap();
    let (reader, mut writer) = stream.into_split();
    let writing = tokio::spawn(async move {
        writer.write_all(head(1 << 40).as_bytes()).await.unwrap();
        let mut parts = String::new();
        // The gateway reports a file only when the next file is complete, and a file is complete only when the next one
        // begins. Send additional files, so that all names are reported.
        for name in names.chain(["last", "next", "after next"].map(str::to_owned)) {
            let part = "Content-Disposition: form-data; name=\"file\"; filename";
            write!(parts, "--{BOUNDARY}\r\n{part}=\"top/{name}\"\r\n\r\n\r\n").unwrap();
            if parts.len() > 1 << 20 {
                writer.write_all(parts.as_bytes()).await.unwrap();
                parts.clear();
            }
        }
        writer.write_all(parts.as_bytes()).await.unwrap();
        writer
    });
    let mut lines = BufReader::new(reader);
    let mut line = String::new();
    // On a busy machine, all files together can take longer than one wait may.
    while !line.contains("\"top/last\"") {
        line.clear();
        let read = tokio::time::timeout(TIMEOUT, lines.read_line(&mut line)).await.expect("the next file is reported");
        assert!(read.unwrap() > 0, "the upload has ended");
    }
    lines.into_inner().reunite(writing.await.unwrap()).unwrap()
}

// guarantees: S10
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn the_memory_of_an_upload_depends_on_its_size_and_is_returned() {
    let cluster = TestCluster::start(1).await;
    let checks = RefusalChecks::new(&cluster);
    let pid = cluster.peer(0).service(ServiceKind::Gateway).and_then(|gateway| gateway.pid()).unwrap();
    let upload = begin_upload(&checks.authority(), (0..10).map(|at| at.to_string())).await;
    drop(upload);
    let before = resident_bytes(pid);

    // Each of these names contains 250 new directories.
    let nested = (0..700).map(|at| format!("{at}/{}f", "d/".repeat(250)));
    let upload = begin_upload(&checks.authority(), nested).await;
    let growth = resident_bytes(pid).saturating_sub(before);
    assert!(growth < MAX_GROWTH_BYTES, "{growth} bytes more during an upload of 400 kB");
    drop(upload);

    let long = (0..17_000).map(|at| format!("{at}{}", "n".repeat(4000)));
    let upload = begin_upload(&checks.authority(), long).await;
    eventually("the gateway keeps the names", || async {
        (resident_bytes(pid).saturating_sub(before) > MAX_GROWTH_BYTES).then_some(())
    })
    .await;
    drop(upload);
    eventually("the memory is returned", || async {
        (resident_bytes(pid).saturating_sub(before) < MAX_GROWTH_BYTES).then_some(())
    })
    .await;
    checks.finish(0).await;
}

// guarantees: S9
#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_idle_connections_do_not_block_the_api() {
    if !are_met(&[Need::ManyFiles]) {
        return;
    }
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let cluster = TestCluster::start(1).await;
    let checks = RefusalChecks::new(&cluster);
    let mut idle = Vec::new();
    for _ in 0..8300 {
        let mut connection = Connection::open(&checks.authority()).await.unwrap();
        // Send a request, because the gateway soon closes new connections that send none.
        connection.write(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
        idle.push(connection);
    }
    for line in ["GET /health", "GET /id"] {
        let reply = Request::line(line).send(&checks.authority()).await.unwrap();
        assert!(reply.status == 204 || reply.status == 200, "{line}: {}", reply.status);
    }
    checks.finish(0).await;
}

/// The header of a part must have a maximum size. Without it, the gateway would search the whole header again whenever
/// more data arrives.
// guarantees: S10
#[tokio::test(flavor = "multi_thread")]
async fn an_endless_header_of_a_part_ends_the_upload() {
    let cluster = TestCluster::start(1).await;
    let mut checks = RefusalChecks::new(&cluster);
    for (what, start) in [("a header", format!("--{BOUNDARY}\r\nX-Endless: ")), ("a preamble", String::new())] {
        let mut connection = Connection::open(&checks.authority()).await.unwrap();
        let body = format!("{start}{}", "x".repeat(1 << 20));
        connection.write(format!("{}{body}", head(body.len())).as_bytes()).await;
        let found = match connection.read_to_close().await {
            Some(received) if String::from_utf8_lossy(&received).contains("before the content of a part") => Ok(()),
            Some(received) => Err(String::from_utf8_lossy(&received).into_owned()),
            None => Err("the connection stays open".to_owned()),
        };
        checks.record(&format!("{what} of 1 MiB"), found);
    }
    checks.finish(2).await;
}
