//! Runs random operations on a disk that loses its power or refuses a write at a random moment, and compares the store
//! with what it has acknowledged. `PINFOLD_POWER_CUT_STEPS` sets the number of operations.

mod disk;

use std::collections::BTreeMap;

use pinfold_test_support::scope::{scope, seed};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::disk::{Disk, Image, Sync};
use super::*;
use crate::Result;

const DAGS: usize = 8;
const LEAF_SIZES: [usize; 12] = [40, 90, 300, 1000, 3000, 4024, 4096, 5000, 9000, 20_000, LARGE, 90_000];
const STEPS_PER_HISTORY: usize = 50;
/// Maximum number of histories until the loss of one kind of sync must have had an effect.
const MAX_HISTORIES: u64 = 200;

/// What the store has promised about a DAG.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Promise {
    Pinned,
    /// A hold with this ID keeps it.
    Held(u64),
    /// No byte of its own leaf is on the disk.
    Purged,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Pin(usize),
    Upload(usize),
    /// An upload that is acknowledged after one sync.
    SmallUpload(usize),
    Remove(usize),
    Purge(usize),
    Collect,
    Compact,
}

struct History {
    disk: Disk,
    random: StdRng,
    has_holes: bool,
    /// The blocks of each DAG, the root first, and then a leaf that no other has.
    dags: Vec<Vec<Verified>>,
    promises: BTreeMap<usize, Promise>,
}

impl History {
    fn new(disk: &Disk, seed: u64) -> History {
        let mut random = StdRng::seed_from_u64(seed);
        let leaves: Vec<Verified> = (0..).zip(LEAF_SIZES).map(|(number, size)| unique(number, size)).collect();
        let mut dag = |number: usize| {
            let own = unique(100 + number as u64, *LEAF_SIZES.choose(&mut random).unwrap());
            let children: Vec<Verified> = [own].into_iter().chain(leaves.sample(&mut random, 3).cloned()).collect();
            [vec![parent(number as u32, &children)], children].concat()
        };
        let dags = (0..DAGS).map(&mut dag).collect();
        History { disk: disk.clone(), has_holes: random.random(), random, dags, promises: BTreeMap::new() }
    }

    fn step(&mut self) -> Step {
        let dag = self.random.random_range(0..DAGS);
        let steps = [
            Step::Pin(dag),
            Step::Pin(dag),
            Step::Upload(dag),
            Step::SmallUpload(dag),
            Step::Remove(dag),
            Step::Purge(dag),
        ];
        *[&steps[..], &[Step::Collect, Step::Compact]].concat().choose(&mut self.random).unwrap()
    }

    /// Withdraws the promise that a step may end, and returns the one that it makes.
    async fn apply(&mut self, store: &Store, step: Step) -> Result<Option<(usize, Promise)>> {
        match step {
            Step::Pin(dag) => {
                self.promises.retain(|known, promise| *known != dag || *promise != Promise::Purged);
                let blocks = &self.dags[dag];
                store.pin_started(blocks[0].cid(), PinMode::Recursive, Exposure::All).await?;
                store.enqueue(blocks.clone(), None).await?.on_disk().await?;
                assert!(store.pin_done(blocks[0].cid(), PinMode::Recursive).await?);
                Ok(Some((dag, Promise::Pinned)))
            }
            Step::Upload(dag) => {
                self.promises.retain(|known, promise| *known != dag || *promise != Promise::Purged);
                let (blocks, open) = (&self.dags[dag], store.open_hold());
                store.enqueue(blocks.clone(), Some(&open)).await?.on_disk().await?;
                let roots = [*blocks[0].cid()];
                Ok(Some((
                    dag,
                    Promise::Held(
                        store.save_hold(Hold::waiting(&roots, 0), &roots, Privacy::Public, Some(&open)).await?,
                    ),
                )))
            }
            Step::SmallUpload(dag) => {
                self.promises.retain(|known, promise| *known != dag || *promise != Promise::Purged);
                let blocks = &self.dags[dag];
                Ok(Some((
                    dag,
                    Promise::Held(store.put_finished(blocks.clone(), blocks[0].cid(), Privacy::Public).await?),
                )))
            }
            Step::Remove(dag) => self.remove(store, dag).await.map(|()| None),
            Step::Purge(dag) => {
                self.remove(store, dag).await?;
                store.release_dropped().await?;
                // The own leaf is named too, because a crash may have left it without its parent.
                store.purge(&[*self.dags[dag][0].cid(), *self.dags[dag][1].cid()], &[]).await?;
                store.settle().await?;
                while !store.collect(Cutoff::Purged, Rescued::Expire, 2, u64::MAX).await?.removed.is_empty() {}
                assert_eq!(store.erase_removed().await?.in_the_way, 0);
                Ok(Some((dag, Promise::Purged)))
            }
            Step::Collect => {
                store.release_dropped().await?;
                store.collect(Cutoff::Age(0), Rescued::Expire, 5, u64::MAX).await.map(|_| None)
            }
            Step::Compact => {
                store.shared.finish_packs().await;
                store.tidy_packs(&mut Worker::in_steps("compaction", "block").begin().await).await.map(|()| None)
            }
        }
    }

    async fn remove(&mut self, store: &Store, dag: usize) -> Result<()> {
        self.promises.retain(|known, promise| *known != dag || *promise == Promise::Purged);
        store.pin_removed(self.dags[dag][0].cid()).await?;
        let (root, holds) = (self.dags[dag][0].cid().to_bytes(), store.holds_after(Stage::Waiting, 0).await?);
        let ids: Vec<u64> = holds.iter().filter(|hold| hold.note == root).map(|hold| hold.id).collect();
        store.end_holds(&ids, Release::Expired).await
    }

    async fn check(&self, store: &Store) -> Result<(), String> {
        let failed = |error: crate::StoreError| error.to_string();
        if store.adoption().is_some() {
            return Err("the index is lost".to_owned());
        }
        for (dag, promise) in &self.promises {
            let blocks = &self.dags[*dag];
            let is_kept = match promise {
                Promise::Pinned => {
                    store.pin(blocks[0].cid()).await.map_err(failed)?.is_some_and(|row| row.pinned.is_some())
                }
                Promise::Held(id) => store.holds(&[*id]).await.map_err(failed)?.len() == 1,
                Promise::Purged => !has_bytes(&store.shared.options.folder, &blocks[1]),
            };
            if !is_kept {
                return Err(format!("DAG {dag} is not {promise:?}"));
            }
            for block in blocks.iter().filter(|_| *promise != Promise::Purged) {
                store.get(block.cid()).await.map_err(failed)?.ok_or(format!("DAG {dag} lacks a block"))?;
            }
        }
        let damaged = store.scrub_after(Lane::All, 0).await.map_err(failed)?.map_or(0, |step| step.damaged);
        if damaged > 0 { Err(format!("the index names {damaged} damaged blocks")) } else { Ok(()) }
    }

    async fn open(&mut self, image: Image) -> Result<Store, String> {
        let folder = self.disk.power_on(image, self.random.random());
        let store = Store::open(options(&folder)).await.map_err(|error| error.to_string())?;
        store.shared.disks.all()[0].has_holes.store(self.has_holes, Ordering::Relaxed);
        Ok(store)
    }

    /// Returns the number of power cuts.
    async fn run(mut self) -> Result<usize, String> {
        let mut store = self.open(Image::new()).await?;
        let mut cuts = 0;
        let mut steps = Vec::new();
        for _ in 0..STEPS_PER_HISTORY {
            let step = self.step();
            let moment = Some(self.random.random_range(0..80) >> self.random.random_range(0..3));
            let (is_cut, may_fail) = (self.random.random_bool(0.25), self.random.random_bool(0.15));
            steps.push((step, moment, is_cut, may_fail));
            self.disk.state().cut_after = moment.filter(|_| is_cut && !may_fail);
            self.disk.state().fail_after = moment.filter(|_| may_fail);

            let applied = self.apply(&store, step).await;

            self.disk.state().fail_after = None;
            match applied {
                Ok(promise) if self.disk.state().image.is_none() => self.promises.extend(promise),
                Err(error) if !may_fail => return Err(format!("{error}, after {steps:?}")),
                Ok(_) | Err(_) => {}
            }
            // A failed write may look like damage to the index, and then ends the process.
            if is_cut || store.is_index_damaged() {
                self.disk.state().cut();
                store.close().await;
                let image = self.disk.state().image.take().unwrap();
                store = self.open(image).await?;
                cuts += 1;
            }
            self.check(&store).await.map_err(|problem| format!("{problem}, after {steps:?}"))?;
        }

        // Nothing may be left behind.
        let emptied = async {
            for dag in 0..DAGS {
                self.apply(&store, Step::Purge(dag)).await?;
            }
            store.collect(Cutoff::Age(0), Rescued::Expire, u32::MAX, u64::MAX).await?;
            self.apply(&store, Step::Compact).await
        };
        emptied.await.map_err(|error| error.to_string())?;
        store.close().await;
        let left = pack_files(&store.shared.options.folder);
        if left.is_empty() { Ok(cuts) } else { Err(format!("{left:?} stay, after {steps:?}")) }
    }
}

// guarantees: D3
#[tokio::test]
async fn no_power_cut_and_no_failed_write_breaks_a_promise() {
    let Some(disk) = Disk::for_test("store::tests::power_cuts::no_power_cut_and_no_failed_write_breaks_a_promise")
    else {
        return;
    };
    let steps =
        std::env::var("PINFOLD_POWER_CUT_STEPS").map_or(scope().choose(1000, 20_000), |steps| steps.parse().unwrap());
    let first = seed();
    let mut cuts = 0;
    for seed in (0..(steps / STEPS_PER_HISTORY) as u64).map(|number| first.wrapping_add(number)) {
        let outcome = History::new(&disk, seed).run().await;
        cuts += outcome.unwrap_or_else(|problem| panic!("{problem}; repeat this with PINFOLD_CHAOS_SEED={seed}"));
    }
    eprintln!("power cuts: seed {first}, {steps} operations, {cuts} cuts");
}

#[tokio::test]
async fn the_loss_of_each_kind_of_sync_is_noticed() {
    let Some(disk) = Disk::for_test("store::tests::power_cuts::the_loss_of_each_kind_of_sync_is_noticed") else {
        return;
    };
    'kinds: for sync in [Sync::Appended, Sync::Erased, Sync::Folder, Sync::Index] {
        disk.state().ignored = Some(sync);
        for seed in 0..MAX_HISTORIES {
            if let Err(problem) = History::new(&disk, seed).run().await {
                eprintln!("without {sync:?}, history {seed}: {}", problem.split(", after").next().unwrap());
                continue 'kinds;
            }
        }
        panic!("nothing depends on the sync {sync:?}");
    }
}

/// Otherwise, a power cut could bring back the file without its row, or the row without its file.
#[tokio::test]
async fn the_file_of_an_old_block_is_deleted_between_two_syncs_of_the_index() {
    let name = "store::tests::power_cuts::the_file_of_an_old_block_is_deleted_between_two_syncs_of_the_index";
    let Some(disk) = Disk::for_test(name) else { return };
    let store = Store::open(options(&disk.power_on(Image::new(), 0))).await.unwrap();
    let blocks = [unique(0, LARGE)];
    pin(&store, &blocks).await;
    make_old(&store, &blocks).await;
    unpin_each(&store, &blocks).await;
    disk.state().syncs.clear();

    assert_eq!(collect(&store, Cutoff::Age(0)).await, 1);

    assert_eq!(disk.state().syncs, [Sync::Index, Sync::Folder, Sync::Index]);
}
