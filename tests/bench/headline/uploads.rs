//! Separate uploads of small files.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use pinfold_test_http::{Client, Part, Request};
use pinfold_tests::content;

use super::garage::{Bucket, Garage};
use super::table::{Row, Table, Unit};
use super::{ROUNDS, three_peers};
use crate::load::closed_loop;
use crate::node::{Node, wait_until_idle};
use crate::rest::BenchError;

#[derive(Clone)]
enum Api {
    Kubo(String),
    S3(Bucket),
}

struct System {
    api: Api,
    pids: Vec<u32>,
}

impl System {
    fn of(node: &Node) -> Result<System, BenchError> {
        Ok(System { api: Api::Kubo(node.rpc()?), pids: node.pids() })
    }

    /// Returns the uploads per second, when the work that follows them has ended.
    async fn rate(&self, kib: usize, clients: usize, time: Duration) -> Result<f64, BenchError> {
        let (Api::Kubo(authority) | Api::S3(Bucket { authority, .. })) = &self.api;
        let (client, api) = (Client::new(authority), self.api.clone());
        let sample = content::bytes(rand::random(), kib * 1024);
        let upload = move |_, number: u64| {
            let data = [&number.to_be_bytes()[..], &sample[8..]].concat();
            let (request, expected) = match &api {
                Api::Kubo(_) => (Request::line("POST /api/v0/add").multipart(&[Part::file("f", &data)]), "\"Hash\""),
                Api::S3(bucket) => (bucket.put(number, data), ""),
            };
            let client = client.clone();
            async move {
                client.send(&request).await.is_ok_and(|reply| reply.status == 200 && reply.text().contains(expected))
            }
        };

        let outcome = closed_loop(clients, time, &Arc::new(AtomicU64::new(rand::random::<u64>() / 2)), upload).await;
        if outcome.failed > 0 {
            return Err(format!("{} uploads to {authority} have failed", outcome.failed).into());
        }
        wait_until_idle(&self.pids).await;
        Ok(outcome.rate())
    }
}

pub async fn run(table: &mut Table<'_>, folder: &Path, seconds: u64) -> Result<(), BenchError> {
    let time = Duration::from_secs(seconds);
    let row = |kib: usize, clients: usize, how: &str, beside, goal| Row {
        name: format!("uploads.{kib}.{clients}"),
        work: format!("uploads of {kib} KiB, {how}"),
        beside,
        unit: Unit::Rate("per s"),
        goal,
    };

    let ours = Node::embedded(folder.join("one"), 1).await?;
    let kubo = Node::kubo_with_syncs(folder).await?;
    for (kib, goal) in [(4, 1.1), (200, 1.0)] {
        let (own, other) =
            compare(&System::of(&ours)?, kubo.as_ref().map(System::of).transpose()?, kib, 1, time).await?;
        table.add(row(kib, 1, "one client, one peer", "Kubo", goal), own, other);
    }
    for node in kubo.into_iter().chain([ours]) {
        node.stop().await;
    }

    let ours = three_peers(folder).await?;
    let garage = Garage::start(folder).await?;
    for (kib, goal) in [(4, 4.0), (200, 2.0)] {
        let theirs = garage.as_ref().map(|garage| System { api: Api::S3(garage.bucket.clone()), pids: garage.pids() });
        let (own, other) = compare(&System::of(&ours)?, theirs, kib, 32, time).await?;
        table.add(row(kib, 32, "32 clients, three peers", "Garage", goal), own, other);
    }
    ours.stop().await;
    Ok(())
}

async fn compare(
    ours: &System,
    theirs: Option<System>,
    kib: usize,
    clients: usize,
    time: Duration,
) -> Result<(Vec<f64>, Vec<f64>), BenchError> {
    let (mut own, mut other) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        own.push(ours.rate(kib, clients, time).await?);
        if let Some(theirs) = &theirs {
            other.push(theirs.rate(kib, clients, time).await?);
        }
    }
    Ok((own, other))
}
