//! Works with the files of a name on the web page, in a real browser.

use pinfold_tests::cluster::TestCluster;
use pinfold_tests::needs::{self, Need};

use super::person::Person;
use crate::names::Folder;

const PICTURE: &[u8] = include_bytes!("lake.webp");

async fn select(person: &mut Person, name: &str) {
    person.tab.run(&format!("document.querySelector('[aria-label=\"Select {name}\"]').click()")).await.unwrap();
}

async fn paths(cluster: &TestCluster) -> Vec<String> {
    let listed = cluster.ctl_prints(0, &["ls", "-r", "photos"]).await;
    listed.lines().map(|line| line.split_whitespace().last().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_dropped_moved_renamed_deleted_and_brought_back() {
    if !needs::are_met(&[Need::Chromium]) {
        return;
    }
    let cluster = TestCluster::start(1).await;
    let first = Folder::with(&[("notes.txt", "The lake was cold."), ("<b>old.txt", "old")]);
    cluster.ctl_prints(0, &["publish", "--private", "photos", first.top()]).await;
    let local = tempfile::tempdir().unwrap();
    let holiday = local.path().join("holiday");
    std::fs::create_dir_all(holiday.join("empty")).unwrap();
    std::fs::write(holiday.join("lake.webp"), PICTURE).unwrap();
    std::fs::write(local.path().join("notes.txt"), "The lake was warm.").unwrap();
    let mut person = Person::new(&cluster).await;

    person.open("names").await;
    person.tab.click("photos").await;
    person.tab.drop_file(".drop", &holiday).await;
    person.tab.wait_for("document.querySelector('.entries')?.innerText.includes('holiday')").await;
    person.open("names/photos/files").await;
    person.tab.drop_file(".drop", &local.path().join("notes.txt")).await;
    person.tab.wait_for_text("The files are stored.").await;
    assert_eq!(cluster.ctl_prints(0, &["cat", "photos/notes.txt"]).await, "The lake was warm.");
    person.tab.click("New folder").await;
    person.tab.fill("Name", "best").await;
    person.tab.click("Make the folder").await;
    select(&mut person, "<b>old.txt").await;
    person.look("folder").await;
    person.tab.run("window.confirm = () => true").await.unwrap();
    person.tab.click("Delete").await;

    person.tab.click("holiday").await;
    person.tab.click("Pictures").await;
    person.tab.wait_for("document.querySelector('.tiles img')?.naturalWidth > 0").await;
    person.look("pictures").await;
    select(&mut person, "lake.webp").await;
    person.tab.run("document.querySelector('[name=to]').value = '/best'").await.unwrap();
    person.tab.click("Move").await;
    person.tab.click("lake.webp").await;
    person.tab.wait_for("document.querySelector('img.preview')?.naturalWidth > 0").await;
    person.look("picture").await;
    person.tab.fill("Name", "morning.webp").await;
    person.tab.click("Rename").await;
    assert_eq!(paths(&cluster).await, ["best/", "best/morning.webp", "holiday/", "holiday/empty/", "notes.txt"]);

    person.open("names/photos/files?q=NOTE").await;
    person.tab.wait_for("document.querySelectorAll('.entries tbody tr').length === 1").await;
    person.tab.click("notes.txt").await;
    person.look("history").await;
    person.tab.click("Bring back").await;
    assert_eq!(cluster.ctl_prints(0, &["cat", "photos/notes.txt"]).await, "The lake was cold.");
    person.tab.click("notes.txt").await;
    person.tab.click("Share with a link").await;
    person.tab.click("Get a link").await;
    person.tab.click("Open").await;
    person.tab.wait_for("document.body.innerText.includes('The lake was cold.')").await;

    // The versions of a name are one row, and cannot be unpinned.
    person.open("pins").await;
    person.tab.wait_for("document.querySelectorAll('tbody tr').length === 1").await;
    person.look("pins-of-a-name").await;
    person.open("names").await;
    person.tab.fill("Name, such as photos", "papers").await;
    person.tab.click("Make the folder").await;
    person.tab.wait_for_text("This folder is empty").await;
    person.look("empty-folder").await;
    assert_eq!(cluster.rest(0).get("/names/papers").await.json()["private"], true);
}
