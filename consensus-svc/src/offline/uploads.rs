//! Carries the records of this peer's uploads without a pin into a new state.
//!
//! A peer proposes missing records from its holds. But if its index is lost too, the records are all that keeps these
//! uploads from being collected. A peer that has its index reports those that have ended in the meantime.

use std::collections::BTreeMap;

use pinfold_common::model::reservation::is_for_edit;
use pinfold_proto::types::{Reservation, UploadCopy};

use crate::error::Result;
use crate::folder::state_folder::{StateFolder, has_data};
use crate::store::{InitialState, OfflineState, StateBuilder};

/// The setting with the earlier clusters whose records a state has taken, each as `<ID>:<log index>`.
const SOURCES: &str = "upload_sources";

pub async fn copy_own(state: &OfflineState, initial: &mut InitialState, builder: &mut StateBuilder) -> Result<()> {
    let mut sources = sources_in(&initial.settings);
    for (cluster, index) in sources_of(state) {
        let known = sources.entry(cluster).or_default();
        *known = index.max(*known);
    }
    let listed: Vec<String> = sources.iter().map(|(cluster, index)| format!("{cluster}:{index}")).collect();
    initial.settings.insert(SOURCES.to_owned(), listed.join(","));

    let mut after = None;
    loop {
        let records = state.list_records(after).await?;
        let Some(last) = records.last() else { return Ok(()) };
        after = Some(last.id);
        builder.put_records(records.into_iter().filter_map(|record| own_part(record, initial)).collect()).await?;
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
        present = OfflineState::open(folder.path(), &folder.scratch()).await.ok();
    }
    let needed = backup.filter(|backup| !present.as_ref().is_some_and(|present| is_later(present, backup)));

    let copying = async {
        for state in needed.into_iter().chain(&present) {
            copy_own(state, initial, builder).await?;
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

/// The other peers add their copies when they rejoin.
fn own_part(record: Reservation, initial: &InitialState) -> Option<Reservation> {
    let is_own = |copy: &&UploadCopy| copy.peer_id == initial.own.peer_id;
    let copy = record.copies.iter().find(is_own).filter(|_| !is_for_edit(&record))?.clone();
    Some(Reservation {
        revision: initial.applied.index,
        kept_bytes: record.size_bytes,
        copies: vec![copy],
        departed: Vec::new(),
        ..record
    })
}
