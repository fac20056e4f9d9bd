//! Decides which pins of a list a mirror keeps, and which removals wait for its operator. Contains only pure functions.

use super::format::hash;

/// Removals wait if they are more than this many pins, and more than this share of the pins.
const FEW_PINS: u64 = 10;
const SHARE_DIVISOR: u64 = 4;

/// The position of a pin in the order in which a mirror takes them. Each mirror has another order.
pub fn rank(mirror: &[u8], cid: &[u8]) -> u64 {
    hash(&[mirror, cid])
}

/// The space for pins. The rest is for the block store's own data, and for two versions of the list.
pub fn budget(space_bytes: u64, list_bytes: u64) -> u64 {
    (space_bytes - space_bytes / 10).saturating_sub(list_bytes.saturating_mul(2))
}

/// Takes pins in their order for as long as they fit. Input and result are pairs of rank and size. The result is sorted.
pub fn choose(mut pins: Vec<(u64, u64)>, mut budget: u64) -> Vec<(u64, u64)> {
    pins.sort_unstable();
    pins.dedup_by_key(|(rank, _)| *rank);
    pins.retain(|(_, size)| deduct(&mut budget, *size));
    pins
}

/// Spares those of the `unwanted` pins that fit into `free_bytes`, and returns whether there are any.
pub fn spare<T>(unwanted: &mut Vec<(T, u64)>, mut free_bytes: u64) -> bool {
    let before = unwanted.len();
    unwanted.retain(|(_, size)| !deduct(&mut free_bytes, *size));
    unwanted.len() < before
}

/// Subtracts `size_bytes` from `free_bytes` if it fits, and returns whether it does.
fn deduct(free_bytes: &mut u64, size_bytes: u64) -> bool {
    let fits = size_bytes <= *free_bytes;
    if fits {
        *free_bytes -= size_bytes;
    }
    fits
}

/// What a new list would do to the complete pins of a mirror.
#[derive(Clone, Copy, Debug, Default)]
pub struct Loss {
    pub pins: u64,
    pub bytes: u64,
    pub removed_pins: u64,
    /// Pins that earlier lists have removed recently. A source may remove many pins in small steps.
    pub recently_removed_pins: u64,
    /// The size of the new part.
    pub new_bytes: u64,
}

impl Loss {
    pub fn needs_approval(&self) -> bool {
        let removed = self.removed_pins + self.recently_removed_pins;
        let before = self.pins + self.recently_removed_pins;
        let removes_many = removed > FEW_PINS.max(before / SHARE_DIVISOR);
        let shrinks_by_half = self.new_bytes < self.bytes / 2;
        self.removed_pins > 0 && (removes_many || shrinks_by_half)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// From one kilobyte to one gigabyte.
    fn size(pin: u32) -> u64 {
        1000 << (hash(&[&pin.to_be_bytes()]) % 21)
    }

    fn part(mirror: u8, list: &[u32], space: u64) -> HashSet<u32> {
        let rank = |pin: &u32| rank(&[mirror], &pin.to_be_bytes());
        let chosen =
            choose(list.iter().map(|pin| (rank(pin), size(*pin))).collect(), budget(space, 70 * list.len() as u64));
        assert!(chosen.iter().map(|(_, size)| size).sum::<u64>() <= space);
        list.iter().copied().filter(|pin| chosen.binary_search(&(rank(pin), size(*pin))).is_ok()).collect()
    }

    #[test]
    fn twenty_mirrors_with_a_fifth_of_the_space_cover_the_list() {
        let list: Vec<u32> = (0..20_000).collect();
        let total: u64 = list.iter().copied().map(size).sum();
        let covered: HashSet<u32> = (0..20).flat_map(|mirror| part(mirror, &list, total / 5)).collect();
        let (pins, bytes) = (
            covered.len() as f64 / list.len() as f64,
            covered.into_iter().map(size).sum::<u64>() as f64 / total as f64,
        );
        println!("covered: {pins:.3} of the pins, {bytes:.3} of the bytes");
        assert!(pins >= 0.97 && bytes >= 0.97);
    }

    #[test]
    fn a_mirror_keeps_its_part_when_the_list_changes() {
        let (before, after): (Vec<u32>, Vec<u32>) = ((0..20_000).collect(), (0..20_200).collect());
        let space = before.iter().copied().map(size).sum::<u64>() / 5;
        let (before, after) = (part(0, &before, space), part(0, &after, space));
        assert!(before.difference(&after).count() < before.len() / 20);
    }

    #[test]
    fn old_pins_are_spared_only_as_far_as_they_fit() {
        let mut unwanted = vec![('a', 6), ('b', 6), ('c', 4)];
        assert!(!spare(&mut unwanted, 3) && spare(&mut unwanted, 10));
        assert_eq!(unwanted, [('b', 6)]);
    }

    #[test]
    fn mass_removals_wait_even_in_small_steps() {
        let loss = Loss { pins: 100, bytes: 100, removed_pins: 10, recently_removed_pins: 0, new_bytes: 90 };
        assert!(!loss.needs_approval());
        assert!(Loss { removed_pins: 30, ..loss }.needs_approval());
        assert!(Loss { recently_removed_pins: 30, ..loss }.needs_approval());
        assert!(Loss { removed_pins: 1, new_bytes: 40, ..loss }.needs_approval());
        assert!(!Loss { pins: 1, removed_pins: 1, ..loss }.needs_approval(), "a new version replaces the only pin");
    }
}
