//! Settings of Raft: its timers, its batch sizes, and when to purge the log. They come from `consensus.raft` in the
//! configuration.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use pinfold_common::{Error, Result};

use super::round_trip::MAX_SLACK;

/// Maximum number of entries to append to the local log at once.
const MAX_LOG_APPEND_ENTRIES: u64 = 4096;
/// Minimum number of entries to purge at once, because each purge is a transaction.
const PURGE_BATCH_ENTRIES: u64 = 256;
/// Maximum number of proposals and messages that wait for openraft's main task.
const MAX_QUEUED_MESSAGES: u64 = 4096;
/// Pause between attempts to reach an unreachable follower.
const UNREACHABLE_PAUSE: &str = "200ms";
/// Minimum duration of every timer. The task scheduler is not precise enough for shorter ones.
pub const MIN_TIMER: Duration = Duration::from_millis(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftConfig {
    /// Interval between heartbeats.
    pub heartbeat_interval: Duration,
    /// Minimum and maximum election timeout. A follower that no longer receives heartbeats first waits for the maximum,
    /// until the leader's lease has expired. It then waits for a random time between the two values before it starts an
    /// election. A failover can therefore take about twice the maximum.
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,
    /// Whether a follower waits longer for a leader that is far away. False if the configuration names the timers.
    pub follows_round_trips: bool,
    /// Maximum number of entries in one message to a follower. `log_store::MAX_APPEND_BYTES` also limits their size.
    pub max_append_entries: u64,
    /// Number of applied entries after which to checkpoint the state and purge the log.
    pub snapshot_threshold: u64,
    /// Minimum time between checkpoints, unless there are very many new entries (see `background::URGENT_FACTOR`).
    pub snapshot_interval: Duration,
    /// Number of applied entries that stay in the log after a purge. A peer that was only briefly offline then needs no
    /// snapshot.
    pub trailing_logs: u64,
    /// A connection is closed if a request has no answer after this time.
    pub network_timeout: Duration,
    /// Maximum time for which a peer may verify and install a snapshot after it has received it.
    pub install_snapshot_timeout: Duration,
    /// Maximum time to wait for the result of a proposal. Afterwards, its outcome is unknown. A leader hands over if
    /// a read or write of its state takes this long.
    pub propose_timeout: Duration,
}

impl Default for RaftConfig {
    fn default() -> RaftConfig {
        RaftConfig {
            heartbeat_interval: Duration::from_millis(100),
            election_timeout_min: Duration::from_millis(300),
            election_timeout_max: Duration::from_millis(450),
            follows_round_trips: true,
            max_append_entries: 300,
            snapshot_threshold: 8192,
            snapshot_interval: Duration::from_secs(120),
            trailing_logs: 100_000,
            network_timeout: Duration::from_secs(10),
            install_snapshot_timeout: Duration::from_secs(120),
            propose_timeout: Duration::from_secs(10),
        }
    }
}

impl RaftConfig {
    /// Rejects settings that cannot work. The error names the setting.
    pub fn validate(&self) -> Result<()> {
        let refuse = |what: String| Err(Error::invalid(format!("consensus.raft: {what}")));
        for (name, value) in [
            ("heartbeat_interval", self.heartbeat_interval),
            ("election_timeout_min", self.election_timeout_min),
            ("election_timeout_max", self.election_timeout_max),
            ("snapshot_interval", self.snapshot_interval),
            ("network_timeout", self.network_timeout),
            ("install_snapshot_timeout", self.install_snapshot_timeout),
            ("propose_timeout", self.propose_timeout),
        ] {
            if value < MIN_TIMER {
                return refuse(format!("{name} is {value:?}, but must be at least {MIN_TIMER:?}"));
            }
        }
        if self.election_timeout_min >= self.election_timeout_max {
            return refuse("election_timeout_min must be below election_timeout_max".to_owned());
        }
        if self.election_timeout_min <= self.heartbeat_interval {
            return refuse("election_timeout_min must be above heartbeat_interval".to_owned());
        }
        if self.max_append_entries == 0 || self.snapshot_threshold == 0 {
            return refuse("max_append_entries and snapshot_threshold must be above 0".to_owned());
        }
        if self.trailing_logs == 0 {
            // If the log is empty, `openraft` never sends a snapshot to a follower that needs one.
            return refuse("trailing_logs must be above 0".to_owned());
        }
        Ok(())
    }

    /// Converts the settings to those of openraft. Automatic purges of the log are off, because `background` decides
    /// when to purge it.
    pub(super) fn library(&self, cluster_id: &[u8]) -> Result<Config> {
        self.validate()?;
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        // These timers run out only if `election` has not led to a leader.
        let last_resort = 2 * (self.election_timeout_max + MAX_SLACK);
        let config = Config {
            cluster_name: hex::encode(cluster_id),
            heartbeat_interval: millis(self.heartbeat_interval),
            election_timeout_min: millis(last_resort),
            election_timeout_max: millis(last_resort + self.election_timeout_max),
            max_payload_entries: self.max_append_entries,
            max_append_entries: Some(MAX_LOG_APPEND_ENTRIES),
            install_snapshot_timeout: millis(self.install_snapshot_timeout),
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: self.trailing_logs,
            purge_batch_size: PURGE_BATCH_ENTRIES,
            api_channel_size: Some(MAX_QUEUED_MESSAGES),
            enable_pre_vote: Some(true),
            allow_log_reversion: Some(false),
            // Otherwise, a restarted leader would raise the term at once, and disturb its successor.
            enable_leader_restore: Some(false),
            backoff: Some(UNREACHABLE_PAUSE.to_owned()),
            ..Config::default()
        };
        config.validate().map_err(|error| Error::invalid(format!("consensus.raft: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_rejected() {
        let good = RaftConfig::default();
        let library = good.library(b"\x01\xff").unwrap();
        assert_eq!((library.cluster_name.as_str(), library.enable_pre_vote), ("01ff", Some(true)));
        assert_eq!(library.enable_leader_restore, Some(false));
        let bad = [
            RaftConfig { heartbeat_interval: Duration::from_millis(300), ..good.clone() },
            RaftConfig { heartbeat_interval: Duration::from_micros(1), ..good.clone() },
            RaftConfig { election_timeout_max: good.election_timeout_min, ..good.clone() },
            RaftConfig { trailing_logs: 0, ..good.clone() },
            RaftConfig { snapshot_threshold: 0, ..good.clone() },
        ];
        for config in bad {
            assert!(config.library(b"").unwrap_err().message.starts_with("consensus.raft: "), "{config:?}");
        }
    }
}
