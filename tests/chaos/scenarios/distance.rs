//! Moves content between peers with default settings, over lines with a delay, a rate, a buffer and outages.

use std::time::Duration;

use pinfold_test_support::wait::eventually;
use pinfold_tests::content::identity_cid;
use pinfold_tests::needs;
use pinfold_tests::sites::Sites;
use pinfold_tests::wan::{Line, NEEDS};

const MB: usize = 1_000_000;

/// Takes the line of a site down as soon as it has carried another megabyte.
async fn interrupt(sites: &Sites, site: usize, line: Line, outage: Duration) {
    let host = sites.host(site);
    let before = host.received_bytes();
    eventually("content flows", || async { (host.received_bytes() > before + MB as u64).then_some(()) }).await;
    host.set_line(line.down());
    tokio::time::sleep(outage).await;
    host.set_line(line);
}

async fn assert_has_copy(sites: &Sites, site: usize, cid: &str, name: &str) {
    assert!(sites.stored_bytes(site) >= std::fs::metadata(sites.path(name)).unwrap().len());
    let saved = format!("{name}-from-{site}");
    sites.ctl(site, &["get", cid, "--output", &saved]).await.unwrap();
    let file = std::fs::read_dir(sites.path(&saved)).unwrap().next().unwrap().unwrap();
    assert!(std::fs::read(file.path()).unwrap() == std::fs::read(sites.path(name)).unwrap());
}

// guarantees: C6
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn far_peers_accept_pins_on_a_full_line_and_an_upload_survives_an_outage() {
    if !needs::are_met(&NEEDS) {
        return;
    }
    let sites = Sites::start(3).await;
    sites.write("copied", 4 * MB);
    sites.write("uploaded", 3 * MB);
    let copied = sites.ctl_for(&[0], &["add", "-Q", "--chunker", "size-1048576", "copied"]).await.unwrap();
    // No line gets this much slower at once, and the timers need a few heartbeats to follow.
    sites.wan.set_lines(Line::new(100, 5.0));
    sites.ctl(1, &["pin", "add", "--wait", &identity_cid("first").to_string()]).await.unwrap();
    let line = Line::new(300, 5.0).with_buffer(500);
    sites.wan.set_lines(line);

    let leaders = sites.leader_changes();
    let pinning = async {
        for number in 0..6 {
            let cid = identity_cid(&number.to_string()).to_string();
            sites.ctl(number % 3, &["pin", "add", "--no-status", &cid]).await.unwrap();
        }
    };
    let copy = ["pin", "add", "--wait", &copied];
    tokio::join!(sites.ctl_for(&[0, 2], &copy), pinning).0.unwrap();
    assert_eq!(sites.leader_changes(), leaders, "there was an unnecessary election");
    assert_has_copy(&sites, 2, &copied, "copied").await;

    let upload = sites.ctl_for(&[0, 1], &["add", "-Q", "--wait", "uploaded"]);
    let (uploaded, ()) = tokio::join!(upload, interrupt(&sites, 1, line, Duration::from_secs(10)));
    assert_has_copy(&sites, 1, &uploaded.unwrap(), "uploaded").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn a_copy_continues_after_a_long_outage_and_a_small_pin_passes_it() {
    if !needs::are_met(&NEEDS) {
        return;
    }
    let sites = Sites::start(3).await;
    let mut cids = Vec::new();
    for number in 0..12 {
        let name = format!("large{number}");
        sites.write(&name, 5 * MB);
        cids.push(sites.ctl_for(&[0], &["add", "-Q", &name]).await.unwrap());
    }
    let line = Line::new(100, 10.0);
    sites.wan.set_lines(line);
    for cid in &cids {
        sites.ctl_for(&[0, 2], &["pin", "add", "--no-status", cid]).await.unwrap();
    }

    sites.write("small", 12);
    sites.ctl_for(&[0, 2], &["add", "--wait", "small"]).await.unwrap();
    assert!(sites.stored_bytes(2) < 30 * MB as u64, "the small pin has waited for the large ones");

    interrupt(&sites, 2, line, Duration::from_secs(20)).await;
    for (number, cid) in cids.iter().enumerate() {
        sites.ctl_for(&[0, 2], &["pin", "add", "--wait", cid]).await.unwrap();
        assert_has_copy(&sites, 2, cid, &format!("large{number}")).await;
    }
    assert!(sites.host(2).received_bytes() < 80 * MB as u64, "blocks were sent again and again");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn an_upload_for_all_peers_leaves_a_slow_one_behind_which_catches_up() {
    if !needs::are_met(&NEEDS) {
        return;
    }
    let sites = Sites::start(3).await;
    sites.write("file", 60 * MB);
    sites.wan.set_lines(Line::new(30, 1000.0));
    sites.host(2).set_line(Line::new(30, 10.0));
    let cid = sites.ctl(0, &["add", "-Q", "file"]).await.unwrap();
    assert!(sites.stored_bytes(2) < 40 * MB as u64, "the upload has waited for the slow peer");
    sites.ctl(0, &["pin", "add", "--wait", &cid]).await.unwrap();
    assert_has_copy(&sites, 2, &cid, "file").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn a_reader_leaves_a_near_and_slow_holder_for_a_far_and_fast_one() {
    if !needs::are_met(&NEEDS) {
        return;
    }
    let sites = Sites::start(3).await;
    sites.write("file", 40 * MB);
    let cid = sites.ctl_for(&[0, 1], &["add", "-Q", "--wait", "file"]).await.unwrap();
    sites.host(0).set_line(Line::new(2, 5.0));
    sites.host(1).set_line(Line::new(60, 100.0));
    let before = sites.host(0).sent_bytes();
    sites.ctl(2, &["get", &cid, "--output", "saved"]).await.unwrap();
    assert!(sites.host(0).sent_bytes() - before < 20 * MB as u64, "most of the file came from the slow holder");
}
