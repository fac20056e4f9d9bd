//! What an alert can be about, besides [`PING`](crate::model::metric::PING) and the names of services.

/// The IPFS node of the peer is down.
pub const IPFS: &str = "ipfs";
/// The peer has no space for new pins.
pub const FULL: &str = "full";
/// The peer sends invalid metrics.
pub const REFUSED: &str = "refused";
/// The peer repeatedly disappears and comes back.
pub const FLAPPING: &str = "flapping";
/// The leader has stopped replacing the copies of failed peers.
pub const REPIN: &str = "repin";
/// A metric has expired. The name of the metric follows this prefix.
pub const METRIC_PREFIX: &str = "metric ";
