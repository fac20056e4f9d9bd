//! A single consensus-svc process for fault tests. Records which pins it has acknowledged.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use ctl::local::ports::Ports;
use pinfold_common::config::keys::environment_name;
use pinfold_common::security::tls::ClusterSecret;
use pinfold_proto::consensus::state_client::StateClient;
use pinfold_proto::consensus::{Consistency, CreateBackupCall, ListCall, PinCall, PinManyCall, pin_result};
use pinfold_proto::types;
use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::consensus_peer::{ConsensusPeer, request};
use pinfold_tests::content::identity_cid;
use prost::Message as _;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::process::{Child, Command};

use crate::report::Report;
use crate::trace::Trace;

const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// One in five requests pins a whole batch.
const BATCH_EVERY: usize = 5;
const BATCH_SIZE: usize = 40;
/// Maximum time to wait for the process to exit after a request has failed.
const AFTER_FAILURE: Duration = Duration::from_secs(2);
const SIGKILL: i32 = 9;

pub struct SinglePeer(ConsensusPeer);

impl Deref for SinglePeer {
    type Target = ConsensusPeer;

    fn deref(&self) -> &ConsensusPeer {
        &self.0
    }
}

/// A running consensus-svc process of a [`SinglePeer`].
pub struct Running {
    child: Child,
}

/// The CIDs that clients wanted to pin, and those whose pins were acknowledged.
#[derive(Clone, Default)]
pub struct Pinned {
    pub requested: BTreeSet<Vec<u8>>,
    pub acknowledged: BTreeSet<Vec<u8>>,
}

impl Pinned {
    /// Checks a list of pins. It must contain every acknowledged pin, no pin twice, and no pin that was never
    /// requested.
    pub fn check(&self, listed: &[Vec<u8>], context: &str) {
        let here: BTreeSet<Vec<u8>> = listed.iter().cloned().collect();
        assert_eq!(here.len(), listed.len(), "{context}: a pin is listed twice");
        let lost = self.acknowledged.difference(&here).count();
        assert_eq!(lost, 0, "{context}: {lost} of {} acknowledged pins are lost", self.acknowledged.len());
        let unexpected = here.difference(&self.requested).count();
        assert_eq!(unexpected, 0, "{context}: {unexpected} pins were never requested");
    }

    /// Adds the numbers of requested and acknowledged pins to the report.
    pub fn count(&self, report: &mut Report) {
        report.add_operations(self.requested.len(), self.requested.len() - self.acknowledged.len());
    }
}

impl SinglePeer {
    /// Creates a folder with a configuration that takes snapshots and truncates the log very often.
    pub fn prepare(folder: &Path, secret: &ClusterSecret) -> SinglePeer {
        let settings = vec![
            ("consensus.raft.snapshot_interval", json!("50ms")),
            ("consensus.raft.snapshot_threshold", json!(10)),
            ("consensus.raft.trailing_logs", json!(5)),
        ];
        SinglePeer(ConsensusPeer::prepare(folder, secret, settings))
    }

    /// Sets the path of the log file, which is next to the folder by default.
    pub fn log_to(&mut self, log: PathBuf) {
        self.0.log_to(log);
    }

    pub fn start(&self, bootstrap: Option<&SinglePeer>, trace: Option<&Trace>) -> Running {
        let mut command = match trace {
            Some(trace) => trace.command(&ConsensusPeer::program()),
            None => Command::new(ConsensusPeer::program()),
        };
        if let Some(member) = bootstrap {
            command.args(["--bootstrap", &member.bootstrap_address]);
        }
        self.run(command)
    }

    /// Starts a second process on the same folder, but on another port.
    pub fn start_on_other_port(&self) -> Running {
        let mut command = Command::new(ConsensusPeer::program());
        let port = Ports::free().expect("free ports").consensus;
        command.env(environment_name("services.consensus.listen_multiaddress"), format!("/ip4/127.0.0.1/tcp/{port}"));
        self.run(command)
    }

    /// Starts `program` as another user. This user must have access to the program and to the peer's folder.
    pub fn start_as(&self, user: u32, program: &Path) -> Running {
        let mut command = Command::new(program);
        command.uid(user).gid(user);
        self.run(command)
    }

    fn run(&self, command: Command) -> Running {
        Running { child: self.spawn(command) }
    }

    /// Sends a request to pin one CID or a batch, and records the result in `pinned`. Returns whether all pins were
    /// acknowledged.
    pub async fn pin(&self, label: &str, number: usize, pinned: &Mutex<Pinned>) -> bool {
        let count = if number % BATCH_EVERY == BATCH_EVERY - 1 { BATCH_SIZE } else { 1 };
        let cids: Vec<Vec<u8>> =
            (0..count).map(|at| identity_cid(&format!("{label} {number} {at}")).to_bytes()).collect();
        pinned.lock().unwrap().requested.extend(cids.iter().cloned());
        let requests: Vec<types::PinRequest> =
            cids.iter().map(|cid| request(cid, types::PinOptions::default())).collect();
        let mut client = self.pins();
        let acknowledged: Vec<Vec<u8>> = match requests.len() {
            1 => {
                let call = PinCall { request: requests.into_iter().next(), request_key: Vec::new() };
                match tokio::time::timeout(CALL_DEADLINE, client.pin(call)).await {
                    Ok(Ok(_)) => cids,
                    Ok(Err(_)) | Err(_) => return false,
                }
            }
            _ => {
                let call = PinManyCall { requests, request_key: Vec::new() };
                match tokio::time::timeout(CALL_DEADLINE, client.pin_many(call)).await {
                    Ok(Ok(reply)) => {
                        let results = reply.into_inner().results;
                        let is_pinned = |result: &pin_result::Result| matches!(result, pin_result::Result::Pin(_));
                        let good = results.into_iter().map(|item| item.result.as_ref().is_some_and(is_pinned));
                        cids.into_iter().zip(good).filter(|(_, good)| *good).map(|(cid, _)| cid).collect()
                    }
                    Ok(Err(_)) | Err(_) => return false,
                }
            }
        };
        let all_acknowledged = acknowledged.len() == count;
        pinned.lock().unwrap().acknowledged.extend(acknowledged);
        all_acknowledged
    }

    /// Sends this number of requests, one after the other. All pins must be acknowledged.
    pub async fn pin_many(&self, label: &str, requests: usize, pinned: &Mutex<Pinned>) {
        for number in 0..requests {
            assert!(self.pin(label, number, pinned).await, "{}", self.log_tail());
        }
    }

    /// Lists all pins with a linearizable read.
    pub async fn list(&self) -> Vec<Vec<u8>> {
        self.try_list().await.unwrap_or_else(|error| panic!("cannot list all pins: {error}"))
    }

    /// Like `list`, but returns an error instead of panicking.
    pub async fn try_list(&self) -> Result<Vec<Vec<u8>>, tonic::Status> {
        let call = ListCall { consistency: Consistency::Linearizable as i32, ..ListCall::default() };
        let mut stream = self.pins().list(call).await?.into_inner();
        let mut cids = Vec::new();
        while let Some(reply) = stream.message().await? {
            let pins = reply.pins.into_iter().map(|pin| types::Pin::decode(pin).expect("a pin"));
            cids.extend(pins.map(|pin| pin.cid));
        }
        Ok(cids)
    }

    /// Waits until the peer is ready, checks its existing pins, and adds a new pin.
    pub async fn verify(&self, context: &str, pinned: &Mutex<Pinned>) {
        self.ready().await;
        let listed = self.list().await;
        pinned.lock().unwrap().check(&listed, context);
        assert!(self.pin(context, 0, pinned).await, "{context}: a new pin was not acknowledged\n{}", self.log_tail());
    }

    /// Creates a backup and returns its path.
    pub async fn back_up(&self) -> PathBuf {
        let call = CreateBackupCall { with_keys: false };
        let made = StateClient::new(self.channel()).create_backup(call).await.expect("a backup").into_inner();
        PathBuf::from(made.backup.expect("a description of the backup").path)
    }

    /// Runs a command on the folder of the stopped peer. Returns its exit code and output.
    pub async fn command(&self, arguments: &[&str]) -> (Option<i32>, String) {
        self.traced_command(arguments, None).await
    }

    /// Like `command`, but runs the command under strace. The exit code is `None` if a signal has killed the command.
    pub async fn traced_command(&self, arguments: &[&str], trace: Option<&Trace>) -> (Option<i32>, String) {
        let program = ConsensusPeer::program();
        let mut command = trace.map_or_else(|| Command::new(&program), |trace| trace.command(&program));
        let output = command.arg("--config").arg(&self.folder).args(arguments).stdin(Stdio::null()).output().await;
        let output = output.expect("the program starts");
        let text = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&text).into_owned())
    }

    /// Copies the peer's folder to `folder`, and returns a peer that uses the copy. Both peers have the same identity
    /// and port, so they must not run at the same time.
    pub fn copy_to(&self, folder: &Path, secret: &ClusterSecret) -> SinglePeer {
        copy(&self.folder, folder);
        SinglePeer(self.with_copied_folder(folder, secret))
    }
}

/// Copies a folder recursively.
pub fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a folder");
    for entry in std::fs::read_dir(from).expect("a folder").flatten() {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), &target).expect("a copy");
        }
    }
}

impl Running {
    pub async fn kill(mut self) {
        self.child.start_kill().expect("a child process");
        self.child.wait().await.expect("a child process");
    }

    /// Sends pin requests to `target` until this process exits. `target` may be another peer. Returns the exit status
    /// of this process, or `None` if it is still running after `max_requests`.
    pub async fn pin_until_exit(
        &mut self,
        target: &SinglePeer,
        label: &str,
        max_requests: usize,
        pinned: &Mutex<Pinned>,
    ) -> Option<ExitStatus> {
        tokio::select! {
            status = self.wait_for_exit() => return Some(status),
            () = target.ready() => {}
        }
        for number in 0..max_requests {
            let all_acknowledged = tokio::select! {
                status = self.wait_for_exit() => return Some(status),
                all_acknowledged = target.pin(label, number, pinned) => all_acknowledged,
            };
            // A failed request usually means that the process is exiting. Wait for the exit instead of sending more
            // requests.
            if !all_acknowledged && let Ok(status) = tokio::time::timeout(AFTER_FAILURE, self.wait_for_exit()).await {
                return Some(status);
            }
        }
        None
    }

    pub fn pid(&self) -> u32 {
        self.child.id().expect("the process runs")
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub async fn stop(mut self) {
        let pid = self.child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        kill_process(pid.expect("the process runs"), Signal::TERM).expect("a child process");
        self.child.wait().await.expect("a child process");
    }

    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        self.child.wait().await.expect("a child process")
    }

    /// Waits for the process to exit. Returns `None` after [`TIMEOUT`].
    pub async fn wait_for_exit_with_timeout(&mut self) -> Option<ExitStatus> {
        tokio::time::timeout(TIMEOUT, self.child.wait()).await.ok().map(|ended| ended.expect("a child process"))
    }
}

pub fn was_killed(status: ExitStatus) -> bool {
    status.signal() == Some(SIGKILL)
}
