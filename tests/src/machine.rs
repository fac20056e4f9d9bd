//! Information about the machine and its processes.

use std::path::Path;
use std::time::Duration;

use crate::process::fields;

/// Prints the CPU, memory and kernel of this machine, and the tested commit.
pub fn describe() {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let field = |text: &str, name: &str| {
        text.lines()
            .find(|line| line.starts_with(name))
            .and_then(|line| line.split_once(':'))
            .map_or_else(|| "unknown".to_owned(), |(_, value)| value.trim().to_owned())
    };
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let (cpu, memory) = (field(&read("/proc/cpuinfo"), "model name"), field(&read("/proc/meminfo"), "MemTotal"));
    println!("machine: {cores} cores of {cpu}, {memory} of memory");
    println!("kernel:  {}", rustix::system::uname().release().to_string_lossy());
    let commit = std::process::Command::new("git").args(["describe", "--always", "--dirty"]).output();
    let commit = commit.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default();
    let profile = if cfg!(debug_assertions) { "debug build, results are meaningless" } else { "release build" };
    println!("commit:  {commit}, {profile}; clients and peers share the CPU");
}

/// Processor time that the host has taken from this virtual machine since it booted ("steal time"), averaged over the
/// cores.
pub fn stolen_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let cores = stat.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu "));
    let ticks: Vec<u64> = cores.filter_map(|line| line.split_whitespace().nth(STEAL_COLUMN)?.parse().ok()).collect();
    let mean = ticks.iter().sum::<u64>().checked_div(ticks.len() as u64).unwrap_or_default();
    Duration::from_millis(mean * 1000 / TICKS_PER_SECOND)
}

/// The column of /proc/stat that contains the steal time.
const STEAL_COLUMN: usize = 8;
/// CPU times in /proc are in ticks.
const TICKS_PER_SECOND: u64 = 100;

/// CPU time that a process has used since its start, in user and kernel mode.
pub fn cpu_time(pid: u32) -> Duration {
    cpu_times(&format!("/proc/{pid}"), 11)
}

/// CPU time of all exited child processes of this program.
pub fn cpu_time_of_children() -> Duration {
    cpu_times("/proc/self", 13)
}

/// Returns the sum of two successive CPU times of a process. `first` is the index of the first one, counted from the
/// process state.
fn cpu_times(folder: &str, first: usize) -> Duration {
    let stat = fields(Path::new(folder)).unwrap_or_default();
    let ticks: u64 = stat.split_whitespace().skip(first).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND)
}
