//! The four states of a request to the Pinning Service API. Contains only pure functions.

use pinfold_proto::consensus::unfinished_pins_reply::Progress as ProtoProgress;

use crate::model::copies::{CopyState, Count, Purpose};

/// Progress of a pin, on one peer or in the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Queued,
    Pinning,
    Pinned,
    /// There are too few copies, and no peer will retry.
    Failed,
}

impl Progress {
    pub const ALL: [Progress; 4] = [Progress::Queued, Progress::Pinning, Progress::Pinned, Progress::Failed];

    /// The progress in the cluster. `holders` has the progress on each holder, or `None` if the holder does not answer. A
    /// holder that fails or does not answer matters only if the others have too few copies.
    pub fn combine(min_factor: i32, holders: &[Option<Progress>]) -> Progress {
        let state = |progress: &Option<Progress>| match progress {
            Some(Progress::Pinned) => CopyState::Complete,
            Some(Progress::Queued | Progress::Pinning | Progress::Failed) => CopyState::Incomplete,
            None => CopyState::Unknown,
        };
        let count = Count::of(min_factor, Purpose::Acknowledgement, holders.iter().map(state));
        let with = |wanted: Progress| holders.iter().filter(|progress| **progress == Some(wanted)).count();
        let incomplete = holders.len() - count.complete - count.unknown;
        if count.complete > 0 && (count.is_enough() || incomplete == 0) {
            Progress::Pinned
        } else if with(Progress::Pinning) > 0 {
            Progress::Pinning
        } else if incomplete > 0 && with(Progress::Failed) == incomplete {
            Progress::Failed
        } else {
            Progress::Queued
        }
    }

    /// The progress on a peer that no longer needs the pin, where only a complete copy counts.
    pub fn of_former_holder(self) -> Option<Progress> {
        (self == Progress::Pinned).then_some(self)
    }

    pub fn from_proto(progress: ProtoProgress) -> Option<Progress> {
        match progress {
            ProtoProgress::Unknown => None,
            ProtoProgress::Queued => Some(Progress::Queued),
            ProtoProgress::Pinning => Some(Progress::Pinning),
            ProtoProgress::Pinned => Some(Progress::Pinned),
            ProtoProgress::Failed => Some(Progress::Failed),
        }
    }

    pub fn to_proto(self) -> ProtoProgress {
        match self {
            Progress::Queued => ProtoProgress::Queued,
            Progress::Pinning => ProtoProgress::Pinning,
            Progress::Pinned => ProtoProgress::Pinned,
            Progress::Failed => ProtoProgress::Failed,
        }
    }
}
