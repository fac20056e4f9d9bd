//! Remembers the last good backup of the content, in a replicated setting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::Result;
use pinfold_common::content_backups::is_overdue;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_proto::storage::Setting;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types::{ContentBackups, RecordBackupCall};
use prost::Message as _;

use crate::cluster::{Cluster, Origin, Retry};

/// Its value is an encoded `ContentBackups` in hexadecimal.
const KEY: &str = "backup.content";
/// Interval between updates of the metric.
const METRIC_INTERVAL: Duration = Duration::from_secs(15);

pub fn of(settings: &BTreeMap<String, String>) -> ContentBackups {
    let bytes = settings.get(KEY).and_then(|text| hex::decode(text).ok()).unwrap_or_default();
    ContentBackups::decode(bytes.as_slice()).unwrap_or_default()
}

pub async fn record(cluster: &Cluster, request: RecordBackupCall, origin: Origin) -> Result<ContentBackups> {
    cluster.at_leader(origin, &request, Retry::Never, |term| record_as_leader(cluster, term, &request)).await
}

async fn record_as_leader(cluster: &Cluster, term: u64, request: &RecordBackupCall) -> Result<ContentBackups> {
    let before = of(&cluster.state.facts().settings);
    let now = Timestamp::now().seconds;
    let is_newly_expected = before.max_age_seconds == 0 && request.max_age_seconds.is_some_and(|seconds| seconds > 0);
    let after = ContentBackups {
        last_good_seconds: before.last_good_seconds.max(request.good_seconds.min(now)),
        max_age_seconds: request.max_age_seconds.unwrap_or(before.max_age_seconds),
        expected_since_seconds: if is_newly_expected { now } else { before.expected_since_seconds },
    };
    if after != before {
        let value = hex::encode(after.encode_to_vec());
        cluster.propose(term, Kind::Setting(Setting { key: KEY.to_owned(), value })).await?;
    }
    Ok(after)
}

/// Keeps the metric up to date that says whether a backup is overdue, until `shutdown`.
pub async fn export_metric(cluster: Arc<Cluster>, shutdown: Shutdown) {
    let work = async {
        loop {
            let backups = of(&cluster.state.facts().settings);
            let is_overdue = is_overdue(&backups, Timestamp::now().seconds);
            metrics::gauge!("pinfold_consensus_content_backup_overdue").set(f64::from(u8::from(is_overdue)));
            tokio::time::sleep(METRIC_INTERVAL).await;
        }
    };
    shutdown.race(work).await;
}
