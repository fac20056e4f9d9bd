//! Computes the outcomes of requests for new pins before these pins are written to the state.
//!
//! A committed entry is on the disks of a majority, so its client only needs to know the outcome. The leader looks up
//! the CIDs while Raft replicates the entry. After the commit, it applies the entry to a copy of the [`View`], answers
//! the client, and then delays the entry as a follower does (see [`super::batching`]). The copy is discarded, so all
//! peers write the state in the same way.
//!
//! A read first waits until these entries are written (see [`super::State::wait_for_answered`]), so it never misses
//! an acknowledged pin.

use std::collections::HashMap;

use pinfold_proto::storage::Command;
use pinfold_proto::storage::command::Command as Kind;

use super::ops::{commands, rows_named_by};
use super::rows::Rows;
use crate::pinset::{self, Outcome, View};
use crate::store::error::Result;
use crate::store::record::Record;

/// Maximum number of pins in a command. For more pins, a transaction of their own is cheaper than the look-up.
const MAX_PINS: usize = 32;

/// The state as it will be after the next transaction, as far as it is known.
#[derive(Default)]
pub enum Preview {
    /// No batch is waiting, and no rows are loaded.
    #[default]
    Empty,
    Known(Box<View>),
    /// The changes of a waiting batch were not computed, so later outcomes cannot be computed either.
    Unknown,
}

impl Preview {
    /// Loads the rows that these commands need. `written` is the view of the state on disk. Returns `None` if the
    /// outcomes of the commands cannot be computed before the next transaction.
    pub async fn load(&mut self, commands: &[&Command], written: &View, rows: &mut Rows) -> Result<Option<&mut View>> {
        if let Preview::Empty = self {
            *self = Preview::Known(Box::new(written.clone()));
        }
        let Preview::Known(view) = self else { return Ok(None) };
        // Keys that have just expired are still on disk, and must not be loaded.
        if !view.dirty.prune_keys.is_empty() {
            return Ok(None);
        }
        let (mut cids, mut keys) = rows_named_by(commands);
        cids.retain(|cid| !view.pins.contains_key(cid));
        keys.retain(|key| !view.keys.contains_key(key));
        rows.load_pins(view, &mut HashMap::new(), cids).await?;
        rows.load_keys(view, keys).await?;
        Ok(Some(view))
    }

    /// Applies a batch to the preview and returns its outcomes. Returns `None` if they cannot be computed in advance.
    pub async fn add(
        &mut self,
        records: &[Record],
        written: &View,
        rows: &mut Rows,
    ) -> Result<Option<Vec<Option<Outcome>>>> {
        let suitable: Vec<&Command> = commands(records).filter(|command| is_suitable(command)).collect();
        if !records.is_empty()
            && suitable.len() == records.len()
            && let Some(view) = self.load(&suitable, written, rows).await?
        {
            let mut outcomes = Vec::with_capacity(records.len());
            for (record, command) in records.iter().zip(suitable) {
                outcomes.push(Some(pinset::apply(view, record.id.index, command)?));
            }
            return Ok(Some(outcomes));
        }
        *self = Preview::Unknown;
        Ok(None)
    }
}

/// Whether a command only asks for a few new pins. Other requests gain nothing from a preview: the leader reads the
/// state before it proposes them, and this read waits for the previous transaction.
pub fn is_suitable(command: &Command) -> bool {
    let Some(Kind::PutMany(many)) = &command.command else { return false };
    many.puts.len() <= MAX_PINS && many.puts.iter().all(|put| put.expected_revision == 0)
}
