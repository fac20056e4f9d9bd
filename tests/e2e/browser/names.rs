//! Tests the pages of the names in a real browser.

use pinfold_tests::cluster::TestCluster;
use pinfold_tests::needs::{self, Need};

use super::person::Person;
use crate::names::{Folder, write_site};

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_is_dropped_on_a_name_and_rolled_back() {
    if !needs::are_met(&[Need::Chromium]) {
        return;
    }
    let (cluster, folder) = (TestCluster::start(2).await, tempfile::tempdir().unwrap());
    let (mut person, site) = (Person::new(&cluster).await, folder.path().join("site"));
    person.open("names").await;
    person.tab.fill("Name, such as my-blog", "blog").await;
    person.tab.run("document.querySelector('[name=site]').click()").await.unwrap();
    person.tab.click("Create").await;
    person.tab.wait_for_text("There is no version yet").await;
    for (number, text) in [(1, "The first edition"), (2, "The second edition")] {
        write_site(&site, text);
        person.open("names/blog").await;
        person.tab.drop_file(".drop", &site).await;
        person.tab.wait_for_text("2 files").await;
        person.tab.click("Publish").await;
        person
            .tab
            .wait_for(&format!(
                "document.querySelector('#versions tbody tr')?.innerText.match(/Version {number}[^]*current/) != null"
            ))
            .await;
    }
    let preview = Folder::with(&[("index.html", "A draft")]);
    cluster.ctl_prints(0, &["publish", "blog", preview.top(), "--preview", "--message=A new look"]).await;
    person.tab.wait_for_text("A new look").await;
    person.look("name").await;
    person.tab.click("changes").await;
    person.tab.wait_for_text("pages/about.html").await;
    person.look("changes").await;
    person.open("names/blog").await;
    person.tab.click("Browse the files").await;
    person.tab.wait_for_text("index.html").await;
    person.look("files").await;
    person.tab.click("pages").await;
    person.tab.wait_for_text("about.html").await;
    person.open("names/blog").await;
    person.tab.click("Go back").await;
    person.tab.wait_for_text("as the current one").await;
    person.open("names").await;
    person.look("names").await;
    person.open("names/blog").await;
    person.tab.click("Open").await;
    person.tab.wait_for("document.body.innerText.includes('The first edition')").await;

    for (file, rule, answer) in
        [("_redirects", "/a /b 301!", "_redirects, line 1"), ("_headers", "/*\n Via: a", "Via is left out")]
    {
        std::fs::write(site.join(file), rule).unwrap();
        person.open("names/blog").await;
        person.tab.drop_file(".drop", &site).await;
        person.tab.wait_for_text("3 files").await;
        person.tab.click("Publish").await;
        person.tab.wait_for_text(answer).await;
        std::fs::remove_file(site.join(file)).unwrap();
    }
    person.look("warnings").await;
    person.open("names/blog").await;
    person.tab.click("Promote").await;
    person.tab.wait_for("document.querySelector('#versions tbody tr')?.innerText.includes('A new look')").await;
}
