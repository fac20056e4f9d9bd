//! Finds out whether the tracker's table has every committed change.

use std::time::Duration;

use pinfold_common::rpc::channel::call;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::{Consistency, Cursor, PositionCall};

use super::Tracker;

/// Timeout for asking which log index is the latest.
const INDEX_DEADLINE: Duration = Duration::from_secs(3);

impl Tracker {
    /// Waits briefly until the table has every committed change. Returns whether it has.
    pub async fn catch_up(&self) -> bool {
        let Some(latest) = self.latest(Consistency::Linearizable).await else { return false };
        self.wait_for_index(latest.index).await;
        self.store.cursor().is_some_and(|own| log_name(&own) == log_name(&latest) && own.index >= latest.index)
    }

    pub async fn latest(&self, consistency: Consistency) -> Option<Cursor> {
        let request = PositionCall { consistency: consistency.into() };
        let mut pinset = PinsClient::new(self.consensus.clone());
        call("read the latest log index", INDEX_DEADLINE, pinset.position(request)).await.ok()
    }
}

/// Identifies the log to which a position belongs. After an import or a restore, the indexes begin again.
pub fn log_name(cursor: &Cursor) -> String {
    format!("{}-{}", hex::encode(&cursor.cluster_id), cursor.lineage)
}
