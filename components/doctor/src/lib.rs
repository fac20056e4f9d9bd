//! Judges whether a cluster is well, and describes its problems in plain words. `ctl health`, `ctl doctor`, the web page,
//! the webhook, the APIs and the metrics all show the result of one function, [`judge`].
//!
//! [`Doctor`] gathers the [`Facts`] from this peer's services. Each peer finds its own [`troubles`] and sends them with its
//! pings, so they are facts on all peers. `ctl doctor` adds probes of the other peers, which also work while this one is
//! stopped.

mod facts;
mod finding;
mod gathering;
mod probes;
mod probing;
pub mod survival;
#[cfg(test)]
mod tests;
mod troubles;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::Result;
use pinfold_common::config::File;
use pinfold_common::rpc::channel::{Channels, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::monitor::troubles_client::TroublesClient;
use pinfold_proto::monitor::verdict::State;
use pinfold_proto::monitor::{Duties, TroubleReport};
use tokio::sync::watch;

pub use facts::{Exposure, Facts, OwnFacts};
pub use finding::{Finding, Severity, is_well, verdict_json};
pub use troubles::{WEBHOOK, troubles};
pub use verdict::{Source, Verdict, judge};

/// The services that answer other peers.
const SERVICES: [ServiceKind; 3] = [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector];
const REPORT_DEADLINE: Duration = Duration::from_secs(2);

/// The program in which a [`Doctor`] runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Gateway,
    Ctl,
}

/// Examines the peer to which a configuration belongs.
#[derive(Clone)]
pub struct Doctor {
    file: Arc<File>,
    channels: Channels,
    place: Place,
    webhook_problem: watch::Sender<Option<String>>,
    exposure: Arc<dyn Fn() -> Option<Exposure> + Send + Sync>,
}

/// The result of an examination.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The findings, the most urgent first.
    pub findings: Vec<Finding>,
    /// Names of the peers that were asked.
    pub peers: Vec<String>,
}

impl Doctor {
    /// `channels` must use the certificate of the peer to which `file` belongs.
    pub fn new(file: File, channels: Channels, place: Place) -> Doctor {
        Doctor {
            file: Arc::new(file),
            channels,
            place,
            webhook_problem: watch::Sender::new(None),
            exposure: Arc::new(|| None),
        }
    }

    /// `exposure` says whether a proxy opens the APIs to other machines.
    pub fn with_exposure(self, exposure: impl Fn() -> Option<Exposure> + Send + Sync + 'static) -> Doctor {
        Doctor { exposure: Arc::new(exposure), ..self }
    }

    /// Records why the webhook does not accept messages, or that it does.
    pub fn set_webhook_problem(&self, problem: Option<String>) {
        self.webhook_problem.send_replace(problem);
    }

    /// Gives this peer's troubles to its monitor, which sends them to all peers.
    pub async fn report(&self, own: &OwnFacts, troubles: Vec<Finding>) -> Result<()> {
        let mut monitor = TroublesClient::new(self.own_channel(ServiceKind::Monitor)?);
        let findings = troubles.into_iter().map(Into::into).collect();
        let silent = own
            .monitor
            .iter()
            .flat_map(|monitor| &monitor.verdicts)
            .filter(|verdict| !verdict.alive && verdict.state() != State::Healthy);
        let duties = Duties {
            has_webhook: !self.file.string("monitor.notify_url")?.is_empty(),
            backs_up_without_keys: !self.file.string("backup.target")?.is_empty()
                && !self.file.bool("backup.target_with_keys")?,
            refuses_writes: self.file.bool("cluster.follower_mode")?,
            unheard_peers: silent.map(|verdict| verdict.peer_id.clone()).collect(),
        };
        let report = TroubleReport { findings, default_copies: self.file.replication_text()?, duties: Some(duties) };
        call("report the troubles of this peer", REPORT_DEADLINE, monitor.report(report)).await.map(drop)
    }

    /// Returns the verdict, and what probing all peers adds to it. Takes a few seconds if a peer does not respond.
    pub async fn examine(&self) -> Result<Report> {
        let facts = self.facts().await?;
        let peers = self.probe(&facts.own).await?;
        let mut findings = probes::findings(&facts.own, &peers);
        let explained: Vec<_> = findings.iter().filter_map(|finding| finding.peer).collect();
        let is_explained = |finding: &Finding| {
            finding.kind == finding::UNKNOWN && finding.peer.is_some_and(|peer| explained.contains(&peer))
        };
        findings.extend(judge(&facts).into_findings().into_iter().filter(|finding| !is_explained(finding)));
        findings.extend(troubles::hints(&facts.own));
        if self.place == Place::Ctl {
            findings.extend(troubles::known_only_to_gateway(&facts));
        }
        findings.sort_by_key(|finding| finding.kind != "stopped");
        finding::sort(&mut findings, |finding| finding);
        Ok(Report { findings, peers: peers.into_iter().map(|peer| peer.name).collect() })
    }
}
