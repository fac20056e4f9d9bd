//! Keeps what each peer has found out about itself. The reports travel with the pings.

use std::time::Duration;

use pinfold_common::PeerId;
use pinfold_proto::monitor::{PeerTroubles, TroubleReport};

use super::MonitorState;
use crate::clock::Now;
use crate::ping::truncate_troubles;

/// Time for which this peer's report is valid. The gateway sends one at least every ten seconds.
pub(super) const REPORT_TTL: Duration = Duration::from_secs(30);

impl MonitorState {
    /// Replaces the report of this peer. Returns whether it has changed.
    pub fn set_own_troubles(&mut self, report: TroubleReport, now: Now) -> bool {
        let report = truncate_troubles(report);
        let is_new = self.own_troubles(now) != Some(&report);
        self.own_troubles = Some((report, now.instant));
        is_new
    }

    pub(super) fn own_troubles(&self, now: Now) -> Option<&TroubleReport> {
        self.own_troubles.as_ref().filter(|(_, at)| now.instant < *at + REPORT_TTL).map(|(report, _)| report)
    }

    /// The reports of the members whose pings arrive.
    pub fn troubles(&self, now: Now) -> Vec<PeerTroubles> {
        let of_peer = |peer: &PeerId| {
            if *peer == self.settings.own {
                return self.own_troubles(now);
            }
            let last_ping = self.last_pings.get(peer).filter(|_| self.detector.ping_is_fresh(peer, now.instant))?;
            last_ping.detail.troubles.as_ref()
        };
        let reports = self.view.peerset.peers.iter().filter_map(|info| {
            let report = of_peer(&info.peer_id)?.clone();
            Some(PeerTroubles { peer_id: info.peer_id.to_bytes(), report: Some(report) })
        });
        reports.collect()
    }
}
