//! Reads an export of IPFS Cluster, and finds what an operator should know before the migration.

use std::collections::{BTreeSet, HashMap};
use std::io::{Read, Write};

use pinfold_common::PeerId;
use pinfold_common::formats::export::Pins;
use pinfold_common::formats::json::{PinSource, PinWriter};
use pinfold_common::model::factors::Factors;
use pinfold_common::model::pin::Pin;
use pinfold_common::time::Timestamp;
use pinfold_proto::types;

use crate::client::{Failure, Outcome};

/// Maximum number of different expiry times to compare, to limit the memory use.
const MAX_TIMES: usize = 1_000_000;

/// What the export contains.
#[derive(Debug, Default)]
pub struct Summary {
    pub pins: u64,
    /// Pins on the migrated peer.
    pub here: u64,
    /// The other peers that hold pins.
    pub other_holders: BTreeSet<PeerId>,
    /// Pins that have already expired.
    pub expired: u64,
    /// Suspicious expiry times, with the number of pins for each. These pins were created at different times, but
    /// expire together.
    pub shared_expiries: Vec<(Timestamp, u64)>,
}

/// The pins that have the same expiry time.
struct Expiry {
    pins: u64,
    /// Time at which the first of these pins was created.
    made: i64,
    were_made_together: bool,
}

/// Copies the pins of an export to `copy`, and summarises them. Pins that expire at one of the times in `never_expire`
/// are copied without an expiry time.
pub fn copy(
    export: impl Read,
    copy: &mut impl Write,
    own: &PeerId,
    never_expire: &[Timestamp],
    defaults: Factors,
) -> Outcome<Summary> {
    let failed = |error: &dyn std::fmt::Display| Failure::local("reading the pinset of IPFS Cluster", error);
    let now = Timestamp::now();
    let mut summary = Summary::default();
    let mut times: HashMap<i64, Expiry> = HashMap::new();
    let mut line = Vec::new();
    let mut writer = PinWriter::default();
    for pin in Pins::new(export, defaults) {
        let mut pin = pin.map_err(|error| failed(&error))?;
        if never_expire.iter().any(|time| time.seconds == pin.options.expire_at.seconds) {
            pin.options.expire_at = Timestamp::default();
        }
        summary.add(&pin, own, now);
        if !pin.options.expire_at.is_unset() && times.len() < MAX_TIMES {
            count(&mut times, &pin);
        }
        writer.append(&mut line, &types::Pin::from(pin), PinSource::State).map_err(|error| failed(&error))?;
        copy.write_all(&line).map_err(|error| Failure::local("writing the pinset", error))?;
        line.clear();
    }
    copy.flush().map_err(|error| Failure::local("writing the pinset", error))?;
    summary.shared_expiries = times
        .into_iter()
        .filter(|(_, expiry)| !expiry.were_made_together)
        .map(|(seconds, expiry)| (Timestamp::from_seconds(seconds), expiry.pins))
        .collect();
    summary.shared_expiries.sort_by_key(|(time, _)| time.seconds);
    Ok(summary)
}

impl Summary {
    fn add(&mut self, pin: &Pin, own: &PeerId, now: Timestamp) {
        self.pins += 1;
        self.here += u64::from(!pin.is_remote_for(own));
        self.expired += u64::from(pin.options.is_expired(now));
        self.other_holders.extend(pin.allocations.iter().filter(|peer| *peer != own));
    }
}

fn count(times: &mut HashMap<i64, Expiry>, pin: &Pin) {
    let made = pin.timestamp.seconds;
    let new = Expiry { pins: 0, made, were_made_together: true };
    let expiry = times.entry(pin.options.expire_at.seconds).or_insert(new);
    expiry.pins += 1;
    expiry.were_made_together &= made == expiry.made;
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPORT: &str = include_str!("../../../../tests/testdata/original/export.jsonl");
    const HOLDER: &str = "12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";
    const DEFAULTS: Factors = Factors { min: -1, max: -1 };

    fn read(never_expire: &[Timestamp]) -> (Summary, String) {
        let own = pinfold_common::ids::parse_peer_id(HOLDER).unwrap();
        let mut copied = Vec::new();
        let summary = copy(EXPORT.as_bytes(), &mut copied, &own, never_expire, DEFAULTS).unwrap();
        (summary, String::from_utf8(copied).unwrap())
    }

    /// In the recorded cluster, only one pin was created with an expiry time. IPFS Cluster copied this time to the
    /// other pins by mistake.
    #[test]
    fn expiry_times_that_ipfs_cluster_has_copied_are_found_and_can_be_removed() {
        let (summary, copied) = read(&[]);
        assert_eq!(copied, EXPORT);
        assert_eq!((summary.pins, summary.other_holders.len()), (9, 2));
        let expiry = Timestamp::parse("2026-11-25T11:07:43Z").unwrap();
        assert_eq!(summary.shared_expiries, [(expiry, 9)]);

        let (summary, copied) = read(&[expiry]);
        assert_eq!((summary.expired, summary.shared_expiries.len()), (0, 0));
        assert_eq!(copied, EXPORT.replace("2026-11-25T11:07:43Z", "0001-01-01T00:00:00Z"));
    }
}
