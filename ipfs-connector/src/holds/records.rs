//! Keeps the holds of uploads without a pin in step with their records. A hold ends only when the log says so. If its
//! record is merely absent, as after a restore, this peer proposes it again.

use std::collections::HashMap;

use ipfs_node::{Hold, Release, Stage};
use pinfold_common::model::reservation::{UNPINNED_SECONDS, identify, is_for_edit};
use pinfold_common::rpc::channel::call;
use pinfold_common::{Error, PeerId};
use pinfold_proto::consensus::ended_holds_reply::Ended;
use pinfold_proto::consensus::report_holds_reply::Recorded;
use pinfold_proto::consensus::{
    DecideCall, EndedHoldsCall, HoldOfUpload, ReportHoldsCall, UnpinnedCall, decide_call, decide_reply,
};
use pinfold_proto::types::{Reservation, ReservationsReply, UploadEnd, UploadPosition};

use super::inherited::Search;
use super::{CALL_DEADLINE, GATEWAY_SECONDS, Holds, Progress};
use crate::error::Result;
use crate::hold_table::{hold_of_upload, record_of, with_record};
use crate::tracker::currency::log_name;
use crate::tracker::displacing::end_displaced;

/// The mark in the store that stands for the log with which its holds were last compared. It is 0 in a new store and
/// after a rebuild, when holds may be missing.
const LOG_MARK: &str = "holds_of_log";
/// Maximum number of holds in one report. A record may have 40 kB.
const REPORTED_AT_ONCE: usize = 64;

impl Holds {
    /// Whether no hold is missing because of a rebuild.
    pub async fn are_restored(&self) -> Result<bool> {
        let Some(node) = self.table.embedded() else { return Ok(true) };
        Ok(node.store().mark(LOG_MARK).await? != 0)
    }

    pub(super) async fn compare_with_records(&self, progress: &mut Progress, is_slow_due: bool) -> Result<()> {
        let has_records = self.obey_log(progress).await?;
        let stages = self.table.stages().await?;
        if stages.contains(&Stage::Ended) {
            self.report_ended().await?;
        }
        if !has_records && is_slow_due {
            self.compare_unrecorded().await?;
        }

        let log = self.tracker.store.cursor().map(|cursor| log_name(&cursor));
        let is_converting = self.table.embedded().is_some_and(|node| node.store().adoption().is_some());
        // The disk that is being read may have further uploads.
        if is_converting {
            progress.compared_log = None;
        }
        if let Some(name) = log.as_ref().filter(|_| log != progress.compared_log && !is_converting) {
            self.compare_all(name).await?;
            progress.compared_log = log;
            progress.inherited = Search::default();
        }
        if let Some(node) = self.table.embedded().filter(|_| progress.compared_log.is_some()) {
            self.restore_inherited(node, &mut progress.inherited).await?;
        }
        if has_records && stages.contains(&Stage::Unrecorded) {
            self.take_over().await?;
        }
        for stage in [Stage::Provisional, Stage::Unconfirmed].into_iter().filter(|stage| stages.contains(stage)) {
            self.confirm(stage).await?;
        }
        let may_need_list = [Stage::Unrecorded, Stage::Unconfirmed].iter().any(|stage| stages.contains(stage));
        if has_records && is_slow_due && !may_need_list && progress.compared_log.is_some() {
            self.delete_list().await?;
        }
        Ok(())
    }

    /// Ends the holds that the log has ended. Returns whether the cluster has records at all.
    async fn obey_log(&self, progress: &mut Progress) -> Result<bool> {
        loop {
            let reply =
                call("list the ended uploads", CALL_DEADLINE, self.space().ended_holds(EndedHoldsCall {})).await?;
            if std::mem::replace(&mut progress.withdrawn_at, reply.withdrawn_at) != reply.withdrawn_at {
                self.tracker.node.forget_fetched_blocks();
            }
            if reply.holds.is_empty() {
                return Ok(reply.has_records);
            }
            self.end_as_logged(&reply.holds).await?;

            // The record lists the hold again if this peer has claimed it at the same moment.
            let ids: Vec<u64> = reply.holds.iter().map(|ended| ended.hold).collect();
            let rows: HashMap<u64, Hold> =
                self.table.get(&ids).await?.into_iter().map(|hold| (hold.id, hold)).collect();
            let describe = |id: &u64| rows.get(id).map_or(HoldOfUpload { hold: *id, upload: 0 }, hold_of_upload);
            self.report(ReportHoldsCall { ended: ids.iter().map(describe).collect(), ..Default::default() }).await?;
            self.table.forget(&ids).await?;
            // Until then, this peer's state still lists them.
            if !self.tracker.catch_up().await {
                return Ok(reply.has_records);
            }
        }
    }

    async fn end_as_logged(&self, holds: &[Ended]) -> Result<()> {
        let ids_for = |reasons: &[UploadEnd]| -> Vec<u64> {
            holds.iter().filter(|ended| reasons.contains(&ended.reason())).map(|ended| ended.hold).collect()
        };
        end_displaced(&self.table, &ids_for(&[UploadEnd::Displaced])).await?;
        self.end_uploads_as(&ids_for(&[UploadEnd::Expired]), Release::Expired).await?;
        self.end_uploads_as(&ids_for(&[UploadEnd::Cancelled, UploadEnd::Replaced]), Release::Unpinned).await
    }

    /// What an edit has not linked was private only while it waited, so it must not look like removed private content.
    async fn end_uploads_as(&self, ids: &[u64], why: Release) -> Result<()> {
        let holds = self.table.get(ids).await?;
        let is_of_edit = |id: &u64| holds.iter().any(|hold| hold.id == *id && is_for_edit(&record_of(hold)));
        let (for_edits, others): (Vec<u64>, Vec<u64>) = ids.iter().copied().partition(is_of_edit);
        self.table.end(&for_edits, Release::Unwanted).await?;
        self.table.end(&others, why).await
    }

    /// Reports the holds that this peer has ended by itself.
    async fn report_ended(&self) -> Result<()> {
        let mut pages = self.table.pages(Stage::Ended);
        while let Some(page) = pages.next().await? {
            self.report(ReportHoldsCall { ended: page.iter().map(hold_of_upload).collect(), ..Default::default() })
                .await?;
            self.table.forget(&page.iter().map(|hold| hold.id).collect::<Vec<_>>()).await?;
        }
        Ok(())
    }

    /// Returns those of the claimed and asked holds that have a record. Ends those that an earlier peer of the disk had to end.
    pub(super) async fn report(&self, report: ReportHoldsCall) -> Result<HashMap<u64, Recorded>> {
        let report = decide_call::Call::ReportHolds(ReportHoldsCall { peer_id: self.own.to_bytes(), ..report });
        let reply =
            call("report uploads", CALL_DEADLINE, self.space().decide(DecideCall { call: Some(report) })).await?;
        let Some(decide_reply::Reply::ReportHolds(reply)) = reply.reply else {
            return Err(Error::internal("report uploads: the reply is empty").into());
        };
        if !reply.ended.is_empty() {
            self.end_as_logged(&reply.ended).await?;
        }
        Ok(reply.recorded.into_iter().map(|recorded| (recorded.hold, recorded)).collect())
    }

    async fn confirm(&self, stage: Stage) -> Result<()> {
        let mut pages = self.table.pages(stage);
        while let Some(page) = pages.next().await? {
            for holds in page.chunks(REPORTED_AT_ONCE) {
                let is_claimed = |hold: &&Hold| {
                    stage == Stage::Unconfirmed && (hold.number == 0 || self.table.age(hold) >= GATEWAY_SECONDS)
                };
                let claimed = holds.iter().filter(is_claimed).map(record_of).collect();
                let asked = holds.iter().filter(|hold| !is_claimed(hold)).map(hold_of_upload).collect();
                let recorded = self.report(ReportHoldsCall { claimed, asked, ..Default::default() }).await?;

                let confirmed =
                    holds.iter().filter_map(|hold| Some(confirmed(hold, recorded.get(&hold.id)?, &self.own)));
                self.table.update(confirmed.collect()).await?;
                // Nobody was told that these are stored.
                let is_abandoned = |hold: &&Hold| {
                    stage == Stage::Provisional
                        && !recorded.contains_key(&hold.id)
                        && self.table.age(hold) >= UNPINNED_SECONDS
                };
                let abandoned: Vec<u64> = holds.iter().filter(is_abandoned).map(|hold| hold.id).collect();
                self.table.end(&abandoned, Release::Unwanted).await?;
            }
        }
        Ok(())
    }

    /// A record loses its expiry when its content is uploaded again to be kept, even if that goes to other peers.
    pub async fn learn_expiries(&self) -> Result<()> {
        let mut pages = self.table.pages(Stage::Recorded);
        while let Some(mut page) = pages.next().await? {
            page.retain(|hold| !hold.is_kept);
            if page.is_empty() {
                continue;
            }
            let asked = page.iter().map(hold_of_upload).collect();
            let recorded = self.report(ReportHoldsCall { asked, ..Default::default() }).await?;
            let updated = page.iter().filter_map(|hold| Some(confirmed(hold, recorded.get(&hold.id)?, &self.own)));
            self.table.update(updated.filter(|hold| hold.is_kept).collect()).await?;
        }
        Ok(())
    }

    /// Beside Kubo, a hold is kept only if other peers with embedded nodes share its record.
    pub async fn end_kept_leases(&self) -> Result<()> {
        self.learn_expiries().await?;
        let mut pages = self.table.pages(Stage::Recorded);
        while let Some(mut page) = pages.next().await? {
            page.retain(|hold| hold.is_kept);
            if !page.is_empty() {
                let ended = page.iter().map(hold_of_upload).collect();
                self.report(ReportHoldsCall { ended, ..Default::default() }).await?;
                self.table.end(&page.iter().map(|hold| hold.id).collect::<Vec<_>>(), Release::Unpinned).await?;
            }
        }
        Ok(())
    }

    /// Each record has the copy of `peer`, if there is one, and all departed copies.
    pub(super) async fn list_records(&self, peer: &PeerId, after: Option<UploadPosition>) -> Result<ReservationsReply> {
        let request = UnpinnedCall { user: None, peer_id: peer.to_bytes(), after, with_departed: true };
        Ok(call("list the uploads", CALL_DEADLINE, self.space().unpinned(request)).await?)
    }

    /// Compares in both directions, after a start and after the pinset has been replaced.
    async fn compare_all(&self, log: &str) -> Result<()> {
        let is_restored = self.are_restored().await?;
        let mark = i64::from(crc32fast::hash(log.as_bytes())) + 2;
        let mut is_other_log = false;
        let mut has_all_holds = is_restored;
        if let Some(node) = self.table.embedded() {
            is_other_log = node.store().mark(LOG_MARK).await? != mark;
            // The log that the store has seen since its rebuild may have lacked the records, too.
            has_all_holds &= !node.has_rescued().await?;
        }

        let mut after = None;
        loop {
            let page = self.list_records(&self.own, after).await?;
            let Some(next) = page.next else { break };
            after = Some(next);
            self.compare_listed(page.reservations, has_all_holds).await?;
        }

        if let Some(node) = self.table.embedded().filter(|_| !has_all_holds) {
            if !is_restored {
                self.restore_from_list(node).await?;
            }
            node.store().hash_needed().await?;
        }
        // A provisional hold may have had its record in the other log.
        for stage in [Stage::Recorded].into_iter().chain(is_other_log.then_some(Stage::Provisional)) {
            let mut pages = self.table.pages(stage);
            while let Some(mut page) = pages.next().await? {
                let asked = page.iter().map(hold_of_upload).collect();
                let recorded = self.report(ReportHoldsCall { asked, ..Default::default() }).await?;
                page.retain(|hold| !recorded.contains_key(&hold.id));
                let claim =
                    |hold: Hold| Hold { stage: Stage::Unconfirmed, since: hold.since - GATEWAY_SECONDS, ..hold };
                self.table.update(page.into_iter().map(claim).collect()).await?;
            }
        }
        if let Some(node) = self.table.embedded().filter(|_| is_other_log) {
            node.store().set_mark(LOG_MARK, mark).await?;
        }
        Ok(())
    }
}

fn confirmed(hold: &Hold, recorded: &Recorded, own: &PeerId) -> Hold {
    let mut record = Reservation { expire_at_seconds: recorded.expire_at_seconds, ..record_of(hold) };
    // The hold may come from an earlier peer of the disk.
    record.copies.iter_mut().for_each(|copy| copy.peer_id = own.to_bytes());
    if record.account == 0 {
        identify(&mut record, recorded.account);
    }
    with_record(hold.clone(), &record, Stage::Recorded)
}
