//! Estimates when the cluster will be full, from the sizes of the last week. Pure functions.

use std::collections::BTreeMap;

use pinfold_proto::types::Growth;

/// Replicated setting: pairs `<Unix time>:<size of all copies>`, the oldest first and separated by commas.
pub const HISTORY: &str = "usage.history";

const DAY: i64 = 24 * 3600;
const WINDOW: i64 = 7 * DAY;
/// Minimum time between two samples.
const STEP: i64 = 6 * 3600;
/// There is no estimate from a shorter time.
const MIN_OBSERVED: i64 = 3600;

pub struct History(Vec<Sample>);

struct Sample {
    /// Unix time.
    time: i64,
    bytes: u64,
}

impl History {
    pub fn of(settings: &BTreeMap<String, String>) -> History {
        let sample = |pair: &str| {
            let (time, bytes) = pair.split_once(':')?;
            Some(Sample { time: time.parse().ok()?, bytes: bytes.parse().ok()? })
        };
        History(settings.get(HISTORY).iter().flat_map(|text| text.split(',')).filter_map(sample).collect())
    }

    /// Returns the new value of the setting, if a sample is due. An idle cluster writes nothing.
    pub fn with(mut self, now: i64, bytes: u64) -> Option<String> {
        self.0.retain(|sample| sample.time <= now);
        let is_due = match self.0.last() {
            Some(last) => now - last.time >= STEP && last.bytes != bytes,
            None => bytes > 0,
        };
        if !is_due {
            return None;
        }
        self.0.push(Sample { time: now, bytes });
        let kept = self.0[self.start(now)..].iter().map(|Sample { time, bytes }| format!("{time}:{bytes}"));
        Some(kept.collect::<Vec<_>>().join(","))
    }

    /// The position of the sample that was valid when the window began, or else of the first one.
    fn start(&self, now: i64) -> usize {
        self.0.iter().rposition(|sample| sample.time <= now - WINDOW).unwrap_or(0)
    }

    /// `free_bytes` is `None` if it is unknown.
    pub fn growth(&self, now: i64, bytes: u64, free_bytes: Option<u64>) -> Option<Growth> {
        let first = self.0.get(self.start(now))?;
        let observed = (now - first.time).min(WINDOW);
        if observed < MIN_OBSERVED {
            return None;
        }

        let per_second = (bytes as f64 - first.bytes as f64) / observed as f64;
        let full_in_seconds = match free_bytes {
            Some(free) if per_second > 0.0 => Some((free as f64 / per_second).round() as u64),
            Some(_) | None => None,
        };
        Some(Growth {
            bytes_per_day: (per_second * DAY as f64).round() as i64,
            observed_seconds: observed.unsigned_abs(),
            full_in_seconds,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_that_of_the_last_week() {
        let mut settings = BTreeMap::new();
        for hour in 0..24 * 30 {
            // 240 bytes a day for 20 days, and then ten times as many.
            let bytes = 10 * hour + 90 * (hour - 24 * 20).max(0);
            settings.extend(
                History::of(&settings).with(hour * 3600, bytes as u64).map(|value| (HISTORY.to_owned(), value)),
            );
        }
        let history = History::of(&settings);
        assert!(history.0.len() <= 30);
        let growth = history.growth(30 * DAY, 4800 + 24_000, Some(24_000)).unwrap();
        assert!((2400..2500).contains(&growth.bytes_per_day), "{growth:?}");
        assert_eq!((growth.full_in_seconds.unwrap() as f64 / DAY as f64).round(), 10.0);
        assert_eq!(history.growth(30 * DAY, 100, Some(1)).unwrap().full_in_seconds, None);
        assert_eq!(History::of(&BTreeMap::new()).growth(DAY, 100, Some(1)), None);
    }

    #[test]
    fn there_is_no_estimate_in_the_first_hour() {
        let history = History(vec![Sample { time: 0, bytes: 100 }]);
        assert_eq!(history.growth(3599, 200, Some(100)), None);
        assert_eq!(history.growth(3600, 200, Some(100)).unwrap().full_in_seconds, Some(3600));
    }
}
