//! The rule for failure domains, by which pins are placed, repaired and rebalanced. Pure functions.

/// Maximum number of nested domains: the tags in `allocate_by`, and the machine.
pub const MAX_DOMAINS: usize = 9;

/// For each level of domains, from the largest to the machine, how many other copies share the domain of a peer. A copy
/// belongs where this is lowest.
pub type Crowding = [u16; MAX_DOMAINS];

/// `own` contains the domains of a peer, and `others` those of the other holders. Domains are nested, so racks with
/// the same name in two regions are different.
pub fn crowding<'a, T: PartialEq + 'a>(own: &[T], others: impl IntoIterator<Item = &'a [T]>) -> Crowding {
    let mut crowding = Crowding::default();
    for other in others {
        let shared = own.iter().zip(other).take_while(|(own, other)| own == other);
        for count in crowding.iter_mut().take(shared.count()) {
            *count = count.saturating_add(1);
        }
    }
    crowding
}

/// The machine of a peer: the name that it was given, or else the host of its announced `host:port`.
pub fn machine<'a>(name: &'a str, address: &'a str) -> &'a str {
    if !name.is_empty() {
        return name;
    }
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_region_is_better_than_another_rack_and_that_is_better_than_another_disk() {
        let holder = ["eu", "rack1", "host1"];
        let of = |own: [&str; 3]| crowding(&own, [&holder[..]]);
        assert_eq!(of(["us", "rack1", "host1"]), Crowding::default());
        assert!(of(["us", "rack1", "host2"]) < of(["eu", "rack2", "host2"]));
        assert!(of(["eu", "rack2", "host2"]) < of(["eu", "rack1", "host2"]));
        assert!(of(["eu", "rack1", "host2"]) < of(holder));
    }

    #[test]
    fn the_name_of_a_machine_counts_before_the_announced_host() {
        assert_eq!((machine("", "10.0.0.1:9096"), machine("node-a", "10.0.0.1:9096")), ("10.0.0.1", "node-a"));
    }
}
