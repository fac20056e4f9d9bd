//! Finds all tests: those in the programs that Cargo has built, and the test scripts.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;

use crate::Result;

const SCRIPT_FOLDERS: [&str; 2] = ["tests", "tests/deploy"];
/// Scripts with this ending are the part of another script that runs in a container.
const INNER_SCRIPT: &str = "-inside.sh";

/// The kinds of tests, in the order in which they start. The short ones come last, so that they fill the gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Script,
    Integration,
    Unit,
}

pub struct Test {
    /// The path of a script, or a Rust test such as `ctl::output::tests::a_test` or `tests/e2e::adding::a_test`.
    pub name: String,
    pub kind: Kind,
    /// Whether the test has the attribute `#[ignore]`.
    pub is_ignored: bool,
    pub program: PathBuf,
    pub arguments: Vec<String>,
    pub folder: PathBuf,
}

/// Cargo's message about a program that it has built.
#[derive(Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    executable: PathBuf,
    target: Target,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
}

/// `messages` is what Cargo has printed as JSON.
pub fn all(messages: &str) -> Result<Vec<Test>> {
    let root = std::env::current_dir()?;
    let mut tests = scripts(&root)?;
    for line in messages.lines() {
        let message: serde_json::Value = serde_json::from_str(line)?;
        if message["profile"]["test"] == true {
            tests.extend(rust_tests(&serde_json::from_value(message)?, &root)?);
        }
    }
    tests.sort_by_cached_key(|test| (test.kind, test.name.clone()));
    Ok(tests)
}

fn scripts(root: &Path) -> Result<Vec<Test>> {
    let mut tests = Vec::new();
    for folder in SCRIPT_FOLDERS {
        for entry in std::fs::read_dir(folder).map_err(|error| format!("list {folder}: {error}"))? {
            let name = entry?.path().display().to_string();
            if name.ends_with(".sh") && !name.ends_with(INNER_SCRIPT) {
                let program = root.join(&name);
                let folder = root.to_owned();
                tests.push(Test {
                    name,
                    kind: Kind::Script,
                    is_ignored: false,
                    program,
                    arguments: Vec::new(),
                    folder,
                });
            }
        }
    }
    Ok(tests)
}

fn rust_tests(artifact: &Artifact, root: &Path) -> Result<Vec<Test>> {
    let Artifact { manifest_path, executable, target } = artifact;
    let folder = manifest_path.parent().ok_or("a manifest has no folder")?;
    let kind = if target.kind == ["test"] { Kind::Integration } else { Kind::Unit };
    let mut suite = folder.strip_prefix(root).map_err(|_| "the tests were built in another folder")?.to_owned();
    if kind == Kind::Integration && !suite.ends_with(&target.name) {
        suite.push(&target.name);
    }
    let ignored = list(executable, "--ignored")?;
    let tests = list(executable, "--include-ignored")?.into_iter().map(|function| Test {
        name: format!("{}::{function}", suite.display()),
        kind,
        is_ignored: ignored.contains(&function),
        program: executable.clone(),
        arguments: ["--exact", &function, "--include-ignored", "--nocapture"].map(str::to_owned).to_vec(),
        folder: folder.to_owned(),
    });
    Ok(tests.collect())
}

fn list(program: &Path, selection: &str) -> Result<Vec<String>> {
    let failed = |reason: String| format!("list the tests of {}: {reason}", program.display());
    let output =
        Command::new(program).args(["--list", selection]).output().map_err(|error| failed(error.to_string()))?;
    if !output.status.success() {
        return Err(failed(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr))).into());
    }
    let text = String::from_utf8(output.stdout)?;
    Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}
