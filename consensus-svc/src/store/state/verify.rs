//! Verifies a whole state with its checksums. This finds damage that queries miss, such as a lost row. It uses one read
//! transaction, and its memory does not grow with the state.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hasher as _};

use pinfold_proto::types;
use sqlx::sqlite::{SqliteConnection, SqliteRow};

use super::columns::{JoinedNumbers, mismatch, split_bytes};
use super::objects;
use super::rows::{decode_pin, expire_at, holder_numbers, last_expiry};
use crate::store::checksum;
use crate::store::error::{Error, Result};
use crate::store::sqlite::{self, field};

const VERIFYING: &str = "verify the state";
/// Maximum number of rows in one query.
const ROWS_PER_QUERY: i64 = 2000;
/// Small tables, for which SQLite looks up every row in every index. Large tables are compared with their indexes by
/// hashes instead.
const SMALL_TABLES: [&str; 9] = [
    "PRAGMA integrity_check(names)",
    "PRAGMA integrity_check(accounts)",
    "PRAGMA integrity_check(keys)",
    "PRAGMA integrity_check(holders)",
    "PRAGMA integrity_check(peers)",
    "PRAGMA integrity_check(pin_object_counts)",
    "PRAGMA integrity_check(settings)",
    "PRAGMA integrity_check(status)",
    "PRAGMA integrity_check(tallies)",
];
/// Returns many pins as one row, with the concatenated values of each column, as [`super::read`] does.
const PINS: &str = "
    SELECT max(id), group_concat(id), CAST(group_concat(cid, '') AS BLOB), group_concat(length(cid)),
        group_concat(kind), group_concat(coalesce(expire_at, '')), CAST(group_concat(v, '') AS BLOB),
        group_concat(length(v)), group_concat(coalesce(sum, ''))
    FROM (SELECT id, cid, kind, expire_at, v, sum FROM pins NOT INDEXED WHERE id > ? ORDER BY id LIMIT +?)";
/// Reads the index of CIDs. SQLite needs only the index for this, and not the table.
const CIDS: &str = "
    SELECT CAST(group_concat(cid, '') AS BLOB), group_concat(length(cid)), group_concat(id)
    FROM (SELECT cid, id FROM pins INDEXED BY sqlite_autoindex_pins_1 WHERE cid > ? ORDER BY cid LIMIT +?)";
/// The first number in each row of the expiry index. It differs from the first number of an allocation, which is 0 or
/// 1.
const EXPIRY: i64 = 2;
const EXPIRIES: &str = "
    SELECT group_concat(2), group_concat(expire_at), group_concat(id)
    FROM (SELECT expire_at, id FROM pins INDEXED BY pins_by_expiry
        WHERE expire_at IS NOT NULL AND (expire_at, id) > (?2, ?3) ORDER BY expire_at, id LIMIT +?4)";
const ALLOCATIONS: &str = "
    SELECT group_concat(leaving), group_concat(holder), group_concat(pin)
    FROM (SELECT leaving, holder, pin FROM allocations WHERE (leaving, holder, pin) > (?, ?, ?)
        ORDER BY leaving, holder, pin LIMIT +?)";

/// Verifies the state in a read transaction of its own.
pub async fn verify(connection: &mut SqliteConnection) -> Result<()> {
    sqlx::query("BEGIN").execute(&mut *connection).await.map_err(Error::sqlite(VERIFYING))?;
    let verified = verify_in_transaction(connection).await;
    let ended = sqlx::query("COMMIT").execute(connection).await.map(drop).map_err(Error::sqlite(VERIFYING));
    // After a disk error, SQLite has already ended the transaction, and `COMMIT` fails as well. Return the first error.
    verified.and(ended)
}

/// Like [`verify`], but the caller must have begun a transaction or must have exclusive access to the file.
pub async fn verify_in_transaction(connection: &mut SqliteConnection) -> Result<()> {
    sqlite::check_pages(connection).await?;
    for pragma in SMALL_TABLES {
        sqlite::check_table(connection, pragma).await?;
    }
    let holder_numbers = holder_numbers(connection).await?;
    let found = pins(connection, &holder_numbers).await?;
    let row = sqlx::query("SELECT pin_count, pins_sum FROM status").fetch_one(&mut *connection).await;
    let row = row.map_err(Error::sqlite(VERIFYING))?;
    let (count, sum): (i64, i64) = (field(&row, 0)?, field(&row, 1)?);
    if (found.count, found.sum) != (count, sum) {
        return Err(Error::damaged(format!(
            "wrong number or checksum of pins (found {} pins, expected {count})",
            found.count
        )));
    }
    objects::verify(connection, found.objects).await?;
    for (index, actual, expected) in [
        ("CIDs", hash_cid_index(connection).await?, found.cids),
        ("expiry times", hash_triples(connection, EXPIRIES, EXPIRY).await?, found.expiries),
        ("allocations", hash_triples(connection, ALLOCATIONS, 0).await?, found.allocations),
    ] {
        if actual != expected {
            return Err(Error::damaged(format!("the index of the {index} does not match the pins")));
        }
    }
    Ok(())
}

/// Sums over all pins, with overflow. They are compared with the same sums over the indexes.
#[derive(Default)]
struct Totals {
    count: i64,
    /// Sum of the object counts in the pins.
    objects: u64,
    sum: i64,
    cids: i64,
    expiries: i64,
    allocations: i64,
}

/// Reads all pins in row order. The next rows are read while the current ones are verified.
async fn pins(connection: &mut SqliteConnection, holder_numbers: &HashMap<Vec<u8>, i64>) -> Result<Totals> {
    let mut found = Totals::default();
    let mut row = pins_after(connection, i64::MIN).await?;
    while let Some(last) = field::<Option<i64>>(&row, 0)? {
        let (next, added) = tokio::join!(pins_after(connection, last), async { found.add_rows(&row, holder_numbers) });
        added?;
        row = next?;
    }
    Ok(found)
}

async fn pins_after(connection: &mut SqliteConnection, after: i64) -> Result<SqliteRow> {
    let row = sqlx::query(PINS).bind(after).bind(ROWS_PER_QUERY).fetch_one(connection).await;
    row.map_err(Error::sqlite(VERIFYING))
}

impl Totals {
    fn add_rows(&mut self, row: &SqliteRow, holder_numbers: &HashMap<Vec<u8>, i64>) -> Result<()> {
        let mut ids = JoinedNumbers::new(row, 1)?;
        let bytes = |column: usize| Ok::<_, Error>(field::<Option<&[u8]>>(row, column)?.unwrap_or_default());
        let mut cids = bytes(2)?;
        let mut cid_sizes = JoinedNumbers::new(row, 3)?;
        let mut kinds = JoinedNumbers::new(row, 4)?;
        let mut expiries = JoinedNumbers::new(row, 5)?;
        let mut values = bytes(6)?;
        let mut value_sizes = JoinedNumbers::new(row, 7)?;
        let mut sums = JoinedNumbers::new(row, 8)?;
        while let Some(id) = ids.next()? {
            let cid = split_bytes(&mut cids, cid_sizes.required()?)?;
            let value = split_bytes(&mut values, value_sizes.required()?)?;
            let kind = kinds.required()?;
            let expiry = expiries.optional()?;
            let sum = sums.optional()?;
            checksum::check(&[value], sum, "a pin")?;
            let pin = decode_pin(value)?;
            let has_its_expiry = expiry == expire_at(&pin) || expiry == last_expiry(&pin);
            if cid != pin.cid || kind != i64::from(pin.r#type) || !has_its_expiry {
                return Err(Error::damaged("a pin does not match the columns of its row"));
            }
            self.count += 1;
            self.objects += pin.objects;
            self.sum = self.sum.wrapping_add(sum.unwrap_or(0));
            self.cids = self.cids.wrapping_add(hash_cid(cid, id));
            if let Some(expiry) = expiry {
                self.expiries = self.expiries.wrapping_add(hash_triple(EXPIRY, expiry, id));
            }
            self.allocations = self.allocations.wrapping_add(hash_allocations(&pin, id, holder_numbers)?);
        }
        if !cids.is_empty() || !values.is_empty() { Err(mismatch()) } else { Ok(()) }
    }
}

fn hash_allocations(pin: &types::Pin, id: i64, holder_numbers: &HashMap<Vec<u8>, i64>) -> Result<i64> {
    let mut sum: i64 = 0;
    let allocated = pin.allocations.iter().map(|peer| (0, peer));
    for (leaving, peer) in allocated.chain(pin.leaving.iter().map(|peer| (1, peer))) {
        let number =
            holder_numbers.get(peer).ok_or_else(|| Error::damaged("a holder of a pin is not in the holders table"))?;
        sum = sum.wrapping_add(hash_triple(leaving, *number, id));
    }
    Ok(sum)
}

/// Hashes the index of CIDs and checks its order.
async fn hash_cid_index(connection: &mut SqliteConnection) -> Result<i64> {
    let mut sum: i64 = 0;
    let mut after: Vec<u8> = Vec::new();
    loop {
        let query = sqlx::query(CIDS).bind(after.as_slice()).bind(ROWS_PER_QUERY);
        let row = query.fetch_one(&mut *connection).await.map_err(Error::sqlite(VERIFYING))?;
        let mut bytes = field::<Option<&[u8]>>(&row, 0)?.unwrap_or_default();
        let mut sizes = JoinedNumbers::new(&row, 1)?;
        let mut ids = JoinedNumbers::new(&row, 2)?;
        let mut before: &[u8] = &after;
        while let Some(size) = sizes.next()? {
            let cid = split_bytes(&mut bytes, size)?;
            if cid <= before {
                return Err(Error::damaged("the index of the CIDs is out of order"));
            }
            sum = sum.wrapping_add(hash_cid(cid, ids.required()?));
            before = cid;
        }
        if before == after.as_slice() {
            return Ok(sum);
        }
        after = before.to_vec();
    }
}

/// Hashes the result of a query whose rows are sorted and have three numbers each. `first` is the lowest possible value
/// of the first number.
async fn hash_triples(connection: &mut SqliteConnection, sql: &'static str, first: i64) -> Result<i64> {
    let mut sum: i64 = 0;
    let mut after = (first, i64::MIN, i64::MIN);
    loop {
        let query = sqlx::query(sql).bind(after.0).bind(after.1).bind(after.2).bind(ROWS_PER_QUERY);
        let row = query.fetch_one(&mut *connection).await.map_err(Error::sqlite(VERIFYING))?;
        let mut columns = [JoinedNumbers::new(&row, 0)?, JoinedNumbers::new(&row, 1)?, JoinedNumbers::new(&row, 2)?];
        let before = after;
        let [firsts, seconds, thirds] = &mut columns;
        while let Some(number) = firsts.next()? {
            // The next query starts after the highest row so far.
            let found = (number, seconds.required()?, thirds.required()?);
            after = after.max(found);
            sum = sum.wrapping_add(hash_triple(found.0, found.1, found.2));
        }
        if after == before {
            return Ok(sum);
        }
    }
}

/// Hashes one entry of an index. The hashes are compared only within this process, so a fast hash is enough.
fn hash_triple(leaving: i64, holder: i64, pin: i64) -> i64 {
    let mut hasher = DefaultHasher::new();
    for number in [leaving, holder, pin] {
        hasher.write_i64(number);
    }
    hasher.finish().cast_signed()
}

/// Hashes one entry of the index of CIDs.
fn hash_cid(cid: &[u8], id: i64) -> i64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(cid);
    hasher.write_i64(id);
    hasher.finish().cast_signed()
}
