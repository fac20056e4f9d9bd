//! Collects what the pages show about the whole cluster. All open pages share the answers of the services, so the load
//! on the services does not grow with the number of open pages.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_common::Result;
use pinfold_common::formats::gateway_url;
use pinfold_common::model::metric::{FREESPACE, PINQUEUE, REPOSIZE};
use pinfold_common::model::status::Filter;
use pinfold_common::time::Timestamp;
use pinfold_proto::Permission;
use pinfold_proto::api::SummaryReply;
use pinfold_proto::types::{RepinStatusCall, RepinStatusReply, SurvivalCall, SurvivalReply};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::picture::{Picture, PinCount, Resources, repairable};
use super::pins::{FAILED, UNFINISHED};
use super::progress::Progress;
use super::visitor::Visitor;
use crate::auth::User;
use crate::operations::{Operations, SearchPage, SearchQuery};

/// Minimum interval between two requests to a service. It is slightly shorter than the interval at which open pages are
/// updated.
const MIN_INTERVAL: Duration = Duration::from_millis(400);
/// An answer counts as recent until it reaches this age.
const RECENT: Duration = Duration::from_secs(5);
/// Maximum age of an answer that pages show.
const MAX_AGE: Duration = Duration::from_secs(60);
/// Maximum time that a page waits for a new answer if it can show a recent one.
const SHORT_WAIT: Duration = Duration::from_millis(50);
/// Maximum time that a page waits for a new answer if it can show only an older one.
const LONG_WAIT: Duration = Duration::from_millis(800);
/// Maximum time that a page waits for an answer if it has none to show.
const FIRST_WAIT: Duration = Duration::from_secs(3);
/// Maximum number of pins that are counted per status.
const MAX_COUNTED: u64 = 1000;

struct Answer<T> {
    value: Arc<T>,
    at: Instant,
    /// Time that the services needed for the answer.
    cost: Duration,
}

/// Caches the latest answer to a request, so that all open pages can share it.
struct Shared<T> {
    latest: watch::Sender<Option<Answer<T>>>,
    /// Locked while a request is running, so that only one runs at a time.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl<T> Default for Shared<T> {
    fn default() -> Shared<T> {
        Shared { latest: watch::Sender::new(None), turn: Arc::default() }
    }
}

impl<T: Send + Sync + 'static> Shared<T> {
    /// Returns the latest answer, or `None` if there is none younger than [`MAX_AGE`]. If the latest answer is no
    /// longer new, sends another request in the background, and waits for a short time for its answer.
    async fn get<F>(self: &Arc<Self>, ask: impl FnOnce() -> F) -> Option<Arc<T>>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let mut answers = self.latest.subscribe();
        let known = answers.borrow_and_update().as_ref().map(|answer| (answer.at.elapsed(), answer.cost));
        if known.is_none_or(|(age, cost)| age >= MIN_INTERVAL.max(cost)) {
            if let Ok(turn) = self.turn.clone().try_lock_owned() {
                let this = self.clone();
                let asked = ask();
                tokio::spawn(async move {
                    let started = Instant::now();
                    let value = Arc::new(asked.await);
                    this.latest.send_replace(Some(Answer { value, at: Instant::now(), cost: started.elapsed() }));
                    drop(turn);
                });
            }
            let wait = match known {
                Some((age, _)) if age < RECENT => SHORT_WAIT,
                Some((age, _)) if age < MAX_AGE => LONG_WAIT,
                Some(_) | None => FIRST_WAIT,
            };
            // If the new answer arrives later, the page shows it after its next update.
            let _ = timeout(wait, answers.changed()).await;
        }
        let latest = self.latest.borrow();
        latest.as_ref().filter(|answer| answer.at.elapsed() < MAX_AGE).map(|answer| answer.value.clone())
    }
}

#[derive(Default)]
pub struct Observed {
    summary: Arc<Shared<Result<SummaryReply>>>,
    repairs: Arc<Shared<Result<RepinStatusReply>>>,
    resources: Arc<Shared<Resources>>,
    survival: Arc<Shared<Result<SurvivalReply>>>,
    /// URL on which the IPFS gateway of this peer listens; empty if there is none.
    gateway: Arc<Shared<String>>,
    progress: Mutex<Progress>,
}

impl Observed {
    pub async fn picture(&self, operations: &Operations, user: &User) -> Result<Picture> {
        let view = operations.members(user)?;
        let asker = || (operations.clone(), user.clone());
        let summary = self.summary.get(|| {
            let (operations, user) = asker();
            async move { operations.summary(&user).await }
        });
        let repairs = self.repairs.get(|| {
            let (operations, user) = asker();
            async move { operations.repin_status(&user, RepinStatusCall::default()).await }
        });
        let resources = self.resources.get(|| {
            let (operations, user) = asker();
            async move { resources(&operations, &user).await }
        });
        let (summary, repairs, resources) = tokio::join!(summary, repairs, resources);
        let repairs = repairs.and_then(|repairs| (*repairs).clone().ok());
        let left = repairs.as_ref().map_or(0, repairable);
        let now = Timestamp::now();
        let seconds_left = self.progress.lock().observe(now.seconds, left);
        let summary = summary.map(|summary| (*summary).clone());
        Ok(Picture { now, view, summary, repairs, resources: resources.unwrap_or_default(), seconds_left })
    }

    /// What the failure of each machine and zone would mean, if it is known.
    pub async fn survival(&self, operations: &Operations, user: &User) -> Option<SurvivalReply> {
        // All visitors share the answer.
        user.require(Permission::Read).ok()?;
        let operations = operations.clone();
        let user = user.clone();
        let ask = || async move { operations.survival(&user, SurvivalCall::default()).await };
        self.survival.get(ask).await?.as_ref().clone().ok()
    }

    /// The number of pins, if it is known.
    pub async fn pins(&self, operations: &Operations, user: &User) -> Option<u64> {
        // All visitors share the answer.
        user.require(Permission::Read).ok()?;
        let operations = operations.clone();
        let user = user.clone();
        let summary = self.summary.get(|| async move { operations.summary(&user).await }).await?;
        match &*summary {
            Ok(summary) if summary.pins_error.is_empty() => Some(summary.pins),
            Ok(_) | Err(_) => None,
        }
    }

    /// The URL at which the visitor can open content in the IPFS gateway of this peer.
    pub async fn gateway(&self, operations: &Operations, visitor: &Visitor) -> Option<String> {
        let operations = operations.clone();
        let user = visitor.user.clone();
        let ask = || async move { operations.gateway_url(&user).await.unwrap_or_default() };
        let listening = self.gateway.get(ask).await?;
        gateway_url::as_seen_from(&visitor.host, &listening)
    }
}

async fn resources(operations: &Operations, user: &User) -> Resources {
    let metrics = |name: &str| {
        let name = name.to_owned();
        async move { operations.metrics(user, name).await.unwrap_or_default() }
    };
    let (free, used, lengths, failed, unfinished, leaving) = tokio::join!(
        metrics(FREESPACE),
        metrics(REPOSIZE),
        metrics(PINQUEUE),
        pins_with(operations, user, FAILED),
        pins_with(operations, user, UNFINISHED),
        operations.departures(user)
    );
    let disks = free.into_iter().chain(used).map(|metric| (metric.peer.clone().into(), metric)).collect();
    let queues =
        lengths.into_iter().filter_map(|metric| Some((metric.peer.into(), metric.value.parse().ok()?))).collect();
    let departures = leaving.unwrap_or_default();
    Resources { disks, queues, departures, failed, unfinished }
}

/// Counts the pins that have one of these statuses on any peer.
async fn pins_with(operations: &Operations, user: &User, statuses: Filter) -> PinCount {
    let query = SearchQuery { statuses, ..SearchQuery::default() };
    let page = SearchPage { after: String::new(), limit: MAX_COUNTED };
    match operations.search(user, &query, page).await {
        Ok(reply) => PinCount::of(&reply, statuses),
        Err(_) => PinCount::Unknown,
    }
}
