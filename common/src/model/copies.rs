//! Says how many complete copies are enough. Contains only pure functions.

/// What the copies must be enough for. This matters only for a pin on all peers, which names no number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Health has nothing to report, and no repair is due. Every working peer needs its copy.
    Protection,
    /// A waiting client is told that the content is pinned. Half of the peers suffice, so that a slow one holds up nobody.
    Acknowledgement,
    /// The pin takes the place of an earlier pin, version or upload. It must survive the loss of one peer.
    Succession,
}

/// `min_factor` is the pin's minimum number of copies, or not positive for a pin on all of the `peers`.
pub fn enough(min_factor: i32, purpose: Purpose, peers: usize) -> usize {
    match (usize::try_from(min_factor), purpose) {
        (Ok(minimum @ 1..), _) => minimum,
        (_, Purpose::Protection) => peers,
        (_, Purpose::Acknowledgement) => peers.div_ceil(2),
        (_, Purpose::Succession) => peers.clamp(1, 2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pin_on_all_peers_needs_different_numbers() {
        let purposes = [Purpose::Protection, Purpose::Acknowledgement, Purpose::Succession];
        assert_eq!(purposes.map(|purpose| enough(3, purpose, 7)), [3; 3]);
        assert_eq!(purposes.map(|purpose| enough(-1, purpose, 7)), [7, 4, 2]);
        assert_eq!(purposes.map(|purpose| enough(-1, purpose, 1)), [1; 3]);
    }
}
