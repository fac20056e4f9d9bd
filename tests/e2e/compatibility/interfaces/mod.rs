//! Compares the public interfaces with those of each release.
//!
//! A description is a set of facts, one per line, that the running programs report about themselves, or that their
//! source code shows. A later release may add facts, but must keep all earlier facts.

mod commands;
mod grpc;
mod monitoring;
mod output;
mod rest;
mod settings;

use std::collections::BTreeSet;
use std::fs;

use ctl::local::cluster::Ipfs;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::sources::root;
use serde_json::json;

use super::release::{Release, stored, versions_with};

pub const DESCRIPTION: &str = "interfaces.txt";
const DEFAULTS: &str = "defaults.txt";
const MONITORING: &str = "monitoring.txt";
/// Environment variable with the source code of the programs to record. The default is this source tree.
const RECORDED_SOURCE: &str = "PINFOLD_RELEASE_SOURCE";
/// Separates a command or a route from something that its callers must provide. It is compatible to drop such a fact,
/// but not to add one to an existing command or route.
const REQUIRES: &str = " requires ";

type Facts = BTreeSet<String>;

async fn describe(release: &Release) -> Facts {
    let offline = Ipfs::Embedded { gateways: Vec::new() };
    // With a setting that has no effect, `ctl config check` has something to report.
    let ignored = vec![("cluster.no_announce_multiaddress", json!([]))];
    let cluster = TestCluster::start_programs(1, offline, ignored, release.0.clone()).await;
    let peer = cluster.peer(0);
    let mut facts = grpc::describe(peer).await;
    facts.extend(rest::describe(&cluster.rest(0).get("/openapi.json").await.json()));
    facts.extend(settings::describe(release, &peer.folder).await);
    facts.extend(commands::describe(release).await);
    facts.extend(output::describe(release, peer).await);
    facts
}

/// Returns the differences that can break a program which was written for `released`.
fn breaks(released: &Facts, current: &Facts) -> Vec<String> {
    let gone = released.difference(current).filter(|fact| !fact.contains(REQUIRES));
    let is_stricter = |fact: &&String| fact.split_once(REQUIRES).is_some_and(|(subject, _)| released.contains(subject));
    let stricter = current.difference(released).filter(is_stricter);
    gone.map(|fact| format!("gone or changed: {fact}")).chain(stricter.map(|fact| format!("new: {fact}"))).collect()
}

fn assert_kept(file: &str, current: &Facts) {
    for version in versions_with(file) {
        let text = fs::read_to_string(stored(&version).join(file)).unwrap();
        let found = breaks(&text.lines().map(str::to_owned).collect(), current);
        assert!(found.is_empty(), "programs that were written for {version} may break:\n{}", found.join("\n"));
    }
}

// guarantees: E11
#[tokio::test(flavor = "multi_thread")]
async fn the_interfaces_of_every_release_are_unchanged() {
    assert_kept(DESCRIPTION, &describe(&Release::current()).await);
}

/// To give new peers another value, let `ctl init` and `ctl up` write it to their `service.json`.
// guarantees: E11
#[tokio::test]
async fn no_default_changes_for_the_peers_of_any_release() {
    assert_kept(DEFAULTS, &settings::describe_defaults(&Release::current()).await);
}

// guarantees: E11
#[test]
fn the_metrics_and_the_codes_of_findings_of_every_release_are_unchanged() {
    assert_kept(MONITORING, &monitoring::describe(&root()));
}

#[test]
fn only_removals_changes_and_new_requirements_break_programs() {
    let facts = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect::<Facts>();
    let released = facts(&["field a = 1", "ctl get", "ctl get requires argument 1"]);
    let added = ["field a = 1", "field b = 2", "ctl get", "ctl put", "ctl put requires --to"];
    assert!(breaks(&released, &facts(&added)).is_empty());
    assert_eq!(
        breaks(&released, &facts(&["field a = 2", "ctl get", "ctl get requires --to"])),
        ["gone or changed: field a = 1", "new: ctl get requires --to"]
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to tests/testdata/releases"]
async fn record_interfaces() {
    let release = Release::to_record();
    let source = std::env::var_os(RECORDED_SOURCE).map_or_else(root, Into::into);
    record(&release, MONITORING, monitoring::describe(&source)).await;
    record(&release, DEFAULTS, settings::describe_defaults(&release).await).await;
    record(&release, DESCRIPTION, describe(&release).await).await;
}

async fn record(release: &Release, file: &str, facts: Facts) {
    fs::write(release.new_file(file).await, Vec::from_iter(facts).join("\n") + "\n").unwrap();
}
