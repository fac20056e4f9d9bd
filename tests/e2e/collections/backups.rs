//! Names and versions in backups.

use pinfold_tests::cluster::TestCluster;
use serde_json::{Value, json};

use super::Keeper;

/// Publishes two versions of `photos`, and backs up each.
async fn publish_twice(keeper: &Keeper) {
    for text in ["first", "second"] {
        keeper.write("d/notes.txt", text);
        keeper.ok("ctl publish photos ./d && ctl backup push target").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_shows_names_and_versions_and_takes_them_in_place_of_cids() {
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    publish_twice(&keeper).await;
    keeper.ok("echo a > a; echo b > b; ctl add --wait --name letters/1920 a && ctl backup push target").await;

    let restore = async |what: &str| {
        let line =
            format!("rm -rf back; ctl backup restore target {what} --to back >&2 && cd back && grep -r . . | sort");
        keeper.ok(&line).await.out
    };
    assert_eq!(restore("photos@1/notes.txt").await, "./notes.txt:first");
    assert_eq!(restore("photos").await, "./notes.txt:second");
    assert_eq!(restore("photos@1 photos@2").await, "./photos@1/notes.txt:first\n./photos@2/notes.txt:second");
    assert_eq!(restore("letters/1920").await, "./1920:a");
    let backups = keeper.ok("ctl backup ls target").await.out;
    let oldest = backups.lines().last().unwrap();
    assert!(oldest.contains("| 1 name |"), "{backups}");
    assert_eq!(restore(&format!("photos --name {}", oldest.split(' ').next().unwrap())).await, "./notes.txt:first");
    keeper.fails("ctl backup restore target photos@3 --to back", "no such version").await;
    keeper.fails("ctl backup restore target films --to back", "ctl backup pins target").await;

    let pins = keeper.ok("ctl -o jsonl backup pins target").await.out;
    let mut pins = pins.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let first = pins.find(|pin| pin["versions"] == json!(["photos@1"])).unwrap();
    let first = first["cid"].as_str().unwrap();
    for format in ["text", "table"] {
        keeper.ok(&format!("ctl -o {format} backup pins target | grep {first} | grep photos@1")).await;
    }
    keeper.ok("ctl backup pins target | grep -E 'Added: [-0-9]+ [:0-9]+ UTC'").await;
    keeper.ok("ctl -o table pin ls | grep -F 'ADDED (UTC)'").await;

    let empty = TestCluster::start(1).await;
    let target = keeper.path("target").display().to_string();
    empty.ctl_prints(0, &["backup", "restore", &target, "photos@1"]).await;
    assert_eq!(empty.ctl_prints(0, &["cat", &format!("{first}/notes.txt")]).await, "first");

    keeper.ok("ctl add --wait --name photos b && ctl backup push target").await;
    keeper.fails("ctl backup restore target photos --to back", "photos@2").await;
    keeper.fails("rm target/blocks/* target/index/*; ctl backup verify target", &format!("{first} (photos@1)")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_restored_path_does_not_overwrite_another_and_get_follows_a_link_of_the_user() {
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.write("one/notes.txt", "one");
    keeper.write("two/notes.txt", "two");
    let one = keeper.ok("ctl add -rQ --wait one").await.out;
    let two = keeper.ok("ctl add -rQ --wait two").await.out;
    keeper.ok("ctl backup push target").await;
    let both = format!("ctl backup restore target {one}/notes.txt {two}/notes.txt --to back --force");
    keeper.fails(&both, &format!("cannot restore {two}/notes.txt")).await;
    keeper.ok("cmp one/notes.txt back/notes.txt").await;

    keeper.ok(&format!("mkdir outside; ln -s outside {one}")).await;
    keeper.ok(&format!("ctl get {one} && cmp one/notes.txt outside/notes.txt")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_folders_with_the_same_name_are_merged() {
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.write("one/photos/a", "one");
    keeper.write("two/photos/b", "two");
    keeper.ok("ctl add -r --wait one && ctl add -r --wait two && ctl backup push target").await;
    keeper.ok("ctl backup restore target one/photos two/photos --to back").await;
    keeper.ok("cmp one/photos/a back/photos/a && cmp two/photos/b back/photos/b").await;

    let forced = "ctl backup restore target one/photos two/photos --to back --force";
    keeper.ok(&format!("echo old | tee back/photos/a back/photos/b && {forced}")).await;
    keeper.ok("cmp one/photos/a back/photos/a && cmp two/photos/b back/photos/b").await;

    keeper.write("three/photos/a", "other");
    keeper.ok("ctl add -r --wait three && ctl backup push target").await;
    keeper.fails(&forced.replace("two", "three"), "cannot save back/photos/a").await;
    keeper.ok("cmp one/photos/a back/photos/a").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistyped_path_is_not_blamed_on_the_backup() {
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.write("one/notes", "one");
    keeper.ok("ctl add -r --wait one && ctl backup push target").await;
    let said = keeper.ok("! ctl backup restore target one/ntoes one/notes/below --to back 2>&1").await.out;
    assert!(said.contains("ntoes") && !said.contains("verify"), "{said}");
}
