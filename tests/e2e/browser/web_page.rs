//! Tests the web page in a real browser, on a cluster that loses a peer.

use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::Request;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content::{absent_cid, bytes, identity_cid};
use pinfold_tests::devtools::Scripts;
use pinfold_tests::needs::{self, Need};
use pinfold_tests::pins::{pin_all, request};
use serde_json::json;

use super::person::Person;
use crate::repin;

/// Number of pins that a single search finds and a single form then changes.
const REPORTS: usize = 120;
/// The peer that is killed while a file of [`UPLOAD_BYTES`] is being uploaded.
const DEAD: usize = 3;
const UPLOAD_BYTES: usize = 48 << 20;
/// The peer whose connector loses its database. The connector then no longer knows which pins on its IPFS node belong
/// to the cluster.
const FORGETFUL: usize = 1;

// guarantees: O1
#[tokio::test(flavor = "multi_thread")]
async fn people_do_their_five_jobs_on_the_web_page_while_a_peer_dies() {
    if !needs::are_met(&[Need::Chromium]) {
        return;
    }
    let cluster = repin::start(4, repin::settings("5s")).await;
    let mut person = Person::new(&cluster).await;
    person.open("").await;
    person.tab.wait_for_text("Nothing is pinned yet").await;
    person.look("empty").await;
    person.adds_files_without_scripts(&cluster).await;
    pin_all(cluster.pins(0), (0..REPORTS).map(|number| request("report", number, (2, 2))).collect()).await;
    person.sees_that_all_is_well_until_a_peer_dies(&cluster).await;
    person.adds_files_and_cids(&cluster).await;
    person.finds_pins(&cluster).await;
    person.approves_removals(&cluster).await;
    person.changes_pins(&cluster).await;
    person.changes_peers().await;
    person.manages_access(&cluster).await;
}

/// Names of all pins, in alphabetical order.
async fn names(cluster: &TestCluster) -> Vec<String> {
    let mut names: Vec<String> = cluster.rest(0).allocations().await.into_values().map(|pin| pin.name).collect();
    names.sort();
    names
}

impl Person {
    async fn adds_files_without_scripts(&mut self, cluster: &TestCluster) {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("100 % plain.txt");
        std::fs::write(&file, "Without scripts.").unwrap();
        self.tab.set_scripts(Scripts::Off).await;
        self.open("add").await;
        self.tab.choose_file("input[type=file]", &file).await;
        self.tab.click("Add files").await;
        self.tab.wait_for_text("Added.").await;
        self.tab.set_scripts(Scripts::On).await;
        assert_eq!(names(cluster).await, ["100 % plain.txt"]);
    }

    /// A second browser window stays open while a peer dies during an upload. It must show the failure without a
    /// reload.
    async fn sees_that_all_is_well_until_a_peer_dies(&mut self, cluster: &TestCluster) {
        let mut wall = Person::new(cluster).await;
        wall.open("").await;
        wall.tab.wait_for("document.querySelector('h1').innerText.trim() === 'All copies are complete'").await;
        wall.look("overview").await;
        wall.tab.run("window.isFirst = true").await.unwrap();

        let folder = tempfile::tempdir().unwrap();
        let film = folder.path().join("film.webm");
        std::fs::write(&film, bytes(1, UPLOAD_BYTES)).unwrap();
        self.open("add").await;
        self.tab.drop_file(".drop", &film).await;
        self.tab.fill("Copies", "2 to 3 copies").await;
        self.tab.click("Add files").await;
        self.tab.wait_for("document.querySelector('.chosen')?.innerText !== 'film.webm, 50 MB'").await;
        cluster.peer(DEAD).kill().await;
        self.tab.wait_for_text("Added.").await;
        assert_eq!(self.tab.run("document.querySelector('h1').innerText").await.unwrap(), json!("film.webm"));

        wall.tab.wait_for_text("peer3 is away").await;
        assert_eq!(wall.tab.run("window.isFirst").await.unwrap(), json!(true));
        wall.look("peer-away").await;
        wall.open("activity").await;
        wall.tab.wait_for_text("peer3").await;
        wall.look("activity").await;
    }

    async fn adds_files_and_cids(&mut self, cluster: &TestCluster) {
        let folder = tempfile::tempdir().unwrap();
        let holiday = folder.path().join("holiday");
        std::fs::create_dir(&holiday).unwrap();
        std::fs::write(holiday.join("a+b & c.txt"), "The lake was cold.").unwrap();
        std::fs::write(holiday.join("notes.txt"), "Bring a towel.").unwrap();
        self.open("add").await;
        self.look("add").await;
        self.tab.drop_file(".drop", &holiday).await;
        self.tab.wait_for_text("2 files").await;
        self.tab.fill("Copies", "3 copies").await;
        self.tab.click("Add files").await;
        self.tab.wait_for_text("Added.").await;
        self.tab.wait_for("document.querySelectorAll('.copies .good').length === 3").await;
        self.look("pin").await;
        assert!(names(cluster).await.contains(&"holiday".to_owned()));
        self.tab.click("Open").await;
        self.tab.wait_for("document.body.innerText.includes('a+b & c.txt')").await;

        self.open("add").await;
        self.tab.fill("CID or path", &identity_cid("pasted").to_string()).await;
        self.tab.click("Pin").await;
        self.tab.wait_for_text("Pinned.").await;
        assert!(cluster.rest(0).allocations().await.contains_key(&identity_cid("pasted").to_string()));
    }

    async fn finds_pins(&mut self, cluster: &TestCluster) {
        let lost = absent_cid(1).to_string();
        let line = format!("/pins/{lost}?name=lost%20film&meta-team=web%20design&replication=2");
        assert_eq!(cluster.rest(0).post(&line).await.status, 200);
        self.open("pins").await;
        self.tab.wait_for("document.querySelectorAll('tbody tr').length === 50").await;
        self.look("pins").await;
        self.tab.click("Older").await;
        self.tab.wait_for_text("Newest").await;
        self.tab.fill("Name, CID, or metadata", "99 REPORT").await;
        self.tab.click("Search").await;
        self.tab.wait_for("document.querySelectorAll('tbody tr').length === 1").await;
        self.tab.wait_for_text("report 99").await;
        self.tab.fill("Name, CID, or metadata", "team=\"web design\" film").await;
        self.tab.click("Search").await;
        self.tab.click("lost film").await;
        self.tab.wait_for("/fetching the content|No reachable IPFS node/.test(document.body.innerText)").await;
        self.look("stuck-pin").await;
        self.tab.click("Retry now").await;
        self.tab.wait_for_text("being repeated").await;
        let find = "(() => {
            const field = document.querySelector('.find input');
            field.value = 'nothing like it';
            field.form.requestSubmit();
            return true;
        })()";
        self.tab.wait_for(find).await;
        self.tab.wait_for_text("No pin matches.").await;
        self.open(&format!("pins?q={lost}")).await;
        self.tab.wait_for_text("lost film").await;
    }

    async fn approves_removals(&mut self, cluster: &TestCluster) {
        const KEPT: [&str; 2] = ["kept until approved", "kept_a_little_longer_under_a_name_that_is_wider_than_a_phone"];
        let cids = KEPT.map(|name| identity_cid(name).to_string());
        for (cid, name) in cids.iter().zip(KEPT) {
            let line = format!("/pins/{cid}?name={}&replication=-1", name.replace(' ', "%20"));
            assert_eq!(cluster.rest(0).post(&line).await.status, 200);
        }
        let peer = cluster.peer(FORGETFUL);
        let id = peer.peer_id.to_string();
        let is_pinned = async |cid: &String| cluster.rest(0).status(cid).await.peer_map[&id].status == "pinned";
        let all_pinned = || async { (is_pinned(&cids[0]).await && is_pinned(&cids[1]).await).then_some(()) };
        eventually("both pins have a copy on the peer", all_pinned).await;
        let connector = peer.service(ServiceKind::Connector).unwrap();
        connector.kill().await;
        std::fs::remove_dir_all(peer.folder.join("tracker")).unwrap();
        connector.resume().await;
        peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
        eventually("the peer tracks both pins again", all_pinned).await;

        for cid in &cids {
            self.open(&format!("pins/{cid}")).await;
            self.tab.click("Unpin…").await;
            self.tab.click("Unpin").await;
            self.tab.wait_for_text("Unpinned.").await;
        }
        self.open("activity").await;
        for name in KEPT {
            self.tab.wait_for_text(name).await;
        }
        self.look("approvals").await;
        self.tab.click_beside(KEPT[0], "Approve").await;
        self.tab.wait_for_text("Approved.").await;
        self.tab.wait_for_text(KEPT[1]).await;
        self.tab.fill("Remove all of these copies", "").await;
        self.tab.click("Approve all").await;
        self.tab.wait_for("!document.getElementById('held')").await;
        for cid in &cids {
            eventually("the copy on the peer is removed", || async {
                (cluster.rest(0).status(cid).await.peer_map[&id].status == "unpinned").then_some(())
            })
            .await;
        }
    }

    async fn changes_pins(&mut self, cluster: &TestCluster) {
        self.open(&format!("pins/{}", identity_cid("pasted"))).await;
        self.tab.click("Change").await;
        self.tab.fill("Name", "renamed").await;
        self.tab.fill("Copies", "3 copies").await;
        self.tab.click("Save").await;
        self.tab.wait_for_text("3 copies wanted").await;
        self.tab.wait_for("document.querySelector('h1').innerText === 'renamed'").await;
        self.tab.click("Unpin…").await;
        self.tab.click("Unpin").await;
        self.tab.wait_for_text("Unpinned.").await;

        self.open("pins?q=report").await;
        self.tab.click("Change all of these…").await;
        self.tab.wait_for_text(&format!("Change {REPORTS} pins")).await;
        self.look("change").await;
        self.tab.fill("Copies", "1 copy").await;
        self.tab.click("Preview").await;
        self.tab.wait_for_text("Each pin gets 1 copy.").await;
        self.tab.fill("Apply to all", "").await;
        self.tab.click("Change them").await;
        self.tab.wait_for_text(&format!("Done: {REPORTS} pins changed.")).await;
        let pins = cluster.rest(0).allocations().await;
        assert!(pins.values().all(|pin| !pin.name.starts_with("report") || pin.replication_factor_max == 1));
        self.open("pins/change?q=report&change=unpin").await;
        self.tab.wait_for_text(&format!("Unpin {REPORTS} pins?")).await;
        self.look("unpin").await;
        self.tab.fill("Apply to all", "").await;
        self.tab.click("Unpin them").await;
        self.tab.wait_for_text(&format!("Done: {REPORTS} pins changed.")).await;
        assert_eq!(names(cluster).await, ["100 % plain.txt", "film.webm", "holiday", "lost film"]);
        self.open("pins/removed").await;
        self.tab.wait_for_text("Restore").await;
        self.look("removed").await;
    }

    async fn changes_peers(&mut self) {
        self.open("peers").await;
        self.tab.wait_for_text("4 peers").await;
        self.look("peers").await;
        self.tab.click("See the plan").await;
        self.tab.wait_for_text("excluded: unavailable").await;
        self.look("rebalance").await;
        self.open("space").await;
        self.tab.wait_for_text("Largest pins").await;
        self.look("space").await;
        self.open("peers/rebalance").await;
        self.tab.click("Back to the peers").await;
        self.tab.click("Invite a peer").await;
        self.tab.wait_for_text("ctl peers invite").await;
        self.tab.click("Back to the peers").await;
        self.tab.click("peer2").await;
        self.tab.click("Drain").await;
        self.tab.wait_for_text("its pins move to other peers").await;
        self.look("peer").await;
        self.tab.click("Keep it").await;
        self.tab.wait_for_text("gets new pins again").await;
        self.open("peers").await;
        self.tab.click("peer3").await;
        self.tab.click("Remove…").await;
        self.tab.fill("Remove the peer at once", "").await;
        self.look("remove-peer").await;
        self.tab.click("Remove").await;
        self.tab.wait_for("/has been removed|removal has begun/.test(document.body.innerText)").await;
        self.open("peers").await;
        self.tab.wait_for("document.querySelector('h1').innerText === '3 peers'").await;
    }

    async fn logs_in(&mut self, user: &str, password: &str) {
        self.tab.click("Log out").await;
        self.tab.fill("User", user).await;
        self.tab.fill("Password", password).await;
        self.tab.click("Log in").await;
    }

    async fn manages_access(&mut self, cluster: &TestCluster) {
        let status = async |authorization: &str| {
            let id = Request::line("GET /id").header("Authorization", authorization);
            id.send(&cluster.peer(0).api).await.unwrap().status
        };
        self.open("access").await;
        self.look("first-user").await;
        self.tab.fill("Name", "ann").await;
        self.tab.fill("Password", "ann-password").await;
        self.tab.click("Add and log in").await;
        self.tab.wait_for_text("From now on, every request needs").await;
        assert_eq!(cluster.rest(0).get("/id").await.status, 401);
        self.tab.click("Add a user").await;
        self.tab.fill("Name", "bob").await;
        self.tab.fill("Password", "bob-password").await;
        self.tab.click("Add user").await;
        self.tab.wait_for_text("The user can log in.").await;
        self.tab.click("bob").await;
        self.tab.wait_for("document.title.startsWith('bob')").await;
        self.look("user").await;
        self.tab.fill("Password", "new-password").await;
        self.tab.click("Set password").await;
        self.tab.wait_for_text("The password has been changed.").await;

        self.tab.click("Create a token").await;
        self.tab.fill("What it is for", "screen on the wall").await;
        self.tab.fill("Permissions", "see everything").await;
        self.tab.click("Create").await;
        let token = self.tab.wait_for("document.querySelector('pre')?.innerText").await;
        let token = token.as_str().unwrap();
        assert_eq!(status(&format!("Bearer {token}")).await, 200);
        self.tab.click("Done").await;
        self.look("access").await;
        self.logs_in("", token).await;
        self.tab.wait_for("document.querySelector('.who') && !document.getElementById('add')").await;
        self.logs_in("ann", "ann-password").await;
        self.tab.click("Access").await;
        self.tab.click("Revoke").await;
        self.tab.wait_for_text("The token no longer works.").await;
        assert_eq!(status(&format!("Bearer {token}")).await, 401);

        self.logs_in("bob", "bob-password").await;
        self.tab.wait_for_text("Wrong name or password.").await;
        self.look("login").await;
        self.tab.fill("User", "bob").await;
        self.tab.fill("Password", "new-password").await;
        self.tab.click("Log in").await;
        self.tab.click("Access").await;
        self.tab.wait_for_text("Your password").await;
        let text = self.tab.run("document.querySelector('main').innerText").await.unwrap();
        assert!(!text.as_str().unwrap().contains("Users"), "bob is no administrator: {text}");
    }
}
