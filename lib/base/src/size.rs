//! Formats numbers and sizes so that people can read them easily.

use std::fmt::Display;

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
}
