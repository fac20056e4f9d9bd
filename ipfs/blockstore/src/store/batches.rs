//! Stores a batch of blocks. It appends them to a pack with the holds of finished uploads, syncs the pack once, and
//! then commits the rows. That commit needs no sync, because a start replays the end of the pack.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use pinfold_base::size::size_text;
use sqlx::SqliteConnection;

use super::arrivals::{Arrival, Group, Origin};
use super::homes::{Home, HomeReader};
use super::{Holding, Shared, consistency, holds};
use crate::StoreError;
use crate::clock::now;
use crate::files::is_shortage;
use crate::graph::{NODES_PER_BLOCK, Node, Parsed, Writing, for_list, list};
use crate::key::{Key, function_number};
use crate::lookup::{block_id, key_list};
use crate::packs::{NewHold, NewRecord, Place};
use crate::places::{self, Record};

/// What the index says about a block that the store has.
#[derive(Clone)]
struct Stored {
    home: Home,
    /// The ID of its row in the table `small`, and the function in that row.
    small: Option<(i64, Option<i64>)>,
}

pub(super) async fn write(shared: &Arc<Shared>, batch: &mut Vec<Group>) -> sqlx::Result<()> {
    let mut placing = shared.placing().await;
    let stored = read_stored(&mut *shared.database.writer.acquire().await?, batch).await?;
    refuse_excess(shared, batch, &stored);
    let arrivals: Vec<(&Arrival, &Origin)> =
        batch.iter().flat_map(|group| group.arrivals.iter().map(|arrival| (arrival, &group.origin))).collect();

    let new = without_intact(shared, &arrivals, &stored).await?;
    let keys: Vec<Key> = new.iter().map(|record| record.key.clone()).collect();
    let replaced: Vec<Key> = keys.iter().filter(|key| stored.contains_key(key)).cloned().collect();
    // A replay would undo no replacement, and needs both space and a complete index.
    let can_replay = replaced.is_empty() && !shared.database.is_nearly_full() && shared.adoption.lock().is_none();
    let replayable = holds_for_replay(batch, &keys).filter(|_| can_replay);
    let needs_sync = replayable.is_none();
    let new_holds = replayable.unwrap_or_default();
    shared.database.count_uploads(new_holds.len());
    let appended = placing.append(new, new_holds).await?;
    let places: HashMap<&Key, (Place, u64)> = keys.iter().zip(appended.records.iter().copied()).collect();

    let mut writing = shared.begin().await?;
    give_up_homes(&mut writing, &replaced, &stored).await?;
    let nodes: Vec<&Node> = arrivals.iter().map(|(arrival, _)| &arrival.node).collect();
    let ids = writing.node_ids(&nodes).await?;
    write_links(&mut writing, &arrivals, &ids).await?;

    let records = describe_blocks(&mut writing, &arrivals, &ids, &places);
    for group in batch.iter() {
        if let Origin::Finished { hold, root } = &group.origin {
            holds::save_waiting(shared, &mut writing, *hold, root).await?;
        }
    }
    if let Some(end) = appended.end() {
        places::add(&mut writing, &shared.packs, end.pack, &records, Some(end.offset)).await?;
    }
    let added = arrivals.len().saturating_sub(stored.len());
    shared.merging.advance(&mut writing, added as u64, shared.usage().blocks).await?;
    shared.commit_unsynced(writing).await?;
    placing.go_on_after(appended);
    if needs_sync {
        shared.database.sync().await?;
    }

    if !replaced.is_empty() {
        shared.untidy.notify_one();
        let files: Vec<Key> = replaced.into_iter().filter(|key| matches!(stored[key].home, Home::File)).collect();
        // A file that stays is removed by the next scrub.
        let _ = shared.blocking(move |store| store.remove(&files)).await;
    }
    Ok(())
}

/// Returns the holds that the pack must have, so that a replay restores all that the callers rely on. `None` if that
/// takes a sync of the index. `keys` are those of the new records.
fn holds_for_replay(batch: &[Group], keys: &[Key]) -> Option<Vec<NewHold>> {
    let mut holds = Vec::new();
    for group in batch {
        match &group.origin {
            Origin::Finished { hold, root } => {
                let key = Key::of(root);
                holds.push(NewHold { id: *hold, root: **root, position: keys.iter().position(|new| *new == key)? });
            }
            // The caller deletes their old copies next.
            Origin::Adopted(_) => return None,
            // Their hold or pin is synced when it is finished.
            Origin::Upload(_) | Origin::Fetched(_) | Origin::Disk | Origin::Vouched(_) => {}
        }
    }
    Some(holds)
}

/// Marks the blocks as stored and hashed. Returns the records of those that have a new place, which comes with a length.
fn describe_blocks(
    writing: &mut Writing,
    arrivals: &[(&Arrival, &Origin)],
    ids: &[i64],
    places: &HashMap<&Key, (Place, u64)>,
) -> Vec<Record> {
    let mut records = BTreeMap::new();
    let time = now();
    for ((arrival, origin), id) in arrivals.iter().zip(ids) {
        let block = id / NODES_PER_BLOCK;
        if let Some(&(place, length)) = places.get(&arrival.node.key) {
            records.insert(place, Record { place, length, block });
            writing.change_block(block, |row| {
                row.place = Some(place.number());
                row.small = None;
            });
        }
        writing.set_parsed(*id, if arrival.children.is_some() { Parsed::Known } else { Parsed::Invalid });
        writing.change_data(block, |row| {
            row.size = Some(arrival.data.len() as u64);
            row.is_damaged = false;
            row.checked_at = time;
            row.checksum = Some(arrival.checksum).filter(|_| !arrival.is_small());
            match origin {
                _ if row.holds > 0 => {}
                Origin::Adopted(since) => row.released_at = row.released_at.max(*since),
                // The hold undoes this for the blocks that the root leads to.
                Origin::Finished { .. } => row.is_removed = true,
                Origin::Upload(_) | Origin::Fetched(_) | Origin::Disk | Origin::Vouched(_) => {}
            }
        });
    }
    records.into_values().collect()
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
