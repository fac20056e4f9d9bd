//! Turns the facts into findings. Contains only pure functions.
//!
//! "Well" is a claim about the promises: the copies exist and are spread, the voters can lose a machine, clients can
//! connect, and the backups are recent. What could not be asked is a finding too. Work that advances is only advice.

mod advice;
mod alerts;
pub mod clocks;
mod content;
mod links;
mod members;
mod repairs;
#[cfg(test)]
mod tests;
mod voters;
mod zones;

use std::collections::BTreeSet;
use std::fmt;

use pinfold_common::PeerId;
use pinfold_common::ids::peer_from_bytes;
use pinfold_proto::api;

use crate::facts::Facts;
use crate::finding::{self, Finding, Severity, UNKNOWN, is_well, unknown};
use crate::troubles::{NEARLY_FULL, troubles};

/// Where a finding comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The count of the copies, and the leader's status of the repairs.
    Pins,
    Monitor,
    /// A peer's report about itself.
    Peer(PeerId),
    /// The attempt to ask, which always has a result.
    Asking,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Pins => f.write_str("pins"),
            Source::Monitor => f.write_str("monitor"),
            Source::Peer(peer) => write!(f, "{peer}"),
            Source::Asking => f.write_str("asking"),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// The worst come first.
    pub findings: Vec<(Source, Finding)>,
    /// The sources that have not answered in full. A finding of theirs that is missing may not have ended.
    pub silent: BTreeSet<Source>,
    /// The peers whose downtime an operator has announced.
    pub in_maintenance: BTreeSet<PeerId>,
    /// The peers that are known to be unable to post findings.
    pub without_webhook: BTreeSet<PeerId>,
}

impl Verdict {
    pub fn is_well(&self) -> bool {
        is_well(self.findings.iter().map(|(_, finding)| finding))
    }

    /// Whether a maintenance that an operator has announced explains this finding.
    pub fn is_announced(&self, finding: &Finding) -> bool {
        match &finding.peer {
            Some(peer) => self.in_maintenance.contains(peer),
            None => finding.kind == repairs::UNDER_REPLICATED && !self.in_maintenance.is_empty(),
        }
    }

    pub fn into_findings(self) -> Vec<Finding> {
        self.findings.into_iter().map(|(_, finding)| finding).collect()
    }

    fn add(&mut self, source: Source, findings: impl IntoIterator<Item = Finding>) {
        self.findings.extend(findings.into_iter().map(|finding| (source, finding)));
    }

    fn add_unknown(&mut self, source: Source, finding: Finding) {
        self.silent.insert(source);
        self.add(Source::Asking, [finding]);
    }
}

impl From<Verdict> for api::Verdict {
    fn from(verdict: Verdict) -> api::Verdict {
        api::Verdict {
            well: verdict.is_well(),
            findings: verdict.into_findings().into_iter().map(Into::into).collect(),
        }
    }
}

/// The one answer to whether the cluster is well.
pub fn judge(facts: &Facts) -> Verdict {
    let mut verdict = Verdict { without_webhook: facts.without_webhook.clone(), ..Verdict::default() };
    let own = &facts.own;
    if own.removed.is_none() && !own.is_stopped() {
        judge_pins(facts, &mut verdict);
        judge_members(facts, &mut verdict);
    }
    let own_troubles = troubles(own);
    if own_troubles.iter().any(is_incomplete_report) {
        verdict.silent.insert(Source::Peer(own.peer));
    }
    verdict.add(Source::Peer(own.peer), own_troubles);

    let explained: Vec<bool> = verdict.findings.iter().map(|(_, one)| is_explained(one, &verdict, own.peer)).collect();
    let mut explained = explained.into_iter();
    verdict.findings.retain(|_| explained.next() != Some(true));
    advice::complete(facts, &mut verdict);
    finding::sort(&mut verdict.findings, |(_, finding)| finding);
    verdict
}

/// Whether a peer that reports this could not make all of its checks.
fn is_incomplete_report(finding: &Finding) -> bool {
    [UNKNOWN, "service", "no-leader", "ipfs"].contains(&finding.kind.as_str())
}

fn judge_pins(facts: &Facts, verdict: &mut Verdict) {
    let repairs = match &facts.repairs {
        Some(Ok(repairs)) => Some(repairs),
        Some(Err(error)) => {
            verdict.add_unknown(
                Source::Pins,
                unknown("repairs", format!("The state of the repairs is unknown: {error}.")),
            );
            None
        }
        // That there is no leader is a finding of its own.
        None => {
            verdict.silent.insert(Source::Pins);
            None
        }
    };
    let maintained =
        repairs.iter().flat_map(|repairs| &repairs.peers).filter(|peer| peer.maintenance_until_seconds > 0);
    for peer in maintained {
        let Ok(id) = peer_from_bytes(&peer.peer_id) else { continue };
        verdict.in_maintenance.insert(id);
        verdict.add(Source::Pins, [members::maintenance(&facts.own, id, peer.maintenance_until_seconds)]);
    }

    match &facts.copies {
        Ok(copies) => {
            verdict.add(Source::Pins, content::findings(copies, facts.own.now));
            verdict.add(Source::Pins, repairs::findings(copies, repairs));
            for peer in copies.uncounted_peers.iter().filter_map(|peer| peer_from_bytes(peer).ok()) {
                let what = format!("The copies on {} could not be counted.", facts.own.name_of(&peer));
                verdict.add_unknown(Source::Pins, unknown("copies", what).about(peer));
            }
            if copies.spread_unknown || copies.partial && copies.uncounted_peers.is_empty() {
                verdict.add_unknown(Source::Pins, unknown("pins", "Not all pins have been counted."));
            }
        }
        Err(error) => {
            verdict.add_unknown(Source::Pins, unknown("pins", format!("The state of the pins is unknown: {error}.")));
        }
    }
    match &facts.names {
        Ok(names) => {
            verdict.add(Source::Pins, names.iter().filter_map(content::waiting_share));
            for peer in &facts.backing_up_without_keys {
                let finding = content::keys_without_backup(&facts.own.name_of(peer), names);
                verdict.add(Source::Pins, finding.map(|finding| finding.about(*peer)));
            }
        }
        // The same service has not answered about the pins either.
        Err(_) if facts.copies.is_err() => {}
        Err(error) => {
            verdict.add_unknown(Source::Pins, unknown("names", format!("The state of the names is unknown: {error}.")));
        }
    }
    verdict.add(Source::Pins, repairs.and_then(repairs::halted));
    let departed_seconds = repairs.map_or(0, |repairs| repairs.uploads_departed_seconds);
    verdict.add(Source::Pins, content::departed_uploads(departed_seconds, facts.own.now));
}

fn judge_members(facts: &Facts, verdict: &mut Verdict) {
    let own = &facts.own;
    match (&own.monitor, &facts.alerts, &facts.troubles) {
        (Ok(monitor), Ok(alerts), Ok(_)) => {
            verdict.add(Source::Monitor, alerts::findings(own, alerts));
            verdict.add(Source::Monitor, links::findings(facts));
            verdict.add(Source::Monitor, clocks::findings(&clocks::monitored(own)));
            let tagged = zones::tagged_peers(&own.peerset, monitor);
            verdict.add(Source::Monitor, zones::missing(&tagged, &facts.zone_tag, &facts.required_tags));
            verdict.add(Source::Monitor, zones::majority(&tagged, &facts.zone_tag));
            if monitor.warming_up {
                let what = format!("{} has just started, and has not heard from all peers yet.", own.name);
                verdict.add_unknown(Source::Monitor, unknown("peers", what));
            }
        }
        (Err(error), _, _) | (_, Err(error), _) | (_, _, Err(error)) => {
            let what = format!("The state of the peers is unknown: {error}.");
            verdict.add_unknown(Source::Monitor, unknown("peers", what));
        }
    }
    for info in own.peerset.peers.iter().filter(|info| info.peer_id != own.peer) {
        let source = Source::Peer(info.peer_id);
        match facts.troubles.as_ref().map(|troubles| troubles.get(&info.peer_id)) {
            Ok(Some(reported)) => {
                if reported.iter().any(is_incomplete_report) {
                    verdict.silent.insert(source);
                }
                verdict.add(source, reported.iter().cloned());
            }
            Ok(None) => {
                let what = format!("{} has not reported how it is.", info.display_name());
                verdict.add_unknown(source, unknown("report", what).about(info.peer_id));
            }
            Err(_) => drop(verdict.silent.insert(source)),
        }
    }
    for (peer, held) in &facts.held_unpins {
        let name = own.name_of(peer);
        match held {
            Ok(held) => {
                verdict.add(Source::Peer(*peer), members::held_unpins(&name, *held).map(|found| found.about(*peer)))
            }
            Err(error) => {
                let what = format!("The copies on {name} could not be counted: {error}.");
                verdict.add_unknown(Source::Peer(*peer), unknown("copies", what).about(*peer));
            }
        }
    }
    verdict.add(Source::Asking, members::missing_peers(facts));
    verdict.add(Source::Monitor, members::default_copies(facts));
    verdict.add(Source::Asking, members::releases(&own.peerset));
    verdict.add(Source::Asking, voters::finding(&own.peerset));
}

/// Whether another finding says the same more exactly.
fn is_explained(finding: &Finding, verdict: &Verdict, own: PeerId) -> bool {
    let Some(peer) = finding.peer else { return false };
    let about =
        |peer: PeerId| verdict.findings.iter().map(|(_, other)| other).filter(move |other| other.peer == Some(peer));
    let has = |kinds: &[&str]| about(peer).any(|other| kinds.contains(&other.kind.as_str()));
    // The finding about one of several disks has a subject, and explains nothing about the whole peer.
    let has_lost_store = || {
        about(peer)
            .any(|other| ["absent-disk", "failed-disk"].contains(&other.kind.as_str()) && other.subject.is_empty())
    };
    match finding.kind.as_str() {
        UNKNOWN => about(peer).any(|other| other.severity == Severity::Failure),
        NEARLY_FULL => {
            about(peer).any(|other| other.kind == alerts::KIND && other.subject == pinfold_common::model::alert::FULL)
        }
        "not-ready" => has(&["lost-entries", "behind"]),
        "no-leader" => peer != own && about(own).any(|other| other.kind == "no-leader"),
        alerts::KIND if finding.subject == pinfold_common::model::alert::IPFS => has(&["ipfs"]) || has_lost_store(),
        alerts::KIND if finding.subject.starts_with(pinfold_common::model::alert::METRIC_PREFIX) => has_lost_store(),
        alerts::KIND if finding.subject == pinfold_common::model::alert::FULL => has_lost_store(),
        alerts::KIND => about(peer).any(|other| other.kind == "service" && other.subject == finding.subject),
        _ => false,
    }
}
