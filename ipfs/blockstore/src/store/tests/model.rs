//! Compares the store with a model that follows the links anew for every question.

use std::collections::{BTreeMap, BTreeSet};

use pinfold_base::disk_label::Label;
use proptest::prelude::*;

use super::disks::{evacuate, notice};
use super::*;
use crate::disks::Leaving;
use crate::store::Presence;

const BLOCKS: usize = 12;
const HOLDS: usize = 2;
/// The folder of the second disk, within that of the first.
const SECOND: &str = "second";

#[derive(Clone, Debug)]
enum Step {
    Put {
        blocks: Vec<usize>,
        hold: Option<usize>,
        /// The disk that is preferred.
        disk: usize,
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
        exposure: Exposure,
    },
    Expose(usize, Exposure),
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
    /// The second disk becomes absent, or comes back.
    PullOrPlug,
    /// It is removed, with its blocks if it is absent, and a new one takes its place.
    ReplaceDisk,
}

fn step() -> impl Strategy<Value = Step> {
    let (block, hold) = (|| 0..BLOCKS, || 0..HOLDS);
    let exposure = || prop_oneof![Just(Exposure::All), Just(Exposure::Root), Just(Exposure::Nothing)];
    prop_oneof![
        8 => (prop::collection::vec(block(), 1..8), prop::option::of(hold()), 0..2_usize)
            .prop_map(|(blocks, hold, disk)| Step::Put { blocks, hold, disk }),
        1 => (block(), hold()).prop_map(|(root, hold)| Step::Hold { root, hold }),
        3 => (hold(), any::<bool>()).prop_map(|(hold, is_finished)| Step::EndHold { hold, is_finished }),
        4 => (block(), prop::bool::weighted(0.2), exposure())
            .prop_map(|(root, is_direct, exposure)| Step::Pin { root, is_direct, exposure }),
        4 => (block(), exposure()).prop_map(|(root, exposure)| Step::Expose(root, exposure)),
        4 => block().prop_map(Step::Unpin),
        4 => prop_oneof![Just(1), Just(100)].prop_map(|limit| Step::Collect { limit }),
        2 => (block(), any::<bool>()).prop_map(|(block, is_deleted)| Step::Damage { block, is_deleted }),
        2 => block().prop_map(Step::Read),
        1 => Just(Step::Scrub),
        1 => Just(Step::Compact),
        1 => block().prop_map(Step::MakeOld),
        1 => Just(Step::EraseRows),
        1 => Just(Step::Crash),
        3 => Just(Step::PullOrPlug),
        1 => Just(Step::ReplaceDisk),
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
    /// The blocks on the second disk while it is absent, and those that were given up with it.
    away: BTreeSet<usize>,
    given_up: BTreeSet<usize>,
    pins: BTreeMap<usize, PinMode>,
    exposures: BTreeMap<usize, Exposure>,
    /// The garbage that has been private when it was last needed, or has never been needed.
    hidden: BTreeSet<usize>,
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

    fn public(&self) -> BTreeSet<usize> {
        let public = self.pins.iter().flat_map(|(root, mode)| match self.exposures[root] {
            Exposure::All => self.below(*root, *mode),
            Exposure::Root => BTreeSet::from([*root]),
            Exposure::Nothing => BTreeSet::new(),
        });
        public.collect()
    }

    /// Strangers get what public pins lead to, nothing else that is needed, and no garbage that was private.
    async fn compare_privacy(&mut self, store: &Store, cids: &[Cid], usable: &BTreeSet<usize>) {
        let public = self.public();
        let needed = &self.stored - &self.garbage();
        self.hidden = &(&self.hidden | &needed) - &public;
        for at in usable - &self.damaged {
            let is_served = store.get_run(&cids[at..=at], Reader::LateStranger).await.unwrap()[0].is_some();
            assert!(!is_served || !self.hidden.contains(&at), "block {at} is exposed");
            assert!(is_served || !public.contains(&at), "block {at} is hidden");
        }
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
        let totals = *store.shared.totals.lock();
        assert_eq!((usage.blocks, totals.bytes, totals.garbage_bytes), expected);
        let cids: Vec<Cid> = self.blocks.iter().map(|block| *block.cid()).collect();
        let presences = store.presence(&cids).await.unwrap();
        // Erasing gives a lost block its old record back, if that is still intact.
        for at in &(&self.away | &self.given_up) | &self.reported {
            if presences[at] != Presence::Damaged && count_intact(store, &self.blocks[at..=at]).await == 1 {
                self.forget_faults(&BTreeSet::from([at]));
            }
        }
        // Erasing reads the neighbours of a record, and may find their damage.
        let gone = &self.away | &self.given_up;
        self.reported.extend((&self.damaged - &gone).into_iter().filter(|at| presences[*at] == Presence::Damaged));
        let usable = &(&self.stored - &self.reported) - &gone;
        self.compare_privacy(store, &cids, &usable).await;
        for (at, presence) in presences.into_iter().enumerate() {
            assert_eq!(presence == Presence::Absent, !self.stored.contains(&at), "block {at}");
            assert_eq!(presence == Presence::Damaged, self.stored.contains(&at) && !usable.contains(&at), "block {at}");
            assert!(presence != Presence::Whole || self.below(at, PinMode::Recursive).is_subset(&usable), "block {at}");
            let pinned = store.pin(self.cid(at)).await.unwrap().and_then(|row| row.pinned);
            assert_eq!(pinned, self.pins.get(&at).copied());
        }
        let damaged = self.pins.iter().filter(|(root, mode)| !self.below(**root, **mode).is_disjoint(&self.reported));
        let damaged: BTreeSet<Cid> = damaged.map(|(root, _)| cids[*root]).collect();
        assert_eq!(store.damaged_pins().await.unwrap().unwrap().into_iter().collect::<BTreeSet<_>>(), damaged);
    }

    async fn read(&mut self, store: &Store, at: usize) {
        let is_gone = self.away.contains(&at) || self.given_up.contains(&at);
        let is_intact = self.stored.contains(&at) && !self.damaged.contains(&at) && !is_gone;
        assert_eq!(count_intact(store, &self.blocks[at..=at]).await, usize::from(is_intact), "block {at}");
        self.reported.extend(self.damaged.get(&at).filter(|_| !is_gone));
    }

    async fn collect(&mut self, store: &Store, limit: u32) {
        let garbage = self.garbage();
        let removed = store.collect(Cutoff::Age(0), Rescued::Expire, limit, u64::MAX).await.unwrap().removed;
        let removed: BTreeSet<usize> = (0..BLOCKS).filter(|at| removed.contains(&Key::of(self.cid(*at)))).collect();
        assert!(
            removed.is_subset(&garbage) && removed.len() == garbage.len().min(limit as usize),
            "{removed:?} of {garbage:?}"
        );
        self.stored = &self.stored - &removed;
        self.forget_faults(&removed);
    }

    fn forget_faults(&mut self, blocks: &BTreeSet<usize>) {
        for set in [&mut self.damaged, &mut self.reported, &mut self.away, &mut self.given_up] {
            set.retain(|at| !blocks.contains(at));
        }
    }

    fn is_at_hand(&self, block: usize) -> bool {
        self.stored.contains(&block) && !self.away.contains(&block) && !self.given_up.contains(&block)
    }

    async fn on_second_disk(&self, store: &Store) -> BTreeSet<usize> {
        let mut found = BTreeSet::new();
        for at in &self.stored {
            let disk = place_of(store, &self.blocks[*at]).await.and_then(|place| store.shared.packs.disk(place.pack));
            if disk.is_some_and(|disk| !disk.status().is_with_index) {
                found.insert(*at);
            }
        }
        found
    }

    async fn pull_or_plug(&mut self, store: &Store) {
        let (disk, pulled) = second_disk(store);
        if pulled.exists() {
            fs::remove_dir(&disk).and_then(|()| fs::rename(pulled, disk)).unwrap();
            self.away.clear();
        } else {
            self.away = self.on_second_disk(store).await;
            fs::rename(&disk, pulled).and_then(|()| fs::create_dir(disk)).unwrap();
        }
        notice(store).await;
    }

    async fn replace_disk(&mut self, store: &Store) {
        let (disk, pulled) = second_disk(store);
        let id = store.shared.disks.all().iter().find(|disk| !disk.status().is_with_index).unwrap().id;
        // A damaged block cannot move.
        let staying = &self.on_second_disk(store).await & &self.damaged;
        if !pulled.exists() {
            self.reported.extend(&staying);
        }
        self.given_up.extend(staying.iter().chain(&std::mem::take(&mut self.away)));
        store.remove_disk(id, Leaving::InAnyCase).await.unwrap();
        evacuate(store).await.unwrap();
        store.drop_disk(id).await.unwrap();
        let _ = fs::remove_dir_all(pulled);
        fs::remove_dir_all(&disk).and_then(|()| fs::create_dir(&disk)).unwrap();
        Label::blank().write(&disk).unwrap();
        store.add_disk(&disk).await.unwrap();
        notice(store).await;
    }
}

/// Its folder, and where it is while it is absent.
fn second_disk(store: &Store) -> (PathBuf, PathBuf) {
    (store.shared.options.folder.join(SECOND), store.shared.options.folder.join("pulled"))
}

async fn open_disks(folder: &TempDir) -> Store {
    let second = folder.path().join(SECOND);
    let disks = if second.exists() { vec![folder.path().to_owned(), second] } else { Vec::new() };
    let store = Store::open(Options { disks, ..options(folder.path()) }).await.unwrap();
    notice(&store).await;
    store
}

async fn run(mut model: Model, steps: Vec<Step>, has_two_disks: bool) {
    let mut folders = vec![tempfile::tempdir().unwrap()];
    if has_two_disks {
        fs::create_dir(folders[0].path().join(SECOND)).unwrap();
        Label::blank().write(&folders[0].path().join(SECOND)).unwrap();
    }
    let mut store = open_disks(&folders[0]).await;
    let mut holds: [Arc<OpenHold>; HOLDS] = std::array::from_fn(|_| store.open_hold());
    for step in steps {
        match step {
            Step::Put { blocks, hold, disk } => {
                for other in store.shared.disks.all() {
                    let is_preferred = other.status().is_with_index == (disk == 0);
                    let later = tokio::time::Instant::now() + Duration::from_secs(3600);
                    other.change(|status| status.refuses_until = (!is_preferred).then_some(later));
                }
                let group = blocks.iter().map(|at| model.blocks[*at].clone()).collect();
                store.enqueue(group, hold.map(|hold| &holds[hold])).await.unwrap().on_disk().await.unwrap();
                model.forget_faults(&blocks.iter().copied().collect());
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
            Step::Pin { root, is_direct, exposure } => {
                let mode = if is_direct { PinMode::Direct } else { PinMode::Recursive };
                store.pin_started(model.cid(root), mode, exposure).await.unwrap();
                if !model.pins.contains_key(&root) {
                    model.exposures.insert(root, exposure);
                }
                assert!(store.pin_done(model.cid(root), mode).await.unwrap());
                model.pins.entry(root).and_modify(|old| *old = if is_direct { *old } else { mode }).or_insert(mode);
            }
            Step::Expose(root, exposure) => {
                store.set_exposure(model.cid(root), exposure).await.unwrap();
                model.exposures.insert(root, exposure);
            }
            Step::Unpin(root) => {
                store.pin_removed(model.cid(root)).await.unwrap();
                model.pins.remove(&root);
            }
            Step::Collect { limit } => model.collect(&store, limit).await,
            Step::Damage { block, is_deleted } if model.is_at_hand(block) => {
                damage(&store, &model.blocks[block], is_deleted).await;
                model.damaged.insert(block);
            }
            Step::Damage { .. } => {}
            Step::Read(block) => model.read(&store, block).await,
            Step::Scrub => {
                scrub(&store).await;
                model.reported.extend(&(&model.damaged - &model.away) - &model.given_up);
            }
            Step::Compact => {
                store.shared.finish_packs().await;
                tidy(&store).await;
            }
            Step::MakeOld(block) if model.is_at_hand(block) && !model.damaged.contains(&block) => {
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
                store = open_disks(folders.last().unwrap()).await;
                holds = std::array::from_fn(|_| store.open_hold());
                model.held = Default::default();
            }
            Step::PullOrPlug if has_two_disks => model.pull_or_plug(&store).await,
            Step::ReplaceDisk if has_two_disks => model.replace_disk(&store).await,
            Step::PullOrPlug | Step::ReplaceDisk => {}
        }
        model.compare(&store).await;
    }
    if second_disk(&store).1.exists() {
        model.pull_or_plug(&store).await;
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
    assert_eq!(pack_files(&second_disk(&store).0), Vec::<PathBuf>::new());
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
        has_two_disks in any::<bool>(),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(run(Model::new(&links), steps, has_two_disks));
    }
}
