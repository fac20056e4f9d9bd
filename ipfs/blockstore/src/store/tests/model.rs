//! Compares the store with a model that follows the links anew for every question.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::store::Presence;

const BLOCKS: usize = 12;
const HOLDS: usize = 2;

#[derive(Clone, Debug)]
enum Step {
    Put {
        blocks: Vec<usize>,
        hold: Option<usize>,
    },
    Hold {
        root: usize,
        hold: usize,
    },
    EndHold {
        hold: usize,
        is_finished: bool,
    },
    Pin {
        root: usize,
        is_direct: bool,
    },
    Unpin(usize),
    Collect {
        limit: u32,
    },
    Damage {
        block: usize,
        is_deleted: bool,
    },
    Read(usize),
    Scrub,
    Compact,
    MakeOld(usize),
    /// What follows a purge.
    EraseRows,
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    let (block, hold) = (|| 0..BLOCKS, || 0..HOLDS);
    prop_oneof![
        8 => (prop::collection::vec(block(), 1..8), prop::option::of(hold())).prop_map(|(blocks, hold)| Step::Put { blocks, hold }),
        1 => (block(), hold()).prop_map(|(root, hold)| Step::Hold { root, hold }),
        3 => (hold(), any::<bool>()).prop_map(|(hold, is_finished)| Step::EndHold { hold, is_finished }),
        4 => (block(), prop::bool::weighted(0.2)).prop_map(|(root, is_direct)| Step::Pin { root, is_direct }),
        4 => block().prop_map(Step::Unpin),
        4 => prop_oneof![Just(1), Just(100)].prop_map(|limit| Step::Collect { limit }),
        2 => (block(), any::<bool>()).prop_map(|(block, is_deleted)| Step::Damage { block, is_deleted }),
        2 => block().prop_map(Step::Read),
        1 => Just(Step::Scrub),
        1 => Just(Step::Compact),
        1 => block().prop_map(Step::MakeOld),
        1 => Just(Step::EraseRows),
        1 => Just(Step::Crash),
    ]
}

#[derive(Default)]
struct Model {
    blocks: Vec<Verified>,
    children: Vec<Vec<usize>>,
    stored: BTreeSet<usize>,
    damaged: BTreeSet<usize>,
    /// The damage that the store has seen.
    reported: BTreeSet<usize>,
    pins: BTreeMap<usize, PinMode>,
    held: [BTreeSet<usize>; HOLDS],
}

impl Model {
    /// The first five blocks are leaves. The others have links to earlier blocks.
    fn new(choices: &[Vec<usize>]) -> Model {
        let mut model = Model::default();
        for (at, choices) in choices.iter().enumerate() {
            let children: Vec<usize> = choices.iter().filter(|_| at >= 5).map(|choice| choice % at).collect();
            model.blocks.push(match at {
                0..5 => leaf(at as u32, if at < 2 { LARGE } else { 100 + at }),
                _ => parent(at as u32, children.iter().map(|child| &model.blocks[*child])),
            });
            model.children.push(children);
        }
        model
    }

    fn below(&self, root: usize, mode: PinMode) -> BTreeSet<usize> {
        let children = self.children[root].iter().filter(|_| mode == PinMode::Recursive && self.stored.contains(&root));
        children.flat_map(|child| self.below(*child, mode)).chain([root]).collect()
    }

    fn garbage(&self) -> BTreeSet<usize> {
        let held = self.held.iter().flatten().map(|root| (root, &PinMode::Recursive));
        let needed = self.pins.iter().chain(held).flat_map(|(root, mode)| self.below(*root, *mode));
        &self.stored - &needed.collect()
    }

    fn bytes(&self, blocks: &BTreeSet<usize>) -> u64 {
        blocks.iter().map(|at| self.blocks[*at].data().len() as u64).sum()
    }

    fn cid(&self, at: usize) -> &Cid {
        self.blocks[at].cid()
    }

    async fn compare(&mut self, store: &Store) {
        store.release_dropped().await.unwrap();
        store.settle().await.unwrap();
        let usage = store.usage();
        let expected = (self.stored.len() as u64, self.bytes(&self.stored), self.bytes(&self.garbage()));
        assert_eq!((usage.blocks, usage.bytes, usage.garbage_bytes), expected);
        let cids: Vec<Cid> = self.blocks.iter().map(|block| *block.cid()).collect();
        let presences = store.presence(&cids).await.unwrap();
        // Erasing reads the neighbours of a record, and may find their damage.
        self.reported.extend(self.damaged.iter().filter(|at| presences[**at] == Presence::Damaged));
        let usable = &self.stored - &self.reported;
        for (at, presence) in presences.into_iter().enumerate() {
            assert_eq!(presence == Presence::Absent, !self.stored.contains(&at), "block {at}");
            assert_eq!(presence == Presence::Damaged, self.reported.contains(&at), "block {at}");
            assert!(presence != Presence::Whole || self.below(at, PinMode::Recursive).is_subset(&usable), "block {at}");
            let pinned = store.pin(self.cid(at)).await.unwrap().and_then(|row| row.pinned);
            assert_eq!(pinned, self.pins.get(&at).copied());
        }
        let damaged = self.pins.iter().filter(|(root, mode)| !self.below(**root, **mode).is_disjoint(&self.reported));
        let damaged: BTreeSet<Cid> = damaged.map(|(root, _)| cids[*root]).collect();
        assert_eq!(store.damaged_pins().await.unwrap().unwrap().into_iter().collect::<BTreeSet<_>>(), damaged);
    }

    async fn read(&mut self, store: &Store, at: usize) {
        let is_intact = self.stored.contains(&at) && !self.damaged.contains(&at);
        assert_eq!(count_intact(store, &self.blocks[at..=at]).await, usize::from(is_intact), "block {at}");
        self.reported.extend(self.damaged.get(&at));
    }

    async fn collect(&mut self, store: &Store, limit: u32) {
        let garbage = self.garbage();
        let removed = store.collect(Cutoff::Age(0), Rescued::Expire, limit, u64::MAX).await.unwrap().removed;
        let removed: BTreeSet<usize> = (0..BLOCKS).filter(|at| removed.contains(&Key::of(self.cid(*at)))).collect();
        assert!(
            removed.is_subset(&garbage) && removed.len() == garbage.len().min(limit as usize),
            "{removed:?} of {garbage:?}"
        );
        for set in [&mut self.stored, &mut self.damaged, &mut self.reported] {
            set.retain(|at| !removed.contains(at));
        }
    }
}

async fn run(mut model: Model, steps: Vec<Step>) {
    let mut folders = vec![tempfile::tempdir().unwrap()];
    let mut store = open(&folders[0]).await;
    let mut holds: [Arc<OpenHold>; HOLDS] = std::array::from_fn(|_| store.open_hold());
    for step in steps {
        match step {
            Step::Put { blocks, hold } => {
                let group = blocks.iter().map(|at| model.blocks[*at].clone()).collect();
                store.enqueue(group, hold.map(|hold| &holds[hold])).await.unwrap().on_disk().await.unwrap();
                model.damaged.retain(|at| !blocks.contains(at));
                model.reported.retain(|at| !blocks.contains(at));
                model.stored.extend(&blocks);
                hold.into_iter().for_each(|hold| model.held[hold].extend(&blocks));
            }
            Step::Hold { root, hold } => {
                store.hold(&holds[hold], &[*model.cid(root)]).await.unwrap();
                model.held[hold].extend(model.stored.get(&root));
            }
            Step::EndHold { hold, is_finished } => {
                let ended = std::mem::replace(&mut holds[hold], store.open_hold());
                if is_finished {
                    store.end_holds(&[ended.id()], Release::Expired).await.unwrap();
                }
                model.held[hold].clear();
            }
            Step::Pin { root, is_direct } => {
                let mode = if is_direct { PinMode::Direct } else { PinMode::Recursive };
                store.pin_started(model.cid(root), mode).await.unwrap();
                assert!(store.pin_done(model.cid(root), mode).await.unwrap());
                model.pins.entry(root).and_modify(|old| *old = if is_direct { *old } else { mode }).or_insert(mode);
            }
            Step::Unpin(root) => {
                store.pin_removed(model.cid(root)).await.unwrap();
                model.pins.remove(&root);
            }
            Step::Collect { limit } => model.collect(&store, limit).await,
            Step::Damage { block, is_deleted } if model.stored.contains(&block) => {
                damage(&store, &model.blocks[block], is_deleted).await;
                model.damaged.insert(block);
            }
            Step::Damage { .. } => {}
            Step::Read(block) => model.read(&store, block).await,
            Step::Scrub => {
                scrub(&store).await;
                model.reported.clone_from(&model.damaged);
            }
            Step::Compact => {
                store.shared.finish_packs().await;
                tidy(&store).await;
            }
            Step::MakeOld(block) if !model.damaged.contains(&block) => {
                make_old(&store, &model.blocks[block..=block]).await
            }
            Step::MakeOld(_) => {}
            Step::EraseRows => {
                store.shared.note_purge(&mut store.shared.database.writer.acquire().await.unwrap()).await.unwrap();
                store.erase_purged_rows(&mut Worker::in_steps("compaction", "block").begin().await).await.unwrap();
            }
            Step::Crash => {
                folders.push(crash_image(&store).await);
                store.close().await;
                store = open(folders.last().unwrap()).await;
                holds = std::array::from_fn(|_| store.open_hold());
                model.held = Default::default();
            }
        }
        model.compare(&store).await;
    }
    for block in 0..BLOCKS {
        model.read(&store, block).await;
    }
    // The scrub counts all links again.
    scrub(&store).await;
    // In the end, nothing may be left behind.
    drop(holds);
    for root in model.pins.keys() {
        store.pin_removed(model.cid(*root)).await.unwrap();
    }
    collect(&store, Cutoff::Age(0)).await;
    tidy(&store).await;
    assert_eq!(pack_files(folders.last().unwrap().path()), Vec::<PathBuf>::new());
    let rows = "SELECT (SELECT count(*) FROM blocks), (SELECT count(*) FROM nodes), (SELECT count(*) FROM links), (SELECT count(*) FROM small)
        + (SELECT count(*) FROM records) + (SELECT count(*) FROM doomed) + (SELECT count(*) FROM packs)";
    let rows: (i64, i64, i64, i64) = sqlx::query_as(rows).fetch_one(&store.shared.database.readers).await.unwrap();
    assert_eq!(rows, (0, 0, 0, 0));
    assert!(model.blocks.iter().all(|block| !files(&store).path(&Key::of(block.cid())).exists()));
    store.close().await;
}

proptest! {
    #![proptest_config(ProptestConfig { cases: std::env::var("PROPTEST_CASES").map_or(64, |cases| cases.parse().unwrap()), max_shrink_time: 20_000, ..ProptestConfig::default() })]

    // guarantees: D3, I12
    #[test]
    fn the_store_agrees_with_a_simple_model(
        links in prop::collection::vec(prop::collection::vec(0..BLOCKS, 1..4), BLOCKS),
        steps in prop::collection::vec(step(), 1..60),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(run(Model::new(&links), steps));
    }
}
