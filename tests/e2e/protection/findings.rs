//! Causes a problem, sees the same finding everywhere, runs its command, and sees it end.

use std::path::Path;

use pinfold_common::address::host_port;
use pinfold_common::config::Overrides;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::api::SummaryRequest;
use pinfold_test_http::Request;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::process::ProcessTree;
use serde_json::{Value, json};

use crate::joining::join;
use crate::notifications::Receiver;

/// A cluster with a webhook and metrics.
struct Watched {
    cluster: TestCluster,
    receiver: std::sync::Arc<Receiver>,
}

impl Watched {
    async fn start(peers: u16, settings: Overrides) -> Watched {
        let (receiver, url) = Receiver::start().await;
        let watching = vec![
            ("monitor.notify_url", json!(url)),
            ("monitor.notify_after", json!("2s")),
            ("observations.metrics.enable_stats", json!(true)),
        ];
        let settings = [crate::repin::settings("10m"), watching, settings].concat();
        Watched { cluster: crate::repin::start(peers, settings).await, receiver }
    }

    /// Whether each of the places that show findings has one of this kind, as seen from the first peer.
    async fn places_with(&self, kind: &str) -> Vec<(&'static str, bool)> {
        let cluster = &self.cluster;
        let lists = |json: &str| {
            let json: Value = serde_json::from_str(json).unwrap();
            json["findings"].as_array().unwrap().iter().any(|finding| finding["kind"] == kind)
        };
        let folder = cluster.peer(0).folder.to_str().unwrap();
        let verdict = cluster.api(0).summary(SummaryRequest {}).await.unwrap().into_inner().verdict.unwrap();
        let metrics = cluster.config(0).metrics_listen(ServiceKind::Gateway).unwrap().unwrap();
        let metrics = Request::new("GET", "/metrics").send(&host_port(&metrics).unwrap()).await.unwrap().text();
        let series = format!("pinfold_gateway_findings{{kind=\"{kind}\"");
        vec![
            ("ctl health", lists(&cluster.ctl_prints(0, &["--enc", "json", "health"]).await)),
            ("ctl doctor", lists(&cluster.run_ctl(0, &["--config", folder, "--enc", "json", "doctor"]).await.1)),
            ("REST", lists(&cluster.rest(0).get("/health/findings").await.text())),
            ("gRPC", verdict.findings.iter().any(|finding| finding.kind == kind)),
            ("web page", cluster.rest(0).get("/ui/").await.text().contains(&format!("data-kind=\"{kind}\""))),
            ("metric", metrics.lines().any(|line| line.starts_with(&series) && line.ends_with(" 1"))),
        ]
    }

    async fn wait_until_shown(&self, kind: &str, is_shown: bool) {
        eventually(&format!("{kind} is shown: {is_shown}"), || async {
            progress(self.places_with(kind).await).iter().all(|(_, shown)| *shown == is_shown).then_some(())
        })
        .await;
    }

    /// Returns the sentence and the command of the finding.
    async fn see(&self, kind: &str) -> (String, String) {
        self.wait_until_shown(kind, true).await;
        let verdict = self.cluster.rest(0).get("/health/findings").await.json();
        let finding = verdict["findings"].as_array().unwrap().iter().find(|finding| finding["kind"] == kind).unwrap();
        let [what, command] = ["what", "command"].map(|field| finding[field].as_str().unwrap().to_owned());
        assert_eq!(verdict["well"], false);

        let (code, text, _) = self.cluster.run_ctl(0, &["health", "--check"]).await;
        assert!(code == 1 && text.starts_with("Needs attention:"), "{text}");
        assert!(text.contains(&what) && text.contains(&command), "{text}");
        assert!(!self.cluster.rest(0).get("/ui/").await.text().contains("No action is needed"));
        self.receiver.wait_for("Alert", &what).await;
        (what, command)
    }

    async fn see_end(&self, kind: &str, what: &str) {
        self.wait_until_shown(kind, false).await;
        self.receiver.wait_for("Resolved", what).await;
    }
}

// guarantees: H11
#[tokio::test(flavor = "multi_thread")]
async fn paused_repairs_are_shown_everywhere_until_they_are_resumed() {
    let watched = Watched::start(1, Vec::new()).await;
    watched.cluster.ctl_prints(0, &["repin", "pause"]).await;
    let (what, command) = watched.see("paused").await;
    watched.cluster.ctl_prints(0, &command.split(' ').skip(1).collect::<Vec<_>>()).await;
    watched.see_end("paused", &what).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_peer_is_shown_everywhere_until_one_has_joined() {
    let copies = vec![("cluster.replication_factor_min", json!(2)), ("cluster.replication_factor_max", json!(2))];
    let watched = Watched::start(1, copies).await;
    let (what, command) = watched.see("missing-peers").await;
    assert_eq!(command, "ctl peers invite", "the command with which `join` begins");
    let _joined = join(&watched.cluster, &[]).await;
    watched.see_end("missing-peers", &what).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_peer_is_shown_everywhere_until_it_runs_again() {
    let watched = Watched::start(3, Vec::new()).await;
    let stopped = watched.cluster.peer(2);
    super::wait_until_protected(&watched.cluster, 0).await;
    // During an orderly stop, the monitor may also report the services that end before it.
    stopped.kill().await;
    let (what, command) = watched.see("alert").await;
    assert_eq!((what.as_str(), command.as_str()), ("peer2 does not respond.", "ctl doctor"));

    let report = crate::daemon::ctl(&stopped.folder, &["--enc", "json", "doctor"], &[]).output().await.unwrap();
    let report: Value = serde_json::from_slice(&report.stdout).unwrap();
    let _running = run_on(&stopped.folder, report["findings"][0]["command"].as_str().unwrap());
    watched.see_end("alert", &what).await;
}

/// Runs a command line as the operator of this peer would.
fn run_on(folder: &Path, command: &str) -> ProcessTree {
    let programs = TestCluster::ctl().parent().unwrap().to_owned();
    let mut shell = tokio::process::Command::new("/bin/sh");
    shell.args(["-c", command]).current_dir(folder).env("PATH", programs);
    ProcessTree::spawn(shell.stdin(std::process::Stdio::null()))
}
