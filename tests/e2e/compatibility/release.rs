//! Runs the programs of a release, and finds the files that releases have left.

use std::path::PathBuf;
use std::process::{Output, Stdio};

use ctl::local::Programs;
use pinfold_tests::cluster::{TIMEOUT, programs};
use pinfold_tests::sources::root;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

const RELEASES: &str = "tests/testdata/releases";
/// Environment variable with the folder of the programs to record. The default is this source tree.
const RECORDED: &str = "PINFOLD_RELEASE";

/// The folder with the files of a release.
pub fn stored(version: &str) -> PathBuf {
    root().join(RELEASES).join(version)
}

/// The versions of all releases that have left `file`.
pub fn versions_with(file: &str) -> Vec<String> {
    let entries = std::fs::read_dir(root().join(RELEASES)).unwrap().map(Result::unwrap);
    let found = entries.filter(|entry| entry.path().join(file).is_file());
    let mut versions: Vec<String> = found.map(|entry| entry.file_name().into_string().unwrap()).collect();
    assert!(!versions.is_empty(), "no release has left {file}");
    versions.sort();
    versions
}

/// The five programs of one release.
#[derive(Clone)]
pub struct Release(pub Programs);

impl Release {
    pub fn current() -> Release {
        Release(programs())
    }

    pub fn to_record() -> Release {
        std::env::var_os(RECORDED).map_or_else(Release::current, |folder| Release(Programs::in_folder(folder.into())))
    }

    /// Creates the folder for the files of this release, and returns the path of `file` in it. Panics if the file
    /// exists, because what a release has left never changes.
    pub async fn new_file(&self, file: &str) -> PathBuf {
        let printed = self.prints("ctl", &["--version"]).await;
        let version = printed.split_whitespace().find(|word| word.starts_with(|first: char| first.is_ascii_digit()));
        let folder = stored(version.expect("a version"));
        std::fs::create_dir_all(&folder).unwrap();
        let path = folder.join(file);
        assert!(!path.exists(), "{} has been recorded already", path.display());
        path
    }

    /// Prepares a program. It gets none of the variables that would change its settings.
    pub fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.0.path(program).unwrap());
        command.args(arguments).env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "TMPDIR"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    pub async fn output(&self, program: &str, arguments: &[&str], input: &str) -> Output {
        let mut child = self.command(program, arguments).spawn().unwrap();
        let running = async {
            child.stdin.take().unwrap().write_all(input.as_bytes()).await?;
            child.wait_with_output().await
        };
        let ended = tokio::time::timeout(TIMEOUT, running).await;
        ended.unwrap_or_else(|_| panic!("{program} {arguments:?} does not end")).unwrap()
    }

    /// Runs a program, which must succeed, and returns its standard output.
    pub async fn prints(&self, program: &str, arguments: &[&str]) -> String {
        stdout_of(arguments, self.output(program, arguments, "").await)
    }
}

/// Returns the standard output of a program that must have succeeded.
pub fn stdout_of(arguments: &[&str], output: Output) -> String {
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{arguments:?}: {text}{}", String::from_utf8_lossy(&output.stderr));
    text
}

/// Parses any number of JSON documents.
pub fn documents(text: &str) -> Vec<Value> {
    let parsed = serde_json::Deserializer::from_str(text).into_iter().collect::<Result<_, _>>();
    parsed.unwrap_or_else(|error| panic!("{error}: {text}"))
}
