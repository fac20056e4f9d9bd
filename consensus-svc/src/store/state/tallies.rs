//! Keeps the sums of the pins' sizes in the table `tallies`, in the same transaction as the pins.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::Tally;
use pinfold_proto::types::Pin;
use prost::Message as _;
use sqlx::Arguments as _;
use sqlx::sqlite::SqliteConnection;

use super::State;
use super::objects::cid_key;
use super::read::{CHUNK_ROWS, chunk};
use super::rows::{ExistingRow, Rows, decode, decode_pin, expire_at, last_expiry};
use crate::pinset::owners::{UserObjects, has_unattributed_objects};
use crate::pinset::tally::{Sign, Subject, Tallies};
use crate::pinset::{Dirty, View};
use crate::store::checksum;
use crate::store::error::{Error, Result};
use crate::store::sqlite::field;

const READING: &str = "read the sizes of the pins";
const ROWS_PER_STATEMENT: usize = 8;

/// The users of the pin objects of some pins that do not list them.
#[derive(Debug, Default)]
pub struct ObjectUsers(HashMap<i64, Vec<String>>);

impl ObjectUsers {
    /// Takes one step in the index for each user, however many objects there are.
    async fn read(connection: &mut SqliteConnection, pins: Vec<&Pin>) -> Result<ObjectUsers> {
        let unattributed = pins.iter().filter(|pin| has_unattributed_objects(pin));
        let keys: BTreeSet<i64> = unattributed.map(|pin| cid_key(&pin.cid)).collect();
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
    pub async fn begin(rows: &mut Rows, dirty: &Dirty, loaded: &HashMap<CidBytes, ExistingRow>) -> Result<Recount> {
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

    /// Reads the sums. A state that was just built or migrated has none, so they are computed from all pins. This
    /// also corrects the expiry times of format 6.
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
            let expiries;
            (tallies, expiries) = count_all(&mut self.connection).await?;
            self.begin().await?;
            for (cid, seconds) in expiries {
                self.write("UPDATE pins SET expire_at = ? WHERE cid = ?", 1, |arguments| {
                    arguments.add(seconds)?;
                    arguments.add(cid)
                })
                .await?;
            }
            self.put_tallies(&tallies).await?;
            self.write("COMMIT", 0, |_| Ok(())).await?;
            self.flush().await?;
        }
        Ok(tallies)
    }
}

/// The CIDs of the pins whose requests expire at different times, each with the first time.
type Expiries = Vec<(Vec<u8>, Option<i64>)>;

async fn count_all(connection: &mut SqliteConnection) -> Result<(Tallies, Expiries)> {
    let mut expiries = Expiries::new();
    let mut tallies = Tallies::default();
    let mut next = Some(Vec::new());
    while let Some(after) = next {
        let read = chunk(connection, &after, CHUNK_ROWS, 0).await?;
        let pins = read.pins.iter().map(|bytes| decode_pin(bytes)).collect::<Result<Vec<Pin>>>()?;
        let users = ObjectUsers::read(connection, pins.iter().collect()).await?;
        for pin in &pins {
            tallies.count(Sign::Add, pin, users.of(pin));
            if expire_at(pin) != last_expiry(pin) {
                expiries.push((pin.cid.clone(), expire_at(pin)));
            }
        }
        next = read.next;
    }
    Ok((tallies, expiries))
}

impl State {
    pub fn tallies(&self) -> Arc<Tallies> {
        self.shared.tallies.lock().clone()
    }

    pub async fn object_users(&self, pins: Vec<&Pin>) -> Result<ObjectUsers> {
        ObjectUsers::read(&mut *self.reader().await?, pins).await
    }

    /// Counts the pin objects of a CID by their users. The user with the oldest object comes first.
    pub async fn objects_by_user(&self, cid: &[u8]) -> Result<Vec<UserObjects>> {
        let sql = "SELECT min(id), count(*) FROM pin_objects WHERE cid = ? GROUP BY user ORDER BY 1";
        let rows = sqlx::query(sql).bind(cid_key(cid)).fetch_all(&mut *self.reader().await?).await;
        let rows = rows.map_err(|error| self.unreadable(error))?;
        let ids = rows.iter().map(|row| field(row, 0)).collect::<Result<Vec<i64>>>()?;
        let mut objects = self.objects_by_id(&ids).await?;
        let mut counted = Vec::new();
        for (row, id) in rows.iter().zip(ids) {
            let count = field::<i64>(row, 1)?.cast_unsigned();
            counted.extend(objects.remove(&id).map(|oldest| UserObjects { oldest, count }));
        }
        Ok(counted)
    }

    /// Computes the sums from all pins.
    #[cfg(test)]
    pub async fn count_all(&self) -> Result<Tallies> {
        Ok(count_all(&mut *self.reader_for_scan().await?).await?.0)
    }
}
