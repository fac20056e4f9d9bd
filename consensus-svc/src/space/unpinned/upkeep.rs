//! The leader ends the records whose time is over, whose user or peer is removed, or that a pin has replaced.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::Result;
use pinfold_common::idle::doze;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::requests::Requests;
use pinfold_common::model::reservation::is_kept;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_proto::consensus::HoldOfUpload;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::upload_change::Change;
use pinfold_proto::storage::{Setting, UploaderPin};
use pinfold_proto::types::{Pin, Reservation, UploadCopy, UploadEnd, UploadPosition};
use tokio::time::{Instant, sleep};

use super::covering::Search;
use super::{commit, ending, ending_copy};
use crate::cluster::{Cluster, unreadable};
use crate::copies::{Awaited, Inquiry};
use crate::pinset::unpinned::{DEPARTED_AT, removed_accounts};
use crate::space::limits::account;

const INTERVAL: Duration = Duration::from_secs(1);
/// The search for replaced records rests this many times as long as it has worked.
const REST_FACTOR: u32 = 4;
/// Maximum time for which peers list the blocks of some pins.
const LISTING_DEADLINE: Duration = Duration::from_secs(600);
/// Pause while a request waits for the pin of an upload that has just finished.
const COMPLETION_PAUSE: Duration = Duration::from_millis(100);

pub async fn run(cluster: Arc<Cluster>, shutdown: Shutdown) {
    // A long search must not hold up the rest.
    let ending = async {
        loop {
            doze(INTERVAL).await;
            if let Some(term) = cluster.leading_term()
                && let Err(error) = end_due(&cluster, term).await
            {
                tracing::debug!(%error, "cannot end uploads without a pin; retrying");
            }
        }
    };
    let searching = async {
        let mut finished_at = None;
        loop {
            let began = Instant::now();
            let index = cluster.state.applied_index();
            if let Some(term) = cluster.leading_term().filter(|_| finished_at != Some(index)) {
                match end_all_pinned(&cluster, term).await {
                    Ok(is_finished) => finished_at = is_finished.then_some(index),
                    Err(error) => tracing::debug!(%error, "cannot end the uploads that pins have replaced; retrying"),
                }
            }
            doze(INTERVAL.max(began.elapsed() * REST_FACTOR)).await;
        }
    };
    shutdown.race(async { tokio::join!(ending, searching) }).await;
}

async fn end_due(cluster: &Cluster, term: u64) -> Result<()> {
    let state = &cluster.state;
    let facts = state.facts();
    let sums = state.unpinned_sums();
    if !sums.has_records(None) {
        return Ok(());
    }
    for account in removed_accounts(&facts.settings) {
        while let records = state.records_after(Some(account), None).await.map_err(unreadable)?
            && !records.is_empty()
        {
            commit(cluster, term, records.iter().map(|one| ending(one.id, 0, UploadEnd::Cancelled)).collect(), 0)
                .await?;
        }
    }
    if sums.of_peers.keys().any(|peer| facts.peers.member(peer).is_none()) {
        forget_removed_peers(cluster, term).await?;
    }

    let now = Timestamp::now().seconds;
    if state.expired_records(now).await.map_err(unreadable)?.is_empty() {
        return Ok(());
    }
    let Ok(until) = crate::clocks::read(cluster, now).await.expired_until() else { return Ok(()) };
    while let records = state.expired_records(until).await.map_err(unreadable)?
        && !records.is_empty()
    {
        // What is no longer charged must not be served for the retention time.
        let has_quota = |user: &str| account(&facts.accounts, user).is_some_and(|user| user.quota_bytes.is_some());
        let ends = records.iter().map(|record| {
            let is_charged = has_quota(&record.owner) && !record.copies.is_empty();
            let reason = if is_charged { UploadEnd::Cancelled } else { UploadEnd::Expired };
            ending(record.id, record.revision, reason)
        });
        commit(cluster, term, ends.collect(), 0).await?;
    }
    Ok(())
}

/// The copies leave the cluster with their peer. A new peer that gets its disk reports them again.
async fn forget_removed_peers(cluster: &Cluster, term: u64) -> Result<()> {
    let mut after = None;
    loop {
        let records = cluster.state.records_after(None, after).await.map_err(unreadable)?;
        let Some(last) = records.last() else { return Ok(()) };
        after = Some(UploadPosition { started_seconds: last.started_seconds, id: last.id });
        let facts = cluster.state.facts();
        let is_gone = |copy: &&UploadCopy| facts.peers.member(copy.peer_id()).is_none();
        let mut ends = Vec::new();
        for record in &records {
            for copy in record.copies.iter().filter(is_gone) {
                let hold = HoldOfUpload { hold: copy.hold, upload: record.id };
                ends.push(ending_copy(copy.peer_id(), &hold, UploadEnd::Reported));
            }
        }
        let is_lost = |record: &Reservation| {
            is_kept(record) && !record.copies.is_empty() && record.copies.iter().all(|copy| is_gone(&copy))
        };
        if records.iter().any(is_lost) {
            tracing::warn!("uploads without a pin have left the cluster with a removed peer");
            let setting = Setting { key: DEPARTED_AT.to_owned(), value: Timestamp::now().seconds.to_string() };
            cluster.propose(term, Kind::Setting(setting)).await?;
        }
        commit(cluster, term, ends, 0).await?;
    }
}

/// Returns whether nothing is left to do until the state changes.
async fn end_all_pinned(cluster: &Cluster, term: u64) -> Result<bool> {
    let mut is_finished = true;
    let mut after = None;
    loop {
        let mut page = cluster.state.uploader_pins(after.as_ref()).await.map_err(unreadable)?;
        for of_account in page.chunk_by(|one, next| one.account == next.account) {
            is_finished &= end_pinned(cluster, term, of_account, Unstored::Skip).await?;
        }
        after = page.pop();
        if after.is_none() {
            return Ok(is_finished);
        }
    }
}

/// The same for one account, while a request waits. The caller must limit the time.
pub(super) async fn end_pinned_now(cluster: &Cluster, term: u64, account: u64) -> Result<()> {
    loop {
        let start = UploaderPin { account, ..UploaderPin::default() };
        let mut page = cluster.state.uploader_pins(Some(&start)).await.map_err(unreadable)?;
        page.retain(|pin| pin.account == account);
        if end_pinned(cluster, term, &page, Unstored::Ask).await? {
            return Ok(());
        }
        sleep(COMPLETION_PAUSE).await;
    }
}

/// What happens to the pins that are not known to have had a complete copy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unstored {
    Skip,
    Ask,
}

/// Ends the records of one account that lie within a later one of its awaited pins, if that has its minimum number of
/// complete copies. Returns false if a pin is left that is about to have them.
async fn end_pinned(cluster: &Cluster, term: u64, awaited: &[UploaderPin], unstored: Unstored) -> Result<bool> {
    let Some(UploaderPin { account, user, .. }) = awaited.first() else { return Ok(true) };
    // A record that changes after the pins were read may belong to an upload that has followed their removal.
    let index = cluster.state.applied_index();
    let has_records = cluster.state.unpinned_sums().has_records(Some(*account));
    let mut awaited_at: HashMap<CidBytes, u64> = awaited.iter().map(|pin| (pin.cid().clone(), 0)).collect();
    awaited_at.extend(awaited.iter().filter(|pin| !pin.only_root).map(|pin| (pin.cid().clone(), pin.index)));
    let cids: Vec<CidBytes> = awaited_at.keys().cloned().collect();
    let mut pins = cluster.state.get_many(&cids).await.map_err(unreadable)?;
    let now = Timestamp::now().seconds;
    pins.retain(|_, pin| has_records && can_replace_uploads(pin, user, now));

    let asked = pins.values().filter(|pin| pin.stored || unstored == Unstored::Ask);
    let asked: Vec<Awaited> = asked.map(|pin| Awaited::by(user, pin)).collect();
    let are_complete = Inquiry::new(cluster, &cluster.state.facts().peers).have_minimum(&asked).await;
    let mut search = Search { account: Some(*account), user: Some(user), ..Search::default() };
    let mut complete = HashSet::new();
    for Awaited { pin, .. } in asked.iter().zip(are_complete).filter_map(|(asked, is)| is.then_some(asked)) {
        let is_direct = Requests::without_labels(pin).of_user(user).all(|request| request.is_direct());
        let list = if is_direct { &mut search.blocks } else { &mut search.dags };
        list.push((cid_from_bytes(&pin.cid)?, awaited_at[pin.cid()]));
        complete.insert(pin.cid());
    }

    let found = search.run(cluster, Instant::now() + LISTING_DEADLINE).await?;
    if !found.is_exhaustive {
        complete.clear();
    }
    let ends = found.records.iter().map(|(id, _)| ending(*id, index, UploadEnd::Replaced));
    let done = awaited.iter().filter(|pin| !pins.contains_key(pin.cid()) || complete.contains(pin.cid()));
    commit(cluster, term, ends.chain(done.cloned().map(Change::ForgetPin)).collect(), 0).await?;
    Ok(pins.values().all(|pin| !pin.stored || complete.contains(pin.cid())))
}

/// A restore may bring back a request that has expired long ago.
fn can_replace_uploads(pin: &Pin, user: &str, now_seconds: i64) -> bool {
    Requests::without_labels(pin).of_user(user).any(|request| !request.needs.expiry.has_passed(now_seconds))
}

#[cfg(test)]
mod tests {
    use pinfold_proto::types::PinOptions;

    use super::*;

    #[test]
    fn only_a_request_of_the_uploader_that_has_not_expired_replaces_uploads() {
        let options = PinOptions { expire_at_seconds: 100, ..PinOptions::default() };
        let pin = Pin { options: Some(options), owners: vec!["ann".to_owned()], ..Pin::default() };

        assert!(can_replace_uploads(&pin, "ann", 99));
        assert!(!can_replace_uploads(&pin, "ann", 101));
        assert!(!can_replace_uploads(&pin, "bob", 99));
    }
}
