//! The only task that writes to the index. It combines waiting changes into one transaction, and replies once the
//! transaction is on disk. Similar changes share a statement, because each statement costs a round trip to SQLite's
//! thread.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use pinfold_base::{Cid, PinMode};
use pinfold_sqlite::lists::{LENGTHS, owned_pieces, pieces};
use sqlx::{Connection as _, QueryBuilder, Row as _, Sqlite, SqliteConnection};
use tokio::sync::{mpsc, oneshot};

use super::{BlockRow, Counters, failed, now, number_of, signed};
use crate::key::Key;
use crate::{Result, StoreError};

/// Maximum number of changes in one transaction.
const CHANGES_AT_ONCE: usize = 256;

pub type Reply<T> = oneshot::Sender<Result<T>>;

pub enum Change {
    Blocks(BlockChange),
    Pin(PinChange),
    Close(Reply<()>),
}

pub enum BlockChange {
    Stored(Vec<BlockRow>, Reply<()>),
    Removed(Vec<Key>, Reply<Vec<Key>>),
    Lost(Vec<Key>, Reply<()>),
    Released(Vec<Key>),
}

pub enum PinChange {
    Started(Cid, PinMode, Reply<()>),
    Done(Cid, PinMode, Reply<bool>),
    /// A pin that is started and finished at once, because it needs no blocks.
    Pinned(Cid, PinMode, Reply<()>),
    Removed(Cid, Reply<()>),
}

impl PinChange {
    fn cid(&self) -> &Cid {
        match self {
            PinChange::Started(cid, ..)
            | PinChange::Done(cid, ..)
            | PinChange::Pinned(cid, ..)
            | PinChange::Removed(cid, ..) => cid,
        }
    }
}

/// Sends the reply to a change, once the outcome of the commit is known.
type Pending = Box<dyn FnOnce(Result<()>) + Send>;

/// How a transaction changes the counters.
#[derive(Default, PartialEq)]
struct Delta {
    blocks: i64,
    bytes: i64,
    held_until: i64,
}

/// Applies changes until the index is closed.
pub async fn run(
    mut connection: SqliteConnection,
    mut queue: mpsc::Receiver<Change>,
    counters: std::sync::Arc<Counters>,
) {
    let mut changes = Vec::with_capacity(CHANGES_AT_ONCE);
    while queue.recv_many(&mut changes, CHANGES_AT_ONCE).await > 0 {
        let closing = changes.iter().any(|change| matches!(change, Change::Close(_)));
        let mut pending = Vec::with_capacity(changes.len());
        let outcome = apply(&mut connection, &mut changes, &mut pending).await;
        changes.clear();
        match outcome {
            Ok(delta) => {
                add(&counters.blocks, delta.blocks);
                add(&counters.bytes, delta.bytes);
                counters.held_until.fetch_max(delta.held_until, Ordering::Relaxed);
                pending.into_iter().for_each(|answer| answer(Ok(())));
            }
            Err(error) => {
                tracing::error!(%error, changes = pending.len(), "cannot write changes to the embedded node's index");
                pending.into_iter().for_each(|answer| answer(Err(error.clone())));
            }
        }
        if closing {
            // Closing copies the WAL into the database. If this fails, the next start does it.
            let _ = connection.close().await;
            return;
        }
    }
}

fn add(counter: &std::sync::atomic::AtomicU64, delta: i64) {
    let before = counter.load(Ordering::Relaxed);
    counter.store(before.saturating_add_signed(delta), Ordering::Relaxed);
}

/// Applies the changes in one transaction. An error rolls back all changes. Unprocessed changes get no reply: their
/// reply channels are dropped.
async fn apply(
    connection: &mut SqliteConnection,
    changes: &mut Vec<Change>,
    pending: &mut Vec<Pending>,
) -> Result<Delta> {
    let mut delta = Delta::default();
    let mut batches = batches(changes.drain(..));
    if let [Batch::Pins(pins)] = batches.as_mut_slice()
        && pins.is_one_statement()
    {
        // A single statement is atomic by itself, so it needs no explicit transaction.
        write_pins(connection, std::mem::take(pins), pending).await?;
        return Ok(delta);
    }
    let mut transaction = connection.begin().await.map_err(failed("begin a transaction"))?;
    for batch in batches {
        match batch {
            Batch::Pins(pins) => write_pins(&mut transaction, pins, pending).await?,
            Batch::Blocks(change) => write_blocks(&mut transaction, change, pending, &mut delta).await?,
            Batch::Close(answer) => reply_after_commit(pending, answer, Ok(()))?,
        }
    }
    if delta != Delta::default() {
        count(&mut transaction, &delta).await?;
    }
    transaction.commit().await.map_err(failed("commit a transaction"))?;
    Ok(delta)
}

/// Updates the stored counters.
async fn count(connection: &mut SqliteConnection, delta: &Delta) -> Result<()> {
    sqlx::query(
        "UPDATE meta SET value = CASE key WHEN 'blocks' THEN value + ? WHEN 'bytes' THEN value + ?
         ELSE max(value, ?) END WHERE key IN ('blocks', 'bytes', 'held_until')",
    )
    .bind(delta.blocks)
    .bind(delta.bytes)
    .bind(delta.held_until)
    .execute(connection)
    .await
    .map(drop)
    .map_err(failed("update the totals"))
}

/// Changes that are written together.
enum Batch {
    Pins(Pins),
    Blocks(BlockChange),
    Close(Reply<()>),
}

/// Changes to different pins, sorted by kind. Their order does not matter.
#[derive(Default)]
struct Pins {
    cids: HashSet<Cid>,
    started: Vec<(Cid, PinMode, Reply<()>)>,
    done: Vec<(Cid, PinMode, Reply<bool>)>,
    pinned: Vec<(Cid, PinMode, Reply<()>)>,
    removed: Vec<(Cid, Reply<()>)>,
}

impl Pins {
    /// Whether all changes are of one kind and fit into one prepared statement.
    fn is_one_statement(&self) -> bool {
        let all = self.cids.len();
        let kinds = [self.started.len(), self.done.len(), self.pinned.len(), self.removed.len()];
        kinds.contains(&all) && LENGTHS.contains(&all)
    }
}

/// Combines changes into batches. Changes to the same pin stay in order. Changes to blocks and to pins may be
/// reordered, because they concern separate tables.
fn batches(changes: impl Iterator<Item = Change>) -> Vec<Batch> {
    let mut batches = Vec::new();
    let mut pins = Pins::default();
    for change in changes {
        let change = match change {
            Change::Blocks(change) => {
                batches.push(Batch::Blocks(change));
                continue;
            }
            Change::Close(answer) => {
                batches.push(Batch::Close(answer));
                continue;
            }
            Change::Pin(change) => change,
        };
        if !pins.cids.insert(*change.cid()) {
            batches.push(Batch::Pins(std::mem::take(&mut pins)));
            pins.cids.insert(*change.cid());
        }
        match change {
            PinChange::Started(cid, mode, answer) => pins.started.push((cid, mode, answer)),
            PinChange::Done(cid, mode, answer) => pins.done.push((cid, mode, answer)),
            PinChange::Pinned(cid, mode, answer) => pins.pinned.push((cid, mode, answer)),
            PinChange::Removed(cid, answer) => pins.removed.push((cid, answer)),
        }
    }
    if !pins.cids.is_empty() {
        batches.push(Batch::Pins(pins));
    }
    batches
}

async fn write_pins(connection: &mut SqliteConnection, pins: Pins, pending: &mut Vec<Pending>) -> Result<()> {
    let Pins { started, done, pinned, removed, .. } = pins;
    let now = now();
    for piece in owned_pieces(started) {
        let mut insert = QueryBuilder::<Sqlite>::new("INSERT INTO pins ");
        insert.push_values(&piece, |mut values, (cid, mode, _)| {
            values.push_bind(cid.to_bytes()).push("0").push_bind(number_of(*mode)).push_bind(now);
        });
        insert.push(" ON CONFLICT (cid) DO UPDATE SET pinning = excluded.pinning, touched_at = excluded.touched_at");
        execute(insert, connection, "start pins").await?;
        piece.into_iter().try_for_each(|(_, _, answer)| reply_after_commit(pending, answer, Ok(())))?;
    }
    for piece in owned_pieces(done) {
        let mut update =
            QueryBuilder::<Sqlite>::new("UPDATE pins SET mode = max(mode, v.column2), pinning = 0, touched_at = ");
        update.push_bind(now).push(" FROM (");
        update.push_values(&piece, |mut values, (cid, mode, _)| {
            values.push_bind(cid.to_bytes()).push_bind(number_of(*mode));
        });
        update.push(") v WHERE pins.cid = v.column1 RETURNING pins.cid");
        let rows = update.build().fetch_all(&mut *connection).await.map_err(failed("finish pins"))?;
        let updated: HashSet<Vec<u8>> = rows.iter().map(|row| row.get(0)).collect();
        let mut answers = piece.into_iter();
        answers.try_for_each(|(cid, _, answer)| {
            reply_after_commit(pending, answer, Ok(updated.contains(&cid.to_bytes())))
        })?;
    }
    for piece in owned_pieces(pinned) {
        let mut insert = QueryBuilder::<Sqlite>::new("INSERT INTO pins ");
        insert.push_values(&piece, |mut values, (cid, mode, _)| {
            values.push_bind(cid.to_bytes()).push_bind(number_of(*mode)).push("0").push_bind(now);
        });
        insert.push(
            " ON CONFLICT (cid) DO UPDATE SET mode = max(mode, excluded.mode), pinning = 0,
             touched_at = excluded.touched_at",
        );
        execute(insert, connection, "write pins").await?;
        piece.into_iter().try_for_each(|(_, _, answer)| reply_after_commit(pending, answer, Ok(())))?;
    }
    for piece in owned_pieces(removed) {
        let mut delete = QueryBuilder::<Sqlite>::new("DELETE FROM pins WHERE cid IN (");
        let mut list = delete.separated(", ");
        for (cid, _) in &piece {
            list.push_bind(cid.to_bytes());
        }
        list.push_unseparated(")");
        execute(delete, connection, "remove pins").await?;
        piece.into_iter().try_for_each(|(_, answer)| reply_after_commit(pending, answer, Ok(())))?;
    }
    Ok(())
}

async fn execute(
    mut query: QueryBuilder<Sqlite>,
    connection: &mut SqliteConnection,
    doing: &'static str,
) -> Result<()> {
    query.build().execute(connection).await.map(drop).map_err(failed(doing))
}

async fn write_blocks(
    connection: &mut SqliteConnection,
    change: BlockChange,
    pending: &mut Vec<Pending>,
    delta: &mut Delta,
) -> Result<()> {
    match change {
        BlockChange::Stored(rows, answer) => {
            let outcome = stored(connection, rows, delta).await;
            reply_after_commit(pending, answer, outcome)
        }
        BlockChange::Removed(keys, answer) => {
            let outcome = removed(connection, &keys, now(), delta).await;
            reply_after_commit(pending, answer, outcome)
        }
        BlockChange::Lost(keys, answer) => {
            let outcome = removed(connection, &keys, i64::MAX, delta).await.map(drop);
            reply_after_commit(pending, answer, outcome)
        }
        BlockChange::Released(keys) => protect(connection, &keys, Protection::Ended).await,
    }
}

/// Keeps the outcome of a change until the commit, and then sends the reply. An error is also returned, so that the
/// whole transaction is rolled back.
fn reply_after_commit<T: Send + 'static>(
    pending: &mut Vec<Pending>,
    answer: Reply<T>,
    outcome: Result<T>,
) -> Result<()> {
    let (outcome, failure) = match outcome {
        Ok(value) => (Some(value), Ok(())),
        Err(error) => (None, Err(error)),
    };
    pending.push(Box::new(move |committed| {
        let reply = match (committed, outcome) {
            (Ok(()), Some(value)) => Ok(value),
            (Err(error), _) => Err(error),
            (Ok(()), None) => Err(StoreError::Other("embedded node: index: a failed change was committed".into())),
        };
        // The caller may be gone.
        let _ = answer.send(reply);
    }));
    failure
}

/// Adds rows for new blocks. Each statement inserts many rows, because a statement costs a round trip to SQLite's
/// thread.
async fn stored(connection: &mut SqliteConnection, rows: Vec<BlockRow>, delta: &mut Delta) -> Result<()> {
    for (_, rows) in pieces(&rows) {
        let mut insert = QueryBuilder::<Sqlite>::new("INSERT OR IGNORE INTO blocks (multihash, size, held_until) ");
        insert.push_values(rows, |mut values, row| {
            values.push_bind(row.key.as_bytes().to_vec()).push_bind(signed(row.size_bytes)).push_bind(row.held_until);
        });
        insert.push(" RETURNING size");
        let inserted = insert.build().fetch_all(&mut *connection).await.map_err(failed("store blocks"))?;
        delta.blocks += signed(inserted.len() as u64);
        delta.bytes += inserted.iter().map(|row| row.get::<i64, _>(0)).sum::<i64>();
        let until = rows.iter().map(|row| row.held_until).max().unwrap_or(0);
        delta.held_until = delta.held_until.max(until);
        if until > 0 && inserted.len() < rows.len() {
            let keys: Vec<Key> = rows.iter().map(|row| row.key.clone()).collect();
            protect(connection, &keys, Protection::AtLeast(until)).await?;
        }
    }
    Ok(())
}

/// How to change the `held_until` of blocks.
enum Protection {
    /// End the protection by setting `held_until` to the current time. Garbage collection also uses this time to find
    /// out whether a running upload may have used the block.
    Ended,
    /// Extend the protection from garbage collection to this time.
    AtLeast(i64),
}

async fn protect(connection: &mut SqliteConnection, keys: &[Key], protection: Protection) -> Result<()> {
    let now = now();
    for (_, keys) in pieces(keys) {
        let mut update = QueryBuilder::<Sqlite>::new("UPDATE blocks SET held_until = ");
        match protection {
            Protection::Ended => update.push_bind(now).push(" WHERE held_until > ").push_bind(now),
            Protection::AtLeast(until) => update.push_bind(until).push(" WHERE held_until < ").push_bind(until),
        };
        push_keys(&mut update, keys);
        update.build().execute(&mut *connection).await.map_err(failed("protect blocks"))?;
    }
    Ok(())
}

/// Removes the rows of blocks whose protection ended at `held_at_most` or earlier, and returns their keys.
async fn removed(
    connection: &mut SqliteConnection,
    keys: &[Key],
    held_at_most: i64,
    delta: &mut Delta,
) -> Result<Vec<Key>> {
    let mut removed_keys = Vec::with_capacity(keys.len());
    for (_, keys) in pieces(keys) {
        let mut delete = QueryBuilder::<Sqlite>::new("DELETE FROM blocks WHERE held_until <= ");
        delete.push_bind(held_at_most);
        push_keys(&mut delete, keys);
        delete.push(" RETURNING multihash, size");
        let rows = delete.build().fetch_all(&mut *connection).await.map_err(failed("remove blocks"))?;
        delta.blocks -= signed(rows.len() as u64);
        delta.bytes -= rows.iter().map(|row| row.get::<i64, _>(1)).sum::<i64>();
        removed_keys.extend(rows.iter().map(|row| Key::from_bytes(row.get(0))));
    }
    Ok(removed_keys)
}

fn push_keys(query: &mut QueryBuilder<Sqlite>, keys: &[Key]) {
    query.push(" AND multihash IN (");
    let mut list = query.separated(", ");
    for key in keys {
        list.push_bind(key.as_bytes().to_vec());
    }
    list.push_unseparated(")");
}
