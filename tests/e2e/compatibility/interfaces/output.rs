//! Describes the JSON that `ctl` prints: runs its commands against one peer, and lists the fields with their types.
//! Fields that appear only while something fails, such as those of an alert, are not covered.

use std::fs;

use ctl::local::peer::Peer;
use pinfold_common::ids::{parse_cid, parse_peer_id};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::content;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::Facts;
use crate::compatibility::release::{Release, documents, stdout_of};

/// The commands, in the order in which they run. The words in capitals are replaced. Add a line for a new command.
const COMMANDS: &[&str] = &[
    "add --recursive --wait FOLDER",
    "pin add --wait --name a --metadata key=value --expire-in 1h CID",
    "pin add --no-status CID",
    "pin add --dry-run --from-file LIST",
    "pin update --no-status CID NEXT",
    "pin add --wait NEXT",
    "pin set --dry-run --filter name=a --name b",
    "pin ls",
    "pin ls CID",
    "pin ls --name a",
    "pin explain CID",
    "status",
    "status CID",
    "status --local CID",
    "recover CID",
    "ls ROOT",
    "get ROOT --output TARGET",
    "state export",
    "pin rm --wait NEXT",
    "id",
    "version",
    "peers ls",
    "peers digest",
    "peers invite",
    "peers maintenance --for 1m PEER",
    "peers maintenance --end PEER",
    "repin status",
    "repin pause",
    "repin resume",
    "repin rate 10",
    "rebalance --dry-run",
    "rebalance --stop",
    "approve",
    "approve --all",
    "ipfs gc",
    "ipfs peering",
    "backup create",
    "backup ls",
    "health",
    "health ready",
    "health metrics",
    "health metrics freespace",
    "log level",
    "config show cluster.peername",
    "config check",
    "debug bundle --output BUNDLE",
    "secret rotate",
    "pin verify ROOT",
    "pin ls --removed",
    "publish blog FOLDER",
    "name ls",
    "name history blog",
    "backup push BACKUPS",
    "backup ls BACKUPS",
    "backup pins BACKUPS",
    "backup verify BACKUPS",
    "backup prune BACKUPS",
    "backup restore BACKUPS ROOT",
    "usage",
    "workers pause collection --for 1h",
];
/// Commands that are repeated until they print this text, because it comes from a metric or from the search index.
const DELAYED: [(&str, &str); 2] = [("peers ls", "capacity"), ("usage", ":blog")];
/// Commands whose exit code is not 0, or depends on the machine.
const MAY_FAIL: [&str; 3] = ["pin ls NEXT", "doctor", "doctor --network"];
/// Commands that need a user.
const WITH_USER: [&str; 3] = ["user ls", "token create --role read --name a", "token ls"];

pub async fn describe(release: &Release, peer: &Peer) -> Facts {
    let scratch = tempfile::tempdir().unwrap();
    let path = |name: &str| scratch.path().join(name).to_str().unwrap().to_owned();
    let [cid, next] = ["first", "next"].map(|text| content::identity_cid(text).to_string());
    fs::create_dir(path("folder")).unwrap();
    fs::write(path("folder/a.txt"), "hello\n").unwrap();
    fs::write(path("list"), format!("{cid} a\n")).unwrap();
    let global = ["--host", &peer.api, "--config", peer.folder.to_str().unwrap()];
    let root = release.prints("ctl", &[&global[..], &["add", "-rQ", "--wait", &path("folder")]].concat()).await;
    let words = [
        ("CID", cid),
        ("NEXT", next),
        ("ROOT", root.trim().to_owned()),
        ("PEER", peer.peer_id.to_string()),
        ("FOLDER", path("folder")),
        ("LIST", path("list")),
        ("TARGET", path("target")),
        ("BACKUPS", path("backups")),
        ("BUNDLE", path("bundle.tar.gz")),
    ];
    // The global options come last, to check that each command accepts them.
    let arguments = |command: &'static str| -> Vec<&str> {
        let replace = |word| words.iter().find(|(name, _)| *name == word).map_or(word, |(_, value)| value.as_str());
        command.split(' ').map(replace).chain(global).chain(["--enc", "json"]).collect()
    };

    let mut facts = Facts::new();
    for command in COMMANDS {
        // A search finds nothing until its index has caught up.
        let is_whole = |text: &String| {
            !text.is_empty() && DELAYED.iter().all(|(delayed, part)| delayed != command || text.contains(part))
        };
        let run = || async { Some(release.prints("ctl", &arguments(command)).await).filter(is_whole) };
        add_output(&mut facts, command, &eventually(command, run).await);
    }
    for command in MAY_FAIL {
        let output = release.output("ctl", &arguments(command), "").await;
        add_output(&mut facts, command, &String::from_utf8(output.stdout).unwrap());
    }
    let watch = "watch --after 0";
    add_output(&mut facts, watch, &first_events(release, &arguments(watch), root.trim()).await);

    let (add_user, password) = (arguments("user add ann"), content::absent_cid(0).to_string());
    stdout_of(&add_user, release.output("ctl", &add_user, &password).await);
    let credentials = format!("ann:{password}");
    for command in WITH_USER {
        let all = [arguments(command), vec!["--basic-auth", &credentials]].concat();
        add_output(&mut facts, command, &release.prints("ctl", &all).await);
    }
    facts
}

/// Returns the lines of `ctl watch` from the event `reset` to the pin `cid`.
async fn first_events(release: &Release, arguments: &[&str], cid: &str) -> String {
    let mut child = release.command("ctl", arguments).spawn().unwrap();
    let (mut reader, mut text) = (BufReader::new(child.stdout.take().unwrap()), String::new());
    while !text.contains(cid) {
        let read = tokio::time::timeout(TIMEOUT, reader.read_line(&mut text)).await.expect("a line in time");
        assert!(read.unwrap() > 0, "ctl {arguments:?} has ended: {text}");
    }
    text
}

fn add_output(facts: &mut Facts, command: &str, printed: &str) {
    let printed = documents(printed);
    assert!(!printed.is_empty(), "ctl {command} has printed nothing");
    for document in printed {
        add_fields(facts, &format!("json ctl {command}: $"), &document);
    }
}

fn add_fields(facts: &mut Facts, path: &str, value: &Value) {
    match value {
        Value::Null => {}
        Value::Bool(_) => facts.extend([format!("{path} is a boolean")]),
        Value::Number(_) => facts.extend([format!("{path} is a number")]),
        Value::String(_) => facts.extend([format!("{path} is a string")]),
        Value::Array(items) => {
            facts.insert(format!("{path} is a list"));
            items.iter().for_each(|item| add_fields(facts, &format!("{path}[]"), item));
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                let is_id = parse_peer_id(name).is_ok() || parse_cid(name).is_ok();
                let own = format!("{path}.{}", if is_id { "*" } else { name });
                add_fields(facts, &own, field);
                facts.insert(own);
            }
        }
    }
}
