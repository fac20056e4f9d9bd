//! Names and limits of metrics. Receivers refuse metrics outside these limits, so senders check their own configuration
//! at startup.

use std::time::Duration;

pub const PING: &str = "ping";
/// Free disk space of the peer, in bytes.
pub const FREESPACE: &str = "freespace";
/// Size of the IPFS repository, in bytes. Its weight is negative, so that smaller repositories are preferred.
pub const REPOSIZE: &str = "reposize";
/// Number of queued pin operations. Its weight is negative, so that shorter queues are preferred.
pub const PINQUEUE: &str = "pinqueue";
/// Number of pins on the peer. Its weight is negative, so that fewer pins are preferred.
pub const NUMPIN: &str = "numpin";
/// Prefix of metrics that publish a tag of the peer, such as `tag:group`.
pub const TAG_PREFIX: &str = "tag:";

/// Maximum number of metrics per peer.
pub const MAX_NAMES_PER_PEER: usize = 64;
pub const MAX_NAME_BYTES: usize = 128;
pub const MAX_VALUE_BYTES: usize = 4096;
/// Maximum length of the text that explains why a metric is invalid.
pub const MAX_NOTE_BYTES: usize = 256;
/// Minimum TTL. Shorter values are refused, because the metric would expire before it is used.
pub const MIN_TTL: Duration = Duration::from_millis(100);
/// Maximum TTL. Longer TTLs are reduced to this value.
pub const MAX_TTL: Duration = Duration::from_secs(24 * 3600);
