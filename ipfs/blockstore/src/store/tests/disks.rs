//! Tests stores with several disks. A disk is a folder here, and is pulled by renaming it.

use pinfold_base::disk_label::{self, Label};
use pinfold_test_support::wait::eventually;

use super::*;
use crate::disks::{Fault, Leaving, Status};
use crate::store::{DiskReport, Presence, Reader, Removal};

/// The folders `index`, and `0`, `1` and so on.
pub struct Machine {
    pub root: TempDir,
    pub disks: Vec<PathBuf>,
}

impl Machine {
    pub fn new(disks: usize) -> Machine {
        let root = tempfile::tempdir().unwrap();
        let disks: Vec<PathBuf> = (0..disks).map(|number| root.path().join(number.to_string())).collect();
        for disk in &disks {
            fs::create_dir(disk).unwrap();
            Label::blank().write(disk).unwrap();
        }
        Machine { root, disks }
    }

    fn options(&self) -> Options {
        Options { disks: self.disks.clone(), ..options(&self.root.path().join("index")) }
    }

    pub async fn open(&self) -> Store {
        Store::open(self.options()).await.unwrap()
    }

    /// Leaves an empty mount point.
    pub fn pull(&self, disk: usize) {
        fs::rename(&self.disks[disk], self.disks[disk].with_extension("pulled")).unwrap();
        fs::create_dir(&self.disks[disk]).unwrap();
    }

    /// Fails if something was written to the mount point.
    pub fn plug(&self, disk: usize) {
        fs::remove_dir(&self.disks[disk]).unwrap();
        fs::rename(self.disks[disk].with_extension("pulled"), &self.disks[disk]).unwrap();
    }

    fn disk_with(&self, block: &Verified) -> usize {
        let with: Vec<usize> = (0..self.disks.len()).filter(|at| has_bytes(&self.disks[*at], block)).collect();
        assert_eq!(with.len(), 1, "{with:?}");
        with[0]
    }
}

/// Returns when the store has seen what its folders have now, and has changed its marks.
pub async fn notice(store: &Store) {
    // Disks that have swapped their folders need a second look.
    for _ in 0..2 {
        store.look_at_disks().await;
    }
    eventually("the marks", || async { store.shared.are_marks_right() }).await;
}

fn dag(number: u64) -> Vec<Verified> {
    let leaves: Vec<_> = (0..6).map(|at| unique(number * 100 + at, if at < 2 { LARGE } else { 1000 })).collect();
    [vec![parent(number as u32, &leaves)], leaves].concat()
}

/// Pins a DAG as a fetch does, in several steps.
async fn fetch(store: &Store, blocks: &[Verified]) {
    let root = blocks[0].cid();
    store.pin_started(root, PinMode::Recursive, Exposure::All).await.unwrap();
    for step in blocks.chunks(2) {
        store.enqueue_for(step.to_vec(), root).await.unwrap().on_disk().await.unwrap();
    }
    assert!(store.pin_done(root, PinMode::Recursive).await.unwrap());
}

/// Two DAGs that were fetched at the same time, and so lie on the disks 0 and 1.
async fn one_on_each(machine: &Machine, store: &Store) -> [Vec<Verified>; 2] {
    let mut dags = [dag(1), dag(2)];
    tokio::join!(fetch(store, &dags[0]), fetch(store, &dags[1]));
    dags.sort_by_key(|dag| machine.disk_with(&dag[1]));
    for (disk, dag) in dags.iter().enumerate() {
        assert!(dag[1..].iter().all(|block| machine.disk_with(block) == disk));
    }
    dags
}

async fn report(store: &Store, folder: &Path) -> DiskReport {
    store.disk_reports().await.unwrap().into_iter().find(|report| report.folder == folder).unwrap()
}

async fn broken(store: &Store) -> Vec<Cid> {
    store.broken_pins(None, 100).await.unwrap().0
}

pub async fn evacuate(store: &Store) -> crate::Result<()> {
    store.evacuate(&mut Worker::in_steps("evacuation", "block").begin().await).await
}

#[tokio::test]
async fn an_absent_disk_costs_only_its_pins_is_waited_for_and_counts_again_without_a_read() {
    let machine = Machine::new(2);
    let store = machine.open().await;
    let [lost, kept] = one_on_each(&machine, &store).await;
    damage(&store, &lost[3], false).await;
    assert_eq!(count_intact(&store, &lost).await, lost.len() - 1);

    machine.pull(0);
    // The read finds out.
    assert_eq!((count_intact(&store, &lost).await, count_intact(&store, &kept).await), (0, kept.len()));
    notice(&store).await;

    assert_eq!(broken(&store).await, [*lost[0].cid()]);
    assert!(store.awaited_disk(lost[0].cid(), PinMode::Recursive).await.unwrap().is_some());
    assert_eq!(store.awaited_disk(kept[0].cid(), PinMode::Recursive).await.unwrap(), None);
    assert_eq!(report(&store, &machine.disks[0]).await.failure.unwrap().fault, Fault::Vanished);
    fetch(&store, &dag(3)).await;
    assert_eq!(collect(&store, Cutoff::Age(0)).await, 0);

    machine.plug(0);
    notice(&store).await;
    let presences = store.presence(&[*lost[1].cid(), *lost[3].cid()]).await.unwrap();
    assert_eq!(presences, [Presence::Whole, Presence::Damaged], "real damage stays known");
}

#[tokio::test]
async fn the_wait_for_a_disk_does_not_begin_again_at_a_restart() {
    let machine = Machine::new(2);
    let store = machine.open().await;
    let [lost, _] = one_on_each(&machine, &store).await;
    store.close().await;
    machine.pull(0);

    let store = Store::open(Options { grace: Duration::ZERO, ..machine.options() }).await.unwrap();
    notice(&store).await;
    store.close().await;
    let store = machine.open().await;
    notice(&store).await;

    assert_eq!(store.awaited_disk(lost[0].cid(), PinMode::Recursive).await.unwrap(), None);
    fetch(&store, &lost).await;
    assert_eq!((broken(&store).await, machine.disk_with(&lost[1])), (Vec::new(), 1));
}

#[tokio::test]
async fn the_usage_keeps_the_working_disk_when_garbage_of_an_absent_one_goes() {
    let machine = Machine::new(2);
    let store = machine.open().await;
    let [lost, _] = one_on_each(&machine, &store).await;
    machine.pull(0);
    notice(&store).await;
    store.disk_reports().await.unwrap();

    unpin_each(&store, &lost[..1]).await;
    collect(&store, Cutoff::Age(0)).await;

    assert!(store.usage().bytes > 2 * LARGE as u64, "{:?}", store.usage());
}

#[tokio::test]
async fn an_upload_whose_disk_is_pulled_goes_on_but_is_not_whole() {
    let machine = Machine::new(2);
    let store = machine.open().await;
    let (blocks, hold) = (dag(1), store.open_hold());
    put(&store, &blocks[1..3], &hold).await;
    let disk = machine.disk_with(&blocks[1]);
    store.shared.finish_packs().await;

    machine.pull(disk);
    put(&store, &blocks[3..], &hold).await;
    put(&store, &blocks[..1], &hold).await;

    assert!(!store.become_whole(&[*blocks[0].cid()]).await.unwrap());
    put(&store, &blocks[1..3], &hold).await;
    assert!(store.become_whole(&[*blocks[0].cid()]).await.unwrap());
    machine.plug(disk);
}

#[tokio::test]
async fn a_purge_reaches_an_absent_disk_when_it_is_back() {
    let machine = Machine::new(2);
    let store = machine.open().await;
    let [purged, _] = one_on_each(&machine, &store).await;
    machine.pull(0);
    store.pin_removed(purged[0].cid()).await.unwrap();

    store.shared.finish_packs().await;
    collect(&store, Cutoff::Age(0)).await;
    notice(&store).await;
    tidy(&store).await;
    assert!(store.warning().unwrap().contains("works again"));

    machine.plug(0);
    notice(&store).await;
    tidy(&store).await;
    assert_eq!((store.warning(), pack_files(&machine.disks[0])), (None, Vec::new()));
}

#[tokio::test]
async fn replaced_blocks_are_not_erased_from_a_returned_disk_if_their_new_disk_is_lost() {
    let machine = Machine::new(2);
    let store = machine.open().await;
    let [moved, _] = one_on_each(&machine, &store).await;
    machine.pull(0);
    notice(&store).await;
    fetch(&store, &moved).await;
    machine.pull(1);
    notice(&store).await;

    machine.plug(0);
    notice(&store).await;
    tidy(&store).await;

    assert_eq!(count_intact(&store, &moved).await, moved.len());
    assert!(!broken(&store).await.contains(moved[0].cid()));
}

#[tokio::test]
async fn an_old_file_is_used_again_if_the_new_copy_of_its_block_is_damaged() {
    let folder = tempfile::tempdir().unwrap();
    let (store, blocks) = (open(&folder).await, dag(1));
    fetch(&store, &blocks).await;
    let path = files(&store).path(&Key::of(blocks[1].cid()));
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, blocks[1].data()).unwrap();
    damage(&store, &blocks[1], false).await;

    store.adopt_files(&mut Worker::in_steps("scrub", "block").begin().await).await.unwrap();

    assert_eq!(count_intact(&store, &blocks).await, blocks.len());
}

#[tokio::test]
async fn pins_are_tried_again_when_a_disk_returns_that_a_rebuild_has_missed() {
    let machine = Machine::new(2);
    let store = machine.open().await;
    let [missed, _] = one_on_each(&machine, &store).await;
    store.close().await;
    fs::remove_dir_all(machine.root.path().join("index")).unwrap();
    machine.pull(0);
    let store = machine.open().await;
    adopt(&store).await;
    machine.plug(0);
    notice(&store).await;
    let before = store.disk_events().borrow().returns;

    tidy(&store).await;

    assert_eq!(count_intact(&store, &missed).await, missed.len());
    assert!(store.disk_events().borrow().returns > before);
}

#[tokio::test]
async fn disks_may_swap_their_folders_while_the_store_runs_or_not() {
    let machine = Machine::new(2);
    let mut store = machine.open().await;
    let blocks = one_on_each(&machine, &store).await.concat();
    for is_running in [true, false] {
        if !is_running {
            store.close().await;
        }
        let aside = machine.root.path().join("aside");
        for (from, to) in
            [(&machine.disks[0], &aside), (&machine.disks[1], &machine.disks[0]), (&aside, &machine.disks[1])]
        {
            fs::rename(from, to).unwrap();
        }
        if !is_running {
            store = machine.open().await;
        }
        notice(&store).await;
        assert_eq!((count_intact(&store, &blocks).await, broken(&store).await), (blocks.len(), Vec::new()));
    }
}

#[tokio::test]
async fn a_lost_index_or_label_costs_no_block() {
    let machine = Machine::new(2);
    let store = machine.open().await;
    let blocks = one_on_each(&machine, &store).await.concat();
    store.close().await;

    fs::write(machine.disks[0].join(disk_label::FILE), "damaged").unwrap();
    let store = machine.open().await;
    assert_eq!(count_intact(&store, &blocks).await, blocks.len());
    store.close().await;

    fs::remove_dir_all(machine.root.path().join("index")).unwrap();
    let stranger = Store::open(Options { peer: "stranger".to_owned(), ..machine.options() }).await.unwrap();
    assert!(!stranger.has_working_disk());
    stranger.close().await;
    let predecessors = Predecessors::new(|owner| owner.peer == "own");
    let store = Store::open(Options { peer: "heir".to_owned(), predecessors, ..machine.options() }).await.unwrap();
    adopt(&store).await;
    assert_eq!((count_intact(&store, &blocks).await, collect(&store, Cutoff::Age(0)).await), (blocks.len(), 0));
    assert!(store.get_run(&[*blocks[0].cid()], Reader::Stranger).await.unwrap()[0].is_none());
    let owner = || Label::read(&machine.disks[0]).unwrap().unwrap().peer;
    assert_eq!(owner(), "own", "the heir may never join");
    store.set_cluster("cluster").await.unwrap();
    assert_eq!(owner(), "heir");
}

#[tokio::test]
async fn inherited_blocks_outlast_a_pin_and_a_rebuild_until_they_are_dropped() {
    let machine = Machine::new(2);
    let store = machine.open().await;
    let blocks = one_on_each(&machine, &store).await;
    assert!(store.drop_inherited().await.is_err());
    store.close().await;
    let rebuild = async || {
        fs::remove_dir_all(machine.root.path().join("index")).unwrap();
        let predecessors = Predecessors::new(|owner| owner.peer == "own");
        let store = Store::open(Options { peer: "heir".to_owned(), predecessors, ..machine.options() }).await.unwrap();
        adopt(&store).await;
        store.set_cluster("cluster").await.unwrap();
        store
    };
    let store = rebuild().await;
    assert_eq!(store.earlier_peers().await.unwrap(), ["own"]);
    store.close().await;
    let store = rebuild().await;
    store.set_reclaiming(true);
    fetch(&store, &blocks[0]).await;
    store.pin_removed(blocks[0][0].cid()).await.unwrap();
    store.settle().await.unwrap();
    let collect_all =
        async || store.collect(Cutoff::Age(0), Rescued::Release, 100, u64::MAX).await.unwrap().removed.len();

    assert_eq!((collect_all().await, store.usage().reclaimable_bytes), (0, 0));

    store.drop_inherited().await.unwrap();
    assert_eq!(collect_all().await, blocks.concat().len());
    assert!(!Label::read(&machine.disks[0]).unwrap().unwrap().has_inherited);
}

#[tokio::test]
async fn own_disks_without_their_index_count_as_inherited_only_in_another_cluster() {
    for (cluster, has_run_before, is_inherited) in [("a1", false, false), ("b2", false, true), ("b2", true, true)] {
        let machine = Machine::new(2);
        let store = machine.open().await;
        one_on_each(&machine, &store).await;
        store.set_cluster("a1").await.unwrap();
        store.close().await;
        fs::remove_dir_all(machine.root.path().join("index")).unwrap();
        let store = machine.open().await;
        adopt(&store).await;
        if has_run_before {
            store.set_cluster("a1").await.unwrap();
        }
        store.close().await;

        let store = machine.open().await;
        store.set_cluster(cluster).await.unwrap();

        assert_eq!(store.keeps_inherited().await.unwrap(), is_inherited, "{cluster}");
    }
}

#[tokio::test]
async fn a_disk_that_another_peer_has_taken_over_is_not_taken_back() {
    let machine = Machine::new(2);
    let store = machine.open().await;
    let [kept, taken] = one_on_each(&machine, &store).await;
    store.close().await;
    let label = Label { peer: "heir".to_owned(), ..Label::read(&machine.disks[1]).unwrap().unwrap() };
    label.write(&machine.disks[1]).unwrap();

    let store = machine.open().await;
    store.set_cluster("cluster").await.unwrap();

    assert_eq!((count_intact(&store, &kept).await, count_intact(&store, &taken).await), (kept.len(), 0));
    assert_eq!(Label::read(&machine.disks[1]).unwrap(), Some(label));
}

#[tokio::test]
async fn the_disk_of_another_peer_and_a_copy_of_an_own_one_are_left_alone() {
    let (machine, other) = (Machine::new(2), Machine::new(1));
    let theirs = Store::open(Options { peer: "other".to_owned(), ..other.options() }).await.unwrap();
    fetch(&theirs, &dag(7)).await;
    theirs.close().await;
    let store = machine.open().await;
    let [own, _] = one_on_each(&machine, &store).await;
    let copy = machine.root.path().join("copy");
    assert!(std::process::Command::new("cp").arg("-r").args([&machine.disks[0], &copy]).status().unwrap().success());

    for (folder, why) in [(&other.disks[0], "belongs to the peer other"), (&copy, "a copy of")] {
        let before = pack_files(folder);
        for refusal in [store.label_disk(folder).await, store.add_disk(folder).await] {
            assert!(refusal.clone().unwrap_err().to_string().contains(why), "{refusal:?}");
        }
        tidy(&store).await;
        assert_eq!(pack_files(folder), before);
    }
    assert_eq!(count_intact(&store, &own).await, own.len());
}

#[tokio::test]
async fn a_disk_leaves_with_its_old_files_and_garbage_but_not_with_a_needed_block_that_it_cannot_read() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&folder).await;
    let (pinned, garbage) = (dag(1), dag(2));
    fetch(&store, &pinned).await;
    store.enqueue(garbage.clone(), None).await.unwrap().on_disk().await.unwrap();
    make_old(&store, &pinned[1..2]).await;
    damage(&store, &pinned[4], false).await;
    let first = store.disk_reports().await.unwrap()[0].id;
    assert!(store.remove_disk(first, Leaving::WhenMoved).await.unwrap_err().to_string().contains("last working disk"));
    let new = tempfile::tempdir().unwrap();
    store.label_disk(new.path()).await.unwrap();
    store.add_disk(new.path()).await.unwrap();

    store.remove_disk(first, Leaving::WhenMoved).await.unwrap();

    assert!(evacuate(&store).await.unwrap_err().to_string().contains("1 of its blocks"));
    assert_eq!(report(&store, folder.path()).await.removal, Some(Removal::Running));
    fetch(&store, &pinned).await;
    evacuate(&store).await.unwrap();
    assert_eq!(report(&store, folder.path()).await.removal, Some(Removal::Done));
    store.drop_disk(first).await.unwrap();
    let all = [pinned, garbage].concat();
    assert!(all[1..7].iter().all(|block| has_bytes(new.path(), block) && !has_bytes(folder.path(), block)));
    assert!(!crate::files::has_entries(&folder.path().join("blocks")).unwrap());
    assert_eq!((count_intact(&store, &all).await, scrub(&store).await), (all.len(), 0));
}

#[tokio::test]
async fn a_removed_dead_disk_brings_its_blocks_back_when_it_is_added_again() {
    let machine = Machine::new(2);
    let store = machine.open().await;
    let [lost, _] = one_on_each(&machine, &store).await;
    let dead = report(&store, &machine.disks[0]).await.id;
    assert!(store.needs_disk(lost[0].cid(), PinMode::Recursive, dead).await.unwrap());
    machine.pull(0);
    notice(&store).await;

    store.remove_disk(dead, Leaving::WhenMoved).await.unwrap();
    evacuate(&store).await.unwrap();
    assert_eq!(report(&store, &machine.disks[0]).await.removal, Some(Removal::Running), "nothing has moved");
    store.remove_disk(dead, Leaving::InAnyCase).await.unwrap();
    evacuate(&store).await.unwrap();
    store.drop_disk(dead).await.unwrap();
    tidy(&store).await;
    assert_eq!((store.disk_reports().await.unwrap().len(), broken(&store).await), (1, vec![*lost[0].cid()]));

    machine.plug(0);
    store.label_disk(&machine.disks[0]).await.unwrap();
    store.add_disk(&machine.disks[0]).await.unwrap();
    notice(&store).await;
    tidy(&store).await;
    assert_eq!((count_intact(&store, &lost).await, broken(&store).await), (lost.len(), Vec::new()));
}

#[tokio::test]
async fn two_folders_on_one_file_system_count_once() {
    let machine = Machine::new(3);
    let store = Store::open(Options { storage_max_bytes: None, ..machine.options() }).await.unwrap();
    let size_bytes = pinfold_base::disk::Disk::of(machine.root.path()).unwrap().size_bytes;
    assert_eq!(store.usage().disk.unwrap().size_bytes, size_bytes);
    assert_eq!(report(&store, &machine.disks[2]).await.shares_with.as_ref(), Some(&machine.disks[0]));
}

#[tokio::test]
async fn a_block_that_is_collected_while_its_upload_waits_for_the_disk_is_written_again() {
    let machine = Machine::new(1);
    let store = machine.open().await;
    let (block, hold) = (unique(1, 1000), store.open_hold());
    store.enqueue(vec![block.clone()], None).await.unwrap().on_disk().await.unwrap();
    let disk = store.shared.disks.all().remove(0);
    let (placing, completed) = (store.shared.placing(&disk).await, disk.completed());

    let enqueued = store.enqueue(vec![block.clone()], Some(&hold)).await.unwrap();
    eventually("the comparison with the old copy", || async { disk.completed() > completed }).await;
    assert_eq!(store.collect(Cutoff::Age(0), Rescued::Expire, 1, u64::MAX).await.unwrap().removed.len(), 1);
    drop(placing);

    enqueued.on_disk().await.unwrap();
    tidy(&store).await;
    assert_eq!(count_intact(&store, &[block]).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_disks_that_get_the_same_blocks_at_once_keep_one_copy() {
    let machine = Machine::new(2);
    let store = machine.open().await;
    let blocks: Vec<Verified> = (0..40).map(|number| unique(number, 5000)).collect();
    let holds = [store.open_hold(), store.open_hold()];
    for step in blocks.chunks(2) {
        tokio::join!(put(&store, step, &holds[0]), put(&store, step, &holds[1]));
    }
    tidy(&store).await;
    for block in &blocks {
        machine.disk_with(block);
    }
    assert_eq!((count_intact(&store, &blocks).await, scrub(&store).await), (blocks.len(), 0));
    assert!(store.shared.disks.all().iter().all(|disk| disk.get(Status::takes_blocks)));
}
