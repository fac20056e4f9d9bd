//! Tests of the headers that caches and mirroring tools rely on.

use ipfs_unixfs::Mtime;

use super::*;

const SECONDS: i64 = 1_588_748_889;
const TIME: &str = "Wed, 06 May 2020 07:08:09 GMT";
const EARLIER: &str = "Wed, 06 May 2020 07:08:08 GMT";
const LATER: &str = "Thu, 07 May 2020 00:00:00 GMT";

async fn file_at(fixture: &Fixture, seconds: i64) -> Node {
    let mtime = Some(Mtime { seconds, nanoseconds: 500 });
    // A file of one raw block has no place for a time.
    fixture.file_with(&[b'x'; 1500], Attributes { mode: None, mtime }).await
}

#[tokio::test]
async fn every_response_tells_caches_that_its_format_depends_on_accept() {
    let fixture = Fixture::new().await;
    let folder = fixture.directory(&[("index.html", &fixture.file(b"<p>welcome").await)]).await;
    fixture.publish(&folder);
    let cid = folder.cid;
    let urls = [
        format!("/ipfs/{cid}/"),
        format!("http://localhost/ipfs/{cid}/"),
        "http://site.localhost/".to_owned(),
        "http://site.localhost/missing".to_owned(),
        format!("/routing/v1/providers/{cid}"),
    ];
    for url in &urls {
        for accept in ["text/html", "application/vnd.ipld.raw", "application/vnd.ipld.car", "application/x-tar"] {
            for known_tag in ["", "*"] {
                let answer = fixture.get(url, &[("accept", accept), ("if-none-match", known_tag)]).await;
                let count = answer.header("vary").split(", ").filter(|name| *name == "Accept").count();
                assert_eq!(count, 1, "{url} as {accept}: {} {}", answer.status, answer.header("vary"));
            }
        }
    }
    let download = fixture.download(&folder, &[("accept", "application/vnd.ipld.car")]).await;
    assert_eq!(download.header("content-type"), "text/html; charset=utf-8", "only the URL chooses its format");
}

#[tokio::test]
async fn a_file_with_a_time_obeys_conditions_about_that_time() {
    let fixture = Fixture::new().await;
    let url = format!("/ipfs/{}", file_at(&fixture, SECONDS).await.cid);
    let whole = fixture.get(&url, &[]).await;
    assert_eq!(whole.header("last-modified"), TIME);

    let range = ("range", "bytes=5-");
    let cases: [(&[(&str, &str)], u16); 12] = [
        (&[("if-modified-since", TIME)], 304),
        (&[("if-modified-since", LATER)], 304),
        (&[("if-modified-since", "Thursday, 07-May-20 00:00:00 GMT")], 304),
        (&[("if-modified-since", EARLIER)], 200),
        (&[("if-modified-since", "yesterday")], 200),
        (&[("if-modified-since", TIME), ("if-none-match", "\"other\"")], 200),
        (&[("if-unmodified-since", TIME)], 200),
        (&[("if-unmodified-since", EARLIER)], 412),
        (&[("if-unmodified-since", EARLIER), ("if-match", whole.header("etag"))], 200),
        (&[("if-match", "\"other\"")], 412),
        (&[range, ("if-range", TIME)], 206),
        (&[range, ("if-range", LATER)], 200),
    ];
    for (headers, status) in cases {
        assert_eq!(fixture.get(&url, headers).await.status, status, "{headers:?}");
    }
}

#[tokio::test]
async fn only_a_real_time_of_the_past_is_sent() {
    let fixture = Fixture::new().await;
    for (seconds, expected) in [(-86_400, "Wed, 31 Dec 1969 00:00:00 GMT"), (0, ""), (i64::MAX, "")] {
        let url = format!("/ipfs/{}", file_at(&fixture, seconds).await.cid);
        assert_eq!(fixture.get(&url, &[]).await.header("last-modified"), expected, "{seconds}");
    }
    let url = format!("/ipfs/{}", fixture.file(b"no time").await.cid);
    let answer = fixture.get(&url, &[("if-modified-since", LATER)]).await;
    assert_eq!((answer.status.as_u16(), answer.header("last-modified")), (200, ""));
}

#[tokio::test]
async fn after_a_rollback_the_older_file_of_a_name_counts_as_modified() {
    let fixture = Fixture::new().await;
    let file = file_at(&fixture, SECONDS).await;
    let folder = fixture.directory(&[("404.html", &file), ("index.html", &file)]).await;
    fixture.publish(&folder);
    assert_eq!(fixture.get(&format!("/ipfs/{}/", folder.cid), &[]).await.header("last-modified"), TIME);

    let site = "http://site.localhost/";
    assert_eq!(fixture.get(site, &[]).await.header("last-modified"), TIME);
    assert_eq!(fixture.download(&file, &[]).await.header("last-modified"), TIME);
    for (known, status) in [(TIME, 304), (LATER, 200)] {
        let condition = [("if-modified-since", known)];
        assert_eq!(fixture.get(site, &condition).await.status, status, "{known}");
        assert_eq!(fixture.download(&file, &condition).await.status, status, "{known}");
    }
    let resumed = fixture.get(site, &[("range", "bytes=5-"), ("if-range", TIME)]).await;
    assert_eq!(resumed.status, 200, "two versions may have the same time");
    assert_eq!(fixture.get("http://site.localhost/missing", &[("if-modified-since", TIME)]).await.status, 404);
}
