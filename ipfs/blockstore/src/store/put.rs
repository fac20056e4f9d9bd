//! Stores blocks. Callers prepare their blocks in parallel, and one task appends what has queued up to a pack, syncs
//! it once, and then commits the rows. A few blocks pass many.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use ipfs_unixfs::Verified;
use pinfold_base::size::size_text;
use sqlx::SqliteConnection;
use tokio::sync::{mpsc, oneshot};

use super::homes::{Home, HomeReader};
use super::{Holding, OpenHold, Shared, Store, closed, consistency};
use crate::clock::now;
use crate::files::{MAX_SMALL_BYTES, is_shortage};
use crate::graph::{NODES_PER_BLOCK, Node, Parsed, Writing, for_list, list};
use crate::key::{Checksum, Key, function_number};
use crate::lookup::{block_id, key_list};
use crate::packs::{NewRecord, Place};
use crate::places::{self, Record};
use crate::{Result, StoreError};

/// Maximum size of the blocks that are queued or being written. When it is reached, callers wait.
pub(super) const QUEUED_BYTES: usize = 32 * 1024 * 1024;
/// Approximate memory of a block without its data.
const ROW_BYTES: usize = 256;
/// Blocks up to this size are prepared in less time than the switch to another thread would take.
const QUICK_BYTES: usize = 16 * 1024;
/// Approximate limits of one transaction. Blocks and links count as rows. Every other change waits until it has ended.
const BATCH_BYTES: usize = 16 * 1024 * 1024;
const BATCH_ROWS: usize = 2048;
/// Approximate maximum number of rows in a group, and the number up to which it passes larger ones.
const GROUP_ROWS: usize = 512;
const FEW_ROWS: usize = 16;

/// Where blocks come from.
#[derive(Clone, Debug)]
pub(super) enum Origin {
    Upload(Arc<OpenHold>),
    /// A pin needs them already.
    Fetched,
    /// They have just been read from this store.
    Disk,
    /// The same, for an upload.
    Vouched(Arc<OpenHold>),
    /// They were found on the disk outside of the index, and count as garbage since this time until a pin needs them.
    Adopted(i64),
}

impl Origin {
    /// Whether the blocks are not on this disk yet.
    fn is_new(&self) -> bool {
        match self {
            Origin::Upload(_) | Origin::Fetched => true,
            Origin::Disk | Origin::Vouched(_) | Origin::Adopted(_) => false,
        }
    }
}

/// A block that is ready to be written.
struct Arrival {
    node: Node,
    data: Bytes,
    /// `None` if the links cannot be read.
    children: Option<Vec<Node>>,
    checksum: Checksum,
}

/// Blocks that are stored together or not at all.
pub(super) struct Group {
    arrivals: Vec<Arrival>,
    origin: Origin,
    answer: oneshot::Sender<Result<()>>,
    rows: usize,
}

/// Queued blocks. They are stored even if this is dropped.
pub struct Enqueued(oneshot::Receiver<Result<()>>);

impl Enqueued {
    /// Waits until the blocks are on disk.
    pub async fn on_disk(self) -> Result<()> {
        self.0.await.map_err(|_| closed())?
    }
}

impl Store {
    /// Queues blocks, and returns as soon as the queue has space for them. They replace damaged copies. Without a
    /// hold, they are garbage unless a pin leads to them.
    pub async fn enqueue(&self, blocks: Vec<Verified>, hold: Option<&Arc<OpenHold>>) -> Result<Enqueued> {
        let origin = match hold {
            Some(hold) => Origin::Upload(hold.clone()),
            None => Origin::Fetched,
        };
        self.enqueue_from(blocks, origin).await
    }

    /// Adds blocks to a hold that were just read from the store and found intact.
    pub async fn vouch(&self, blocks: Vec<Verified>, hold: &Arc<OpenHold>) -> Result<()> {
        self.enqueue_from(blocks, Origin::Vouched(hold.clone())).await?.on_disk().await
    }

    /// Records that blocks which were just read from the store are intact, and what they link to.
    pub async fn confirm(&self, blocks: Vec<Verified>) -> Result<Enqueued> {
        self.enqueue_from(blocks, Origin::Disk).await
    }

    pub(super) async fn enqueue_from(&self, blocks: Vec<Verified>, origin: Origin) -> Result<Enqueued> {
        let bytes: usize = blocks.iter().map(|block| block.data().len() + ROW_BYTES).sum();
        let space = self.shared.queue_space.clone().acquire_many_owned(bytes.min(QUEUED_BYTES) as u32);
        let reservation = space.await.map_err(|_| closed())?;
        let is_new = origin.is_new();
        if is_new {
            self.make_cache_yield().await;
            if self.shared.is_out_of_space() {
                self.tidy_uploads().await?;
            }
            self.shared.wait_for_space().await;
        }

        let store = self.clone();
        let (answer, answered) = oneshot::channel();
        // The blocks are prepared in the background, so that the caller can receive the next blocks meanwhile.
        tokio::spawn(async move {
            let prepared = async {
                if bytes <= QUICK_BYTES {
                    return Ok(blocks.into_iter().map(Arrival::of).collect());
                }
                store.shared.in_thread(move |_| Ok(blocks.into_iter().map(Arrival::of).collect())).await
            };
            let stored = match store.shared.run("store blocks", prepared).await {
                Ok(arrivals) => store.write_in_groups(arrivals, &origin).await,
                Err(error) => Err(error),
            };
            // When the caller hears of a failure, the hold must not be in use any more.
            drop((origin, reservation));
            let _ = answer.send(stored);
        });
        Ok(Enqueued(answered))
    }

    async fn write_in_groups(&self, arrivals: Vec<Arrival>, origin: &Origin) -> Result<()> {
        let mut answers = Vec::new();
        let mut arrivals = arrivals.into_iter().peekable();
        while arrivals.peek().is_some() {
            let (answer, answered) = oneshot::channel();
            let mut group = Group { arrivals: Vec::new(), origin: origin.clone(), answer, rows: 0 };
            while group.rows < GROUP_ROWS
                && let Some(arrival) = arrivals.next()
            {
                group.rows += 1 + arrival.children.as_ref().map_or(0, Vec::len);
                group.arrivals.push(arrival);
            }
            self.groups.send(group).await.map_err(|_| closed())?;
            answers.push(Enqueued(answered));
        }

        let mut stored = Ok(());
        for answer in answers {
            stored = stored.and(answer.on_disk().await);
        }
        stored
    }
}

impl Arrival {
    fn of(block: Verified) -> Arrival {
        let cid = *block.cid();
        let data = block.into_data();
        let children = Node::children(&cid, &data);
        let node = Node::of(&cid);
        Arrival { checksum: node.key.checksum(&data), node, data, children }
    }

    fn is_small(&self) -> bool {
        self.data.len() <= MAX_SMALL_BYTES
    }
}

/// Writes queued blocks until the store is dropped.
pub(super) async fn write_all(shared: Arc<Shared>, mut queue: mpsc::Receiver<Group>) {
    let mut waiting = VecDeque::new();
    loop {
        if waiting.is_empty() {
            let Some(first) = queue.recv().await else { return };
            waiting.push_back(first);
        }
        waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()));
        let mut batch = next_batch(&mut waiting);
        let outcome = shared.run("store blocks", write(&shared, &mut batch)).await;
        for group in batch {
            group.end(outcome.clone());
        }
    }
}

/// Takes the oldest group, then those with few rows, and then the others in their order.
fn next_batch(waiting: &mut VecDeque<Group>) -> Vec<Group> {
    let mut batch = Vec::new();
    let mut rows = 0;
    let mut bytes = 0;
    let mut next = waiting.pop_front();
    // The groups before this position have many rows.
    let mut searched = 0;
    while let Some(group) = next {
        rows += group.rows;
        bytes += group.arrivals.iter().map(|arrival| arrival.data.len()).sum::<usize>();
        batch.push(group);
        if rows >= BATCH_ROWS || bytes >= BATCH_BYTES {
            break;
        }
        searched += waiting.iter().skip(searched).take_while(|group| group.rows > FEW_ROWS).count();
        next = waiting.remove(searched).or_else(|| waiting.pop_front());
    }
    batch
}

impl Group {
    fn end(self, outcome: Result<()>) {
        drop(self.origin);
        let _ = self.answer.send(outcome);
    }
}

/// What the index says about a block that the store has.
#[derive(Clone)]
struct Stored {
    home: Home,
    /// The ID of its row in the table `small`, and the function in that row.
    small: Option<(i64, Option<i64>)>,
}

async fn write(shared: &Arc<Shared>, batch: &mut Vec<Group>) -> sqlx::Result<()> {
    let mut placing = shared.placing().await;
    let stored = read_stored(&mut *shared.database.writer.acquire().await?, batch).await?;
    refuse_excess(shared, batch, &stored);
    let arrivals: Vec<(&Arrival, &Origin)> =
        batch.iter().flat_map(|group| group.arrivals.iter().map(|arrival| (arrival, &group.origin))).collect();

    let new = without_intact(shared, &arrivals, &stored).await?;
    let keys: Vec<Key> = new.iter().map(|record| record.key.clone()).collect();
    let appended = placing.append(new).await?;
    let places: HashMap<&Key, (Place, u64)> = keys.iter().zip(appended.records.iter().copied()).collect();

    let mut writing = shared.begin().await?;
    let replaced: Vec<Key> = keys.iter().filter(|key| stored.contains_key(key)).cloned().collect();
    give_up_homes(&mut writing, &replaced, &stored).await?;
    let nodes: Vec<&Node> = arrivals.iter().map(|(arrival, _)| &arrival.node).collect();
    let ids = writing.node_ids(&nodes).await?;
    write_links(&mut writing, &arrivals, &ids).await?;

    let mut records = BTreeMap::new();
    let time = now();
    for ((arrival, origin), id) in arrivals.iter().zip(ids) {
        let block = id / NODES_PER_BLOCK;
        let place = places.get(&arrival.node.key).map(|&(place, length)| {
            records.insert(place, Record { place, length, block });
            place.number()
        });
        writing.set_parsed(id, if arrival.children.is_some() { Parsed::Known } else { Parsed::Invalid });
        writing.change_data(block, |row| {
            row.size = Some(arrival.data.len() as u64);
            row.is_damaged = false;
            row.checked_at = time;
            row.checksum = Some(arrival.checksum).filter(|_| !arrival.is_small());
            if place.is_some() {
                row.place = place;
                row.small = None;
            }
            if let Origin::Adopted(since) = origin
                && row.holds == 0
            {
                row.released_at = row.released_at.max(*since);
            }
        });
    }
    if let Some(end) = appended.end() {
        let records = Vec::from_iter(records.into_values());
        places::add(&mut writing, &shared.packs, end.pack, &records, Some(end.offset)).await?;
    }
    let added = arrivals.len().saturating_sub(stored.len());
    shared.merging.advance(&mut writing, added as u64, shared.usage().blocks).await?;
    shared.commit(writing).await?;
    placing.go_on_after(appended);

    if !replaced.is_empty() {
        shared.untidy.notify_one();
        let files: Vec<Key> = replaced.into_iter().filter(|key| matches!(stored[key].home, Home::File)).collect();
        // A file that stays is removed by the next scrub.
        let _ = shared.blocking(move |store| store.remove(&files)).await;
    }
    Ok(())
}

/// Returns those blocks of a batch that the store has already.
async fn read_stored(connection: &mut SqliteConnection, batch: &[Group]) -> sqlx::Result<HashMap<Key, Stored>> {
    type Columns = (Vec<u8>, Option<i64>, u64, Option<i64>, Option<i64>, Option<Vec<u8>>);
    let query = concat!(
        "SELECT b.hash, b.place, b.size, s.id, s.function, s.data FROM json_each(?) j CROSS JOIN blocks b ON b.id = ",
        block_id!("j.value"),
        "
        LEFT JOIN small s ON s.id = b.small WHERE b.size IS NOT NULL"
    );
    let keys = key_list(batch.iter().flat_map(|group| &group.arrivals).map(|arrival| &arrival.node.key));
    let rows: Vec<Columns> = sqlx::query_as(query).bind(keys).fetch_all(connection).await?;
    let stored = |(hash, place, size, id, function, data): Columns| {
        (Key::from_bytes(hash), Stored { home: Home::of(place, Some(size), data), small: id.map(|id| (id, function)) })
    };
    Ok(rows.into_iter().map(stored).collect())
}

/// Returns the blocks that must be written, each once: those that are new, and those whose record on the disk differs.
async fn without_intact(
    shared: &Arc<Shared>,
    arrivals: &[(&Arrival, &Origin)],
    stored: &HashMap<Key, Stored>,
) -> sqlx::Result<Vec<NewRecord>> {
    let has_unknown_files = shared.adoption.lock().is_some();
    let mut seen = HashSet::new();
    let mut candidates = Vec::new();
    for (arrival, origin) in arrivals.iter().filter(|(arrival, _)| seen.insert(&arrival.node.key)) {
        let key = &arrival.node.key;
        let may_be_file = (has_unknown_files || !origin.is_new()).then_some(Home::File);
        let home = stored.get(key).map_or(may_be_file, |stored| Some(stored.home.clone()));
        // The small files of format 1 move into packs. A row with a wrong function could not be rescued.
        let function = stored.get(key).and_then(|stored| stored.small?.1);
        let home = home.filter(|home| match home {
            Home::Pack { .. } => true,
            Home::Row(_) => function == key.to_cid().as_ref().map(function_number),
            Home::File => !arrival.is_small(),
        });
        candidates.push((NewRecord { key: key.clone(), data: arrival.data.clone(), checksum: arrival.checksum }, home));
    }
    if candidates.iter().all(|(_, home)| home.is_none()) {
        return Ok(candidates.into_iter().map(|(record, _)| record).collect());
    }

    let compare = move |shared: &Shared| {
        let mut reader = HomeReader::new(shared);
        let mut new = Vec::new();
        for (record, home) in candidates {
            let lacks_header = reader.lacks_header(&record.key, home.as_ref().and_then(Home::place))?;
            match home.map_or(Ok(None), |home| reader.read(&record.key, home)) {
                Ok(Some(data)) if data == record.data && !lacks_header => {}
                Err(error) if is_shortage(&error) => return Err(error),
                Ok(_) | Err(_) => new.push(record),
            }
        }
        Ok(new)
    };
    shared.in_thread(compare).await
}

/// Removes the records and the rows that new copies of these blocks replace.
async fn give_up_homes(
    connection: &mut SqliteConnection,
    keys: &[Key],
    stored: &HashMap<Key, Stored>,
) -> sqlx::Result<()> {
    let with_data: Vec<Key> = keys.iter().filter(|key| !matches!(stored[*key].home, Home::File)).cloned().collect();
    if with_data.is_empty() {
        return Ok(());
    }
    consistency::check_places(connection, &with_data).await?;
    places::doom(connection, &Vec::from_iter(keys.iter().filter_map(|key| stored[key].home.place()))).await?;
    let rows: Vec<i64> = keys.iter().filter_map(|key| Some(stored[key].small?.0)).collect();
    for_list(connection, "DELETE FROM small WHERE id IN (SELECT value FROM json_each(?))", &list(&rows)).await?;
    Ok(())
}

/// Ends the groups that do not fit into the storage limit.
fn refuse_excess(shared: &Shared, batch: &mut Vec<Group>, stored: &HashMap<Key, Stored>) {
    let usage = shared.usage();
    let mut used = usage.bytes;
    let mut counted = HashSet::new();
    for group in std::mem::take(batch) {
        let mut new = HashMap::new();
        for arrival in &group.arrivals {
            let key = &arrival.node.key;
            if !stored.contains_key(key) && !counted.contains(key) {
                new.insert(key.clone(), arrival.data.len() as u64);
            }
        }

        let bytes: u64 = if group.origin.is_new() { new.values().sum() } else { 0 };
        if bytes == 0 || used + bytes <= usage.max_bytes {
            used += bytes;
            counted.extend(new.into_keys());
            batch.push(group);
        } else {
            group.end(Err(StoreError::DiskFull(format!(
                "embedded node: cannot store a block: the storage limit is reached ({} of {} are used)",
                size_text(used),
                size_text(usage.max_bytes)
            ))));
        }
    }
}

/// What one hold gets from a batch.
#[derive(Default)]
struct Held {
    nodes: Vec<i64>,
    /// The children of these nodes.
    below: HashSet<i64>,
}

/// Links the nodes to their children, and adds them to their holds. With [`Holding::OwnBlocks`], a hold gets a block
/// without its links unless it holds all children with theirs.
async fn write_links(writing: &mut Writing, arrivals: &[(&Arrival, &Origin)], ids: &[i64]) -> sqlx::Result<()> {
    let mut links = Vec::new();
    for ((arrival, _), id) in arrivals.iter().zip(ids) {
        links.extend(arrival.children.iter().flatten().map(|child| (*id, child)));
    }
    let all_children = writing.link(&links).await?;

    let mut left = all_children.as_slice();
    let mut arrived_under = HashMap::new();
    let mut held = HashMap::<i64, Held>::new();
    for ((arrival, origin), &id) in arrivals.iter().zip(ids) {
        let children;
        (children, left) = left.split_at(arrival.children.as_ref().map_or(0, Vec::len));
        let (Origin::Upload(hold) | Origin::Vouched(hold)) = origin else { continue };
        let held = held.entry(hold.id).or_default();
        let is_own = |child: &i64| arrived_under.get(child).copied().or(writing.lease(*child)) == Some(hold.id);
        if hold.holding() == Holding::OwnBlocks && !children.iter().all(is_own) {
            held.nodes.extend(writing.node_ids(&[&arrival.node.without_links()]).await?);
            continue;
        }
        arrived_under.insert(id, hold.id);
        held.nodes.push(id);
        held.below.extend(children);
    }
    for (hold, Held { nodes, below }) in held {
        writing.add_to_hold(hold, &nodes, &below).await?;
    }
    Ok(())
}
