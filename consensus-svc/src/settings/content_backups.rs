//! Remembers the last good backup of the content, the targets that have been used, and the schedules that fail, in a
//! replicated setting.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::model::content_backups::{TARGET_ID_BYTES, is_overdue};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::storage::Setting;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types::{ContentBackups, FailedBackup, RecordBackupCall};
use prost::Message as _;

use crate::cluster::{Cluster, Origin, Retry};
use crate::store::Facts;

/// Its value is an encoded `ContentBackups` in hexadecimal.
const KEY: &str = "backup.content";
/// Interval between updates of the metric.
const METRIC_INTERVAL: Duration = Duration::from_secs(15);
/// Maximum number of targets that are remembered. The oldest ones are forgotten.
const MAX_TARGETS: usize = 200;
/// Maximum length of each text of a failure.
const MAX_TEXT_BYTES: usize = 1024;

/// Each change reads the setting and writes it again, so changes take turns.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

pub fn of(facts: &Facts) -> ContentBackups {
    let bytes = facts.settings.get(KEY).and_then(|text| hex::decode(text).ok()).unwrap_or_default();
    let mut backups = ContentBackups::decode(bytes.as_slice()).unwrap_or_default();
    backups.failures.retain(|failure| facts.peers.member(failure.peer_id()).is_some());
    backups
}

pub async fn record(cluster: &Cluster, request: RecordBackupCall, origin: Origin) -> Result<ContentBackups> {
    if [&request.used_target, &request.new_target].iter().any(|id| ![0, TARGET_ID_BYTES].contains(&id.len())) {
        return Err(Error::invalid(format!("the ID of a target must have {TARGET_ID_BYTES} bytes")));
    }
    cluster.at_leader(origin, &request, Retry::Never, |term| record_as_leader(cluster, term, &request)).await
}

async fn record_as_leader(cluster: &Cluster, term: u64, request: &RecordBackupCall) -> Result<ContentBackups> {
    let _turn = TURN.lock().await;
    let before = of(&cluster.state.facts());
    let after = changed(before.clone(), request, Timestamp::now().seconds);
    if after != before {
        let value = hex::encode(after.encode_to_vec());
        let (index, _) = cluster.propose(term, Kind::Setting(Setting { key: KEY.to_owned(), value })).await?;
        cluster.wait_applied(index).await?;
    }
    Ok(after)
}

fn changed(mut backups: ContentBackups, request: &RecordBackupCall, now: i64) -> ContentBackups {
    // A time in the future comes from the clock of an earlier leader, and would hide that later backups fail.
    if request.good_seconds > 0 && (backups.last_good_seconds < request.good_seconds || backups.last_good_seconds > now)
    {
        backups.last_good_seconds = request.good_seconds.min(now);
    }
    if let Some(seconds) = request.max_age_seconds {
        if seconds > 0 && (backups.max_age_seconds == 0 || backups.expected_since_seconds > now) {
            backups.expected_since_seconds = now;
        }
        backups.max_age_seconds = seconds;
    }

    backups.used_targets.retain(|id| *id != request.new_target);
    if !request.used_target.is_empty() && !backups.used_targets.contains(&request.used_target) {
        backups.used_targets.push(request.used_target.clone());
        backups.used_targets.drain(..backups.used_targets.len().saturating_sub(MAX_TARGETS));
    }

    if let Some(result) = &request.scheduled {
        backups.failures.retain(|failure| failure.peer_id != result.peer_id);
        if !result.error.is_empty() {
            let cut = |text: &str| text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned();
            backups.failures.push(FailedBackup {
                peer_id: result.peer_id.clone(),
                peername: cut(&result.peername),
                seconds: now,
                error: cut(&result.error),
                absent_target: cut(&result.absent_target),
            });
        }
    }
    backups
}

/// Keeps the metrics up to date that say whether a backup is overdue or has failed, until `shutdown`.
pub async fn export_metric(cluster: Arc<Cluster>, shutdown: Shutdown) {
    let work = async {
        loop {
            let backups = of(&cluster.state.facts());
            let is_overdue = is_overdue(&backups, Timestamp::now().seconds);
            metrics::gauge!("pinfold_consensus_content_backup_overdue").set(f64::from(u8::from(is_overdue)));
            metrics::gauge!("pinfold_consensus_content_backup_failures").set(backups.failures.len() as f64);
            tokio::time::sleep(METRIC_INTERVAL).await;
        }
    };
    shutdown.race(work).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good(seconds: i64) -> RecordBackupCall {
        RecordBackupCall { good_seconds: seconds, ..RecordBackupCall::default() }
    }

    #[test]
    fn a_time_from_a_wrong_clock_does_not_outlast_the_next_backup() {
        let backups = changed(ContentBackups::default(), &good(9000), 9000);
        let backups = changed(backups, &good(100), 110);
        assert_eq!(backups.last_good_seconds, 100);
        assert_eq!(changed(backups, &good(50), 120).last_good_seconds, 100);
    }

    #[test]
    fn a_failure_ends_only_with_a_success_of_the_same_schedule() {
        let scheduled = |peer: u8, error: &str| {
            let result = FailedBackup { peer_id: vec![peer], error: error.to_owned(), ..FailedBackup::default() };
            RecordBackupCall { scheduled: Some(result), ..RecordBackupCall::default() }
        };
        let mut backups = ContentBackups::default();
        for request in [scheduled(1, "full"), scheduled(1, "absent"), good(5), scheduled(2, "")] {
            backups = changed(backups, &request, 10);
        }
        assert_eq!(backups.failures.iter().map(|failure| &failure.error).collect::<Vec<_>>(), ["absent"]);
        assert_eq!(changed(backups, &scheduled(1, ""), 10).failures, []);
    }
}
