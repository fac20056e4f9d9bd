//! Checks that the examples in the guides show the real output of the programs.

use std::process::Stdio;

use ctl::local::cluster::Ipfs;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::sources::root;
use serde_json::json;
use tokio::process::Command;

/// The commands that this test runs, in this order.
const EXAMPLES: [&str; 16] = [
    "ctl add --wait hello.txt",
    "ctl backup create",
    "ctl state export -f pinset.jsonl",
    "ctl status QmekUAwXHJ7EjqUEe6gG8AkG5UHv9qACaa3UL7vt841ZZA",
    "ctl cat QmekUAwXHJ7EjqUEe6gG8AkG5UHv9qACaa3UL7vt841ZZA",
    "ctl pin verify QmekUAwXHJ7EjqUEe6gG8AkG5UHv9qACaa3UL7vt841ZZA",
    "ctl add -r site",
    "ctl publish blog dist --site",
    "ctl add picture.jpg",
    "ctl health metrics freespace",
    "ctl peers invite",
    "ctl approve",
    "ctl pin explain bafkreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy",
    // These come last, because they need a user, after which all commands need a login.
    "ctl publish photos ./photos --private --preserve-mtime",
    "ctl diff photos ./photos",
    "ctl link photos/2026 --expire-in 7d",
];
/// Creates the user of the guide about photos unless she exists, and logs in as that user.
const LOG_IN: &str = "echo secret-1 | ctl user add ann > /dev/null 2>&1; export CLUSTER_CREDENTIALS=ann:secret-1;";
/// Commands that this test does not run. They need other programs, zones, or a peer that has failed, stopped or moved
/// its pins.
const LEFT_OUT: [&str; 10] = [
    "consensus-svc state export > /dev/null",
    "ctl doctor",
    "ctl doctor --network",
    "ctl health",
    "ctl health --without second,third",
    "ctl peers rm 12D3KooWQfwS…URW4",
    "ctl rebalance --dry-run",
    "ctl repin status",
    "ctl up",
    "ctl watch",
];
/// In the output of an example, this line stands for any number of omitted lines.
const ELLIPSIS: &str = "…";
const UNITS: [&str; 5] = ["B", "kB", "MB", "GB", "TB"];

/// A command in a guide, and the output that the guide shows for it.
#[derive(Debug)]
struct Example {
    command: String,
    output: String,
}

fn examples() -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    for page in std::fs::read_dir(root().join("docs/guides")).unwrap() {
        let text = std::fs::read_to_string(page.unwrap().path()).unwrap();
        for block in text.split("```").skip(1).step_by(2) {
            let mut has_command = false;
            for line in block.lines() {
                if let Some(command) = line.strip_prefix("$ ") {
                    examples.push(Example { command: command.to_owned(), output: String::new() });
                    has_command = true;
                } else if has_command && let Some(example) = examples.last_mut() {
                    example.output.extend([line, "\n"]);
                }
            }
        }
    }
    examples.retain(|example| !example.output.is_empty());
    examples
}

/// Returns the lines of a text without the parts that differ between clusters. Replaces words that contain digits with
/// `#`, and removes units.
fn lines(text: &str) -> Vec<String> {
    let simplify = |line: &str| {
        let words = line.split_whitespace().filter(|word| !UNITS.contains(word));
        let words = words.map(|word| if word.contains(|letter: char| letter.is_ascii_digit()) { "#" } else { word });
        words.collect::<Vec<_>>().join(" ")
    };
    text.lines().map(simplify).filter(|line| !line.is_empty()).collect()
}

/// Whether the program has printed the lines in the example. Their order does not matter, because peers are sorted by
/// their random IDs.
fn shows(example: &Example, printed: &str) -> bool {
    let mut left = lines(printed);
    let mut is_complete = true;
    for line in lines(&example.output) {
        if line == ELLIPSIS {
            is_complete = false;
            continue;
        }
        let Some(at) = left.iter().position(|printed| *printed == line) else { return false };
        left.remove(at);
    }
    left.is_empty() || !is_complete
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guides_show_what_the_programs_print() {
    let examples = examples();
    for Example { command, .. } in &examples {
        let is_known = [EXAMPLES.as_slice(), &LEFT_OUT].concat().contains(&command.as_str());
        assert!(is_known, "this test does not know the example `{command}`");
    }

    // Use the default retry delay, so that no second attempt begins before `ctl pin explain` has shown the first one.
    let settings = vec![("pin_tracker.stateless.first_retry_delay", json!("1m"))];
    let cluster = TestCluster::start_with(3, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let folder = tempfile::tempdir().unwrap();
    let site = folder.path().join("site");
    std::fs::create_dir_all(site.join("img")).unwrap();
    for file in [folder.path().join("picture.jpg"), site.join("index.html"), site.join("img/a.bin")] {
        std::fs::write(&file, file.to_str().unwrap()).unwrap();
    }
    std::fs::create_dir(folder.path().join("dist")).unwrap();
    std::fs::write(folder.path().join("dist/index.html"), "A blog").unwrap();
    std::fs::write(folder.path().join("hello.txt"), "Hello, Pinfold\n").unwrap();
    std::fs::create_dir_all(folder.path().join("photos/2026")).unwrap();
    std::fs::write(folder.path().join("photos/2026/lake.jpg"), "A lake").unwrap();

    let programs = TestCluster::ctl().parent().unwrap().display().to_string();
    for command in EXAMPLES {
        if let Some(cid) = command.strip_prefix("ctl pin explain ") {
            // `ctl pin explain` needs a failed pin, so pin content that does not exist, and wait until the first
            // attempt has failed.
            let (code, ..) = cluster.run_ctl(0, &["pin", "add", "--wait", "-r", "1", cid]).await;
            assert_ne!(code, 0);
        }
        let log_in = if command.contains(" photos") { LOG_IN } else { "" };
        let output = Command::new("sh")
            .args(["-c", &format!("PATH={programs}:$PATH; {log_in} {command} 2>&1")])
            .current_dir(folder.path())
            .env("PINFOLD_HOST", &cluster.peer(0).api)
            .env("IPFS_CLUSTER_PATH", &cluster.peer(0).folder)
            .env("XDG_CACHE_HOME", folder.path().join("cache"))
            .stdin(Stdio::null())
            .output();
        let printed = String::from_utf8(output.await.unwrap().stdout).unwrap();
        let mut shown = examples.iter().filter(|example| example.command == command).peekable();
        assert!(shown.peek().is_some(), "no guide has the example `{command}`");
        for example in shown {
            assert!(shows(example, &printed), "a guide shows\n{}\nbut `{command}` prints\n{printed}", example.output);
        }
    }
}
