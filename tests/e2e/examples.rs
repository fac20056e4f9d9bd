//! Runs the example clients in `examples/` with the commands that their comments contain.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::sources::root;
use tokio::process::Command;

/// An example client, with the commands that install its libraries and run it. Both commands run in a copy of its
/// folder.
struct Example {
    name: &'static str,
    need: Need,
    install: &'static str,
    run: &'static str,
}

const EXAMPLES: [Example; 3] = [
    Example {
        name: "python",
        need: Need::Python,
        install: "python3 -m venv venv && venv/bin/pip install --quiet -r requirements.txt",
        run: "venv/bin/python pin_file.py",
    },
    Example {
        name: "typescript",
        need: Need::Npm,
        install: "npm install --silent --no-audit --no-fund",
        run: "npm run --silent check && npm start --silent --",
    },
    Example { name: "go", need: Need::Go, install: "true", run: "go run ." },
];

/// Maximum duration of a command. Some commands download and compile libraries.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(900);

/// Runs a shell command. Returns whether it succeeded, and all its output.
async fn shell(folder: &Path, line: &str, variables: [(&str, &str); 2]) -> (bool, String) {
    let mut command = Command::new("sh");
    command.args(["-c", line]).current_dir(folder).envs(variables).kill_on_drop(true);
    let output = tokio::time::timeout(COMMAND_TIMEOUT, command.output()).await.expect("an end").unwrap();
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_clients_add_pin_and_follow_a_file() {
    run_all(&root(), &TestCluster::start(2).await, "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_in_rust_ends_when_two_peers_have_the_folder() {
    let program = TestCluster::ctl().with_file_name("pin-folder");
    let cluster = TestCluster::start(2).await;
    run_in_rust(&program, &cluster, "").await;

    let variables = [("PINFOLD_HOST", cluster.peer(0).api.as_str()), ("PINFOLD_TOKEN", "")];
    let (is_done, output) = shell(&root(), &format!("{} no-such-album", program.display()), variables).await;
    assert!(!is_done && output.contains("no-such-album") && !output.contains('{'), "{output}");
}

/// Runs a build of the example in Rust. `token` is empty if the cluster has no users.
pub async fn run_in_rust(program: &Path, cluster: &TestCluster, token: &str) {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(folder.path().join("album/day")).unwrap();
    std::fs::write(folder.path().join("album/day/note.txt"), "kept twice").unwrap();

    let variables = [("PINFOLD_HOST", cluster.peer(0).api.as_str()), ("PINFOLD_TOKEN", token)];
    let (is_done, output) = shell(folder.path(), &format!("{} album", program.display()), variables).await;
    assert!(is_done, "{output}");
    let root = output.lines().find_map(|line| line.strip_prefix("added ")).expect("the CID");
    let ctl = async |arguments: &str| {
        shell(folder.path(), &format!("{} {arguments}", TestCluster::ctl().display()), variables).await.1
    };
    assert_eq!(ctl(&format!("status {root}")).await.matches("PINNED").count(), 2);
    assert_eq!(ctl(&format!("cat {root}/day/note.txt")).await, "kept twice");
}

/// Runs the examples of the source tree in `source`. `token` is empty if the cluster has no users.
pub async fn run_all(source: &Path, cluster: &TestCluster, token: &str) {
    let folder = tempfile::tempdir().unwrap();
    let examples = folder.path().join("examples");
    std::fs::create_dir(&examples).unwrap();
    symlink(source.join("proto"), folder.path().join("proto")).unwrap();
    let variables = [("PINFOLD_HOST", cluster.peer(0).api.as_str()), ("PINFOLD_TOKEN", token)];
    for (number, Example { name, need, install, run }) in EXAMPLES.into_iter().enumerate() {
        if !are_met(&[need]) {
            continue;
        }
        let copy = examples.join(name);
        let original = source.join("examples").join(name);
        let copied = Command::new("cp").arg("-r").arg(&original).arg(&copy).status().await.unwrap();
        assert!(copied.success());
        let (is_installed, output) = shell(&copy, install, variables).await;
        assert!(is_installed, "the libraries of {name} cannot be installed: {output}");
        let file = copy.join(format!("{name}.bin"));
        std::fs::write(&file, content::bytes(number as u64, 900_000)).unwrap();
        let (is_done, output) = shell(&copy, &format!("{run} {}", file.display()), variables).await;
        assert!(is_done && output.contains("all copies are complete"), "{name}: {output}");
        let pins = cluster.rest(1).with_token(token).allocations().await;
        assert!(pins.values().any(|pin| pin.name == format!("{name}.bin")), "{name}: {output}");
    }
}
