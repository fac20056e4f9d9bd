//! The times of names and their entries, in Unix seconds.

use pinfold_proto::types::Name;

use crate::operations::Found;

pub fn changed_at(name: &Name) -> i64 {
    name.versions.first().and_then(|version| version.time).unwrap_or_default().seconds
}

/// An entry without a time has that of the version, so that no sync misses its change.
pub fn modified_at(name: &Name, found: &Found) -> i64 {
    found.attributes.mtime.map_or_else(|| changed_at(name), |time| time.seconds)
}
