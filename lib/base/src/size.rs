//! Numbers and sizes, as people read and write them.

use std::fmt::Display;

use crate::ids::shorten;
use crate::{Error, Result};

/// Formats a number of bytes, such as "1.2 GB".
pub fn size_text(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 1000 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1000.0;
    let mut unit = 0;
    while value >= 1000.0 && unit + 1 < UNITS.len() {
        value /= 1000.0;
        unit += 1;
    }
    if value < 10.0 { format!("{value:.1} {}", UNITS[unit]) } else { format!("{value:.0} {}", UNITS[unit]) }
}

/// Formats an integer with separators, such as "1,204".
pub fn number_text(number: impl Display) -> String {
    let text = number.to_string();
    let first_digit = usize::from(text.starts_with('-'));
    let mut separated = String::with_capacity(text.len() + text.len() / 3);
    for (at, digit) in text.char_indices() {
        if at > first_digit && (text.len() - at).is_multiple_of(3) {
            separated.push(',');
        }
        separated.push(digit);
    }
    separated
}

/// Formats a number with its noun, such as "1 copy" or "1,204 copies".
pub fn count<N: Display + PartialEq + From<u8>>(number: N, noun: &str) -> String {
    let text = number_text(&number);
    if number == N::from(1) {
        return format!("{text} {noun}");
    }
    match noun.strip_suffix('y') {
        // "copies", but "keys".
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{text} {stem}ies"),
        Some(_) | None => format!("{text} {noun}s"),
    }
}

/// Parses a size such as `1024`, `10GB` or `1.5 GiB`. As in Kubo, `G` and `GB` are powers of 1000.
pub fn parse_size(text: &str) -> Result<u64> {
    let bad = || Error::invalid(format!("invalid size {:?}; write it like 500MB, 1.5TB or 2GiB", shorten(text)));
    let size = text.trim().to_ascii_lowercase();
    let number_bytes = size.find(|character: char| !character.is_ascii_digit() && character != '.');
    let (number, unit) = size.split_at(number_bytes.unwrap_or(size.len()));

    let unit = unit.trim_start();
    let prefix = unit.strip_suffix('b').unwrap_or(unit);
    let (prefix, base): (&str, u128) = match prefix.strip_suffix('i') {
        Some(prefix) => (prefix, 1024),
        None => (prefix, 1000),
    };
    let power = match prefix {
        "" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        "p" => 5,
        _ => return Err(bad()),
    };

    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    // A fraction of a byte is a mistake: `1.000` probably means a thousand.
    if power == 0 && (!fraction.is_empty() || base == 1024) {
        return Err(bad());
    }
    let digits = format!("{whole}{fraction}").parse::<u64>().map_err(|_| bad())?;
    let divisor = u32::try_from(fraction.len()).ok().and_then(|places| 10_u128.checked_pow(places)).ok_or_else(bad)?;
    u64::try_from(u128::from(digits) * base.pow(power) / divisor).map_err(|_| bad())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_numbers_have_separators() {
        for (number, expected) in [(0, "0"), (999, "999"), (1204, "1,204"), (-100, "-100"), (-1_234_567, "-1,234,567")]
        {
            assert_eq!(number_text(number), expected);
        }
    }

    #[test]
    fn sizes_have_a_readable_unit() {
        assert_eq!(size_text(83_000_000), "83 MB");
        assert_eq!(size_text(1_240_000_000), "1.2 GB");
        assert_eq!(size_text(12), "12 B");
    }

    #[test]
    fn sizes_are_read_with_their_units() {
        let cases = [("1024", 1024), ("10GB", 10_000_000_000), ("10 g", 10_000_000_000), ("1.5KiB", 1536), ("7 B", 7)];
        for (text, bytes) in cases {
            assert_eq!(parse_size(text).unwrap(), bytes, "{text}");
        }
        for text in ["", "GB", "1,5GB", "1.000", "-1", "10 apples", "1.2.3MB", "99999PB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }
}
