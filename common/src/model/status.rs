//! The status of a pin on one peer, and filters for lists of statuses.

pub use pinfold_proto::status::{TrackerStatus, explanation};
use pinfold_proto::types;

use crate::{Error, Result};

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
