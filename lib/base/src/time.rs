//! Wall-clock times and durations. They are printed like in Go, and parsed in that form and as people type them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ::time::{Date, OffsetDateTime, format_description::well_known::Rfc3339};

use crate::ids::shorten;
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

const SECOND_NS: u128 = 1_000_000_000;
const DAY_SECONDS: u128 = 24 * 3600;

/// Maximum length of a duration in text form.
const MAX_DURATION_TEXT_BYTES: usize = 64;

/// Parses a duration such as `300ms`, `1.5h`, `2h45m`, `30d` or `2 weeks`. Negative durations are refused.
pub fn parse_duration(text: &str) -> Result<Duration> {
    let bad = || Error::invalid(format!("invalid duration {:?}; write it like 90s, 12h or 30d", shorten(text)));
    terms(text).and_then(|terms| sum(&terms)).ok_or_else(bad)
}

/// A number with its unit, such as `45m` in `2h45m`.
struct Term<'a> {
    number: &'a str,
    unit: &'a str,
}

fn terms(text: &str) -> Option<Vec<Term<'_>>> {
    let mut rest = text.trim();
    rest = rest.strip_prefix('+').unwrap_or(rest);
    if rest == "0" {
        return Some(Vec::new());
    }
    if rest.is_empty() || rest.len() > MAX_DURATION_TEXT_BYTES {
        return None;
    }

    let mut found = Vec::new();
    let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|character| !is_numeric(character))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        found.push(Term { number, unit: unit.trim() });
        rest = tail;
    }
    Some(found)
}

fn sum(terms: &[Term<'_>]) -> Option<Duration> {
    // Whole numbers are added as integers, because `f64` cannot represent large ones exactly.
    let mut whole_ns: u128 = 0;
    let mut fractional_ns: f64 = 0.0;
    for term in terms {
        let unit_ns = nanoseconds_of(term.unit)?;
        match term.number.parse::<u64>() {
            Ok(whole) => whole_ns += u128::from(whole) * unit_ns,
            Err(_) => fractional_ns += term.number.parse::<f64>().ok()? * unit_ns as f64,
        }
    }

    // A number that is too large becomes the largest integer, which the next check refuses.
    let nanos = whole_ns.saturating_add(fractional_ns.round() as u128);
    if nanos > i64::MAX as u128 {
        return None;
    }
    Some(Duration::from_nanos(nanos as u64))
}

fn nanoseconds_of(unit: &str) -> Option<u128> {
    // In other programs, `M` stands for months.
    if unit == "M" {
        return None;
    }
    let seconds = match unit.to_ascii_lowercase().as_str() {
        "ns" => return Some(1),
        "us" | "µs" | "μs" => return Some(1_000),
        "ms" => return Some(1_000_000),
        "s" | "sec" | "secs" | "second" | "seconds" => 1,
        "m" | "min" | "mins" | "minute" | "minutes" => 60,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3600,
        "d" | "day" | "days" => DAY_SECONDS,
        "w" | "week" | "weeks" => 7 * DAY_SECONDS,
        "y" | "year" | "years" => 365 * DAY_SECONDS,
        _ => return None,
    };
    Some(seconds * SECOND_NS)
}

/// Maximum number of months in a period: 292 years, like the longest duration.
const MAX_MONTHS: u16 = 292 * 12;

/// The time until something expires. Unlike in a duration, years and months are those of the calendar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    months: u16,
    rest: Duration,
}

impl Period {
    /// Parses a duration that may contain whole years and months, such as `10y`, `6mo` or `1y 6mo 2d`. A year with a
    /// fraction, such as `1.5y`, has 365 days.
    pub fn parse(text: &str) -> Result<Period> {
        let forms = "write it like 90s, 12h or 30d, or like 6mo or 10y";
        let bad = || Error::invalid(format!("invalid duration {:?}; {forms}", shorten(text)));
        let mut months: u16 = 0;
        let mut others = Vec::new();
        for term in terms(text).ok_or_else(bad)? {
            match (term.number.parse::<u16>(), months_of(term.unit)) {
                (Ok(number), Some(unit)) => months = months.saturating_add(number.saturating_mul(unit)),
                (Err(_), _) | (_, None) => others.push(term),
            }
        }
        if months > MAX_MONTHS {
            return Err(bad());
        }
        Ok(Period { months, rest: sum(&others).ok_or_else(bad)? })
    }

    pub fn is_shorter_than(self, limit: Duration) -> bool {
        // No month has fewer than 28 days.
        let months = Duration::from_secs(u64::from(self.months) * 28 * DAY_SECONDS as u64);
        months.saturating_add(self.rest) < limit
    }

    /// Returns the end of the period, or `None` if that is out of range. Months are counted in UTC. If the last month
    /// lacks the day of `start`, its last day is used.
    pub fn after(self, start: Timestamp) -> Option<Timestamp> {
        let time = OffsetDateTime::from_unix_timestamp(start.seconds).ok()?;
        let months_since_january = u16::from(u8::from(time.month())) - 1 + self.months;
        let year = time.year() + i32::from(months_since_january / 12);
        let month = time.month().nth_next((self.months % 12) as u8);
        let date = Date::from_calendar_date(year, month, time.day().min(month.length(year))).ok()?;
        Timestamp { seconds: time.replace_date(date).unix_timestamp(), nanos: start.nanos }.checked_add(self.rest)
    }
}

impl From<Duration> for Period {
    fn from(duration: Duration) -> Period {
        Period { months: 0, rest: duration }
    }
}

fn months_of(unit: &str) -> Option<u16> {
    match unit.to_ascii_lowercase().as_str() {
        "mo" | "month" | "months" => Some(1),
        "y" | "year" | "years" => Some(12),
        _ => None,
    }
}

/// Which moment a date without a time of day stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OfDay {
    Start,
    End,
}

/// Parses a time in RFC 3339, or a part of one: `2026-01-31`, `2026-01-31 12:30`. The default time zone is UTC.
pub fn parse_time(text: &str, of_day: OfDay) -> Result<Timestamp> {
    let (date, rest) = text.trim().split_once(['T', 't', ' ']).unwrap_or((text.trim(), ""));
    let (clock, zone) = rest.split_at(rest.find(['+', '-', 'Z', 'z', 'U', ' ']).unwrap_or(rest.len()));
    let clock = match (clock.matches(':').count(), of_day) {
        (0, OfDay::Start) if clock.is_empty() => "00:00:00".to_owned(),
        (0, OfDay::End) if clock.is_empty() => "23:59:59".to_owned(),
        (1, OfDay::Start | OfDay::End) => format!("{clock}:00"),
        (_, OfDay::Start | OfDay::End) => clock.to_owned(),
    };
    let zone = if matches!(zone.trim(), "" | "UTC") { "Z" } else { zone.trim() };
    Timestamp::parse(&format!("{date}T{clock}{zone}")).map_err(|_| {
        let forms = "write it like 2026-01-31, 2026-01-31 12:30 or 2026-01-31T12:30:00+01:00";
        Error::invalid(format!("invalid time {:?}; {forms}", shorten(text)))
    })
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
            assert_eq!(parse_duration(text).unwrap(), Duration::from_millis(milliseconds), "{text}");
        }
        let many_digits = format!("1s{}h", "9".repeat(40));
        for bad in ["", "5", "-1s", "1x", "s", "1h2", "1..5s", "99999999999h", &many_digits] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn durations_are_read_as_people_write_them() {
        let day = 24 * 3600;
        let cases = [("30d", 30 * day), (" 30 Days ", 30 * day), ("1w 12h", 7 * day + day / 2), ("1.5d", 36 * 3600)];
        for (text, seconds) in cases {
            assert_eq!(parse_duration(text).unwrap(), Duration::from_secs(seconds), "{text}");
        }
        for ambiguous in ["30", "1M", "1 month", "1,5h", "d"] {
            assert!(parse_duration(ambiguous).unwrap_err().message.contains("like 90s"), "{ambiguous}");
        }
    }

    #[test]
    fn years_and_months_of_a_period_follow_the_calendar() {
        for (start, text, end) in [
            ("2026-12-30T08:00:00.5Z", "10y", "2036-12-30T08:00:00.5Z"),
            ("2026-12-30T08:00:00Z", "6mo", "2027-06-30T08:00:00Z"),
            ("2026-01-31T08:00:00Z", "1 Month", "2026-02-28T08:00:00Z"),
            ("2028-02-29T08:00:00Z", "1y", "2029-02-28T08:00:00Z"),
            ("2026-06-01T08:00:00Z", "1y 6mo 2d1m", "2027-12-03T08:01:00Z"),
            ("2026-01-01T00:00:00Z", "0.5y", "2026-07-02T12:00:00Z"),
            ("2026-01-01T00:00:00Z", "292y", "2318-01-01T00:00:00Z"),
            ("2026-01-01T00:00:00Z", "0", "2026-01-01T00:00:00Z"),
        ] {
            let found = Period::parse(text).unwrap().after(Timestamp::parse(start).unwrap());
            assert_eq!(found.unwrap().to_string(), end, "{start} + {text}");
        }
        for bad in ["", "mo", "1M", "1.5mo", "-1y", "293y", "60000y", "99999999999mo"] {
            assert!(Period::parse(bad).unwrap_err().message.contains("6mo or 10y"), "{bad}");
        }
    }

    #[test]
    fn a_date_needs_neither_a_time_nor_a_zone_but_must_be_unambiguous() {
        let parsed = |text, of_day| parse_time(text, of_day).unwrap().to_string();
        assert_eq!(parsed("2026-01-31", OfDay::Start), "2026-01-31T00:00:00Z");
        assert_eq!(parsed("2026-01-31", OfDay::End), "2026-01-31T23:59:59Z");
        for text in ["2026-01-31 12:30", "2026-01-31 12:30:00 UTC", "2026-01-31T13:30:00+01:00", "2026-01-31t12:30z"] {
            assert_eq!(parsed(text, OfDay::End), "2026-01-31T12:30:00Z", "{text}");
        }
        for text in ["01/02/2026", "1.2.2026", "2026-02-30", "2026-01-31 12", "2026-01-31 12:30 CET", ""] {
            assert!(parse_time(text, OfDay::Start).is_err(), "{text}");
        }
    }
}
