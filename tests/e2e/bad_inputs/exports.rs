//! Tests files that `consensus-svc state import` must refuse. The error must name the wrong line, and the state must
//! not change.

use std::path::Path;

use pinfold_common::program::service::EXIT_REFUSED;
use pinfold_tests::cluster::programs;
use tokio::process::Command;

use super::config::create_valid_folder;

/// Returns an export with one pin. `more` contains additional fields of this pin in JSON.
fn pin_with(more: &str) -> Vec<u8> {
    format!("{{\"cid\":\"bafkqaaa\",\"type\":\"pin\",\"max_depth\":-1,{more}}}\n").into_bytes()
}

fn repeated(field: &str, entry: impl Fn(usize) -> String, count: usize, brackets: [char; 2]) -> Vec<u8> {
    let entries: Vec<String> = (0..count).map(entry).collect();
    pin_with(&format!("\"{field}\":{}{}{}", brackets[0], entries.join(","), brackets[1]))
}

/// Returns the test cases: a description, the content of the file, and a part of the expected error message.
fn rows() -> Vec<(&'static str, Vec<u8>, &'static str)> {
    const ORIGIN: &str = "/ip4/1.2.3.4/tcp/1/p2p/12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";
    let pin = String::from_utf8(pin_with("\"name\":\"x\"")).unwrap();
    vec![
        // The file.
        ("plain text", b"bafkqaaa\n".to_vec(), "line 1: expected value"),
        ("a list that does not end", format!("[{}", pin.trim()).into_bytes(), "line 1: "),
        ("a compressed file", b"\x1f\x8b\x08\0\0\0\0\0\0\x03".to_vec(), "line 1: expected value"),
        ("a comma between pins", format!("{},\n{pin}", pin.trim()).into_bytes(), "line 1: expected value"),
        ("a pin that is cut off", pin.as_bytes()[..20].to_vec(), "line 1: EOF"),
        ("damage after a valid pin", format!("{pin}{pin}{{\"cid\":7}}").into_bytes(), "line 3: invalid type"),
        (
            "an object of 17 MiB",
            pin_with(&format!("\"name\":\"{}\"", "x".repeat(17 << 20))),
            "more than 16777216 bytes",
        ),
        (
            "10,000 nested lists without end",
            pin_with(&format!("\"x\":{}", "[".repeat(10_000))),
            "line 1: expected value",
        ),
        // The CID.
        ("a pin without a CID", b"{\"type\":\"pin\"}".to_vec(), "cid: missing"),
        ("an empty CID", b"{\"cid\":\"\"}".to_vec(), "cid too short"),
        ("a CID of IPFS Cluster before 1.0", b"{\"cid\":{\"/\":\"bafkqaaa\"}}".to_vec(), "invalid type: map"),
        ("two CIDs", pin_with("\"cid\":\"bafkqaab\""), "duplicate field `cid`"),
        // Options.
        ("an unpaired surrogate", pin_with("\"name\":\"\\ud800\""), "line 1: "),
        ("a line break in a name", pin_with("\"name\":\"a\nb\""), "control character"),
        ("a name of 2,000 bytes", pin_with(&format!("\"name\":\"{}\"", "x".repeat(2000))), "name: 2000 bytes"),
        ("a factor as text", pin_with("\"replication_factor_min\":\"2\""), "invalid type: string"),
        ("a factor above 32 bits", pin_with("\"replication_factor_min\":4294967296"), "invalid value"),
        (
            "a factor of -2",
            pin_with("\"replication_factor_min\":-2,\"replication_factor_max\":-2"),
            "replication_factor",
        ),
        (
            "a minimum above the maximum",
            pin_with("\"replication_factor_min\":3,\"replication_factor_max\":1"),
            "replication_factor_min is larger than max",
        ),
        ("an unsupported depth", b"{\"cid\":\"bafkqaaa\",\"type\":\"pin\",\"max_depth\":2}".to_vec(), "max_depth: 2"),
        ("a date that does not exist", pin_with("\"expire_at\":\"2027-02-30T00:00:00Z\""), "line 1: "),
        ("a time as a number", pin_with("\"expire_at\":1800000000"), "invalid type: integer"),
        ("an unknown peer ID format", pin_with("\"allocations\":[\"peer-1\"]"), "allocations: "),
        ("an invalid origin", pin_with("\"origins\":[\"1.2.3.4:4001\"]"), "origins: "),
        ("65 origins", repeated("origins", |_| format!("\"{ORIGIN}\""), 65, ['[', ']']), "origins: 65 given"),
        (
            "1,025 metadata entries",
            repeated("metadata", |at| format!("\"{at}\":\"\""), 1025, ['{', '}']),
            "metadata: 1025 entries",
        ),
        ("metadata that is a list", pin_with("\"metadata\":[]"), "invalid type: sequence"),
        ("nested metadata", pin_with("\"metadata\":{\"a\":{\"b\":\"c\"}}"), "invalid type: map"),
    ]
}

async fn import(folder: &Path, file: &Path) -> (Option<i32>, String) {
    let mut command = Command::new(programs().path("consensus-svc").unwrap());
    command.arg("--config").arg(folder).args(["state", "import", "--force"]).arg(file).kill_on_drop(true);
    let output = command.output().await.unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_exports_are_refused_and_nothing_changes() {
    let folder = tempfile::tempdir().unwrap();
    create_valid_folder(folder.path());
    let file = folder.path().join("export.jsonl");
    let mut failures = Vec::new();
    let rows = rows();
    for (what, content, message) in &rows {
        std::fs::write(&file, content).unwrap();
        let (code, output) = import(folder.path(), &file).await;
        let says = output.contains(message) && output.contains("nothing was changed");
        if code != Some(EXIT_REFUSED.into()) || !says || folder.path().join("member.json").exists() {
            failures.push(format!("{what}: exit code {code:?}: {output:.600}"));
        }
    }
    assert!(failures.is_empty(), "{} of {}:\n{}", failures.len(), rows.len(), failures.join("\n"));
    // The folder is still usable.
    std::fs::write(&file, pin_with("\"name\":\"x\"")).unwrap();
    let (code, output) = import(folder.path(), &file).await;
    assert!(code == Some(0) && output.contains("imported 1 pin into"), "{output}");
}
