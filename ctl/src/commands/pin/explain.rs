//! `ctl pin explain <cid>`: explains the status of a pin on each peer, suggests what to do about problems, and says
//! whether other IPFS nodes can find the content.

use std::fmt::Write as _;

use pinfold_common::model::status::{TrackerStatus, explanation, reason_name};
use pinfold_common::model::{names, pin};
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, ids};
use pinfold_proto::types::Reason;
use pinfold_proto::{api, types};
use serde::Serialize;

use super::outside::Outside;
use super::requests::RequestList;
use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::named::PinArg;
use crate::output::{self, count, one_line, size_text};

/// Maximum number of names whose last look-up is shown.
const MAX_NAMES: usize = 3;

#[derive(Clone, Debug, clap::Args)]
pub struct PinExplain {
    /// CID of the pin
    pub cid: PinArg,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: PinExplain) -> Outcome {
    let cid = arguments.cid.to_read(client).await?.to_bytes();
    let request = api::StatusRequest { cid: cid.clone(), local: false, former_holders: true };
    let mut pins = client.pins();
    let (info, outside) = tokio::join!(pins.status(request), Outside::ask(client, cid.clone()));
    let info = info?.into_inner();
    let entry = match client.pins().get(api::GetRequest { cid, consistent: false }).await {
        Ok(reply) => reply.into_inner().pin,
        Err(status) if status.code() == tonic::Code::NotFound => None,
        Err(status) => return Err(status.into()),
    };
    let mut explanation = Explanation { outside, ..Explanation::new(&info, entry.as_ref())? };
    let names = entry.iter().flat_map(|pin| &pin.owners).filter_map(|owner| names::holding_name(owner));
    for name in names.take(MAX_NAMES) {
        let Ok(reply) = client.names().get(api::NameRequest { name: name.to_owned() }).await else { continue };
        if let Some(following) = reply.into_inner().following {
            explanation.summary += &format!(" {}", names::text::following(&following, Timestamp::now()));
        }
    }
    match encoding {
        Encoding::Json => output::print_json(&explanation),
        Encoding::Text => output::print(&explanation.text(Timestamp::now())),
    }
}

#[derive(Debug, Serialize)]
struct Explanation {
    cid: String,
    name: String,
    in_pinset: bool,
    /// Describes the pin as a whole.
    summary: String,
    /// Why there is no complete copy.
    shortage: Shortage,
    requests: RequestList,
    peers: Vec<PeerExplanation>,
    /// Number of peers that have no copy of the pin and need none.
    remote_peers: usize,
    announced: Vec<Announcement>,
    outside: Outside,
}

/// When a peer last announced the root in the DHT.
#[derive(Debug, Serialize)]
struct Announcement {
    peername: String,
    time: String,
    #[serde(skip)]
    at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Shortage {
    /// There is a complete copy, or a peer that may have or get one.
    None,
    Lost,
    Unavailable,
}

impl Shortage {
    fn of(pin: &types::Pin, peers: &[api::PeerStatus]) -> Shortage {
        let holders = || peers.iter().filter(|peer| TrackerStatus::from_proto(peer.status) != TrackerStatus::Remote);
        let is_damaged = |peer: &api::PeerStatus| peer.reason() == Reason::Damaged;
        let has_failed = |peer: &api::PeerStatus| {
            let is_node_at_fault = [Reason::NodeTimeout, Reason::DiskFull, Reason::QueueFull].contains(&peer.reason());
            let has_error = TrackerStatus::from_proto(peer.status) == TrackerStatus::PinError;
            is_damaged(peer) || (has_error && !is_node_at_fault)
        };
        let all_have_failed = holders().count() > 0 && holders().all(has_failed);
        if !all_have_failed {
            return Shortage::None;
        }
        let was_complete = pin.stored || holders().any(is_damaged);
        if was_complete { Shortage::Lost } else { Shortage::Unavailable }
    }

    fn advice(self) -> &'static str {
        match self {
            Shortage::None => "",
            Shortage::Lost => {
                "\nLOST: the cluster had this content, but no holder has a complete copy. Upload it again to repair the pin."
            }
            Shortage::Unavailable => {
                "\nUnavailable: the cluster has never had all of this content, and cannot fetch it."
            }
        }
    }
}

#[derive(Debug, Serialize)]
struct PeerExplanation {
    peer: String,
    peername: String,
    status: &'static str,
    reason: &'static str,
    /// Explains the status and the reason.
    explanation: String,
    /// Tells an operator what to do. Empty if nothing is wrong.
    advice: String,
    error: String,
    attempts: u32,
    blocks: u64,
    bytes: u64,
    last_block: Option<String>,
    /// Every block has been hashed since then.
    verified: Option<String>,
    #[serde(skip)]
    verified_at: Option<Timestamp>,
    next_try: Option<String>,
    #[serde(skip)]
    last_block_at: Option<Timestamp>,
    #[serde(skip)]
    next_try_at: Option<Timestamp>,
}

impl Explanation {
    fn new(info: &api::GlobalPinInfo, entry: Option<&types::Pin>) -> Outcome<Explanation> {
        let cid = ids::cid_from_bytes(&info.cid)?;
        let status = |peer: &api::PeerStatus| TrackerStatus::from_proto(peer.status);
        let is_involved = |peer: &&api::PeerStatus| status(peer) != TrackerStatus::Remote || !peer.error.is_empty();
        let mut peers = Vec::new();
        for peer in info.peers.iter().filter(is_involved) {
            peers.push(PeerExplanation::new(&cid, peer)?);
        }
        let pinned = info.peers.iter().filter(|peer| status(peer) == TrackerStatus::Pinned).count();
        let shortage = entry.map_or(Shortage::None, |pin| Shortage::of(pin, &info.peers));
        let announced = info.peers.iter().filter_map(|peer| {
            let at = Timestamp::from(peer.announced?);
            Some(Announcement { peername: peer.peername.clone(), time: at.to_string(), at })
        });
        Ok(Explanation {
            cid: cid.to_string(),
            announced: announced.collect(),
            name: info.name.clone(),
            in_pinset: entry.is_some(),
            summary: summary(entry, pinned) + shortage.advice(),
            shortage,
            requests: entry.map(RequestList::of).unwrap_or_default(),
            remote_peers: info.peers.len() - peers.len(),
            peers,
            outside: Outside::default(),
        })
    }

    fn text(&self, now: Timestamp) -> String {
        let mut text = self.cid.clone();
        if !self.name.is_empty() {
            let _ = write!(text, " ({})", one_line(&self.name));
        }
        let _ = writeln!(text, "\n{}", self.summary);
        text += &self.requests.text();
        for peer in &self.peers {
            peer.write(&mut text, now);
        }
        let _ = match self.remote_peers {
            0 => Ok(()),
            peers => writeln!(text, "\n{} without this pin.", count(peers, "other peer")),
        };
        let announced: Vec<String> =
            self.announced.iter().map(|by| format!("{} {}", one_line(&by.peername), ago(by.at, now))).collect();
        if !announced.is_empty() {
            let _ = writeln!(text, "\nAnnounced on the IPFS network by {}.", announced.join(", "));
        }
        text + &self.outside.text()
    }
}

fn summary(entry: Option<&types::Pin>, pinned: usize) -> String {
    let Some(entry) = entry else {
        return "Not in the pinset. Copies listed below are being unpinned, or were not pinned by the cluster."
            .to_owned();
    };
    let options = entry.options.clone().unwrap_or_default();
    let wanted = output::copies(options.replication_factor_min, options.replication_factor_max);
    let leaving = match entry.leaving.len() {
        0 => String::new(),
        holders => {
            format!(" The copies of {} are kept until the new ones are complete.", count(holders, "former holder"))
        }
    };
    let kind = match pin::PinMode::of_depth(entry.max_depth) {
        pin::PinMode::Recursive => "recursively",
        pin::PinMode::Direct => "as a single block",
    };
    let owners: Vec<String> = entry
        .owners
        .iter()
        .filter(|owner| !owner.is_empty())
        .map(|owner| pinfold_common::model::phrases::owner(owner))
        .collect();
    let owners = if owners.is_empty() { String::new() } else { format!(" Pinned by {}.", owners.join(", ")) };
    let objects = match entry.objects {
        0 => String::new(),
        objects => format!(" Needed by {} of the Pinning Service API.", count(objects, "pin object")),
    };
    let successor = entry.owner_options.iter().find_map(|own| ids::cid_from_bytes(&own.successor).ok());
    let successor = successor.map_or(String::new(), |cid| format!(" Replaced by {cid} once that is complete."));
    format!("In the pinset, pinned {kind}: {wanted} wanted, {pinned} complete.{owners}{objects}{leaving}{successor}")
}

impl PeerExplanation {
    fn new(cid: &Cid, peer: &api::PeerStatus) -> Outcome<PeerExplanation> {
        let status = TrackerStatus::from_proto(peer.status);
        let reason = Reason::try_from(peer.reason).unwrap_or_default();
        let last_block_at = peer.last_block.map(Timestamp::from);
        let next_try_at = peer.next_try.map(Timestamp::from);
        let has_next_try = next_try_at.is_some();
        Ok(PeerExplanation {
            peer: ids::peer_from_bytes(&peer.peer)?.to_string(),
            peername: peer.peername.clone(),
            status: status.name(),
            reason: reason_name(reason),
            explanation: explanation(status, reason, has_next_try),
            advice: match output::needs_approval(peer) {
                true => format!("to unpin it, run `ctl approve {cid}`; to keep it, pin the content again"),
                false => advice(status, reason).to_owned(),
            },
            error: peer.error.clone(),
            attempts: peer.attempt_count,
            blocks: peer.blocks,
            bytes: peer.bytes,
            last_block: last_block_at.map(|time| time.to_string()),
            verified: peer.verified.map(|time| Timestamp::from(time).to_string()),
            verified_at: peer.verified.map(Timestamp::from),
            next_try: next_try_at.map(|time| time.to_string()),
            last_block_at,
            next_try_at,
        })
    }

    fn write(&self, text: &mut String, now: Timestamp) {
        let name = if self.peername.is_empty() { &self.peer } else { &self.peername };
        let reason = if self.reason.is_empty() { String::new() } else { format!(" ({})", self.reason) };
        let _ = writeln!(text, "\n{name}: {}{reason}", self.status);
        let _ = writeln!(text, "  {}", self.explanation);
        if self.blocks > 0 {
            let bytes = if self.bytes > 0 { format!(", {}", size_text(self.bytes)) } else { String::new() };
            let last =
                self.last_block_at.map(|at| format!("; the last one arrived {}", ago(at, now))).unwrap_or_default();
            let _ = writeln!(text, "  {}{bytes}{last}", count(self.blocks, "block"));
        }
        if self.status == TrackerStatus::Pinned.name()
            && let Some(at) = self.verified_at
        {
            let _ = writeln!(text, "  Every block was verified {} or later.", ago(at, now));
        }

        if self.attempts > 0 {
            let next = match self.next_try_at {
                Some(at) => format!(", next attempt {}", until(at, now)),
                None => String::new(),
            };
            let _ = writeln!(text, "  {}{next}", count(self.attempts, "attempt"));
        }
        if !self.error.is_empty() {
            let _ = writeln!(text, "  error: {}", one_line(&self.error));
        }
        if !self.advice.is_empty() {
            let _ = writeln!(text, "  → {}", self.advice);
        }
    }
}

fn advice(status: TrackerStatus, reason: Reason) -> &'static str {
    match reason {
        Reason::NoProviders => {
            "make sure that a reachable IPFS node has the content, then run `ctl recover <cid>`; to give up, run \
             `ctl pin rm <cid>`"
        }
        Reason::Stalled => {
            "start an IPFS node that has the missing blocks, then run `ctl recover <cid>`; received blocks are kept"
        }
        Reason::NodeDown if status == TrackerStatus::ClusterError => "`ctl health` says what to do about the disk",
        Reason::NodeDown => "start the IPFS node of that peer; pinning then resumes",
        Reason::NodeTimeout => "check the load and the log of that IPFS node; retries are automatic",
        Reason::DiskFull => {
            "free disk space, raise ipfs.embedded.storage_max_bytes (with Kubo: Datastore.StorageMax), or run \
             `ctl ipfs gc`; retries are automatic"
        }
        Reason::QueueFull => "wait, or raise pin_tracker.stateless.max_pin_queue_size",
        Reason::Refused => {
            "see the error: a denylist blocks the content, or the IPFS node does not support the codec or hash of the \
             CID, or the pin options"
        }
        Reason::OverQuota => {
            "remove this pin or others, or ask an administrator for a larger quota; then run `ctl recover <cid>`"
        }
        Reason::Damaged => {
            "check the disk of that peer; `ctl pin verify <cid>` repairs now, or names the files that must be uploaded again"
        }
        Reason::None => match status {
            TrackerStatus::ClusterError => {
                "start that peer; if it is running, check `ctl peers ls` and `ctl health ready` there"
            }
            TrackerStatus::PinError | TrackerStatus::UnpinError => "run `ctl recover <cid>` to retry now",
            TrackerStatus::Undefined
            | TrackerStatus::Pinned
            | TrackerStatus::Pinning
            | TrackerStatus::Unpinning
            | TrackerStatus::Unpinned
            | TrackerStatus::Remote
            | TrackerStatus::PinQueued
            | TrackerStatus::UnpinQueued
            | TrackerStatus::Sharded
            | TrackerStatus::UnexpectedlyUnpinned => "",
        },
    }
}

fn seconds_between(from: Timestamp, to: Timestamp) -> u64 {
    u64::try_from((to.unix_nanos() - from.unix_nanos()) / 1_000_000_000).unwrap_or(0)
}

fn ago(at: Timestamp, now: Timestamp) -> String {
    format!("{} ago", duration_text(seconds_between(at, now)))
}

fn until(at: Timestamp, now: Timestamp) -> String {
    match seconds_between(now, at) {
        0 => "now".to_owned(),
        seconds => format!("in {}", duration_text(seconds)),
    }
}

fn duration_text(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(status: TrackerStatus, reason: Reason) -> api::PeerStatus {
        let id = pinfold_common::security::identity::Identity::generate().peer_id;
        api::PeerStatus {
            peer: id.to_bytes(),
            peername: "peer1".to_owned(),
            status: status.to_proto() as i32,
            reason: reason as i32,
            ..api::PeerStatus::default()
        }
    }

    #[test]
    fn a_stalled_pin_is_explained_with_progress_attempts_and_advice() {
        let now = Timestamp::parse("2026-01-02T03:04:05Z").unwrap();
        let at = |seconds: i64| Some(types::Time { seconds: now.unix_nanos() / 1_000_000_000 + seconds, nanos: 0 });
        let stalled = api::PeerStatus {
            blocks: 12,
            bytes: 3_100_000,
            last_block: at(-180),
            next_try: at(240),
            attempt_count: 3,
            error: "no progress for 2m".to_owned(),
            ..peer(TrackerStatus::PinError, Reason::Stalled)
        };
        let cid = ids::parse_cid("QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG").unwrap();
        let info = api::GlobalPinInfo {
            cid: cid.to_bytes(),
            name: "photos".to_owned(),
            peers: vec![peer(TrackerStatus::Pinned, Reason::None), stalled, peer(TrackerStatus::Remote, Reason::None)],
            ..api::GlobalPinInfo::default()
        };
        let options = types::PinOptions { replication_factor_min: 2, replication_factor_max: 3, ..Default::default() };
        let owners = vec!["ann".to_owned(), "bob".to_owned()];
        let entry = types::Pin { max_depth: -1, options: Some(options), owners, ..types::Pin::default() };
        let explanation = Explanation::new(&info, Some(&entry)).unwrap();
        let text = explanation.text(now);
        for part in [
            "(photos)",
            "2 to 3 copies wanted, 1 complete. Pinned by ann, bob.",
            "peer1: pin_error (stalled)",
            "12 blocks, 3.1 MB; the last one arrived 3 min ago",
            "3 attempts, next attempt in 4 min",
            "error: no progress for 2m",
            "→ start an IPFS node",
            "1 other peer without",
        ] {
            assert!(text.contains(part), "{part:?} is missing in\n{text}");
        }
        assert!(text.lines().count() < 24, "more than one screen:\n{text}");
        let json = serde_json::to_value(&explanation).unwrap();
        assert_eq!((&json["peers"][1]["reason"], &json["peers"][1]["blocks"]), (&"stalled".into(), &12.into()));
        assert_eq!(json["peers"][1]["next_try"], "2026-01-02T03:08:05Z");
    }

    #[test]
    fn every_status_has_an_explanation_and_every_problem_has_advice() {
        for status in TrackerStatus::ALL {
            for reason in 0..=Reason::Refused as i32 {
                let reason = Reason::try_from(reason).unwrap();
                for has_next_try in [true, false] {
                    assert!(explanation(status, reason, has_next_try).ends_with('.'));
                    assert!(reason == Reason::None || !advice(status, reason).is_empty());
                }
            }
        }
        let held =
            api::PeerStatus { error: "on hold: too many".to_owned(), ..peer(TrackerStatus::UnpinQueued, Reason::None) };
        let cid = ids::parse_cid("QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG").unwrap();
        let explained = PeerExplanation::new(&cid, &held).unwrap();
        assert!(explained.advice.contains(&format!("ctl approve {cid}")), "{}", explained.advice);
    }
}
