//! The status of a pin on one peer, and what it means.

use crate::{api, types};

/// The status of a pin on one peer. The values are bits, so that a filter can combine them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u32)]
pub enum TrackerStatus {
    Undefined = 0,
    ClusterError = 2,
    PinError = 4,
    UnpinError = 8,
    Pinned = 16,
    Pinning = 32,
    Unpinning = 64,
    Unpinned = 128,
    Remote = 256,
    PinQueued = 512,
    UnpinQueued = 1024,
    Sharded = 2048,
    UnexpectedlyUnpinned = 4096,
}

impl TrackerStatus {
    pub const ALL: [TrackerStatus; 13] = [
        TrackerStatus::Undefined,
        TrackerStatus::ClusterError,
        TrackerStatus::PinError,
        TrackerStatus::UnpinError,
        TrackerStatus::Pinned,
        TrackerStatus::Pinning,
        TrackerStatus::Unpinning,
        TrackerStatus::Unpinned,
        TrackerStatus::Remote,
        TrackerStatus::PinQueued,
        TrackerStatus::UnpinQueued,
        TrackerStatus::Sharded,
        TrackerStatus::UnexpectedlyUnpinned,
    ];

    pub const fn bit(self) -> u32 {
        self as u32
    }

    pub const fn name(self) -> &'static str {
        match self {
            TrackerStatus::Undefined => "undefined",
            TrackerStatus::ClusterError => "cluster_error",
            TrackerStatus::PinError => "pin_error",
            TrackerStatus::UnpinError => "unpin_error",
            TrackerStatus::Pinned => "pinned",
            TrackerStatus::Pinning => "pinning",
            TrackerStatus::Unpinning => "unpinning",
            TrackerStatus::Unpinned => "unpinned",
            TrackerStatus::Remote => "remote",
            TrackerStatus::PinQueued => "pin_queued",
            TrackerStatus::UnpinQueued => "unpin_queued",
            TrackerStatus::Sharded => "sharded",
            TrackerStatus::UnexpectedlyUnpinned => "unexpectedly_unpinned",
        }
    }

    pub fn from_bit(bit: u32) -> TrackerStatus {
        TrackerStatus::ALL.into_iter().find(|status| status.bit() == bit).unwrap_or(TrackerStatus::Undefined)
    }

    pub fn from_proto(number: i32) -> TrackerStatus {
        u32::try_from(number).map_or(TrackerStatus::Undefined, TrackerStatus::from_bit)
    }

    pub fn to_proto(self) -> types::TrackerStatus {
        types::TrackerStatus::try_from(self.bit() as i32).unwrap_or_default()
    }
}

impl std::fmt::Display for TrackerStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// Explains the status of a pin on one peer, and the reason for a failure, in full sentences. `has_next_try` tells
/// whether the peer has scheduled another attempt.
pub fn explanation(status: TrackerStatus, reason: types::Reason, has_next_try: bool) -> String {
    let state = match status {
        TrackerStatus::Pinning if reason == types::Reason::Damaged => "The IPFS node is repairing its copy.",
        TrackerStatus::PinError if reason == types::Reason::Damaged && has_next_try => {
            "The copy does not count until it has been repaired, which is tried automatically."
        }
        TrackerStatus::Pinned => return "The IPFS node has pinned the content.".to_owned(),
        TrackerStatus::Pinning => return "The IPFS node is fetching the content.".to_owned(),
        TrackerStatus::Unpinning => return "The IPFS node is unpinning the content.".to_owned(),
        TrackerStatus::Unpinned => return "The cluster has not pinned the content on this peer.".to_owned(),
        TrackerStatus::Sharded => return "The content is sharded: its shards have pins of their own.".to_owned(),
        TrackerStatus::Remote => "The pin belongs to other peers; the copy on this peer has not been unpinned yet.",
        TrackerStatus::ClusterError if reason == types::Reason::NodeDown => {
            return "The copy cannot be read, because the disk of this peer has failed or is absent.".to_owned();
        }
        TrackerStatus::ClusterError => return "This peer did not respond: it is down or unreachable.".to_owned(),
        TrackerStatus::Undefined => return "The status is unknown.".to_owned(),
        TrackerStatus::PinQueued => "The content is queued for pinning.",
        TrackerStatus::UnpinQueued if !has_next_try => {
            "The unpin is on hold until the whole pinset has been checked, or until an operator approves it."
        }
        TrackerStatus::UnpinQueued => "The content is queued for unpinning.",
        TrackerStatus::PinError if has_next_try => "The last attempt to pin the content failed. It will be retried.",
        TrackerStatus::PinError => "All attempts to pin the content failed, and no further retries are scheduled.",
        TrackerStatus::UnpinError => "The last attempt to unpin the content failed. It will be retried.",
        TrackerStatus::UnexpectedlyUnpinned => {
            "The IPFS node has lost the pin. The cluster will pin the content again."
        }
    };
    let why = match reason {
        types::Reason::None => "",
        types::Reason::NoProviders => " No reachable IPFS node has sent a block that is needed.",
        types::Reason::Stalled => " Blocks stopped arriving: no reachable IPFS node sends the rest of the content.",
        types::Reason::NodeDown => " The IPFS node of this peer is down.",
        types::Reason::NodeTimeout => " The IPFS node of this peer did not respond in time.",
        types::Reason::DiskFull => " The IPFS node has no disk space left, or has reached its storage limit.",
        types::Reason::QueueFull => " The pin queue has reached pin_tracker.stateless.max_pin_queue_size.",
        types::Reason::Refused => " The IPFS node rejected the request; retrying does not help.",
        types::Reason::Damaged => " Blocks of this copy are missing or damaged.",
        types::Reason::OverQuota => " The content exceeds the quota of its user.",
    };
    format!("{state}{why}")
}

/// Whether the peer will unpin the content only after an operator's approval.
pub fn needs_approval(peer: &api::PeerStatus) -> bool {
    let is_unpin = match TrackerStatus::from_proto(peer.status) {
        TrackerStatus::UnpinQueued | TrackerStatus::Remote | TrackerStatus::Sharded => true,
        TrackerStatus::Undefined
        | TrackerStatus::ClusterError
        | TrackerStatus::PinError
        | TrackerStatus::UnpinError
        | TrackerStatus::Pinned
        | TrackerStatus::Pinning
        | TrackerStatus::Unpinning
        | TrackerStatus::Unpinned
        | TrackerStatus::PinQueued
        | TrackerStatus::UnexpectedlyUnpinned => false,
    };
    // An unpin without a scheduled or failed attempt is waiting for approval.
    is_unpin && !peer.error.is_empty() && peer.next_try.is_none() && peer.reason() == types::Reason::None
}
