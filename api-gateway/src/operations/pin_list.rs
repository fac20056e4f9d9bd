//! The request for a list of pins, and its parts.

use pinfold_proto::consensus::Consistency;
use pinfold_proto::types;

/// Selects a part of the pinset, which is listed in CID order.
#[derive(Clone, Debug)]
pub struct ListRequest {
    /// List only pins after this CID; empty for all.
    pub after: Vec<u8>,
    /// Maximum number of pins; 0 for no limit.
    pub limit: u64,
    /// Values of `types.PinType`; empty for all types.
    pub types: Vec<i32>,
    pub consistency: Consistency,
}

/// One chunk of a pin list.
#[derive(Clone, Debug)]
pub struct PinChunk {
    pub pins: Vec<types::Pin>,
    /// Whether recent changes may be missing.
    pub stale: bool,
}
