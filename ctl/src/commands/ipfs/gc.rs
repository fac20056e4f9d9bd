//! `ctl ipfs gc`: runs garbage collection on IPFS nodes. Progress goes to stderr. The result is printed when all nodes
//! are done, in the format of `ipfs-cluster-ctl`.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use pinfold_common::formats::json::{GcKeyJson, GlobalRepoGcJson, RepoGcJson};
use pinfold_common::ids;
use pinfold_proto::api::{CollectGarbageReply, CollectGarbageRequest, RemovedRequest};
use pinfold_proto::types::RemovedContent;
use tokio::time::timeout;

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output::{self, Style};

/// Interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of pages of removals that are compared before and after a collection, and the timeout for each.
const MAX_PAGES: usize = 20;
const PAGE_DEADLINE: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, clap::Args)]
pub struct IpfsGc {
    /// Run garbage collection only on the contacted peer's IPFS node
    #[arg(long)]
    pub local: bool,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: IpfsGc) -> Outcome {
    let before = Undoable::read(client).await;
    let request = CollectGarbageRequest { local: arguments.local };
    let mut replies = client.cluster().collect_garbage(request).await?.into_inner();
    let mut parts: BTreeMap<String, RepoGcJson> = BTreeMap::new();
    let mut last_report = Instant::now();
    while let Some(reply) = replies.message().await? {
        if !reply.note.is_empty() {
            output::note(format_args!("{} has {}", reply.peername, reply.note));
        }
        merge(&mut parts, reply)?;
        if last_report.elapsed() >= PROGRESS_INTERVAL {
            last_report = Instant::now();
            let removed: usize = parts.values().map(|part| part.keys.len()).sum();
            output::note(format_args!("{} removed so far", output::count(removed, "block")));
        }
    }
    let failed = parts.values().any(|part| !part.error.is_empty());
    match encoding {
        Encoding::Json => output::print_json(&GlobalRepoGcJson { peer_map: parts })?,
        Encoding::Text => output::print(&format!("{}{}", text(&parts), total(&parts, output::style())))?,
    }
    if !before.present.is_empty() || before.has_more {
        note_final_removals(&before, &Undoable::read(client).await);
    }
    if failed { Err(Failure::Exit(2)) } else { Ok(()) }
}

/// What has become of the content of the newest removals.
#[derive(Default)]
struct Undoable {
    /// The CIDs whose content a peer has, or may have.
    present: HashSet<Vec<u8>>,
    gone: HashSet<Vec<u8>>,
    /// Whether some removals are missing here.
    has_more: bool,
}

impl Undoable {
    /// A collection must work even if consensus-svc does not, so errors only shorten the result.
    async fn read(client: &Client) -> Undoable {
        let mut found = Undoable::default();
        let mut request = RemovedRequest { with_content: true, ..RemovedRequest::default() };
        for _ in 0..MAX_PAGES {
            let Ok(Ok(page)) = timeout(PAGE_DEADLINE, client.pins().removed(request.clone())).await else { break };
            let page = page.into_inner();
            for (removal, content) in page.removals.iter().zip(page.contents()) {
                let cid = removal.pin.as_ref().map(|pin| pin.cid.clone()).unwrap_or_default();
                match content {
                    RemovedContent::Present | RemovedContent::Unknown => found.present.insert(cid),
                    RemovedContent::Gone | RemovedContent::NeverStored => found.gone.insert(cid),
                };
            }
            found.has_more = !page.next.is_empty();
            if !found.has_more {
                break;
            }
            request.after = page.next;
        }
        found
    }
}

fn note_final_removals(before: &Undoable, after: &Undoable) {
    let number = before.present.intersection(&after.gone).count();
    let least = if before.has_more { "at least " } else { "" };
    output::note(format_args!(
        "this has made {least}{} final; `ctl pin ls --removed` shows what can still be restored",
        output::count(number, "removal")
    ));
}

/// Adds a peer's reply to the result of that peer.
fn merge(parts: &mut BTreeMap<String, RepoGcJson>, reply: CollectGarbageReply) -> Outcome {
    let peer = ids::peer_from_bytes(&reply.peer)?.to_string();
    let part = parts.entry(peer.clone()).or_insert_with(|| RepoGcJson {
        peer,
        peername: reply.peername,
        keys: Vec::new(),
        error: String::new(),
    });
    for cid in &reply.removed {
        let key = Some(ids::cid_from_bytes(cid)?.to_string());
        part.keys.push(GcKeyJson { key, error: String::new() });
    }
    part.keys.extend(reply.errors.into_iter().map(|error| GcKeyJson { key: None, error }));
    if !reply.error.is_empty() {
        part.error = reply.error;
    }
    Ok(())
}

fn text(parts: &BTreeMap<String, RepoGcJson>) -> String {
    let mut text = String::new();
    for (peer, part) in parts {
        let name = if part.peername.is_empty() { peer } else { &part.peername };
        if part.error.is_empty() {
            let _ = writeln!(text, "{name:<15}");
        } else {
            let _ = writeln!(text, "{name:<15} | ERROR: {}", part.error);
        }
        text.push_str("  > CIDs:\n");
        for key in &part.keys {
            let line = match &key.key {
                Some(cid) => cid.clone(),
                None => format!("ERROR: {}", key.error),
            };
            let _ = writeln!(text, "    - {line}");
        }
    }
    text
}

/// Returns the last line of the output. Only the output for terminals has it, because scripts read the other formats.
fn total(parts: &BTreeMap<String, RepoGcJson>, style: Style) -> String {
    if !matches!(style, Style::Tables) {
        return String::new();
    }
    let removed = parts.values().flat_map(|part| &part.keys).filter(|key| key.key.is_some()).count();
    let failed = parts.values().filter(|part| !part.error.is_empty()).count();
    let failures = if failed == 0 { String::new() } else { format!("; {} failed", output::count(failed, "peer")) };
    format!("Total: {} removed on {}{failures}\n", output::count(removed, "block"), output::count(parts.len(), "peer"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_output_shows_errors_of_peers_and_of_single_blocks_and_a_total_on_a_terminal() {
        let key = |key: Option<&str>, error: &str| GcKeyJson { key: key.map(str::to_owned), error: error.to_owned() };
        let part = |name: &str, keys, error: &str| RepoGcJson {
            peer: "12D3".to_owned(),
            peername: name.to_owned(),
            keys,
            error: error.to_owned(),
        };
        let parts = [
            ("a".to_owned(), part("node0", vec![key(Some("Qm1"), ""), key(None, "busy")], "")),
            ("b".to_owned(), part("", Vec::new(), "down")),
        ]
        .into();
        let expected =
            format!("{:<15}\n  > CIDs:\n    - Qm1\n    - ERROR: busy\n{:<15} | ERROR: down\n  > CIDs:\n", "node0", "b");
        assert_eq!(text(&parts), expected);
        assert_eq!(total(&parts, Style::Tables), "Total: 1 block removed on 2 peers; 1 peer failed\n");
        assert_eq!(total(&parts, Style::Plain), "");
        assert_eq!(total(&parts, Style::Original), "");
    }
}
