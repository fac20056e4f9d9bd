//! Describes numbers, times and statuses in the words that the command lines and the web page show to people.

pub use pinfold_proto::phrases::{HTTP2_FOR_PROXIES, ON_ITS_WAY, OUT_OF_REACH};
pub use pinfold_proto::status::needs_approval;
use pinfold_proto::types;

use crate::model::pin::known_size;
pub use crate::size::count;
use crate::size::size_text;

/// Describes how many copies a pin has, according to its replication factors.
pub fn copies(minimum: i32, maximum: i32) -> String {
    match (minimum, maximum) {
        (-1, _) => "a copy on every peer".to_owned(),
        (minimum, maximum) if minimum == maximum => count(minimum, "copy"),
        (minimum, maximum) => format!("{minimum} to {}", count(maximum, "copy")),
    }
}

/// Formats a time relative to now, such as "29 seconds from now" or "1 minute ago". Negative offsets are in the past.
pub fn relative_text(offset_ms: i64) -> String {
    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;
    const UNITS: [(u64, &str); 7] = [
        (365 * DAY, "year"),
        (30 * DAY, "month"),
        (7 * DAY, "week"),
        (DAY, "day"),
        (HOUR, "hour"),
        (MINUTE, "minute"),
        (1, "second"),
    ];
    let seconds = offset_ms.unsigned_abs() / 1000;
    let Some((unit, name)) = UNITS.into_iter().find(|(unit, _)| seconds >= *unit) else { return "now".to_owned() };
    let direction = if offset_ms < 0 { "ago" } else { "from now" };
    format!("{} {direction}", count(seconds / unit, name))
}

/// The size of a pin, or how much of it has arrived.
pub fn pin_size(pin: &types::Pin) -> String {
    match known_size(pin) {
        Some(bytes) => size_text(bytes),
        None if pin.size_bytes > 0 && !pin.stored => format!("≥ {}", size_text(pin.size_bytes)),
        None => "unknown".to_owned(),
    }
}

pub fn user_name(name: &str) -> &str {
    if name.is_empty() { "(no user)" } else { name }
}

/// Says whether other IPFS nodes can fetch from a node.
pub fn reachability(ipfs: &types::IpfsId) -> &'static str {
    match (ipfs.public, ipfs.reachable, ipfs.cut_off) {
        (false, ..) => "this peer is not public, so it serves nobody else",
        (true, true, _) if ipfs.by_upnp => {
            "others can reach this peer: the router forwards its IPFS port (UPnP) until the peer stops"
        }
        (true, true, _) => "others can reach this peer",
        (true, false, _) if ipfs.by_relay => {
            "others reach this peer through relays, unless they are behind NAT too; to serve all, open its IPFS port"
        }
        (true, false, true) => {
            "others cannot reach this peer, so it only stores; to serve, open its IPFS port, as `ctl doctor` explains"
        }
        (true, false, false) => "it is not known yet whether others can reach this peer",
    }
}

/// Describes the owner of a pin, which is a user or a name.
pub fn owner(owner: &str) -> String {
    crate::model::pin_owner::holding_name(owner)
        .map_or_else(|| user_name(owner).to_owned(), |name| format!("name {name}"))
}

/// The first owners of a pin, and its requests to the Pinning Service API.
pub fn owners(pin: &types::Pin) -> String {
    const MAX_NAMED: usize = 3;
    let mut parts: Vec<String> = pin.owners.iter().take(MAX_NAMED).map(|name| owner(name)).collect();
    if pin.owners.len() > MAX_NAMED {
        parts.push(format!("{} more", pin.owners.len() - MAX_NAMED));
    }
    if pin.objects > 0 {
        parts.push(count(pin.objects, "pin request"));
    }
    parts.join(", ")
}

/// Describes a duration in the largest unit that it contains at least twice.
fn span(seconds: u64) -> String {
    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;
    const YEAR: u64 = 365 * DAY;
    if seconds < 2 * HOUR {
        count(seconds / MINUTE, "minute")
    } else if seconds < 2 * DAY {
        count(seconds / HOUR, "hour")
    } else if seconds < 2 * YEAR {
        count(seconds / DAY, "day")
    } else {
        count(seconds / YEAR, "year")
    }
}

/// Says how fast the pins grow, and when the cluster will be full.
pub fn forecast(growth: Option<types::Growth>) -> String {
    let Some(growth) = growth else { return "it is too early to say when the cluster will be full".to_owned() };

    let rate = size_text(growth.bytes_per_day.unsigned_abs());
    let observed = span(growth.observed_seconds);
    match growth.full_in_seconds {
        Some(seconds) => {
            format!("at the rate of the last {observed}, {rate} per day, the cluster is full in {}", span(seconds))
        }
        None if growth.bytes_per_day > 0 => format!("in the last {observed}, the pins have grown by {rate} per day"),
        None => format!("the pins have not grown in the last {observed}"),
    }
}

/// Says what a rebalance changes on a peer.
pub fn load_change(load: &types::PeerLoad) -> String {
    if !load.takes_part {
        return "excluded: unavailable, draining, in maintenance, or its IPFS node is down".to_owned();
    }
    let mut changes = Vec::new();
    if load.gives > 0 {
        changes.push(format!("sends {}, {}", count(load.gives, "pin"), size_text(load.gives_bytes)));
    }
    if load.takes > 0 {
        let received = (load.share_bytes + load.gives_bytes).saturating_sub(load.bytes);
        changes.push(format!("receives {}, {}", count(load.takes, "pin"), size_text(received)));
    }
    if changes.is_empty() { "no change".to_owned() } else { changes.join("; ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_agree_with_their_nouns() {
        assert_eq!([count(1, "copy"), count(1204, "copy"), count(0, "key")], ["1 copy", "1,204 copies", "0 keys"]);
        assert_eq!([copies(1, 1), copies(2, 3), copies(-1, -1)], ["1 copy", "2 to 3 copies", "a copy on every peer"]);
    }

    #[test]
    fn relative_times_read_as_in_ipfs_cluster_ctl() {
        for (offset_ms, expected) in [
            (0, "now"),
            (-999, "now"),
            (29_500, "29 seconds from now"),
            (-60_000, "1 minute ago"),
            (-3 * 3_600_000, "3 hours ago"),
            (-2 * 86_400_000, "2 days ago"),
            (-8 * 86_400_000, "1 week ago"),
        ] {
            assert_eq!(relative_text(offset_ms), expected);
        }
    }
}
