//! Describes the state of the whole cluster in short texts. Pure functions.

use std::collections::HashMap;
use std::sync::Arc;

use pinfold_common::model::alert::FULL;
use pinfold_common::model::peerset::{PeerInfo, PeerState, View};
use pinfold_common::model::status::{Filter, TrackerStatus};
use pinfold_common::time::Timestamp;
use pinfold_common::{PeerId, Result};
use pinfold_doctor::{Finding, Severity, is_well};
use pinfold_proto::api::finding::Severity as WireSeverity;
use pinfold_proto::api::{PeerHealth, SearchReply, SummaryReply};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::peer_repin::State;
use pinfold_proto::types::repin_status_reply::Phase;
use pinfold_proto::types::{Departure, Metric, PeerRepin, RepinStatusReply};

use super::controls::Tone;
use super::text::{capitalized, count, duration, sentence, short};

/// Maximum length of a finding that serves as the headline.
const MAX_HEADLINE: usize = 80;

/// Everything that the pages show about the whole cluster. Some parts are missing if a service has not reported them.
pub struct Picture {
    pub now: Timestamp,
    pub view: Arc<View>,
    pub summary: Option<Result<SummaryReply>>,
    pub repairs: Option<RepinStatusReply>,
    pub resources: Arc<Resources>,
    /// Estimated time in seconds until no copies are missing.
    pub seconds_left: Option<u64>,
}

/// Details about peers and pins. The keys of `disks` and `queues` are peer IDs.
#[derive(Default)]
pub struct Resources {
    pub disks: HashMap<PeerBytes, Metric>,
    pub queues: HashMap<PeerBytes, u64>,
    pub departures: Vec<Departure>,
    /// Pins that a peer could not fetch at its last attempt.
    pub failed: PinCount,
    /// Pins that a peer is fetching, or will fetch.
    pub unfinished: PinCount,
}

/// The result of a search that counts only up to a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PinCount {
    #[default]
    Unknown,
    Exactly(u64),
    AtLeast(u64),
}

impl PinCount {
    /// Counts the pins on the first page of a search for `statuses`.
    pub fn of(reply: &SearchReply, statuses: Filter) -> PinCount {
        let pins = reply.pins.len() as u64;
        // A pin counts as queued until its peers report a status. So if the index lags behind, pins that it lists as
        // queued may already be complete.
        let is_assumed = reply.stale && statuses.matches(TrackerStatus::PinQueued);
        if reply.next.is_empty() && !reply.stale {
            PinCount::Exactly(pins)
        } else if is_assumed || pins == 0 {
            PinCount::Unknown
        } else {
            PinCount::AtLeast(pins)
        }
    }

    /// The number with its noun, such as "3 pins". `None` if the number is 0 or unknown.
    pub fn text(self) -> Option<String> {
        match self {
            PinCount::Unknown | PinCount::Exactly(0) => None,
            PinCount::Exactly(pins) => Some(count(pins, "pin")),
            PinCount::AtLeast(pins) => Some(format!("at least {}", count(pins, "pin"))),
        }
    }
}

/// What tables and pages show about a member.
pub struct PeerRow<'a> {
    pub info: &'a PeerInfo,
    pub name: String,
    pub is_leader: bool,
    pub zone: Option<&'a str>,
    pub tone: Tone,
    pub state: String,
    pub disk: Option<&'a Metric>,
    pub queue: Option<u64>,
    /// Set while the peer is being drained or removed.
    pub departure: Option<&'a Departure>,
}

/// The name of a peer, or its shortened ID.
pub fn name_of(info: &PeerInfo) -> String {
    if info.name.is_empty() { short(&info.peer_id.to_string()) } else { info.name.clone() }
}

/// Number of pins that have too few copies, but for which other peers can make new ones.
pub fn repairable(repairs: &RepinStatusReply) -> u64 {
    repairs.under_replicated.saturating_sub(repairs.unsatisfied) + repairs.unconfirmed
}

impl Picture {
    /// Counts and alerts, if the services have reported them.
    pub fn summary(&self) -> Option<&SummaryReply> {
        self.summary.as_ref()?.as_ref().ok()
    }

    /// The findings of the verdict, the worst first.
    pub fn findings(&self) -> Vec<Finding> {
        let Some(verdict) = self.summary().and_then(|summary| summary.verdict.as_ref()) else {
            let what = "The state of the cluster is unknown.";
            return vec![Finding::new(Severity::Risk, "unknown", what, "", "If this lasts, run `ctl doctor`.")];
        };
        verdict.findings.iter().cloned().map(Finding::from).collect()
    }

    /// Describes the state of the cluster in a few words: its worst problem, or else what it is doing.
    pub fn headline(&self) -> (Tone, String) {
        if let Some(worst) = self.findings().into_iter().find(|finding| finding.severity.needs_action()) {
            let tone = if worst.severity == Severity::Failure { Tone::Bad } else { Tone::Warning };
            let is_short = worst.what.chars().count() <= MAX_HEADLINE;
            let text = if is_short { worst.what.trim_end_matches('.') } else { "The cluster needs your attention" };
            return (tone, text.to_owned());
        }
        if let Some(failed) = self.resources.failed.text() {
            (Tone::Plain, capitalized(&format!("{failed} could not be copied yet")))
        } else if let Some(unfinished) = self.resources.unfinished.text() {
            (Tone::Good, format!("Copying {unfinished}"))
        } else if self.summary().is_some_and(|summary| summary.pins == 0) {
            (Tone::Good, "Nothing is pinned yet".to_owned())
        } else if self.resources.unfinished == PinCount::Unknown {
            (Tone::Plain, "The status of the copies is not known yet".to_owned())
        } else {
            (Tone::Good, "All copies are complete".to_owned())
        }
    }

    /// Says what the cluster does about the problem in the headline, or what the user can do next.
    pub fn lead(&self) -> String {
        const COLLECTING: &str = "This peer is still collecting the status of all pins.";
        let mut sentences = Vec::new();
        if let Some(repairs) = &self.repairs {
            sentences.extend(repairs.peers.iter().filter_map(|peer| self.absence(peer)));
            sentences.extend(self.repairs_text(repairs));
        }
        if !sentences.is_empty() {
            return sentences.join(" ");
        }
        let text = match self.summary() {
            Some(summary) if !summary.pins_error.is_empty() => return sentence(&summary.pins_error),
            Some(_) if self.has_silent_peers() => "If a peer does not return, the cluster copies its pins to others.",
            Some(summary) if summary.lost > 0 => "The cluster cannot repair this by itself.",
            Some(_) if !is_well(&self.findings()) => "The overview lists what needs your attention.",
            Some(_) if self.resources.failed.text().is_some() => {
                "The peers retry automatically. Open a pin to see why it is stuck."
            }
            Some(summary) if summary.pins == 0 => "Add files, or paste a CID. The cluster makes the copies.",
            Some(_) if self.resources.unfinished == PinCount::Unknown => COLLECTING,
            Some(_) => "No action is needed.",
            None => COLLECTING,
        };
        text.to_owned()
    }

    /// Explains why a peer is not fully available. Returns `None` if it is.
    fn absence(&self, peer: &PeerRepin) -> Option<String> {
        let name = self.name_of_id(peer.peer_id());
        match peer.state() {
            State::Doubted if peer.maintenance_until_seconds > 0 => Some(format!("{name} is in maintenance.")),
            State::Doubted => Some(format!(
                "If {name} does not return within {}, its pins are copied to other peers.",
                duration(peer.left_ms / 1000)
            )),
            State::Away => Some(format!("{name} is away.")),
            State::IpfsDown => Some(format!("The IPFS node of {name} is down.")),
            State::Draining => Some(format!("{name} is being drained.")),
            State::Healthy | State::Unspecified => None,
        }
    }

    /// Describes the copies that are being made, and when they will be complete.
    fn repairs_text(&self, repairs: &RepinStatusReply) -> Option<String> {
        if repairable(repairs) == 0 {
            return None;
        }
        match repairs.phase() {
            Phase::Paused | Phase::Stopped | Phase::Waiting | Phase::Disabled => {
                Some(format!("New copies are not being made: {}.", repairs.reason))
            }
            Phase::Idle | Phase::Moving | Phase::Unspecified => {
                let end = self.seconds_left.map(|seconds| format!("; estimated time left: {}", duration(seconds)));
                Some(format!("New copies are being made{}.", end.unwrap_or_default()))
            }
        }
    }

    fn name_of_id(&self, id: &PeerBytes) -> String {
        let peer = self.view.peerset.peers.iter().find(|peer| PeerBytes::from(peer.peer_id) == *id);
        peer.map_or_else(|| "a former peer".to_owned(), name_of)
    }

    fn has_silent_peers(&self) -> bool {
        let mut peers = self.summary().into_iter().flat_map(|summary| &summary.peers);
        peers.any(|health| matches!(health.state.as_str(), "suspect" | "away"))
    }

    /// The kind of the worst failure of a peer.
    fn failure_of(&self, peer: &PeerBytes) -> Option<&str> {
        let mut findings = self.summary()?.verdict.as_ref()?.findings.iter();
        let worst =
            findings.find(|finding| finding.peer_id() == peer && finding.severity() == WireSeverity::Failure)?;
        Some(&worst.kind)
    }

    fn health(&self, peer: &PeerId) -> Option<&PeerHealth> {
        let id = peer.to_bytes();
        self.summary()?.peers.iter().find(|health| health.peer_id == id)
    }

    /// All members, sorted by name.
    pub fn peers(&self) -> Vec<PeerRow<'_>> {
        let mut rows: Vec<PeerRow<'_>> = self.view.peerset.peers.iter().map(|info| self.row(info)).collect();
        rows.sort_by(|one, other| one.name.cmp(&other.name));
        rows
    }

    /// Returns a member of the cluster, or `None` if the peer is not a member.
    pub fn peer(&self, id: &PeerId) -> Option<PeerRow<'_>> {
        self.view.peerset.get(id).map(|info| self.row(info))
    }

    fn row<'a>(&'a self, info: &'a PeerInfo) -> PeerRow<'a> {
        let id = info.peer_id.to_bytes();
        let (tone, state) = self.state_of(info);
        PeerRow {
            info,
            name: name_of(info),
            is_leader: self.view.leader == Some(info.peer_id),
            zone: self.health(&info.peer_id).map(|health| health.zone.as_str()).filter(|zone| !zone.is_empty()),
            tone,
            state,
            disk: self.resources.disks.get(PeerBytes::of(&id)).filter(|_| !info.witness),
            queue: self.resources.queues.get(PeerBytes::of(&id)).copied(),
            departure: self.resources.departures.iter().find(|departure| departure.peer_id == id),
        }
    }

    fn state_of(&self, info: &PeerInfo) -> (Tone, String) {
        let Some(health) = self.health(&info.peer_id) else { return (Tone::Plain, "unknown".to_owned()) };
        let is_full = self.summary().is_some_and(|summary| {
            summary.firing.iter().any(|alert| alert.subject == FULL && alert.peer_id == health.peer_id)
        });
        let failure = self.failure_of(health.peer_id());
        let (tone, text) = match health.state.as_str() {
            "suspect" => (Tone::Bad, "no answer"),
            "away" => (Tone::Bad, "away"),
            _ if health.ipfs_down => (Tone::Bad, "IPFS node down"),
            _ if !health.degraded.is_empty() => return (Tone::Bad, format!("{} down", health.degraded.join(", "))),
            _ if matches!(failure, Some("behind" | "lost-entries")) => (Tone::Bad, "behind"),
            _ if matches!(failure, Some("not-ready" | "no-leader" | "secret")) => (Tone::Bad, "not ready"),
            _ if failure == Some("unreachable") => (Tone::Bad, "unreachable"),
            _ if failure.is_some() => (Tone::Bad, "needs attention"),
            _ if info.state == PeerState::Draining => (Tone::Warning, "draining"),
            _ if is_full => (Tone::Warning, "disk full"),
            "healthy" => (Tone::Good, "ready"),
            _ => (Tone::Plain, "unknown"),
        };
        (tone, text.to_owned())
    }

    /// The used space of all peers that store content.
    pub fn used_bytes(&self) -> u64 {
        let disks = self.view.peerset.storing().filter_map(|peer| self.resources.disks.get(&peer.peer_id.into()));
        disks.map(|disk| disk.used_bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::model::peerset::PeerSet;
    use pinfold_common::security::identity::Identity;
    use pinfold_proto::api::{FoundPin, Verdict};
    use pinfold_proto::types::ServiceAddresses;

    use super::*;

    /// A cluster of three healthy peers: berlin, oslo and quito.
    fn picture(summary: SummaryReply) -> Picture {
        let peers = ["berlin", "oslo", "quito"].map(|name| PeerInfo {
            peer_id: Identity::generate().peer_id,
            node_id: 1,
            name: name.to_owned(),
            addresses: ServiceAddresses::default(),
            multiaddresses: Vec::new(),
            version: String::new(),
            wire_version: String::new(),
            state: PeerState::Healthy,
            voter: true,
            joined_index: 0,
            witness: false,
            machine_name: String::new(),
        });
        let health = peers.iter().map(|peer| PeerHealth {
            peer_id: peer.peer_id.to_bytes(),
            state: "healthy".to_owned(),
            ..PeerHealth::default()
        });
        let complete = SummaryReply { peers: health.collect(), verdict: Some(Verdict::default()), ..summary };
        let peerset = PeerSet { peers: peers.to_vec(), ..PeerSet::default() };
        Picture {
            now: Timestamp::from_seconds(1_000_000),
            view: Arc::new(View { peerset, leader: Some(peers[0].peer_id), ..View::default() }),
            summary: Some(Ok(complete)),
            repairs: Some(RepinStatusReply::default()),
            resources: Arc::new(Resources { unfinished: PinCount::Exactly(0), ..Resources::default() }),
            seconds_left: None,
        }
    }

    fn add_finding(picture: &mut Picture, finding: Finding) {
        if let Some(Ok(SummaryReply { verdict: Some(verdict), .. })) = &mut picture.summary {
            verdict.findings.insert(0, finding.into());
        }
    }

    #[test]
    fn the_headline_and_the_state_of_a_peer_follow_the_verdict() {
        let mut picture = picture(SummaryReply { pins: 5, ..SummaryReply::default() });
        let finding = |severity, kind, what: &str| Finding::new(severity, kind, what, "", "");
        add_finding(&mut picture, finding(Severity::Advice, "voters", "Two voters."));
        assert_eq!((picture.headline().0, picture.lead().as_str()), (Tone::Good, "No action is needed."));
        add_finding(&mut picture, finding(Severity::Risk, "certificate", &"long ".repeat(20)));
        assert_eq!(picture.headline(), (Tone::Warning, "The cluster needs your attention".to_owned()));
        assert_eq!(picture.lead(), "The overview lists what needs your attention.");
        let oslo = picture.view.peerset.peers[1].peer_id;
        add_finding(&mut picture, finding(Severity::Failure, "behind", "oslo does not follow the log.").about(oslo));
        assert_eq!(picture.headline(), (Tone::Bad, "oslo does not follow the log".to_owned()));
        let states: Vec<String> = picture.peers().into_iter().map(|peer| peer.state).collect();
        assert_eq!(states, ["ready", "behind", "ready"]);
        assert_eq!(Picture { summary: None, ..picture }.headline().1, "The state of the cluster is unknown");
    }

    #[test]
    fn the_headline_of_a_cluster_that_is_well_says_what_it_does() {
        let with = |pins| picture(SummaryReply { pins, ..SummaryReply::default() });
        let of = |picture: &Picture| picture.headline().1;
        assert_eq!(of(&with(0)), "Nothing is pinned yet");
        assert_eq!(with(5).headline(), (Tone::Good, "All copies are complete".to_owned()));
        let mut busy = with(5);
        let resources = |failed| Resources { failed, unfinished: PinCount::Exactly(3), ..Resources::default() };
        busy.resources = Arc::new(resources(PinCount::Unknown));
        assert_eq!(of(&busy), "Copying 3 pins");
        busy.resources = Arc::default();
        assert_eq!(busy.headline(), (Tone::Plain, "The status of the copies is not known yet".to_owned()));
        assert_eq!(busy.lead(), "This peer is still collecting the status of all pins.");
        busy.resources = Arc::new(resources(PinCount::AtLeast(1000)));
        assert_eq!(of(&busy), "At least 1,000 pins could not be copied yet");
    }

    /// If the index lags behind, pins that it lists as queued may already be complete.
    #[test]
    fn pins_are_not_called_unfinished_while_their_status_is_unknown() {
        let (queued, failed) = (Filter(TrackerStatus::PinQueued.bit()), Filter(TrackerStatus::PinError.bit()));
        let reply = |pins, next: &str, stale| SearchReply {
            pins: vec![FoundPin::default(); pins],
            next: next.to_owned(),
            stale,
        };
        for (reply, unfinished, errors) in [
            (reply(2, "", false), PinCount::Exactly(2), PinCount::Exactly(2)),
            (reply(2, "7", false), PinCount::AtLeast(2), PinCount::AtLeast(2)),
            (reply(2, "", true), PinCount::Unknown, PinCount::AtLeast(2)),
            (reply(0, "", true), PinCount::Unknown, PinCount::Unknown),
        ] {
            assert_eq!((PinCount::of(&reply, queued), PinCount::of(&reply, failed)), (unfinished, errors), "{reply:?}");
        }
    }

    #[test]
    fn the_lead_says_what_happens_and_when_it_is_done() {
        let mut picture = picture(SummaryReply { pins: 5, ..SummaryReply::default() });
        assert_eq!(picture.lead(), "No action is needed.");
        let oslo = picture.view.peerset.peers[1].peer_id.to_bytes();
        let doubted =
            PeerRepin { peer_id: oslo.clone(), state: State::Doubted.into(), left_ms: 540_000, ..Default::default() };
        picture.repairs = Some(RepinStatusReply { peers: vec![doubted], ..RepinStatusReply::default() });
        assert_eq!(picture.lead(), "If oslo does not return within 9 minutes, its pins are copied to other peers.");
        let away = PeerRepin { peer_id: oslo, state: State::Away.into(), ..PeerRepin::default() };
        let repairs = |unsatisfied| RepinStatusReply {
            phase: Phase::Moving.into(),
            under_replicated: 1000,
            unsatisfied,
            peers: vec![away.clone()],
            ..RepinStatusReply::default()
        };
        (picture.repairs, picture.seconds_left) = (Some(repairs(4)), Some(170));
        assert_eq!(picture.lead(), "oslo is away. New copies are being made; estimated time left: 3 minutes.");
        picture.repairs = Some(repairs(1000));
        assert_eq!(picture.lead(), "oslo is away.", "no other peer can take its pins");
    }
}
