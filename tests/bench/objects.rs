//! Measures how long the Pinning Service API takes to return a page of a million pin objects. The content of some pins
//! does not exist, so that searches by status do not match all pins.

use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use ctl::local::cluster::Cluster;
use pinfold_common::address::host_port;
use pinfold_common::formats::pin_object::created;
use pinfold_common::model::status::TrackerStatus;
use pinfold_test_http::{Client, Request};
use pinfold_tests::cluster::config;
use pinfold_tests::content::absent_cid;
use serde_json::json;

use crate::clusters::start_with;
use crate::report::{Report, median};
use crate::rest::{BenchError, fresh_cid};
use crate::state::import;
use crate::status::{count, pin_line, tracker};

const OBJECTS: u64 = 1_000_000;
const PINS: u64 = 10_000;
/// Number of pins whose content does not exist. The newest pin objects refer to these pins.
const UNFINISHED: u64 = 1000;
/// Creation time of the first pin object, as Unix time in milliseconds. Each further object is created one millisecond
/// later.
const FIRST_ID: i64 = 1_780_000_000_000;
const ROUNDS: usize = 51;
const TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum time to wait until the peer has tried to pin the content that does not exist.
const ATTEMPTS_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub async fn run(report: &mut Report, folder: &Path) -> Result<(), BenchError> {
    report.section(&format!(
        "Pinning Service API: pages out of {OBJECTS} pin objects, {UNFINISHED} of {PINS} pins unfinished, 1 peer"
    ));
    let folder = folder.join("objects");
    // Disable automatic backups, because they would affect the measurements.
    let settings = vec![("backup.interval", json!("0s"))];
    let alone = start_with(folder.clone(), 1, settings.clone()).await?;
    alone.stop().await;
    let file = folder.join("export.jsonl");
    let finished = (0..PINS - UNFINISHED).map(|number| fresh_cid((1 << 42) + number));
    let cids: Vec<String> = finished.chain((0..UNFINISHED).map(|number| absent_cid(number).to_string())).collect();
    write_export(&file, &cids)?;
    let (took, _) = import(&alone.peers[0].folder, &file).await?;
    report.figure("objects.import", "import", OBJECTS as f64 / took.as_secs_f64(), "objects/s");
    std::fs::remove_file(&file)?;
    drop(alone);
    let cluster = start_with(folder, 1, settings).await?;
    settled(&cluster).await?;
    let listen = config(&cluster.peers[0]).multiaddrs("api.pinsvcapi.http_listen_multiaddress")?;
    let client = Client::new(&host_port(listen.first().ok_or("the Pinning Service API is off")?)?);
    let middle = created(FIRST_ID + OBJECTS as i64 / 2);
    for (name, query, expected) in [
        ("newest", String::new(), 10),
        ("every_status", "status=queued,pinning,pinned,failed".to_owned(), 10),
        ("unfinished", "status=queued,pinning,failed".to_owned(), 10),
        ("unfinished.oldest", format!("status=queued,pinning,failed&before={}", created(FIRST_ID + PINS as i64)), 10),
        ("unfinished.name", format!("status=queued,pinning,failed&name=Object%20{}", OBJECTS - 7), 1),
        ("unfinished.meta", "status=queued,pinning,failed&meta=%7B%22group%22:%2277%22%7D".to_owned(), 10),
        ("pinned.meta", "status=pinned&meta=%7B%22group%22:%2277%22%7D".to_owned(), 10),
        ("failed", "status=failed".to_owned(), 0),
        ("middle", format!("before={middle}"), 10),
        ("last", format!("before={}", created(FIRST_ID + 10)), 10),
        ("large", "limit=100".to_owned(), 100),
        ("cid", format!("cid={}", cids[7]), 10),
        ("cid_before", format!("cid={}&before={middle}", cids[7]), 10),
        ("exact", "name=Object%20700".to_owned(), 1),
        ("iexact", "name=object%20700&match=iexact".to_owned(), 1),
        ("partial", "name=ect%20999&match=partial".to_owned(), 10),
        ("ipartial", "name=JECT%2012345&match=ipartial".to_owned(), 10),
        ("one_letter", "name=j&match=partial".to_owned(), 10),
        ("absent", "name=nothing&match=ipartial".to_owned(), 0),
        ("meta", "meta=%7B%22group%22:%2277%22%7D".to_owned(), 10),
        ("name_and_meta", "name=4277&match=partial&meta=%7B%22group%22:%2277%22%7D".to_owned(), 10),
    ] {
        page(report, &client, name, &query, expected).await?;
    }
    cluster.stop().await;
    Ok(())
}

/// Writes a state export with few pins and many pin objects.
fn write_export(path: &Path, cids: &[String]) -> std::io::Result<()> {
    let mut file = BufWriter::with_capacity(1 << 20, std::fs::File::create(path)?);
    for cid in cids {
        writeln!(file, "{}", pin_line(cid, ""))?;
    }
    for number in 0..OBJECTS {
        let (cid, created) = (&cids[(number % PINS) as usize], created(FIRST_ID + number as i64));
        let group = number % 100;
        writeln!(
            file,
            r#"{{"pin_object":{{"cid":"{cid}","created":"{created}","name":"Object {number}","meta":{{"group":"{group}"}}}}}}"#
        )?;
    }
    file.into_inner()?.sync_all()
}

/// Waits until the peer has pinned all existing content, and has tried to pin the rest.
async fn settled(cluster: &Cluster) -> Result<(), BenchError> {
    let started = Instant::now();
    let mut tracker = tracker(cluster, 0);
    while count(&mut tracker, TrackerStatus::Pinned.bit(), PINS).await.unwrap_or(0) < PINS - UNFINISHED {
        if started.elapsed() > TIMEOUT {
            return Err(format!("the peer has not pinned everything in {TIMEOUT:?}").into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let waiting = TrackerStatus::PinQueued.bit() | TrackerStatus::Pinning.bit();
    let started = Instant::now();
    while count(&mut tracker, waiting, 1).await? > 0 && started.elapsed() < ATTEMPTS_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn page(
    report: &mut Report,
    client: &Client,
    name: &str,
    query: &str,
    expected: usize,
) -> Result<(), BenchError> {
    let request = Request::new("GET", &format!("/pins?{query}"));
    let mut times = Vec::with_capacity(ROUNDS);
    let mut results = 0;
    for _ in 0..ROUNDS {
        let started = Instant::now();
        let reply = client.send(&request).await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
        results = reply.json()["results"].as_array().ok_or_else(|| format!("{query}: {}", reply.text()))?.len();
    }
    let took = median(times);
    report.figure(&format!("objects.{name}"), &format!("GET /pins?{query:.46}"), took, "ms");
    report.goal("the page is complete", results == expected, &format!("{results} results"));
    Ok(())
}
