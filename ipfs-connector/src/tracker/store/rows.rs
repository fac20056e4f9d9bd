//! Converts rows to items and back, and builds the statements that read and write many rows at once.

use std::sync::Arc;

use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Reason;
use pinfold_sqlite::lists::{LENGTHS, pieces};
use sqlx::query::QueryScalar;
use sqlx::sqlite::{Sqlite, SqliteArguments, SqliteRow};
use sqlx::{AssertSqlSafe, Row as _, SqliteConnection};

use super::{IncompleteRow, RowUpdate, store_error};
use crate::error::{ConnectorError, Result};
use crate::tracker::plan::item::{Assignment, Fetched, HoldReason, Item, Operation, Ownership, PriorityClass};

/// A filter that selects only these statuses uses the index `items_in_error`. No row has the status `ClusterError`, but
/// filters may contain it.
const ERROR_STATUSES: u32 = TrackerStatus::ClusterError.bit()
    | TrackerStatus::PinError.bit()
    | TrackerStatus::UnpinError.bit()
    | TrackerStatus::UnexpectedlyUnpinned.bit();

/// Builds a SELECT of whole items. The columns are in the order in which `item` reads them.
macro_rules! select {
    ($rest:literal) => {
        concat!(
            "SELECT id, cid, revision, class, status, todo, ownership, hold, direct, lane, next_try, attempts, reason, ",
            "error, changed, pin, blocks, bytes, last_block FROM items ",
            $rest
        )
    };
}

/// All columns except the primary key.
const WRITTEN: [&str; 18] = [
    "cid",
    "revision",
    "class",
    "status",
    "todo",
    "ownership",
    "hold",
    "direct",
    "lane",
    "next_try",
    "attempts",
    "reason",
    "error",
    "changed",
    "pin",
    "blocks",
    "bytes",
    "last_block",
];
/// Columns that identify the expected state of a row in a conditional update.
const EXPECTED: [&str; 4] = ["id", "revision", "status", "todo"];
/// Columns that an attempt may change.
const CHANGEABLE: [&str; 13] = [
    "status",
    "todo",
    "ownership",
    "hold",
    "lane",
    "next_try",
    "attempts",
    "reason",
    "error",
    "changed",
    "blocks",
    "bytes",
    "last_block",
];

/// Columns that an ownership update changes.
const OWNERSHIP: [&str; 1] = ["ownership"];

/// Statements for lists of rows, one for each length in [`LENGTHS`].
pub(super) struct Statements {
    select: [Arc<str>; LENGTHS.len()],
    upsert: [Arc<str>; LENGTHS.len()],
    update: [Arc<str>; LENGTHS.len()],
    update_ownership: [Arc<str>; LENGTHS.len()],
    delete_unchanged: [Arc<str>; LENGTHS.len()],
    delete: [Arc<str>; LENGTHS.len()],
}

impl Statements {
    pub fn new() -> Statements {
        let marks = |count: usize| vec!["?"; count].join(", ");
        let tuples = |rows: usize, columns: usize| vec![format!("({})", marks(columns)); rows].join(", ");
        let updates =
            WRITTEN[1..].iter().map(|name| format!("{name} = excluded.{name}")).collect::<Vec<_>>().join(", ");
        let is_unchanged = "items.revision = v.revision AND items.status = v.before AND items.todo = v.owed";
        let conditional_update = |columns: &[&str]| {
            let changes = columns.iter().map(|name| format!("{name} = v.{name}")).collect::<Vec<_>>().join(", ");
            let names = columns.join(", ");
            LENGTHS.map(|n| {
                let values = tuples(n, EXPECTED.len() + columns.len());
                format!(
                    "WITH v (id, revision, before, owed, {names}) AS (VALUES {values}) \
                     UPDATE items SET {changes} FROM v WHERE items.id = v.id AND {is_unchanged} RETURNING items.id"
                )
                .into()
            })
        };
        Statements {
            select: LENGTHS.map(|n| format!(select!("WHERE cid IN ({})"), marks(n)).into()),
            upsert: LENGTHS.map(|n| {
                let columns = WRITTEN.join(", ");
                let values = tuples(n, WRITTEN.len());
                format!("INSERT INTO items ({columns}) VALUES {values} ON CONFLICT (cid) DO UPDATE SET {updates}")
                    .into()
            }),
            update: conditional_update(&CHANGEABLE),
            update_ownership: conditional_update(&OWNERSHIP),
            delete_unchanged: LENGTHS.map(|n| {
                let values = tuples(n, EXPECTED.len());
                format!(
                    "WITH v (id, revision, before, owed) AS (VALUES {values}) \
                     DELETE FROM items WHERE id IN (SELECT items.id FROM v CROSS JOIN items \
                     WHERE items.id = v.id AND {is_unchanged}) RETURNING id"
                )
                .into()
            }),
            delete: LENGTHS.map(|n| format!("DELETE FROM items WHERE id IN ({})", marks(n)).into()),
        }
    }
}

fn sql(text: &Arc<str>) -> AssertSqlSafe<Arc<str>> {
    // This is safe, because the SQL text contains only constants. Values are always bound.
    AssertSqlSafe(text.clone())
}

pub(super) async fn by_cids(
    connection: &mut SqliteConnection,
    statements: &Statements,
    cids: &[CidBytes],
) -> Result<Vec<Item>> {
    let mut items = Vec::with_capacity(cids.len());
    for (index, piece) in pieces(cids) {
        let mut query = sqlx::query(sql(&statements.select[index]));
        for cid in piece {
            query = query.bind(cid.as_slice());
        }
        let rows = query.fetch_all(&mut *connection).await.map_err(store_error("read rows"))?;
        for row in &rows {
            items.push(item(row)?);
        }
    }
    Ok(items)
}

pub(super) async fn page(
    connection: &mut SqliteConnection,
    after: &CidBytes,
    statuses: u32,
    limit: usize,
) -> Result<Vec<Item>> {
    const ALL: &str = select!("WHERE cid > ? ORDER BY cid LIMIT +?");
    const SOME: &str = select!("WHERE cid > ? AND status & ? ORDER BY cid LIMIT +?");
    // The index `items_in_error` contains only failed rows, so it is small.
    const IN_ERROR: &str = select!(
        "INDEXED BY items_in_error \
         WHERE status & 4108 <> 0 AND cid > ? AND status & ? ORDER BY cid LIMIT +?"
    );
    let query = if statuses == 0 {
        sqlx::query(ALL).bind(after.as_slice())
    } else if statuses & !ERROR_STATUSES == 0 {
        sqlx::query(IN_ERROR).bind(after.as_slice()).bind(i64::from(statuses))
    } else {
        sqlx::query(SOME).bind(after.as_slice()).bind(i64::from(statuses))
    };
    let rows = query.bind(limit as i64).fetch_all(connection).await.map_err(store_error("read a page of rows"))?;
    rows.iter().map(item).collect()
}

pub(super) async fn in_error(connection: &mut SqliteConnection, after: &CidBytes, limit: usize) -> Result<Vec<Item>> {
    // SQLite uses the index only if the first condition is the same as that of the index.
    let rows = sqlx::query(select!(
        "INDEXED BY items_in_error \
         WHERE (status & 4108 <> 0 OR (status & 2304 <> 0 AND error <> '' AND hold = 0)) \
         AND cid > ? ORDER BY cid LIMIT +?"
    ))
    .bind(after.as_slice())
    .bind(limit as i64)
    .fetch_all(connection)
    .await
    .map_err(store_error("read failed rows"))?;
    rows.iter().map(item).collect()
}

/// Returns rows in a range of CIDs.
pub(super) async fn range(
    connection: &mut SqliteConnection,
    after: &CidBytes,
    through: Option<&CidBytes>,
    limit: usize,
) -> Result<Vec<Item>> {
    match through {
        None => page(connection, after, 0, limit).await,
        Some(through) => {
            let rows = sqlx::query(select!("WHERE cid > ? AND cid <= ? ORDER BY cid LIMIT +?"))
                .bind(after.as_slice())
                .bind(through.as_slice())
                .bind(limit as i64)
                .fetch_all(connection)
                .await
                .map_err(store_error("read a range of rows"))?;
            rows.iter().map(item).collect()
        }
    }
}

pub(super) async fn due(
    connection: &mut SqliteConnection,
    class: PriorityClass,
    now_ms: i64,
    after: (i64, i64),
    limit: usize,
) -> Result<Vec<Item>> {
    let rows = sqlx::query(select!(
        "INDEXED BY items_planned \
         WHERE lane = ? AND next_try IS NOT NULL AND next_try <= ? AND (next_try, id) > (?, ?) \
         ORDER BY next_try, id LIMIT +?"
    ))
    .bind(class.number())
    .bind(now_ms)
    .bind(after.0)
    .bind(after.1)
    .bind(limit as i64)
    .fetch_all(connection)
    .await
    .map_err(store_error("read scheduled operations"))?;
    rows.iter().map(item).collect()
}

pub(super) async fn newest_due(
    connection: &mut SqliteConnection,
    class: PriorityClass,
    now_ms: i64,
    limit: usize,
) -> Result<Vec<Item>> {
    let rows = sqlx::query(select!(
        "INDEXED BY items_planned \
         WHERE lane = ? AND next_try IS NOT NULL AND next_try <= ? ORDER BY next_try DESC, id DESC LIMIT +?"
    ))
    .bind(class.number())
    .bind(now_ms)
    .bind(limit as i64)
    .fetch_all(connection)
    .await
    .map_err(store_error("read scheduled operations"))?;
    rows.iter().map(item).collect()
}

/// Returns the failed pins, followed by the queued ones (status 512).
pub(super) async fn incomplete(connection: &mut SqliteConnection, limit: usize) -> Result<Vec<IncompleteRow>> {
    let sql = "SELECT cid, attempts, reason, blocks, bytes, next_try FROM items INDEXED BY items_in_error \
               WHERE status & 4108 <> 0 AND todo = ?1 \
               UNION ALL SELECT cid, attempts, reason, blocks, bytes, next_try FROM items INDEXED BY items_planned \
               WHERE next_try IS NOT NULL AND todo = ?1 AND status = 512 LIMIT +?2";
    let query = sqlx::query(sql).bind(Operation::Pin.number()).bind(limit as i64);
    let rows = query.fetch_all(connection).await.map_err(store_error("read incomplete copies"))?;
    let incomplete = |row: &SqliteRow| IncompleteRow {
        cid: row.get::<Vec<u8>, _>(0).into(),
        attempts: u32::try_from(row.get::<i64, _>(1)).unwrap_or(u32::MAX),
        reason: reason(row.get(2)),
        blocks: unsigned(row.get(3)),
        bytes: unsigned(row.get(4)),
        is_scheduled: row.get::<Option<i64>, _>(5).is_some(),
    };
    Ok(rows.iter().map(incomplete).collect())
}

/// Looks at the same rows as [`incomplete`].
pub(super) async fn has_damaged(connection: &mut SqliteConnection) -> Result<bool> {
    let sql = "SELECT EXISTS (SELECT 1 FROM items INDEXED BY items_in_error WHERE status & 4108 <> 0 AND reason = ?1) \
               OR EXISTS (SELECT 1 FROM items INDEXED BY items_planned WHERE next_try IS NOT NULL AND reason = ?1)";
    let query = sqlx::query_scalar(sql).bind(Reason::Damaged as i32);
    query.fetch_one(connection).await.map_err(store_error("look for damaged copies"))
}

pub(super) async fn count_held(connection: &mut SqliteConnection, reason: HoldReason) -> Result<u64> {
    let count: i64 = sqlx::query_scalar("SELECT count(*) FROM items WHERE hold = ? AND hold > 0")
        .bind(reason.number())
        .fetch_one(connection)
        .await
        .map_err(store_error("count unpins on hold"))?;
    Ok(u64::try_from(count).unwrap_or(0))
}

pub(super) async fn adopted(connection: &mut SqliteConnection, after: &CidBytes, limit: usize) -> Result<Vec<Item>> {
    let rows = sqlx::query(select!("WHERE ownership = ? AND cid > ? ORDER BY cid LIMIT +?"))
        .bind(Ownership::Adopted.number())
        .bind(after.as_slice())
        .bind(limit as i64)
        .fetch_all(connection)
        .await
        .map_err(store_error("read adopted pins"))?;
    rows.iter().map(item).collect()
}

/// Returns the unpin operations that are on hold for the given reason and follow the CID `after`, ordered by CID.
pub(super) async fn held(
    connection: &mut SqliteConnection,
    reason: HoldReason,
    after: &CidBytes,
    limit: usize,
) -> Result<Vec<Item>> {
    let rows = sqlx::query(select!(
        "INDEXED BY items_held \
         WHERE hold = ? AND hold > 0 AND cid > ? ORDER BY cid LIMIT +?"
    ))
    .bind(reason.number())
    .bind(after.as_slice())
    .bind(limit as i64)
    .fetch_all(connection)
    .await
    .map_err(store_error("read unpins on hold"))?;
    rows.iter().map(item).collect()
}

/// Makes scheduled operations due if their rows were last changed at a time that is still in the future. Such rows
/// exist after the system clock was set back.
pub(super) async fn reschedule(connection: &mut SqliteConnection, now_ms: i64) -> Result<()> {
    sqlx::query(
        "UPDATE items INDEXED BY items_planned SET next_try = ?1 \
         WHERE next_try IS NOT NULL AND next_try > ?1 AND changed > ?1",
    )
    .bind(now_ms)
    .execute(connection)
    .await
    .map(|_| ())
    .map_err(store_error("reschedule operations"))
}

/// Changes the ownership of this peer's pins to `Adopted`, and puts their unpin operations on hold. Examines at most
/// `limit` rows with an ID greater than `after`, and returns the last ID examined.
pub(super) async fn disown(
    connection: &mut SqliteConnection,
    after: i64,
    limit: i64,
    why: &str,
) -> Result<Option<i64>> {
    let last: Option<i64> =
        sqlx::query_scalar("SELECT max(id) FROM (SELECT id FROM items WHERE id > ? ORDER BY id LIMIT +?)")
            .bind(after)
            .bind(limit)
            .fetch_one(&mut *connection)
            .await
            .map_err(store_error("read rows"))?;
    let Some(last) = last else { return Ok(None) };
    sqlx::query(
        "UPDATE items SET ownership = 3, hold = iif(todo = 2, 3, hold), next_try = iif(todo = 2, NULL, next_try), \
         error = iif(todo = 2, ?, error) WHERE id > ? AND id <= ? AND ownership IN (1, 4, 5)",
    )
    .bind(why)
    .bind(after)
    .bind(last)
    .execute(connection)
    .await
    .map_err(store_error("change the owner of pins"))?;
    Ok(Some(last))
}

pub(super) async fn upsert(connection: &mut SqliteConnection, statements: &Statements, items: &[&Item]) -> Result<()> {
    for (index, piece) in pieces(items) {
        let mut query = sqlx::query(sql(&statements.upsert[index]));
        for item in piece {
            query = query
                .bind(item.cid.as_slice())
                .bind(item.revision as i64)
                .bind(item.assignment.number())
                .bind(i64::from(item.status.bit()))
                .bind(item.pending.map_or(0, Operation::number))
                .bind(item.ownership.number())
                .bind(item.hold.map_or(0, HoldReason::number))
                .bind(i64::from(item.mode == PinMode::Direct))
                .bind(PriorityClass::of(item).number())
                .bind(item.next_try_ms)
                .bind(i64::from(item.attempts))
                .bind(i64::from(item.reason as i32))
                .bind(item.error.as_str())
                .bind(item.changed_ms)
                .bind(item.pin.as_slice())
                .bind(item.fetched.blocks as i64)
                .bind(item.fetched.bytes as i64)
                .bind(item.fetched.last_block_ms);
        }
        query.execute(&mut *connection).await.map_err(store_error("write rows"))?;
    }
    Ok(())
}

type ConditionalQuery<'q> = QueryScalar<'q, Sqlite, i64, SqliteArguments>;

/// Runs a conditional statement; `bind` adds the values to write. Returns the IDs of the rows to which it applied.
async fn run_conditional(
    connection: &mut SqliteConnection,
    texts: &[Arc<str>; LENGTHS.len()],
    updates: &[&RowUpdate],
    doing: &'static str,
    bind: for<'q> fn(ConditionalQuery<'q>, &'q Item) -> ConditionalQuery<'q>,
) -> Result<Vec<i64>> {
    let mut updated = Vec::with_capacity(updates.len());
    for (index, piece) in pieces(updates) {
        let mut query = sqlx::query_scalar::<_, i64>(sql(&texts[index]));
        for update in piece {
            query = query
                .bind(update.item.id)
                .bind(update.revision as i64)
                .bind(i64::from(update.status.bit()))
                .bind(update.pending.map_or(0, Operation::number));
            query = bind(query, &update.item);
        }
        updated.extend(query.fetch_all(&mut *connection).await.map_err(store_error(doing))?);
    }
    Ok(updated)
}

/// Applies conditional updates. Returns the IDs of the updated rows.
pub(super) async fn update(
    connection: &mut SqliteConnection,
    statements: &Statements,
    updates: &[&RowUpdate],
) -> Result<Vec<i64>> {
    let (claims, others): (Vec<&RowUpdate>, Vec<&RowUpdate>) =
        updates.iter().partition(|update| update.is_ownership_only);
    let mut updated = run_conditional(
        connection,
        &statements.update_ownership,
        &claims,
        "update the ownership of rows",
        |query, item| query.bind(item.ownership.number()),
    )
    .await?;
    let others = run_conditional(connection, &statements.update, &others, "update rows", |query, item| {
        query
            .bind(i64::from(item.status.bit()))
            .bind(item.pending.map_or(0, Operation::number))
            .bind(item.ownership.number())
            .bind(item.hold.map_or(0, HoldReason::number))
            .bind(PriorityClass::of(item).number())
            .bind(item.next_try_ms)
            .bind(i64::from(item.attempts))
            .bind(i64::from(item.reason as i32))
            .bind(item.error.as_str())
            .bind(item.changed_ms)
            .bind(item.fetched.blocks as i64)
            .bind(item.fetched.bytes as i64)
            .bind(item.fetched.last_block_ms)
    });
    updated.extend(others.await?);
    Ok(updated)
}

/// Deletes rows that still have the expected state. Returns their IDs.
pub(super) async fn delete_if_unchanged(
    connection: &mut SqliteConnection,
    statements: &Statements,
    updates: &[&RowUpdate],
) -> Result<Vec<i64>> {
    run_conditional(connection, &statements.delete_unchanged, updates, "delete rows", |query, _| query).await
}

pub(super) async fn delete(connection: &mut SqliteConnection, statements: &Statements, ids: &[i64]) -> Result<()> {
    for (index, piece) in pieces(ids) {
        let mut query = sqlx::query(sql(&statements.delete[index]));
        for id in piece {
            query = query.bind(*id);
        }
        query.execute(&mut *connection).await.map_err(store_error("delete rows"))?;
    }
    Ok(())
}

fn item(row: &SqliteRow) -> Result<Item> {
    let priority_class: i64 = row.get(9);
    Ok(Item {
        id: row.get(0),
        cid: row.get::<Vec<u8>, _>(1).into(),
        revision: unsigned(row.get(2)),
        assignment: Assignment::from_number(row.get(3)).ok_or_else(|| bad_row("class"))?,
        status: status(row.get(4)),
        pending: optional(row.get(5), Operation::from_number, "todo")?,
        ownership: Ownership::from_number(row.get(6)).ok_or_else(|| bad_row("ownership"))?,
        hold: optional(row.get(7), HoldReason::from_number, "hold")?,
        mode: if row.get::<i64, _>(8) == 0 { PinMode::Recursive } else { PinMode::Direct },
        priority: [PriorityClass::New, PriorityClass::EarlyRetry].map(PriorityClass::number).contains(&priority_class),
        next_try_ms: row.get(10),
        attempts: u32::try_from(row.get::<i64, _>(11)).unwrap_or(u32::MAX),
        reason: reason(row.get(12)),
        error: row.get(13),
        changed_ms: row.get(14),
        pin: row.get(15),
        fetched: Fetched { blocks: unsigned(row.get(16)), bytes: unsigned(row.get(17)), last_block_ms: row.get(18) },
    })
}

/// Reads a column in which 0 means `None`.
fn optional<T>(number: i64, from_number: fn(i64) -> Option<T>, column: &str) -> Result<Option<T>> {
    if number == 0 { Ok(None) } else { from_number(number).map(Some).ok_or_else(|| bad_row(column)) }
}

fn reason(number: i64) -> Reason {
    i32::try_from(number).ok().and_then(|number| Reason::try_from(number).ok()).unwrap_or_default()
}

fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

fn status(number: i64) -> TrackerStatus {
    u32::try_from(number).map_or(TrackerStatus::Undefined, TrackerStatus::from_bit)
}

fn bad_row(column: &str) -> ConnectorError {
    ConnectorError::Corrupt { what: format!("a row has an unknown {column}") }
}
