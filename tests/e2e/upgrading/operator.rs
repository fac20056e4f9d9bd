//! Runs the `ctl` of one release.

use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

/// Debug builds need minutes for the files of this test.
const DEADLINE: Duration = Duration::from_secs(1800);
/// The password of all users.
const PASSWORD: &str = "long enough password";
pub const ADMINISTRATOR: &str = "ann";

#[derive(Clone)]
pub struct Operator {
    pub ctl: PathBuf,
    pub host: String,
    /// `None` for a cluster without users.
    pub user: Option<&'static str>,
    /// The environment variables with the credentials for S3.
    pub variables: Vec<(&'static str, String)>,
}

impl Operator {
    pub fn named(&self, user: &'static str) -> Operator {
        Operator { user: Some(user), ..self.clone() }
    }

    pub fn anonymous(&self) -> Operator {
        Operator { user: None, ..self.clone() }
    }

    /// The command must succeed. Returns its standard output.
    pub async fn run(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments).await;
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success(), "ctl {arguments:?}: {text}{}", String::from_utf8_lossy(&output.stderr));
        text.trim().to_owned()
    }

    pub async fn json(&self, arguments: &[&str]) -> Value {
        let text = self.run(&[&["--enc", "json"], arguments].concat()).await;
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("ctl {arguments:?}: {error}: {text}"))
    }

    /// The command must fail. Returns its error message.
    pub async fn fail(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments).await;
        assert!(!output.status.success(), "ctl {arguments:?} has succeeded");
        String::from_utf8(output.stderr).unwrap()
    }

    async fn output(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(&self.ctl);
        command.args(["--host", &self.host]).args(self.user.map(|user| format!("--basic-auth={user}:{PASSWORD}")));
        command.args(arguments).envs(self.variables.clone()).kill_on_drop(true);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // Only `user add` reads it.
        let _ = child.stdin.take().unwrap().write_all(PASSWORD.as_bytes()).await;
        tokio::time::timeout(DEADLINE, child.wait_with_output()).await.expect("ctl ends").unwrap()
    }
}
