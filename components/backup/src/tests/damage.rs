//! Checks, repairs and expiry in a target whose files are damaged, unreadable or gone.

use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use super::bad_disk::with_bad_sector;
use super::*;

const SECTOR_BYTES: u64 = 4096;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Zeroed,
    FlippedBit,
    Unreadable,
}

/// Returns the target as it is read from now on.
fn inject(target: &Target, file: &Path, sector: Range<u64>, fault: Fault) -> Target {
    let opened = std::fs::OpenOptions::new().read(true).write(true).open(file).unwrap();
    let mut bytes = vec![0; (sector.end - sector.start) as usize];
    match fault {
        Fault::Zeroed => {}
        Fault::FlippedBit => {
            opened.read_exact_at(&mut bytes, sector.start).unwrap();
            bytes[0] ^= 0x10;
        }
        Fault::Unreadable => return with_bad_sector(target, file, sector),
    }
    opened.write_all_at(&bytes, sector.start).unwrap();
    target.clone()
}

/// Where the data of a block is in a pack.
fn position(pack: &[u8], block: &Block) -> Option<Range<u64>> {
    let section = [&block.cid().to_bytes()[..], block.data()].concat();
    let end = pack.windows(section.len()).position(|window| window == section)? + section.len();
    Some((end - block.data().len()) as u64..end as u64)
}

fn damage_block(target: &Target, pack: &Path, block: &Block) {
    let data = position(&std::fs::read(pack).unwrap(), block).unwrap();
    inject(target, pack, data, Fault::Zeroed);
}

/// Damages each sector of the pack and of its index in each way, and then does all that `ctl backup verify` advises.
#[tokio::test]
async fn a_bad_sector_costs_only_its_blocks_and_no_repair_costs_more() {
    let mut cluster = Cluster::default();
    cluster.pin(1..21, 1000);
    cluster.pin(21..31, 5);
    let all: BTreeSet<Cid> = cluster.blocks.keys().copied().collect();
    let (original, target) = new_target().await;
    let manifest = pushed(&target, &cluster, 7).await.manifest;
    let pack = std::fs::read(&files(original.path(), "blocks")[0]).unwrap();
    let positions: Vec<_> =
        cluster.blocks.values().map(|block| (*block.cid(), position(&pack, block).unwrap())).collect();

    let mut cases = Vec::new();
    for kind in ["blocks", "index"] {
        let size = files(original.path(), kind)[0].metadata().unwrap().len();
        for start in (0..size).step_by(SECTOR_BYTES as usize) {
            for fault in [Fault::Zeroed, Fault::FlippedBit, Fault::Unreadable] {
                cases.push((kind, start..size.min(start + SECTOR_BYTES), fault));
            }
        }
    }
    assert!(cases.len() > 20);

    for (kind, sector, fault) in cases {
        let case = format!("{fault:?} at {sector:?} in {kind}");
        let (folder, target) = copy_of(original.path()).await;
        let target = inject(&target, &files(folder.path(), kind)[0], sector.clone(), fault);
        let before = restorable(&target, &manifest).await;
        for (cid, data) in &positions {
            let is_hit = kind == "blocks" && data.start < sector.end && sector.start < data.end;
            assert!(is_hit || before.contains(cid), "{case}: a block at {data:?} is lost");
        }

        for repair in [false, true, false] {
            let verdict = verified(&target, &manifest, repair).await;
            assert_eq!((verdict.is_complete(), verdict.blocks), (before == all, before.len() as u64), "{case}");
            assert_eq!(restorable(&target, &manifest).await, before, "{case}");
        }
        prune(&target, &keep_all(), &Progress::default()).await.expect(&case);
        assert_eq!(restorable(&target, &manifest).await, before, "{case}: after pruning");

        pushed(&target, &cluster, 7).await;
        prune(&target, &keep_all(), &Progress::default()).await.expect(&case);
        assert!(verified(&target, &manifest, false).await.is_complete(), "{case}");
        assert_eq!(restorable(&target, &manifest).await, all, "{case}: after the next backup");
    }
}

#[tokio::test]
async fn a_bad_sector_in_the_files_that_describe_a_backup_costs_nothing() {
    let name = types::Name { name: "blog".to_owned(), ..Default::default() };
    let mut cluster = Cluster { names: vec![name], ..Cluster::default() };
    for leaf in 0..20 {
        cluster.pin([leaf], 10);
    }
    let (original, target) = new_target().await;
    let manifest = pushed(&target, &cluster, 7).await.manifest;

    let mut cases = Vec::new();
    for file in files(original.path(), "backups").into_iter().chain([original.path().join("pinfold-backups.json")]) {
        let size = file.metadata().unwrap().len();
        let file = file.strip_prefix(original.path()).unwrap().to_owned();
        for start in (0..size).step_by(512) {
            for fault in [Fault::Zeroed, Fault::FlippedBit, Fault::Unreadable] {
                cases.push((file.clone(), start..size.min(start + 512), fault));
            }
        }
    }
    assert!(cases.len() > 50);

    for (file, sector, fault) in cases {
        let case = format!("{fault:?} at {sector:?} in {}", file.display());
        let (folder, target) = copy_of(original.path()).await;
        let target = inject(&target, &folder.path().join(file), sector, fault);
        target.check_present().await.expect(&case);
        assert_eq!(choose(&target, None).await.expect(&case), manifest, "{case}");
        assert!(verified(&target, &manifest, true).await.is_complete(), "{case}");
        prune(&target, &keep_all(), &Progress::default()).await.expect(&case);
        assert_eq!(restorable(&target, &manifest).await.len(), 40, "{case}");
    }
}

#[tokio::test]
async fn an_index_that_is_made_again_has_the_blocks_behind_the_damage() {
    let (folder, target) = new_target().await;
    let mut cluster = Cluster::default();
    cluster.pin(1..41, 1000);
    let manifest = pushed(&target, &cluster, 7).await.manifest;
    inject(&target, &files(folder.path(), "blocks")[0], 8192..12288, Fault::Zeroed);
    std::fs::remove_file(&files(folder.path(), "index")[0]).unwrap();
    assert!(restorable(&target, &manifest).await.len() >= 36);
}

#[tokio::test]
async fn a_pack_that_can_be_read_again_counts_again() {
    let (folder, target) = new_target().await;
    let mut cluster = Cluster::default();
    cluster.pin(1..11, 1000);
    let manifest = pushed(&target, &cluster, 7).await.manifest;
    let faulty = with_bad_sector(&target, &files(folder.path(), "blocks")[0], 0..u64::MAX);
    assert_eq!(verified(&faulty, &manifest, true).await.damaged.into_values().collect::<Vec<_>>(), [11]);

    assert_eq!(restorable(&target, &manifest).await.len(), 11);
    assert!(verified(&target, &manifest, true).await.is_complete());
    assert_eq!(pushed(&target, &cluster, 7).await.uploaded_bytes, 0);
}

#[tokio::test]
async fn of_two_copies_of_a_block_the_intact_one_is_read_and_kept() {
    for damaged_copy in 0..2 {
        let (folder, target) = new_target().await;
        let mut cluster = Cluster::default();
        let root = cluster.pin(1..11, 1000);
        let manifest = pushed(&target, &cluster, 7).await.manifest;
        // An interrupted prune leaves blocks twice.
        let twin = random_name();
        std::fs::copy(&files(folder.path(), "blocks")[0], folder.path().join(pack::pack_path(&twin))).unwrap();
        std::fs::copy(&files(folder.path(), "index")[0], folder.path().join(pack::index_path(&twin, 0))).unwrap();
        damage_block(&target, &files(folder.path(), "blocks")[damaged_copy], &cluster.blocks[&root]);
        assert_eq!(restorable(&target, &manifest).await.len(), 11);

        prune(&target, &keep_all(), &Progress::default()).await.unwrap();
        assert_eq!(restorable(&target, &manifest).await.len(), 11);
    }
}

#[tokio::test]
async fn the_blocks_that_a_repair_by_the_previous_release_has_dropped_come_back() {
    let (folder, target) = new_target().await;
    let mut cluster = Cluster::default();
    cluster.pin(1..11, 1000);
    let manifest = pushed(&target, &cluster, 7).await.manifest;
    let file = &files(folder.path(), "index")[0];
    let mut index = pack::Index::from_file(&std::fs::read(file).unwrap()).unwrap();
    index.entries.truncate(2);
    std::fs::write(file, index.to_file()).unwrap();
    assert_eq!(restorable(&target, &manifest).await.len(), 11);
}

#[tokio::test]
async fn no_backup_expires_in_favour_of_one_that_is_known_to_have_lost_blocks() {
    let (folder, target) = new_target().await;
    let mut cluster = Cluster::default();
    cluster.pin(1..4, 1000);
    let intact = pushed(&target, &cluster, 7).await.manifest;
    let first_packs = files(folder.path(), "blocks");
    cluster.pins.clear();
    cluster.pin(4..7, 1000);
    pushed(&target, &cluster, 7).await;
    let second_pack = files(folder.path(), "blocks").into_iter().find(|pack| !first_packs.contains(pack)).unwrap();
    std::fs::remove_file(second_pack).unwrap();

    let retention = Retention { keep: last(1), cluster_id: None, thorough: true };
    let refused = prune(&target, &retention, &Progress::default()).await.unwrap_err();
    assert!(refused.message.contains("has lost blocks"), "{refused}");
    assert_eq!(restorable(&target, &intact).await.len(), 4);
    assert_eq!(pushed(&target, &cluster, 1).await.pruned.unwrap().backups, 2);
}
