//! Small edits: each writes a file of 4 KiB into a folder.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use pinfold_test_http::{Client, Part, Request};
use pinfold_tests::content;
use pinfold_tests::process::{peak_bytes, reset_peak};

use super::ROUNDS;
use super::table::{Row, Table, Unit};
use crate::load::closed_loop;
use crate::node::Node;
use crate::rest::BenchError;

const FILE_BYTES: usize = 4096;
/// The edits overwrite each other after so many files, so that the size of their folder does not depend on their rate.
const FILES: u64 = 1000;

/// The call of Kubo's API for the file with this number.
type Call = fn(u64) -> String;

fn upload(_: u64) -> String {
    "add".to_owned()
}

fn write(number: u64) -> String {
    format!("files/write?arg=/many/{:07}.jpg&create=true&truncate=true", number % FILES)
}

fn write_among_ten(number: u64) -> String {
    format!("files/write?arg=/few/{}.jpg&create=true&truncate=true&parents=true", number % 10)
}

/// Returns the calls per second, when the work that follows them has ended.
async fn rate(node: &Node, call: Call, clients: usize, time: Duration) -> Result<f64, BenchError> {
    let client = Client::new(&node.rpc()?);
    let sample = content::bytes(rand::random(), FILE_BYTES);
    let step = move |_, number: u64| {
        let data = [&number.to_be_bytes()[..], &sample[8..]].concat();
        let request = Request::new("POST", &format!("/api/v0/{}", call(number))).multipart(&[Part::file("f", &data)]);
        let client = client.clone();
        async move { client.send(&request).await.is_ok_and(|reply| reply.status == 200) }
    };
    let outcome = closed_loop(clients, time, &Arc::new(AtomicU64::new(0)), step).await;
    if outcome.failed > 0 {
        return Err(format!("{} calls such as {} have failed", outcome.failed, call(0)).into());
    }
    node.wait_until_idle().await;
    Ok(outcome.rate())
}

/// Gives the mutable files a folder with this number of different files.
async fn fill(node: &Node, files: u64) -> Result<(), BenchError> {
    let entries: Vec<(String, String)> = (0..files).map(|at| (format!("many%2F{at:07}.jpg"), at.to_string())).collect();
    let parts: Vec<Part<'_>> = entries.iter().map(|(name, text)| Part::file(name, text.as_bytes())).collect();
    let client = Client::with_timeout(&node.rpc()?, Duration::from_secs(3600));
    let added = client.send(&Request::line("POST /api/v0/add?pin=false&to-files=/many").multipart(&parts)).await?;
    node.call(&["files", "stat", "/many"]).await.map_err(|error| format!("{error}; status {}", added.status))?;
    node.wait_until_idle().await;
    Ok(())
}

/// Measures in turns.
async fn compare(
    ours: (&Node, Call),
    theirs: Option<(&Node, Call)>,
    clients: usize,
    time: Duration,
) -> Result<(Vec<f64>, Vec<f64>), BenchError> {
    let (mut own, mut other) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        own.push(rate(ours.0, ours.1, clients, time).await?);
        if let Some((node, call)) = theirs {
            other.push(rate(node, call, clients, time).await?);
        }
    }
    Ok((own, other))
}

fn peak_megabytes(node: &Node) -> Vec<f64> {
    vec![node.pids().into_iter().map(peak_bytes).sum::<u64>() as f64 / 1e6]
}

pub async fn run(table: &mut Table<'_>, folder: &Path, seconds: u64) -> Result<(), BenchError> {
    let time = Duration::from_secs(seconds);
    let row = |name: &str, work: &str, beside, unit, goal| Row {
        name: format!("edits.{name}"),
        work: work.to_owned(),
        beside,
        unit,
        goal,
    };
    let per_second = Unit::Rate("per s");

    let small = Node::embedded(folder.join("small"), 1).await?;
    let kubo = Node::kubo_with_syncs(folder).await?;
    for node in kubo.iter().chain([&small]) {
        fill(node, FILES).await?;
    }
    for (name, files, call) in [("1.few", "ten", write_among_ten as Call), ("1", "1,000", write)] {
        let (own, other) = compare((&small, call), Some((&small, upload)), 1, time).await?;
        let work = format!("edits of 4 KiB among {files} files, one client");
        table.add(row(name, &work, "separate uploads", per_second, 0.5), own, other);
    }
    let (own, other) = compare((&small, write), kubo.as_ref().map(|kubo| (kubo, write as Call)), 32, time).await?;
    table.add(row("32", "edits of 4 KiB among 1,000 files, 32 clients", "Kubo", per_second, 1.0), own, other);
    for node in kubo.into_iter().chain([small]) {
        node.stop().await;
    }

    let small = Node::embedded(folder.join("thousand"), 1).await?;
    let large = Node::embedded(folder.join("million"), 1).await?;
    fill(&small, FILES).await?;
    fill(&large, 1000 * FILES).await?;
    small.pids().into_iter().chain(large.pids()).try_for_each(reset_peak)?;
    let (own, other) = compare((&large, write), Some((&small, write)), 1, time).await?;
    table.add(row("million", "edits in a folder of a million files", "a thousand", per_second, 0.5), own, other);
    let memory = row("memory", "peak memory during these edits", "a thousand", Unit::Cost("MB"), 0.5);
    table.add(memory, peak_megabytes(&large), peak_megabytes(&small));
    small.stop().await;
    large.stop().await;
    Ok(())
}
