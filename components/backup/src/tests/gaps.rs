//! A backup knows which blocks it has never had, and so tells them from those that it has lost.

use super::*;

/// Deletes the pack with this block, and its index. Returns what was deleted.
fn take_away(folder: &Path, cid: &Cid) -> Vec<(PathBuf, Vec<u8>)> {
    let section = cid.to_bytes();
    let has_block = |index: &PathBuf| {
        let entries = pack::Index::from_file(&std::fs::read(index).unwrap()).unwrap().entries;
        entries.iter().any(|entry| entry.cid == section)
    };
    let index = files(folder, "index").into_iter().find(has_block).unwrap();
    let pack = folder.join(pack::pack_path(index.file_name().unwrap().to_str().unwrap()));
    let taken = vec![(index.clone(), std::fs::read(&index).unwrap()), (pack.clone(), std::fs::read(&pack).unwrap())];
    std::fs::remove_file(index).unwrap();
    std::fs::remove_file(pack).unwrap();
    taken
}

/// Makes a backup look like one of 0.3.0, which has only the numbers of its gaps.
fn without_list_of_gaps(folder: &Path, manifest: &Manifest) -> Manifest {
    let mut json = serde_json::to_value(manifest).unwrap();
    json.as_object_mut().unwrap().remove("gaps_sha256");
    std::fs::write(folder.join(format!("backups/{}.json", manifest.name)), json.to_string()).unwrap();
    std::fs::remove_file(folder.join(format!("backups/{}.json.spare", manifest.name))).unwrap();
    serde_json::from_value(json).unwrap()
}

#[tokio::test]
async fn a_pin_that_was_backed_up_before_the_pinset_called_it_stored_can_be_lost() {
    for has_unfinished_pin in [false, true] {
        let (folder, target) = new_target().await;
        let mut cluster = Cluster::default();
        let recent = cluster.pin(0..3, 10);
        cluster.pins[0].stored = false;
        if has_unfinished_pin {
            let unfinished = cluster.pin(3..6, 10);
            cluster.pins[1].stored = false;
            cluster.blocks.remove(&unfinished);
        }
        let manifest = pushed(&target, &cluster, 1).await.manifest;
        assert!(verified(&target, &manifest, false).await.is_complete());

        take_away(folder.path(), &recent);
        assert_eq!(verified(&target, &manifest, false).await.missing.pins, [recent].into());
        let old = without_list_of_gaps(folder.path(), &manifest);
        assert!(verified(&target, &old, false).await.missing.pins.contains(&recent));
    }
}

#[tokio::test]
async fn a_backup_stays_complete_when_a_later_one_has_more_of_its_unfinished_pin() {
    let (_folder, target) = new_target().await;
    let mut cluster = Cluster::default();
    let unfinished = cluster.pin(0..3, 10);
    cluster.pins[0].stored = false;
    let root = cluster.blocks.remove(&unfinished).unwrap();
    cluster.blocks.clear();
    let first = pushed(&target, &cluster, 7).await.manifest;
    cluster.blocks.insert(unfinished, root);
    pushed(&target, &cluster, 7).await;

    let verdict = verified(&target, &first, false).await;
    assert_eq!((verdict.is_complete(), verdict.blocks, verdict.unfinished.blocks), (true, 1, 3));
    prune(&target, &keep_all(), &Progress::default()).await.unwrap();
    assert_eq!(restorable(&target, &first).await, [unfinished].into());
}

#[tokio::test]
async fn nothing_is_deleted_below_a_new_gap_although_an_old_one_has_been_filled() {
    for is_old in [false, true] {
        let (folder, target) = new_target().await;
        let mut cluster = Cluster::default();
        cluster.pin(0..3, 1000);
        pushed(&target, &cluster, 1).await;
        // Its root goes into a new pack, and the blocks below it stay in the first one.
        cluster.pins.clear();
        let reordered = cluster.pin([2, 1, 0], 1000);
        let late = cluster.pin([], 0);
        cluster.pins[1].stored = false;
        let late_block = cluster.blocks.remove(&late).unwrap();
        let mut kept = pushed(&target, &cluster, 1).await.manifest;
        if is_old {
            kept = without_list_of_gaps(folder.path(), &kept);
        }
        let taken = take_away(folder.path(), &reordered);

        cluster.pins.remove(0);
        cluster.blocks.insert(late, late_block);
        pushed(&target, &cluster, 7).await;
        match prune(&target, &keep_all(), &Progress::default()).await {
            Ok(pruned) => assert!(is_old && pruned.blocks_kept_for == Some(kept.name.clone())),
            Err(refused) => assert!(!is_old && refused.message.contains("has lost blocks"), "{refused}"),
        }
        for (file, bytes) in taken {
            std::fs::write(file, bytes).unwrap();
        }
        assert_eq!(restorable(&target, &kept).await.len(), 5, "a backup of 0.3.0: {is_old}");
    }
}

#[tokio::test]
async fn a_gap_that_a_later_backup_knows_of_is_still_a_loss_of_an_earlier_one() {
    let (folder, target) = new_target().await;
    let mut cluster = Cluster::default();
    let link = |cid: Cid| format!("[{{\"/\":\"{cid}\"}}]").into_bytes();
    // Each level gets a pack of its own.
    let mut levels = vec![cluster.pin(0..3, 1000)];
    let mut whole = pushed(&target, &cluster, 7).await.manifest;
    for level in 0..2 {
        levels.push(cluster.store(codec::DAG_JSON, link(levels[level])));
        cluster.pins[0].cid = levels[level + 1].to_bytes();
        whole = pushed(&target, &cluster, 1).await.manifest;
    }

    let taken = take_away(folder.path(), &levels[1]);
    cluster.blocks.remove(&levels[1]);
    assert!(!pushed(&target, &cluster, 7).await.manifest.is_complete());
    let refused = prune(&target, &keep_all(), &Progress::default()).await.unwrap_err();
    assert!(refused.message.contains(&whole.name), "{refused}");
    for (file, bytes) in taken {
        std::fs::write(file, bytes).unwrap();
    }
    assert_eq!(restorable(&target, &whole).await.len(), 6);
}

#[tokio::test]
async fn a_backup_with_a_damaged_list_of_gaps_is_restored_but_not_called_complete() {
    let (folder, target) = new_target().await;
    let mut cluster = Cluster::default();
    cluster.pin(0..3, 10);
    let unfinished = cluster.pin(3..6, 10);
    cluster.pins[1].stored = false;
    cluster.blocks.remove(&unfinished);
    let manifest = pushed(&target, &cluster, 1).await.manifest;
    for suffix in ["gaps.pb", "gaps.pb.spare"] {
        std::fs::write(folder.path().join(format!("backups/{}.{suffix}", manifest.name)), "damaged").unwrap();
    }

    assert_eq!(restorable(&target, &manifest).await.len(), 4);
    let verdict = verified(&target, &manifest, false).await;
    assert!(!verdict.is_complete() && !verdict.knows_its_gaps);
}
