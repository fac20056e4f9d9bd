//! Tests of backups, exports from a running peer, and the files after a clean stop.

use std::path::Path;

use futures::future::join_all;
use pinfold_common::program::service::Fatal as _;
use pinfold_common::size::number_text;
use pinfold_common::{Code, Error};
use pinfold_proto::types;
use pinfold_test_support::skip;
use pinfold_test_support::wait::{eventually, progress};

use super::damage::SmallDisk;
use super::{Running, export, files, list, ok, pin_some};
use crate::harness::Cluster;

/// A backup that is created during writes contains the pinset as of one log entry. It contains secrets only if they
/// were requested. Restoring it creates a new cluster with exactly these pins. A damaged backup is rejected and changes
/// nothing.
// guarantees: I9, I10
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_backup_has_exactly_the_pins_of_one_log_entry() {
    use pinfold_proto::consensus::{CreateBackupCall, ListBackupsCall};
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    peer.set("backup.interval", "0s".into());
    peer.write_folder();
    peer.start(&[]).await;
    peer.ready().await;
    pin_some(&peer, 0..1000).await;
    let old = peer.status().await.unwrap();
    let writing = pin_some(&peer, 1000..3000);
    let mut state = peer.state();
    let backup =
        async { state.create_backup(CreateBackupCall { with_keys: false }).await.unwrap().into_inner().backup };
    let ((), backup) = tokio::join!(writing, backup);
    let backup = backup.unwrap();
    let with_keys = peer.state().create_backup(CreateBackupCall { with_keys: true }).await.unwrap();
    let with_keys = with_keys.into_inner().backup.unwrap();
    let listed = peer.state().list_backups(ListBackupsCall {}).await.unwrap().into_inner().backups;
    assert_eq!(listed.len(), 2);
    assert!(listed.contains(&backup) && listed.contains(&with_keys));
    let expected: Vec<types::Pin> = list(&peer).await.into_iter().filter(|pin| pin.revision <= backup.index).collect();
    assert_eq!(expected.len() as u64, backup.pins);
    peer.stop().await.unwrap();

    let folder = Path::new(&backup.path);
    assert_eq!(files(folder), ["manifest.json", "service.json", "state.db"]);
    let secret = cluster.secret.to_hex();
    for name in files(folder) {
        let bytes = std::fs::read(folder.join(&name)).unwrap();
        assert!(!bytes.windows(secret.len()).any(|part| part == secret.as_bytes()), "the secret is in {name}");
    }
    assert_eq!(files(Path::new(&with_keys.path)), ["identity.json", "manifest.json", "service.json", "state.db"]);

    let before = files(peer.path());
    let state_file = folder.join("state.db");
    let whole = std::fs::read(&state_file).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 3] ^= 1;
    for (bytes, what) in [(&flipped[..], "wrong checksum"), (&whole[..whole.len() - 1], "wrong checksum or size")] {
        std::fs::write(&state_file, bytes).unwrap();
        let (code, _, stderr) = peer.run_program(&["state", "restore", "-f", &backup.name], "");
        assert_eq!(code, 78, "{stderr}");
        assert!(stderr.contains("state.db") && stderr.contains(what), "{stderr}");
    }
    std::fs::write(&state_file, &whole).unwrap();
    let (code, _, stderr) = peer.run_program(&["state", "restore", "-f", "logs"], "");
    assert_eq!(code, 78, "{stderr}");
    assert_eq!(files(peer.path()), before, "nothing was changed");

    // Reading a backup does not change it.
    let out = peer.path().join("out.jsonl");
    for _ in 0..2 {
        let text = ok(&peer, &["state", "export", "--from", &backup.path, "-f", out.to_str().unwrap()], "");
        assert!(text.contains(&format!("exported {} pins", number_text(backup.pins))), "{text}");
        assert_eq!(std::fs::read(&state_file).unwrap(), whole);
    }

    // If nobody answers the confirmation prompt, a command must change nothing, and exit with code 1, so that scripts
    // notice.
    let present = files(peer.path());
    for command in [&["import", out.to_str().unwrap()][..], &["clean"], &["recover"], &["restore", &backup.name]] {
        let (code, _, stderr) = peer.run_program(&[&["state"], command].concat(), "");
        assert_eq!(code, 1, "{command:?}: {stderr}");
        assert!(stderr.contains("nothing was changed") && stderr.contains("--force"), "{command:?}: {stderr}");
    }
    assert_eq!(files(peer.path()), present);
    let output = ok(&peer, &["state", "restore", "-f", &backup.name], "");
    assert!(output.contains(&format!("recovered {} pins", number_text(backup.pins))), "{output}");
    peer.start(&[]).await;
    peer.ready().await;
    let new = peer.status().await.unwrap();
    assert_ne!(new.cluster_id, old.cluster_id);
    assert!(new.lineage > old.lineage);
    assert_eq!(list(&peer).await, expected);
    assert_eq!(std::fs::read(&state_file).unwrap(), whole, "it can be restored again");
    peer.stop().await.unwrap();
}

/// Only scheduled backups are deleted when they are old. Backups that a user has requested are kept.
// guarantees: I10
#[tokio::test(flavor = "multi_thread")]
async fn only_old_scheduled_backups_are_deleted() {
    use pinfold_proto::consensus::{CreateBackupCall, ListBackupsCall};
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    peer.set("backup.interval", "1s".into());
    peer.set("backup.keep", 2.into());
    peer.write_folder();
    peer.start(&[]).await;
    peer.ready().await;
    let asked = peer.state().create_backup(CreateBackupCall { with_keys: false }).await;
    let asked = asked.unwrap().into_inner().backup.unwrap();
    let automatic = || async {
        let backups = peer.state().list_backups(ListBackupsCall {}).await.unwrap().into_inner().backups;
        assert!(backups.contains(&asked), "requested backups are kept");
        backups.into_iter().filter(|backup| backup.automatic).collect::<Vec<_>>()
    };
    eventually("two are there", || async { progress(automatic().await.len()) == 2 }).await;
    let first = automatic().await.pop().unwrap();
    eventually("the oldest is gone, and a newer one is there", || async {
        let now = automatic().await;
        progress(now.len()) == 2 && !now.contains(&first)
    })
    .await;
    peer.stop().await.unwrap();
}

/// After a crash, an unfinished backup may be left in the folder. It can be as large as the state.
#[tokio::test(flavor = "multi_thread")]
async fn unfinished_backups_are_deleted_even_without_a_schedule() {
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    peer.set("backup.interval", "0s".into());
    let unfinished = peer.path().join("backups/.partial-2026");
    std::fs::create_dir_all(&unfinished).unwrap();
    peer.start(&[]).await;
    eventually("it is deleted", || async { !unfinished.exists() }).await;
}

/// If a copy of the state filled the disk, the peer could not write its log, and would stop.
#[tokio::test(flavor = "multi_thread")]
async fn the_state_is_not_copied_while_the_disk_is_nearly_full() {
    use pinfold_proto::consensus::{CreateBackupCall, ExportCall};
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    let Some(disk) = SmallDisk::over(peer.path(), "32m") else {
        return skip::lacks("permission to mount a tmpfs");
    };
    peer.set("backup.interval", "0s".into());
    peer.write_folder();
    let _running = Running::start(&peer).await;
    let results = [
        peer.state().create_backup(CreateBackupCall { with_keys: false }).await.map(drop),
        peer.state().export(ExportCall::default()).await.map(drop),
    ];
    for refused in results.map(|result| Error::from(result.unwrap_err())) {
        assert!(refused.code == Code::StorageFull && refused.message.contains("are needed"), "{refused}");
    }
    disk.grow("512m");
    peer.state().create_backup(CreateBackupCall { with_keys: false }).await.unwrap();

    // The backups may be on a disk of their own.
    let _backup_disk = SmallDisk::over(&peer.path().join("backups"), "32m").unwrap();
    let refused = peer.state().create_backup(CreateBackupCall { with_keys: false }).await.unwrap_err();
    let refused = Error::from(refused);
    assert!(refused.code == Code::StorageFull && refused.message.contains("are needed"), "{refused}");
}

/// Without a limit, clients could fill the disk with backups.
// guarantees: S12
#[tokio::test(flavor = "multi_thread")]
async fn people_can_request_at_most_as_many_backups_as_are_kept() {
    use pinfold_proto::consensus::{CreateBackupCall, ListBackupsCall};
    let (_cluster, peers) =
        Cluster::started_with(1, &[("backup.keep", 2.into()), ("backup.interval", "0s".into())]).await;
    let peer = &peers[0];
    let create = || async { peer.state().create_backup(CreateBackupCall { with_keys: false }).await };
    for reply in join_all((0..8).map(|_| create())).await {
        assert!(
            reply.as_ref().err().is_none_or(|refused| refused.code() == tonic::Code::ResourceExhausted),
            "{reply:?}"
        );
    }
    let refused = loop {
        match create().await {
            Ok(_) => {}
            Err(refused) => break refused,
        }
    };
    assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
    assert!(refused.message().contains("already has 2 backups"), "{refused}");
    let backups = peer.state().list_backups(ListBackupsCall {}).await.unwrap().into_inner().backups;
    assert_eq!(backups.len(), 2);
    std::fs::remove_dir_all(&backups[0].path).unwrap();
    create().await.unwrap();
}

/// An export that is created during writes contains the pinset as of one log entry.
// guarantees: I10
#[tokio::test(flavor = "multi_thread")]
async fn an_export_during_writes_has_exactly_the_pins_of_one_log_entry() {
    use pinfold_proto::consensus::ExportCall;
    let (_cluster, peers) = Cluster::started(1).await;
    let peer = &peers[0];
    pin_some(peer, 0..1500).await;
    let writing = pin_some(peer, 1500..3500);
    let exporting = async {
        let mut stream = peer
            .state()
            .export(ExportCall { consistent: true, objects: false, accounts: false, name_keys: false })
            .await
            .unwrap()
            .into_inner();
        let (mut pins, mut index, mut total) = (Vec::new(), None, 0);
        while let Some(reply) = stream.message().await.unwrap() {
            assert_eq!(*index.get_or_insert(reply.index), reply.index, "one index");
            total = reply.total;
            pins.extend(reply.pins);
        }
        assert_eq!(pins.len() as u64, total);
        (pins, index.unwrap())
    };
    let ((), (pins, index)) = tokio::join!(writing, exporting);
    let expected: Vec<types::Pin> = list(peer).await.into_iter().filter(|pin| pin.revision <= index).collect();
    assert!(expected.len() >= 1500);
    assert_eq!(pins, expected);
}

/// After a clean stop, the whole state is in `state.db`, so an export needs no other file.
// guarantees: I4
#[tokio::test(flavor = "multi_thread")]
async fn after_a_clean_stop_state_db_alone_has_all_pins() {
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    peer.write_folder();
    peer.start(&[]).await;
    peer.ready().await;
    pin_some(&peer, 0..500).await;
    peer.stop().await.unwrap();
    let alone = peer.path().join("alone");
    std::fs::create_dir(&alone).unwrap();
    std::fs::copy(peer.path().join("raft/state.db"), alone.join("state.db")).unwrap();
    let (code, stdout, stderr) = peer.run_program(&["state", "export", "--from", alone.to_str().unwrap()], "");
    assert_eq!((code, stdout.lines().count()), (0, 500), "{stderr}");
    assert_eq!(stdout, export(&peer));
}

/// Data of a later release is refused and left unchanged. The error names the newest backup that this release can read.
// guarantees: E8
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_downgrade_names_the_backup_that_makes_it_possible() {
    use pinfold_proto::consensus::CreateBackupCall;
    // Position of the format version (`PRAGMA user_version`) in a SQLite file.
    const FORMAT: std::ops::Range<usize> = 60..64;
    let cluster = Cluster::new();
    let mut peer = cluster.peer().await;
    peer.set("backup.interval", "0s".into());
    peer.write_folder();
    peer.start(&[]).await;
    peer.ready().await;
    pin_some(&peer, 0..5).await;
    let created = peer.state().create_backup(CreateBackupCall { with_keys: false }).await.unwrap();
    let backup = created.into_inner().backup.unwrap();
    peer.stop().await.unwrap();
    let path = peer.path().join("raft/state.db");
    let mut later = std::fs::read(&path).unwrap();
    later[FORMAT].copy_from_slice(&900_u32.to_be_bytes());
    std::fs::write(&path, &later).unwrap();
    peer.start(&[]).await;
    let refused = peer.ended().await.unwrap_err();
    assert_eq!(format!("{:?}", refused.exit_code()), format!("{:?}", std::process::ExitCode::from(78)));
    for words in ["state.db has format 900", "later Pinfold", &format!("ctl backup restore {}", backup.name)] {
        assert!(refused.to_string().contains(words), "{refused}");
    }
    assert!(std::fs::read(&path).unwrap() == later, "the file is unchanged");
    ok(&peer, &["state", "restore", "-f", &backup.name], "");
    peer.start(&[]).await;
    peer.ready().await;
    assert_eq!(list(&peer).await.len(), 5);
}
