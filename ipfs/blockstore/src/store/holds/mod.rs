//! A hold keeps blocks that have no pin, such as those of one upload. It has links to the tops of what it keeps.
//!
//! An [`OpenHold`] ends when it is dropped, or with the process. A hold with a row in the table `holds` lasts until the
//! owner of the store ends it. Changes of the table that arrive during a transaction share the next one.

mod measuring;
mod open;
mod unfinished;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pinfold_base::Privacy;
use pinfold_base::{Cid, PinMode};
use serde_json::json;
use tokio::sync::{mpsc, oneshot};

pub use self::measuring::{KeptSizes, UnpinnedSums};
pub(super) use self::open::{FIRST_ID, OpenHolds};
pub use self::open::{Holding, OpenHold};
pub use self::unfinished::UnfinishedUpload;
pub(super) use self::unfinished::Uploads;
use super::{Shared, Store, closed};
use crate::database::{contradiction, set, setting};
use crate::graph::{Node, Release, Writing, for_list, list};
use crate::{Result, StoreError};

/// Maximum number of requests in one transaction, and of holds in one page.
const AT_ONCE: usize = 256;

/// How far an upload has come. The numbers are stored, and the SQL statements contain them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// It runs or is interrupted, and can be continued.
    Unfinished = 0,
    /// It waits for its pin.
    #[default]
    Waiting = 1,
    /// Its pin has been accepted, but the store may not have it yet.
    Pinned = 2,
    /// It has no pin, and was made in the way of 0.5.0, without a record outside of the store.
    Unrecorded = 3,
    /// It has no pin, and stays only if it turns out to have a record.
    Provisional = 4,
    /// It has no pin, and must get a record if it has none.
    Unconfirmed = 5,
    Recorded = 6,
    /// It holds nothing any more, but its record may not say so yet.
    Ended = 7,
}

impl Stage {
    pub const ALL: [Stage; 8] = [
        Stage::Unfinished,
        Stage::Waiting,
        Stage::Pinned,
        Stage::Unrecorded,
        Stage::Provisional,
        Stage::Unconfirmed,
        Stage::Recorded,
        Stage::Ended,
    ];
    /// The stages of uploads that are held without a pin.
    pub const UNPINNED: [Stage; 4] = [Stage::Unrecorded, Stage::Provisional, Stage::Unconfirmed, Stage::Recorded];
}

/// A row of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hold {
    /// Later holds have higher IDs, and no ID is used again.
    pub id: u64,
    pub stage: Stage,
    /// The running time at which it began.
    pub since: i64,
    /// Whether it has no time limit.
    pub is_kept: bool,
    /// Whether all the blocks that it keeps have been there. If one of them is missing, it has been lost.
    pub is_closed: bool,
    pub user: String,
    pub bytes: u64,
    /// The owner of the store decides what these two mean in each stage.
    pub number: u64,
    pub note: Vec<u8>,
}

type Columns = (i64, u8, i64, bool, bool, String, i64, i64, Vec<u8>);

impl Hold {
    /// The hold of an upload that waits for the pins of these roots, which are its note.
    pub fn waiting(roots: &[Cid], since: i64) -> Hold {
        Hold { stage: Stage::Waiting, since, note: roots.iter().flat_map(Cid::to_bytes).collect(), ..Hold::default() }
    }

    fn of((id, stage, since, is_kept, is_closed, user, bytes, number, note): Columns) -> sqlx::Result<Hold> {
        let stage = *Stage::ALL.get(stage as usize).ok_or_else(|| contradiction("a hold has an invalid stage"))?;
        let [id, bytes, number] = [id, bytes, number].map(i64::cast_unsigned);
        Ok(Hold { id, stage, since, is_kept, is_closed, user, bytes, number, note })
    }

    fn to_json(&self) -> serde_json::Value {
        let Hold { id, stage, since, is_kept, is_closed, user, bytes, number, note } = self;
        let [bytes, number] = [bytes, number].map(|value| value.cast_signed());
        json!([id, *stage as u8, since, is_kept, is_closed, user, bytes, number, hex::encode(note)])
    }
}

enum Change {
    /// Writes the row, and adds links to it.
    Save(Hold, Vec<Node>, Privacy),
    /// Writes those of the rows that exist and have not ended.
    Update(Vec<Hold>),
    End(Vec<u64>, Release),
    /// Deletes rows, but no links.
    Forget(Vec<u64>),
}

pub(super) struct Request {
    changes: Vec<Change>,
    /// Receives whether the privacy of all blocks follows the changes already.
    answer: oneshot::Sender<Result<bool>>,
}

impl Store {
    /// Holds the DAGs below `roots`, and returns the ID of the hold when it is on disk. It gets a new ID if it has none.
    /// The hold `replaced` ends in the same step.
    pub async fn save_hold(
        &self,
        mut hold: Hold,
        roots: &[Cid],
        privacy: Privacy,
        replaced: Option<&OpenHold>,
    ) -> Result<u64> {
        hold.id = self.shared.open_holds.use_id(hold.id);
        let id = hold.id;
        let nodes = roots.iter().flat_map(|root| Node::roots(root, PinMode::Recursive)).collect();
        let mut changes = vec![Change::Save(hold, nodes, privacy)];
        changes.extend(replaced.map(|open| Change::End(vec![open.id()], Release::Unwanted)));
        self.change_holds(changes).await?;
        if let Some(open) = replaced {
            open.needs_no_release.store(true, Ordering::Relaxed);
        }
        Ok(id)
    }

    /// Changes holds, unless they have ended.
    pub async fn update_holds(&self, holds: Vec<Hold>) -> Result<()> {
        self.change_holds(vec![Change::Update(holds)]).await
    }

    /// Moves a hold from [`Stage::Waiting`] to [`Stage::Pinned`], with this number. It waits for up to `delay`, because
    /// the pin will need a sync anyway.
    pub async fn set_pinned(&self, id: u64, number: u64, delay: Duration) -> Result<()> {
        let update = sqlx::query("UPDATE holds SET stage = 2, number = ? WHERE id = ? AND stage = 1");
        let update = update.bind(number.cast_signed()).bind(id.cast_signed());
        self.shared.run("record an upload", update.execute(&self.shared.database.writer)).await?;
        self.shared.run("record an upload", self.shared.database.sync_soon(delay)).await
    }

    /// The blocks of these holds become garbage, unless something else needs them. A hold that may have a record stays
    /// in [`Stage::Ended`] until it is forgotten.
    pub async fn end_holds(&self, ids: &[u64], why: Release) -> Result<()> {
        let mut ended = self.change_holds(vec![Change::End(ids.to_vec(), why)]).await;
        if matches!(ended, Err(StoreError::DiskFull(_))) && self.use_reserve() {
            ended = self.change_holds(vec![Change::End(ids.to_vec(), why)]).await;
        }
        ended
    }

    /// Deletes the rows of holds that have ended.
    pub async fn forget_holds(&self, ids: &[u64]) -> Result<()> {
        self.change_holds(vec![Change::Forget(ids.to_vec())]).await
    }

    async fn change_holds(&self, changes: Vec<Change>) -> Result<()> {
        let makes_public = changes.iter().any(|change| matches!(change, Change::Save(_, _, Privacy::Public)));
        let (answer, answered) = oneshot::channel();
        self.hold_changes.send(Request { changes, answer }).await.map_err(|_| closed())?;
        let has_privacy = answered.await.map_err(|_| closed())??;
        self.shared.run("record an upload", self.shared.database.sync()).await?;
        if makes_public && !has_privacy {
            self.settle_privacy().await?;
        }
        Ok(())
    }

    /// Returns some of the holds in a stage whose IDs are above `after`, the oldest first.
    pub async fn holds_after(&self, stage: Stage, after: u64) -> Result<Vec<Hold>> {
        let query = sqlx::query_as("SELECT * FROM holds WHERE stage = ? AND id > ? ORDER BY id LIMIT +?");
        self.read_holds(query.bind(stage as u8).bind(after.cast_signed()).bind(AT_ONCE as i64)).await
    }

    /// Returns those of the holds that have a row.
    pub async fn holds(&self, ids: &[u64]) -> Result<Vec<Hold>> {
        let query = sqlx::query_as("SELECT h.* FROM json_each(?) j CROSS JOIN holds h ON h.id = j.value");
        self.read_holds(query.bind(json!(ids).to_string())).await
    }

    async fn read_holds(
        &self,
        query: sqlx::query::QueryAs<'_, sqlx::Sqlite, Columns, sqlx::sqlite::SqliteArguments>,
    ) -> Result<Vec<Hold>> {
        let work = async { query.fetch_all(&self.shared.database.readers).await?.into_iter().map(Hold::of).collect() };
        self.shared.run("list uploads", work).await
    }

    /// Returns the stages in which there are holds.
    pub async fn stages(&self) -> Result<Vec<Stage>> {
        let query =
            "SELECT value FROM json_each('[0,1,2,3,4,5,6,7]') WHERE EXISTS (SELECT 1 FROM holds WHERE stage = value)";
        let query = sqlx::query_scalar(query).fetch_all(&self.shared.database.readers);
        let numbers: Vec<u8> = self.shared.run("list uploads", query).await?;
        Ok(numbers.into_iter().map(|number| Stage::ALL[usize::from(number)]).collect())
    }

    /// Returns the roots whose DAGs are what a hold keeps, with CID version 1.
    pub async fn tops(&self, hold: u64) -> Result<Vec<Cid>> {
        let query = "SELECT child, hash FROM links CROSS JOIN blocks b ON b.id = child / 8 WHERE parent = -?";
        let query = sqlx::query_as(query).bind(hold.cast_signed()).fetch_all(&self.shared.database.readers);
        let rows: Vec<(i64, Vec<u8>)> = self.shared.run("list the blocks of an upload", query).await?;
        Ok(rows.into_iter().filter_map(|(id, hash)| Node::cid(id, hash)).collect())
    }

    /// Reads a number that the owner of the store keeps beside the holds. It is 0 until it is set, and after a rebuild.
    pub async fn mark(&self, name: &str) -> Result<i64> {
        let work = async { setting(&mut *self.shared.database.readers.acquire().await?, name).await };
        self.shared.run("read the index", work).await
    }

    pub async fn set_mark(&self, name: &str, value: i64) -> Result<()> {
        let work = async {
            set(&mut *self.shared.database.writer.acquire().await?, name, value).await?;
            self.shared.database.sync().await
        };
        self.shared.run("write the index", work).await
    }
}

pub(super) async fn write_all(shared: Arc<Shared>, mut queue: mpsc::Receiver<Request>) {
    let mut requests = Vec::with_capacity(AT_ONCE);
    while queue.recv_many(&mut requests, AT_ONCE).await > 0 {
        let work = async {
            let mut writing = shared.begin().await?;
            for change in requests.iter().flat_map(|request| &request.changes) {
                write(&shared, &mut writing, change).await?;
            }
            Ok(shared.commit_unsynced(writing).await?.has_own_privacy)
        };
        let outcome = shared.run("record an upload", work).await;
        for request in requests.drain(..) {
            // The caller may be gone.
            let _ = request.answer.send(outcome.clone());
        }
    }
}

/// Saves the hold of an upload that waits for the pin of its only root.
pub(super) async fn save_waiting(
    shared: &Shared,
    writing: &mut Writing,
    id: u64,
    root: &Cid,
    privacy: Privacy,
) -> sqlx::Result<()> {
    let hold = Hold { id: shared.open_holds.use_id(id), ..Hold::waiting(&[*root], shared.clock.time()) };
    write(shared, writing, &Change::Save(hold, Node::roots(root, PinMode::Recursive), privacy)).await
}

async fn write(shared: &Shared, writing: &mut Writing, change: &Change) -> sqlx::Result<()> {
    const SAVE: &str = "INSERT OR REPLACE INTO holds SELECT value ->> 0, value ->> 1, value ->> 2, value ->> 3,
        value ->> 4, value ->> 5, value ->> 6, value ->> 7, unhex(value ->> 8) FROM json_each(?)";
    const UPDATE: &str = "UPDATE holds SET stage = value ->> 1, since = value ->> 2, is_kept = value ->> 3,
        is_closed = value ->> 4, user = value ->> 5, bytes = value ->> 6, number = value ->> 7, note = unhex(value ->> 8)
        FROM json_each(?) WHERE holds.id = value ->> 0 AND stage != 7";
    const END: &str = "UPDATE holds SET stage = 7 WHERE id IN (SELECT value FROM json_each(?)) AND +stage >= 4;
        DELETE FROM holds WHERE id IN (SELECT value FROM json_each(?)) AND +stage < 4";
    const FORGET: &str = "DELETE FROM holds WHERE id IN (SELECT value FROM json_each(?))";

    match change {
        Change::Save(hold, roots, privacy) => {
            for_list(writing, SAVE, &json!([hold.to_json()]).to_string()).await?;
            let links: Vec<(i64, &Node)> = roots.iter().map(|root| (-hold.id.cast_signed(), root)).collect();
            writing.link_holders(&links, *privacy).await?;
        }
        Change::Update(holds) => {
            let rows: Vec<_> = holds.iter().map(Hold::to_json).collect();
            for_list(writing, UPDATE, &json!(rows).to_string()).await?;
        }
        Change::End(ids, why) => {
            let ids: Vec<i64> = ids.iter().map(|id| id.cast_signed()).collect();
            writing.release_holds(&ids, *why, &shared.clock).await?;
            sqlx::query(END).bind(list(&ids)).bind(list(&ids)).execute(&mut **writing).await?;
        }
        Change::Forget(ids) => drop(for_list(writing, FORGET, &json!(ids).to_string()).await?),
    }
    Ok(())
}
