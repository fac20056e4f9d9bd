//! Parses the header `Range`. This module does no I/O.

use std::ops::Range;

/// The part of a resource to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    Whole,
    Bytes(Range<u64>),
    /// The resource has none of the requested bytes.
    Unsatisfiable,
}

impl Part {
    /// Parses the header for a resource of `size` bytes. As the standard requires, an invalid header is ignored. If the
    /// client requests several ranges, only the first one is sent.
    pub fn parse(header: Option<&str>, size: u64) -> Part {
        let Some(ranges) = header.and_then(|header| header.trim().strip_prefix("bytes=")) else { return Part::Whole };
        let mut parsed = Vec::new();
        for range in ranges.split(',').map(str::trim).filter(|range| !range.is_empty()) {
            match parse_one(range, size) {
                Some(range) => parsed.push(range),
                None => return Part::Whole,
            }
        }
        match parsed.iter().find(|range| !range.is_empty()) {
            Some(range) => Part::Bytes(range.clone()),
            None if parsed.is_empty() => Part::Whole,
            None => Part::Unsatisfiable,
        }
    }
}

/// Accepts only digits, unlike `str::parse`, which also accepts a plus sign.
fn number(text: &str) -> Option<u64> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

/// Parses `first-last`, `first-` or `-length`. The result is empty if the resource has none of the bytes.
fn parse_one(text: &str, size: u64) -> Option<Range<u64>> {
    let (first, last) = text.split_once('-')?;
    match (first, last) {
        ("", last) => Some(size.saturating_sub(number(last)?)..size),
        (first, "") => Some(number(first)?.min(size)..size),
        (first, last) => {
            let first = number(first)?;
            let last = number(last)?;
            if first > last {
                return None;
            }
            Some(first.min(size)..last.saturating_add(1).min(size))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_cut_to_the_size() {
        let part = |header| Part::parse(Some(header), 31);
        assert_eq!(part("bytes=6-16"), Part::Bytes(6..17));
        assert_eq!(part("bytes=-3"), Part::Bytes(28..31));
        assert_eq!(part("bytes=-300"), Part::Bytes(0..31));
        assert_eq!(part("bytes=30-"), Part::Bytes(30..31));
        assert_eq!(part("bytes=5-18446744073709551615"), Part::Bytes(5..31));
        assert_eq!(part("bytes=6-16, 0-4"), Part::Bytes(6..17));
        assert_eq!(part("bytes=99-100,0-4"), Part::Bytes(0..5));
        assert_eq!(part("bytes=31-"), Part::Unsatisfiable);
        assert_eq!(part("bytes=-0"), Part::Unsatisfiable);
        for invalid in ["bytes=", "bytes=4-3", "bytes=a-b", "bytes=+1-2", "bytes=1", "lines=1-2", "bytes=-"] {
            assert_eq!(part(invalid), Part::Whole, "{invalid}");
        }
        assert_eq!(Part::parse(None, 31), Part::Whole);
        assert_eq!(Part::parse(Some("bytes=0-"), 0), Part::Unsatisfiable);
    }
}
