//! Carries the records of uploads without a pin into a new state.
//!
//! A peer proposes missing records from its holds. But if its index is lost too, the records are all that keeps these
//! uploads from being collected. A peer that has its index reports those that have ended in the meantime.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::mem::take;

use pinfold_common::model::reservation::is_for_edit;
use pinfold_proto::storage::UploaderPin;
use pinfold_proto::types::{Reservation, UploadCopy};

use crate::error::Result;
use crate::folder::state_folder::{StateFolder, has_data};
use crate::pinset::unpinned::{Changes, HoldOfPeer, MAX_DEPARTED, PinChange, later_expiry};
use crate::pinset::versions;
use crate::store::{InitialState, OfflineState, StateBuilder};

/// The setting with the earlier clusters whose records a state has taken, each as `<ID>:<log index>`.
const SOURCES: &str = "upload_sources";
/// The setting with the log index at which a state has taken them.
const TAKEN_AT: &str = "upload_sources.taken_at";

/// A state whose records go into the new one.
#[derive(Clone, Copy)]
struct Source<'a> {
    state: &'a OfflineState,
    /// Whether the pins of the new state come from the same log, so that the indexes can be compared.
    shares_log: bool,
}

/// Copies from a state whose pins the new one gets.
pub async fn copy_own(state: &OfflineState, initial: &mut InitialState, builder: &mut StateBuilder) -> Result<()> {
    copy(&[Source { state, shares_log: true }], initial, builder).await
}

async fn copy(sources: &[Source<'_>], initial: &mut InitialState, builder: &mut StateBuilder) -> Result<()> {
    initial.settings.insert(TAKEN_AT.to_owned(), initial.applied.index.to_string());
    let mut ended = HashSet::new();
    for Source { state, .. } in sources {
        add_sources(state, initial);
        versions::require_as(&mut initial.settings, &state.facts().settings);
        copy_ended_holds(state, &mut ended, builder).await?;
    }
    for source in sources {
        copy_records(*source, &ended, initial, builder).await?;
        copy_awaited_pins(*source, initial, builder).await?;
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
        builder.put_upload_changes(Changes { ended_holds: holds, ..Changes::default() }).await?;
    }
}

/// If the log indexes do not continue, nothing tells which uploads are older than a pin. It then replaces only the record of its own root.
async fn copy_awaited_pins(source: Source<'_>, initial: &InitialState, builder: &mut StateBuilder) -> Result<()> {
    let mut after = None;
    loop {
        let pins = source.state.list_uploader_pins(after).await?;
        let Some(last) = pins.last() else { return Ok(()) };
        after = Some(last.clone());
        let carry = |pin: UploaderPin| {
            let is_ordered = source.shares_log && pin.index <= initial.applied.index;
            // The records of later uploads get the last index.
            let index = pin.index.min(initial.applied.index - 1);
            PinChange::Await(UploaderPin { index, only_root: pin.only_root || !is_ordered, ..pin })
        };
        builder
            .put_upload_changes(Changes { pins: pins.into_iter().map(carry).collect(), ..Changes::default() })
            .await?;
    }
}

async fn copy_records(
    source: Source<'_>,
    ended: &HashSet<HoldOfPeer>,
    initial: &InitialState,
    builder: &mut StateBuilder,
) -> Result<()> {
    let last_index = initial.applied.index;
    let is_left = |copy: &UploadCopy| !ended.contains(&(copy.peer_id().clone(), copy.hold));
    let mut after = None;
    loop {
        let mut records = source.state.list_records(after).await?;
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
            let revision = if source.shares_log { record.revision.min(last_index) } else { last_index };
            Reservation { revision, ..carried(record, earlier, initial) }
        };
        builder.put_records(records.into_iter().map(carry).collect()).await?;
    }
}

/// Copies from the state that is about to be replaced, if it can be read, and from `backup`.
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
    let copied = copy(&choose(backup, present.as_ref()), initial, builder).await;
    if let Some(present) = present {
        present.close().await;
    }
    copied
}

/// Where one of the two is known to be later, only that counts, because it tells which records have ended.
fn choose<'a>(backup: Option<&'a OfflineState>, present: Option<&'a OfflineState>) -> Vec<Source<'a>> {
    let of_backup = |state| Source { state, shares_log: true };
    let of_present = |state| Source { state, shares_log: false };
    match (backup, present) {
        (Some(backup), Some(present)) if is_later(backup, present) => vec![of_backup(backup)],
        (Some(backup), Some(present)) if is_later(present, backup) => {
            vec![Source { state: present, shares_log: present.facts().cluster_id == backup.facts().cluster_id }]
        }
        _ => backup.map(of_backup).into_iter().chain(present.map(of_present)).collect(),
    }
}

/// Whether `state` knows all that has happened to the records of `other`.
fn is_later(state: &OfflineState, other: &OfflineState) -> bool {
    let known = sources_of(state);
    sources_of(other).iter().all(|(cluster, index)| known.get(cluster) >= Some(index))
}

fn position_of(state: &OfflineState) -> (String, u64) {
    (hex::encode(&state.facts().cluster_id), state.last().map_or(0, |last| last.index))
}

fn taken_at(state: &OfflineState) -> Option<u64> {
    state.facts().settings.get(TAKEN_AT)?.parse().ok()
}

/// Includes the state itself, unless it has never run.
fn sources_of(state: &OfflineState) -> BTreeMap<String, u64> {
    let mut sources = sources_in(&state.facts().settings);
    sources.extend(Some(position_of(state)).filter(|(_, index)| taken_at(state) != Some(*index)));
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
    // Only its holder knows whether a copy is private, and tells it by claiming a departed copy.
    let is_privacy_known = other.as_ref().is_none_or(|other| other.private == record.private);
    let listed: Vec<UploadCopy> =
        record.copies.iter().chain(other.iter().flat_map(|other| &other.copies)).cloned().collect();
    let mut all = [take(&mut record.copies), take(&mut record.departed)].concat();
    if let Some(other) = other {
        record.expire_at_seconds = later_expiry(&record, &other);
        record.private |= other.private;
        all.extend([other.copies, other.departed].concat());
    }
    // The later hold of a peer stays.
    all.sort_by_key(|copy| (copy.peer_id.clone(), Reverse(copy.hold)));
    all.dedup_by(|next, first| next.peer_id == first.peer_id);

    let stays_listed =
        |copy: &UploadCopy| is_privacy_known && copy.peer_id == initial.own.peer_id && listed.contains(copy);
    (record.copies, record.departed) = all.into_iter().partition(stays_listed);
    record.departed.sort_by_key(|copy| copy.peer_id != initial.own.peer_id);
    record.departed.truncate(MAX_DEPARTED);
    let kept_bytes = record.size_bytes * record.copies.len() as u64;
    Reservation { kept_bytes, ..record }
}
