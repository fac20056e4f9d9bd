//! Injects faults with strace. It can kill a process at the n-th system call of a kind, or make this call fail. strace
//! counts the calls of each thread separately. These numbers are the same in every run, because each database has its
//! own thread for writes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use pinfold_tests::process;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

/// System calls that change files or folders.
pub const WRITE_LIKE: [&str; 14] = [
    "write",
    "pwrite64",
    "writev",
    "pwritev",
    "fsync",
    "fdatasync",
    "ftruncate",
    "fallocate",
    "rename",
    "renameat2",
    "unlink",
    "unlinkat",
    "mkdir",
    "linkat",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Kills the process before the call is executed.
    Kill,
    /// Makes the call fail with this errno and have no effect.
    Fail(&'static str),
    /// Like `Fail`, but the call fails only after this delay.
    FailLate(&'static str, Duration),
}

impl Effect {
    pub fn name(self) -> String {
        match self {
            Effect::Kill => "kill -9".to_owned(),
            Effect::Fail(errno) => errno.to_owned(),
            Effect::FailLate(errno, delay) => format!("{errno} after {} ms", delay.as_millis()),
        }
    }
}

/// The n-th use of a system call in any thread, starting at 1.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    pub call: String,
    pub nth: u32,
}

/// Command-line options for strace, and the path of its log.
#[derive(Clone, Debug)]
pub struct Trace {
    pub log: PathBuf,
    what: Vec<String>,
    filter: Filter,
}

/// Which system calls interrupt the traced process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Filter {
    /// Only the selected calls, which makes the process faster. With strace 6.1, this mode can kill a process only at
    /// the first matching call, because it ignores `when=` for signals.
    Traced,
    All,
}

impl Trace {
    pub fn inject(point: &Point, effect: Effect, log: PathBuf) -> Trace {
        let (effect, filter) = match effect {
            Effect::Kill => ("signal=KILL".to_owned(), Filter::All),
            Effect::Fail(errno) => (format!("error={errno}"), Filter::Traced),
            Effect::FailLate(errno, delay) => {
                (format!("error={errno}:delay_enter={}", delay.as_micros()), Filter::Traced)
            }
        };
        let inject = format!("inject={}:{effect}:when={}", point.call, point.nth);
        Trace { log, what: vec!["-e".into(), format!("trace={}", point.call), "-e".into(), inject], filter }
    }

    /// Makes the first system call `call` on this file fail.
    pub fn fail_on(file: &Path, call: &str, errno: &str, log: PathBuf) -> Trace {
        let inject = format!("inject={call}:error={errno}:when=1");
        let what = ["-P", &file.display().to_string(), "-e", &format!("trace={call}"), "-e", &inject];
        Trace { log, what: what.map(str::to_owned).into(), filter: Filter::Traced }
    }

    /// Makes all reads of a file fail, except for the first `nth - 1`.
    pub fn unreadable(file: &Path, nth: u32, log: PathBuf) -> Trace {
        let inject = format!("inject=pread64:error=EIO:when={nth}+");
        let what = ["-P", &file.display().to_string(), "-e", "trace=pread64", "-e", &inject];
        Trace { log, what: what.map(str::to_owned).into(), filter: Filter::Traced }
    }

    /// Delays every use of `calls`, which are separated by commas.
    pub fn slow(calls: &str, delay: Duration, log: PathBuf) -> Trace {
        let inject = format!("inject={calls}:delay_enter={}", delay.as_micros());
        Trace { log, what: vec!["-e".into(), format!("trace={calls}"), "-e".into(), inject], filter: Filter::Traced }
    }

    /// Logs all calls in [`WRITE_LIKE`] with the paths of their files. Injects no faults.
    pub fn record(log: PathBuf) -> Trace {
        Trace {
            log,
            what: vec!["-y".into(), "-e".into(), format!("trace={}", WRITE_LIKE.join(","))],
            filter: Filter::Traced,
        }
    }

    /// Returns a command that runs the program under strace. Because of the option `-D`, the ID of the child process is
    /// that of the program, not that of strace.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("strace");
        command.args(["-D", "-f"]);
        if self.filter == Filter::Traced {
            command.arg("--seccomp-bpf");
        }
        command.arg("-o").arg(&self.log).args(&self.what).arg(program);
        command
    }

    /// Attaches strace to a running process.
    pub async fn attach(&self, pid: u32) -> Attached {
        let mut child = Command::new("strace")
            .args(["-f", "-p", &pid.to_string(), "-o"])
            .arg(&self.log)
            .args(&self.what)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("strace starts");
        // The first line says whether strace has attached. Read all further lines, too, because strace would block if
        // the pipe were full.
        let mut lines = BufReader::new(child.stderr.take().expect("a pipe")).lines();
        let first = lines.next_line().await.expect("output of strace").unwrap_or_default();
        assert!(first.contains("attached"), "strace of process {pid}: {first}");
        let rest = tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
        Attached { child, rest, pid }
    }

    /// Number of calls that strace has delayed or made fail.
    pub fn injected(&self) -> usize {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        text.lines().filter(|line| line.contains("(INJECTED)") || line.contains("(DELAYED)")).count()
    }

    /// The recorded calls that affect files below `folder`.
    pub fn points(&self, folder: &Path) -> BTreeSet<Point> {
        points(&self.text(), &format!("{}/", folder.display()), |_, _| true)
    }

    /// Like `points`, but without calls of fdatasync on folders. Only SQLite makes such calls, and it ignores their
    /// errors, whereas consensus-svc syncs folders with fsync.
    pub fn relevant_points(&self, folder: &Path) -> BTreeSet<Point> {
        let counts = |call: &str, path: &Path| call != "fdatasync" || !path.is_dir();
        points(&self.text(), &format!("{}/", folder.display()), counts)
    }

    fn text(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_else(|error| panic!("{}: {error}", self.log.display()))
    }
}

/// strace, attached to a running process. Dropping the value detaches strace.
pub struct Attached {
    child: Child,
    rest: tokio::task::JoinHandle<()>,
    /// The traced process.
    pid: u32,
}

impl Attached {
    /// Whether strace has stopped a thread of the process, for example to delay a call.
    pub fn is_holding_a_call(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid)).into_iter().flatten().flatten();
        let mut states = threads.filter_map(|thread| process::state(&thread.path()));
        states.any(|state| state == 't')
    }

    pub async fn detach(mut self) {
        // When strace is killed, the traced process continues.
        self.child.start_kill().expect("a child process");
        self.child.wait().await.expect("a child process");
        self.rest.abort();
    }
}

fn points(record: &str, folder: &str, counts: impl Fn(&str, &Path) -> bool) -> BTreeSet<Point> {
    let mut calls: BTreeMap<(&str, &str), u32> = BTreeMap::new();
    let mut points = BTreeSet::new();
    for line in record.lines() {
        let Some((thread, rest)) = line.split_once(' ') else { continue };
        let Some((call, arguments)) = rest.trim_start().split_once('(') else { continue };
        // Skip lines such as "<... fsync resumed>", because the same call was already counted when it started.
        if !WRITE_LIKE.contains(&call) {
            continue;
        }
        let nth = calls.entry((thread, call)).or_default();
        *nth += 1;
        let path = arguments.split_once('<').and_then(|(_, rest)| rest.split_once('>')).map_or("", |(path, _)| path);
        if arguments.contains(folder) && counts(call, Path::new(path)) {
            points.insert(Point { call: call.to_owned(), nth: *nth });
        }
    }
    points
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test log contains calls of two threads, an interrupted call, and a file outside the folder.
    #[test]
    fn calls_are_counted_per_thread_and_filtered_by_folder() {
        let record = "10 fsync(3</f/a>) = 0\n11 fsync(4</f/b> <unfinished ...>\n10 write(2</dev/null>, \"x\", 1) = 1\n\
                      11 <... fsync resumed>) = 0\n10 write(5</f/c>, \"x\", 1) = 1\n10 fsync(3</f/a>) = 0\n10 +++ exited with 0 +++\n";
        let point = |call: &str, nth| Point { call: call.to_owned(), nth };
        let all = BTreeSet::from([point("fsync", 1), point("fsync", 2), point("write", 2)]);
        assert_eq!(points(record, "/f/", |_, _| true), all);
        let without_a = |_: &str, path: &Path| path != Path::new("/f/a");
        assert_eq!(points(record, "/f/", without_a), BTreeSet::from([point("fsync", 1), point("write", 2)]));
    }
}
