//! Stores the pin objects of the Pinning Service API.
//!
//! - `pin_objects` contains the objects, ordered by ID, which is their creation time.
//! - `pin_object_words` is a full-text index for all other search conditions. Each object has a word for its user, its
//!   CID, its name and each metadata entry. These words are hashes, because users can choose any text. There is also a
//!   word for each part of the name with one to four characters.
//! - `pin_objects_by_cid` finds the objects of many CIDs, for which the full-text index would be slow.
//! - `pin_object_counts` has the number of objects of each user.
//!
//! [`super::object_search`] describes how searches use these indexes.

use std::collections::{BTreeSet, HashMap};

use pinfold_proto::types::{KeyValue, PinObject};
use prost::Message as _;
use sqlx::sqlite::SqliteConnection;
use sqlx::{Arguments as _, Row as _};

use super::State;
use super::columns::{JoinedNumbers, mismatch, split_bytes};
use super::rows::{Rows, decode, value};
use crate::store::checksum;
use crate::store::error::{Error, Result};
use crate::store::sqlite::{MAX_ROWS, field};

const READING: &str = "read the pin objects";
/// Maximum length of the parts of names in the full-text index.
pub const PART_CHARS: usize = 4;
const ROWS_PER_QUERY: usize = 1000;

/// Converts text to lower case, one character at a time. If a name contains a search text, the converted name therefore
/// also contains the converted search text.
pub fn fold(text: &str) -> String {
    text.chars().flat_map(char::to_lowercase).collect()
}

/// Returns the hash that represents a CID in the column `cid`.
pub fn cid_key(cid: &[u8]) -> i64 {
    checksum::of(&[cid])
}

/// Returns the word that represents a property of an object in the full-text index.
fn word(kind: char, parts: &[&[u8]]) -> String {
    format!("{kind}{:016x}", checksum::of(parts))
}

pub fn user_word(user: &str) -> String {
    word('u', &[user.as_bytes()])
}

pub fn cid_word(cid: &[u8]) -> String {
    word('c', &[cid])
}

pub fn meta_word(entry: &KeyValue) -> String {
    word('m', &[entry.key.as_bytes(), entry.value.as_bytes()])
}

pub fn name_word(name: &str) -> String {
    word('n', &[name.as_bytes()])
}

pub fn folded_word(folded: &str) -> String {
    word('f', &[folded.as_bytes()])
}

/// Returns the word that finds an object by its CID and by the log entry that added it.
fn revision_word(cid: &[u8], revision: u64) -> String {
    word('r', &[cid, &revision.to_be_bytes()])
}

/// Returns a word for each part of a text that has `length` characters.
pub fn part_words(folded: &str, length: usize) -> impl Iterator<Item = String> {
    let chars: Vec<char> = folded.chars().collect();
    let word = |part: &[char]| format!("p{}", hex::encode(part.iter().collect::<String>()));
    chars.windows(length).map(word).collect::<Vec<String>>().into_iter()
}

/// Returns all words of an object, as the full-text index stores them.
fn words_of(object: &PinObject, folded: &str) -> String {
    let mut words: BTreeSet<String> = object.meta.iter().map(meta_word).collect();
    words.extend([user_word(&object.user), cid_word(&object.cid), revision_word(&object.cid, object.revision)]);
    words.extend([name_word(&object.name), folded_word(folded)]);
    words.extend((1..=PART_CHARS).flat_map(|length| part_words(folded, length)));
    words.into_iter().collect::<Vec<String>>().join(" ")
}

impl Rows {
    pub async fn put_objects<'a>(&mut self, objects: impl Iterator<Item = &'a PinObject>) -> Result<()> {
        let objects: Vec<(&PinObject, String)> = objects.map(|object| (object, fold(&object.name))).collect();
        let statements = self.statements.clone();
        for chunk in objects.chunks(MAX_ROWS) {
            let statement = statements.objects.insert.text(chunk.len());
            self.write(statement, chunk.len(), |arguments| {
                for (object, folded) in chunk {
                    let bytes = object.encode_to_vec();
                    let sum = checksum::of(&[&bytes]);
                    arguments.add(object.id)?;
                    arguments.add(cid_key(&object.cid))?;
                    arguments.add(object.user.as_str())?;
                    arguments.add(object.name.as_str())?;
                    arguments.add(folded.as_str())?;
                    arguments.add(bytes)?;
                    arguments.add(sum)?;
                }
                Ok(())
            })
            .await?;
            let statement = statements.objects.insert_words.text(chunk.len());
            self.write(statement, chunk.len(), |arguments| {
                for (object, folded) in chunk {
                    arguments.add(object.id)?;
                    arguments.add(words_of(object, folded))?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    pub async fn delete_objects(&mut self, ids: &[i64]) -> Result<()> {
        let statements = self.statements.clone();
        for chunk in ids.chunks(MAX_ROWS) {
            self.write(statements.objects.delete.text(chunk.len()), chunk.len(), |arguments| {
                chunk.iter().try_for_each(|id| arguments.add(*id))
            })
            .await?;
        }
        Ok(())
    }
}

impl State {
    /// Returns the objects with these IDs. IDs without an object are ignored.
    pub async fn objects_by_id(&self, ids: &[i64]) -> Result<HashMap<i64, PinObject>> {
        let mut found = HashMap::with_capacity(ids.len());
        if ids.is_empty() {
            return Ok(found);
        }
        let mut reader = self.reader().await?;
        for id in ids {
            let query = sqlx::query("SELECT v, sum FROM pin_objects WHERE id = ?").bind(id);
            let row = query.fetch_optional(&mut *reader).await.map_err(|error| self.unreadable(error))?;
            if let Some(row) = row {
                found.insert(*id, decode(value(&row, "a pin object")?, "a pin object")?);
            }
        }
        Ok(found)
    }

    /// Returns other objects with the same user and CID: the oldest one, and then the newest few in their order.
    pub async fn objects_beside(&self, object: &PinObject) -> Result<Vec<PinObject>> {
        let sql = "WITH others AS NOT MATERIALIZED \
                     (SELECT id FROM pin_objects INDEXED BY pin_objects_by_cid_and_user WHERE cid = ? AND user = ? AND id != ?) \
                   SELECT * FROM (SELECT id FROM others ORDER BY id LIMIT 1) \
                   UNION SELECT * FROM (SELECT id FROM others ORDER BY id DESC LIMIT 16) ORDER BY 1";
        let query = sqlx::query_scalar(sql).bind(cid_key(&object.cid)).bind(&object.user).bind(object.id);
        let ids: Vec<i64> =
            query.fetch_all(&mut *self.reader().await?).await.map_err(|error| self.unreadable(error))?;
        let mut found = self.objects_by_id(&ids).await?;
        Ok(ids.iter().filter_map(|id| found.remove(id)).filter(|other| other.cid == object.cid).collect())
    }

    /// Returns the IDs of those objects from a backup that exist. One that has got another ID is recognised by its
    /// labels, once there are also as many further objects with these labels as it has twins.
    pub async fn restored_objects(&self, saved: &[(PinObject, u32)]) -> Result<Vec<i64>> {
        let ids: Vec<i64> = saved.iter().map(|(object, _)| object.id).collect();
        let by_id = self.objects_by_id(&ids).await?;
        let mut restored = Vec::new();
        for (object, twins) in saved {
            let has_kept_id = by_id.get(&object.id).is_some_and(|found| found.cid == object.cid);
            if has_kept_id || self.count_alike(object).await? > *twins {
                restored.push(object.id);
            }
        }
        Ok(restored)
    }

    /// Counts the objects with the same user, CID, name and metadata, among at most a thousand.
    async fn count_alike(&self, object: &PinObject) -> Result<u32> {
        let mut reader = self.reader().await?;
        let sql = "SELECT v, sum FROM pin_objects INDEXED BY pin_objects_by_cid \
                   WHERE cid = ? AND user = ? AND name = ? LIMIT 1000";
        let query = sqlx::query(sql).bind(cid_key(&object.cid)).bind(&object.user).bind(&object.name);
        let mut count = 0;
        for row in query.fetch_all(&mut *reader).await.map_err(|error| self.unreadable(error))? {
            let found: PinObject = decode(value(&row, "a pin object")?, "a pin object")?;
            count += u32::from(found.cid == object.cid && found.meta == object.meta);
        }
        Ok(count)
    }

    /// Returns the object that the log entry `revision` has added for this CID, unless it has been removed.
    pub async fn object_added_by(&self, revision: u64, cid: &[u8]) -> Result<Option<PinObject>> {
        let mut reader = self.reader().await?;
        let sql = "SELECT v, sum FROM pin_object_words CROSS JOIN pin_objects ON id = pin_object_words.rowid \
                   WHERE pin_object_words MATCH ?";
        let query = sqlx::query(sql).bind(revision_word(cid, revision));
        let row = query.fetch_optional(&mut *reader).await.map_err(|error| self.unreadable(error))?;
        row.map(|row| decode(value(&row, "a pin object")?, "a pin object")).transpose()
    }
}

/// Counts the objects of one user, or of all users.
pub async fn count(connection: &mut SqliteConnection, user: Option<&str>) -> std::result::Result<u64, sqlx::Error> {
    let sql = "SELECT coalesce(sum(n), 0) FROM pin_object_counts WHERE ?1 IS NULL OR user = ?1";
    Ok(sqlx::query(sql).bind(user).fetch_one(connection).await?.get::<i64, _>(0) as u64)
}

/// Lists objects whose ID is above `after`, oldest first. The list is empty if there are no further objects.
pub async fn objects_after(connection: &mut SqliteConnection, after: i64, limit: usize) -> Result<Vec<PinObject>> {
    let sql = "SELECT CAST(group_concat(v, '') AS BLOB), group_concat(length(v)), group_concat(coalesce(sum, '')) \
               FROM (SELECT v, sum FROM pin_objects WHERE id > ? ORDER BY id LIMIT +?)";
    let row = sqlx::query(sql).bind(after).bind(limit as i64).fetch_one(connection).await;
    let row = row.map_err(Error::sqlite(READING))?;
    let mut values = field::<Option<&[u8]>>(&row, 0)?.unwrap_or_default();
    let mut sizes = JoinedNumbers::new(&row, 1)?;
    let mut sums = JoinedNumbers::new(&row, 2)?;
    let mut objects = Vec::with_capacity(limit);
    while let Some(size) = sizes.next()? {
        let value = split_bytes(&mut values, size)?;
        checksum::check(&[value], sums.optional()?, "a pin object")?;
        objects.push(decode(value, "a pin object")?);
    }
    if values.is_empty() { Ok(objects) } else { Err(mismatch()) }
}

/// Verifies all objects and their number. `expected` is the number of objects according to the pins.
pub async fn verify(connection: &mut SqliteConnection, expected: u64) -> Result<()> {
    let mut counts: HashMap<String, i64> = HashMap::new();
    let mut after = 0;
    loop {
        let objects = objects_after(connection, after, ROWS_PER_QUERY).await?;
        let Some(last) = objects.last() else { break };
        after = last.id;
        for object in objects {
            *counts.entry(object.user).or_default() += 1;
        }
    }
    let found = counts.values().sum::<i64>() as u64;
    let rows = sqlx::query("SELECT user, n FROM pin_object_counts WHERE n <> 0").fetch_all(connection).await;
    let rows = rows.map_err(Error::sqlite(READING))?;
    let stored: Result<HashMap<String, i64>> = rows.iter().map(|row| Ok((field(row, 0)?, field(row, 1)?))).collect();
    if found != expected || stored? != counts {
        return Err(Error::damaged(format!("wrong number of pin objects (found {found}, expected {expected})")));
    }
    Ok(())
}
