//! The pins of the node. A pin holds its blocks from its first attempt on. Changes that arrive during a transaction
//! share the next one, and look-ups share queries in the same way.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pinfold_base::ids::cid_from_bytes;
use pinfold_base::{Cid, PinMode};
use pinfold_base::{Exposure, Privacy};
use serde_json::json;
use sqlx::SqliteConnection;
use tokio::sync::{mpsc, oneshot};

use super::{QUICK_LINKS, Shared, Store, closed};
use crate::graph::{Node, Release, Writing, for_list, hex_list, list};
use crate::{PinState, Result, StoreError};

/// Maximum number of requests in one transaction or query.
const AT_ONCE: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PinRow {
    pub cid: Cid,
    /// The mode of the finished pin.
    pub pinned: Option<PinMode>,
    /// The mode of the unfinished pin.
    pub pinning: Option<PinMode>,
    pub exposure: Exposure,
}

#[derive(Clone, Copy)]
enum Step {
    Started(PinMode),
    /// Started, and also done if the DAG is whole.
    Tried(PinMode),
    Done(PinMode),
    /// Started and done at once.
    Pinned(PinMode),
    Removed,
    /// Changes only the exposure.
    Exposed,
}

pub(super) struct Change {
    cid: Cid,
    step: Step,
    /// Only a new pin and [`Step::Exposed`] use this, because a pin attempt may not know of the newest change.
    exposure: Exposure,
    /// Receives whether the pin exists afterwards.
    answer: oneshot::Sender<Result<bool>>,
}

pub(super) type Lookup = (Cid, oneshot::Sender<Result<Option<PinRow>>>);
/// `id`, `cid`, `mode`, `pinning` and `exposure` of the table `pins`.
type Columns = (i64, Vec<u8>, i64, i64, i64);

impl PinRow {
    pub fn state(&self) -> PinState {
        match self.pinned {
            None => PinState::NotPinned,
            Some(PinMode::Direct) => PinState::Direct,
            Some(PinMode::Recursive) => PinState::Recursive,
        }
    }

    pub(super) fn of((id, cid, mode, pinning, exposure): Columns) -> sqlx::Result<(i64, PinRow)> {
        let cid = cid_from_bytes(&cid).map_err(|error| sqlx::Error::Decode(error.into()))?;
        let exposure = Exposure::of_number(exposure);
        Ok((id, PinRow { cid, pinned: mode_of(mode), pinning: mode_of(pinning), exposure }))
    }

    /// The nodes to which the pin has links, each with the privacy of its link.
    pub(super) fn roots(&self) -> Vec<(Node, Privacy)> {
        let Some(mode) = wider(self.pinned, self.pinning) else { return Vec::new() };
        let public = self.exposure.public_mode(mode).map(|mode| Node::roots(&self.cid, mode)).unwrap_or_default();
        let mut private = Node::roots(&self.cid, mode);
        private.retain(|node| !public.contains(node));
        let private = private.into_iter().map(|node| (node, Privacy::Private));
        public.into_iter().map(|node| (node, Privacy::Public)).chain(private).collect()
    }
}

fn mode_of(number: i64) -> Option<PinMode> {
    match number {
        1 => Some(PinMode::Direct),
        2 => Some(PinMode::Recursive),
        _ => None,
    }
}

fn number_of(mode: Option<PinMode>) -> i64 {
    match mode {
        None => 0,
        Some(PinMode::Direct) => 1,
        Some(PinMode::Recursive) => 2,
    }
}

fn wider(one: Option<PinMode>, other: Option<PinMode>) -> Option<PinMode> {
    std::cmp::max_by_key(one, other, |mode| number_of(*mode))
}

impl Step {
    fn apply(self, cid: Cid, asked: Exposure, row: Option<PinRow>) -> Option<PinRow> {
        let exposure = row.map_or(asked, |row| row.exposure);
        let pinned = row.and_then(|row| row.pinned);
        let pinning = row.and_then(|row| row.pinning);
        match self {
            Step::Started(mode) | Step::Tried(mode) => Some(PinRow { cid, pinned, pinning: Some(mode), exposure }),
            // The blocks were not held all the time, because the pin has been removed or narrowed.
            Step::Done(mode) if number_of(wider(pinned, pinning)) < number_of(Some(mode)) => row,
            Step::Done(mode) | Step::Pinned(mode) => {
                Some(PinRow { cid, pinned: wider(pinned, Some(mode)), pinning: None, exposure })
            }
            Step::Removed => None,
            Step::Exposed => row.map(|row| PinRow { exposure: asked, ..row }),
        }
    }
}

impl Store {
    /// Records an unfinished pin. A pin that exists keeps its exposure.
    pub async fn pin_started(&self, cid: &Cid, mode: PinMode, exposure: Exposure) -> Result<()> {
        self.change(cid, Step::Started(mode), exposure).await?;
        Ok(())
    }

    /// The same, but finishes the pin at once if its DAG is [whole](super::Presence::Whole), as after an upload. Returns
    /// whether it has.
    pub async fn try_pin(&self, cid: &Cid, mode: PinMode, exposure: Exposure) -> Result<bool> {
        self.change(cid, Step::Tried(mode), exposure).await
    }

    /// Marks a pin as finished. Returns false if the pin was removed in the meantime.
    pub async fn pin_done(&self, cid: &Cid, mode: PinMode) -> Result<bool> {
        self.change(cid, Step::Done(mode), Exposure::Nothing).await
    }

    /// Records a finished pin that needs no blocks.
    pub async fn pinned(&self, cid: &Cid, mode: PinMode, exposure: Exposure) -> Result<()> {
        self.change(cid, Step::Pinned(mode), exposure).await?;
        Ok(())
    }

    /// Removes a finished or unfinished pin. Succeeds even if the pin does not exist.
    pub async fn pin_removed(&self, cid: &Cid) -> Result<()> {
        self.change_in_any_case(cid, Step::Removed, Exposure::Nothing).await
    }

    /// Does nothing if the pin does not exist. A large pin obeys only after [`settle_privacy`](Store::settle_privacy).
    pub async fn set_exposure(&self, cid: &Cid, exposure: Exposure) -> Result<()> {
        self.change_in_any_case(cid, Step::Exposed, exposure).await
    }

    async fn change_in_any_case(&self, cid: &Cid, step: Step, exposure: Exposure) -> Result<()> {
        let mut changed = self.change(cid, step, exposure).await;
        if matches!(changed, Err(StoreError::DiskFull(_))) && self.use_reserve() {
            changed = self.change(cid, step, exposure).await;
        }
        changed?;
        Ok(())
    }

    async fn change(&self, cid: &Cid, step: Step, exposure: Exposure) -> Result<bool> {
        let (answer, answered) = oneshot::channel();
        self.pin_changes.send(Change { cid: *cid, step, exposure, answer }).await.map_err(|_| closed())?;
        let is_covered = answered.await.map_err(|_| closed())??;
        // Nobody is told of an unfinished pin, and its owner starts it again after a power cut.
        if is_covered || matches!(step, Step::Removed | Step::Exposed) {
            self.shared.run("write pins", self.shared.database.sync_soon(Duration::ZERO)).await?;
        }
        Ok(is_covered)
    }

    /// Records that all blocks of a pin have been hashed since this Unix time.
    pub async fn pin_verified(&self, cid: &Cid, since: i64) -> Result<()> {
        let update = sqlx::query("UPDATE pins SET verified_at = ? WHERE cid = ?").bind(since).bind(cid.to_bytes());
        self.shared.run("write a pin", update.execute(&self.shared.database.writer)).await?;
        Ok(())
    }

    pub async fn pin(&self, cid: &Cid) -> Result<Option<PinRow>> {
        let (answer, answered) = oneshot::channel();
        self.lookups.send((*cid, answer)).await.map_err(|_| closed())?;
        answered.await.map_err(|_| closed())?
    }

    /// Returns at most `limit` pins that follow the CID `after`, ordered by the binary form of the CID.
    pub async fn pins_after(&self, after: Option<&Cid>, limit: u32) -> Result<Vec<PinRow>> {
        let query =
            sqlx::query_as("SELECT id, cid, mode, pinning, exposure FROM pins WHERE cid > ? ORDER BY cid LIMIT +?");
        self.list_pins(query.bind(after.map(Cid::to_bytes).unwrap_or_default()).bind(limit)).await
    }

    /// Returns some pins that were never finished, and whose last attempt began before this running time.
    pub async fn abandoned_pins(&self, before: i64) -> Result<Vec<PinRow>> {
        let query = "SELECT id, cid, mode, pinning, exposure FROM pins INDEXED BY unfinished WHERE mode = 0 AND touched_at < ? LIMIT 10000";
        self.list_pins(sqlx::query_as(query).bind(before)).await
    }

    async fn list_pins(
        &self,
        query: sqlx::query::QueryAs<'_, sqlx::Sqlite, Columns, sqlx::sqlite::SqliteArguments>,
    ) -> Result<Vec<PinRow>> {
        let work = async {
            let rows = query.fetch_all(&self.shared.database.readers).await?;
            rows.into_iter().map(|row| Ok(PinRow::of(row)?.1)).collect()
        };
        self.shared.run("list pins", work).await
    }

    /// Returns a Unix time since which every block of a finished pin has been hashed, if one is known.
    pub async fn verified_at(&self, pin: &Cid) -> Result<Option<i64>> {
        let query = sqlx::query_scalar("SELECT verified_at FROM pins WHERE cid = ? AND mode > 0").bind(pin.to_bytes());
        let whole: Option<i64> =
            self.shared.run("read a pin", query.fetch_optional(&self.shared.database.readers)).await?;
        let Some(whole) = whole else { return Ok(None) };

        let oldest = match self.contents(pin, QUICK_LINKS).await? {
            Some(contents) => contents.verified_at,
            None => self.scrub_state().await?.verified_at,
        };
        let time = whole.max(oldest);
        Ok(if time > 0 { Some(time) } else { None })
    }
}

async fn read(connection: &mut SqliteConnection, cids: Vec<Vec<u8>>) -> sqlx::Result<HashMap<Cid, (i64, PinRow)>> {
    let query =
        "SELECT p.id, cid, mode, pinning, exposure FROM json_each(?) j CROSS JOIN pins p ON cid = unhex(j.value)";
    let rows: Vec<Columns> = sqlx::query_as(query).bind(hex_list(cids)).fetch_all(connection).await?;
    rows.into_iter().map(|row| PinRow::of(row).map(|(id, pin)| (pin.cid, (id, pin)))).collect()
}

pub(super) async fn look_up_all(shared: Arc<Shared>, mut queue: mpsc::Receiver<Lookup>) {
    let mut lookups = Vec::with_capacity(AT_ONCE);
    while queue.recv_many(&mut lookups, AT_ONCE).await > 0 {
        let cids = lookups.iter().map(|(cid, _)| cid.to_bytes()).collect();
        let work = async {
            let mut connection = shared.database.readers.acquire().await?;
            read(&mut connection, cids).await
        };
        let found = shared.run("read pins", work).await;
        for (cid, answer) in lookups.drain(..) {
            let result = match &found {
                Ok(rows) => Ok(rows.get(&cid).map(|(_, row)| *row)),
                Err(error) => Err(error.clone()),
            };
            // The caller may be gone.
            let _ = answer.send(result);
        }
    }
}

pub(super) async fn write_all(shared: Arc<Shared>, mut queue: mpsc::Receiver<Change>) {
    let mut changes = Vec::with_capacity(AT_ONCE);
    while queue.recv_many(&mut changes, AT_ONCE).await > 0 {
        let outcome = shared.run("write pins", write(&shared, &changes)).await;
        for (at, change) in changes.drain(..).enumerate() {
            let result = match &outcome {
                Ok(exists) => Ok(exists[at]),
                Err(error) => Err(error.clone()),
            };
            // The caller may be gone.
            let _ = change.answer.send(result);
        }
    }
}

/// Returns for each change whether the pin covers its mode afterwards.
async fn write(shared: &Shared, changes: &[Change]) -> sqlx::Result<Vec<bool>> {
    let mut writing = shared.begin().await?;
    let cids = changes.iter().map(|change| change.cid.to_bytes()).collect();
    let before = read(&mut writing, cids).await?;

    let steps = finish_whole(shared, &mut writing, changes).await?;

    let mut after = HashMap::new();
    let mut outcomes = Vec::new();
    for (Change { cid, exposure, .. }, step) in changes.iter().zip(steps) {
        let row = after.entry(*cid).or_insert_with(|| before.get(cid).map(|(_, row)| *row));
        *row = step.apply(*cid, *exposure, *row);
        let is_covered = match step {
            Step::Done(mode) | Step::Pinned(mode) => row.is_some_and(|row| row.state().covers(mode)),
            Step::Started(_) | Step::Tried(_) | Step::Removed | Step::Exposed => false,
        };
        outcomes.push(is_covered);
    }

    let last_id: i64 = sqlx::query_scalar("SELECT ifnull(max(id), 0) FROM pins").fetch_one(&mut *writing).await?;
    let updates = Updates::between(&before, after, last_id);
    updates.write(shared, &mut writing).await?;
    shared.commit_unsynced(writing).await?;
    Ok(outcomes)
}

/// Returns the steps of the changes, with [`Step::Pinned`] for those that have been tried and need nothing.
async fn finish_whole(shared: &Shared, writing: &mut Writing, changes: &[Change]) -> sqlx::Result<Vec<Step>> {
    let mut steps: Vec<Step> = changes.iter().map(|change| change.step).collect();
    // Damage may not have reached the roots yet.
    if shared.totals.lock().damaged > 0 || shared.may_have_away() {
        return Ok(steps);
    }
    let mut tried = Vec::new();
    for (at, change) in changes.iter().enumerate() {
        if let Step::Tried(mode) = change.step
            && let [root] = &Node::roots(&change.cid, mode)[..]
        {
            tried.push((at, mode, root.clone()));
        }
    }

    let ids = writing.node_ids(&Vec::from_iter(tried.iter().map(|(_, _, root)| root))).await?;
    for ((at, mode, _), id) in tried.into_iter().zip(ids) {
        if writing.is_whole_and_needed(id) {
            steps[at] = Step::Pinned(mode);
        }
    }
    Ok(steps)
}

/// What a transaction writes to the tables `pins` and `links`.
#[derive(Default)]
struct Updates {
    /// The ID, the CID, both modes and the exposure of each pin that exists afterwards.
    rows: Vec<serde_json::Value>,
    /// The roots of these pins, each with the negated ID of its pin.
    links: Vec<(i64, Node, Privacy)>,
    /// The pins that no longer exist.
    removed: Vec<i64>,
    /// The pins that have other roots than before.
    changed: Vec<i64>,
}

impl Updates {
    /// In `after`, `None` stands for a removed pin. New pins get the IDs that follow `last_id`.
    fn between(before: &HashMap<Cid, (i64, PinRow)>, after: HashMap<Cid, Option<PinRow>>, mut last_id: i64) -> Updates {
        let mut updates = Updates::default();
        for (cid, row) in after {
            let old = before.get(&cid);
            let Some(row) = row else {
                if let Some((id, _)) = old {
                    updates.removed.push(*id);
                }
                continue;
            };

            let id = match old {
                Some((id, _)) => *id,
                None => {
                    last_id += 1;
                    last_id
                }
            };
            updates.rows.push(json!([
                id,
                hex::encode(cid.to_bytes()),
                number_of(row.pinned),
                number_of(row.pinning),
                row.exposure as u8
            ]));

            let roots = row.roots();
            if old.is_some_and(|(_, old)| old.roots() != roots) {
                updates.changed.push(id);
            }
            updates.links.extend(roots.into_iter().map(|(root, privacy)| (-id, root, privacy)));
        }
        updates
    }

    async fn write(&self, shared: &Shared, writing: &mut Writing) -> sqlx::Result<()> {
        writing.release(&self.changed, Release::Unwanted, &shared.clock).await?;
        for privacy in [Privacy::Public, Privacy::Private] {
            let links = self.links.iter().filter(|(_, _, own)| *own == privacy);
            writing.link_holders(&Vec::from_iter(links.map(|(parent, root, _)| (*parent, root))), privacy).await?;
        }
        writing.release(&self.removed, Release::Unpinned, &shared.clock).await?;
        if !self.removed.is_empty() {
            let delete = "DELETE FROM pins WHERE id IN (SELECT value FROM json_each(?))";
            for_list(writing, delete, &list(&self.removed)).await?;
        }

        let upsert = "INSERT INTO pins (id, cid, mode, pinning, exposure, touched_at)
            SELECT value ->> 0, unhex(value ->> 1), value ->> 2, value ->> 3, value ->> 4, ?2 FROM json_each(?1) WHERE true
            ON CONFLICT DO UPDATE SET mode = excluded.mode, pinning = excluded.pinning, exposure = excluded.exposure, touched_at = ?2";
        let time = shared.clock.stamp(writing).await?;
        sqlx::query(upsert).bind(json!(self.rows).to_string()).bind(time).execute(&mut **writing).await?;
        Ok(())
    }
}
