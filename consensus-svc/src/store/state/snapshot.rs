//! Snapshots of the state as files. This peer creates them for other peers, exports and backups, and receives them from
//! the leader.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use pinfold_proto::types;
use ring::digest::{Context as Digest, SHA256, SHA256_OUTPUT_LEN};
use sqlx::Connection;
use sqlx::sqlite::SqliteConnection;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::ops::Op;
use super::{Chunk, Meta, State, files, objects, read, rows, verify};
use crate::store::disk_space::require_disk_space;
use crate::store::error::{Error, Result};
use crate::store::sqlite;

/// A file with the whole state as of `meta`. The file is deleted on drop.
#[derive(Debug)]
pub struct StateSnapshot {
    pub path: PathBuf,
    pub meta: Meta,
    pub pin_count: u64,
    pub size_bytes: u64,
    /// Whether all checksums in the file have been verified.
    pub is_verified: bool,
}

/// Whether the local state that a snapshot would replace contains pins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplacedState {
    Empty,
    WithPins,
}

/// A snapshot that is open for reading.
pub struct Reading {
    connection: SqliteConnection,
    snapshot: StateSnapshot,
}

impl StateSnapshot {
    /// The format of the snapshots that this release sends.
    pub const FORMAT: u32 = rows::VERSION as u32;

    pub async fn read(self) -> Result<Reading> {
        let connection = sqlite::open_reader(&self.path).await?;
        Ok(Reading { connection, snapshot: self })
    }
}

impl Reading {
    pub fn pin_count(&self) -> u64 {
        self.snapshot.pin_count
    }

    /// Lists at most `limit` pins whose CID is above `after`, in CID order.
    pub async fn list(&mut self, after: &[u8], limit: usize) -> Result<Chunk> {
        let index = self.snapshot.meta.applied.map_or(0, |id| id.index);
        read::chunk(&mut self.connection, after, limit, index).await
    }

    pub async fn count_objects(&mut self) -> Result<u64> {
        objects::count(&mut self.connection, None).await.map_err(Error::sqlite("read a copy of the state"))
    }

    pub async fn names(&mut self) -> Result<crate::pinset::names::Names> {
        super::rows::load_names(&mut self.connection).await
    }

    pub async fn accounts(&mut self) -> Result<types::Accounts> {
        super::rows::load_accounts(&mut self.connection).await
    }

    /// Lists at most `limit` pin objects whose ID is above `after`, oldest first.
    pub async fn list_objects(&mut self, after: i64, limit: usize) -> Result<Vec<types::PinObject>> {
        objects::objects_after(&mut self.connection, after, limit).await
    }
}

impl Drop for StateSnapshot {
    fn drop(&mut self) {
        files::remove(&self.path);
    }
}

/// While a snapshot is being received, its file is synced each time this many bytes have arrived. One large sync at the
/// end would delay writes to the log, which is on the same disk.
const SYNC_INTERVAL_BYTES: u64 = 8 << 20;
/// Maximum number of chunks that wait to be written.
const MAX_QUEUED_CHUNKS: usize = 16;

/// A snapshot that is being received. The file is deleted on drop, unless it has become a [`StateSnapshot`].
///
/// A separate thread hashes and writes the chunks, so that nothing else in this service waits for them.
pub struct IncomingSnapshot {
    file: TemporaryFile,
    chunks: mpsc::Sender<Bytes>,
    writing: JoinHandle<std::io::Result<[u8; SHA256_OUTPUT_LEN]>>,
    size_bytes: u64,
}

/// A snapshot that was received completely and is on disk.
pub struct ReceivedSnapshot {
    file: TemporaryFile,
    pub size_bytes: u64,
    pub sha256: [u8; SHA256_OUTPUT_LEN],
}

/// A file that is deleted on drop.
struct TemporaryFile(Option<PathBuf>);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if let Some(path) = &self.0 {
            files::remove(path);
        }
    }
}

/// Writes and hashes chunks until the channel closes.
fn write_chunks(mut file: File, mut chunks: mpsc::Receiver<Bytes>) -> std::io::Result<[u8; SHA256_OUTPUT_LEN]> {
    let mut digest = Digest::new(&SHA256);
    let mut unsynced_bytes = 0;
    while let Some(data) = chunks.blocking_recv() {
        digest.update(&data);
        file.write_all(&data)?;
        unsynced_bytes += data.len() as u64;
        if unsynced_bytes >= SYNC_INTERVAL_BYTES {
            file.sync_data()?;
            unsynced_bytes = 0;
        }
    }
    file.sync_all()?;
    let mut sha256 = [0; SHA256_OUTPUT_LEN];
    sha256.copy_from_slice(digest.finish().as_ref());
    Ok(sha256)
}

impl State {
    /// Creates a snapshot while writes continue. This takes about a second per million pins. The file is not synced,
    /// because that would delay other writes, and the file is not needed after a crash. Fails if there is too little
    /// disk space.
    pub async fn copy(&self) -> Result<StateSnapshot> {
        let action = "copy the state";
        let _turn = self.shared.copies.lock().await;
        let path = files::new_snapshot_path(&self.shared.folder, "outgoing")?;
        let mut snapshot =
            StateSnapshot { path, meta: Meta::default(), pin_count: 0, size_bytes: 0, is_verified: false };
        let mut connection = sqlite::open_copier(&self.generation().path).await?;
        let used_bytes = sqlite::used_bytes(&mut connection).await?;
        require_disk_space(&self.shared.folder, used_bytes).map_err(Error::io(action))?;
        let target =
            snapshot.path.to_str().ok_or_else(|| Error::Refused("the raft folder's path is not UTF-8".to_owned()))?;
        sqlx::query("VACUUM INTO ?").bind(target).execute(&mut connection).await.map_err(Error::sqlite(action))?;
        connection.close().await.map_err(Error::sqlite(action))?;
        // Read the index of the snapshot from the file, because it may be higher than when this function was called.
        (snapshot.meta, snapshot.pin_count) = read_meta(&snapshot.path).await?;
        snapshot.size_bytes = tokio::fs::metadata(&snapshot.path).await.map_err(Error::io(action))?.len();
        Ok(snapshot)
    }

    /// Starts to receive a snapshot of this size. Fails if there is too little disk space.
    pub async fn receive(&self, size_bytes: u64) -> Result<IncomingSnapshot> {
        require_disk_space(&self.shared.folder, size_bytes).map_err(Error::io(RECEIVING))?;
        let path = files::new_snapshot_path(&self.shared.folder, "incoming")?;
        let file = File::create(&path).map_err(Error::io(RECEIVING))?;
        let (chunks, incoming) = mpsc::channel(MAX_QUEUED_CHUNKS);
        let writing = tokio::task::spawn_blocking(move || write_chunks(file, incoming));
        Ok(IncomingSnapshot { file: TemporaryFile(Some(path)), chunks, writing, size_bytes: 0 })
    }

    /// Replaces the whole state with a snapshot. Readers that already have a connection continue to read the old state.
    pub async fn install(&self, mut snapshot: StateSnapshot) -> Result<Meta> {
        let file = std::mem::take(&mut snapshot.path);
        let is_verified = snapshot.is_verified;
        let (done, installed) = oneshot::channel();
        self.send(Op::Install { file, is_verified, done }).await?;
        installed.await.map_err(|_| self.closed())?
    }
}

const RECEIVING: &str = "receive a snapshot";

impl IncomingSnapshot {
    pub async fn write(&mut self, data: Bytes) -> Result<()> {
        self.size_bytes += data.len() as u64;
        if self.chunks.send(data).await.is_ok() {
            return Ok(());
        }
        // The thread has ended early, and its result contains the error.
        match (&mut self.writing).await {
            Ok(Err(error)) => Err(Error::io(RECEIVING)(error)),
            Ok(Ok(_)) | Err(_) => Err(Error::Closed),
        }
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Syncs the rest to disk.
    pub async fn end(self) -> Result<ReceivedSnapshot> {
        let IncomingSnapshot { file, chunks, writing, size_bytes } = self;
        drop(chunks);
        let sha256 = writing.await.map_err(|_| Error::Closed)?.map_err(Error::io(RECEIVING))?;
        Ok(ReceivedSnapshot { file, size_bytes, sha256 })
    }
}

impl ReceivedSnapshot {
    /// Checks that the file is a complete database, and migrates it from an older format. If this fails, the current
    /// state stays unchanged. If the current state is empty, a large snapshot is installed first, and verified later in
    /// the background.
    pub async fn check(mut self, replaced: ReplacedState) -> Result<StateSnapshot> {
        let action = "check a received snapshot";
        let path = self.file.0.take().ok_or(Error::Closed)?;
        let is_verified = replaced == ReplacedState::WithPins || !sqlite::is_large(&path);
        let mut snapshot =
            StateSnapshot { path, meta: Meta::default(), pin_count: 0, size_bytes: self.size_bytes, is_verified };
        migrate_snapshot(&snapshot.path).await?;
        let mut connection = sqlite::open_reader(&snapshot.path).await?;
        if is_verified {
            verify::verify(&mut connection).await.map_err(|error| error.in_file(&snapshot.path))?;
        }
        let (view, meta) = rows::load_status(&mut connection).await?;
        (snapshot.meta, snapshot.pin_count) = (meta, view.pin_count);
        connection.close().await.map_err(Error::sqlite(action))?;
        Ok(snapshot)
    }
}

/// Converts a snapshot to the current format, if it comes from a leader with an older release.
async fn migrate_snapshot(path: &Path) -> Result<()> {
    let mut connection = sqlite::open_reader(path).await?;
    let found = sqlite::user_version(&mut connection).await?;
    connection.close().await.map_err(Error::sqlite(RECEIVING))?;
    sqlite::refuse_newer(path, found, rows::VERSION)?;
    if found == 0 {
        return Err(Error::damaged("the snapshot has no format version"));
    }
    if found == rows::VERSION {
        return Ok(());
    }
    let mut connection = sqlite::open_builder(path).await?;
    rows::SCHEMA.migrate(&mut connection).await.map_err(sqlite::schema_error(path))?;
    connection.close().await.map_err(Error::sqlite(RECEIVING))?;
    let path = path.to_owned();
    let synced = tokio::task::spawn_blocking(move || File::open(path)?.sync_all());
    synced.await.map_err(|_| Error::Closed)?.map_err(Error::io(RECEIVING))
}

async fn read_meta(path: &Path) -> Result<(Meta, u64)> {
    let mut connection = sqlite::open_reader(path).await?;
    let (view, meta) = rows::load_status(&mut connection).await?;
    connection.close().await.map_err(Error::sqlite("read a snapshot"))?;
    Ok((meta, view.pin_count))
}
