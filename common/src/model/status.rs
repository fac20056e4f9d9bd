//! The status of a pin on one peer, and filters for lists of statuses.

use pinfold_proto::types;

use crate::{Error, Result};

/// The status of a pin on one peer. The values are bits, so that a [`Filter`] can combine them.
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

/// A set of statuses as a sum of their bits. 0 means all statuses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filter(pub u32);

impl Filter {
    pub const ALL: Filter = Filter(0);
    const ERROR: u32 =
        TrackerStatus::ClusterError.bit() | TrackerStatus::PinError.bit() | TrackerStatus::UnpinError.bit();
    const QUEUED: u32 = TrackerStatus::PinQueued.bit() | TrackerStatus::UnpinQueued.bit();

    /// Parses a comma-separated list of names. `error` and `queued` stand for several statuses. As in IPFS Cluster,
    /// unknown names are ignored if at least one name is known.
    pub fn parse(text: &str) -> Result<Filter> {
        if text.is_empty() {
            return Ok(Filter::ALL);
        }
        let bits = text.split(',').map(str::trim).fold(0, |bits, name| {
            bits | match name {
                "error" => Filter::ERROR,
                "queued" => Filter::QUEUED,
                _ => TrackerStatus::ALL.iter().find(|status| status.name() == name).map_or(0, |status| status.bit()),
            }
        });
        if bits == 0 { Err(Error::invalid("invalid filter value")) } else { Ok(Filter(bits)) }
    }

    pub fn matches(self, status: TrackerStatus) -> bool {
        self.0 == 0 || self.0 & status.bit() != 0
    }
}

/// Name of a failure reason in the API. Empty for `None`.
pub const fn reason_name(reason: types::Reason) -> &'static str {
    match reason {
        types::Reason::None => "",
        types::Reason::NoProviders => "no_providers",
        types::Reason::Stalled => "stalled",
        types::Reason::NodeDown => "node_down",
        types::Reason::NodeTimeout => "node_timeout",
        types::Reason::DiskFull => "disk_full",
        types::Reason::QueueFull => "queue_full",
        types::Reason::Refused => "refused",
        types::Reason::Damaged => "damaged",
        types::Reason::OverQuota => "over_quota",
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_parse_as_in_ipfs_cluster() {
        assert_eq!(Filter::parse("").unwrap(), Filter::ALL);
        assert_eq!(Filter::parse("error, queued").unwrap(), Filter(14 + 1536));
        assert_eq!(Filter::parse("pinned,nonsense").unwrap(), Filter(16));
        assert!(Filter::parse("undefined").is_err());
        assert!(Filter::parse("nonsense").is_err());
    }

    #[test]
    fn protobuf_numbers_equal_the_bits() {
        for status in TrackerStatus::ALL {
            assert_eq!(status.to_proto() as u32, status.bit());
            assert_eq!(TrackerStatus::from_proto(status.bit() as i32), status);
        }
    }
}
