//! Reports what takes up the space of the cluster, and keeps running transfers within the quotas of their users. The
//! sums come from [`crate::pinset::tally`]. See docs/guides/peers.md#see-what-takes-up-the-space.

pub mod charges;
pub mod fetches;
mod growth;
pub mod ledger;
pub mod limits;
pub mod links;
pub mod reserving;
pub mod sharing;
pub mod unpinned;
pub mod usage;

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::idle::doze;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_proto::storage::Setting;
use pinfold_proto::storage::command::Command as Kind;

use self::growth::{HISTORY, History};
use crate::cluster::Cluster;
use crate::pinset::tally::{Subject, charged_bytes};

const INTERVAL: Duration = Duration::from_secs(15);
/// The growth is recorded only while at most one in this many pins has an unknown size.
const PINS_PER_UNMEASURED: u64 = 10;

/// Updates the metrics until `shutdown`. The leader also records how the pins grow.
pub async fn run(cluster: Arc<Cluster>, shutdown: Shutdown) {
    let work = async {
        loop {
            let facts = cluster.state.facts();
            let now = Timestamp::now().seconds;
            let all = cluster.state.tallies().of(&Subject::All);
            let bytes = charged_bytes(all, facts.peers.storing().count() as u64);
            metrics::gauge!("pinfold_consensus_content_bytes").set(all.bytes as f64);
            metrics::gauge!("pinfold_consensus_copy_bytes").set(bytes as f64);

            // While existing pins are being measured, the sum grows without any new content.
            let is_mostly_measured = all.unmeasured * PINS_PER_UNMEASURED <= all.pins;
            if is_mostly_measured
                && let Some(term) = cluster.leading_term()
                && let Some(value) = History::of(&facts.settings).with(now, bytes)
                && let Err(error) =
                    cluster.propose(term, Kind::Setting(Setting { key: HISTORY.to_owned(), value })).await
            {
                tracing::debug!(%error, "cannot record the size of the pins");
            }
            doze(INTERVAL).await;
        }
    };
    shutdown.race(work).await;
}
