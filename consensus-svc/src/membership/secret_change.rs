//! The replicated record of a change of the cluster secret. This module contains only pure functions.

use std::collections::BTreeMap;

use pinfold_proto::storage::Setting;
use pinfold_proto::types::rotate_secret_reply::Phase;

/// Key of the record in the replicated settings.
const KEY: &str = "secret.change";

/// A change of the cluster secret. It has several phases. The leader begins the next phase when all members have
/// completed the current one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretChange {
    /// Increases by one with every phase of every change, and is never reset.
    pub step: u64,
    pub phase: Phase,
    /// Identifies the new secret. The secret itself is never replicated, because the state is part of every backup.
    pub fingerprint: String,
    /// The nodes that have not completed the previous phase.
    pub left_out: Vec<u64>,
}

impl SecretChange {
    /// Returns the change in progress, or else the last one.
    pub fn of(settings: &BTreeMap<String, String>) -> Option<SecretChange> {
        let mut parts = settings.get(KEY)?.split(' ');
        let step = parts.next()?.parse().ok()?;
        let phase = Phase::from_str_name(parts.next()?)?;
        let fingerprint = parts.next()?.to_owned();
        Some(SecretChange { step, phase, fingerprint, left_out: parts.filter_map(|node| node.parse().ok()).collect() })
    }

    /// Removes the record from the settings of a new cluster, whose members have not taken part in the change.
    pub fn forget(settings: &mut BTreeMap<String, String>) {
        settings.remove(KEY);
    }

    /// Begins a change.
    pub fn begin(previous: Option<&SecretChange>, fingerprint: String) -> SecretChange {
        SecretChange {
            step: previous.map_or(1, |previous| previous.step + 1),
            phase: Phase::Distributing,
            fingerprint,
            left_out: Vec::new(),
        }
    }

    /// Returns this change in its next phase.
    pub fn next(&self) -> SecretChange {
        let phase = match self.phase {
            Phase::Distributing => Phase::Switching,
            Phase::Unspecified | Phase::Switching | Phase::Complete => Phase::Complete,
        };
        SecretChange { step: self.step + 1, phase, fingerprint: self.fingerprint.clone(), left_out: Vec::new() }
    }

    pub fn is_running(&self) -> bool {
        match self.phase {
            Phase::Distributing | Phase::Switching => true,
            Phase::Unspecified | Phase::Complete => false,
        }
    }

    pub fn to_setting(&self) -> Setting {
        let mut value = format!("{} {} {}", self.step, self.phase.as_str_name(), self.fingerprint);
        value.extend(self.left_out.iter().map(|node| format!(" {node}")));
        Setting { key: KEY.to_owned(), value }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_has_three_phases_with_increasing_steps() {
        let mut settings = BTreeMap::new();
        assert_eq!(SecretChange::of(&settings), None);
        let mut change = SecretChange::begin(None, "ab".to_owned());
        for (step, phase, is_running) in
            [(1, Phase::Distributing, true), (2, Phase::Switching, true), (3, Phase::Complete, false)]
        {
            let Setting { key, value } = change.to_setting();
            settings.insert(key, value);
            assert_eq!(SecretChange::of(&settings), Some(change.clone()));
            assert_eq!((change.step, change.phase, change.is_running()), (step, phase, is_running));
            change = change.next();
        }
        let last = SecretChange::of(&settings);
        assert_eq!(SecretChange::begin(last.as_ref(), "cd".to_owned()).step, 4);
    }
}
