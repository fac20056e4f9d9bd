//! Supervises one process: restarts it with exponential backoff when it exits, and stops it on request.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use pinfold_common::backoff::Backoff;
use pinfold_common::files::PRIVATE;
use pinfold_common::machine::rotating_file::{Limits, RotatingFile};
use pinfold_common::program::service::{EXIT_REFUSED, EXIT_REMOVED, HEARTBEATS, SUPERVISED};
use pinfold_common::program::systemd;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::telemetry::output::{JOURNAL_STREAM, journal_stream_for, stream_id};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::{LocalError, Result};

/// Delay before the first restart. The delay doubles with each further exit.
const MIN_BACKOFF: Duration = Duration::from_millis(250);
/// Maximum delay before a restart.
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// Running time after which the restart delay of a process is reset to [`MIN_BACKOFF`].
const BACKOFF_RESET: Duration = Duration::from_secs(60);
/// Time between SIGTERM and SIGKILL when a process is stopped.
const STOP_DEADLINE: Duration = Duration::from_secs(20);
/// Maximum time to wait after SIGKILL. A process does not end while one of its threads waits for a disk.
const KILL_DEADLINE: Duration = Duration::from_secs(10);

/// How to start a process.
#[derive(Clone, Debug)]
pub struct ProcessSpec {
    pub name: String,
    pub program: PathBuf,
    pub arguments: Vec<String>,
    pub environment: Vec<(String, String)>,
    pub log: Log,
}

/// Where the log of a process goes.
#[derive(Clone, Debug)]
pub enum Log {
    /// The process logs to the standard error of this program. The systemd journal still shows which process wrote each
    /// line.
    Stderr,
    /// The process itself writes its log to a file.
    OwnFile(PathBuf),
    /// This program captures the output of the process, and writes it to a file.
    Captured(PathBuf),
}

/// Limits of the files for captured output.
const CAPTURED: Limits = Limits { max_bytes: 10_000_000, keep: 1 };
/// Maximum length of the reason that a service reports for its failure.
const MAX_REASON_BYTES: usize = 16 << 10;
/// Maximum time to read the reason after the process has ended.
const REASON_DEADLINE: Duration = Duration::from_secs(1);

/// The state of a supervised process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    Starting,
    Running {
        pid: u32,
    },
    /// The process has exited and will be restarted.
    BackingOff {
        why: String,
    },
    /// The process refused to run, and is not restarted. The log contains the reason.
    Refused,
    /// The process ended because its peer was removed from the cluster, and is not restarted.
    Removed,
    Stopped,
}

enum Request {
    /// Send SIGTERM, then SIGKILL if the process still runs after this time.
    Stop(Duration),
    Kill,
    Start,
}

/// Process IDs of all supervised processes, for [`kill_all`].
static RUNNING: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());

/// Sends SIGKILL to all supervised processes.
pub fn kill_all() {
    let running = RUNNING.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    for pid in running.iter().filter_map(|pid| Pid::from_raw(*pid)) {
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// Keeps a process ID in [`RUNNING`] until the process has been reaped.
struct RunningPid(i32);

impl RunningPid {
    fn new(child: &Child) -> Option<RunningPid> {
        let pid = i32::try_from(child.id()?).ok()?;
        RUNNING.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).insert(pid);
        Some(RunningPid(pid))
    }
}

impl Drop for RunningPid {
    fn drop(&mut self) {
        RUNNING.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).remove(&self.0);
    }
}

/// Handle of a supervised process. Dropping the handle kills the process.
pub struct Service {
    spec: ProcessSpec,
    state: watch::Receiver<State>,
    exit_code: watch::Receiver<Option<i32>>,
    failure: watch::Receiver<Option<String>>,
    heartbeats: watch::Receiver<u64>,
    requests: mpsc::Sender<Request>,
    shutdown: Shutdown,
}

/// Called with the name of a service and a message for the user.
pub type MessageHandler = Arc<dyn Fn(&str, &str) + Send + Sync>;

impl Service {
    pub fn start(spec: ProcessSpec, on_message: MessageHandler) -> Service {
        let (state_sender, state) = watch::channel(State::Starting);
        let (exit_sender, exit_code) = watch::channel(None);
        let (failure_sender, failure) = watch::channel(None);
        let (heartbeat_sender, heartbeats) = watch::channel(0);
        let (requests, receiver) = mpsc::channel(4);
        let shutdown = Shutdown::new();
        let supervisor = Supervisor {
            spec: spec.clone(),
            state: state_sender,
            exit_code: exit_sender,
            failure: failure_sender,
            heartbeats: heartbeat_sender,
            requests: receiver,
            on_message,
        };
        tokio::spawn(supervisor.run(shutdown.clone()));
        Service { spec, state, exit_code, failure, heartbeats, requests, shutdown }
    }

    pub fn name(&self) -> &str {
        &self.spec.name
    }

    /// Returns the log file, or `None` if the process logs to standard error.
    pub fn log_file(&self) -> Option<&Path> {
        match &self.spec.log {
            Log::Stderr => None,
            Log::OwnFile(path) | Log::Captured(path) => Some(path),
        }
    }

    /// Returns the reason that the process has reported for its last failure.
    pub fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Returns the number of heartbeats that the current process has sent.
    pub fn heartbeats(&self) -> u64 {
        *self.heartbeats.borrow()
    }

    pub fn state(&self) -> State {
        self.state.borrow().clone()
    }

    pub fn subscribe(&self) -> watch::Receiver<State> {
        self.state.clone()
    }

    pub fn pid(&self) -> Option<u32> {
        match self.state() {
            State::Running { pid } => Some(pid),
            State::Starting | State::BackingOff { .. } | State::Refused | State::Removed | State::Stopped => None,
        }
    }

    /// Sends a signal to the process. If this ends the process, it is restarted as usual.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.pid().ok_or_else(|| LocalError::new(format!("{} is not running", self.name())))?;
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| LocalError::new(format!("{} has no process id", self.name())))?;
        kill_process(pid, signal).map_err(|error| LocalError::new(format!("cannot signal {}: {error}", self.name())))
    }

    /// Returns the exit code after the last `stop`, or `None` if there was no `stop` or a signal ended the process.
    pub fn exit_code(&self) -> Option<i32> {
        *self.exit_code.borrow()
    }

    /// Stops the process cleanly. The process stays stopped until `resume`.
    pub async fn stop(&self) {
        self.stop_within(STOP_DEADLINE).await;
    }

    /// Stops the process cleanly, and kills it if it is still running after `deadline`.
    pub async fn stop_within(&self, deadline: Duration) {
        let _ = self.requests.send(Request::Stop(deadline)).await;
        let mut state = self.state.clone();
        let _ = state.wait_for(|state| *state == State::Stopped).await;
    }

    /// Kills the process with SIGKILL. The process stays stopped until `resume`.
    pub async fn kill(&self) {
        let _ = self.requests.send(Request::Kill).await;
        let mut state = self.state.clone();
        let _ = state.wait_for(|state| *state == State::Stopped).await;
    }

    /// Restarts a stopped process.
    pub async fn resume(&self) {
        let _ = self.requests.send(Request::Start).await;
        let mut state = self.state.clone();
        let _ = state.wait_for(|state| matches!(state, State::Running { .. } | State::Refused | State::Removed)).await;
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.shutdown.trigger();
        let _ = self.signal(Signal::KILL);
    }
}

struct Supervisor {
    spec: ProcessSpec,
    state: watch::Sender<State>,
    exit_code: watch::Sender<Option<i32>>,
    failure: watch::Sender<Option<String>>,
    heartbeats: watch::Sender<u64>,
    requests: mpsc::Receiver<Request>,
    on_message: MessageHandler,
}

/// The reason why a process no longer runs.
enum ExitReason {
    Exited(String),
    Refused,
    Removed,
    Stopped,
    ShutDown,
}

impl Supervisor {
    async fn run(mut self, shutdown: Shutdown) {
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        loop {
            let started = Instant::now();
            let stays_stopped = match self.run_once(&shutdown).await {
                ExitReason::ShutDown => return,
                ExitReason::Stopped => true,
                ExitReason::Refused => {
                    let reason = self.failure.borrow().clone();
                    self.report(&format!("refuses to run: {}", reason.as_deref().unwrap_or("see its log")));
                    self.state.send_replace(State::Refused);
                    true
                }
                ExitReason::Removed => {
                    self.report("has stopped: this peer was removed from the cluster");
                    self.state.send_replace(State::Removed);
                    true
                }
                ExitReason::Exited(why) => {
                    if started.elapsed() > BACKOFF_RESET {
                        backoff.reset();
                    }
                    let pause = backoff.pause();
                    self.report(&format!("{why}; restarting in {pause:?}"));
                    self.state.send_replace(State::BackingOff { why });
                    let wait = tokio::time::sleep(pause);
                    tokio::select! {
                        () = wait => false,
                        () = shutdown.triggered() => return,
                        request = self.requests.recv() => match request {
                            Some(Request::Start) => false,
                            Some(Request::Stop(_) | Request::Kill) => {
                                self.state.send_replace(State::Stopped);
                                true
                            }
                            None => return,
                        },
                    }
                }
            };
            if stays_stopped && !self.wait_for_start(&shutdown).await {
                return;
            }
        }
    }

    async fn wait_for_start(&mut self, shutdown: &Shutdown) -> bool {
        loop {
            tokio::select! {
                () = shutdown.triggered() => return false,
                request = self.requests.recv() => match request {
                    Some(Request::Start) => return true,
                    Some(Request::Stop(_) | Request::Kill) => {
                        self.state.send_replace(State::Stopped);
                    }
                    None => return false,
                },
            }
        }
    }

    async fn run_once(&mut self, shutdown: &Shutdown) -> ExitReason {
        let mut child = match self.spawn() {
            Ok(child) => child,
            Err(error) => return ExitReason::Exited(format!("could not be started: {error}")),
        };
        let _running_pid = RunningPid::new(&child);
        // A service ends when this pipe is closed. Keep the pipe here, because `Child::wait` would close it.
        let _input = child.stdin.take();
        self.heartbeats.send_replace(0);
        let output = tokio::spawn(read_output(child.stdout.take(), self.heartbeats.clone()));
        if let Some(pid) = child.id() {
            self.state.send_replace(State::Running { pid });
        }
        loop {
            tokio::select! {
                status = child.wait() => {
                    self.read_failure(output).await;
                    return exit_reason(status);
                }
                () = shutdown.triggered() => {
                    self.kill(&mut child).await;
                    self.state.send_replace(State::Stopped);
                    return ExitReason::ShutDown;
                }
                request = self.requests.recv() => match request {
                    Some(Request::Start) => {}
                    Some(Request::Kill) => {
                        self.kill(&mut child).await;
                        self.state.send_replace(State::Stopped);
                        return ExitReason::Stopped;
                    }
                    Some(Request::Stop(deadline)) => {
                        self.terminate(&mut child, deadline).await;
                        self.read_failure(output).await;
                        self.state.send_replace(State::Stopped);
                        return ExitReason::Stopped;
                    }
                    None => {
                        let _ = child.start_kill();
                        return ExitReason::ShutDown;
                    }
                },
            }
        }
    }

    fn spawn(&self) -> std::io::Result<Child> {
        let mut command = Command::new(&self.spec.program);
        for name in systemd::VARIABLES {
            command.env_remove(name);
        }
        command
            .args(&self.spec.arguments)
            .envs(self.spec.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            // Put each service in its own process group. Otherwise, Ctrl-C in a terminal would stop all services at
            // once, but they must stop in order.
            .process_group(0)
            .kill_on_drop(true);
        match &self.spec.log {
            Log::Stderr | Log::OwnFile(_) => {
                command.stdin(Stdio::piped()).stdout(Stdio::piped()).env(SUPERVISED, "ctl").env(HEARTBEATS, "1");
                // If the journal cannot be reached, the service logs under the name of this program.
                if let Ok(Some(stream)) = journal_stream_for(&self.spec.name) {
                    command.env(JOURNAL_STREAM, stream_id(&stream)?).stderr(OwnedFd::from(stream));
                }
            }
            Log::Captured(path) => {
                let mut file = RotatingFile::open(path, PRIVATE, CAPTURED)?;
                let (mut output, writer) = std::io::pipe()?;
                command.stdout(writer.try_clone()?).stderr(writer);
                // This thread ends when the process has closed the pipe.
                std::thread::spawn(move || std::io::copy(&mut output, &mut file));
            }
        }
        command.spawn()
    }

    /// Reads the reason that a service writes to standard output when it fails.
    async fn read_failure(&self, output: JoinHandle<String>) {
        // If the reason does not arrive in time, operators still find it in the log.
        let text =
            tokio::time::timeout(REASON_DEADLINE, output).await.ok().and_then(|read| read.ok()).unwrap_or_default();
        let reason = text.trim();
        self.failure.send_replace((!reason.is_empty()).then(|| reason.to_owned()));
    }

    async fn terminate(&self, child: &mut Child, deadline: Duration) {
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        if let Some(pid) = pid {
            let _ = kill_process(pid, Signal::TERM);
        }
        let status = match tokio::time::timeout(deadline, child.wait()).await {
            Ok(status) => status.ok(),
            Err(_) => {
                self.report(&format!("did not stop within {deadline:?}; killing it"));
                self.kill(child).await
            }
        };
        self.exit_code.send_replace(status.and_then(|status| status.code()));
    }

    async fn kill(&self, child: &mut Child) -> Option<ExitStatus> {
        let _ = child.start_kill();
        let ended = tokio::time::timeout(KILL_DEADLINE, child.wait()).await;
        ended.inspect_err(|_| self.report("hangs in a disk, and ends when that answers")).ok()?.ok()
    }

    fn report(&self, message: &str) {
        (self.on_message)(&self.spec.name, message);
    }
}

/// Counts the heartbeats of a service until it ends, and returns what else it has written.
async fn read_output(output: Option<ChildStdout>, heartbeats: watch::Sender<u64>) -> String {
    let Some(mut output) = output else { return String::new() };
    let mut text = Vec::new();
    while output.read_buf(&mut text).await.is_ok_and(|bytes| bytes > 0) {
        heartbeats.send_modify(|count| *count += 1);
        text.truncate(if text.trim_ascii().is_empty() { 0 } else { MAX_REASON_BYTES });
    }
    String::from_utf8_lossy(&text).into_owned()
}

fn exit_reason(status: std::io::Result<ExitStatus>) -> ExitReason {
    use std::os::unix::process::ExitStatusExt as _;
    match status {
        Err(error) => ExitReason::Exited(format!("cannot be supervised: {error}")),
        Ok(status) if status.code() == Some(EXIT_REFUSED.into()) => ExitReason::Refused,
        Ok(status) if status.code() == Some(EXIT_REMOVED.into()) => ExitReason::Removed,
        Ok(status) => ExitReason::Exited(match (status.code(), status.signal()) {
            (Some(code), _) => format!("exited with code {code}"),
            (None, Some(signal)) => format!("was killed by signal {signal}"),
            (None, None) => "exited".to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> ProcessSpec {
        ProcessSpec {
            name: "test".to_owned(),
            program: "/bin/sh".into(),
            arguments: vec!["-c".to_owned(), script.to_owned()],
            environment: Vec::new(),
            log: Log::Stderr,
        }
    }

    #[tokio::test]
    async fn a_process_that_exits_is_restarted_unless_it_refused_to_run() {
        let folder = tempfile::tempdir().unwrap();
        let counted = folder.path().join("starts");
        let script = format!("echo x >> {}; exit 3", counted.display());
        let service = Service::start(shell(&script), Arc::new(|_, _| {}));
        let mut state = service.subscribe();
        for _ in 0..2 {
            state.wait_for(|state| matches!(state, State::BackingOff { .. })).await.unwrap();
            state.wait_for(|state| matches!(state, State::Running { .. } | State::Starting)).await.unwrap();
        }
        assert!(std::fs::read_to_string(&counted).unwrap().lines().count() >= 2);
        let refusing = Service::start(shell("echo no key; exit 78"), Arc::new(|_, _| {}));
        refusing.subscribe().wait_for(|state| *state == State::Refused).await.unwrap();
        assert_eq!(refusing.failure().as_deref(), Some("no key"));
    }

    #[tokio::test]
    async fn a_stopped_or_killed_process_starts_again_only_on_resume() {
        let service = Service::start(shell("exec sleep 600"), Arc::new(|_, _| {}));
        service.subscribe().wait_for(|state| matches!(state, State::Running { .. })).await.unwrap();
        let first = service.pid().unwrap();
        service.kill().await;
        assert_eq!(service.state(), State::Stopped);
        service.resume().await;
        assert_ne!(service.pid().unwrap(), first);
        service.stop().await;
        assert_eq!(service.pid(), None);
    }

    #[tokio::test]
    async fn captured_output_goes_to_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("kubo.log");
        let spec = ProcessSpec { log: Log::Captured(path.clone()), ..shell("echo out; echo err >&2; exec sleep 600") };
        let service = Service::start(spec, Arc::new(|_, _| {}));
        assert_eq!(service.log_file(), Some(path.as_path()));
        let written = async {
            while std::fs::read_to_string(&path).unwrap_or_default() != "out\nerr\n" {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), written).await.expect("both lines");
    }
}
