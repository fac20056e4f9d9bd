//! Has the holders measure what the versions of names share, and the sizes of edited versions. Runs on the leader.

use std::collections::HashMap;
use std::time::Duration;

use pinfold_common::idle::doze;
use pinfold_common::model::names::{check_published, holder};
use pinfold_common::model::requests::Requests;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Error, Result};
use pinfold_proto::connector::{OverlapCall, OverlapReply};
use pinfold_proto::types::{Name, NameVersion, Overlap, Pin};
use tokio::time::Instant;

use super::Registry;
use super::edits::{check_members, fewer_copies};
use crate::cluster::{holdings, unreadable};
use crate::copies::is_holder;
use crate::space::sharing::chain;

const PAUSE: Duration = Duration::from_secs(1);
const MIN_PAUSE: Duration = Duration::from_millis(20);
/// A name rests at least this many times as long as its measurement has taken.
const REST_FACTOR: u32 = 10;
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const DEADLINE: Duration = Duration::from_secs(3600);

/// A version that must be measured, with the next older one.
struct Pair {
    newer: NameVersion,
    older: Option<NameVersion>,
}

fn due_pairs(name: &Name) -> Vec<Pair> {
    let chain = chain(name);
    let pair = |(at, newer): (usize, &&NameVersion)| {
        let older = chain.get(at + 1).copied();
        let is_compared = |older: &NameVersion| older.overlap.as_ref().is_some_and(|overlap| overlap.cid == newer.cid);
        let is_due = newer.burst.is_some_and(|burst| burst.is_estimated) || !older.is_none_or(is_compared);
        is_due.then(|| Pair { newer: (*newer).clone(), older: older.cloned() })
    };
    chain.iter().enumerate().filter_map(pair).collect()
}

/// Records a measurement. Edits may have added to the newer version since, which the estimate of its size keeps.
fn record(name: &mut Name, pair: &Pair, found: OverlapReply, copies: i32) {
    let is_same = |version: &&mut NameVersion| {
        let begun = |version: &NameVersion| version.burst.map(|burst| burst.begun_seconds);
        version.number == pair.newer.number
            && (version.cid == pair.newer.cid || (version.burst.is_some() && begun(version) == begun(&pair.newer)))
    };
    let Some(newer) = name.versions.iter_mut().find(is_same) else { return };
    newer.size_bytes = newer.size_bytes.saturating_sub(pair.newer.size_bytes).saturating_add(found.newer_bytes);
    if let Some(burst) = &mut newer.burst {
        burst.is_estimated = newer.cid != pair.newer.cid;
    }
    let overlap = Overlap { cid: newer.cid.clone(), bytes: found.shared_bytes, copies };
    let measured = pair.older.as_ref().map(|older| (older.number, &older.cid));
    if let Some(older) = name.versions.iter_mut().find(|version| Some((version.number, &version.cid)) == measured) {
        older.size_bytes = older.size_bytes.max(overlap.bytes);
        older.overlap = Some(overlap);
    }
}

impl Registry {
    pub(super) async fn measure_versions(&self) {
        let mut facts = self.cluster.state.watch_facts();
        let mut resting: HashMap<String, Instant> = HashMap::new();
        loop {
            tokio::select! {
                () = doze(PAUSE) => {}
                Ok(()) = facts.changed() => tokio::time::sleep(MIN_PAUSE).await,
            }
            let facts = facts.borrow_and_update().clone();
            let Some(term) = self.cluster.leading_term().filter(|_| check_members(&facts).is_ok()) else { continue };
            resting.retain(|_, until| *until > Instant::now());
            for label in facts.names.keys() {
                let Some(name) = self.names().get(label).cloned().filter(|_| !resting.contains_key(label)) else {
                    continue;
                };
                if check_published(&name).is_ok() {
                    resting.extend(
                        self.measure_name(term, &name).await.map(|rest| (label.clone(), Instant::now() + rest)),
                    );
                }
            }
        }
    }

    /// Returns the time for which the name must rest, unless there was nothing to do.
    async fn measure_name(&self, term: u64, name: &Name) -> Option<Duration> {
        let pairs = due_pairs(name);
        let began = Instant::now();
        let mut rest = if pairs.first()?.newer.burst.is_some() { PAUSE } else { Duration::ZERO };
        for pair in pairs {
            if let Err(error) = self.measure_pair(term, name, &pair).await {
                tracing::debug!(%error, name = name.name, "cannot measure a version; retrying");
                rest = RETRY_PAUSE;
            }
        }
        Some(rest.max(began.elapsed() * REST_FACTOR))
    }

    async fn measure_pair(&self, term: u64, name: &Name, pair: &Pair) -> Result<()> {
        // The pin of the newer version is gone if it has been edited again.
        let mut pins: Vec<Pin> = Vec::new();
        for version in pair.older.iter().chain([&pair.newer]) {
            pins.extend(self.cluster.state.get(&version.cid).await.map_err(unreadable)?);
        }
        let owner = holder(name).user;
        let copies_of = |pin: &Pin| Some(Requests::without_labels(pin).of_owner(&owner)?.needs.copies.max_factor());
        let copies = pins.iter().filter_map(copies_of).reduce(fewer_copies).unwrap_or(1);

        let found = self.ask_holders(pair, &pins).await?;
        let _turn = self.turn.lock().await;
        let Some(now) = self.names().get(&name.name).cloned().filter(|now| !now.removed) else { return Ok(()) };
        let factors = |name: &Name| (name.replication_factor_min, name.replication_factor_max);
        let mut after = now.as_ref().clone();
        if factors(&now) == factors(name) {
            record(&mut after, pair, found, copies);
        }
        if after != *now {
            self.commit(term, &after).await?;
        }
        Ok(())
    }

    /// Versions that no peer has together share nothing.
    async fn ask_holders(&self, pair: &Pair, pins: &[Pin]) -> Result<OverlapReply> {
        let facts = self.cluster.state.facts();
        let peers = || facts.peers.storing().map(|row| row.peer_id());
        let mut holders: Vec<_> = peers().filter(|peer| pins.iter().all(|pin| is_holder(pin, peer))).collect();
        let mut older = pair.older.as_ref().map(|older| older.cid.clone()).unwrap_or_default();
        if holders.is_empty() {
            holders = peers().filter(|peer| pins.last().is_some_and(|pin| is_holder(pin, peer))).collect();
            older.clear();
        }

        let mut failure = Error::unavailable("the version has no holder");
        for peer in holders {
            let request = OverlapCall { newer: pair.newer.cid.clone(), older: older.clone() };
            let mut client = holdings::client(&self.cluster, &facts.peers, peer)?;
            match call("measure a version", DEADLINE, client.overlap(request)).await {
                Ok(found) => return Ok(found),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

#[cfg(test)]
mod tests {
    use pinfold_proto::types::Burst;

    use super::*;

    #[test]
    fn a_measurement_corrects_the_estimate_and_keeps_what_was_added_since() {
        let burst = Some(Burst { is_estimated: true, ..Burst::default() });
        let older = NameVersion { number: 1, cid: vec![1], kept: true, size_bytes: 100, ..NameVersion::default() };
        let newer = NameVersion { number: 2, cid: vec![2], size_bytes: 150, burst, ..older.clone() };
        let mut name = Name { versions: vec![newer, older], ..Name::default() };
        let pair = due_pairs(&name).remove(0);

        (name.versions[0].cid, name.versions[0].size_bytes) = (vec![3], 157);
        record(&mut name, &pair, OverlapReply { newer_bytes: 60, shared_bytes: 40 }, 2);
        assert_eq!(name.versions[0].size_bytes, 67);
        assert_eq!(name.versions[1].overlap, Some(Overlap { cid: vec![3], bytes: 40, copies: 2 }));

        let pair = due_pairs(&name).remove(0);
        record(&mut name, &pair, OverlapReply { newer_bytes: 65, shared_bytes: 40 }, 2);
        assert_eq!((name.versions[0].size_bytes, due_pairs(&name).len()), (65, 0));
    }
}
