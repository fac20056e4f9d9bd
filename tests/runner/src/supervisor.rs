//! The process between the runner and one test. It inherits all that the test leaves running, and ends it. It also ends
//! the test when its standard input is closed: after a timeout, or because the runner is gone.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{self, Pid, Signal, WaitOptions};
use serde::{Deserialize, Serialize};

use crate::Result;
use crate::budget::TICK;
use crate::catalogue::Test;
use crate::scratch::Scratch;

/// The first argument that makes this program a supervisor. The command of the test follows.
pub const COMMAND: &str = "--supervise";
/// Time in which a script can remove its mounts and namespaces, and in which killed processes must end.
const GRACE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Whether the processes of the test have been asked to end, and still have time for it.
static IS_IN_GRACE: AtomicBool = AtomicBool::new(false);

#[derive(Serialize, Deserialize)]
pub struct Ended {
    /// Why the test has failed.
    pub failure: Option<String>,
    /// Processor time of the test and of all that it has started.
    pub processor_time: Duration,
}

/// Runs a test below a supervisor. The test writes its output to `log`, and what it lacks to `skipped`.
pub fn run(test: &Test, log: &Path, skipped: &Path, timeout: Duration) -> Result<Ended> {
    // This path stays valid if a build replaces the program.
    let mut command = Command::new("/proc/self/exe");
    command.arg(COMMAND).arg(&test.program).args(&test.arguments);
    command.current_dir(&test.folder).env("PINFOLD_SKIPPED", skipped);
    for earlier in [log, skipped].into_iter().filter(|file| file.exists()) {
        fs::remove_file(earlier)?;
    }
    let log = File::options().create(true).append(true).open(log)?;
    log.try_lock()?;
    let mut supervisor = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn()?;
    let input = supervisor.stdin.take();
    let (sender, receiver) = mpsc::sync_channel(1);
    thread::spawn(move || sender.send(supervisor.wait_with_output()));
    let Ok(output) = receiver.recv_timeout(timeout) else {
        drop(input);
        // The test has failed, however it ends now.
        let _ = receiver.recv_timeout(3 * GRACE);
        return Err(format!("no end within {timeout:?}").into());
    };
    let output = output?;
    Ok(serde_json::from_slice(&output.stdout).map_err(|_| format!("its supervisor has failed ({})", output.status))?)
}

pub fn main() -> Result<ExitCode> {
    // Ctrl-C must not end this process before it has cleaned up.
    process::setsid()?;
    process::set_child_subreaper(Some(process::getpid()))?;
    let mut words = std::env::args_os().skip(2);
    let program = words.next().ok_or("the command is missing")?;
    let scratch = Scratch::new()?;
    let mut command = Command::new(&program);
    command.args(words).env("TMPDIR", scratch.path());
    let started = command.stdin(Stdio::null()).stdout(io::stderr()).process_group(0).spawn();
    let test = Pid::from_child(&started.map_err(|error| format!("start {}: {error}", program.display()))?);
    thread::spawn(|| {
        // An error also means that the runner is gone.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        IS_IN_GRACE.store(true, Ordering::SeqCst);
        signal_descendants(Signal::TERM);
        // A stopped process would not see the signal.
        signal_descendants(Signal::CONT);
        thread::sleep(GRACE);
        IS_IN_GRACE.store(false, Ordering::SeqCst);
        signal_descendants(Signal::KILL);
    });
    let status = loop {
        if let Some((ended, status)) = process::wait(WaitOptions::empty())?
            && ended == test
        {
            break status;
        }
    };
    kill_orphans()?;
    drop(scratch);
    let failure = match status.exit_status() {
        Some(0) => None,
        Some(code) => Some(format!("exit code {code}")),
        None => Some(format!("signal {}", status.terminating_signal().unwrap_or_default())),
    };
    serde_json::to_writer(io::stdout(), &Ended { failure, processor_time: time_of_children() })?;
    Ok(ExitCode::SUCCESS)
}

/// Ends all processes that the test has left.
fn kill_orphans() -> Result<()> {
    let deadline = Instant::now() + 2 * GRACE;
    while let Ok(ended) = process::wait(WaitOptions::NOHANG) {
        if Instant::now() > deadline {
            return Err("the test has left processes that do not end".into());
        }
        if ended.is_none() {
            if !IS_IN_GRACE.load(Ordering::SeqCst) {
                signal_descendants(Signal::KILL);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

fn signal_descendants(signal: Signal) {
    const PARENT: usize = 4;
    let mut children: HashMap<u32, Vec<u32>> = HashMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        if let Ok(pid) = entry.file_name().to_string_lossy().parse()
            && let Some(parent) = stat_field(&entry.path(), PARENT)
        {
            children.entry(parent).or_default().push(pid);
        }
    }
    let mut pending = children.remove(&std::process::id()).unwrap_or_default();
    while let Some(pid) = pending.pop() {
        pending.extend(children.remove(&pid).unwrap_or_default());
        if let Some(pid) = Pid::from_raw(pid.cast_signed()) {
            // The process may have ended meanwhile.
            let _ = process::kill_process(pid, signal);
        }
    }
}

fn time_of_children() -> Duration {
    const USER_AND_SYSTEM: [usize; 2] = [16, 17];
    let ticks: u32 = USER_AND_SYSTEM.iter().filter_map(|field| stat_field(Path::new("/proc/self"), *field)).sum();
    ticks * TICK
}

/// Reads a field of a process, by its number in proc_pid_stat(5).
fn stat_field(folder: &Path, number: usize) -> Option<u32> {
    let stat = fs::read(folder.join("stat")).ok()?;
    // The second field is the name. It is in parentheses, and may contain spaces.
    String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(number - 3)?.parse().ok()
}
