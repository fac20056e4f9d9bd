//! Starts, wraps, kills and examines processes.

use std::ops::{Deref, DerefMut};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

/// A program that starts other programs, such as `ctl daemon` or `ctl up`. Dropping the value kills all of them, so
/// that a failed test leaves no processes behind.
pub struct ProcessTree(Child);

impl ProcessTree {
    pub fn spawn(command: &mut Command) -> ProcessTree {
        ProcessTree(command.spawn().expect("the program starts"))
    }
}

impl Deref for ProcessTree {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for ProcessTree {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for ProcessTree {
    fn drop(&mut self) {
        // There is no ID if the program has already exited. In this case, it has stopped the other programs itself.
        if let Some(pid) = self.0.id() {
            kill_tree(pid);
        }
    }
}

/// Kills a process and all its descendants. It is not enough to kill the process group, because each service of a peer
/// has its own group.
pub fn kill_tree(root: u32) {
    let send = |pid: u32, signal: Signal| {
        if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
            // Ignore errors, because the process may have exited in the meantime.
            let _ = kill_process(pid, signal);
        }
    };
    // Stop the process first, so that it cannot start further ones.
    send(root, Signal::STOP);
    for pid in with_descendants(root) {
        send(pid, Signal::KILL);
    }
}

fn with_descendants(root: u32) -> Vec<u32> {
    let folders = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes: Vec<(u32, u32)> = folders
        .filter_map(|folder| {
            let pid = folder.file_name().to_str()?.parse().ok()?;
            let parent = fields(&folder.path())?.split(' ').nth(1)?.parse().ok()?;
            Some((pid, parent))
        })
        .collect();
    let mut found = vec![root];
    let mut at = 0;
    while let Some(parent) = found.get(at).copied() {
        found.extend(processes.iter().filter(|(_, own)| *own == parent).map(|(pid, _)| *pid));
        at += 1;
    }
    found
}

/// Returns the fields of a process or thread in `/proc/<id>/stat`, beginning with its state. `folder` is its folder in
/// `/proc`.
pub(crate) fn fields(folder: &Path) -> Option<String> {
    let stat = std::fs::read_to_string(folder.join("stat")).ok()?;
    // The field before the state is the name of the process. It is in parentheses, and may contain spaces.
    Some(stat.rsplit_once(") ")?.1.to_owned())
}

/// Writes a shell script into `folder` that runs `program` and has the same file name. The script begins with `prefix`,
/// such as `exec nice -n 5`.
pub fn wrap(folder: &Path, program: &Path, prefix: &str) -> std::io::Result<()> {
    let path = folder.join(program.file_name().unwrap_or_default());
    std::fs::write(&path, format!("#!/bin/sh\n{prefix} {} \"$@\"\n", program.display()))?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))
}

/// Runs a command, which must succeed.
pub fn run(command: &mut std::process::Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Waits until this process receives SIGTERM or SIGINT, and returns the name of the signal.
pub async fn stopped() -> &'static str {
    let mut terminate = signal(SignalKind::terminate()).expect("a signal handler");
    let mut interrupt = signal(SignalKind::interrupt()).expect("a signal handler");
    tokio::select! {
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    }
}

/// Whether the process is stopped, for example by SIGSTOP.
pub fn is_stopped(pid: u32) -> bool {
    state(Path::new(&format!("/proc/{pid}"))) == Some('T')
}

/// Returns the state of a process or thread, such as `T` for stopped (see proc(5)). `folder` is its folder in `/proc`.
pub fn state(folder: &Path) -> Option<char> {
    fields(folder)?.chars().next()
}

/// The nice values of all threads of a process.
pub fn nice_values(pid: u32) -> Vec<i32> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("a running process").flatten();
    threads.filter_map(|thread| fields(&thread.path())?.split(' ').nth(16)?.parse().ok()).collect()
}

/// Number of open files and connections of a process.
pub fn open_files(pid: u32) -> u64 {
    std::fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, |entries| entries.count() as u64)
}

/// Resident memory of a process in bytes.
pub fn resident_bytes(pid: u32) -> u64 {
    memory_bytes(pid, "VmRSS:")
}

/// Resets the value of [`peak_bytes`].
pub fn reset_peak(pid: u32) -> std::io::Result<()> {
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5")
}

/// The largest resident memory of a process in bytes, since its start or the last call of [`reset_peak`].
pub fn peak_bytes(pid: u32) -> u64 {
    memory_bytes(pid, "VmHWM:")
}

fn memory_bytes(pid: u32, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap_or_default();
    line.split_whitespace().next().and_then(|number| number.parse::<u64>().ok()).unwrap_or(0) * 1024
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use pinfold_test_support::wait::eventually;
    use tokio::io::{AsyncBufReadExt as _, BufReader};

    use super::*;

    #[tokio::test]
    async fn dropping_a_program_also_kills_what_it_has_started() {
        let mut shell = Command::new("sh");
        // `setsid` starts a new process group. `ctl` does the same for each service.
        shell.args(["-c", "setsid sh -c 'echo $$; sleep 600; true'; true"]).stdout(Stdio::piped());
        let mut tree = ProcessTree::spawn(&mut shell);
        let mut lines = BufReader::new(tree.stdout.take().unwrap()).lines();
        let inner: u32 = lines.next_line().await.unwrap().unwrap().parse().unwrap();
        let outer = tree.id().unwrap();
        drop(tree);
        for pid in [outer, inner] {
            let folder = format!("/proc/{pid}");
            eventually("the end of a process", || async {
                matches!(state(Path::new(&folder)), None | Some('Z' | 'X')).then_some(())
            })
            .await;
        }
    }
}
