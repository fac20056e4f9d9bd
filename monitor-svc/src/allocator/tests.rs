//! Tests the allocation rules, and how evenly the allocator spreads many new pins over the peers.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use pinfold_proto::types::Disk;

use super::reservations::HALF_LIFE;
use super::*;

/// A small cluster whose peers are called A, B, C and so on.
struct Cluster {
    by: Vec<String>,
    peers: Vec<PeerId>,
    availabilities: Vec<Availability>,
    metrics: HashMap<(usize, String), (i64, String, bool)>,
    /// Metrics that the peer has not published, that have expired or that are invalid.
    broken: HashMap<(usize, String), Reading<'static>>,
    machines: HashMap<usize, &'static str>,
    disks: HashMap<usize, Disk>,
    reservations: Reservations,
    now: Instant,
}

const TB: i64 = 1_000_000_000_000;

fn cluster(by: &[&str], count: usize) -> Cluster {
    let now = Instant::now();
    Cluster {
        by: by.iter().map(|name| name.to_string()).collect(),
        // Fixed IDs, so that failures can be reproduced.
        peers: (0..count as u64).map(peer).collect(),
        availabilities: vec![Availability::Available; count],
        metrics: HashMap::new(),
        broken: HashMap::new(),
        machines: HashMap::new(),
        disks: HashMap::new(),
        reservations: Reservations::new(now),
        now,
    }
}

fn peer(number: u64) -> PeerId {
    let mut bytes = vec![0x00, 0x24, 0x08, 0x01, 0x12, 0x20];
    bytes.extend(number.to_be_bytes().repeat(4));
    PeerId::from_bytes(&bytes).unwrap()
}

impl Cluster {
    fn weigh(mut self, name: &str, weights: &[i64]) -> Cluster {
        for (index, weight) in weights.iter().enumerate() {
            self.metrics.insert((index, name.to_owned()), (*weight, weight.to_string(), false));
        }
        self
    }

    fn tag(mut self, name: &str, values: &[&str]) -> Cluster {
        for (index, value) in values.iter().enumerate() {
            self.metrics.insert((index, name.to_owned()), (0, value.to_string(), true));
        }
        self
    }

    /// Sets the used space and the capacity of each peer.
    fn disks(mut self, disks: &[(u64, u64)]) -> Cluster {
        let disk = |&(used_bytes, capacity_bytes)| Disk { used_bytes, capacity_bytes, ..Disk::default() };
        self.disks = disks.iter().map(disk).enumerate().collect();
        self.weigh("freespace", &disks.iter().map(|(used, capacity)| (capacity - used) as i64).collect::<Vec<_>>())
    }

    fn availability(mut self, index: usize, availability: Availability) -> Cluster {
        self.availabilities[index] = availability;
        self
    }

    fn broken(mut self, index: usize, name: &str, reading: Reading<'static>) -> Cluster {
        self.metrics.remove(&(index, name.to_owned()));
        self.broken.insert((index, name.to_owned()), reading);
        self
    }

    fn ranking(&mut self) -> Ranking {
        self.reservations.decay(self.now);
        let reading = |index: usize, name: &String| {
            if let Some(reading) = self.broken.get(&(index, name.clone())) {
                return *reading;
            }
            self.metrics.get(&(index, name.clone())).map_or(Reading::Absent, |(weight, value, partitionable)| {
                Reading::Usable { weight: *weight, value, partitionable: *partitionable }
            })
        };
        let members: Vec<MemberMetrics<'_>> = (0..self.peers.len())
            .map(|index| MemberMetrics {
                peer: self.peers[index],
                availability: self.availabilities[index],
                readings: self.by.iter().map(|name| reading(index, name)).collect(),
                domains: self.machines.get(&index).map(|name| name.to_string()).into_iter().collect(),
                disk: self.disks.get(&index).copied(),
            })
            .collect();
        Ranking::new(&self.by, 1, &members, &self.reservations)
    }

    /// Allocates a batch and records it in the reservations.
    fn allocate(&mut self, items: &[Item]) -> Vec<Outcome> {
        let mut ranking = self.ranking();
        let outcomes = allocate(&mut ranking, items);
        for (peer, bytes) in ranking.allocated {
            self.reservations.add(peer, bytes);
        }
        outcomes
    }

    fn one(&mut self, item: Item) -> Outcome {
        self.allocate(&[item]).remove(0)
    }

    /// Allocates one item and returns the letters of its peers, in order.
    fn letters(&mut self, item: Item) -> String {
        match self.one(item) {
            Outcome::Peers(peers) => peers.iter().map(|peer| self.letter(peer)).collect(),
            Outcome::TooFew(few) => panic!("{few:?}"),
        }
    }

    fn letter(&self, peer: &PeerId) -> char {
        let index = self.peers.iter().position(|known| known == peer).unwrap();
        char::from(b'A' + index as u8)
    }

    fn ids(&self, letters: &str) -> Vec<PeerId> {
        letters.bytes().map(|letter| self.peers.get(usize::from(letter - b'A')).copied().unwrap_or(peer(999))).collect()
    }

    fn item(&self, min: i32, max: i32, current: &str) -> Item {
        Item { current: self.ids(current), ..item(0, min, max) }
    }

    fn few(&mut self, item: Item) -> TooFew {
        match self.one(item) {
            Outcome::TooFew(few) => few,
            Outcome::Peers(peers) => panic!("{peers:?}"),
        }
    }
}

/// A new pin with a CID of its own.
pub fn item(number: u32, min: i32, max: i32) -> Item {
    Item {
        cid: number.to_be_bytes().to_vec(),
        factors: Factors::parse(min, max).unwrap(),
        current: Vec::new(),
        priority: Vec::new(),
        exclude: Vec::new(),
        growth: Growth::ToMax,
        size_bytes: 0,
        stocked: Vec::new(),
        displaceable: Vec::new(),
    }
}

fn if_below_min(item: Item) -> Item {
    Item { growth: Growth::IfBelowMin, ..item }
}

#[test]
fn replication_factors_are_both_minus_one_or_an_ordered_range() {
    assert_eq!(Factors::parse(-1, -1), Ok(Factors::Everywhere));
    assert_eq!(Factors::parse(2, 3), Ok(Factors::Between { min: 2, max: 3 }));
    for (min, max) in [(0, 0), (0, 1), (2, 1), (-1, 2), (1, -1), (-2, -2)] {
        assert!(Factors::parse(min, max).is_err(), "{min} {max}");
    }
}

/// Each region gets one copy, on its peer with the most free space. Regions with more free space come first.
// guarantees: C14
#[test]
fn each_region_gets_one_copy_before_any_gets_a_second() {
    let mut c = cluster(&["tag:region", "freespace"], 6)
        .tag("tag:region", &["eu", "eu", "us", "us", "asia", "asia"])
        .weigh("freespace", &[10 * TB, 20 * TB, 50 * TB, 40 * TB, 5 * TB, 6 * TB]);
    assert_eq!(c.letters(item(0, 3, 3)), "CBF");
    // Once each region has a copy, the regions get their second copies in the same order.
    let mut c = Cluster { reservations: Reservations::new(c.now), ..c };
    assert_eq!(c.letters(item(0, 6, 6)), "CBFDAE");
}

/// If a region gets a second copy, this copy goes to another zone.
#[test]
fn nested_groups_are_filled_in_turn() {
    let mut c = cluster(&["tag:region", "tag:zone", "freespace"], 6)
        .tag("tag:region", &["eu", "eu", "eu", "us", "us", "us"])
        .tag("tag:zone", &["e1", "e1", "e2", "u1", "u1", "u2"])
        .weigh("freespace", &[9 * TB, 8 * TB, TB, 3 * TB, 2 * TB, TB]);
    assert_eq!(c.letters(item(0, 4, 4)), "ADCF");
}

#[test]
fn ties_are_broken_by_the_next_metric() {
    let mut c = cluster(&["pinqueue", "freespace"], 4)
        .weigh("pinqueue", &[-1, 0, 0, -1])
        .weigh("freespace", &[9 * TB, TB, 2 * TB, 8 * TB]);
    assert_eq!(c.letters(item(0, 4, 4)), "CBAD");
}

/// The same CID always puts equal peers into the same order. Different CIDs lead to different orders.
#[test]
fn equal_peers_are_ordered_by_a_hash() {
    let mut firsts = BTreeMap::new();
    for number in 0..600 {
        let mut c = cluster(&["freespace"], 5).weigh("freespace", &[TB; 5]);
        let letters = c.letters(item(number, 1, 1));
        c.reservations = Reservations::new(c.now);
        assert_eq!(c.letters(item(number, 1, 1)), letters);
        *firsts.entry(letters).or_insert(0) += 1;
    }
    assert_eq!(firsts.len(), 5);
    assert!(firsts.values().all(|count| (80..=160).contains(count)), "{firsts:?}");
}

// guarantees: H3, H7
#[test]
fn missing_copies_are_added_and_surplus_ones_removed() {
    let fresh = || cluster(&["freespace"], 6).weigh("freespace", &[6 * TB, 5 * TB, 4 * TB, 3 * TB, 2 * TB, TB]);
    // A pin request adds peers up to the maximum. Existing holders come first, in stored order.
    let mut c = fresh();
    assert_eq!(c.letters(c.item(2, 4, "FE")), "FEAB");
    // Automatic re-pinning adds peers only to pins that are below their minimum.
    let mut c = fresh();
    assert_eq!(c.letters(if_below_min(c.item(2, 4, "FE"))), "FE");
    assert_eq!(c.letters(if_below_min(c.item(3, 4, "FE"))), "FEAB");
    // Surplus copies are removed from the lowest-ranked peers.
    let mut c = fresh();
    assert_eq!(c.letters(c.item(1, 2, "FEBA")), "BA");
    // A pin that keeps its peers reserves no space.
    let mut c = fresh();
    assert_eq!(c.letters(c.item(2, 2, "FE")), "FE");
    assert_eq!(c.reservations.items(&c.peers[5]), 0.0);
}

/// A pin with a minimum of two copies and a maximum of three has three holders. If one holder fails, nothing changes.
/// If two fail, both are replaced.
// guarantees: H2
#[test]
fn lost_holders_are_replaced_only_below_the_minimum() {
    let fresh = || cluster(&["freespace"], 6).weigh("freespace", &[TB; 6]).availability(0, Availability::Away);
    let mut c = fresh();
    assert_eq!(c.letters(if_below_min(c.item(2, 3, "ABC"))), "ABC");
    let mut c = fresh().availability(1, Availability::Away);
    let letters = c.letters(if_below_min(c.item(2, 3, "ABC")));
    assert_eq!(letters.len(), 3);
    assert!(letters.starts_with('C') && !letters.contains(['A', 'B']), "{letters}");
    // When a user pins the CID again, even a single lost holder is replaced.
    let mut c = fresh();
    let letters = c.letters(c.item(2, 3, "ABC"));
    assert!(letters.starts_with("BC") && letters.len() == 3, "{letters}");
    // A lost holder that no other peer can replace stays in the list, unless the list would then exceed the maximum.
    let mut c = cluster(&["freespace"], 3).weigh("freespace", &[TB; 3]).availability(0, Availability::Away);
    assert_eq!(c.letters(c.item(2, 3, "ABC")), "ABC");
    assert_eq!(c.letters(c.item(2, 2, "ABC")), "BC");
    // A former member does not count as a holder.
    let mut c = fresh();
    assert_eq!(c.letters(if_below_min(c.item(1, 1, "Z"))).len(), 1);
}

// guarantees: D6
#[test]
fn full_and_suspect_peers_keep_their_pins_and_get_no_new_ones() {
    let fresh = || {
        cluster(&["freespace"], 4)
            .weigh("freespace", &[9 * TB, 8 * TB, TB, 2 * TB])
            .broken(0, "freespace", Reading::Invalid)
            .availability(1, Availability::Suspect)
    };
    let mut c = fresh();
    assert_eq!(c.letters(item(0, 2, 4)), "DC");
    let mut c = fresh();
    assert_eq!(c.letters(if_below_min(c.item(2, 3, "AB"))), "AB");
    // Surplus copies are removed from suspect peers first, then from full peers.
    let mut c = fresh();
    assert_eq!(c.letters(c.item(1, 2, "ABC")), "AC");
    assert_eq!(c.letters(c.item(1, 1, "ABC")), "C");
    // A draining peer does not count as a holder.
    let mut c = fresh().availability(2, Availability::Draining);
    assert_eq!(c.letters(c.item(1, 1, "C")), "D");
    // A peer whose IPFS node or connector is down is chosen last.
    let mut c =
        cluster(&["freespace"], 3).weigh("freespace", &[9 * TB, TB, TB]).availability(0, Availability::Degraded);
    assert!(c.letters(item(0, 3, 3)).ends_with('A'));
}

/// Preferred peers come after the current holders and before all others. Those that are not available are skipped.
#[test]
fn preferred_peers_come_first_and_excluded_ones_never() {
    let fresh = || {
        cluster(&["freespace"], 5)
            .weigh("freespace", &[5 * TB, 4 * TB, 3 * TB, 2 * TB, TB])
            .availability(3, Availability::Suspect)
    };
    let mut c = fresh();
    let wish = |c: &Cluster, item: Item, letters: &str| Item { priority: c.ids(letters), ..item };
    let request = wish(&c, c.item(2, 3, "C"), "EDZC");
    assert_eq!(c.letters(request), "CEA");
    let mut c = fresh();
    let request = Item { exclude: c.ids("AC"), ..c.item(1, 2, "C") };
    assert_eq!(c.letters(request), "BE");
    // Automatic re-pinning changes nothing while the pin has enough holders, even if one of them is excluded.
    let mut c = fresh();
    let request = if_below_min(Item { exclude: c.ids("A"), ..c.item(1, 2, "AB") });
    assert_eq!(c.letters(request), "AB");
}

#[test]
fn too_few_peers_are_reported_with_a_reason_for_each() {
    let mut c = cluster(&["tag:group", "freespace"], 6)
        .tag("tag:group", &["default"; 6])
        .weigh("freespace", &[TB; 6])
        .broken(1, "freespace", Reading::Invalid)
        .broken(2, "freespace", Reading::Expired)
        .broken(3, "tag:group", Reading::Absent)
        .availability(4, Availability::Away);
    let request = Item { exclude: c.ids("F"), ..c.item(3, 4, "A") };
    let few = c.few(request);
    let peers = c.peers.clone();
    assert_eq!((few.needed, few.wanted, few.candidates), (2, 3, 0));
    let expected = [
        (1, "disk full"),
        (2, "its metric freespace has expired"),
        (3, "has published no metric tag:group"),
        (4, "away"),
        (5, "cannot take pins now"),
    ];
    let of_one =
        |(index, why): (usize, &str)| Unsuitable { reason: why.to_owned(), count: 1, peers: vec![peers[index]] };
    assert_eq!(few.unsuitable, expected.map(of_one));
    // The leader excludes peers that are away. For such a peer, the error must still contain the monitor's own reason,
    // which is more precise.
    let request = Item { exclude: c.ids("E"), ..c.item(3, 4, "A") };
    assert_eq!(c.few(request).unsuitable, expected[..4].iter().copied().map(of_one).collect::<Vec<_>>());
    // Each reason lists a limited number of peers, and the reason that applies to most peers comes first.
    let mut big = cluster(&["freespace"], 300).weigh("freespace", &[TB; 1]).availability(1, Availability::Draining);
    let few = big.few(item(0, 2, 2));
    let counts: Vec<_> = few.unsuitable.iter().map(|group| (group.count, group.peers.len())).collect();
    assert_eq!(counts, [(298, MAX_LISTED), (1, 1)]);
}

/// A metric that no peer publishes is ignored. If no peer publishes any metric, nothing is allocated. A metric that is
/// invalid on every peer is not ignored.
#[test]
fn an_unpublished_metric_is_ignored_unless_it_is_the_only_one() {
    let mut c = cluster(&["tag:nonsense", "freespace"], 3).weigh("freespace", &[TB, 2 * TB, 3 * TB]);
    assert_eq!(c.letters(item(0, 2, 2)), "CB");
    let mut c = cluster(&["tag:nonsense", "freespace"], 2);
    assert!(
        c.few(item(0, 1, 1)).unsuitable[0].reason.contains("no peer has published the metrics tag:nonsense, freespace")
    );
    let mut c = cluster(&["tag:group", "freespace"], 2)
        .tag("tag:group", &["default"; 2])
        .broken(0, "freespace", Reading::Invalid)
        .broken(1, "freespace", Reading::Invalid);
    assert!(c.few(item(0, 1, 1)).unsuitable[0].reason.contains("disk full"));
}

/// A pin on all peers is stored without a list of peers. An upload for such a pin still needs a list, so that its
/// blocks go to every live peer.
#[test]
fn pinning_everywhere_needs_no_list_of_peers() {
    let mut c = cluster(&["freespace"], 4)
        .weigh("freespace", &[TB; 4])
        .broken(0, "freespace", Reading::Invalid)
        .availability(1, Availability::Suspect);
    assert_eq!(c.letters(c.item(-1, -1, "AB")), "");
    let add = Item { growth: Growth::ForBlocks, cid: Vec::new(), ..item(0, -1, -1) };
    assert_eq!(c.letters(add.clone()), "ACD");
    let mut c = cluster(&["freespace"], 1).availability(0, Availability::NeverHeard);
    assert!(c.few(add).unsuitable[0].reason.ends_with("not heard from yet"));
    // An upload with replication factors is allocated like a new pin.
    let mut c = cluster(&["freespace"], 3).weigh("freespace", &[TB, 2 * TB, 3 * TB]);
    assert_eq!(c.letters(Item { growth: Growth::ForBlocks, cid: Vec::new(), ..item(0, 1, 2) }), "CB");
}

/// Number of copies on each peer.
fn counts(c: &Cluster, outcomes: &[Outcome]) -> Vec<usize> {
    let mut counts = vec![0; c.peers.len()];
    for outcome in outcomes {
        let Outcome::Peers(peers) = outcome else { panic!("{outcome:?}") };
        for peer in peers {
            counts[c.peers.iter().position(|known| known == peer).unwrap()] += 1;
        }
    }
    counts
}

fn burst(range: std::ops::Range<u32>) -> Vec<Item> {
    range.map(|number| item(number, 2, 2)).collect()
}

fn is_even(counts: &[usize]) -> bool {
    counts.iter().all(|count| (216..=264).contains(count))
}

/// Each of five equal peers gets 240 copies, ± 10%, if 600 pins have two copies each. It makes no difference whether
/// the pins arrive in one batch, one by one, or over a minute.
#[test]
fn a_burst_spreads_evenly_over_equal_peers() {
    for by in [
        vec!["freespace"],
        vec!["tag:group", "freespace"],
        vec!["reposize"],
        vec!["pinqueue"],
        vec!["numpin"],
        vec!["tag:group"],
    ] {
        let fresh = || {
            cluster(&by, 5)
                .tag("tag:group", &["default"; 5])
                .weigh("freespace", &[TB; 5])
                .weigh("reposize", &[-TB; 5])
                .weigh("pinqueue", &[0; 5])
                .weigh("numpin", &[-1000; 5])
        };
        let mut c = fresh();
        let outcomes = c.allocate(&burst(0..600));
        assert!(is_even(&counts(&c, &outcomes)), "{by:?} {:?}", counts(&c, &outcomes));
        for pause in [Duration::ZERO, Duration::from_millis(100)] {
            let mut c = fresh();
            let mut outcomes = Vec::new();
            for single in burst(0..600) {
                c.now += pause;
                outcomes.push(c.one(single));
            }
            assert!(is_even(&counts(&c, &outcomes)), "{by:?} {pause:?} {:?}", counts(&c, &outcomes));
        }
    }
}

/// A burst of pins is spread evenly over peers with almost the same free space, even if new metrics arrive during the
/// burst.
#[test]
fn a_burst_spreads_evenly_over_nearly_equal_peers() {
    let spaces = [9_999_973_974, 9_999_972_875, 9_999_973_974, 9_950_000_000, 9_999_000_000];
    for size_bytes in [0, 100, 1_000_000] {
        let mut c = cluster(&["freespace"], 5).weigh("freespace", &spaces);
        let mut outcomes = Vec::new();
        for (number, chunk) in burst(0..600).chunks(50).enumerate() {
            let sized: Vec<Item> = chunk.iter().map(|each| Item { size_bytes, ..each.clone() }).collect();
            outcomes.extend(c.allocate(&sized));
            // One peer publishes a new metric during the burst. This metric does not reflect the burst yet.
            c.reservations.update_usage(&c.peers[number % 5], RepoUsage::default());
            c.now += Duration::from_millis(300);
        }
        assert!(is_even(&counts(&c, &outcomes)), "{size_bytes}: {:?}", counts(&c, &outcomes));
    }
}

#[test]
fn a_burst_spreads_in_proportion_to_free_space() {
    let mut c = cluster(&["freespace"], 4).weigh("freespace", &[4 * TB, 3 * TB, 2 * TB, TB]);
    let singles: Vec<Item> = (0..1000).map(|number| item(number, 1, 1)).collect();
    let outcomes = c.allocate(&singles);
    for (count, expected) in counts(&c, &outcomes).into_iter().zip([400_usize, 300, 200, 100]) {
        assert!(count.abs_diff(expected) <= 3, "{count} for {expected}");
    }
    let mut c = cluster(&["tag:region", "freespace"], 4)
        .tag("tag:region", &["eu", "eu", "eu", "us"])
        .weigh("freespace", &[TB; 4]);
    let outcomes = c.allocate(&singles);
    for count in counts(&c, &outcomes) {
        assert!(count.abs_diff(250) <= 3, "{count}");
    }
    // A nearly full peer gets only pins that fit on its disk.
    let mut c = cluster(&["freespace"], 2).weigh("freespace", &[TB, 1000]);
    let outcomes =
        c.allocate(&singles.iter().map(|each| Item { size_bytes: 1000, ..each.clone() }).collect::<Vec<_>>());
    assert!(counts(&c, &outcomes)[1] <= 1);
}

#[test]
fn reservations_of_a_burst_decay() {
    let mut c = cluster(&["freespace"], 2).weigh("freespace", &[TB, TB - 1]);
    c.allocate(&burst(0..50));
    c.reservations.add(c.peers[0], 0.0);
    assert_eq!(c.letters(item(1, 1, 1)), "B");
    c.now += HALF_LIFE * 20;
    assert_eq!(c.letters(item(2, 1, 1)), "A");
}

#[test]
fn a_pin_of_known_size_goes_only_where_it_fits() {
    let mut cluster = cluster(&["freespace"], 3).disks(&[(0, 100), (900, 2000), (0, 500)]);
    assert_eq!(cluster.letters(Item { size_bytes: 600, ..item(1, 1, 3) }), "B");
    let few = cluster.few(Item { size_bytes: 600, priority: cluster.ids("A"), ..item(2, 1, 1) });
    assert_eq!((few.candidates, few.full), (0, 3));
    assert_eq!(cluster.letters(Item { size_bytes: 600, stocked: cluster.ids("C"), ..item(3, 1, 1) }), "C");
}

#[test]
fn a_pin_displaces_uploads_only_for_its_minimum_and_where_it_then_fits() {
    let disks = || cluster(&["freespace"], 3).disks(&[(0, 100), (900, 2000), (1600, 2000)]);
    let letters = |min, max| {
        let mut cluster = disks();
        let displaceable = cluster.ids("AC").into_iter().zip([50, 1000]).collect();
        let sized = Item { size_bytes: 600, displaceable, ..item(1, min, max) };
        if min < 3 { cluster.letters(sized) } else { format!("{} of 3", cluster.few(sized).candidates) }
    };
    assert_eq!([letters(1, 3), letters(2, 3), letters(3, 3)], ["B", "BC", "1 of 3"]);
}

#[test]
fn the_disks_of_one_machine_get_a_second_copy_last_and_a_witness_gets_none() {
    let mut cluster = cluster(&["freespace"], 4).weigh("freespace", &[9 * TB, 8 * TB, TB, 99 * TB]);
    cluster.machines = ["big", "big", "small", "tiny"].into_iter().enumerate().collect();
    let mut cluster = cluster.availability(3, Availability::Witness);
    assert_eq!(cluster.letters(item(1, 2, 2)), "AC");
    assert_eq!(cluster.letters(cluster.item(2, 2, "B")), "BC");
    assert_eq!(cluster.letters(item(2, 1, 9)).len(), 3);
}
