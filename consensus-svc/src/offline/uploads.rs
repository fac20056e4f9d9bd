//! Carries the records of uploads without a pin into a new state.
//!
//! A peer proposes missing records from its holds. But if its index is lost too, the records are all that keeps these
//! uploads from being collected. A peer that has its index reports those that have ended in the meantime.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::mem::take;

use pinfold_common::model::reservation::is_for_edit;
use pinfold_proto::types::{Reservation, UploadCopy};

use crate::error::Result;
use crate::folder::state_folder::{StateFolder, has_data};
use crate::pinset::unpinned::{HoldOfPeer, MAX_DEPARTED, later_expiry};
use crate::pinset::versions;
use crate::store::{InitialState, OfflineState, StateBuilder};

/// The setting with the earlier clusters whose records a state has taken, each as `<ID>:<log index>`.
const SOURCES: &str = "upload_sources";

pub async fn copy(states: &[&OfflineState], initial: &mut InitialState, builder: &mut StateBuilder) -> Result<()> {
    let mut ended = HashSet::new();
    for state in states {
        add_sources(state, initial);
        versions::require_as(&mut initial.settings, &state.facts().settings);
        copy_ended_holds(state, &mut ended, builder).await?;
    }
    for state in states {
        copy_records(state, &ended, initial, builder).await?;
    }
    Ok(())
}

fn add_sources(state: &OfflineState, initial: &mut InitialState) {
    let mut sources = sources_in(&initial.settings);
    for (cluster, index) in sources_of(state) {
        let known = sources.entry(cluster).or_default();
        *known = index.max(*known);
    }
    let listed: Vec<String> = sources.iter().map(|(cluster, index)| format!("{cluster}:{index}")).collect();
    initial.settings.insert(SOURCES.to_owned(), listed.join(","));
}

/// A peer that was down must not bring back an upload that has ended.
async fn copy_ended_holds(
    state: &OfflineState,
    copied: &mut HashSet<HoldOfPeer>,
    builder: &mut StateBuilder,
) -> Result<()> {
    let mut after = HoldOfPeer::default();
    loop {
        let holds = state.list_ended_holds(after).await?;
        let Some((peer, last)) = holds.last() else { return Ok(()) };
        after = (peer.clone(), last.hold);
        let holds: BTreeMap<_, _> =
            holds.into_iter().map(|(peer, ended)| ((peer, ended.hold), ended.reason())).collect();
        copied.extend(holds.keys().cloned());
        builder.put_ended_holds(holds).await?;
    }
}

async fn copy_records(
    state: &OfflineState,
    ended: &HashSet<HoldOfPeer>,
    initial: &InitialState,
    builder: &mut StateBuilder,
) -> Result<()> {
    let is_left = |copy: &UploadCopy| !ended.contains(&(copy.peer_id().clone(), copy.hold));
    let mut after = None;
    loop {
        let mut records = state.list_records(after).await?;
        let Some(last) = records.last() else { return Ok(()) };
        after = Some(last.id);
        records.retain_mut(|record| {
            record.copies.retain(is_left);
            record.departed.retain(is_left);
            !is_for_edit(record) && (!record.copies.is_empty() || !record.departed.is_empty())
        });

        let earlier = builder.records(records.iter().map(|record| record.id)).await?;
        let mut earlier: HashMap<u64, Reservation> = earlier.into_iter().map(|record| (record.id, record)).collect();
        let carry = |record: Reservation| {
            let earlier = earlier.remove(&record.id);
            carried(record, earlier, initial)
        };
        builder.put_records(records.into_iter().map(carry).collect()).await?;
    }
}

/// Copies from the state that is about to be replaced, if it can be read, and from `backup`. If one of them is known to be
/// the later one, only that counts, because it tells which records have ended.
pub async fn copy_present(
    folder: &StateFolder,
    backup: Option<&OfflineState>,
    initial: &mut InitialState,
    builder: &mut StateBuilder,
) -> Result<()> {
    let mut present = None;
    if has_data(folder.path()).unwrap_or(false) {
        match OfflineState::open(folder.path(), &folder.scratch()).await {
            Ok(state) => present = Some(state),
            Err(error) => eprintln!(
                "warning: the old state cannot tell which uploads without a pin exist; check `ctl uploads ls`: {error}"
            ),
        }
    }
    let states = match (backup, &present) {
        (Some(backup), Some(present)) if is_later(present, backup) => vec![present],
        (Some(backup), Some(present)) if is_later(backup, present) => vec![backup],
        (backup, present) => backup.into_iter().chain(present).collect(),
    };
    let copied = copy(&states, initial, builder).await;
    if let Some(present) = present {
        present.close().await;
    }
    copied
}

/// Whether the records of `state` come from the cluster of `other`, at its time or later.
fn is_later(state: &OfflineState, other: &OfflineState) -> bool {
    let (cluster, index) = position_of(other);
    sources_of(state).get(&cluster).is_some_and(|known| *known >= index)
}

fn position_of(state: &OfflineState) -> (String, u64) {
    (hex::encode(&state.facts().cluster_id), state.last().map_or(0, |last| last.index))
}

/// Includes the state itself.
fn sources_of(state: &OfflineState) -> BTreeMap<String, u64> {
    let mut sources = sources_in(&state.facts().settings);
    sources.extend([position_of(state)]);
    sources
}

fn sources_in(settings: &BTreeMap<String, String>) -> BTreeMap<String, u64> {
    let entries = settings.get(SOURCES).into_iter().flat_map(|listed| listed.split(','));
    let parse = |entry: &str| {
        let (cluster, index) = entry.split_once(':')?;
        Some((cluster.to_owned(), index.parse().ok()?))
    };
    entries.filter_map(parse).collect()
}

/// Unites two records of one upload. The copies of the other peers count as departed until these rejoin.
fn carried(mut record: Reservation, other: Option<Reservation>, initial: &InitialState) -> Reservation {
    let mut all = [take(&mut record.copies), take(&mut record.departed)].concat();
    if let Some(other) = other {
        record.expire_at_seconds = later_expiry(&record, &other);
        record.private |= other.private;
        all.extend([other.copies, other.departed].concat());
    }
    // The later hold of a peer stays.
    all.sort_by_key(|copy| (copy.peer_id.clone(), Reverse(copy.hold)));
    all.dedup_by(|next, first| next.peer_id == first.peer_id);

    (record.copies, record.departed) = all.into_iter().partition(|copy| copy.peer_id == initial.own.peer_id);
    record.departed.truncate(MAX_DEPARTED);
    let kept_bytes = record.size_bytes * record.copies.len() as u64;
    Reservation { revision: initial.applied.index, kept_bytes, ..record }
}
