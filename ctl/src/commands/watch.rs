//! The command `ctl watch`: prints one line for each change of a pin or of its status.

use std::collections::BTreeMap;
use std::time::Duration;

use pinfold_common::formats::json::FoundPinWriter;
use pinfold_common::ids;
use pinfold_common::model::copies::{CopyState, Count, Purpose};
use pinfold_common::model::status::{TrackerStatus, reason_name};
use pinfold_common::time::Timestamp;
use pinfold_proto::api::pin_event::Kind;
use pinfold_proto::{api, types};

use crate::cli::{Encoding, Global};
use crate::client::Outcome;
use crate::output::{self, count, one_line};

/// Pause before reconnecting after a lost connection.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, clap::Args)]
pub struct Watch {
    /// Begin after the event with this ID, which `ctl watch -o json` prints; 0 to list all pins first
    #[arg(long, value_name = "ID")]
    pub after: Option<String>,
}

pub async fn run(global: &Global, arguments: Watch) -> Outcome {
    let mut after = arguments.after.unwrap_or_default();
    let mut is_first = true;
    loop {
        match follow(global, &mut after, &mut is_first).await {
            Err(failure) if is_first || !failure.is_temporary() => return Err(failure),
            Err(failure) => output::note(format_args!("{failure}; connecting again")),
            Ok(()) => {}
        }
        tokio::time::sleep(RECONNECT_PAUSE).await;
    }
}

/// Prints changes until the stream ends. Stores the position of the last change in `after`, and sets `is_first` to
/// false when the first message has arrived.
async fn follow(global: &Global, after: &mut String, is_first: &mut bool) -> Outcome {
    let client = global.connect().await?;
    let mut replies = client.pins().watch(api::WatchRequest { after: after.clone() }).await?.into_inner();
    while let Some(reply) = replies.message().await? {
        for event in &reply.events {
            if event.kind() == Kind::Reset && !*is_first {
                // The peer does not know the last position in the stream: either `ctl` was connected to another peer
                // before, or this peer has rebuilt its index. Continue with new changes, instead of printing all pins
                // again.
                output::note("the peer does not know which changes were already shown; some may be missing");
                after.clear();
                return Ok(());
            }
            match global.encoding() {
                Encoding::Json => output::print_json_text(&json(event)?)?,
                Encoding::Text => output::print(&text(event, Timestamp::now())?)?,
            }
        }
        *after = reply.cursor;
        *is_first = false;
    }
    Ok(())
}

/// Formats an event as one line of JSON, with the same content as an event of `GET /events`.
fn json(event: &api::PinEvent) -> Outcome<String> {
    let kind = match event.kind() {
        Kind::Pin => "pin",
        Kind::Status => "status",
        Kind::Unpin => "unpin",
        Kind::Reset | Kind::Unspecified => "reset",
    };
    let changed = event.changed.iter().map(|peer| Ok(ids::peer_from_bytes(peer)?.to_string()));
    let changed = changed.collect::<Outcome<Vec<String>>>()?;
    let mut pin = Vec::new();
    match &event.pin {
        Some(found) => FoundPinWriter::default().append(&mut pin, found)?,
        None => pin.extend_from_slice(b"null"),
    }
    let id = serde_json::json!(event.cursor);
    let changed = serde_json::json!(changed);
    let pin = String::from_utf8_lossy(&pin);
    Ok(format!("{{\"id\":{id},\"event\":\"{kind}\",\"changed\":{changed},\"pin\":{pin}}}\n"))
}

/// Formats an event as a line such as `2026-01-31 12:00:00  photos (bafy…): pinned on peer1; 1 of 2 copies`.
fn text(event: &api::PinEvent, now: Timestamp) -> Outcome<String> {
    let Some(found) = &event.pin else { return Ok("all pins of the cluster:\n".to_owned()) };
    let pin = found.pin.clone().unwrap_or_default();
    let options = pin.options.unwrap_or_default();
    let cid = ids::cid_from_bytes(&pin.cid)?;
    let content =
        if options.name.is_empty() { cid.to_string() } else { format!("{} ({cid})", one_line(&options.name)) };
    let status = || format!("{}; {}", statuses(found, &event.changed), copies(found, &options));
    let what = match event.kind() {
        Kind::Pin => {
            let wanted = output::copies(options.replication_factor_min, options.replication_factor_max);
            // The peers may have pinned the content before the event was sent.
            let has_started = found.peers.iter().any(|peer| event.changed.contains(&peer.peer) && !is_queued(peer));
            match has_started {
                true => format!("accepted, {wanted} wanted; {}", status()),
                false => format!("accepted, {wanted} wanted"),
            }
        }
        Kind::Status => status(),
        Kind::Unpin if found.peers.is_empty() => "unpinned on all peers".to_owned(),
        Kind::Unpin => format!("unpinned, {} to remove", count(found.peers.len(), "copy")),
        Kind::Reset | Kind::Unspecified => return Ok(String::new()),
    };
    let time = now.truncated().to_string().replace('T', " ").replace('Z', " UTC");
    Ok(format!("{time}  {content}: {what}\n"))
}

fn copies(found: &api::FoundPin, options: &types::PinOptions) -> String {
    let states = found.peers.iter().map(|peer| CopyState::of(TrackerStatus::from_proto(peer.status)));
    let Count { complete, needed, .. } = Count::of(options.replication_factor_min, Purpose::Protection, states);
    format!("{complete} of {}", count(needed.max(complete), "copy"))
}

fn is_queued(peer: &api::PeerStatus) -> bool {
    TrackerStatus::from_proto(peer.status) == TrackerStatus::PinQueued
}

/// Describes the peers whose status has changed, such as `pinned on peer1, peer2; pin_error (stalled) on peer3`.
fn statuses(found: &api::FoundPin, changed: &[Vec<u8>]) -> String {
    let mut peers: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for peer in found.peers.iter().filter(|peer| changed.contains(&peer.peer)) {
        let status = TrackerStatus::from_proto(peer.status).name();
        let status = match reason_name(peer.reason()) {
            "" => status.to_owned(),
            reason => format!("{status} ({reason})"),
        };
        let id = || ids::peer_from_bytes(&peer.peer).map(|peer| peer.to_string()).unwrap_or_default();
        let name = if peer.peername.is_empty() { id() } else { one_line(&peer.peername) };
        peers.entry(status).or_default().push(name);
    }
    match peers.is_empty() {
        // The peer is no longer listed, because it has removed its copy.
        true => "a copy was removed".to_owned(),
        false => peers
            .iter()
            .map(|(status, names)| format!("{status} on {}", names.join(", ")))
            .collect::<Vec<_>>()
            .join("; "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(name: &str, status: TrackerStatus, reason: types::Reason) -> api::PeerStatus {
        api::PeerStatus {
            peer: name.as_bytes().to_vec(),
            peername: name.to_owned(),
            status: status.to_proto().into(),
            reason: reason.into(),
            ..api::PeerStatus::default()
        }
    }

    #[test]
    fn changes_are_described_in_one_sentence() {
        use TrackerStatus::{PinError, PinQueued, Pinned};
        let now = Timestamp::parse("2026-01-02T03:04:05.6Z").unwrap();
        let options = types::PinOptions {
            name: "photos".to_owned(),
            replication_factor_min: 2,
            replication_factor_max: 3,
            ..types::PinOptions::default()
        };
        let cid = ids::parse_cid("bafkqaaa").unwrap().to_bytes();
        let pin = types::Pin { cid, options: Some(options), ..types::Pin::default() };
        let describe = |kind: Kind, peers: Vec<api::PeerStatus>| {
            let changed = peers.iter().map(|peer| peer.peer.clone()).collect();
            let pin = Some(api::FoundPin { pin: Some(pin.clone()), peers, unpinned: false });
            text(&api::PinEvent { kind: kind.into(), pin, changed, ..api::PinEvent::default() }, now).unwrap()
        };
        let none = types::Reason::None;
        let start = "2026-01-02 03:04:05 UTC  photos (bafkqaaa): ";
        for peers in [Vec::new(), vec![peer("a", PinQueued, none)]] {
            assert_eq!(describe(Kind::Pin, peers), format!("{start}accepted, 2 to 3 copies wanted\n"));
        }
        assert_eq!(
            describe(Kind::Pin, vec![peer("a", Pinned, none)]),
            format!("{start}accepted, 2 to 3 copies wanted; pinned on a; 1 of 2 copies\n")
        );
        let peers = vec![peer("a", Pinned, none), peer("b", PinError, types::Reason::Stalled), peer("c", Pinned, none)];
        assert_eq!(
            describe(Kind::Status, peers),
            format!("{start}pin_error (stalled) on b; pinned on a, c; 2 of 2 copies\n")
        );
        assert_eq!(
            describe(Kind::Unpin, vec![peer("a", Pinned, none)]),
            format!("{start}unpinned, 1 copy to remove\n")
        );
        assert_eq!(describe(Kind::Unpin, Vec::new()), format!("{start}unpinned on all peers\n"));
    }
}
