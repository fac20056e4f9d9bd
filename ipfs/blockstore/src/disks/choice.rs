//! Chooses the disk for new blocks. Contains only pure functions.

/// A disk has no room if less than this part of it would stay free, within these limits.
const SPARE_DIVISOR: u64 = 50;
const MIN_SPARE_BYTES: u64 = 8 * 1024 * 1024;
const MAX_SPARE_BYTES: u64 = 2 * 1024 * 1024 * 1024;
/// An idle disk is preferred to the emptiest one if its free share is at most this much lower.
const MAX_SHARE_DIFFERENCE: f64 = 0.1;

#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub id: i64,
    pub free_bytes: u64,
    pub size_bytes: u64,
    /// Number of uploads and fetches that write to it now.
    pub writers: usize,
}

impl Candidate {
    /// What it can take before other disks are preferred.
    pub fn room(&self) -> u64 {
        self.free_bytes.saturating_sub((self.size_bytes / SPARE_DIVISOR).clamp(MIN_SPARE_BYTES, MAX_SPARE_BYTES))
    }

    fn free_share(&self) -> f64 {
        self.free_bytes as f64 / self.size_bytes.max(1) as f64
    }
}

/// `preferred` has the earlier blocks of the same upload or fetch. It is kept while it has room, so that a failed disk
/// damages few pins.
pub fn choose(candidates: &[Candidate], bytes: u64, preferred: Option<i64>) -> Option<i64> {
    let with_room: Vec<&Candidate> = candidates.iter().filter(|disk| disk.room() > bytes).collect();
    if with_room.iter().any(|disk| Some(disk.id) == preferred) {
        return preferred;
    }
    let best_share = with_room.iter().map(|disk| disk.free_share()).fold(0.0, f64::max);
    let emptier = with_room.into_iter().filter(|disk| disk.free_share() + MAX_SHARE_DIFFERENCE >= best_share);
    let order = |one: &&Candidate, other: &&Candidate| {
        one.writers.cmp(&other.writers).then(other.free_share().total_cmp(&one.free_share()))
    };
    emptier.min_by(order).or_else(|| candidates.iter().max_by_key(|disk| disk.free_bytes)).map(|disk| disk.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;

    fn disk(id: i64, free_gb: u64, size_gb: u64, writers: usize) -> Candidate {
        Candidate { id, free_bytes: free_gb * GB, size_bytes: size_gb * GB, writers }
    }

    #[test]
    fn disks_of_different_sizes_fill_evenly() {
        let mut disks = [disk(0, 1000, 1000, 0), disk(1, 4000, 4000, 0), disk(2, 16_000, 16_000, 0)];
        for _ in 0..1000 {
            let chosen = choose(&disks, GB, None).unwrap();
            disks[chosen as usize].free_bytes -= 10 * GB;
        }
        assert!(disks.iter().all(|disk| (0.51..0.54).contains(&disk.free_share())), "{disks:?}");
    }

    #[test]
    fn an_upload_stays_on_its_disk_until_that_has_no_room() {
        assert_eq!(choose(&[disk(1, 5, 100, 3), disk(2, 100, 100, 0)], GB, Some(1)), Some(1));
        assert_eq!(choose(&[disk(1, 2, 100, 0), disk(2, 100, 100, 0)], GB, Some(1)), Some(2));
        assert_eq!(choose(&[disk(1, 1, 100, 0), disk(2, 2, 100, 0)], GB, Some(1)), Some(2), "the last space");
        assert_eq!(choose(&[], GB, Some(1)), None);
    }

    #[test]
    fn a_second_upload_gets_an_idle_disk_unless_that_is_much_fuller() {
        assert_eq!(choose(&[disk(1, 55, 100, 1), disk(2, 50, 100, 0)], GB, None), Some(2));
        assert_eq!(choose(&[disk(1, 90, 100, 1), disk(2, 50, 100, 0)], GB, None), Some(1));
    }
}
