//! Periodic checks of all members: missing pings, unresponsive services and IPFS nodes, invalid and expired metrics.
//! Every check reports all current problems, and `alerts` combines repeated reports of the same problem.

use pinfold_common::PeerId;
use pinfold_common::model::alert::{FLAPPING, FULL, IPFS, METRIC_PREFIX, REFUSED, REPIN};
use pinfold_common::model::metric::{FREESPACE, PING, REPOSIZE};
use pinfold_common::model::peerset::{PeerInfo, PeerState};
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::types::Metric;

use super::MonitorState;
use crate::alerts::Subject;
use crate::clock::Now;
use crate::failure_detector::{MemberState, Verdict};

/// Services for which an alert fires if they do not respond. The subject of the alert is the name of the service.
const SERVICES: [&str; 3] = [ServiceKind::Consensus.name(), ServiceKind::Connector.name(), ServiceKind::Gateway.name()];

impl MonitorState {
    /// Checks all members, and fires and resolves alerts. Runs every `check_interval`.
    pub fn check(&mut self, now: Now) {
        self.drop_outdated(now);
        let view = self.view.clone();
        let mut states = [
            (MemberState::Healthy, "healthy", 0_u32),
            (MemberState::Suspect, "suspect", 0),
            (MemberState::Away, "away", 0),
        ];
        for info in view.peerset.peers.iter().filter(|info| info.state != PeerState::Removed) {
            let Some(verdict) = self.detector.verdict(&info.peer_id, info.state, now.instant) else { continue };
            for (state, _, count) in &mut states {
                *count += u32::from(*state == verdict.state);
            }
            self.check_flapping(info, now);
            if self.check_ping(info, &verdict, now) {
                self.check_details(info, now);
                self.check_metrics(info, now);
            }
        }
        self.check_repin(now);
        for (_, name, count) in states {
            metrics::gauge!("pinfold_monitor_peers", "state" => name).set(f64::from(count));
        }
        metrics::gauge!("pinfold_monitor_alerts_firing").set(self.alerts.firing_count() as f64);
    }

    /// Fires an alert on the leader while re-pinning has stopped.
    fn check_repin(&mut self, now: Now) {
        let own = self.settings.own;
        let stopped = self.leader_report(now).map(|report| &report.repin_stopped).filter(|why| !why.is_empty());
        let stopped = stopped.map(|why| {
            let what = format!("re-pinning has stopped: {why}; fix the cause or run ctl repin resume");
            (self.last_ping(&own, now), what)
        });
        self.set_alert(own, REPIN, stopped, now);
    }

    /// Fires an alert if the member's pings no longer arrive. In this case, returns false, and the caller skips all
    /// other checks, so that a failed peer causes only one alert.
    fn check_ping(&mut self, info: &PeerInfo, verdict: &Verdict, now: Now) -> bool {
        let peer = info.peer_id;
        if self.detector.ping_is_fresh(&peer, now.instant) || peer == self.settings.own {
            self.set_alert(peer, PING, None, now);
            return true;
        }
        let is_suspect = match verdict.state {
            MemberState::Suspect | MemberState::Away => true,
            MemberState::Healthy => false,
        };
        // A new member becomes suspect only if nothing arrives from it for a full timeout. After a start or a pause of
        // this monitor, the same applies to all members.
        if is_suspect || self.detector.ping_is_missed(&peer, now.instant) {
            let name = info.display_name();
            let what = match (verdict.ping_age, is_suspect) {
                (None, _) => format!("{name} has never been heard from"),
                (Some(_), true) => format!(
                    "no messages arrive from {name}; check that it runs and that the network lets its messages through"
                ),
                (Some(_), false) if verdict.is_alive => format!("no pings arrive from {name}, but Raft messages do"),
                (Some(_), false) => format!("no pings arrive from {name}"),
            };
            self.set_alert(peer, PING, Some((self.last_ping(&peer, now), what)), now);
        }
        false
    }

    /// The last ping received from the peer, or an empty metric if there is none.
    fn last_ping(&self, peer: &PeerId, now: Now) -> Metric {
        let newest = self.metrics.newest(peer, PING).map(|entry| entry.forwarded(now.instant));
        newest.unwrap_or_else(|| Metric { name: PING.to_owned(), peer: peer.to_bytes(), ..Metric::default() })
    }

    fn check_details(&mut self, info: &PeerInfo, now: Now) {
        let peer = info.peer_id;
        let Some(detail) = self.last_pings.get(&peer).map(|last_ping| last_ping.detail.clone()) else { return };
        let name = info.display_name();
        let ping = self.last_ping(&peer, now);
        let error = detail.ipfs.map(|ipfs| ipfs.error).unwrap_or_default();
        let node_down = detail.ipfs_down.then(|| (ping.clone(), format!("the IPFS node of {name} is down: {error}")));
        self.set_alert(peer, IPFS, node_down, now);
        let refused =
            self.rejections.get(&peer).filter(|rejection| now.instant < rejection.at + self.settings.ping_ttl);
        let refused =
            refused.map(|rejection| (ping.clone(), format!("{name} sends invalid metrics: {}", rejection.why)));
        self.set_alert(peer, REFUSED, refused, now);
        for service in SERVICES {
            let is_silent = detail.degraded.iter().any(|degraded| degraded == service);
            let silent = is_silent.then(|| (ping.clone(), format!("{service} of {name} does not answer")));
            self.set_alert(peer, service, silent, now);
        }
    }

    /// Fires an alert while the member is flapping, even if it responds at the moment.
    fn check_flapping(&mut self, info: &PeerInfo, now: Now) {
        let peer = info.peer_id;
        let name = info.display_name();
        let flapping = self.detector.flapping(&peer, now.instant).map(|flapping| {
            let returns = flapping.returns;
            let what = format!(
                "{name} came back {returns} times recently; until it is stable, other peers get new pins first"
            );
            (self.last_ping(&peer, now), what)
        });
        self.set_alert(peer, FLAPPING, flapping, now);
    }

    fn check_metrics(&mut self, info: &PeerInfo, now: Now) {
        let peer = info.peer_id;
        let peername = info.display_name();
        let full = [FREESPACE, REPOSIZE].iter().filter_map(|name| self.metrics.newest(&peer, name)).find_map(|entry| {
            let is_full = !entry.metric().valid && !entry.is_expired(now.instant);
            let what = || format!("{peername} accepts no new pins: {}", entry.metric().note);
            is_full.then(|| (entry.forwarded(now.instant), what()))
        });
        self.set_alert(peer, FULL, full, now);
        let connector_metrics = self.metrics.of(&peer).filter(|entry| entry.metric().name != PING);
        let findings: Vec<(String, Option<(Metric, String)>)> = connector_metrics
            .map(|entry| {
                let name = &entry.metric().name;
                let expired = entry.is_expired(now.instant).then(|| entry.forwarded(now.instant));
                (metric_subject(name), expired.map(|last| (last, format!("{name} of {peername} is no longer updated"))))
            })
            .collect();
        // Metrics that expired long ago are no longer stored. Resolve the alerts about them, too.
        let resolved = self.alerts.resolve_where(now.wall, |about, subject| {
            let is_known = || findings.iter().any(|(known, _)| known == subject);
            *about == peer && subject.starts_with(METRIC_PREFIX) && !is_known()
        });
        log_resolved(&resolved);
        for (subject, expired) in findings {
            self.set_alert(peer, &subject, expired, now);
        }
    }

    /// Fires the alert if there is a `problem`, and resolves it otherwise.
    fn set_alert(&mut self, peer: PeerId, subject: &str, problem: Option<(Metric, String)>, now: Now) {
        match problem {
            Some((metric, what)) => {
                if self.alerts.fire(peer, subject, now.wall, metric, what.clone()) {
                    tracing::warn!(%peer, subject, what, "alert");
                }
            }
            None => {
                if self.alerts.resolve(peer, subject, now.wall) {
                    log_resolved(&[(peer, subject.to_owned())]);
                }
            }
        }
    }
}

/// Whether this monitor can resolve an alert that another monitor has raised. It cannot resolve alerts with unknown
/// subjects, which a later release may have. It cannot resolve alerts about stopped re-pinning either, because only the
/// leader's monitor learns when re-pinning continues.
pub(super) fn can_resolve_imported(subject: &str) -> bool {
    [PING, IPFS, FULL, REFUSED, FLAPPING].contains(&subject)
        || SERVICES.contains(&subject)
        || subject.starts_with(METRIC_PREFIX)
}

pub(super) fn log_resolved(subjects: &[Subject]) {
    for (peer, subject) in subjects {
        tracing::info!(%peer, subject, "alert resolved");
    }
}

fn metric_subject(name: &str) -> String {
    format!("{METRIC_PREFIX}{name}")
}
