//! Stores a batch of blocks. It appends them to a pack with the holds of finished uploads, syncs the pack once, and
//! then commits the rows. That commit needs no sync, because a start replays the end of the pack.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use pinfold_base::size::size_text;
use sqlx::SqliteConnection;

use super::arrivals::{Arrival, Group, Origin};
use super::homes::{Home, HomeReader};
use super::{Holding, Shared, consistency, holds};
use crate::StoreError;
use crate::clock::now;
use crate::disks::{DataDisk, Status};
use crate::files::is_shortage;
use crate::graph::{BlockRow, Damage, NODES_PER_BLOCK, Node, Parsed, Writing, for_list, list};
use crate::key::{Key, function_number};
use crate::lookup::{block_id, key_list};
use crate::packs::{NewHold, NewRecord, Place};
use crate::places::{self, Record};

/// What the index says about a block that the store has.
#[derive(Clone)]
struct Stored {
    home: Home,
    /// The function in its row of the table `small`.
    function: Option<i64>,
    is_away: bool,
}

pub(super) async fn write(shared: &Arc<Shared>, disk: &Arc<DataDisk>, batch: &mut Vec<Group>) -> sqlx::Result<()> {
    let collections = shared.collections.load(Ordering::Relaxed);
    let stored = read_stored(&mut *shared.database.writer.acquire().await?, batch).await?;
    refuse_excess(shared, batch, &stored);
    let arrivals: Vec<(&Arrival, &Origin)> =
        batch.iter().flat_map(|group| group.arrivals.iter().map(|arrival| (arrival, &group.origin))).collect();
    let nodes: Vec<&Node> = arrivals.iter().map(|(arrival, _)| &arrival.node).collect();

    let mut new = without_intact(shared, &arrivals, &stored).await?;
    let mut keys: Vec<Key> = new.iter().map(|record| record.key.clone()).collect();
    // A replay would undo no replacement, and needs both space and a complete index.
    let can_replay = keys.iter().all(|key| !stored.contains_key(key))
        && !shared.database.is_nearly_full()
        && shared.adoption.lock().is_none();
    let replayable = holds_for_replay(batch, &keys).filter(|_| can_replay);
    let mut needs_sync = replayable.is_none();
    let mut new_holds = replayable.unwrap_or_default();
    shared.database.count_uploads(new_holds.len());

    let mut placing = shared.placing(disk).await;
    let mut appended = placing.begin();
    let (mut writing, ids) = loop {
        placing.append(&mut appended, new, std::mem::take(&mut new_holds)).await?;
        let mut writing = shared.begin().await?;
        if appended.end().is_some() && !disk.get(Status::is_readable) {
            return Err(disk.get(Status::error).into());
        }
        let ids = writing.node_ids(&nodes).await?;
        let may_be_collected = shared.collections.load(Ordering::Relaxed) != collections;
        new = lost_meanwhile(shared, &writing, &arrivals, &ids, &keys, may_be_collected);
        if new.is_empty() {
            break (writing, ids);
        }
        keys.extend(new.iter().map(|record| record.key.clone()));
        needs_sync = true;
    };
    let places: HashMap<&Key, (Place, u64)> = keys.iter().zip(appended.records.iter().copied()).collect();

    let replaced = give_up_homes(&mut writing, &keys, &stored).await?;
    write_links(&mut writing, &arrivals, &ids).await?;
    let records = describe_blocks(shared, &mut writing, &arrivals, &ids, &places);
    for group in batch.iter() {
        if let Origin::Finished { hold, root, privacy } = &group.origin {
            holds::save_waiting(shared, &mut writing, *hold, root, *privacy).await?;
        }
    }
    if let Some(end) = appended.end() {
        places::add(&mut writing, &shared.packs, end.pack, &records, Some(end.offset)).await?;
    }
    let added = arrivals.len().saturating_sub(stored.len());
    shared.merging.advance(&mut writing, added as u64, shared.usage().blocks).await?;
    shared.commit_unsynced(writing).await?;
    placing.go_on_after(appended);
    drop(placing);
    if needs_sync || !replaced.is_empty() {
        shared.database.sync().await?;
    }

    if !replaced.is_empty() {
        shared.untidy.notify_one();
        let is_file = |key: &Key| stored.get(key).is_some_and(|stored| matches!(stored.home, Home::File));
        shared.remove_files(replaced.into_iter().filter(is_file).collect()).await;
    }
    Ok(())
}

fn record_of(arrival: &Arrival) -> NewRecord {
    NewRecord { key: arrival.node.key.clone(), data: arrival.data.clone(), checksum: arrival.checksum }
}

/// Whether a copy on this disk is enough for a block from this origin.
fn suffices(status: &Status, origin: &Origin) -> bool {
    if matches!(origin, Origin::Disk) { status.counts() } else { status.is_writable() }
}

/// Returns the blocks that were found intact, but have been collected or have lost their disks since. `written` are the
/// keys of the others.
fn lost_meanwhile(
    shared: &Shared,
    writing: &Writing,
    arrivals: &[(&Arrival, &Origin)],
    ids: &[i64],
    written: &[Key],
    may_be_collected: bool,
) -> Vec<NewRecord> {
    if written.len() == arrivals.len() {
        return Vec::new();
    }
    let mut safe: HashSet<&Key> = written.iter().collect();
    let mut lost = Vec::new();
    for ((arrival, origin), id) in arrivals.iter().zip(ids) {
        let block = writing.block(id / NODES_PER_BLOCK).unwrap_or_default();
        // Without a row, it is a file that has not been adopted yet.
        let is_gone = block.size.is_none() && may_be_collected;
        let has_disk = || shared.disk_with(&block).is_some_and(|disk| disk.get(|status| suffices(status, origin)));
        if (is_gone || (block.small.is_none() && !has_disk())) && safe.insert(&arrival.node.key) {
            lost.push(record_of(arrival));
        }
    }
    lost
}

/// Returns the holds that the pack must have, so that a replay restores all that the callers rely on. `None` if that
/// takes a sync of the index. `keys` are those of the new records.
fn holds_for_replay(batch: &[Group], keys: &[Key]) -> Option<Vec<NewHold>> {
    let mut holds = Vec::new();
    for group in batch {
        match &group.origin {
            Origin::Finished { hold, root, privacy } => {
                let key = Key::of(root);
                holds.push(NewHold {
                    id: *hold,
                    root: **root,
                    privacy: *privacy,
                    position: keys.iter().position(|new| *new == key)?,
                });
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
    shared: &Shared,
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
            row.damage = Damage::None;
            row.checked_at = time;
            row.checksum = (!arrival.is_small()).then_some(arrival.checksum);
            match origin {
                _ if row.holds > 0 => {}
                Origin::Adopted(since) => {
                    row.released_at = row.released_at.max(*since);
                    row.is_private &= !shared.is_converting();
                }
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
    type Columns = (Vec<u8>, Option<i64>, u64, bool, Option<i64>, Option<Vec<u8>>);
    let query = concat!(
        "SELECT b.hash, b.place, b.size, b.damaged = 2, s.function, s.data FROM json_each(?) j CROSS JOIN blocks b ON b.id = ",
        block_id!("j.value"),
        "
        LEFT JOIN small s ON s.id = b.small WHERE b.size IS NOT NULL"
    );
    let keys = key_list(batch.iter().flat_map(|group| group.arrivals.iter()).map(|arrival| &arrival.node.key));
    let rows: Vec<Columns> = sqlx::query_as(query).bind(keys).fetch_all(connection).await?;
    let stored = |(hash, place, size, is_away, function, data): Columns| {
        (Key::from_bytes(hash), Stored { home: Home::of(place, Some(size), data), function, is_away })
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
    let mut records = Vec::new();
    let mut candidates = Vec::new();
    for (arrival, origin) in arrivals.iter().filter(|(arrival, _)| seen.insert(&arrival.node.key)) {
        let key = &arrival.node.key;
        records.push(record_of(arrival));
        let may_be_file = (has_unknown_files || !origin.is_new()).then_some(Home::File);
        let Some(home) = stored.get(key).map_or(may_be_file, |stored| Some(stored.home.clone())) else { continue };
        let has_disk = || shared.disk_at(&home).is_some_and(|disk| disk.get(|status| suffices(status, origin)));
        // The small files of format 1 move into packs. A row with a wrong function could not be rescued.
        let may_stay = match home {
            Home::Pack { .. } => has_disk(),
            Home::Row(_) => {
                stored.get(key).and_then(|stored| stored.function) == key.to_cid().as_ref().map(function_number)
            }
            Home::File => !arrival.is_small() && has_disk(),
        };
        if may_stay {
            candidates.push((record_of(arrival), home));
        }
    }

    let compare = |reader: &mut HomeReader<'_>, (record, home): (NewRecord, Home)| {
        let lacks_header = reader.lacks_header(&record.key, home.place())?;
        match reader.read(&record.key, home) {
            Ok(Some(data)) if data == record.data && !lacks_header => Ok(Some(record.key)),
            Err(error) if is_shortage(&error) => Err(error),
            Ok(_) | Err(_) => Ok(None),
        }
    };
    let compared = shared.read_each(candidates, |(_, home)| home, compare).await?;
    let intact: HashSet<Key> = compared.into_iter().flatten().flatten().collect();
    records.retain(|record| !intact.contains(&record.key));
    Ok(records)
}

/// Removes the records and the rows that new copies of these blocks replace. Returns the keys of those that had data.
async fn give_up_homes(writing: &mut Writing, keys: &[Key], stored: &HashMap<Key, Stored>) -> sqlx::Result<Vec<Key>> {
    let ids = writing.find(&Vec::from_iter(keys)).await?;
    let rows = keys.iter().zip(ids).filter_map(|(key, id)| Some((key, writing.block(id?)?)));
    let replaced: Vec<(&Key, BlockRow)> = rows.filter(|(_, block)| block.size.is_some()).collect();
    let has_data = |(key, block): &&(&Key, BlockRow)| {
        block.place.is_some() || stored.get(*key).is_some_and(|stored| matches!(stored.home, Home::Row(_)))
    };
    let with_data: Vec<Key> = replaced.iter().filter(has_data).map(|(key, _)| (*key).clone()).collect();
    if !with_data.is_empty() {
        consistency::check_places(writing, &with_data).await?;
        let places: Vec<Place> = replaced.iter().filter_map(|(_, block)| block.place).map(Place::of_number).collect();
        places::doom(writing, &places).await?;
        let rows: Vec<i64> = replaced.iter().filter(has_data).filter_map(|(_, block)| block.small).collect();
        for_list(writing, "DELETE FROM small WHERE id IN (SELECT value FROM json_each(?))", &list(&rows)).await?;
    }
    Ok(replaced.into_iter().map(|(key, _)| key.clone()).collect())
}

/// Ends the groups that do not fit into the storage limit.
fn refuse_excess(shared: &Shared, batch: &mut Vec<Group>, stored: &HashMap<Key, Stored>) {
    let usage = shared.usage();
    let mut used = usage.bytes;
    let mut counted = HashSet::new();
    for group in std::mem::take(batch) {
        let mut new = HashMap::new();
        for arrival in group.arrivals.iter() {
            let key = &arrival.node.key;
            if stored.get(key).is_none_or(|stored| stored.is_away) && !counted.contains(key) {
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
