//! `ctl health --without`: whether peers, machines or zones can be stopped safely.

use std::fmt::Write as _;

use pinfold_doctor::survival;
use pinfold_proto::types::{Outage, SurvivalCall, SurvivalReply};

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output;

pub async fn run(client: &Client, encoding: Encoding, without: Vec<String>) -> Outcome {
    let reply = client.cluster().survival(SurvivalCall { without }).await?.into_inner();
    match encoding {
        Encoding::Text => output::print(&reply.outages.iter().map(|outage| text(outage, &reply)).collect::<String>())?,
        Encoding::Json => output::print_json(&survival::to_json(&reply))?,
    }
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
