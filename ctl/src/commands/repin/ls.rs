//! The command `ctl repin ls`.

use pinfold_common::ids;
use pinfold_proto::types::UnsatisfiedCall;

use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::output;

/// Requests the list page by page and prints it. JSON output has one object per pin.
pub async fn run(client: &Client, encoding: Encoding) -> Outcome {
    let mut after = Vec::new();
    let mut shown = 0;
    loop {
        let reply = client.repin().unsatisfied(UnsatisfiedCall { after, limit: 0 }).await?.into_inner();
        for item in &reply.items {
            let cid = ids::cid_from_bytes(&item.cid)?.to_string();
            let live = item.live;
            let needed = item.needed;
            let candidates = item.candidates;
            match encoding {
                Encoding::Text => output::print(&format!(
                    "{cid} | Copies: {live} of {needed} | Candidates: {candidates} | {}\n",
                    item.reason
                ))?,
                Encoding::Json => output::print_json(&serde_json::json!({
                    "cid": cid, "live": live, "needed": needed, "candidates": candidates, "reason": item.reason,
                }))?,
            }
        }
        shown += reply.items.len() as u64;
        match reply.items.last() {
            Some(last) if reply.more => after = last.cid.clone(),
            Some(_) | None => {
                if shown < reply.total {
                    output::note(format_args!("{} not listed", output::count(reply.total - shown, "more pin")));
                }
                return Ok(());
            }
        }
    }
}
