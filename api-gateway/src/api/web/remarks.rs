//! Lists what needs the attention of an operator. Pure functions.

use pinfold_common::alert::REPIN;
use pinfold_common::content_backups::is_overdue;
use pinfold_common::time::Timestamp;
use pinfold_proto::api::SummaryReply;
use pinfold_proto::types::repin_status_reply::Phase;
use pinfold_proto::types::{ContentBackups, FailedBackup};

use super::picture::Picture;
use super::text::{capitalized, count};

const DAY_SECONDS: i64 = 24 * 3600;
/// The operator is warned if the last backup is older than this.
const OLD_BACKUP_SECONDS: i64 = 2 * DAY_SECONDS;

/// Something that an operator should know, with a heading.
#[derive(Debug, PartialEq, Eq)]
pub struct Remark {
    pub heading: String,
    pub text: String,
    /// The path of a page below [`ROOT`](super::routes::ROOT), and the text of the link.
    pub link: Option<(&'static str, &'static str)>,
}

impl Remark {
    fn new(heading: impl Into<String>, text: impl Into<String>) -> Remark {
        Remark { heading: heading.into(), text: text.into(), link: None }
    }

    fn with_link(self, path: &'static str, label: &'static str) -> Remark {
        Remark { link: Some((path, label)), ..self }
    }
}

/// Remarks about content that the cluster cannot get by itself.
fn content(summary: &SummaryReply) -> Vec<Remark> {
    let mut remarks = Vec::new();
    if summary.lost > 0 {
        let text = "Bring back a peer or a disk that had a copy, restore a backup, or upload the content again.";
        let heading = format!("The content of {} is lost", count(summary.lost, "pin"));
        remarks.push(Remark::new(heading, text).with_link("pins?show=lost", "Show lost pins"));
    }
    if summary.unavailable > 0 {
        let text = "Upload it, or start an IPFS node that has it.";
        let heading = format!("The content of {} has never arrived", count(summary.unavailable, "pin"));
        remarks.push(Remark::new(heading, text).with_link("pins?show=unavailable", "Show these pins"));
    }
    remarks
}

/// Remarks about the backups with content.
fn content_backups(backups: &ContentBackups, now: Timestamp) -> Vec<Remark> {
    if backups.failures.is_empty() && is_overdue(backups, now.seconds) {
        let text = "Newer content would be lost together with the site. `ctl doctor` says what to do.";
        return vec![Remark::new("The backup with content is overdue", text)];
    }
    let remark = |failure: &FailedBackup| {
        Remark::new(format!("The scheduled backup of {} has failed", failure.peername), &failure.error)
    };
    backups.failures.iter().map(remark).collect()
}

impl Picture {
    /// What needs attention, most urgent first.
    pub fn remarks(&self) -> Vec<Remark> {
        let mut remarks = self.summary().map(content).unwrap_or_default();
        if let Some(backups) = self.summary().and_then(|summary| summary.backups.as_ref()) {
            remarks.extend(content_backups(backups, self.now));
        }
        for service in self.resources.services.iter().filter(|service| !service.reason.is_empty()) {
            let heading = if service.ready { "Warning from" } else { "Not ready:" };
            remarks.push(Remark::new(format!("{heading} {} on this peer", service.name), service.reason.clone()));
        }
        if let Some(repairs) = &self.repairs {
            if matches!(repairs.phase(), Phase::Paused | Phase::Stopped) {
                let stopped = Remark::new("No new copies are being made", repairs.reason.clone());
                remarks.push(stopped.with_link("activity", "Review"));
            }
            if repairs.unsatisfied > 0 {
                let heading = format!("There are too few peers for {}", count(repairs.unsatisfied, "pin"));
                let text = "Start the missing peers, or add one. The cluster then makes the copies.";
                remarks.push(Remark::new(heading, text).with_link("peers", "Add a peer"));
            }
        }
        if let Some(summary) = self.summary() {
            let held: u64 = summary.peers.iter().map(|peer| peer.held_unpins).sum();
            if held > 0 {
                let heading =
                    format!("{} {} for approval", count(held, "copy"), if held == 1 { "waits" } else { "wait" });
                let text = "The cluster asks before it removes these copies, because their removal may be a mistake.";
                remarks.push(Remark::new(heading, text).with_link("activity", "Review"));
            }
            // Skip alerts about re-pinning, because the remarks above already say why it has stopped.
            let alerts = summary.firing.iter().filter(|alert| alert.subject != REPIN);
            remarks.extend(alerts.map(|alert| Remark::new(capitalized(&alert.what), "")));
        }
        remarks.extend(self.old_backup());
        remarks
    }

    fn old_backup(&self) -> Option<Remark> {
        let created = self.resources.last_backup.as_ref()?.created?;
        let age = self.now.seconds.saturating_sub(created.seconds);
        let days = count((age / DAY_SECONDS).unsigned_abs(), "day");
        let text = "To find out why there is no newer backup, read the log of consensus-svc.";
        (age > OLD_BACKUP_SECONDS).then(|| Remark::new(format!("The last backup of this peer is {days} old"), text))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pinfold_common::alert::FULL;
    use pinfold_proto::api::Alert;
    use pinfold_proto::types::{self, Backup, RepinStatusReply};

    use super::*;
    use crate::api::web::picture::Resources;
    use crate::api::web::picture::tests::picture;

    #[test]
    fn remarks_name_missing_space_copies_that_wait_and_old_backups() {
        let mut picture = picture(SummaryReply::default());
        assert!(picture.remarks().is_empty());
        let quito = picture.view.peerset.peers[2].peer_id.to_bytes();
        let alert = Alert { peer_id: quito, subject: FULL.to_owned(), what: "no space".to_owned(), ..Alert::default() };
        if let Some(Ok(summary)) = &mut picture.summary {
            summary.firing.push(alert);
            summary.peers[0].held_unpins = 2;
            (summary.lost, summary.unavailable) = (1, 2);
        }
        picture.repairs = Some(RepinStatusReply { unsatisfied: 7, ..RepinStatusReply::default() });
        let created = Some(types::Time { seconds: picture.now.seconds - 3 * DAY_SECONDS, nanos: 0 });
        let last_backup = Some(Backup { created, ..Backup::default() });
        picture.resources = Arc::new(Resources { last_backup, ..Resources::default() });
        let headings: Vec<String> = picture.remarks().into_iter().map(|remark| remark.heading).collect();
        assert_eq!(
            headings,
            [
                "The content of 1 pin is lost",
                "The content of 2 pins has never arrived",
                "There are too few peers for 7 pins",
                "2 copies wait for approval",
                "No space",
                "The last backup of this peer is 3 days old"
            ]
        );
        let states: Vec<String> = picture.peers().into_iter().map(|peer| peer.state).collect();
        assert_eq!(states, ["ready", "ready", "disk full"]);
    }
}
