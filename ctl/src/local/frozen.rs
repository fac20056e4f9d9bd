//! Restarts services that have stopped sending heartbeats. A silent service that computes or waits for its disk may only be
//! slow, so it gets much longer, and at its start as long as it needs.
//!
//! Time is counted in checks, so that a machine that was suspended does not take its services for frozen.

use pinfold_common::program::service::HEARTBEAT_INTERVAL;
use rustix::process::Signal;

use super::peer::Peer;
use super::service::{MessageHandler, Service};

/// A service is frozen after this many checks without a heartbeat and without work: 30 seconds.
const MAX_IDLE_CHECKS: u32 = 6;
/// The same for a service that works: 10 minutes.
const MAX_SILENT_CHECKS: u32 = 120;
/// A service with fewer heartbeats may still be starting.
const STARTING_HEARTBEATS: u64 = 12;
/// Processor time between two checks that counts as work, in ticks of 10 ms. The timers of libraries need less.
const WORK_TICKS: u64 = 5;

/// Never returns.
pub async fn restart_frozen(peer: &Peer, on_message: &MessageHandler) -> std::convert::Infallible {
    let mut watched: Vec<(&Service, Silence)> = peer.services().map(|service| (service, Silence::default())).collect();
    loop {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        for (service, silence) in &mut watched {
            let Some(pid) = service.pid() else { continue };
            if silence.is_frozen(pid, service.heartbeats(), || Work::of(pid)) {
                on_message(service.name(), "is frozen; killing it");
                // This fails only if the process has just ended.
                let _ = service.signal(Signal::KILL);
            }
        }
    }
}

#[derive(Default)]
struct Silence {
    pid: u32,
    heartbeats: u64,
    ticks: Option<u64>,
    checks: u32,
    idle_checks: u32,
}

impl Silence {
    fn is_frozen(&mut self, pid: u32, heartbeats: u64, work: impl FnOnce() -> Option<Work>) -> bool {
        // The programs of earlier releases send no heartbeats at all.
        if heartbeats == 0 || (pid, heartbeats) != (self.pid, self.heartbeats) {
            *self = Silence { pid, heartbeats, ..Silence::default() };
            return false;
        }
        let work = work();
        let is_idle = work.is_some_and(|work| {
            !work.is_busy && self.ticks.is_none_or(|before| work.ticks.saturating_sub(before) < WORK_TICKS)
        });
        self.ticks = work.map(|work| work.ticks);
        self.checks += 1;
        self.idle_checks = if is_idle { self.idle_checks + 1 } else { 0 };
        self.idle_checks >= MAX_IDLE_CHECKS || (self.checks >= MAX_SILENT_CHECKS && heartbeats >= STARTING_HEARTBEATS)
    }
}

/// What the kernel says about the threads of a process.
#[derive(Clone, Copy, Default)]
struct Work {
    ticks: u64,
    /// Whether a thread runs, or waits for a processor or a disk.
    is_busy: bool,
}

impl Work {
    fn of(pid: u32) -> Option<Work> {
        let mut work = Work::default();
        for thread in std::fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten() {
            let Ok(text) = std::fs::read_to_string(thread.path().join("stat")) else { continue };
            // See proc_pid_stat(5): the state follows the name, and ten fields later come the two times.
            let mut fields = text.rsplit_once(')')?.1.split_whitespace();
            work.is_busy |= matches!(fields.next()?, "R" | "D");
            work.ticks += fields.skip(10).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>();
        }
        Some(work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_start_is_not_taken_for_a_frozen_service() {
        for (heartbeats, ticks_per_check, is_busy, expected) in [
            (1, 1, false, Some(MAX_IDLE_CHECKS)),
            (1, 100, false, None),
            (1, 0, true, None),
            (0, 0, false, None),
            (99, 500, true, Some(MAX_SILENT_CHECKS)),
        ] {
            let mut silence = Silence::default();
            let work = |check: u32| Some(Work { ticks: u64::from(check) * ticks_per_check, is_busy });
            assert_eq!((0..1000).find(|check| silence.is_frozen(7, heartbeats, || work(*check))), expected);
        }
    }

    #[test]
    fn an_idle_service_with_heartbeats_is_not_frozen() {
        let mut silence = Silence::default();
        assert!(!(0..1000).any(|check| silence.is_frozen(7, check / 2, || Some(Work::default()))));
    }
}
