//! Names in place of CIDs, lists, comparisons and the report of an audit.

use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::stored::{self, Damage, PIECE_ARGUMENTS};

use super::Keeper;
use crate::users;

#[tokio::test(flavor = "multi_thread")]
async fn commands_that_change_something_take_only_own_pins_and_ambiguity_is_an_error() {
    let cluster = users::start(1).await;
    let bob = Keeper::named(&cluster, "bob").await;
    let eve = Keeper::named(&cluster, "eve").await;
    bob.ok("echo pin > a; ctl add --wait --name letters a; echo unnamed > b.txt; ctl add --wait b.txt").await;
    assert_eq!(bob.ok("ctl cat letters; ctl cat b.txt").await.out, "pin\nunnamed");
    eve.fails("ctl cat letters", "none of your pins").await;
    eve.fails("ctl pin rm letters", "none of your pins").await;

    eve.ok("for text in one two; do echo $text > a; ctl publish letters a; done").await;
    assert_eq!(bob.ok("ctl cat letters; ctl cat letters@1").await.out, "pin\none");
    bob.fails("ctl cat letters@9", "no such version").await;
    eve.fails("ctl pin rm letters", "none of your pins").await;
    bob.ok("ctl pin rm --wait letters").await;
    assert_eq!(bob.ok("ctl cat letters").await.out, "two");

    let unnamed = bob.ok("ctl add -Q --only-hash b.txt").await.out;
    assert!(bob.ok("ctl pin ls --name b.txt").await.out.contains(&unnamed));
    bob.run("ctl pin rm --force --filter name=b.txt").await;
    let second = bob.ok("echo again > b.txt; ctl add -Q --wait b.txt").await.out;
    bob.fails("ctl cat b.txt", &second).await;
    bob.fails("ctl pin rm b.txt", "several of your pins").await;
    bob.ok("ctl pin rm --force --filter 'file=*.txt'").await;
    bob.fails("ctl cat b.txt", "none of your pins").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_name_does_not_mean_the_pin_without_a_name() {
    let cluster = users::start(1).await;
    users::as_ann(&cluster, 0, &["user", "set", "bob", "--role", "tenant"], "").await;
    let keeper = Keeper::named(&cluster, "bob").await;
    let cid = keeper.ok("mkdir box; echo kept > box/a; ctl add -rQ --no-pin box").await.out;
    keeper.ok(&format!("ctl pin add --wait {cid}")).await;

    keeper.fails(r#"ctl pin rm "$UNSET""#, "none of your pins").await;
    keeper.fails(r#"ctl pin add --expire-in 1s "$UNSET""#, "none of your pins").await;
    keeper.fails(r#"ctl cat "$UNSET/a""#, "none of your pins").await;
    assert!(keeper.ok("ctl pin ls").await.out.contains(&cid));
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_of_one_second_are_listed_newest_first_whatever_others_pin() {
    let cluster = users::start(1).await;
    users::as_ann(&cluster, 0, &["user", "add", "--role", "tenant", "tom"], "tom-password\n").await;
    let eve = Keeper::named(&cluster, "eve").await;
    for name in ["bob", "tom"] {
        let user = Keeper::named(&cluster, name).await;
        let add = format!("for n in 1 2 3 4 5 6 7 8; do echo {name} $n > a; ctl add -Q --name letters a; done");
        let added = user.ok(&add).await.out;
        // The times of pins are whole seconds.
        let oldest = user.ok(&format!("echo {name} > a; ctl add -Q --name bills a; sleep 1")).await.out;
        let newest = user.ok(&format!("echo {name} again > a; ctl add -Q --name bills a; sleep 1")).await.out;
        eve.ok(&format!("ctl pin add {oldest}")).await;

        for (label, expected) in [("letters", added.lines().rev().collect()), ("bills", vec![&*newest, &*oldest])] {
            let refusal = user.run(&format!("ctl cat {label}")).await.errors;
            let listed = refusal.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
            assert_eq!(listed.collect::<Vec<_>>(), expected, "{name}: {refusal}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_listed_hashed_and_compared() {
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    for name in ["1920/a.tif", "1920/deep/b.tif", "1920/c.txt", "1921/d.tif", "odd\nname\\", "-"] {
        keeper.write(&format!("box/{name}"), name);
    }
    keeper.write("box/large", stored::file(&Vec::from_iter(0..40)));
    keeper.ok("ln -s large box/link; ctl publish letters box").await;
    let names = async |line: &str| keeper.ok(&format!("{line} | awk '{{print $3}}'")).await.out;
    assert_eq!(names("ctl ls -r letters/1920 --match '*.tif'").await, "a.tif\ndeep/b.tif");
    assert_eq!(names("ctl ls -r letters --match '*/*.tif'").await, "1920/a.tif\n1921/d.tif");
    let checked = keeper.ok("ctl ls -r --sha256 letters > sums; cd box; sha256sum --strict -c ../sums").await;
    assert_eq!(checked.out.lines().count(), 7, "{checked:?}");
    keeper.ok("ctl diff letters ./box").await;
    keeper.ok("ctl diff $(ctl add -rQ --wait --trickle --chunker size-5000 box) ./box").await;

    keeper.ok("printf Y | dd of=box/large bs=1 seek=2000000 conv=notrunc; rm -r box/1921; echo new > box/1920/e").await;
    let expected = "added   1920/e\nremoved 1921/\nremoved 1921/d.tif\nchanged large";
    for line in ["ctl diff letters ./box", "ctl publish letters box > /dev/null; ctl diff letters@1 letters"] {
        let compared = keeper.run(line).await;
        assert_eq!((compared.code, compared.out.as_str()), (3, expected), "{compared:?}");
    }
    keeper.ok("ctl get letters@1/1921/d.tif; grep -q 1921 d.tif").await;
    keeper.fails("ctl diff letters ./absent", "absent").await;
    keeper.fails("ctl diff letters bills", "bills").await;
    keeper.ok("mkdir letters").await;
    keeper.fails("ctl diff letters letters", "write ./letters").await;
    keeper.fails("ctl diff letters@1 letters/", "write ./letters/").await;

    let direct = keeper.ok("ctl add -rQ --no-pin box/1920").await.out;
    let compared = keeper.ok(&format!("ctl pin add --wait --mode direct {direct}; ctl diff {direct} ./box/1920")).await;
    assert!(compared.errors.contains("may lack some of its content"), "{compared:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_report_has_a_row_for_each_copy() {
    let cluster = TestCluster::start(2).await;
    let keeper = Keeper::new(&cluster).await;
    for (name, piece) in [("=1+1", 1), ("1920", 2)] {
        keeper.write("file", stored::file(&[piece, piece + 10]));
        keeper.ok(&format!("ctl add --wait {} --name {name} file", PIECE_ARGUMENTS.join(" "))).await;
    }
    let report = async |options: &str| {
        let ran = keeper.run(&format!("ctl pin verify {options} --report audit.csv")).await;
        let text = std::fs::read_to_string(keeper.path("audit.csv")).unwrap();
        assert!(text.starts_with("pin,name,size,peer,result,last_hashed,detail\n"), "{text}");
        let rows: Vec<Vec<&str>> = text.lines().skip(1).map(|line| line.split(',').collect()).collect();
        assert!(rows.iter().all(|row| row[2].starts_with("132") && row[5].starts_with("20")), "{text}");
        let mut results: Vec<String> = rows.iter().map(|row| format!("{} {}", row[1], row[4])).collect();
        results.sort();
        (ran.code, results.join("; "))
    };
    let all_complete = "'1920 complete; '1920 complete; '=1+1 complete; '=1+1 complete";
    assert_eq!(report("--all").await, (0, all_complete.to_owned()));

    for (peer, piece) in [(0, 1), (0, 2), (1, 2)] {
        assert!(stored::damage(cluster.peer(peer), piece, Damage::FlipBit));
    }
    assert_eq!(report("--all --hashed-since 1h").await, (0, all_complete.to_owned()));
    assert_eq!(report("--filter 'name==*'").await, (0, "'=1+1 complete; '=1+1 repaired".to_owned()));
    assert_eq!(report("1920").await, (1, "'1920 incomplete; '1920 incomplete".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_fails_if_a_pin_has_too_few_holders() {
    let cluster = TestCluster::start(2).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.ok("echo text > file; ctl add --wait --rmin=2 --rmax=2 file").await;
    keeper.ok(&format!("ctl peers rm --force {}", cluster.peer(1).peer_id)).await;
    eventually("the missing copy in the report", || async {
        let audit = keeper.run("ctl pin verify --all --report audit.csv").await;
        (audit.code == 1 && audit.out.contains("needs at least 2 copies")).then_some(())
    })
    .await;
    assert_eq!(keeper.ok("cut -d, -f5 audit.csv").await.out, "result\ncomplete\nmissing");
}
