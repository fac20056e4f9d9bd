//! Measures peers with default settings on lines with a delay, a rate, a buffer and outages.

use std::process::Stdio;
use std::time::{Duration, Instant};

use pinfold_tests::content::identity_cid;
use pinfold_tests::needs;
use pinfold_tests::process::ProcessTree;
use pinfold_tests::sites::Sites;
use pinfold_tests::wan::{Line, NEEDS};
use tokio::time::sleep;

use crate::report::Report;
use crate::rest::BenchError;

type Outcome<T = ()> = Result<T, BenchError>;

const MB: usize = 1_000_000;
const GATEWAY: &str = "http://127.0.0.1:8080/ipfs";

pub async fn run(report: &mut Report) -> Outcome {
    if let Some(missing) = needs::missing(&[&NEEDS[..], &[needs::Need::Python]].concat()) {
        println!("the lines between peers are not measured, because this machine lacks {missing}");
        return Ok(());
    }
    slow_line(report, &Sites::start(3).await).await?;
    let sites = Sites::start(3).await;
    uploads(report, &sites).await?;
    reading(report, &sites).await?;
    throughput(report, &sites).await
}

async fn seconds(work: impl Future<Output = Result<String, String>>) -> Outcome<f64> {
    let began = Instant::now();
    work.await?;
    Ok(began.elapsed().as_secs_f64())
}

fn at_least(report: &mut Report, what: &str, value: f64, goal: f64) {
    report.goal(&format!("{what}, at least {goal}"), value >= goal, &format!("{value:.2}"));
}

/// Stores a new file on the first peer only.
async fn add(sites: &Sites, name: &str, bytes: usize, options: &[&str]) -> Outcome<String> {
    sites.write(name, bytes);
    Ok(sites.ctl_for(&[0], &[&["add", "-Q", "--wait", name], options].concat()).await?)
}

async fn pins(report: &mut Report, sites: &Sites, when: &str) {
    const PINS: usize = 12;
    let leaders = sites.leader_changes();
    let mut times = Vec::new();
    for number in 0..PINS {
        let cid = identity_cid(&format!("{number} {}", when.len())).to_string();
        times.extend(seconds(sites.ctl(number % 3, &["pin", "add", "--no-status", &cid])).await);
        sleep(Duration::from_millis(500)).await;
    }
    let changes = sites.leader_changes() - leaders;
    let slowest = times.iter().copied().fold(0.0, f64::max);
    let detail = format!("{} of {PINS}, slowest {slowest:.1} s, {changes} changes of the leader", times.len());
    report.goal(&format!("all pins are accepted {when}"), times.len() == PINS && changes == 0, &detail);
}

/// The part of its line that the last site stores, measured for half a minute.
async fn stored_part(sites: &Sites, line: Line) -> f64 {
    const TIME: Duration = Duration::from_secs(30);
    let before = sites.stored_bytes(2);
    sleep(TIME).await;
    (sites.stored_bytes(2) - before) as f64 / (line.bytes_per_second() * TIME.as_secs_f64())
}

async fn slow_line(report: &mut Report, sites: &Sites) -> Outcome {
    report.section("Three peers on slow lines");
    let mut cids = Vec::new();
    for number in 0..10 {
        cids.push(add(sites, &format!("large{number}"), 30 * MB, &["--chunker", "size-1048576"]).await?);
    }
    sites.wan.set_lines(Line::new(300, 1000.0));
    sleep(Duration::from_secs(3)).await;
    pins(report, sites, "at 300 ms").await;

    let line = Line::new(30, 5.0).with_buffer(500);
    sites.wan.set_lines(line);
    for cid in &cids {
        sites.ctl_for(&[0, 2], &["pin", "add", "--no-status", cid]).await?;
    }
    pins(report, sites, "while ten pins fill 5 Mbit/s with 500 ms of buffer").await;
    at_least(report, "part of the line that is stored, with blocks of 1 MiB", stored_part(sites, line).await, 0.9);

    sites.write("small", 12);
    let small = seconds(sites.ctl_for(&[0, 2], &["add", "--wait", "small"])).await?;
    report.figure("distance.small", "until 12 bytes are pinned meanwhile", small, "s");

    sites.host(2).set_line(line.down());
    sleep(Duration::from_secs(20)).await;
    sites.host(2).set_line(line);
    sleep(Duration::from_secs(30)).await;
    at_least(report, "part of the line that is stored 30 s after an outage", stored_part(sites, line).await, 0.9);
    Ok(())
}

async fn uploads(report: &mut Report, sites: &Sites) -> Outcome {
    report.section("Uploads of 60 MB at 100 ms");
    let line = Line::new(100, 100.0);
    sites.wan.set_lines(line);
    sites.write("interrupted", 60 * MB);
    let outage = async {
        sleep(Duration::from_secs(3)).await;
        sites.host(1).set_line(line.down());
        sleep(Duration::from_secs(10)).await;
        sites.host(1).set_line(line);
    };
    let (took, ()) = tokio::join!(seconds(sites.ctl_for(&[0, 1], &["add", "interrupted"])), outage);
    let detail = took.as_ref().map_or_else(ToString::to_string, |took| format!("{took:.1} s"));
    report.goal("an upload continues after an outage of 10 s", took.is_ok(), &detail);

    let line = Line::new(100, 1000.0);
    sites.wan.set_lines(line);
    sites.write("fast", 60 * MB);
    sites.write("slow", 60 * MB);
    let fast = seconds(sites.ctl(0, &["add", "fast"])).await?;
    sites.host(2).set_line(Line::new(100, 10.0));
    let slow = seconds(sites.ctl(0, &["add", "slow"])).await?;
    report.figure("distance.upload", "for all peers", fast, "s");
    report.figure("distance.upload.slow", "for all peers, one of them at 10 Mbit/s", slow, "s");
    sites.wan.set_lines(line);
    sites.ctl(0, &["add", "--wait", "slow"]).await?;
    Ok(())
}

async fn reading(report: &mut Report, sites: &Sites) -> Outcome {
    report.section("Reading through a peer without a copy, at 100 ms");
    let mut roots = Vec::new();
    for tree in ["get", "export", "tar", "car"] {
        for number in 0..1000 {
            sites.write(&format!("{tree}/{}/{}/{number}", number / 100, number / 10), 3000);
        }
        roots.push(sites.ctl_for(&[0], &["add", "-r", "-Q", "--wait", tree]).await?);
    }
    let get = seconds(sites.ctl(1, &["get", &roots[0], "--output", "saved"])).await?;
    report.figure("distance.get", "`ctl get` of 111 folders", get, "s");
    let export = seconds(sites.ctl(1, &["export", &roots[1], "--output", "saved.car"])).await?;
    report.figure("distance.export", "`ctl export`", export, "s");
    for (format, root) in [("tar", &roots[2]), ("car", &roots[3])] {
        let url = format!("{GATEWAY}/{root}?format={format}");
        let took = seconds(sites.run(1, "curl", &["-sSf", "-o", "/dev/null", &url])).await?;
        report.figure(&format!("distance.{format}"), &format!("`?format={format}`"), took, "s");
    }

    (1..=30).for_each(|number| sites.write(&format!("site/assets/{number}"), 30_000));
    let site = sites.ctl_for(&[0], &["add", "-r", "-Q", "--wait", "site"]).await?;
    let url = format!("{GATEWAY}/{site}/assets/[1-30]");
    let page = ["-sSf", "--parallel", "--parallel-immediate", "--parallel-max", "6", "-o", "page#1", &url];
    for (name, what, site) in [("first", "at first", 1), ("again", "again", 1), ("holder", "with a copy", 0)] {
        let took = seconds(sites.run(site, "curl", &page)).await?;
        report.figure(&format!("distance.page.{name}"), &format!("a page of 30 files, {what}"), took * 1e3, "ms");
    }
    Ok(())
}

/// The MB/s at which the second site receives the middle half of a transfer.
async fn speed(sites: &Sites, bytes: usize, transfer: impl Future<Output = Result<String, String>>) -> Outcome<f64> {
    let host = sites.host(1);
    let before = host.received_bytes();
    let time_of = async |received: usize| {
        while host.received_bytes() < before + received as u64 {
            sleep(Duration::from_millis(2)).await;
        }
        Instant::now()
    };
    let measuring = async {
        let began = time_of(bytes / 4).await;
        Ok(time_of(bytes / 4 * 3).await - began)
    };
    let (_, took) = tokio::try_join!(transfer, measuring)?;
    Ok((bytes / 2 / MB) as f64 / took.as_secs_f64())
}

async fn throughput(report: &mut Report, sites: &Sites) -> Outcome {
    const BYTES: usize = 200 * MB;
    let address = sites.host(0).address.to_string();
    let mut server = tokio::process::Command::from(sites.host(0).command("python3"));
    server.args(["-m", "http.server", "8000", "--bind", &address]).current_dir(sites.path(""));
    let _server = ProcessTree::spawn(server.stdout(Stdio::null()).stderr(Stdio::null()));

    let mut without_delay = [f64::MAX; 2];
    for round_trip in [0, 100, 200] {
        report.section(&format!("200 MB at {round_trip} ms and 1 Gbit/s"));
        let copied = add(sites, &format!("copied{round_trip}"), BYTES, &[]).await?;
        let name = format!("uploaded{round_trip}");
        sites.write(&name, BYTES);
        sites.wan.set_lines(Line::new(round_trip, 1000.0));

        let url = format!("http://{address}:8000/{name}");
        let tcp = speed(sites, BYTES, sites.run(1, "curl", &["-sSf", "-o", "/dev/null", &url])).await?;
        let upload = speed(sites, BYTES, sites.ctl_for(&[0, 1], &["add", "--wait", &name])).await?;
        let copy = speed(sites, BYTES, sites.ctl_for(&[0, 1], &["pin", "add", "--wait", &copied])).await?;
        report.figure(&format!("distance.tcp.{round_trip}"), "one TCP connection", tcp, "MB/s");
        for ((what, found), local) in [("upload", upload), ("copy", copy)].into_iter().zip(&mut without_delay) {
            report.figure(&format!("distance.{what}.{round_trip}"), what, found, "MB/s");
            if round_trip == 0 {
                *local = found;
            } else {
                at_least(report, "against TCP, or the speed without delay", found / tcp.min(*local), 0.8);
            }
        }
    }
    Ok(())
}
