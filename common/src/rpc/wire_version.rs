//! Compares wire versions, which have the form `major.minor`. Peers with the same major number work together. The minor
//! number increases with each new log command, and with each new call between peers.
//!
//! The results of these functions must never change, because they determine how committed log entries are applied.

/// Whether two processes with these versions can work together.
pub fn are_compatible(left: &str, right: &str) -> bool {
    match (parse(left), parse(right)) {
        (Some((left, _)), Some((right, _))) => left == right,
        (None, _) | (_, None) => false,
    }
}

/// Returns the minor number, or 0 if the version is invalid.
pub fn minor(version: &str) -> u32 {
    parse(version).map_or(0, |(_, minor)| minor)
}

fn parse(version: &str) -> Option<(u32, u32)> {
    let (major, minor) = version.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_with_the_same_major_number_are_compatible() {
        assert!(are_compatible("1.0", "1.0") && are_compatible("1.0", "1.12"));
        for other in ["2.0", "0.1", "11.1", "1", "1.x", "", "1.1.1"] {
            assert!(!are_compatible("1.1", other) && !are_compatible(other, "1.1"), "{other}");
        }
        assert!(!are_compatible("x", "x"), "an invalid version is not compatible with any other");
        assert_eq!(["1.0", "1.12", "7.3", "", "1", "1.x"].map(minor), [0, 12, 3, 0, 0, 0]);
    }
}
