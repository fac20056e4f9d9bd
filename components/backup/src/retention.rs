//! Decides which backups stay. Pure functions.

use std::time::Duration;

use pinfold_common::time::Timestamp;

use crate::snapshot::Manifest;

const DAY: Duration = Duration::from_secs(24 * 3600);
const DEFAULT_LAST: usize = 7;
/// The days from a Monday to 1 January 1970.
const EPOCH_WEEKDAY: i64 = 3;

/// How many backups stay. A backup stays if any rule keeps it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Keep {
    /// The number of newest backups.
    pub last: Option<usize>,
    /// The number of weeks, and of months, of which the newest backup stays. Only those that have a backup count.
    pub weekly: Option<usize>,
    pub monthly: Option<usize>,
    /// The time between two regular backups. The default is one day.
    pub interval: Option<Duration>,
}

impl Keep {
    /// Fills in the numbers that are not given from the previous backup, so that one backup by hand does not shorten the
    /// history of a schedule.
    pub(crate) fn or_as(self, previous: Option<&Manifest>) -> Keep {
        let previous_last = previous.map_or(0, |manifest| manifest.keep);
        Keep {
            last: self.last.or(Some(previous_last.max(DEFAULT_LAST))),
            weekly: self.weekly.or(previous.map(|manifest| manifest.keep_weekly)),
            monthly: self.monthly.or(previous.map(|manifest| manifest.keep_monthly)),
            interval: self.interval,
        }
    }
}

pub struct Retention {
    /// Without `last`, all backups stay.
    pub keep: Keep,
    /// Only backups of this cluster expire. `None`: those of all clusters count together.
    pub cluster_id: Option<String>,
    /// Delete every block that is not needed, even if no backup expires. Otherwise the newest backup with the keys of
    /// the names stays too, because scheduled backups usually lack them.
    pub thorough: bool,
}

impl Retention {
    /// Returns the newest backup with the keys of the names, if none of these stays.
    pub fn loses_keys<'a>(&self, manifests: &'a [Manifest]) -> Option<&'a Manifest> {
        let kept = self.kept(manifests);
        let has_keys = |manifest: &&Manifest| manifest.with_keys && manifest.names > 0;
        let is_replaced =
            |lost: &Manifest| kept.iter().filter(has_keys).any(|other| other.cluster_id == lost.cluster_id);
        manifests.iter().rev().filter(has_keys).find(|manifest| !is_replaced(manifest))
    }

    /// `manifests` are sorted by age, the oldest first.
    pub(crate) fn kept(&self, manifests: &[Manifest]) -> Vec<Manifest> {
        let Keep { last, weekly, monthly, interval } = self.keep;
        let Some(last) = last else { return manifests.to_vec() };
        let last = last.max(1);
        let counts = |manifest: &&Manifest| self.cluster_id.as_ref().is_none_or(|id| *id == manifest.cluster_id);
        let all: Vec<&Manifest> = manifests.iter().rev().filter(counts).collect();
        let complete: Vec<&Manifest> = all.iter().copied().filter(|manifest| manifest.is_complete()).collect();

        // Each rule applies a second time to the complete backups alone, so that incomplete ones do not displace them.
        let mut kept: Vec<&Manifest> = Vec::new();
        for newest in [&all, &complete] {
            kept.extend(newest.iter().take(last));
            kept.extend(newest_of_each(newest, weekly.unwrap_or(0), week));
            kept.extend(newest_of_each(newest, monthly.unwrap_or(0), month));
        }

        // An incomplete backup is repeated soon. The attempts of one interval count as one backup.
        let interval_seconds = interval.unwrap_or(DAY).as_secs().clamp(1, i64::MAX as u64) as i64;
        let regular = newest_of_each(&all, last, |time| time.seconds.div_euclid(interval_seconds));
        kept.extend(regular.into_iter().filter(|manifest| !manifest.is_complete()));

        if !self.thorough
            && let Some(with_keys) = all.iter().find(|manifest| manifest.with_keys)
        {
            kept.push(with_keys);
        }
        manifests.iter().filter(|manifest| !counts(manifest) || kept.contains(manifest)).cloned().collect()
    }
}

/// Returns the first backup of each period, for at most `periods` of them. `newest` begins with the newest backup.
fn newest_of_each<'a, P: PartialEq>(
    newest: &[&'a Manifest],
    periods: usize,
    period_of: impl Fn(Timestamp) -> P,
) -> Vec<&'a Manifest> {
    let mut seen = Vec::new();
    let mut chosen = Vec::new();
    for manifest in newest {
        let period = period_of(manifest.created);
        if seen.len() < periods && !seen.contains(&period) {
            seen.push(period);
            chosen.push(*manifest);
        }
    }
    chosen
}

/// A week begins on Monday, in UTC.
fn week(time: Timestamp) -> i64 {
    let day = time.seconds.div_euclid(DAY.as_secs() as i64);
    (day + EPOCH_WEEKDAY).div_euclid(7)
}

/// Such as "2026-12", in UTC.
fn month(time: Timestamp) -> String {
    time.to_string().chars().take("2026-12".len()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Monday, 4 January 2027, at noon.
    const START: i64 = 1_799_064_000;
    const DAY_SECONDS: i64 = 24 * 3600;

    /// Makes backups at these seconds after the start, each followed by an expiry. Returns the dates of those that stay.
    fn history(keep: Keep, times: impl Iterator<Item = i64>, is_complete: impl Fn(i64) -> bool) -> Vec<String> {
        let retention = Retention { keep, cluster_id: None, thorough: false };
        let mut manifests = Vec::new();
        for time in times {
            let created = Timestamp { seconds: START + time, nanos: 0 };
            manifests.push(Manifest { created, missing_blocks: u64::from(!is_complete(time)), ..Manifest::default() });
            manifests = retention.kept(&manifests);
        }
        let mut dates: Vec<String> =
            manifests.iter().map(|manifest| manifest.created.to_string()[5..10].to_owned()).collect();
        dates.dedup();
        dates
    }

    #[test]
    fn the_newest_backup_of_each_week_and_month_stays() {
        let keep = Keep { last: Some(2), weekly: Some(3), monthly: Some(3), interval: None };
        let daily = (0..=65).map(|day| day * DAY_SECONDS);
        assert_eq!(history(keep, daily, |_| true), ["01-31", "02-28", "03-07", "03-09", "03-10"]);
    }

    #[test]
    fn a_week_keeps_its_last_complete_backup() {
        let keep = Keep { last: Some(1), weekly: Some(2), ..Keep::default() };
        let daily = (0..=8).map(|day| day * DAY_SECONDS);
        assert_eq!(history(keep, daily, |time| time != 6 * DAY_SECONDS), ["01-09", "01-10", "01-12"]);
    }

    #[test]
    fn retries_of_an_incomplete_backup_do_not_push_out_the_days_before() {
        let keep = Keep { last: Some(3), ..Keep::default() };
        let every_15_minutes = (0..5 * DAY_SECONDS).step_by(900);
        assert_eq!(history(keep, every_15_minutes, |_| false), ["01-07", "01-08", "01-09"]);
    }
}
