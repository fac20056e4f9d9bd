//! A word means the caller's own thing, and a command says what it has weakened.

use ipfs_unixfs::codec::RAW;
use pinfold_tests::cluster::TestCluster;

use super::Keeper;
use crate::users;

#[tokio::test(flavor = "multi_thread")]
async fn what_another_user_does_never_changes_the_meaning_of_a_name() {
    let cluster = users::start(1).await;
    let ann = Keeper::named(&cluster, "ann").await;
    let bob = Keeper::named(&cluster, "bob").await;
    ann.write("one/f", "ann");
    bob.write("two/f", "bob");
    bob.ok("ctl publish reports two").await;
    assert_eq!(ann.ok("ctl cat reports/f").await.out, "bob");
    let own = ann.ok("ctl add -rQ --wait --name reports one").await.out;
    let read = ann.ok("ctl cat reports/f").await;
    assert!(read.out == "ann" && read.errors.contains("that bob has published"), "{read:?}");
    assert!(ann.ok("ctl status reports").await.out.contains(&own));
    assert_eq!(ann.ok("ctl cat reports@1/f").await.out, "bob");
    assert!(ann.ok("ctl publish reports one").await.errors.contains("belongs to bob"));

    // Ann is an administrator.
    bob.write("one/f", "ann");
    bob.ok("ctl add -r --name precious one").await;
    ann.ok("ctl pin add --expire-in 1h reports").await;
    assert!(!bob.ok("ctl add -r one").await.errors.contains("expire"));
    ann.ok("ctl pin rm reports").await;
    assert_eq!(bob.ok("ctl cat precious/f").await.out, "ann");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_upload_says_what_it_changes_and_its_advice_takes_that_back() {
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.write("f", "the same bytes");
    let cid = keeper.ok("ctl add -Q --name \"Ann's archive\" f").await.out;
    let pin = async || cluster.rest(0).allocations().await[&cid].clone();
    let before = pin().await;

    let notes = keeper.ok("ctl add -Q --name loan --expire-in 6m f").await.errors;
    assert!(notes.contains("6 minutes from now"), "{notes}");
    assert!(keeper.ok("ctl add -Q f").await.errors.contains("the expiry of that pin still holds"));
    let advice: Vec<&str> = notes.lines().filter_map(|line| Some(line.split_once("run: ")?.1)).collect();
    assert_eq!(advice.len(), 2, "{notes}");
    keeper.ok(&advice.join(" && ")).await;
    let after = pin().await;
    assert_eq!((after.name, after.expire_at), (before.name, before.expire_at));
    assert_eq!(keeper.ok("ctl add -Q f").await.errors, "");

    keeper.write("two.car", crate::bad_inputs::cars::car_with_roots(&[(RAW, b"one"), (RAW, b"two")], 2));
    keeper.ok("ctl add -Q --format car --name first two.car").await;
    let notes = keeper.ok("ctl add -Q --format car --name second two.car").await.errors;
    assert_eq!(notes.matches("that pin is now named 'second'").count(), 2, "{notes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_folder_is_not_mistaken_for_its_pin_or_for_an_emptied_one() {
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.write("photos/a", "one");
    let cid = keeper.ok("ctl add -rQ --wait photos").await.out;
    assert!(keeper.ok("ctl status").await.out.contains("photos"));
    keeper.write("photos/a", "two");
    keeper.fails(&format!("ctl diff {cid} photos"), "write ./photos").await;
    assert_eq!(keeper.run("ctl diff photos ./photos").await.code, 3);

    let publish = "ctl publish --keep 1 --preserve-mtime letters photos";
    keeper.ok(publish).await;
    assert!(keeper.run(&format!("mkdir letters && ctl diff {cid} letters")).await.errors.contains("write ./letters"));
    keeper.fails(&format!("mv photos disk && mkdir -p photos/mount && {publish}"), "mount its disk").await;
    keeper.fails(&format!("XDG_CACHE_HOME=$PWD/other-cache {publish}"), "mount its disk").await;
    // Publishing it under another name proves nothing about the directory.
    keeper.ok("ctl publish --force other photos && ctl publish third photos").await;
    keeper.fails(publish, "mount its disk").await;
    keeper.ok(&format!("{publish} --force")).await;
    keeper.ok(&format!("mkdir photos/more && {publish}")).await;
    let history = keeper.ok("ctl --enc json name history letters").await.out;
    let history: serde_json::Value = serde_json::from_str(&history).unwrap();
    let kept: Vec<_> = history["versions"].as_array().unwrap().iter().map(|version| &version["kept"]).collect();
    assert_eq!(kept, [true, false, true], "{history}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_and_the_names_of_an_administrator_leave_other_requests_alone() {
    let cluster = users::start(1).await;
    let ann = Keeper::named(&cluster, "ann").await;
    let bob = Keeper::named(&cluster, "bob").await;
    ann.write("f", "the same bytes");
    bob.write("f", "the same bytes");
    let cid = ann.ok("ctl add -Q --name loan --expire-in 2h f").await.out;
    bob.ok("ctl add --replication-min=-1 --replication-max=-1 f").await;

    let notes = ann.ok("ctl add -Q --expire-in 1h f").await.errors;
    ann.ok(notes.lines().find_map(|line| line.split_once("run: ")).unwrap().1).await;
    let pin = async || ann.ok(&format!("ctl --enc json pin ls {cid}")).await.out.parse::<serde_json::Value>().unwrap();
    assert_eq!(pin().await["expire_at"], "0001-01-01T00:00:00Z");

    ann.ok(&format!("echo other | ctl add --name old - && ctl pin update old {cid} --replication 1")).await;
    assert_eq!(pin().await["replication_factor_min"], -1);
    assert!(ann.ok("ctl pin rm --force --filter 'name=*'").await.errors.contains("1 pin with several owners"));
}
