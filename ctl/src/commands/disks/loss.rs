//! `ctl health --without <peer>:<folder>`: whether the cluster would survive the loss of one disk.

use std::fmt::Write as _;

use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::phrases::count;
use pinfold_proto::api::DiskLossRequest;
use serde_json::json;

use super::listing::disk_json;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::approve;
use crate::output;

/// Returns `None` unless the name is that of a disk. A folder alone is one of the contacted peer.
pub fn parse(name: &str) -> Option<DiskLossRequest> {
    let (peer, folder) = if name.starts_with('/') { ("", name) } else { name.split_at(name.find(":/")?) };
    Some(DiskLossRequest { peer: peer.to_owned(), disk: folder.trim_start_matches(':').to_owned() })
}

pub async fn run(client: &Client, encoding: Encoding, request: DiskLossRequest) -> Outcome {
    let loss = client.cluster().disk_loss(request).await?.into_inner();
    let disk = loss.disk.unwrap_or_default();
    let cids: Vec<String> = loss.cids.iter().map(|cid| Ok(cid_from_bytes(cid)?.to_string())).collect::<Outcome<_>>()?;
    let is_safe = loss.pins == 0 && !loss.at_least;
    match encoding {
        Encoding::Json => output::print_json(&json!({
            "safe": is_safe, "peername": loss.peername, "disk": disk_json(&disk),
            "unreadable_pins": loss.pins, "unreadable_cids": cids, "at_least": loss.at_least,
        }))?,
        Encoding::Text => {
            let mut text = format!("Without {} on {}, ", disk.folder, loss.peername);
            let at_least = if loss.at_least { "at least " } else { "" };
            let _ = match is_safe {
                true => writeln!(text, "every pin that has blocks there has a complete copy on another peer."),
                false => writeln!(text, "{at_least}{} would be unreadable.", count(loss.pins, "pin")),
            };
            cids.iter().for_each(|cid| text += &format!("  {cid}\n"));
            if loss.pins > cids.len() as u64 {
                let _ = writeln!(text, "  and {} more", output::number_text(loss.pins - cids.len() as u64));
            }
            if disk.has_index {
                text += "The index is on that disk too, so the peer would serve nothing until it is rebuilt.\n";
            }
            output::print(&text)?;
        }
    }
    approve::note_held_content(client, Vec::new()).await;
    if is_safe { Ok(()) } else { Err(Failure::Exit(1)) }
}
