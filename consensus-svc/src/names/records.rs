//! The signed IPNS records that a name keeps, and that public peers send unchanged. Contains only pure functions.

use std::time::Duration;

use ipfs_ipns::Record;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::model::names::{current, key, text};
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::Checked;
use pinfold_proto::types::{Name, SignedRecord};

/// Lifetime of the last record of a link. Mirrors that see it no longer send the one that is valid for a year.
const LAST_RECORD_SECONDS: i64 = 24 * 3600;
const MAX_RECORDS: usize = 8;

/// Sequence numbers also follow the clock, so that they go on rising after a restore from an old backup.
pub fn next_sequence(sequence: u64, now: Timestamp) -> u64 {
    sequence.saturating_add(1).max(u64::try_from(now.seconds).unwrap_or(0).saturating_mul(1000))
}

/// Keeps the record that a mirror has found, unless it has a newer one.
pub fn keep_found(name: &mut Name, report: &Checked, now: Timestamp) {
    if name.mirroring.is_some()
        && let Ok(signer) = peer_from_bytes(&report.signer)
        && let Ok(record) = Record::verify(&signer, report.record.clone(), now)
    {
        keep(name, &report.signer, record);
    }
}

fn keep(name: &mut Name, id: &[u8], record: Record) {
    let Record { bytes, sequence, expiry, .. } = record;
    let is_as_new =
        |kept: &SignedRecord| kept.id == id && (kept.sequence, kept.expiry_seconds) >= (sequence, expiry.seconds);
    if name.records.iter().any(is_as_new) {
        return;
    }
    name.records.retain(|kept| kept.id != id);
    name.records.insert(0, SignedRecord { id: id.to_vec(), record: bytes, sequence, expiry_seconds: expiry.seconds });
    name.records.truncate(MAX_RECORDS);
}

/// Signs the last record of a share that has been removed, or has got another key.
pub fn end_link(before: &Name, after: &mut Name, now: Timestamp) -> Result<()> {
    if before.sharing.is_none() || before.id == after.id || before.key.is_empty() || before.versions.is_empty() {
        return Ok(());
    }
    let value = format!("/ipfs/{}", text::cid(current(before)));
    let ttl = Duration::from_secs(before.ttl_seconds.into());
    let expiry = Timestamp::from_seconds(now.seconds + LAST_RECORD_SECONDS);
    let record = Record::sign(&key::decode(&before.key)?, value, next_sequence(before.sequence, now), ttl, expiry);
    keep(after, &before.id, record.map_err(Error::internal)?);
    Ok(())
}

/// Returns a name without its expired records, or `None` if it has none.
pub fn without_expired(name: &Name, now: Timestamp) -> Option<Name> {
    let is_valid = |record: &SignedRecord| record.expiry_seconds > now.seconds;
    // A mirror keeps its one record, so that a wrong clock cannot take it away.
    if name.mirroring.is_some() || name.records.iter().all(is_valid) {
        return None;
    }
    let mut name = name.clone();
    name.records.retain(is_valid);
    Some(name)
}
