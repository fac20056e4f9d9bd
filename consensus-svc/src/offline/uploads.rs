//! Carries the records of this peer's uploads without a pin into a new state.
//!
//! A peer proposes missing records from its holds. But if its index is lost too, the records are all that keeps these
//! uploads from being collected. A peer that has its index reports those that have ended in the meantime.

use pinfold_common::model::reservation::is_for_edit;
use pinfold_proto::types::{Reservation, UploadCopy};

use crate::error::Result;
use crate::folder::state_folder::{StateFolder, has_data};
use crate::store::{InitialState, OfflineState, StateBuilder};

pub async fn copy_own(state: &OfflineState, initial: &InitialState, builder: &mut StateBuilder) -> Result<()> {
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
    initial: &InitialState,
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

/// Each restore begins a new cluster with a higher lineage.
fn is_later(present: &OfflineState, backup: &OfflineState) -> bool {
    let index = |state: &OfflineState| state.last().map(|last| last.index);
    if present.facts().cluster_id == backup.facts().cluster_id {
        index(present) >= index(backup)
    } else {
        present.facts().lineage > backup.facts().lineage
    }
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
