//! An index of all pins with their status on all peers, for searches and for clients that follow changes.
//!
//! All data in the index is copied from other services, so the index can be rebuilt at any time. It follows the pinset
//! through this peer's consensus-svc, and the statuses through the trackers of all peers ([`follow`]). It is a database
//! on disk ([`store`]), so its memory does not grow with the pinset. While an index is built for the first time,
//! searches fail, because their results would be wrong. The error shows the progress.
//!
//! Accepting pins has priority over the index. A thread of its own writes the index, and slows down while the
//! processors are busy ([`Pace`](pinfold_common::pace::Pace)). The index may then lag behind, and searches say that
//! recent changes may be missing.

mod entry;
mod follow;
mod query;
mod store;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use pinfold_common::backoff::Backoff;
use pinfold_common::model::peerset::PeersHandle;
use pinfold_common::pace::BACKGROUND_NICENESS;
use pinfold_common::program::workers::Worker;
use pinfold_common::rpc::channel::Channels;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Error, Result};
use tokio::sync::{oneshot, watch};

pub use entry::user_of;
pub use query::{NameMatch, Peers, Query};
pub use store::Store;
use store::{Failure, Writer};

const FILE: &str = "index.db";
/// Maximum time that requests wait for the index to open, or to be built if there are few pins. This usually takes a
/// fraction of a second, but can take longer on a busy machine.
const OPENING_DEADLINE: Duration = Duration::from_secs(30);
/// Minimum and maximum pause before a failed database is reopened. The pause doubles with each failure. It starts again
/// at the minimum after the database has worked for longer than the maximum pause.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// The services that the index follows.
pub struct FollowedServices {
    pub channels: Channels,
    pub peers: PeersHandle,
    /// Addresses of this peer's services.
    pub consensus: String,
    pub connector: String,
}

#[derive(Clone)]
enum State {
    /// The index is being opened for the first time, or after damage.
    Opening,
    /// The index cannot be used. Contains the reason.
    Failed(String),
    Open(Store),
}

/// Access to the index, shared by all clones.
#[derive(Clone)]
pub struct Index {
    state: Arc<watch::Sender<State>>,
    pub worker: Worker,
}

/// An index that is not available until [`Index::run`] is called.
impl Default for Index {
    fn default() -> Index {
        let state = Arc::new(watch::Sender::new(State::Failed("there is no search index".to_owned())));
        Index { state, worker: Worker::in_steps("search-index", "change") }
    }
}

impl Index {
    /// Returns the database when it can be searched. Fails at once if this may take minutes.
    pub async fn opened(&self) -> Result<Store> {
        let opened = tokio::time::timeout(OPENING_DEADLINE, self.wait_until_open()).await;
        opened.unwrap_or_else(|_| Err(Error::unavailable("the search index is still being opened")))
    }

    /// Returns the database if it can be searched now.
    pub fn built(&self) -> Option<Store> {
        match &*self.state.borrow() {
            State::Open(store) if store.is_built() => Some(store.clone()),
            State::Open(_) | State::Opening | State::Failed(_) => None,
        }
    }

    async fn wait_until_open(&self) -> Result<Store> {
        let mut states = self.state.subscribe();
        loop {
            let state = states.borrow_and_update().clone();
            match state {
                State::Opening => {}
                State::Failed(reason) => return Err(Error::unavailable(reason)),
                State::Open(store) => return store.wait_until_built().await.map(|()| store),
            }
            // This cannot fail, because this handle contains the sender.
            let _ = states.changed().await;
        }
    }

    /// Keeps the index up to date until `shutdown`, on a thread of its own. From this call on, requests wait until the
    /// index is open.
    pub fn run(
        self,
        folder: PathBuf,
        services: FollowedServices,
        shutdown: Shutdown,
    ) -> impl Future<Output = Result<()>> + Send + 'static {
        self.state.send_replace(State::Opening);
        self.run_thread(folder, services, shutdown)
    }

    async fn run_thread(self, folder: PathBuf, services: FollowedServices, shutdown: Shutdown) -> Result<()> {
        let failed = |error: std::io::Error| Error::internal(format!("start a thread: {error}"));
        let (done, ended) = oneshot::channel();
        let work = move || {
            // SQLite's threads inherit the low priority. If the system does not allow it, they keep the normal
            // priority.
            if let Err(error) = rustix::process::nice(BACKGROUND_NICENESS) {
                tracing::debug!(%error, "could not lower the priority of the index");
            }
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let path = folder.join(FILE);
            let keeping = self.worker.supervise(|| self.keep_open(&path, &services, &shutdown));
            let result = runtime.map(|runtime| runtime.block_on(keeping));
            // Ignore the error: it means that the service has already ended.
            let _ = done.send(result);
        };
        std::thread::Builder::new().name("index".to_owned()).spawn(work).map_err(failed)?;
        ended.await.map_err(|_| Error::internal("the thread panicked; see the log above"))?.map_err(failed)
    }

    /// Keeps the database open: reopens it after each failure.
    async fn keep_open(&self, path: &Path, services: &FollowedServices, shutdown: &Shutdown) {
        let mut backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);
        loop {
            let started = Instant::now();
            let Some(failure) = self.follow(path, services, shutdown).await else { return };
            if started.elapsed() > MAX_PAUSE {
                backoff.reset();
            }
            let pause = backoff.pause();
            self.worker.fail(&failure);
            match failure {
                Failure::Damaged(why) => {
                    tracing::warn!(why, "rebuilding the search index");
                    store::remove(path);
                    self.state.send_replace(State::Opening);
                }
                Failure::Failed(why) => {
                    tracing::error!(why, ?pause, "the search index failed; retrying");
                    self.state.send_replace(State::Failed(why));
                }
            }
            if shutdown.race(tokio::time::sleep(pause)).await.is_none() {
                return;
            }
        }
    }

    /// Keeps the database up to date. Returns `None` on `shutdown`, and otherwise why the database failed.
    async fn follow(&self, path: &Path, services: &FollowedServices, shutdown: &Shutdown) -> Option<Failure> {
        let (store, mut writer): (Store, Writer) =
            match Store::open(path, services.peers.clone(), shutdown.child()).await {
                Ok(opened) => opened,
                Err(failure) => return Some(failure),
            };
        self.state.send_replace(State::Open(store.clone()));
        let failure = tokio::select! {
            failure = writer.run(&self.worker) => Some(failure),
            () = follow::pinset::follow(&store, services) => None,
            () = follow::statuses::follow(&store, services) => None,
            () = shutdown.triggered() => None,
        };
        store.close().await;
        // While the index is being built, a statement can take minutes. Do not wait for it during a shutdown, because
        // the next start builds the index again. After a failure, no statement is running.
        if failure.is_some() || store.is_built() {
            writer.close().await;
        }
        failure
    }
}
