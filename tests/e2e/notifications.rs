//! Tests the webhook in `monitor.notify_url`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::protection::wait_until_protected;
use crate::space::EMBEDDED;

const SECRET_PATH: &str = "hooks/s3cr3t-of-the-chat";

#[derive(Default)]
pub struct Receiver {
    is_down: AtomicBool,
    refused: Mutex<Vec<String>>,
    accepted: Mutex<Vec<String>>,
}

impl Receiver {
    pub async fn start() -> (Arc<Receiver>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/{SECRET_PATH}", listener.local_addr().unwrap());
        let receiver = Arc::new(Receiver::default());
        let serving = receiver.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                serving.answer(BufReader::new(socket)).await;
            }
        });
        (receiver, url)
    }

    async fn answer(&self, mut socket: BufReader<TcpStream>) -> Option<()> {
        let mut head = String::new();
        while socket.read_line(&mut head).await.ok()? > "\r\n".len() {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "))?;
        let mut body = vec![0; length.parse().ok()?];
        socket.read_exact(&mut body).await.ok()?;
        let text = serde_json::from_slice::<Value>(&body).ok()?["text"].as_str()?.to_owned();
        // The sender is left out, so that its name is not taken for that of the affected peer.
        let (text, _sender) = text.split_once(" (Pinfold on peer")?;
        let (status, list) = match self.is_down.load(Ordering::SeqCst) {
            true => ("503 Service Unavailable", &self.refused),
            false => ("200 OK", &self.accepted),
        };
        list.lock().unwrap().push(text.to_owned());
        let response = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        socket.write_all(response.as_bytes()).await.ok()
    }

    fn count(&self, start: &str, part: &str) -> usize {
        self.accepted.lock().unwrap().iter().filter(|text| text.starts_with(start) && text.contains(part)).count()
    }

    pub fn texts(&self) -> String {
        self.accepted.lock().unwrap().join("\n")
    }

    pub async fn wait_for(&self, start: &str, part: &str) {
        eventually(&format!("{start} {part}"), || async { (progress(self.count(start, part)) > 0).then_some(()) })
            .await;
    }
}

async fn cluster_with(peers: u16, url: &str, delay: &str) -> TestCluster {
    let settings = vec![
        ("cluster.monitor_ping_interval", json!("1s")),
        ("monitor.pubsubmon.check_interval", json!("500ms")),
        ("monitor.notify_url", json!(url)),
        ("monitor.notify_after", json!(delay)),
    ];
    TestCluster::start_with(peers, EMBEDDED, settings).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_failure_of_the_leader_and_its_end_are_posted_although_the_webhook_was_down() {
    let (receiver, url) = Receiver::start().await;
    let cluster = cluster_with(3, &url, "4s").await;
    cluster.ctl_prints(1, &["health", "alerts", "--test"]).await;
    assert_eq!(receiver.count("Test", "alerts will arrive"), 1);

    receiver.is_down.store(true, Ordering::SeqCst);
    let (code, _, refusal) = cluster.run_ctl(1, &["health", "alerts", "--test"]).await;
    assert!(code == 2 && refusal.contains("503") && !refusal.contains(SECRET_PATH), "{refusal}");
    let leader = cluster.leader(&[0, 1, 2]).await;
    cluster.peer(leader).kill().await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let about = format!("peer{leader}");
    let was_tried = || receiver.refused.lock().unwrap().iter().any(|text| text.starts_with("Alert"));
    eventually("a refused alert", || async { was_tried().then_some(()) }).await;
    crate::doctor::reports(&cluster.peer(cluster.leader(&others).await).folder, "webhook", "503").await;
    receiver.is_down.store(false, Ordering::SeqCst);
    receiver.wait_for("Alert", &about).await;

    cluster.peer(leader).resume().await;
    receiver.wait_for("Resolved", &about).await;
    assert!(!cluster.logs().contains(SECRET_PATH));
}

#[tokio::test(flavor = "multi_thread")]
async fn another_peer_posts_that_the_gateway_of_the_leader_is_down() {
    let (receiver, url) = Receiver::start().await;
    let cluster = cluster_with(3, &url, "4s").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    cluster.peer(leader).service(ServiceKind::Gateway).unwrap().stop().await;
    receiver.wait_for("Alert", "api-gateway").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_without_a_leader_posts_that_itself() {
    let (receiver, url) = Receiver::start().await;
    let cluster = cluster_with(3, &url, "4s").await;
    cluster.peer(1).kill().await;
    cluster.peer(2).kill().await;
    receiver.wait_for("Alert", "peer0 has no leader").await;
    cluster.peer(1).resume().await;
    receiver.wait_for("Resolved", "peer0 has no leader").await;
}

// guarantees: H11
#[tokio::test(flavor = "multi_thread")]
async fn a_restart_of_each_peer_notifies_nobody() {
    let (receiver, url) = Receiver::start().await;
    let cluster = cluster_with(3, &url, "30s").await;
    crate::space::upload(&cluster, "replication-min=1&replication-max=1", "single", b"one copy").await;
    for at in 0..3 {
        cluster.peer(at).stop().await;
        cluster.wait_for_alert((at + 1) % 3, at).await;
        cluster.peer(at).resume().await;
        wait_until_protected(&cluster, at).await;
    }

    // Messages keep their order, so one about the restarts would come before this one.
    cluster.ctl_prints(0, &["repin", "pause"]).await;
    receiver.wait_for("Alert", "Repairs are paused").await;
    let messages = receiver.accepted.lock().unwrap().clone();
    let is_expected = |text: &String| ["paused", "disk", "open files"].iter().any(|part| text.contains(part));
    assert!(messages.iter().all(is_expected), "{messages:?}");
}
