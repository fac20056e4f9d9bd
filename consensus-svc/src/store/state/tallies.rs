//! Keeps the sums of the pins' sizes in the table `tallies`, in the same transaction as the pins.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use pinfold_proto::storage::Tally;
use pinfold_proto::types::Pin;
use prost::Message as _;
use sqlx::Arguments as _;
use sqlx::sqlite::SqliteConnection;

use super::State;
use super::objects::cid_key;
use super::read::{CHUNK_ROWS, chunk};
use super::rows::{ExistingRow, Rows, decode, decode_pin};
use crate::pinset::tally::{Sign, Subject, Tallies};
use crate::pinset::{Dirty, View};
use crate::store::checksum;
use crate::store::error::{Error, Result};
use crate::store::sqlite::field;

const READING: &str = "read the sizes of the pins";
const ROWS_PER_STATEMENT: usize = 8;

/// The users of the pin objects of some CIDs.
#[derive(Debug, Default)]
pub struct ObjectUsers(HashMap<i64, Vec<String>>);

impl ObjectUsers {
    /// Takes one step in the index for each user, however many objects there are.
    async fn read(connection: &mut SqliteConnection, pins: Vec<&Pin>) -> Result<ObjectUsers> {
        let keys: BTreeSet<i64> = pins.iter().filter(|pin| pin.objects > 0).map(|pin| cid_key(&pin.cid)).collect();
        let mut users = ObjectUsers::default();
        if keys.is_empty() {
            return Ok(users);
        }
        let sql = "WITH RECURSIVE found (pin, owner) AS (
            SELECT value, (SELECT min(user) FROM pin_objects WHERE cid = value) FROM json_each(?)
            UNION ALL SELECT pin, (SELECT min(user) FROM pin_objects WHERE cid = pin AND user > owner)
            FROM found WHERE owner IS NOT NULL) SELECT pin, owner FROM found WHERE owner IS NOT NULL";
        let rows = sqlx::query(sql).bind(serde_json::json!(keys).to_string()).fetch_all(connection).await;
        for row in rows.map_err(Error::sqlite(READING))? {
            users.0.entry(field(&row, 0)?).or_default().push(field(&row, 1)?);
        }
        Ok(users)
    }

    pub fn of(&self, pin: &Pin) -> &[String] {
        if pin.objects == 0 { &[] } else { self.0.get(&cid_key(&pin.cid)).map_or(&[], Vec::as_slice) }
    }
}

/// The change of the sums in one transaction.
pub struct Recount {
    changes: Tallies,
    users: ObjectUsers,
}

impl Recount {
    /// Subtracts the old versions of the changed pins. Must be called before anything is written.
    pub async fn begin(rows: &mut Rows, dirty: &Dirty, loaded: &HashMap<Vec<u8>, ExistingRow>) -> Result<Recount> {
        let old: Vec<&Pin> = dirty.pins.iter().filter_map(|cid| Some(loaded.get(cid)?.pin.as_ref())).collect();
        let users = ObjectUsers::read(&mut rows.connection, old.clone()).await?;
        let mut changes = Tallies::default();
        for pin in old {
            changes.count(Sign::Subtract, pin, users.of(pin));
        }
        Ok(Recount { changes, users })
    }

    /// Adds the new versions, after the pin objects have been written. Writes and returns the sums that have changed.
    pub async fn finish(mut self, rows: &mut Rows, dirty: &Dirty, view: &View, before: &Tallies) -> Result<Tallies> {
        let new: Vec<&Pin> = dirty.pins.iter().filter_map(|cid| view.pins.get(cid)?.as_deref()).collect();
        let has_removed_objects = dirty.objects.values().any(Option::is_none);
        if has_removed_objects && new.iter().any(|pin| pin.objects > 0) {
            rows.flush().await?;
            self.users = ObjectUsers::read(&mut rows.connection, new.clone()).await?;
        } else {
            for object in dirty.objects.values().flatten() {
                self.users.0.entry(cid_key(&object.cid)).or_default().push(object.user.clone());
            }
        }

        for pin in new {
            self.changes.count(Sign::Add, pin, self.users.of(pin));
        }
        let changed = before.changed_by(self.changes);
        rows.put_tallies(&changed).await?;
        Ok(changed)
    }
}

impl Rows {
    async fn put_tallies(&mut self, tallies: &Tallies) -> Result<()> {
        let all: Vec<(&Subject, &Tally)> = tallies.0.iter().collect();
        for rows in all.chunks(ROWS_PER_STATEMENT) {
            let values = vec!["(?,?,?)"; rows.len()].join(",");
            self.write(&format!("INSERT OR REPLACE INTO tallies VALUES {values}"), rows.len(), |arguments| {
                for (subject, tally) in rows {
                    let name = subject.to_bytes();
                    let bytes = tally.encode_to_vec();
                    let sum = checksum::of(&[&name, &bytes]);
                    arguments.add(name)?;
                    arguments.add(bytes)?;
                    arguments.add(sum)?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Reads the sums. A state that was just built or migrated has none, so they are computed from all pins.
    pub async fn load_tallies(&mut self, pin_count: u64) -> Result<Tallies> {
        let rows = sqlx::query("SELECT name, v, sum FROM tallies").fetch_all(&mut self.connection).await;
        let mut tallies = Tallies::default();
        for row in rows.map_err(Error::sqlite(READING))? {
            let name: &[u8] = field(&row, 0)?;
            let bytes: &[u8] = field(&row, 1)?;
            checksum::check(&[name, bytes], field(&row, 2)?, "a sum of sizes")?;
            let subject = Subject::from_bytes(name).ok_or_else(|| Error::damaged("a sum of sizes has no subject"))?;
            tallies.0.insert(subject, decode(bytes, "a sum of sizes")?);
        }
        if tallies.0.is_empty() && pin_count > 0 {
            tallies = count_all(&mut self.connection).await?;
            self.begin().await?;
            self.put_tallies(&tallies).await?;
            self.write("COMMIT", 0, |_| Ok(())).await?;
            self.flush().await?;
        }
        Ok(tallies)
    }
}

async fn count_all(connection: &mut SqliteConnection) -> Result<Tallies> {
    let mut tallies = Tallies::default();
    let mut next = Some(Vec::new());
    while let Some(after) = next {
        let read = chunk(connection, &after, CHUNK_ROWS, 0).await?;
        let pins = read.pins.iter().map(|bytes| decode_pin(bytes)).collect::<Result<Vec<Pin>>>()?;
        let users = ObjectUsers::read(connection, pins.iter().collect()).await?;
        for pin in &pins {
            tallies.count(Sign::Add, pin, users.of(pin));
        }
        next = read.next;
    }
    Ok(tallies)
}

impl State {
    pub fn tallies(&self) -> Arc<Tallies> {
        self.shared.tallies.lock().clone()
    }

    pub async fn object_users(&self, pins: Vec<&Pin>) -> Result<ObjectUsers> {
        ObjectUsers::read(&mut *self.reader().await?, pins).await
    }

    /// Computes the sums from all pins.
    #[cfg(test)]
    pub async fn count_all(&self) -> Result<Tallies> {
        count_all(&mut *self.reader_for_scan().await?).await
    }
}
