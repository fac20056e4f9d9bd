//! `ctl approve`: lists or approves unpin operations that need an operator's approval.

use std::collections::BTreeMap;
use std::time::Duration;

use pinfold_common::ids;
use pinfold_proto::api;
use pinfold_proto::types::HeldUnpin;
use pinfold_proto::types::held_unpin::Cause;
use serde_json::json;

use crate::cli::Encoding;

use crate::client::{Client, Failure, Outcome};
use crate::output;
use crate::peer_names::PeerArg;

/// Maximum number of CIDs per peer in the text output. JSON output has no limit.
const MAX_LISTED: usize = 10;
/// Maximum number of CIDs in one request to the API.
const MAX_CIDS_PER_REQUEST: usize = 1000;
const NOTE_DEADLINE: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, clap::Args)]
pub struct Approve {
    /// Approve the removal of these CIDs. Without CIDs or --all, the command only lists the removals that need approval
    #[arg(value_parser = crate::cli::cid)]
    pub cids: Vec<pinfold_common::Cid>,
    /// Approve all unpin operations that need approval
    #[arg(long, conflicts_with = "cids")]
    pub all: bool,
    /// List or approve only the unpin operations of this peer
    #[arg(long)]
    pub peer: Option<PeerArg>,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: Approve) -> Outcome {
    let peer = PeerArg::bytes(arguments.peer.as_ref(), client).await?;
    if !arguments.all && arguments.cids.is_empty() {
        return list(client, encoding, peer).await;
    }
    let cids: Vec<Vec<u8>> = arguments.cids.iter().map(|cid| cid.to_bytes()).collect();
    let chunks: Vec<&[Vec<u8>]> = if arguments.all { vec![&[]] } else { cids.chunks(MAX_CIDS_PER_REQUEST).collect() };
    let mut totals: BTreeMap<(String, String), (u64, String)> = BTreeMap::new();
    for cids in chunks {
        let request = api::ApproveRequest { peer: peer.clone(), cids: cids.to_vec(), all: arguments.all };
        let mut answers = client.pins().approve(request).await?.into_inner();
        while let Some(answer) = answers.message().await? {
            let total = totals.entry((answer.peername, ids::peer_from_bytes(&answer.peer)?.to_string())).or_default();
            total.0 += answer.approved;
            if !answer.error.is_empty() {
                total.1 = answer.error;
            }
        }
    }
    let is_complete = totals.values().all(|(_, error)| error.is_empty());
    match encoding {
        Encoding::Json => {
            let peers: Vec<_> = totals
                .iter()
                .map(|((name, id), (approved, error))| {
                    json!({"peer": id, "peername": name, "approved": approved, "error": error})
                })
                .collect();
            output::print_json(&peers)?;
        }
        Encoding::Text => {
            for ((name, id), (approved, error)) in &totals {
                let name = if name.is_empty() { id } else { name };
                let end = if error.is_empty() { String::new() } else { format!(" | ERROR: {error}") };
                output::print(&format!("{name}: {} approved{end}\n", output::count(*approved, "unpin")))?;
            }
        }
    }
    if is_complete { Ok(()) } else { Err(Failure::Exit(2)) }
}

/// The unpin operations of one peer that need approval.
#[derive(Default)]
struct Held {
    peername: String,
    count: usize,
    by_cause: BTreeMap<String, usize>,
    /// The operations to print: all for JSON output, at most [`MAX_LISTED`] for text.
    items: Vec<HeldUnpin>,
    error: String,
}

/// Says that a prediction leaves out what a peer keeps for approval. An empty `peer` stands for all peers.
pub async fn note_held_content(client: &Client, peer: Vec<u8>) {
    let noting = async {
        let mut replies = client.pins().held(api::HeldRequest { peer, only_count: true }).await?.into_inner();
        while let Some(reply) = replies.message().await? {
            if reply.count > 0 {
                output::note(format_args!(
                    "On {}, {} for approval. That content is not counted here, and may be on no other peer. Run `ctl approve` \
                     before you remove a disk.",
                    reply.peername,
                    output::waiting_unpins(reply.count)
                ));
            }
        }
        Ok::<_, tonic::Status>(())
    };
    // The prediction holds for the pins, even if a peer does not answer.
    let _ = tokio::time::timeout(NOTE_DEADLINE, noting).await;
}

async fn list(client: &Client, encoding: Encoding, peer: Vec<u8>) -> Outcome {
    let mut replies = client.pins().held(api::HeldRequest { peer, only_count: false }).await?.into_inner();
    let mut peers: BTreeMap<String, Held> = BTreeMap::new();
    while let Some(reply) = replies.message().await? {
        let held = peers.entry(ids::peer_from_bytes(&reply.peer)?.to_string()).or_default();
        held.peername = reply.peername;
        if !reply.error.is_empty() {
            held.error = reply.error;
        }
        held.count += reply.items.len();
        for item in reply.items {
            *held.by_cause.entry(item.why.clone()).or_default() += 1;
            if encoding == Encoding::Json || held.items.len() < MAX_LISTED {
                held.items.push(item);
            }
        }
    }
    let is_complete = peers.values().all(|held| held.error.is_empty());
    match encoding {
        Encoding::Json => {
            let list: Result<Vec<_>, Failure> = peers.iter().map(|(id, held)| json_of(id, held)).collect();
            output::print_json(&list?)?;
        }
        Encoding::Text => output::print(&text_of(&peers)?)?,
    }
    if is_complete { Ok(()) } else { Err(Failure::Exit(2)) }
}

fn json_of(id: &str, held: &Held) -> Outcome<serde_json::Value> {
    let mut items = Vec::with_capacity(held.items.len());
    for item in &held.items {
        let cause = match Cause::try_from(item.cause) {
            Ok(Cause::Guard) => "guard",
            Ok(Cause::Adopted) => "adopted",
            Ok(Cause::Unspecified) | Err(_) => "",
        };
        let cid = ids::cid_from_bytes(&item.cid)?.to_string();
        items.push(json!({"cid": cid, "name": item.name, "cause": cause, "why": item.why}));
    }
    Ok(json!({"peer": id, "peername": held.peername, "held": items, "error": held.error}))
}

fn text_of(peers: &BTreeMap<String, Held>) -> Outcome<String> {
    use std::fmt::Write as _;
    let mut text = String::new();
    for (id, held) in peers {
        let name = if held.peername.is_empty() { id } else { &held.peername };
        if !held.error.is_empty() {
            let _ = writeln!(text, "{name} | ERROR: {}", held.error);
        }
        if held.count == 0 {
            continue;
        }
        let _ = writeln!(text, "{name}: {} waiting for approval", output::count(held.count, "unpin"));
        for (why, count) in &held.by_cause {
            let _ = writeln!(text, "  {}: {why}", output::number_text(count));
        }
        for item in &held.items {
            let cid = ids::cid_from_bytes(&item.cid)?;
            let name =
                if item.name.is_empty() { String::new() } else { format!(" | {}", output::one_line(&item.name)) };
            let _ = writeln!(text, "    - {cid}{name}");
        }
        if held.count > held.items.len() {
            let further = output::number_text(held.count - held.items.len());
            let _ = writeln!(text, "    … and {further} more; use --enc json to list all");
        }
    }
    if peers.values().all(|held| held.count == 0) {
        text.push_str("No unpin operations need approval.\n");
    } else {
        text.push_str(
            "The listed peers no longer have to store these pins. To unpin them there, run `ctl approve <cid>…` or \
             `ctl approve --all`. Until then, they stay pinned.\n",
        );
        if peers.values().flat_map(|held| &held.items).any(|item| item.cause() == Cause::Adopted) {
            text.push_str(
                "If a disk comes from another cluster, it may have the only copies of that cluster's pins.\n",
            );
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_shows_reasons_and_how_to_approve_and_is_cut_when_long() {
        let cid = ids::parse_cid("QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG").unwrap().to_bytes();
        let item = HeldUnpin { cid, name: "n".to_owned(), cause: Cause::Guard as i32, why: "too many".to_owned() };
        let held = Held {
            peername: "peer0".to_owned(),
            count: 2000,
            by_cause: [("too many".to_owned(), 2000)].into(),
            items: vec![item; MAX_LISTED],
            error: String::new(),
        };
        let peers = [("12D3".to_owned(), held), ("12D4".to_owned(), Held::default())].into();
        let text = text_of(&peers).unwrap();
        assert!(text.starts_with("peer0: 2,000 unpins waiting for approval\n  2,000: too many\n    - QmYw"), "{text}");
        assert!(text.contains("1,990 more") && text.contains("ctl approve --all"), "{text}");
        assert!(!text.contains("12D4"), "{text}");
        assert_eq!(text_of(&BTreeMap::new()).unwrap(), "No unpin operations need approval.\n");
    }
}
