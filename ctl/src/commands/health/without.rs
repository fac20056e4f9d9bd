//! `ctl health --without`: whether peers, machines or zones can be stopped safely.

use std::fmt::Write as _;

use futures::future::join_all;
use pinfold_doctor::survival;
use pinfold_proto::types::{Outage, SurvivalCall, SurvivalReply};

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::approve;
use crate::commands::disks::loss;
use crate::output;

pub async fn run(client: &Client, encoding: Encoding, without: Vec<String>) -> Outcome {
    let asked = client.cluster().survival(SurvivalCall { without: without.clone() }).await;
    // A zone may have any name, so it comes first.
    if asked.is_err()
        && let Some(disk) = without.iter().find_map(|name| loss::parse(name))
    {
        if without.len() > 1 {
            return Err(Failure::local("reading --without", "a disk must be the only name"));
        }
        return loss::run(client, encoding, disk).await;
    }
    let reply = asked?.into_inner();
    match encoding {
        Encoding::Text => output::print(&reply.outages.iter().map(|outage| text(outage, &reply)).collect::<String>())?,
        Encoding::Json => output::print_json(&survival::to_json(&reply))?,
    }
    let stopped = reply.outages.iter().flat_map(|outage| &outage.peers);
    join_all(stopped.map(|peer| approve::note_held_content(client, peer.clone()))).await;
    if reply.outages.iter().all(survival::is_safe) { Ok(()) } else { Err(Failure::Exit(1)) }
}

fn text(outage: &Outage, reply: &SurvivalReply) -> String {
    let mut text = format!("{}\n", survival::prediction(outage, reply));
    let named = survival::named_cids(outage);
    for cid in &named {
        let _ = writeln!(text, "  {cid}");
    }
    let more = outage.unreadable_pins.saturating_sub(named.len() as u64);
    if more > 0 && !named.is_empty() {
        let _ = writeln!(text, "  and {} more", output::number_text(more));
    }
    text
}
