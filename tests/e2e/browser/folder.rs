//! Opens a folder with pictures and a video in a browser, through the IPFS gateway.

use ctl::local::cluster::Ipfs;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::browser::Site;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::needs::{self, Need};
use pinfold_tests::video;
use serde_json::{Value, json};

const PAGE: &str = include_str!("folder.html");
const PICTURE: &[u8] = include_bytes!("lake.webp");
const PICTURE_SIZE: (u16, u16) = (640, 480);
const VIDEO_SECONDS: u16 = 60;

// guarantees: K11
#[tokio::test(flavor = "multi_thread")]
async fn a_folder_with_pictures_and_a_video_opens_in_a_browser() {
    if !needs::are_met(&[Need::Chromium]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, data: &[u8]| std::fs::write(folder.path().join(name), data).unwrap();
    write("lake.webp", PICTURE);
    write("Grüße & Küsse #1.webp", PICTURE);
    write("holiday.webm", &video::webm(video::frame_of_webp(PICTURE), PICTURE_SIZE, VIDEO_SECONDS));
    std::fs::create_dir(folder.path().join("more")).unwrap();
    write("more/notes.txt", b"The lake was cold.");

    let settings = vec![("ipfs.gateway.http_log_file", json!("access.log"))];
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let path = folder.path().to_str().unwrap();
    let cid = cluster.ctl_prints(0, &["add", "-Q", "-r", "--cid-version", "1", path]).await;
    let mut site = Site::start(PAGE, Some(cluster.port(0, "ipfs.gateway"))).await;
    let report = site.open(&format!("{}.ipfs.localhost", cid.trim()), &[]).await;

    let report: Value = serde_json::from_str(&report).unwrap();
    let expected = json!({
        "Grüße & Küsse #1.webp": {"width": 640},
        "holiday.webm": {"width": 640, "duration": 60, "time": 55},
        "lake.webp": {"width": 640},
        "more": {},
    });
    assert_eq!(report["seen"], expected, "{report}");
    assert_eq!(report["previews"], json!([640, 640]));
    // The browser first requests the whole video, but reads only the beginning. Then it requests other parts.
    let log = cluster.peer(0).folder.join("access.log");
    eventually("two requests for parts of the video in the access log", || async {
        let text = std::fs::read_to_string(&log).unwrap();
        let ranges = text.lines().filter(|line| line.contains("GET /holiday.webm ") && line.contains(" 206 ")).count();
        (progress(ranges) >= 2).then_some(())
    })
    .await;
}
