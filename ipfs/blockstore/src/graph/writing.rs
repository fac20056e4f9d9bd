//! A transaction, with the rows of blocks and nodes that it has read or changed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::{Deref, DerefMut, RangeInclusive};

use sqlx::{AssertSqlSafe, Sqlite, SqliteConnection, Transaction};

use super::rows::{BlockRow, Change, Damage, NodeRow, Parsed, State, Totals};
use super::{NODES_PER_BLOCK, Node, for_list, from_json, list, to_json};
use crate::database::contradiction;
use crate::key::Key;
use crate::lookup::{block_id, key_list};

/// Number of blocks in memory at which long work writes them.
const MAX_CACHED_BLOCKS: usize = 32 * 1024;

/// Selects the rows of the blocks whose IDs follow from the list `j`. Adding 0 gives a damaged value the right type.
macro_rules! rows_of {
    ($id:expr) => {
        concat!(
            "SELECT json_group_array(json_array(j.key, hex(checksum),
                json_array(b.id, size + 0, small + 0, place + 0, damaged + 0, checked_at + 0, holds + 0, released_at + 0, removed + 0, b.private + 0, was_public + 0),
                json_array(n.id, state + 0, parsed + 0, refs + 0, needed + 0, lacks + 0, whole + 0, lease + 0, private_refs + 0, n.private + 0))),
                (SELECT ifnull(max(id), 0) FROM blocks)
            FROM json_each(?) j CROSS JOIN blocks b ON b.id = ",
            $id,
            " LEFT JOIN nodes n ON n.id BETWEEN b.id * 8 AND b.id * 8 + 7"
        )
    };
}

/// The position in the list, the checksum, and the columns of a block and of one of its nodes.
type Found = (usize, String, [Option<i64>; 11], [Option<i64>; 10]);

// The statements of a flush. Each takes a list, except where it says otherwise.
const INSERT_BLOCKS: &str = "INSERT INTO blocks
        (id, size, small, place, damaged, checked_at, holds, released_at, removed, checksum, short_key, hash, private, was_public)
    SELECT value ->> 0, value ->> 1, value ->> 2, value ->> 3, value ->> 4, value ->> 5, value ->> 6, value ->> 7,
        value ->> 8, unhex(value ->> 9), unhex(substr(value ->> 10, 1, 12)), unhex(substr(value ->> 10, 13)), value ->> 11,
        value ->> 12
    FROM jsonb_each(?);";
/// Takes the first new ID.
const INSERT_KEYS: &str =
    "INSERT OR IGNORE INTO short_keys SELECT 0, short_key, id FROM blocks WHERE id >= CAST(? AS INTEGER);";
const UPDATE_BLOCKS: &str = "UPDATE blocks SET size = j.value ->> 1, small = j.value ->> 2, place = j.value ->> 3,
        damaged = j.value ->> 4, checked_at = j.value ->> 5, holds = j.value ->> 6, released_at = j.value ->> 7,
        removed = j.value ->> 8, checksum = unhex(j.value ->> 9), private = j.value ->> 11, was_public = j.value ->> 12
    FROM jsonb_each(?) j WHERE blocks.id = j.value ->> 0;";
const WRITE_NODES: &str = "INSERT OR REPLACE INTO nodes SELECT value ->> 0, value ->> 1, value ->> 2, value ->> 3,
    value ->> 4, value ->> 5, value ->> 6, value ->> 7, value ->> 8, value ->> 9 FROM jsonb_each(?);";
const INSERT_LINKS: &str =
    "INSERT OR IGNORE INTO links SELECT value ->> 0, value ->> 1, value ->> 2 FROM jsonb_each(?);";
/// Takes the differences.
const UPDATE_TOTALS: &str =
    "WITH d (list) AS (SELECT ?) UPDATE totals SET (blocks, bytes, file_bytes, garbage_bytes, damaged)
    = (SELECT blocks + (list ->> 0), bytes + (list ->> 1), file_bytes + (list ->> 2), garbage_bytes + (list ->> 3),
        damaged + (list ->> 4) FROM d);";
/// Takes nothing.
const SUMMARY: &str = "SELECT blocks, bytes, file_bytes, garbage_bytes, damaged,
    EXISTS (SELECT 1 FROM nodes INDEXED BY to_acquire WHERE refs > 0 AND NOT needed),
    EXISTS (SELECT 1 FROM nodes INDEXED BY to_release WHERE refs = 0 AND needed),
    EXISTS (SELECT 1 FROM nodes INDEXED BY to_judge WHERE whole != (state = 2 AND lacks = 0)),
    EXISTS (SELECT 1 FROM nodes INDEXED BY to_change_privacy WHERE needed AND refs > 0 AND private != (private_refs = refs))
    FROM totals";

const DELETE: &str = "DELETE FROM short_keys WHERE (merged, short_key, block) IN (SELECT m.column1, b.short_key, b.id
        FROM json_each(?) j CROSS JOIN blocks b ON b.id = j.value CROSS JOIN (VALUES (0), (1)) m);
    DELETE FROM blocks WHERE id IN (SELECT value FROM json_each(?));
    DELETE FROM nodes WHERE id IN (SELECT value FROM json_each(?))";

/// The state of the whole store after a [`flush`](Writing::flush).
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    pub totals: Totals,
    pub(super) due: [bool; 4],
    /// Whether the transaction has made a public block private, released it, or deleted it.
    pub has_hidden: bool,
    /// Whether the links that the transaction has added or changed have had their effect on the privacy of all blocks.
    pub has_own_privacy: bool,
}

impl Summary {
    pub(super) fn is_due(&self, change: Change) -> bool {
        self.due[change as usize]
    }

    /// Whether all changes have reached every block that they affect.
    pub fn is_settled(&self) -> bool {
        !self.due.contains(&true)
    }
}

/// The IDs of a parent and its child. The parent is a node, or the negated ID of a pin or a hold.
pub type Link = (i64, i64);

/// The links that have been added since the last flush. A new node has no others, so its links need no query.
#[derive(Default)]
pub(super) struct AddedLinks {
    pub to_children: BTreeSet<Link>,
    /// The child first. Without pins and holds.
    pub to_parents: BTreeSet<Link>,
    /// Each with whether it is a private link of a pin or a hold.
    pub unwritten: Vec<(i64, i64, bool)>,
}

struct Cached<T> {
    /// `None` for a new row.
    saved: Option<T>,
    now: T,
}

#[derive(Default)]
struct Cache {
    blocks: BTreeMap<i64, Cached<BlockRow>>,
    nodes: BTreeMap<i64, Cached<NodeRow>>,
    ids: HashMap<Key, i64>,
    /// The keys of the new blocks.
    new_keys: HashMap<i64, Key>,
    last_id: i64,
    /// For each [`Change`], the nodes for which it has become due.
    due: [BTreeSet<i64>; 4],
}

/// Statements that run on its connection see the changes of blocks, nodes and links only after a [`flush`](Writing::flush), and
/// must not change those columns themselves.
pub struct Writing {
    transaction: Transaction<'static, Sqlite>,
    cache: Cache,
    pub(super) added: AddedLinks,
    has_hidden: bool,
}

impl Deref for Writing {
    type Target = SqliteConnection;

    fn deref(&self) -> &SqliteConnection {
        &self.transaction
    }
}

impl DerefMut for Writing {
    fn deref_mut(&mut self) -> &mut SqliteConnection {
        &mut self.transaction
    }
}

pub(super) fn nodes_of(block: i64) -> RangeInclusive<i64> {
    let first = block.saturating_mul(NODES_PER_BLOCK);
    first..=first.saturating_add(NODES_PER_BLOCK - 1)
}

impl Writing {
    pub fn new(transaction: Transaction<'static, Sqlite>) -> Writing {
        Writing { transaction, cache: Cache::default(), added: AddedLinks::default(), has_hidden: false }
    }

    /// This does not sync. Changes of blocks and nodes must have been flushed.
    pub async fn commit(self) -> sqlx::Result<()> {
        debug_assert!(self.cache.blocks.is_empty());
        self.transaction.commit().await
    }

    /// Reads the blocks with these IDs, and all their nodes.
    pub async fn load(&mut self, blocks: impl IntoIterator<Item = i64>) -> sqlx::Result<()> {
        let missing: BTreeSet<i64> = blocks.into_iter().filter(|id| !self.cache.blocks.contains_key(id)).collect();
        if !missing.is_empty() {
            self.read(rows_of!("j.value"), to_json(&missing)).await?;
        }
        Ok(())
    }

    /// Reads the blocks with these keys, and returns the IDs of those that have rows.
    pub async fn find(&mut self, keys: &[&Key]) -> sqlx::Result<Vec<Option<i64>>> {
        let missing: Vec<&Key> = keys.iter().copied().filter(|key| !self.cache.ids.contains_key(key)).collect();
        if !missing.is_empty() {
            for (position, id) in self.read(rows_of!(block_id!("j.value")), key_list(missing.iter().copied())).await? {
                self.cache.ids.insert(missing[position].clone(), id);
            }
        }
        Ok(keys.iter().map(|key| self.cache.ids.get(key).copied()).collect())
    }

    /// Returns the position in the list and the ID of each block that it finds.
    async fn read(&mut self, query: &'static str, list: String) -> sqlx::Result<Vec<(usize, i64)>> {
        let (rows, last_id): (String, i64) = sqlx::query_as(query).bind(list).fetch_one(&mut **self).await?;
        self.cache.last_id = self.cache.last_id.max(last_id);

        let invalid = || contradiction("a block or a node has an invalid value");
        let mut found = Vec::new();
        for (position, checksum, block, node) in from_json::<Vec<Found>>(&rows)? {
            let (id, row) = decode_block(block, &checksum).ok_or_else(invalid)?;
            found.push((position, id));
            self.cache.blocks.entry(id).or_insert(Cached { saved: Some(row), now: row });
            if node[0].is_some() {
                let (id, row) = decode_node(node).ok_or_else(invalid)?;
                self.cache.nodes.entry(id).or_insert(Cached { saved: Some(row), now: row });
                self.change_node(id, |_| {});
            }
        }
        Ok(found)
    }

    /// Returns the IDs of blocks, and creates the rows that do not exist. The caller must store or link these blocks.
    pub async fn block_ids(&mut self, keys: &[&Key]) -> sqlx::Result<Vec<i64>> {
        self.find(keys).await?;
        let Cache { blocks, ids, new_keys, last_id, .. } = &mut self.cache;
        let mut create = |key: &Key| {
            *last_id += 1;
            blocks.insert(*last_id, Cached { saved: None, now: BlockRow::default() });
            new_keys.insert(*last_id, key.clone());
            *last_id
        };
        Ok(keys.iter().map(|key| *ids.entry((*key).clone()).or_insert_with(|| create(key))).collect())
    }

    /// The same for nodes.
    pub async fn node_ids(&mut self, nodes: &[&Node]) -> sqlx::Result<Vec<i64>> {
        let blocks = self.block_ids(&Vec::from_iter(nodes.iter().map(|node| &node.key))).await?;
        let mut ids = Vec::with_capacity(nodes.len());
        for (block, node) in blocks.into_iter().zip(nodes) {
            let id = nodes_of(block).start().saturating_add(node.codec);
            let row = NodeRow::new(id, &self.block(block).unwrap_or_default());
            self.cache.nodes.entry(id).or_insert(Cached { saved: None, now: row });
            ids.push(id);
        }
        Ok(ids)
    }

    /// Like all functions that need no trip to the database, this knows only the rows that have been read.
    pub fn block(&self, id: i64) -> Option<BlockRow> {
        self.cache.blocks.get(&id).map(|block| block.now)
    }

    pub(super) fn node(&self, id: i64) -> Option<NodeRow> {
        self.cache.nodes.get(&id).map(|node| node.now)
    }

    pub fn is_whole_and_needed(&self, node: i64) -> bool {
        self.node(node).is_some_and(|node| node.is_whole && node.is_needed && !node.is_due(Change::Judge))
    }

    /// Whether the database has no row for this node yet.
    pub(super) fn is_new(&self, node: i64) -> bool {
        self.cache.nodes.get(&node).is_some_and(|node| node.saved.is_none())
    }

    pub(super) fn node_ids_of(&self, block: i64) -> Vec<i64> {
        self.cache.nodes.range(nodes_of(block)).map(|(id, _)| *id).collect()
    }

    /// For the columns on which the states of its nodes do not depend.
    pub fn change_block(&mut self, id: i64, change: impl FnOnce(&mut BlockRow)) {
        if let Some(block) = self.cache.blocks.get_mut(&id) {
            change(&mut block.now);
        }
    }

    /// Records that a block has arrived, or has been hashed, found damaged or removed.
    pub fn change_data(&mut self, id: i64, change: impl FnOnce(&mut BlockRow)) {
        self.change_block(id, change);
        let Some(block) = self.block(id) else { return };
        for node in self.node_ids_of(id) {
            self.change_node(node, |node| node.state = block.state_of_node(node.parsed));
        }
    }

    pub(super) fn change_node(&mut self, id: i64, change: impl FnOnce(&mut NodeRow)) {
        let Some(node) = self.cache.nodes.get_mut(&id) else { return };
        change(&mut node.now);
        for change in [Change::Acquire, Change::Release, Change::Judge, Change::Privacy] {
            if node.now.is_due(change) {
                self.cache.due[change as usize].insert(id);
            }
        }
    }

    /// Makes a block private if all of its needed nodes are. Garbage stays as it was when it was last needed.
    pub(super) fn update_privacy(&mut self, block: i64) {
        let needed = self.cache.nodes.range(nodes_of(block)).filter(|(_, node)| node.now.is_needed);
        if let Some(is_private) = needed.map(|(_, node)| node.now.is_private).min() {
            self.change_block(block, |block| block.is_private = is_private);
        }
    }

    /// Call [`change_data`](Writing::change_data) afterwards.
    pub fn set_parsed(&mut self, node: i64, parsed: Parsed) {
        self.change_node(node, |node| node.parsed = parsed);
    }

    /// Returns at most `limit` nodes for which a change is due, the newest first.
    pub(super) fn due_nodes(&mut self, change: Change, limit: usize) -> Vec<i64> {
        let Cache { nodes, due, .. } = &mut self.cache;
        let due = &mut due[change as usize];
        let is_due = |id: &i64| nodes.get(id).is_some_and(|node| node.now.is_due(change));
        let ids: Vec<i64> = std::iter::from_fn(|| due.pop_last()).filter(is_due).take(limit).collect();
        // The caller may not get to all of them.
        due.extend(&ids);
        ids
    }

    /// Keeps the memory of long work bounded. Rows must be read again afterwards.
    pub async fn flush_if_large(&mut self) -> sqlx::Result<()> {
        if self.cache.blocks.len() >= MAX_CACHED_BLOCKS {
            self.flush().await?;
        }
        Ok(())
    }

    /// Writes the changed rows, deletes those that have neither data nor a link to them, and forgets all of them.
    pub async fn flush(&mut self) -> sqlx::Result<Summary> {
        let is_withdrawn =
            |block: &Cached<BlockRow>| block.saved.is_some_and(|saved| block.now.is_withdrawn_since(&saved));
        self.has_hidden |= self.cache.blocks.values().any(is_withdrawn);

        let mut differences = [0; 5];
        self.delete_unused(&mut differences).await?;
        let Cache { blocks, nodes, new_keys, .. } = std::mem::take(&mut self.cache);
        let unwritten_links = std::mem::take(&mut self.added).unwritten;

        let mut inserted = Vec::new();
        let mut updated = Vec::new();
        for (id, Cached { saved, now }) in blocks.into_iter().filter(|(_, block)| block.saved != Some(block.now)) {
            count(&mut differences, &saved.unwrap_or_default(), &now);
            let key = new_keys.get(&id).map(Key::for_lookup);
            let rows = if saved.is_none() { &mut inserted } else { &mut updated };
            let BlockRow {
                size,
                small,
                place,
                damage,
                checked_at,
                holds,
                released_at,
                is_removed,
                checksum,
                is_private,
                was_public,
            } = now;
            let checksum = checksum.map(hex::encode);
            rows.push((
                id,
                size,
                small,
                place,
                damage as u8,
                checked_at,
                holds,
                released_at,
                is_removed,
                checksum,
                key,
                is_private,
                was_public,
            ));
        }
        let mut changed_nodes = Vec::new();
        for (id, Cached { now, .. }) in nodes.into_iter().filter(|(_, node)| node.saved != Some(node.now)) {
            let NodeRow { state, parsed, refs, is_needed, lacks, is_whole, lease, private_refs, is_private } = now;
            changed_nodes.push((
                id,
                state as u8,
                parsed as u8,
                refs,
                is_needed,
                lacks,
                is_whole,
                lease,
                private_refs,
                is_private,
            ));
        }

        let mut statements = Vec::new();
        if let Some((first_id, ..)) = inserted.first() {
            statements.extend([(INSERT_BLOCKS, to_json(&inserted)), (INSERT_KEYS, first_id.to_string())]);
        }
        if !updated.is_empty() {
            statements.push((UPDATE_BLOCKS, to_json(&updated)));
        }
        if !changed_nodes.is_empty() {
            statements.push((WRITE_NODES, to_json(&changed_nodes)));
        }
        if !unwritten_links.is_empty() {
            statements.push((INSERT_LINKS, to_json(&unwritten_links)));
        }
        if differences != [0; 5] {
            statements.push((UPDATE_TOTALS, to_json(&differences)));
        }
        let (texts, lists): (String, Vec<String>) = statements.into_iter().unzip();
        let query =
            lists.into_iter().fold(sqlx::query_as(AssertSqlSafe(texts + SUMMARY)), |query, list| query.bind(list));
        let (blocks, bytes, file_bytes, garbage_bytes, damaged, acquire, release, judge, privacy) =
            query.fetch_one(&mut **self).await?;
        let totals = Totals { blocks, bytes, file_bytes, garbage_bytes, damaged };
        Ok(Summary {
            totals,
            due: [acquire, release, judge, privacy],
            has_hidden: self.has_hidden,
            has_own_privacy: false,
        })
    }

    pub(super) async fn write_links(&mut self) -> sqlx::Result<()> {
        let links = std::mem::take(&mut self.added.unwritten);
        if !links.is_empty() {
            for_list(self, INSERT_LINKS, &to_json(&links)).await?;
        }
        Ok(())
    }

    async fn delete_unused(&mut self, differences: &mut [i64; 5]) -> sqlx::Result<()> {
        let is_empty = |block: &Cached<BlockRow>| block.now.size.is_none() && block.now.holds == 0;
        let empty: Vec<i64> =
            self.cache.blocks.iter().filter(|(_, block)| is_empty(block)).map(|(id, _)| *id).collect();
        if empty.is_empty() {
            return Ok(());
        }
        self.write_links().await?;
        let query = "SELECT json_group_array(value) FROM json_each(?)
            WHERE NOT EXISTS (SELECT 1 FROM links WHERE child BETWEEN value * 8 AND value * 8 + 7)";
        let unused: String = sqlx::query_scalar(query).bind(list(&empty)).fetch_one(&mut **self).await?;

        let mut nodes = Vec::new();
        for id in from_json::<Vec<i64>>(&unused)? {
            let saved = self.cache.blocks.remove(&id).and_then(|block| block.saved);
            count(differences, &saved.unwrap_or_default(), &BlockRow::default());
            nodes.extend(self.node_ids_of(id));
        }
        for id in &nodes {
            self.cache.nodes.remove(id);
        }
        sqlx::query(DELETE).bind(&unused).bind(&unused).bind(list(&nodes)).execute(&mut **self).await?;
        Ok(())
    }
}

/// Adds how the change of a row changes the totals.
fn count(differences: &mut [i64; 5], before: &BlockRow, after: &BlockRow) {
    for ((difference, before), after) in differences.iter_mut().zip(before.shares()).zip(after.shares()) {
        *difference = difference.saturating_add(after - before);
    }
}

fn decode_block(columns: [Option<i64>; 11], checksum: &str) -> Option<(i64, BlockRow)> {
    let [id, size, small, place, damaged, checked_at, holds, released_at, removed, private, was_public] = columns;
    let row = BlockRow {
        size: size.map(u64::try_from).transpose().ok()?,
        small,
        place,
        damage: match damaged? {
            0 => Damage::None,
            2 => Damage::Away,
            _ => Damage::Found,
        },
        checked_at: checked_at?,
        holds: holds?,
        released_at: released_at?,
        is_removed: removed? != 0,
        is_private: private? != 0,
        was_public: was_public? != 0,
        // A value of another length is damage, and counts as none.
        checksum: hex::FromHex::from_hex(checksum).ok(),
    };
    Some((id?, row))
}

fn decode_node(columns: [Option<i64>; 10]) -> Option<(i64, NodeRow)> {
    let [id, state, parsed, refs, needed, lacks, whole, lease, private_refs, private] = columns;
    let states = [State::Lacking, State::Unhashed, State::Intact, State::Invalid];
    let row = NodeRow {
        state: states.into_iter().find(|known| Some(*known as i64) == state)?,
        parsed: [Parsed::Unknown, Parsed::Known, Parsed::Invalid]
            .into_iter()
            .find(|known| Some(*known as i64) == parsed)?,
        refs: refs?,
        is_needed: decode_flag(needed?)?,
        lacks: lacks?,
        is_whole: decode_flag(whole?)?,
        lease,
        private_refs: private_refs?,
        is_private: decode_flag(private?)?,
    };
    Some((id?, row))
}

/// With any other value, a partial index and [`NodeRow::is_due`] could disagree for ever.
fn decode_flag(value: i64) -> Option<bool> {
    matches!(value, 0 | 1).then_some(value == 1)
}
