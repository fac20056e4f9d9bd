//! Tests of the links on the pages that list folders. Programs such as rclone recognize a folder by its final slash.

use super::*;

#[tokio::test]
async fn the_link_to_every_folder_ends_with_a_slash() {
    let fixture = Fixture::new().await;
    let file = fixture.file(&[0; 2000]).await;
    let inner = fixture.directory(&[("a", &file)]).await;
    let mut names: Vec<String> = (1000..1150).map(|number| number.to_string()).collect();
    names.extend(["photos.jpg", "site.html"].map(str::to_owned));
    let mut entries: Vec<(&str, &Node)> = names.iter().map(|name| (name.as_str(), &inner)).collect();
    entries.push(("zeros", &file));
    let folder = fixture.directory(&entries).await;

    let path = format!("/ipfs/{}", folder.cid);
    let pages = [
        (fixture.get(&format!("{path}/"), &[]).await, path.as_str()),
        (fixture.get(&format!("http://{}.ipfs.localhost/", folder.cid), &[]).await, ""),
        (fixture.download(&folder, &[]).await, "/top"),
    ];
    for (page, url) in pages {
        let text = page.text();
        for name in &names {
            assert!(text.contains(&format!("<a href=\"{url}/{name}/\">{name}</a>")), "{url}/{name}");
        }
        assert!(text.contains(&format!("<a href=\"{url}/zeros\">")), "{url}");
        assert!(!text.contains("<img"), "a folder is no picture");
    }
}

#[tokio::test]
async fn caches_keep_no_page_on_which_a_folder_may_look_like_a_file() {
    let fixture = Fixture::new().await;
    let present = fixture.directory(&[]).await;
    let elsewhere = Fixture::new().await;
    let absent = elsewhere.directory(&[("a", &present)]).await;
    let folder = fixture.directory(&[("absent", &absent), ("present", &present)]).await;

    let page = fixture.get(&format!("/ipfs/{}/", folder.cid), &[]).await;

    assert!(page.text().contains("/present/\">") && page.text().contains("/absent\">"), "{}", page.text());
    assert_eq!((page.header("cache-control"), page.header("etag")), ("no-store", ""));
}
