//! A pool of read-only connections. Unlike the pool of `sqlx`, it does not test connections that are returned. A test
//! would cost a round trip to SQLite's thread, and a connection to a file cannot break.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sqlx::Connection as _;
use sqlx::sqlite::SqliteConnection;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::activity::{Activity, Operation};
use super::error::{Error, Result};
use super::sqlite;

/// Maximum time to wait for a free connection.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pool, which opens connections when they are needed. All clones share it.
#[derive(Clone)]
pub struct Readers(Arc<Shared>);

struct Shared {
    path: PathBuf,
    idle: Mutex<Vec<SqliteConnection>>,
    permits: Arc<Semaphore>,
}

/// A connection that returns to the pool when this is dropped. It stays usable even if a query was cancelled.
pub struct Reader {
    /// `Some` until the drop.
    connection: Option<SqliteConnection>,
    readers: Readers,
    operation: Option<Operation>,
    _permit: OwnedSemaphorePermit,
}

impl Readers {
    pub fn new(path: &Path, max: usize) -> Readers {
        let permits = Arc::new(Semaphore::new(max));
        Readers(Arc::new(Shared { path: path.to_owned(), idle: Mutex::default(), permits }))
    }

    /// The path of the database.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    pub async fn acquire(&self) -> Result<Reader> {
        let permit = tokio::time::timeout(ACQUIRE_TIMEOUT, self.0.permits.clone().acquire_owned()).await;
        let permit = match permit {
            Ok(Ok(permit)) => permit,
            Ok(Err(_)) => return Err(Error::Closed),
            Err(_) => return Err(Error::sqlite("wait for a read connection")(sqlx::Error::PoolTimedOut)),
        };
        let idle = self.0.idle.lock().pop();
        let connection = match idle {
            Some(connection) => connection,
            None => sqlite::open_reader(&self.0.path).await?,
        };
        Ok(Reader { connection: Some(connection), readers: self.clone(), operation: None, _permit: permit })
    }

    /// Refuses further requests and closes the connections. Those that are in use are closed when they are returned.
    pub async fn close(&self) {
        self.0.permits.close();
        let idle = std::mem::take(&mut *self.0.idle.lock());
        for connection in idle {
            if let Err(error) = connection.close().await {
                tracing::debug!(%error, "could not close a read connection");
            }
        }
    }
}

impl Reader {
    /// Counts this connection as a running operation until it is dropped.
    pub fn counted_in(mut self, activity: &Activity) -> Reader {
        self.operation = Some(activity.begin());
        self
    }
}

impl Deref for Reader {
    type Target = SqliteConnection;

    fn deref(&self) -> &SqliteConnection {
        self.connection.as_ref().expect("present until the drop")
    }
}

impl DerefMut for Reader {
    fn deref_mut(&mut self) -> &mut SqliteConnection {
        self.connection.as_mut().expect("present until the drop")
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut idle = self.readers.0.idle.lock();
        if !self.readers.0.permits.is_closed() {
            idle.extend(self.connection.take());
        }
    }
}
