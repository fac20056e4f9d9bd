//! Decides which pins have expired. Contains only pure functions: the caller passes in the clocks.
//!
//! A pin expires when the clocks of the leader and of at least one other voter have passed its expiry time. In a
//! cluster of one peer, that peer's clock decides. Nothing expires while the leader's clock differs too much from the
//! median of all voters' clocks.

/// Maximum difference between the leader's clock and the median of all voters' clocks.
pub const MAX_SKEW_SECONDS: i64 = 300;

/// The clocks of the voters, in Unix seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clocks {
    pub leader: i64,
    /// The known clocks of other voters.
    pub others: Vec<i64>,
    /// Number of other voters.
    pub other_voters: usize,
}

/// Why nothing may expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocked {
    /// No other voter's clock is known.
    NoSecondClock,
    /// The leader's clock differs from the median of all voters' clocks by this many seconds.
    Skewed(i64),
}

impl Clocks {
    /// Returns the Unix time up to which pins have expired. Fails with the reason if nothing may expire now.
    pub fn expired_until(&self) -> Result<i64, Blocked> {
        if self.other_voters == 0 {
            return Ok(self.leader);
        }
        let latest = *self.others.iter().max().ok_or(Blocked::NoSecondClock)?;
        let mut all = self.others.clone();
        all.push(self.leader);
        all.sort_unstable();
        // With an even number of clocks, use the lower of the two middle ones.
        let median = all[(all.len() - 1) / 2];
        let skew = self.leader - median;
        if skew.abs() > MAX_SKEW_SECONDS {
            return Err(Blocked::Skewed(skew));
        }
        Ok(self.leader.min(latest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expired_until(leader: i64, others: &[i64], other_voters: usize) -> Result<i64, Blocked> {
        Clocks { leader, others: others.to_vec(), other_voters }.expired_until()
    }

    #[test]
    fn a_pin_expires_when_the_leader_and_another_voter_agree() {
        assert_eq!(expired_until(1005, &[], 0), Ok(1005));
        assert_eq!(expired_until(1015, &[1005, 900], 2), Ok(1005));
        assert_eq!(expired_until(1005, &[1015, 1020], 2), Ok(1005));
        assert_eq!(expired_until(1015, &[], 2), Err(Blocked::NoSecondClock));
    }

    #[test]
    fn a_leader_with_a_skewed_clock_expires_nothing() {
        assert_eq!(expired_until(10_000, &[1000, 1001], 2), Err(Blocked::Skewed(8999)));
        assert_eq!(expired_until(10_000, &[1000], 1), Err(Blocked::Skewed(9000)));
        assert_eq!(expired_until(100, &[1000, 1001], 2), Err(Blocked::Skewed(-900)));
    }
}
