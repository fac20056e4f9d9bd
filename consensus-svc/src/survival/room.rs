//! Estimates whether the peers that remain after an outage have room for the missing copies. Contains only pure
//! functions.
//!
//! The sum of the free space is not enough to tell, because a peer cannot take a second copy of a pin.

/// The copies that would have to be made. Peers are positions in the list of rooms.
pub struct Demand {
    /// The space that each peer has for new copies. `None` if it takes none, and its copies do not count.
    rooms: Vec<Option<u64>>,
    remaining_peers: usize,
    total_room: u128,
    total: u128,
    /// For each peer, the part of the total that it cannot take, because it has these pins already.
    barred: Vec<u128>,
    /// The most that is lacking for the pins of a single set of holders.
    worst_lack: u128,
    unrepairable_pins: u64,
}

impl Demand {
    pub fn new(rooms: Vec<Option<u64>>) -> Demand {
        Demand {
            remaining_peers: rooms.iter().flatten().count(),
            total_room: rooms.iter().flatten().map(|room| u128::from(*room)).sum(),
            total: 0,
            barred: vec![0; rooms.len()],
            worst_lack: 0,
            unrepairable_pins: 0,
            rooms,
        }
    }

    /// Adds pins of this total size that had their copies on `holders`.
    pub fn add(&mut self, min_copies: usize, holders: &[usize], pins: u64, bytes: u64) {
        let kept = || holders.iter().filter_map(|at| Some((*at, self.rooms[*at]?)));
        if min_copies > self.remaining_peers {
            self.unrepairable_pins += pins;
        }
        let missing = min_copies.min(self.remaining_peers).saturating_sub(kept().count());
        if missing == 0 {
            return;
        }
        let needed = u128::from(bytes) * missing as u128;
        let usable: u128 = if missing == 1 {
            self.total_room - kept().map(|(_, room)| u128::from(room)).sum::<u128>()
        } else {
            let others = self.rooms.iter().enumerate().filter(|(at, _)| !holders.contains(at));
            others.map(|(_, room)| u128::from(room.unwrap_or(0).min(bytes))).sum()
        };
        self.worst_lack = self.worst_lack.max(needed.saturating_sub(usable));
        self.total += needed;
        for at in holders {
            self.barred[*at] += needed;
        }
    }

    pub fn bytes(&self) -> u64 {
        u64::try_from(self.total).unwrap_or(u64::MAX)
    }

    pub fn lacking_bytes(&self) -> u64 {
        let beside = |(room, barred): (&Option<u64>, &u128)| {
            barred.saturating_sub(self.total_room - u128::from(room.unwrap_or(0)))
        };
        let by_peer = self.rooms.iter().zip(&self.barred).map(beside).max().unwrap_or(0);
        let lack = self.total.saturating_sub(self.total_room).max(by_peer).max(self.worst_lack);
        u64::try_from(lack).unwrap_or(u64::MAX)
    }

    /// The pins whose minimum exceeds the number of remaining peers.
    pub fn unrepairable_pins(&self) -> u64 {
        self.unrepairable_pins
    }
}
