//! Tests private content and download links on the web page, in a real browser.

use pinfold_tests::cluster::TestCluster;
use pinfold_tests::needs::{self, Need};

use super::person::Person;
use crate::names::Folder;
use crate::privacy::assert_hidden;

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_is_made_private_and_shared_with_a_link() {
    if !needs::are_met(&[Need::Chromium]) {
        return;
    }
    let cluster = TestCluster::start(1).await;
    let folder =
        Folder::with(&[("notes.txt", "The lake was cold."), ("page.html", "<script>document.title = 1</script>")]);
    let cid = cluster.ctl_prints(0, &["add", "-rQ", "--wait", "--cid-version=1", folder.top()]).await.trim().to_owned();
    let mut person = Person::new(&cluster).await;

    person.open(&format!("pins/{cid}")).await;
    person.tab.click("Make it private").await;
    person.tab.wait_for_text("is private now").await;
    person.look("private").await;
    assert_hidden(&cluster, std::slice::from_ref(&cid)).await;
    person.open("pins?privacy=private").await;
    person.tab.wait_for("document.querySelector('tbody .lock') != null").await;
    person.look("private-pins").await;

    person.open(&format!("pins/{cid}/files")).await;
    person.tab.click("Share with a link").await;
    person.look("private-files").await;
    person.tab.click("Get a link").await;
    person.tab.wait_for_text("Anybody with this link").await;
    person.look("link").await;
    person.tab.click("Open").await;
    person.tab.wait_for_text("page.html").await;
    person.tab.click("notes.txt").await;
    person.tab.wait_for("document.body.innerText.includes('The lake was cold.')").await;
}
