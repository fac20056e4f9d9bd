//! Carries the records of uploads without a pin into a new state.
//!
//! A peer proposes missing records from its holds. But if its index is lost too, the records are all that keeps these
//! uploads from being collected. A peer that has its index reports those that have ended in the meantime.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::mem::take;

use pinfold_common::model::reservation::is_for_edit;
use pinfold_proto::types::{Reservation, UploadEnd};

use crate::error::Result;
use crate::folder::state_folder::{StateFolder, has_data};
use crate::pinset::unpinned::{HoldOfPeer, MAX_DEPARTED, later_expiry};
use crate::pinset::versions;
use crate::store::{InitialState, OfflineState, StateBuilder};

/// The setting with the earlier clusters whose records a state has taken, each as `<ID>:<log index>`.
const SOURCES: &str = "upload_sources";

pub async fn copy(state: &OfflineState, initial: &mut InitialState, builder: &mut StateBuilder) -> Result<()> {
    let mut sources = sources_in(&initial.settings);
    for (cluster, index) in sources_of(state) {
        let known = sources.entry(cluster).or_default();
        *known = index.max(*known);
    }
    let listed: Vec<String> = sources.iter().map(|(cluster, index)| format!("{cluster}:{index}")).collect();
    initial.settings.insert(SOURCES.to_owned(), listed.join(","));
    versions::require_as(&mut initial.settings, &state.facts().settings);

    copy_records(state, initial, builder).await?;
    copy_cancellations(state, builder).await
}

async fn copy_records(state: &OfflineState, initial: &InitialState, builder: &mut StateBuilder) -> Result<()> {
    let mut after = None;
    loop {
        let mut records = state.list_records(after).await?;
        let Some(last) = records.last() else { return Ok(()) };
        after = Some(last.id);
        records.retain(|record| !is_for_edit(record));

        let earlier = builder.records(records.iter().map(|record| record.id)).await?;
        let mut earlier: HashMap<u64, Reservation> = earlier.into_iter().map(|record| (record.id, record)).collect();
        let carry = |record: Reservation| {
            let earlier = earlier.remove(&record.id);
            carried(record, earlier, initial)
        };
        builder.put_records(records.into_iter().map(carry).collect()).await?;
    }
}

/// A peer that was down must not bring a cancelled upload back. The other reasons to end a hold, such as a pin that has
/// replaced it, may not hold in the new state.
async fn copy_cancellations(state: &OfflineState, builder: &mut StateBuilder) -> Result<()> {
    let mut after = HoldOfPeer::default();
    loop {
        let mut holds = state.list_ended_holds(after).await?;
        let Some((peer, last)) = holds.last() else { return Ok(()) };
        after = (peer.clone(), last.hold);
        holds.retain(|(_, ended)| ended.reason() == UploadEnd::Cancelled);
        builder.put_cancelled_holds(holds.into_iter().map(|(peer, ended)| (peer, ended.hold)).collect()).await?;
    }
}

/// Copies from the state that is about to be replaced, if it can be read. The records of `backup` count only if that state
/// cannot tell which of them have ended.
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
    let needed = backup.filter(|backup| !present.as_ref().is_some_and(|present| is_later(present, backup)));

    let copying = async {
        for state in needed.into_iter().chain(&present) {
            copy(state, initial, builder).await?;
        }
        Ok(())
    };
    let copied = copying.await;
    if let Some(present) = present {
        present.close().await;
    }
    copied
}

/// Whether the records of `present` come from the cluster of `backup`, at its time or later.
fn is_later(present: &OfflineState, backup: &OfflineState) -> bool {
    let (cluster, index) = position_of(backup);
    sources_of(present).get(&cluster).is_some_and(|known| *known >= index)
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
