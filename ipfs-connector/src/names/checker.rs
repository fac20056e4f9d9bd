//! Looks up the names that the cluster follows, and reports the results to the leader. A success of one peer saves the
//! others their look-ups.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use ipfs_network::names::Names;
use pinfold_common::Result;
use pinfold_common::content_address::Content;
use pinfold_common::idle::doze;
use pinfold_common::model::names::NamesView;
use pinfold_common::time::Timestamp;
use pinfold_proto::consensus::Checked;
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::types::{Following, Name};
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;

use super::{PARALLEL_NAMES, TICK, look_up_with_record, report};
use crate::node::IpfsNode;

/// Pause after a look-up. It doubles with each failure, up to the interval of the name.
const FIRST_RETRY: Duration = Duration::from_secs(5);
/// Timeout for following a path below the CID.
const PATH_DEADLINE: Duration = Duration::from_secs(120);

pub struct Checker {
    pub names: NamesView,
    pub resolver: Arc<Names>,
    pub node: Arc<dyn IpfsNode>,
    pub consensus: Channel,
}

/// This peer's look-ups of one name.
#[derive(Default)]
struct Attempts {
    /// `None` while one is running.
    ended: Option<Instant>,
    failures: u32,
}

impl Attempts {
    fn record_end(&mut self, has_failed: bool) {
        self.ended = Some(Instant::now());
        self.failures = if has_failed { self.failures.saturating_add(1) } else { 0 };
    }
}

fn is_due(following: &Following, attempts: Option<&Attempts>) -> bool {
    let interval = Duration::from_secs(following.interval_seconds.into());
    let is_fresh =
        following.resolved.is_some_and(|at| Timestamp::now().seconds.abs_diff(at.seconds) < interval.as_secs());
    let is_pause_over = |attempts: &Attempts| {
        let pause = FIRST_RETRY.saturating_mul(2_u32.saturating_pow(attempts.failures)).min(interval);
        attempts.ended.is_some_and(|ended| ended.elapsed() >= pause)
    };
    !is_fresh && attempts.is_none_or(is_pause_over)
}

impl Checker {
    pub async fn run(self) {
        let mut attempts = HashMap::<String, Attempts>::new();
        let mut running = FuturesUnordered::new();
        loop {
            let names = self.names.borrow().clone().unwrap_or_default();
            attempts.retain(|label, _| names.binary_search_by(|name| name.name.cmp(label)).is_ok());
            for name in names.iter() {
                if running.len() < PARALLEL_NAMES
                    && !name.paused
                    && name.following.as_ref().is_some_and(|following| is_due(following, attempts.get(&name.name)))
                {
                    attempts.entry(name.name.clone()).or_default().ended = None;
                    running.push(self.check(name.clone()));
                }
            }
            tokio::select! {
                Some((label, has_failed)) = running.next() => {
                    attempts.entry(label).or_default().record_end(has_failed);
                }
                () = doze(TICK) => {}
            }
        }
    }

    /// Returns the name, and whether the look-up has failed or found an outdated record.
    async fn check(&self, name: Name) -> (String, bool) {
        let following = name.following.unwrap_or_default();
        let found = match self.resolve(&following.path).await {
            Ok(found) if name.mirroring.is_some() => found,
            Ok(found) => Checked { record: Vec::new(), ..found },
            Err(error) => Checked { problem: error.message, ..Checked::default() },
        };
        let has_failed = found.cid.is_empty() || found.sequence < following.sequence;
        let change = Change::Checked(Checked { name: name.name.clone(), path: following.path, ..found });
        if let Err(error) = report(&self.consensus, change).await {
            tracing::debug!(%error, name = name.name, "cannot report the look-up of a followed name");
        }
        (name.name, has_failed)
    }

    async fn resolve(&self, path: &str) -> Result<Checked> {
        let (found, record) = look_up_with_record(&self.resolver, path).await?;
        let cid = match Content::parse(&found.path)? {
            Content::Cid(cid) => cid,
            Content::Path(path) => timeout(PATH_DEADLINE, self.node.resolve(&path))
                .await
                .map_err(|_| pinfold_common::Error::unavailable(format!("{path} cannot be fetched")))??,
        };
        Ok(Checked {
            cid: cid.to_bytes(),
            signer: found.signer,
            sequence: found.sequence,
            record,
            ..Checked::default()
        })
    }
}
