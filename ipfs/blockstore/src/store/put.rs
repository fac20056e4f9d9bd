//! Stores blocks. Callers prepare their blocks in parallel, and one task writes whatever has queued up in a single
//! transaction.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use ipfs_unixfs::Verified;
use pinfold_sqlite::lists::pieces;
use serde_json::json;
use sqlx::{QueryBuilder, Sqlite, SqliteConnection};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::{Shared, Store, TempPin, closed};
use crate::clock::now;
use crate::files::{MAX_SMALL_BYTES, StagedFile};
use crate::graph::{self, Node, for_list, hex_list, list};
use crate::key::Key;
use crate::{Result, StoreError};

/// Maximum size of the blocks that are queued or being written. When it is reached, callers wait.
pub(super) const QUEUED_BYTES: usize = 24 * 1024 * 1024;
/// Approximate memory of a block without its data, and of a link.
const ROW_BYTES: usize = 256;
/// Approximate maximum size of one transaction.
const BATCH_BYTES: usize = 8 * 1024 * 1024;

/// Where blocks come from.
#[derive(Clone, Debug)]
pub(super) enum Origin {
    Upload(Arc<TempPin>),
    /// A pin needs them already.
    Fetched,
    /// They have just been read from this store.
    Disk,
    /// They were found on the disk outside of the index, and count as garbage since this time until a pin needs them.
    Adopted(i64),
}

struct Arrival {
    node: Node,
    function: u64,
    data: Bytes,
    /// `None` if the links cannot be read.
    children: Option<Vec<Node>>,
    staged: Option<StagedFile>,
}

/// Blocks that are stored together or not at all.
pub(super) struct Group {
    arrivals: Vec<Arrival>,
    origin: Origin,
    answer: oneshot::Sender<Result<()>>,
    weight: usize,
    _reservation: OwnedSemaphorePermit,
}

/// A queued group of blocks. It is stored even if this is dropped.
pub struct Enqueued(oneshot::Receiver<Result<()>>);

impl Enqueued {
    /// Waits until the blocks are on disk.
    pub async fn on_disk(self) -> Result<()> {
        self.0.await.map_err(|_| closed())?
    }
}

impl Store {
    /// Queues blocks, and returns as soon as the queue has space for them. They replace damaged copies. Without a
    /// temporary pin, they are garbage unless a pin leads to them.
    pub async fn enqueue(&self, blocks: Vec<Verified>, temp_pin: Option<&Arc<TempPin>>) -> Result<Enqueued> {
        self.enqueue_from(blocks, temp_pin.cloned().map_or(Origin::Fetched, Origin::Upload)).await
    }

    /// Records that blocks which were just read from the store are intact, and what they link to.
    pub async fn confirm(&self, blocks: Vec<Verified>) -> Result<Enqueued> {
        self.enqueue_from(blocks, Origin::Disk).await
    }

    pub(super) async fn enqueue_from(&self, blocks: Vec<Verified>, origin: Origin) -> Result<Enqueued> {
        let bytes: usize = blocks.iter().map(|block| block.data().len() + ROW_BYTES).sum();
        let space = self.shared.queue_space.clone().acquire_many_owned(bytes.min(QUEUED_BYTES) as u32);
        let reservation = space.await.map_err(|_| closed())?;
        let is_new = matches!(origin, Origin::Upload(_) | Origin::Fetched);
        if is_new {
            self.shared.wait_for_room().await;
        }
        let store = self.clone();
        let (answer, answered) = oneshot::channel();
        // The files are written in the background, so that the caller can receive the next blocks meanwhile.
        tokio::spawn(async move {
            let prepared = store.shared.blocking(move |files| {
                let mut arrivals: Vec<Arrival> = blocks.into_iter().map(Arrival::of).collect();
                let mut large: Vec<_> = arrivals.iter_mut().filter(|arrival| is_new && !arrival.is_small()).collect();
                let staged =
                    files.stage(&large.iter().map(|block| (&block.node.key, &block.data)).collect::<Vec<_>>())?;
                large.iter_mut().zip(staged).for_each(|(arrival, staged)| arrival.staged = staged);
                Ok(arrivals)
            });
            // If the store is closed or the caller is gone, nobody needs the result.
            match store.shared.run("store blocks", prepared).await {
                Ok(arrivals) => {
                    let links: usize = arrivals.iter().flat_map(|arrival| &arrival.children).map(Vec::len).sum();
                    let weight = bytes + links * ROW_BYTES;
                    drop(
                        store.groups.send(Group { arrivals, origin, answer, weight, _reservation: reservation }).await,
                    );
                }
                Err(error) => drop((origin, answer.send(Err(error)))),
            }
        });
        Ok(Enqueued(answered))
    }
}

impl Arrival {
    fn of(block: Verified) -> Arrival {
        let cid = *block.cid();
        let data = block.into_data();
        let children = Node::children(&cid, &data);
        Arrival { node: Node::of(&cid), function: cid.hash().code(), data, children, staged: None }
    }

    fn is_small(&self) -> bool {
        self.data.len() <= MAX_SMALL_BYTES
    }
}

/// Writes queued blocks until the store is dropped.
pub(super) async fn write_all(shared: Arc<Shared>, mut queue: mpsc::Receiver<Group>) {
    while let Some(first) = queue.recv().await {
        let mut weight = first.weight;
        let mut batch = vec![first];
        while weight < BATCH_BYTES
            && let Ok(next) = queue.try_recv()
        {
            weight += next.weight;
            batch.push(next);
        }
        let outcome = shared.run("store blocks", write(&shared, &mut batch)).await;
        batch.into_iter().for_each(|group| group.end(outcome.clone()));
    }
}

impl Group {
    fn end(self, outcome: Result<()>) {
        // When the caller hears of a failure, the temporary pin must not be in use any more.
        drop(self.origin);
        let _ = self.answer.send(outcome);
    }
}

/// The row of a small block that the store has, with its data. `None` for a file.
type Stored = Option<(i64, Vec<u8>)>;

async fn write(shared: &Arc<Shared>, batch: &mut Vec<Group>) -> sqlx::Result<()> {
    let mut writing = shared.begin().await?;
    let query = "SELECT b.hash, s.id, s.data FROM json_each(?) j CROSS JOIN blocks b ON b.hash = unhex(j.value)
        LEFT JOIN small s ON s.id = b.small WHERE b.size IS NOT NULL";
    let keys = hex_list(batch.iter().flat_map(|group| &group.arrivals).map(|arrival| arrival.node.key.as_bytes()));
    let rows =
        sqlx::query_as::<_, (Vec<u8>, Option<i64>, Option<Vec<u8>>)>(query).bind(keys).fetch_all(&mut *writing).await?;
    let stored: HashMap<Key, Stored> =
        rows.into_iter().map(|(hash, id, data)| (Key::from_bytes(hash), id.zip(data))).collect();
    refuse_excess(shared, batch, &stored);

    let large = batch.iter_mut().flat_map(|group| &mut group.arrivals).filter(|arrival| !arrival.is_small());
    let large: Vec<_> = large.map(|block| (block.node.key.clone(), block.data.clone(), block.staged.take())).collect();
    if !large.is_empty() {
        shared.blocking(move |files| files.publish(large)).await?;
    }
    let arrivals: Vec<(&Arrival, &Origin)> =
        batch.iter().flat_map(|group| group.arrivals.iter().map(|arrival| (arrival, &group.origin))).collect();
    let small = write_small(&mut writing, &arrivals, &stored).await?;
    let ids =
        graph::node_ids(&mut writing, &arrivals.iter().map(|(arrival, _)| &arrival.node).collect::<Vec<_>>()).await?;
    write_links(&mut writing, &arrivals, &ids).await?;

    let rows = arrivals.iter().zip(&ids).map(|((arrival, origin), id)| {
        let since = if let Origin::Adopted(since) = origin { *since } else { -1 };
        json!([id / 8, arrival.data.len(), small.get(&arrival.node.key), since])
    });
    let update = "UPDATE blocks SET size = j.value ->> 1, small = j.value ->> 2, damaged = 0, checked_at = ?2,
        released_at = iif(holds, released_at, max(released_at, j.value ->> 3)) FROM json_each(?1) j WHERE blocks.id = j.value ->> 0";
    sqlx::query(update).bind(json!(rows.collect::<Vec<_>>()).to_string()).bind(now()).execute(&mut *writing).await?;
    shared.commit(writing).await.map(drop)
}

/// Ends the groups that do not fit into the storage limit.
fn refuse_excess(shared: &Shared, batch: &mut Vec<Group>, stored: &HashMap<Key, Stored>) {
    let usage = shared.usage();
    let mut used = usage.bytes;
    let mut counted = std::collections::HashSet::new();
    for group in std::mem::take(batch) {
        let is_counted = matches!(group.origin, Origin::Disk | Origin::Adopted(_));
        let new = group
            .arrivals
            .iter()
            .filter(|arrival| !stored.contains_key(&arrival.node.key) && !counted.contains(&arrival.node.key));
        let new: HashMap<Key, u64> = new.map(|arrival| (arrival.node.key.clone(), arrival.data.len() as u64)).collect();
        let bytes: u64 = if is_counted { 0 } else { new.values().sum() };
        if bytes == 0 || used + bytes <= usage.max_bytes {
            used += bytes;
            counted.extend(new.into_keys());
            batch.push(group);
        } else {
            group.end(Err(StoreError::DiskFull(format!(
                "embedded node: cannot store a block: the storage limit is reached ({used} of {} bytes are used)",
                usage.max_bytes
            ))));
        }
    }
}

/// Writes the small blocks that are new or damaged. Returns the rows of all small blocks.
async fn write_small<'a>(
    connection: &mut SqliteConnection,
    arrivals: &[(&'a Arrival, &Origin)],
    stored: &HashMap<Key, Stored>,
) -> sqlx::Result<HashMap<&'a Key, i64>> {
    let mut last: i64 =
        sqlx::query_scalar("SELECT max(ifnull(max(id), 0), ifnull((SELECT seq FROM sqlite_sequence), 0)) FROM small")
            .fetch_one(&mut *connection)
            .await?;
    let mut ids = HashMap::new();
    let mut rows = Vec::new();
    for (arrival, _) in arrivals.iter().filter(|(arrival, _)| arrival.is_small()) {
        ids.entry(&arrival.node.key).or_insert_with(|| {
            let existing = stored.get(&arrival.node.key).and_then(Option::as_ref);
            last += i64::from(existing.is_none());
            let id = existing.map_or(last, |(id, _)| *id);
            if existing.is_none_or(|(_, data)| *data != arrival.data) {
                rows.push((id, *arrival));
            }
            id
        });
    }
    for (_, piece) in pieces(&rows) {
        let mut insert = QueryBuilder::<Sqlite>::new("INSERT OR REPLACE INTO small ");
        insert.push_values(piece, |mut values, (id, arrival)| {
            values.push_bind(id).push_bind(arrival.function.cast_signed()).push_bind(&arrival.data[..]);
        });
        insert.build().execute(&mut *connection).await?;
    }
    Ok(ids)
}

/// Links the nodes to their children, and the temporary pins to those nodes that are not below another one of the same
/// temporary pin.
async fn write_links(
    connection: &mut SqliteConnection,
    arrivals: &[(&Arrival, &Origin)],
    ids: &[i64],
) -> sqlx::Result<()> {
    let mut links = Vec::new();
    let mut invalid = Vec::new();
    let mut temp_pinned = HashMap::<i64, Vec<i64>>::new();
    for ((arrival, origin), id) in arrivals.iter().zip(ids) {
        links.extend(arrival.children.iter().flatten().map(|child| (*id, child)));
        invalid.extend(arrival.children.is_none().then_some(*id));
        if let Origin::Upload(temp_pin) = origin {
            temp_pinned.entry(temp_pin.id).or_default().push(*id);
        }
    }
    graph::link(connection, &links).await?;
    if !invalid.is_empty() {
        for_list(
            connection,
            "UPDATE nodes SET parsed = 2 WHERE id IN (SELECT value FROM json_each(?))",
            &list(&invalid),
        )
        .await?;
    }
    let parsed = "UPDATE nodes SET parsed = 1 WHERE id IN (SELECT value FROM json_each(?)) AND parsed = 0";
    for_list(connection, parsed, &list(ids)).await?;
    for (temp_pin, ids) in temp_pinned {
        for statement in [
            "UPDATE nodes SET lease = ?1 WHERE id IN (SELECT value FROM json_each(?2))",
            "INSERT OR IGNORE INTO links SELECT -?1, j.value FROM json_each(?2) j WHERE NOT EXISTS
                (SELECT 1 FROM links l CROSS JOIN nodes n ON n.id = l.parent WHERE l.child = j.value AND n.lease = ?1)",
            "DELETE FROM links WHERE parent = -?1
                AND child IN (SELECT l.child FROM json_each(?2) j CROSS JOIN links l ON l.parent = j.value)",
        ] {
            sqlx::query(statement).bind(temp_pin).bind(list(&ids)).execute(&mut *connection).await?;
        }
    }
    Ok(())
}
