//! Decides what edits do to the history of a name. Contains only pure functions.

use pinfold_common::model::names::{check_published, current, has_open_burst, keeps_by_time};
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::CommitEdit;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::{Burst, Name, NameVersion};

use super::records::next_sequence;
use super::settings::MAX_VERSIONS;

/// After a pause of this length, a burst ends before the first edit that destroys something. Others may come in between,
/// because a sync uploads first, and deletes afterwards.
const PAUSE_SECONDS: u64 = 60;
const MAX_BURST_SECONDS: u64 = 24 * 3600;
/// Time for which the version of an edited name stays after it has been replaced.
const KEPT_SECONDS: i64 = 7 * 24 * 3600;

pub fn next_number(name: &Name) -> u64 {
    name.versions.first().map_or(0, |current| current.number).saturating_add(1)
}

pub fn check_editable(name: &Name) -> Result<()> {
    check_published(name)?;
    if let Some(pending) = &name.pending {
        let (label, number) = (&name.name, pending.number);
        return Err(Error::rejected(format!(
            "{label} is about to move to version {number}, which would discard this edit; wait for that, or cancel it \
             with `ctl name rollback {label}`"
        )));
    }
    Ok(())
}

/// Moves the name to the result of an edit. The size of the version only grows, until it is measured.
pub fn commit(name: &mut Name, edit: &CommitEdit, user: &str, now: Timestamp) -> Result<()> {
    if edit.cid.is_empty() {
        return Ok(());
    }
    check_editable(name)?;
    // The peers give up the holds of an edit that began before a purge.
    let was_purged = name.purged_index > 0 && edit.revision <= name.purged_index;
    if edit.edited != current(name) || edit.was_private != name.private || was_purged {
        return Err(Error::unavailable(format!("the name {} has changed in the meantime", name.name)));
    }

    let before = name.versions.first().cloned().unwrap_or_default();
    let continued = before.burst.filter(|burst| has_open_burst(name, now) && continues(burst, &before, edit, now));
    let version = NameVersion {
        number: if continued.is_some() { before.number } else { next_number(name) },
        cid: edit.cid.clone(),
        time: Some(now.into()),
        user: user.to_owned(),
        size_bytes: before.size_bytes.saturating_add(edit.linked_bytes).saturating_add(edit.written_bytes),
        kept: true,
        is_empty: edit.is_empty,
        burst: Some(Burst {
            begun_seconds: continued.map_or(now.seconds, |burst| burst.begun_seconds),
            is_closed: false,
            is_estimated: true,
            has_paused: continued.is_some_and(|burst| has_paused(&burst, &before, now)),
        }),
        shape: before.shape.or_else(|| edit.shape.clone()),
        ..NameVersion::default()
    };
    if continued.is_some() {
        name.versions.remove(0);
        let overlaps = name.versions.iter_mut().filter_map(|older| older.overlap.as_mut());
        if let Some(overlap) = overlaps.take(1).find(|overlap| overlap.cid == edit.edited) {
            overlap.cid.clone_from(&edit.cid);
        }
    }
    name.versions.insert(0, version);
    name.sequence = next_sequence(name.sequence, now);

    Ok(())
}

/// Makes the next edit begin another version.
pub fn close(name: &mut Name) {
    if let Some(burst) = name.versions.first_mut().and_then(|current| current.burst.as_mut()) {
        burst.is_closed = true;
    }
}

fn continues(burst: &Burst, version: &NameVersion, edit: &CommitEdit, now: Timestamp) -> bool {
    let has_ended = now.seconds.abs_diff(burst.begun_seconds) >= MAX_BURST_SECONDS
        || (edit.destroys && has_paused(burst, version, now));
    !has_ended
}

fn has_paused(burst: &Burst, version: &NameVersion, now: Timestamp) -> bool {
    burst.has_paused || now.seconds.abs_diff(seconds(version)) >= PAUSE_SECONDS
}

fn seconds(version: &NameVersion) -> i64 {
    version.time.unwrap_or_default().seconds
}

/// Whether a CID was only a step on the way to the current version.
pub fn is_passing(before: &Name, after: &Name, cid: &CidBytes) -> bool {
    before.versions.first().zip(after.versions.first()).is_some_and(|(before, after)| {
        before.cid() == cid && before.number == after.number && before.burst.is_some() && after.burst.is_some()
    })
}

/// Makes room in a full history whose versions are all kept: of the two that lie closest together, the older one goes. The
/// two newest versions stay.
pub fn thin_out(versions: &mut Vec<NameVersion>) {
    if versions.len() > MAX_VERSIONS as usize && versions.last().is_some_and(|oldest| oldest.kept) {
        let gap = |at: &usize| seconds(&versions[at - 1]).abs_diff(seconds(&versions[*at]));
        if let Some(closest) = (2..versions.len()).rev().min_by_key(gap) {
            versions.remove(closest);
        }
    }
}

/// Returns a name without the versions that are beyond `keep` and have had their time. `None` if there are none.
pub fn without_old(name: &Name, now_seconds: i64) -> Option<Name> {
    if !keeps_by_time(name) {
        return None;
    }
    let with_files = name.versions.iter().position(|version| version.kept && !version.is_empty);
    let is_old = |at: &usize| {
        name.versions[*at].kept
            && Some(*at) != with_files
            && seconds(&name.versions[at - 1]) + KEPT_SECONDS <= now_seconds
    };
    let old: Vec<usize> = (name.keep.max(1) as usize..name.versions.len()).filter(is_old).collect();
    // A CID stays kept in all its versions while one of them needs it.
    let is_needed = |cid: &[u8]| {
        name.versions.iter().enumerate().any(|(at, version)| version.kept && version.cid == cid && !old.contains(&at))
    };
    let mut after = None;
    for at in old.iter().filter(|at| !is_needed(&name.versions[**at].cid)) {
        after.get_or_insert_with(|| name.clone()).versions[*at].kept = false;
    }
    after
}

#[cfg(test)]
mod tests {
    use pinfold_common::model::names::DEFAULT_KEEP;

    use super::*;
    use crate::names::decide::with_releases;

    const DAY: i64 = 24 * 3600;

    /// Applies edits at these times. A negative time stands for one that destroys something.
    fn edited(times: impl IntoIterator<Item = i64>) -> Name {
        let mut name = Name { keep: DEFAULT_KEEP, ..Name::default() };
        for time in times {
            let now = Timestamp::from_seconds(time.abs());
            let cid = time.abs().to_be_bytes().to_vec();
            let edit = CommitEdit { edited: current(&name).to_vec(), cid, destroys: time < 0, ..Default::default() };
            let mut after = name.clone();
            commit(&mut after, &edit, "ann", now).unwrap();
            name = with_releases(&name, after, now);
        }
        name
    }

    fn kept(name: &Name) -> Vec<i64> {
        name.versions.iter().rev().filter(|version| version.kept).map(seconds).collect()
    }

    #[test]
    fn a_burst_ends_after_a_pause_or_a_day_and_before_a_loss() {
        assert_eq!(kept(&edited([1, 500, 1099, 1699])), [1099, 1699]);
        assert_eq!(kept(&edited([1, -60, -120, -130, 600])), [60, 600]);
        // A sync uploads first, and deletes afterwards.
        assert_eq!(kept(&edited([1, 90, 91, -92, -93])), [91, 93]);
        assert_eq!(kept(&edited((1..=200).map(|step| step * 500))), [86_500, 100_000]);

        let name = edited([1, 2, 1000, 1001]);
        assert_eq!(name.versions.iter().map(|version| version.number).collect::<Vec<_>>(), [2, 1]);
        assert!(name.released.len() == 2 && name.released.iter().all(|root| root.is_passing));
    }

    #[test]
    fn versions_stay_for_a_week_after_their_end() {
        let name = edited((1..=6).map(|day| day * DAY));
        assert_eq!((kept(&name).len(), without_old(&name, 9 * DAY - 1)), (6, None));
        assert_eq!(kept(&without_old(&name, 9 * DAY).unwrap())[0], 2 * DAY);
        assert_eq!(kept(&without_old(&name, 99 * DAY).unwrap()).len(), 3);

        let chosen = Name { is_keep_chosen: true, ..name.clone() };
        assert_eq!(kept(&with_releases(&name, chosen, Timestamp::from_seconds(6 * DAY))).len(), 3);
    }

    #[test]
    fn a_full_history_loses_what_lies_closest_together() {
        let name = edited([DAY, 2 * DAY].into_iter().chain((0..70).map(|step| 3 * DAY + step * 600)));
        assert_eq!((name.versions.len(), &kept(&name)[..2]), (50, &[DAY, 2 * DAY][..]));
        assert_eq!(name.released.iter().filter(|version| !version.is_passing).count(), 22);
    }

    #[test]
    fn an_edit_applies_only_to_what_it_has_read() {
        let mut name = edited([1, 2]);
        let stale = CommitEdit { edited: 1_i64.to_be_bytes().to_vec(), cid: vec![9], ..CommitEdit::default() };
        assert!(commit(&mut name, &stale, "ann", Timestamp::from_seconds(3)).is_err());

        let next = CommitEdit { edited: current(&name).to_vec(), revision: 7, ..stale };
        assert!(
            commit(&mut Name { purged_index: 7, ..name.clone() }, &next, "ann", Timestamp::from_seconds(3)).is_err()
        );
        assert!(
            commit(&mut Name { purged_index: 6, ..name.clone() }, &next, "ann", Timestamp::from_seconds(3)).is_ok()
        );

        name.pending = Some(NameVersion::default());
        let refusal = commit(&mut name, &next, "ann", Timestamp::from_seconds(3)).unwrap_err();
        assert!(refusal.message.contains("would discard this edit"));
    }
}
