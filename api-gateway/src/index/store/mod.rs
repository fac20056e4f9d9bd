//! The database of the index, `gateway/index.db`. One task writes to it, and searches use their own connections.
//!
//! Each change has a number. A client that follows changes continues after the last number that it has seen. The
//! database needs no history for this: each pin has the number of its last change, and deleted pins are kept for a
//! while.
//!
//! An index without pins is first built from the complete lists of all services. Searches fail until it is complete.
//!
//! After a power failure, the newest changes may be missing. The index usually receives them again. They then get
//! higher numbers than before, because each start begins a new range of numbers. But if a missing change added a pin
//! that has been removed since, the index never learns of this pin. A client that has seen a missing change must
//! therefore start again from the beginning.

mod own;
mod schema;
mod search;
mod sorted;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_common::model::peerset::PeersHandle;
use pinfold_common::model::phrases::count;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::size::number_text;
use pinfold_common::{Error, Result};
use pinfold_proto::connector::StatusCursor;
use pinfold_proto::consensus::Cursor;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::storage::IndexedPin;
use pinfold_proto::types::{Pin, PinInfo};
use prost::Message;
use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, SqlitePool};
use tokio::sync::{mpsc, oneshot, watch};
use writer::CHANGES_PER_RUN_BITS;
pub use writer::Writer;

use super::query::Peers;

/// Maximum number of updates that wait for the writer. Few are enough, because each source sends one update at a time.
const MAX_QUEUED_UPDATES: usize = 64;
/// Maximum time that a search waits for the latest changes of this gateway's clients.
const FRESH_DEADLINE: Duration = Duration::from_secs(1);
/// An index with at most this number of pins is built within a moment, so searches wait for it.
const FEW_PINS: u64 = 10_000;

/// Why the database cannot be used.
#[derive(Clone, Debug)]
pub enum Failure {
    /// The database file is damaged and must be rebuilt.
    Damaged(String),
    Failed(String),
}

impl Failure {
    fn of(action: &'static str) -> impl Fn(sqlx::Error) -> Failure {
        /// SQLite's error codes for a damaged database, for a violated constraint, and for a file that is not a
        /// database. Constraints are violated only if the tables contradict each other.
        const DAMAGED: [u32; 3] = [11, 19, 26];
        move |error| {
            let code = error.as_database_error().and_then(|details| details.code()?.parse::<u32>().ok());
            // The lowest byte is the error code. The higher bits contain details.
            let is_damaged = code.is_some_and(|code| DAMAGED.contains(&(code & 0xff)));
            let text = format!("{action}: {error}");
            if is_damaged { Failure::Damaged(text) } else { Failure::Failed(text) }
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Damaged(text) | Failure::Failed(text) => f.write_str(text),
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        Error::unavailable(failure.to_string())
    }
}

/// A range of CIDs: those above `after`, up to `last`. If `last` is empty, the range has no upper limit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Range {
    pub after: CidBytes,
    pub last: CidBytes,
}

/// A change of the pinset. The log index of a [`PinsetChange::Put`] is the revision of its pin.
#[derive(Clone, Debug)]
pub enum PinsetChange {
    Put(Box<Pin>),
    Removed { cid: CidBytes, index: u64 },
}

/// New data for the writer, usually from another service. A cursor is the position in the stream of that service, and
/// is stored together with the data.
#[derive(Debug)]
pub enum Update {
    Pinset {
        changes: Vec<PinsetChange>,
        cursor: Option<Cursor>,
    },
    /// All pins of the pinset in a range of CIDs.
    WholePinset {
        pins: Vec<Pin>,
        range: Range,
        cursor: Option<Cursor>,
    },
    Statuses {
        peer: PeerBytes,
        infos: Vec<PinInfo>,
        cursor: Option<StatusCursor>,
    },
    /// All pins of a peer in a range of CIDs.
    AllStatuses {
        peer: PeerBytes,
        infos: Vec<PinInfo>,
        range: Range,
        cursor: Option<StatusCursor>,
    },
    PeerLeft {
        peer: PeerBytes,
    },
    /// A search has found damage, which this text describes. The writer then ends, so that the index is rebuilt.
    Damaged(String),
}

impl Update {
    /// Number of pins that this update describes.
    fn pins(&self) -> usize {
        match self {
            Update::Pinset { changes, .. } => changes.len(),
            Update::WholePinset { pins, .. } => pins.len(),
            Update::Statuses { infos, .. } | Update::AllStatuses { infos, .. } => infos.len(),
            Update::PeerLeft { .. } | Update::Damaged(_) => 0,
        }
    }
}

struct Request {
    update: Update,
    done: oneshot::Sender<()>,
}

/// Which part of the pinset's log the index contains.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Progress {
    /// Last log index that the index contains.
    pub log_index: u64,
    /// Whether the index contained all committed changes when consensus-svc sent its last message.
    pub caught_up: bool,
}

/// What is known about the status of a peer's pins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// The index has not received all statuses yet.
    Incomplete,
    Complete,
    /// The peer does not respond, so its statuses may be outdated.
    Unreachable,
}

/// Whether the index can be searched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Building {
        /// Number of pins that the index has received.
        pins: u64,
        /// Number of pins that the index has written. `None` while it is still receiving pins.
        written: Option<u64>,
    },
    Built,
}

#[derive(Clone, Default)]
struct Positions {
    pinset: Option<Cursor>,
    peers: HashMap<PeerBytes, StatusCursor>,
}

struct Shared {
    /// A random number that identifies this database.
    name: u32,
    /// Number of the last change.
    change: watch::Sender<i64>,
    /// The index no longer remembers pins that were deleted up to this change.
    forgotten: AtomicI64,
    positions: Mutex<Positions>,
    progress: watch::Sender<Progress>,
    stage: watch::Sender<Stage>,
    /// The log index that the latest search has waited for.
    wanted: watch::Sender<u64>,
    contacts: Mutex<HashMap<PeerBytes, Contact>>,
    closing: Shutdown,
}

/// A handle to the open database, shared by all clones.
#[derive(Clone)]
pub struct Store {
    requests: mpsc::Sender<Request>,
    readers: SqlitePool,
    shared: Arc<Shared>,
}

/// Consecutive changes, each with its number.
pub type Changes = Vec<(i64, IndexedPin)>;

impl Store {
    /// Opens or creates the database. The caller must run the writer. `closing` is triggered when the database is
    /// closed.
    pub async fn open(path: &Path, peers: PeersHandle, closing: Shutdown) -> Result<(Store, Writer), Failure> {
        let connection = schema::open(path).await?;
        let (requests, queue) = mpsc::channel(MAX_QUEUED_UPDATES);
        let (writer, shared) = Writer::start(connection, queue, peers, closing).await?;
        Ok((Store { requests, readers: schema::readers(path), shared }, writer))
    }

    /// Ends all streams of changes, and closes the connections for reading.
    pub async fn close(&self) {
        self.shared.closing.trigger();
        self.readers.close().await;
    }

    /// Writes an update. Returns when it is committed or, while the index is being built, when it is collected.
    pub async fn update(&self, update: Update) -> Result<()> {
        let (done, written) = oneshot::channel();
        self.requests.send(Request { update, done }).await.map_err(|_| closed())?;
        written.await.map_err(|_| closed())
    }

    pub fn is_built(&self) -> bool {
        *self.shared.stage.borrow() == Stage::Built
    }

    /// Waits until the index can be searched. Fails if it is being built, unless that takes only a moment.
    pub async fn wait_until_built(&self) -> Result<()> {
        let mut stages = self.shared.stage.subscribe();
        let has_result = |stage: &Stage| match stage {
            Stage::Building { pins, .. } => *pins > FEW_PINS,
            Stage::Built => true,
        };
        // This cannot fail, because this handle contains the sender.
        let waiting = async { stages.wait_for(has_result).await.map_or(Stage::Built, |stage| *stage) };
        let progress = match self.shared.closing.race(waiting).await {
            None => return Err(closed()),
            Some(Stage::Built) => return Ok(()),
            Some(Stage::Building { pins, written: None }) => format!("it has received {} so far", count(pins, "pin")),
            Some(Stage::Building { pins, written: Some(written) }) => {
                format!("{} of {}", number_text(written), count(pins, "pin"))
            }
        };
        Err(Error::unavailable(format!("the search index is being built: {progress}")))
    }

    /// A random number that identifies this database. Numbers of changes are valid only for one database.
    pub fn name(&self) -> u32 {
        self.shared.name
    }

    /// Number of the last change. The receiver is also notified when a peer stops responding, or responds again.
    pub fn change(&self) -> watch::Receiver<i64> {
        self.shared.change.subscribe()
    }

    pub fn closing(&self) -> &Shutdown {
        &self.shared.closing
    }

    pub fn pinset_cursor(&self) -> Option<Cursor> {
        self.shared.positions.lock().pinset.clone()
    }

    pub fn status_cursor(&self, peer: &PeerBytes) -> Option<StatusCursor> {
        self.shared.positions.lock().peers.get(peer).copied()
    }

    /// The peers that the index has followed, including those that have left the cluster since.
    pub fn known_peers(&self) -> Vec<PeerBytes> {
        self.shared.positions.lock().peers.keys().cloned().collect()
    }

    pub fn set_caught_up(&self, caught_up: bool) {
        self.shared.progress.send_modify(|progress| progress.caught_up = caught_up);
    }

    pub fn set_contact(&self, peer: &PeerBytes, contact: Contact) {
        let before = self.shared.contacts.lock().insert(peer.clone(), contact);
        if before != Some(contact) {
            // Notify all receivers, because this changes the status of all pins on the peer, although their entries
            // stay the same.
            self.shared.change.send_modify(|_| {});
        }
    }

    /// Marks a new peer, whose statuses are not in the index yet.
    pub fn expect_statuses(&self, peer: &PeerBytes) {
        self.shared.contacts.lock().entry(peer.clone()).or_insert(Contact::Incomplete);
    }

    pub fn unreachable(&self) -> Peers {
        let contacts = self.shared.contacts.lock();
        contacts.iter().filter(|(_, contact)| **contact == Contact::Unreachable).map(|(peer, _)| peer.clone()).collect()
    }

    /// Waits until the index has contained the whole pinset at least once.
    pub async fn wait_for_pinset(&self) {
        // This cannot fail, because this handle contains the sender.
        let _ = self.shared.progress.subscribe().wait_for(|progress| progress.log_index > 0).await;
    }

    /// Waits for `time`, or until a search needs a later part of the log than the index contains.
    pub async fn pause(&self, time: Duration) {
        let known = self.shared.progress.borrow().log_index;
        let _ = tokio::time::timeout(time, self.shared.wanted.subscribe().wait_for(|wanted| *wanted > known)).await;
    }

    /// Waits briefly for the index to contain the log up to `log_index`. Returns whether the index is up to date.
    pub async fn is_fresh(&self, log_index: u64) -> bool {
        let has_pins = self.has_pins_up_to(log_index).await;
        has_pins && self.shared.contacts.lock().values().all(|contact| *contact != Contact::Incomplete)
    }

    /// Like [`is_fresh`](Store::is_fresh), without the statuses.
    pub async fn has_pins_up_to(&self, log_index: u64) -> bool {
        self.reaches(log_index).await && self.shared.progress.borrow().caught_up
    }

    /// Waits briefly for the index to contain the log up to `log_index`, and returns whether it does.
    pub async fn reaches(&self, log_index: u64) -> bool {
        self.shared.wanted.send_replace(log_index);
        let mut progress = self.shared.progress.subscribe();
        let reached = progress.wait_for(|progress| progress.log_index >= log_index);
        tokio::time::timeout(FRESH_DEADLINE, reached).await.is_ok_and(|reached| reached.is_ok())
    }

    /// Returns up to `limit` changes after the number `after`, oldest first. Leaves out deletions up to the number
    /// `complete_since`. Returns `None` if the index has already forgotten some of the later deletions.
    pub async fn changes(&self, after: i64, complete_since: i64, limit: usize) -> Result<Option<Changes>, Failure> {
        self.report_damage(self.read_changes(after, complete_since, limit).await)
    }

    async fn read_changes(&self, after: i64, complete_since: i64, limit: usize) -> Result<Option<Changes>, Failure> {
        const ACTION: &str = "read changes from the index";
        let sql = "SELECT change, v FROM pins WHERE change > ?1 UNION ALL \
                   SELECT change, v FROM removed WHERE change > ?3 ORDER BY change LIMIT +?2";
        let rows = sqlx::query(sql).bind(after).bind(limit as i64).bind(complete_since).fetch_all(&self.readers).await;
        let rows = rows.map_err(Failure::of(ACTION))?;
        // Check this after the query, because deleted pins may have been forgotten while it ran.
        if self.shared.forgotten.load(Ordering::Acquire) > complete_since {
            return Ok(None);
        }
        rows.iter().map(|row| Ok((row.get(0), decode(row.get(1))?))).collect::<Result<_, Failure>>().map(Some)
    }

    /// Whether a client that has seen changes up to this number may have seen some that the index lost in a power
    /// failure. Such a client must start again from the beginning.
    pub async fn has_lost(&self, change: i64) -> Result<bool, Failure> {
        let run = change >> CHANGES_PER_RUN_BITS;
        if run == *self.shared.change.borrow() >> CHANGES_PER_RUN_BITS {
            return Ok(false);
        }
        let row = sqlx::query("SELECT last FROM runs WHERE run = ?").bind(run).fetch_optional(&self.readers).await;
        let row = self.report_damage(row.map_err(Failure::of("read the last change before a restart")))?;
        Ok(row.is_none_or(|row| change > row.get::<i64, _>(0)))
    }

    /// Returns the result of a search. If the search has found damage, the index is rebuilt.
    fn report_damage<T>(&self, result: Result<T, Failure>) -> Result<T, Failure> {
        if let Err(Failure::Damaged(why)) = &result {
            let (done, _) = oneshot::channel();
            // If the queue is full, the next search reports the damage again.
            let _ = self.requests.try_send(Request { update: Update::Damaged(why.clone()), done });
        }
        result
    }
}

fn closed() -> Error {
    Error::unavailable("the index is closed")
}

/// Deletes the files of a closed database.
pub fn remove(path: &Path) {
    for suffix in ["", "-wal", "-journal"] {
        let mut name = path.as_os_str().to_owned();
        name.push(suffix);
        if let Err(error) = std::fs::remove_file(&name)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %path.display(), "could not remove a damaged index");
        }
    }
}

fn cid_in(row: &SqliteRow, column: usize) -> CidBytes {
    row.get::<Vec<u8>, _>(column).into()
}

fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T, Failure> {
    T::decode(bytes).map_err(|error| Failure::Damaged(format!("decode an entry of the index: {error}")))
}
