//! Tests commands that change or list many pins.

use std::process::Command;

use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content::identity_cid;
use pinfold_tests::{content, terminal};

// guarantees: M3
#[tokio::test(flavor = "multi_thread")]
async fn one_command_pins_changes_and_unpins_many_cids() {
    let cluster = TestCluster::start(1).await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("cids").display().to_string();
    // Use more pins than fit into one request.
    let lines = (0..600).map(|number| match number {
        0..300 => format!("{} backup {number}\n", identity_cid(&number.to_string())),
        _ => format!("{}\n", identity_cid(&number.to_string())),
    });
    std::fs::write(&file, lines.chain(["# done\n".to_owned(), "nonsense\n".to_owned()]).collect::<String>()).unwrap();
    let count = async || cluster.rest(0).allocations().await.len();

    let add = ["pin", "add", "--from-file", &file, "--metadata", "kind=test", "--name", "other"];
    let (code, out, errors) = cluster.run_ctl(0, &[&add[..], &["--dry-run"]].concat()).await;
    assert!(code == 2 && errors.contains("600 pins would be pinned; nothing was changed; 1 failed"), "{code} {errors}");
    assert_eq!((out.lines().count(), count().await), (601, 0));
    let (code, out, errors) = cluster.run_ctl(0, &[&add[..], &["--wait"]].concat()).await;
    assert!(code == 2 && out.starts_with("nonsense | ERROR: line 602: "), "{code} {out}{errors}");
    assert_eq!(count().await, 600);

    let backups = ["--filter", "name=backup *", "--filter", "meta.kind=test"];
    let set = [&["pin", "set", "--name", "old", "--expire-in", "1000h"][..], &backups].concat();
    let (code, _, errors) = cluster.run_ctl(0, &set).await;
    assert!(code == 0 && errors.contains("300 pins changed"), "{errors}");
    let pins = cluster.rest(0).allocations().await;
    let changed = pins.values().filter(|pin| pin.name == "old" && !pin.expire_at.is_unset() && pin.metadata.is_some());
    assert_eq!(changed.count(), 300);

    let remove = ["pin", "rm", "--filter", "name=old"];
    let (code, out, errors) = cluster.run_ctl(0, &remove).await;
    assert!(code == 1 && out.contains("300 pins will be removed") && errors.contains("--force"), "{out}{errors}");
    let listed = cluster.ctl_prints(0, &[&remove[..], &["--dry-run", "-o", "jsonl"]].concat()).await;
    assert_eq!((listed.lines().count(), count().await), (300, 600));
    cluster.ctl_prints(0, &[&remove[..], &["--force"]].concat()).await;
    assert_eq!(count().await, 300);
    let (code, ..) = cluster.run_ctl(0, &["pin", "set", "--filter", "size=3", "-r", "1"]).await;
    assert_eq!(code, 1);

    // All valid CIDs are pinned, even if nobody reads the output.
    std::fs::write(&file, format!("nonsense\n{}\n", identity_cid("last"))).unwrap();
    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    let mut ctl = tokio::process::Command::new(TestCluster::ctl());
    ctl.args(["--host", &cluster.peer(0).api, "pin", "add", "--from-file", &file]).stdout(closed).kill_on_drop(true);
    let status = tokio::time::timeout(TIMEOUT, ctl.status()).await.expect("ctl ends in time").unwrap();
    assert_eq!((status.code(), count().await), (Some(2), 301));
}

#[tokio::test(flavor = "multi_thread")]
async fn pin_ls_and_status_show_what_pin_rm_would_remove() {
    let cluster = TestCluster::start(1).await;
    let names = ["backup-1", "backup-2", "photos"];
    let cids = names.map(|name| identity_cid(name).to_string());
    for ((name, cid), metadata) in names.into_iter().zip(&cids).zip(["disk=a", "disk=b", "disk=a"]) {
        cluster.ctl_prints(0, &["pin", "add", "--wait", "--name", name, "--metadata", metadata, cid.as_str()]).await;
    }
    let shown = async |line: &str| {
        let out = cluster.ctl_prints(0, &line.split(' ').collect::<Vec<_>>()).await;
        cids.each_ref().map(|cid| out.contains(cid.as_str()))
    };

    for (filter, expected) in [
        ("--filter name=backup-*", [true, true, false]),
        ("--filter name=backup-* --filter meta.disk=a", [true, false, false]),
        ("--filter name=backup", [false; 3]),
    ] {
        for command in ["pin rm --dry-run", "pin ls", "pin ls --filter pin", "status", "status --filter pinned"] {
            assert_eq!(shown(&format!("{command} {filter}")).await, expected, "{command} {filter}");
        }
    }
    assert_eq!(shown("pin ls --filter shard-pin --filter name=*").await, [false; 3]);
    assert_eq!(shown("status --filter error --filter name=*").await, [false; 3]);
    assert_eq!(shown("status --filter pinned").await, [true; 3]);

    let (code, out, errors) = cluster.run_ctl(0, &["status", "--filter", "name=*", cids[0].as_str()]).await;
    assert!(code == 1 && format!("{out}{errors}").contains("not both"), "{out}{errors}");
}

#[tokio::test(flavor = "multi_thread")]
async fn add_and_pin_update_choose_the_number_of_copies() {
    let cluster = TestCluster::start(1).await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("notes.txt").display().to_string();
    std::fs::write(&file, "first version").unwrap();
    let options = async |cid: &str| {
        let out = cluster.ctl_prints(0, &["pin", "ls", "-o", "json", cid]).await;
        let pin: serde_json::Value = serde_json::from_str(&out).unwrap();
        serde_json::json!([pin["name"], pin["replication_factor_min"], pin["replication_factor_max"]])
    };

    let old = cluster.ctl_prints(0, &["add", "-Q", "--name", "notes", "--replication", "1", &file]).await;
    assert_eq!(options(old.trim()).await, serde_json::json!(["notes", 1, 1]));
    let new = identity_cid("second version").to_string();
    cluster.ctl_prints(0, &["pin", "update", "--wait", "--replication", "-1", old.trim(), &new]).await;
    assert_eq!(options(&new).await, serde_json::json!(["notes", -1, -1]));
    assert_eq!(options(old.trim()).await, serde_json::json!(["notes", 1, 1]));
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_are_tables_on_a_terminal_and_lines_for_programs() {
    let cluster = TestCluster::start(1).await;
    let cid = identity_cid("listed").to_string();
    cluster.ctl_prints(0, &["pin", "add", "--wait", "--name", "holiday", &cid]).await;
    let absent = content::absent_cid(2).to_string();
    cluster.ctl_prints(0, &["pin", "add", "--no-status", &absent]).await;
    let on_terminal = |arguments: &[&str]| {
        let mut command = Command::new(TestCluster::ctl());
        command.args(["--host", &cluster.peer(0).api]).args(arguments).env("TERM", "xterm").env_remove("NO_COLOR");
        terminal::run(command).unwrap()
    };
    let pins = on_terminal(&["pin", "ls"]);
    assert!(pins.starts_with("CID ") && pins.contains("  1 copy") && pins.contains("  holiday"), "{pins:?}");
    let statuses = on_terminal(&["status"]);
    assert!(statuses.contains("\u{1b}[32mpinned") && statuses.contains("0 copies"), "{statuses:?}");
    assert!(on_terminal(&["peers", "ls"]).contains("leader"));
    assert!(cluster.ctl_prints(0, &["pin", "ls"]).await.contains("| holiday | PIN |"));
    assert!(cluster.ctl_prints(0, &["pin", "ls", "-o", "table"]).await.starts_with("CID "));
    let lines = cluster.ctl_prints(0, &["pin", "ls", "-o", "jsonl"]).await;
    assert!(lines.lines().count() == 2 && lines.lines().all(|line| line.starts_with("{\"replication")), "{lines}");
}

#[test]
fn completions_and_man_pages_cover_all_commands() {
    let folder = tempfile::tempdir().unwrap();
    let ctl = |arguments: &[&str]| {
        let output = Command::new(TestCluster::ctl()).args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for shell in ["bash", "zsh", "fish"] {
        assert!(ctl(&["completions", shell]).contains("man-pages"), "{shell}");
    }
    ctl(&["man-pages", folder.path().to_str().unwrap()]);
    let page = std::fs::read_to_string(folder.path().join("ctl-pin-add.1")).unwrap();
    assert!(page.contains("from\\-file"), "{page}");
}
