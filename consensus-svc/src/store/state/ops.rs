//! The operations that the state's writer carries out.

use std::collections::BTreeSet;
use std::path::PathBuf;

use pinfold_proto::consensus::ended_holds_reply::Ended;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::{storage, types};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::{Chunk, Meta};
use crate::pinset::unpinned::HoldOfPeer;
use crate::pinset::{self, Outcome};
use crate::store::error::Result;
use crate::store::record::{Payload, Record};

/// This is called once, with the outcome of each command.
pub type Applied = Box<dyn FnOnce(Result<Vec<Option<Outcome>>>) + Send>;

/// Consecutive committed entries.
pub struct Batch {
    pub records: Vec<Record>,
    /// Number of entries at the end of `records` that are not on disk in the log yet.
    pub unlogged: u64,
    /// Called after the commit. `None` if no caller waits for the outcomes.
    pub done: Option<Applied>,
    /// This batch's share of the queue's limit in bytes.
    pub permit: OwnedSemaphorePermit,
}

impl Batch {
    pub fn size_bytes(&self) -> usize {
        self.permit.num_permits()
    }

    /// Whether the batch may be delayed: no caller waits for it, and it changes only pins.
    pub fn can_wait(&self) -> bool {
        // A command that contains CIDs changes only pins.
        let changes_pins = |record: &Record| match &record.payload {
            Payload::Command(proposal) => !pinset::cids_of(&proposal.command).is_empty(),
            Payload::Blank | Payload::Membership(_) => false,
        };
        self.done.is_none() && self.records.iter().all(changes_pins)
    }
}

pub enum Op {
    Apply(Batch),

    /// Reads pins on the writer's connection, which sees uncommitted changes.
    List {
        after: Vec<u8>,
        limit: usize,
        done: oneshot::Sender<Result<Chunk>>,
    },
    /// Like `List`, for pin objects.
    ListObjects {
        after: i64,
        limit: usize,
        done: oneshot::Sender<Result<Vec<types::PinObject>>>,
    },
    /// Like `List`, for removals.
    ListRemovals {
        after: i64,
        done: oneshot::Sender<Result<Vec<(i64, types::Removal)>>>,
    },
    /// Like `List`, for the records of uploads without a pin.
    ListRecords {
        after: Option<u64>,
        done: oneshot::Sender<Result<Vec<types::Reservation>>>,
    },
    /// Like `List`, for the holds that their peers must end.
    ListEndedHolds {
        after: HoldOfPeer,
        done: oneshot::Sender<Result<Vec<(PeerBytes, Ended)>>>,
    },
    /// Like `List`, for the pins that are to replace uploads.
    ListUploaderPins {
        after: Option<storage::UploaderPin>,
        done: oneshot::Sender<Result<Vec<storage::UploaderPin>>>,
    },
    /// Adds the next pins to the census.
    Count {
        done: oneshot::Sender<Result<()>>,
    },
    /// Makes sure that all applied entries are on disk.
    Checkpoint {
        done: oneshot::Sender<Result<Meta>>,
    },
    /// Replaces the state with this file, which must have been synced.
    Install {
        file: PathBuf,
        is_verified: bool,
        done: oneshot::Sender<Result<Meta>>,
    },
    Close {
        done: oneshot::Sender<()>,
    },
}

pub fn commands(records: &[Record]) -> impl Iterator<Item = &storage::Command> {
    records.iter().filter_map(|record| match &record.payload {
        Payload::Command(proposal) => Some(&proposal.command),
        Payload::Blank | Payload::Membership(_) => None,
    })
}

/// Returns the CIDs and request keys whose rows are needed to apply these commands, sorted and without duplicates.
pub fn rows_named_by(commands: &[&storage::Command]) -> (Vec<CidBytes>, Vec<Vec<u8>>) {
    let cids: BTreeSet<&CidBytes> = commands.iter().copied().flat_map(pinset::cids_of).collect();
    let keys: BTreeSet<&[u8]> = commands.iter().copied().flat_map(pinset::keys_of).collect();
    (cids.into_iter().cloned().collect(), keys.into_iter().map(<[u8]>::to_vec).collect())
}
