//! Waits until the peers obey a change of privacy, and says who can still read private content.

use std::time::Duration;

use futures::future::join_all;
use ipfs_unixfs::Verified;
use pinfold_common::ids::{Cid, cid_from_bytes};
use pinfold_common::model::names::{holding_name, pinned};
use pinfold_common::model::peerset::{PeerInfo, PeerState};
use pinfold_common::model::pin::{Exposure, PinOptions, Privacy};
use pinfold_common::model::requests::Requests;
use pinfold_common::model::viewer::Viewer;
use pinfold_common::model::{phrases, privacy};
use pinfold_common::rpc::channel::call;
use pinfold_common::rpc::wire_version::minor;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::api::PrivacyReport;
use pinfold_proto::connector::{KeepersCall, PrivacyCall, PrivacyReply};
use pinfold_proto::consensus::Consistency;
use pinfold_proto::types::{Name, Pin};
use tokio::time::Instant;

use super::Operations;
use crate::auth::User;
use crate::cluster::fanout::keepers;
use crate::cluster::private_cids::{removals, standing};

/// Maximum time for which one report waits for peers that are at work.
const WAIT_TIME: Duration = Duration::from_secs(20);
/// A peer waits up to 5 seconds for the change, and then 2 seconds for its store.
const PEER_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum time for which an HTTP request waits for its report.
const MAX_WAIT_TIME: Duration = Duration::from_secs(50);
const VERSION_PAUSE: Duration = Duration::from_millis(20);
const MAX_CIDS: usize = 1000;
/// Maximum number of pins that get notes of their own.
const MAX_DESCRIBED: usize = 5;
const NO_USERS: &str = "This cluster has no users, so everybody who can reach its API can read private content. \
    `ctl user add --role admin <name>` changes that.";

/// What a report is about.
pub enum Subject<'a> {
    Pins(Vec<Cid>),
    Name(&'a str),
}

/// What all peers that answer have said.
#[derive(Default)]
struct Answers {
    working: Vec<String>,
    silent: Vec<String>,
    replies: Vec<PrivacyReply>,
}

impl Operations {
    /// Why the cluster refuses private content, if it does.
    pub async fn obstacle_to_privacy(&self, user: &User) -> Result<Option<String>> {
        let viewer = user.require_own(Permission::Read)?;
        let options = PinOptions { privacy: Some(Privacy::Private), ..PinOptions::default() };
        let refusal = self.uploads.target.allocate(&options, &[], 0).await.err();
        let refusal = refusal.filter(|error| error.code == Code::Incompatible);
        Ok(refusal.map(|error| super::privacy::error(&viewer, error).message))
    }

    pub async fn privacy_report(&self, user: &User, subject: &Subject<'_>) -> Result<PrivacyReport> {
        let viewer = user.require_own(Permission::Read)?;
        let cids = match subject {
            Subject::Pins(cids) if cids.len() > MAX_CIDS => {
                return Err(Error::invalid(format!("cids: {} given, at most {MAX_CIDS} allowed", cids.len())));
            }
            Subject::Pins(cids) => cids.clone(),
            Subject::Name(label) => {
                let name = self.name(user, label).await?;
                self.wait_for_versions(&name).await?;
                pinned(&name).filter_map(|cid| cid_from_bytes(cid).ok()).collect()
            }
        };
        let mut pins = Vec::new();
        for cid in cids {
            pins.extend(self.get(user, &cid, Consistency::Local).await?.pin);
        }
        pins.sort_by(|one, other| one.cid.cmp(&other.cid));
        pins.dedup_by(|one, other| one.cid == other.cid);
        if pins.is_empty() {
            return Ok(PrivacyReport::default());
        }

        let roots = pins.iter().map(|pin| pin.cid.clone()).collect();
        let newest = pins.iter().map(|pin| pin.revision).max().unwrap_or(0);
        let request = PrivacyCall { roots, min_index: self.cluster.min_index().max(newest) };
        let deadline = Instant::now() + WAIT_TIME;
        let mut answers = self.ask_peers(&request, &[]).await;
        while !answers.working.is_empty() && Instant::now() < deadline {
            answers = self.ask_peers(&request, &answers.silent).await;
        }
        if !answers.working.is_empty() {
            return Ok(PrivacyReport {
                working_peers: answers.working,
                silent_peers: answers.silent,
                ..Default::default()
            });
        }
        // A peer may have kept blocks in memory that a slower one has sent it.
        let answers = self.ask_peers(&request, &answers.silent).await;
        let notes = self.notes(user, &viewer, &pins, &answers).await;
        Ok(PrivacyReport {
            working_peers: answers.working,
            silent_peers: answers.silent,
            notes,
            obstacle: String::new(),
        })
    }

    /// The report as sentences, for a client that cannot ask again. The change has been made, so this never fails.
    pub async fn privacy_warnings(&self, user: &User, subject: Subject<'_>) -> Vec<String> {
        let deadline = Instant::now() + MAX_WAIT_TIME - WAIT_TIME;
        loop {
            match self.privacy_report(user, &subject).await {
                Ok(report) if report.working_peers.is_empty() || Instant::now() >= deadline => {
                    return privacy::sentences(&report);
                }
                Ok(_) => {}
                Err(error) => return vec![format!("It is not known whether all peers obey yet: {error}.")],
            }
        }
    }

    /// The versions of a name that has become public by its move follow a moment later.
    async fn wait_for_versions(&self, name: &Name) -> Result<()> {
        let deadline = Instant::now() + PEER_DEADLINE;
        for cid in pinned(name).filter(|_| !name.private) {
            let cid = cid_from_bytes(cid)?;
            while self.is_hidden(&cid).await? && Instant::now() < deadline {
                tokio::time::sleep(VERSION_PAUSE).await;
            }
        }
        Ok(())
    }

    /// The `silent` peers are not asked again.
    async fn ask_peers(&self, request: &PrivacyCall, silent: &[String]) -> Answers {
        let view = self.cluster.view();
        let ask = async |peer: &PeerInfo| {
            let name = if peer.name.is_empty() { peer.peer_id.to_string() } else { peer.name.clone() };
            if peer.state == PeerState::Away || silent.contains(&name) {
                return (name, None);
            }
            // A cluster with an older member has no private content.
            if minor(&peer.wire_version) < privacy::PRIVACY_VERSION && !view.has_had_private {
                return (name, Some(PrivacyReply { obeys: true, ..PrivacyReply::default() }));
            }
            let mut holdings = self.cluster.streams().holdings(peer);
            (name, call("check the privacy", PEER_DEADLINE, holdings.privacy(request.clone())).await.ok())
        };
        let mut answers = Answers::default();
        for (name, reply) in join_all(view.peerset.peers.iter().map(ask)).await {
            match reply {
                Some(reply) if reply.obeys => answers.replies.push(reply),
                Some(_) => answers.working.push(name),
                None => answers.silent.push(name),
            }
        }
        answers
    }

    /// `pins` are as the viewer sees them.
    async fn notes(&self, user: &User, viewer: &Viewer, pins: &[Pin], answers: &Answers) -> Vec<String> {
        let mut notes = Vec::new();
        let private: Vec<&Pin> = pins.iter().filter(|pin| privacy::has_private_request(pin)).collect();
        if private.is_empty() {
            return notes;
        }
        let is_served = |pin: &Pin| answers.replies.iter().any(|reply| reply.public_roots.contains(&pin.cid));
        let public: Vec<&Pin> =
            private.iter().copied().filter(|pin| !privacy::is_private(pin) || is_served(pin)).collect();
        for pin in public.iter().take(MAX_DESCRIBED) {
            notes.extend(self.why_public(viewer, pin).await);
        }
        if viewer.tenant().is_none() && public.len() > MAX_DESCRIBED {
            let others = phrases::count((public.len() - MAX_DESCRIBED) as u64, "further pin");
            notes.push(format!("For similar reasons, strangers can still read {others}."));
        }
        let public_blocks = answers.replies.iter().map(|reply| reply.public_blocks).max().unwrap_or(0);
        if viewer.tenant().is_some() {
            notes.push("Files that another user or an administrator has pinned in public stay public.".to_owned());
        } else if notes.is_empty() && public_blocks > 0 {
            let blocks = phrases::count(public_blocks, "block");
            notes.push(format!(
                "Public content has some of the same files, so strangers can read at least {blocks} of it."
            ));
        }
        if viewer.tenant().is_none() && self.was_removed_in_public(&private).await {
            notes.push("An earlier pin of it was public. Whoever has fetched it keeps that copy.".to_owned());
        }
        if private.iter().any(|pin| pin.asks_network && !pin.stored) {
            notes.push(
                "Until the cluster has the content, its peers may ask the IPFS network for it, which reveals the CID."
                    .to_owned(),
            );
        }
        if user.requester().is_none() {
            notes.push(NO_USERS.to_owned());
        }
        notes
    }

    async fn was_removed_in_public(&self, pins: &[&Pin]) -> bool {
        let asked = pins.iter().take(MAX_DESCRIBED).map(|pin| removals(&self.cluster, pin.cid.clone(), None));
        let removals = join_all(asked).await.into_iter().flatten().flatten();
        // A purged pin has left only its CID.
        removals
            .filter(|removal| !removal.purged)
            .filter_map(|removal| removal.pin)
            .any(|pin| !privacy::is_private(&pin))
    }

    /// Names a public request for the same CID, or a public pin that contains it.
    async fn why_public(&self, viewer: &Viewer, pin: &Pin) -> Option<String> {
        let cid = cid_from_bytes(&pin.cid).ok().filter(|cid| !Verified::has_no_content(cid))?;
        let what = if privacy::exposure(pin) == Exposure::Root { "Its first block" } else { "It" };
        if let Some(public) = Requests::without_labels(pin).0.iter().find(|request| !request.is_private()) {
            let whose = match (holding_name(public.owner.as_str()), public.owner.as_str()) {
                (Some(name), _) => format!("it is a version of the public name {name}"),
                (None, "") => "it has a public pin without an owner".to_owned(),
                (None, user) => format!("{user} has a public pin of it"),
            };
            return Some(format!("{what} stays public, because {whose}: {cid}"));
        }
        let user = viewer.tenant().map(str::to_owned);
        let found = keepers(
            &self.cluster,
            &KeepersCall { cid: pin.cid.clone(), user, only_public: true, ..KeepersCall::default() },
        )
        .await;
        let why = match found.pins.first() {
            Some(keeper) => format!("the public pin {} contains it", cid_from_bytes(keeper).ok()?),
            None if viewer.tenant().is_some() => return None,
            None => "a public upload without a pin has it too (see `ctl uploads ls`)".to_owned(),
        };
        Some(format!("It stays public, because {why}: {cid}"))
    }

    /// Whether routers must not learn of a CID.
    pub(super) async fn is_secret(&self, cid: &Cid) -> Result<bool> {
        Ok(match standing(&self.cluster, cid).await? {
            Some(privacy) => privacy.is_private(),
            None => self.has_had_private().await? && self.is_within_private(None, cid).await?,
        })
    }
}
