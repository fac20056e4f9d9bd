//! Wall-clock times and durations, in the text formats of Go that the API and the configuration use.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ::time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::{Error, Result};

/// A wall-clock time. The default is Go's zero time, `0001-01-01T00:00:00Z`, which means "not set".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp {
    /// Unix time.
    pub seconds: i64,
    pub nanos: u32,
}

/// Unix time of Go's zero time.
const UNSET_SECONDS: i64 = -62_135_596_800;

impl Default for Timestamp {
    fn default() -> Timestamp {
        Timestamp { seconds: UNSET_SECONDS, nanos: 0 }
    }
}

impl Timestamp {
    pub fn now() -> Timestamp {
        Timestamp::from(SystemTime::now())
    }

    pub const fn from_seconds(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanos: 0 }
    }

    pub fn is_unset(self) -> bool {
        self.seconds == UNSET_SECONDS && self.nanos == 0
    }

    /// Removes fractions of a second, which the pinset does not store.
    pub const fn truncated(self) -> Timestamp {
        Timestamp { seconds: self.seconds, nanos: 0 }
    }

    /// Returns nanoseconds since the Unix epoch.
    pub const fn unix_nanos(self) -> i64 {
        self.seconds.saturating_mul(1_000_000_000).saturating_add(self.nanos as i64)
    }

    pub fn from_unix_nanos(nanos: i64) -> Timestamp {
        Timestamp { seconds: nanos.div_euclid(1_000_000_000), nanos: nanos.rem_euclid(1_000_000_000) as u32 }
    }

    pub fn checked_add(self, duration: Duration) -> Option<Timestamp> {
        let nanos = self.nanos + duration.subsec_nanos();
        let seconds = i64::try_from(duration.as_secs()).ok()?.checked_add(i64::from(nanos / 1_000_000_000))?;
        Some(Timestamp { seconds: self.seconds.checked_add(seconds)?, nanos: nanos % 1_000_000_000 })
    }

    /// Parses an RFC 3339 time.
    pub fn parse(text: &str) -> Result<Timestamp, String> {
        let parsed = OffsetDateTime::parse(text, &Rfc3339).map_err(|error| error.to_string())?;
        Ok(Timestamp { seconds: parsed.unix_timestamp(), nanos: parsed.nanosecond() })
    }
}

/// Formats the time as Go does: RFC 3339 in UTC, without trailing zeros in the fraction.
impl std::fmt::Display for Timestamp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let whole = OffsetDateTime::from_unix_timestamp(self.seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
        write!(
            f,
            "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}",
            whole.year(),
            u8::from(whole.month()),
            whole.day(),
            whole.hour(),
            whole.minute(),
            whole.second()
        )?;
        if self.nanos > 0 {
            let digits = format!("{:09}", self.nanos);
            write!(f, ".{}", digits.trim_end_matches('0'))?;
        }
        f.write_str("Z")
    }
}

impl From<SystemTime> for Timestamp {
    fn from(time: SystemTime) -> Timestamp {
        match time.duration_since(UNIX_EPOCH) {
            Ok(since) => Timestamp { seconds: since.as_secs() as i64, nanos: since.subsec_nanos() },
            Err(_) => Timestamp::from_seconds(0),
        }
    }
}

impl serde::Serialize for Timestamp {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for Timestamp {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
        let text = String::deserialize(deserializer)?;
        Timestamp::parse(&text).map_err(serde::de::Error::custom)
    }
}

/// Parses a duration in Go's syntax, such as `300ms`, `1.5h` or `2h45m`. Negative durations are refused.
pub fn parse_go_duration(text: &str) -> Result<Duration> {
    let bad = || Error::invalid(format!("invalid duration {:?}", crate::ids::shorten(text)));
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    if rest.is_empty() || rest.len() > 64 {
        return Err(bad());
    }
    // Whole numbers are added as integers, because `f64` cannot represent large ones exactly.
    let mut whole_ns: u128 = 0;
    let mut fractional_ns: f64 = 0.0;
    while !rest.is_empty() {
        let end = rest.find(|c: char| !(c.is_ascii_digit() || c == '.')).ok_or_else(bad)?;
        let (number, tail) = rest.split_at(end);
        let unit_end = tail.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit_end);
        let unit_ns: u128 = match unit {
            "ns" => 1,
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            _ => return Err(bad()),
        };
        match number.parse::<u64>() {
            Ok(whole) => whole_ns += u128::from(whole) * unit_ns,
            Err(_) => fractional_ns += number.parse::<f64>().map_err(|_| bad())? * unit_ns as f64,
        }
        rest = tail;
    }
    // A number that is too large becomes the largest integer, which the next check refuses.
    let nanos = whole_ns.saturating_add(fractional_ns.round() as u128);
    if nanos > i64::MAX as u128 {
        return Err(bad());
    }
    Ok(Duration::from_nanos(nanos as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_have_the_format_of_go() {
        assert_eq!(Timestamp::default().to_string(), "0001-01-01T00:00:00Z");
        assert!(Timestamp::parse("0001-01-01T00:00:00Z").unwrap().is_unset());
        let fine = Timestamp::parse("2026-01-02T03:04:05.678901234+01:00").unwrap();
        assert_eq!(fine.to_string(), "2026-01-02T02:04:05.678901234Z");
        assert_eq!(Timestamp { seconds: 0, nanos: 500_000_000 }.to_string(), "1970-01-01T00:00:00.5Z");
    }

    #[test]
    fn durations_have_the_syntax_of_go() {
        for (text, milliseconds) in [
            ("300ms", 300),
            ("1.5h", 5_400_000),
            ("2h45m", 9_900_000),
            ("90s", 90_000),
            ("0", 0),
            ("0s", 0),
            ("1.5s", 1500),
            ("1000us", 1),
        ] {
            assert_eq!(parse_go_duration(text).unwrap(), Duration::from_millis(milliseconds), "{text}");
        }
        let many_digits = format!("1s{}h", "9".repeat(40));
        for bad in ["", "5", "-1s", "1x", "s", "1h2", "1..5s", "99999999999h", &many_digits] {
            assert!(parse_go_duration(bad).is_err(), "{bad}");
        }
    }
}
