//! The damage sweep. It damages one sector of a small store at a time, and then does what the connector and an operator
//! do: scrub, restart if the index is damaged, pin again, collect garbage, and at last upload the content again.
//!
//! A sample of the cases runs in `make test-full`. `PINFOLD_CHAOS=all` runs every case, as `make chaos` does.

mod disk;
mod sample;

use std::collections::BTreeSet;
use std::time::Duration;

use cid::Cid;
use futures::{StreamExt as _, stream};
use ipfs_connector::node::PinState;
use ipfs_node::{EmbeddedConfig, EmbeddedNode};
use pinfold_base::shutdown::Shutdown;
use pinfold_base::worker::{Change, Worker};
use pinfold_common::model::pin::PinMode;
use pinfold_test_support::scope::{Scope, scope, seed};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use self::disk::Case;
use self::sample::Sample;
use crate::dag::{pin, stream as upload};
use crate::embedded::config;

/// Number of cases in a normal test run.
const SAMPLED_CASES: usize = 40;
const CASES_PER_PROGRESS_LINE: usize = 100;
/// The first start finds the damage, and the second one rebuilds the index.
const MAX_STARTS: usize = 2;
const CASE_DEADLINE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A node, and the signal with which it asks for a restart.
struct Running {
    node: EmbeddedNode,
    stop: Shutdown,
}

impl Running {
    /// Returns `None` if the node asks for a restart at once.
    async fn start(folder: &TempDir) -> Result<Option<Running>, String> {
        loop {
            let stop = Shutdown::new();
            let config = EmbeddedConfig { shutdown: stop.clone(), ..config(folder) };
            match EmbeddedNode::open(config, Vec::new()).await {
                Ok(node) => return Ok(Some(Running { node, stop })),
                Err(_) if stop.is_triggered() => return Ok(None),
                // The tasks of the previous node are still ending.
                Err(error) if error.to_string().contains("another process") => sleep(POLL_INTERVAL).await,
                Err(error) => return Err(format!("the node does not start: {error}")),
            }
        }
    }

    fn worker(&self, name: &str) -> Option<Worker> {
        self.node.workers().into_iter().find(|worker| worker.name() == name)
    }

    async fn readable(&self, sample: &Sample) -> BTreeSet<Cid> {
        let mut readable = BTreeSet::new();
        for block in sample.blocks() {
            if self.node.get_block_local(&block.cid).await.is_ok_and(|data| data.as_ref() == Some(&block.data)) {
                readable.insert(block.cid);
            }
        }
        readable
    }

    /// Returns the verdict of `ctl ipfs scrub --wait`: whether nothing is damaged, and no pin is lost.
    async fn check(&self, sample: &Sample) -> bool {
        while self.worker("conversion").is_some_and(|worker| worker.status().last_run.is_none()) {
            sleep(POLL_INTERVAL).await;
        }
        let mut has_all_pins = true;
        for root in sample.pins.iter().map(|blocks| blocks[0].cid) {
            if !self.node.pin_state(&root).await.is_ok_and(|state| state == PinState::Recursive) {
                has_all_pins &= pin(&self.node, root, PinMode::Recursive).await.is_ok();
            }
        }

        let worker = self.worker("scrub").unwrap();
        let before = worker.status().last_run;
        worker.change(Change::Start).unwrap();
        while worker.status().last_run == before {
            sleep(POLL_INTERVAL).await;
        }
        let run = worker.status().last_run.unwrap();
        has_all_pins && run.error.is_none() && run.damaged == 0
    }

    /// A collection may refuse to run.
    async fn collect(&self, sample: &Sample) {
        let roots: Vec<_> = sample.pins.iter().map(|blocks| Ok(blocks[0].cid)).collect();
        self.node.gc(stream::iter(roots).boxed()).count().await;
    }

    /// Returns what can be read after all repairs.
    async fn repair(&self, sample: &Sample) -> Result<BTreeSet<Cid>, String> {
        let all = sample.blocks().count();
        if self.check(sample).await && self.readable(sample).await.len() < all {
            return Err("the first scrub finds nothing, but a block cannot be read".to_owned());
        }
        self.collect(sample).await;
        let is_clean = self.check(sample).await;
        let readable = self.readable(sample).await;
        if is_clean != (readable.len() == all) {
            return Err(format!(
                "the scrub says clean = {is_clean}, but {} of {all} blocks can be read",
                readable.len()
            ));
        }

        for blocks in &sample.pins {
            let root_last: Vec<_> = blocks.iter().rev().cloned().collect();
            self.node.put_blocks(upload(&root_last)).await.map_err(|error| format!("an upload fails: {error}"))?;
        }
        if !self.check(sample).await || self.readable(sample).await.len() < all {
            return Err("uploading everything again does not repair the store".to_owned());
        }
        Ok(readable)
    }
}

/// Returns what can be read without any repair. This needs its own copy, because reading can begin a repair.
async fn readable_at_first(sample: &Sample, case: &Case) -> Result<BTreeSet<Cid>, String> {
    let folder = sample.copy();
    let _fault = case.inject(folder.path());
    let Some(running) = Running::start(&folder).await? else { return Ok(BTreeSet::new()) };
    let readable = running.readable(sample).await;
    running.node.close().await;
    Ok(readable)
}

async fn readable_after_repairs(sample: &Sample, case: &Case) -> Result<BTreeSet<Cid>, String> {
    let folder = sample.copy();
    let _fault = case.inject(folder.path());
    for _ in 0..MAX_STARTS {
        let Some(running) = Running::start(&folder).await? else { continue };
        let repaired = running.stop.race(running.repair(sample)).await;
        running.node.close().await;
        match repaired {
            Some(result) if !running.stop.is_triggered() => return result,
            Some(_) | None => {}
        }
    }
    Err("the node restarts again and again".to_owned())
}

/// Returns the number of lost blocks.
async fn run(sample: &Sample, case: &Case) -> Result<usize, String> {
    let before = readable_at_first(sample, case).await?;
    let after = readable_after_repairs(sample, case).await?;
    let lost: BTreeSet<Cid> = sample.blocks().map(|block| block.cid).filter(|cid| !after.contains(cid)).collect();
    let elsewhere = lost.difference(&sample.blocks_at(case)).count();
    if elsewhere > 0 {
        return Err(format!("{elsewhere} blocks of other pages are lost"));
    }
    let destroyed = lost.intersection(&before).count();
    if destroyed > 0 {
        return Err(format!("the repair has destroyed {destroyed} readable blocks"));
    }
    Ok(lost.len())
}

// guarantees: I12
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_sector_costs_only_its_blocks_and_no_repair_costs_more() {
    if disk::has_run_with_failing_disk("sweep::a_bad_sector_costs_only_its_blocks_and_no_repair_costs_more") {
        return;
    }
    let seed = seed();
    let mut random = StdRng::seed_from_u64(seed);
    let sample = Sample::new(&mut random).await;
    let mut cases = sample.cases(&mut random);
    cases.shuffle(&mut random);
    if scope() == Scope::Selection {
        cases.truncate(SAMPLED_CASES);
    }

    let mut failures = 0;
    let mut losses = Vec::new();
    for (done, case) in cases.iter().enumerate() {
        if done % CASES_PER_PROGRESS_LINE == 0 {
            eprintln!("damage sweep: {done} of {} cases", cases.len());
        }
        match timeout(CASE_DEADLINE, run(&sample, case)).await.unwrap_or(Err("the node hangs".to_owned())) {
            Ok(0) => {}
            Ok(lost) => losses.push(lost),
            Err(problem) => {
                eprintln!("{case:?}: {problem}");
                failures += 1;
            }
        }
    }
    let most = losses.iter().max().expect("some faults cost blocks");
    eprintln!("damage sweep: seed {seed}, {} cases; {} cost blocks, at most {most}", cases.len(), losses.len());
    assert_eq!(failures, 0, "repeat this with PINFOLD_CHAOS_SEED={seed}");
}
