//! Tells the operator what a migration changes, and what to check.

use pinfold_common::time::Timestamp;

use super::original::Consensus;
use super::pinset::Summary;
use super::settings::Converted;
use crate::output::{count, number_text};

/// The inputs for a report.
pub struct Report<'a> {
    /// Name, ID and folder of the peer.
    pub peer: String,
    pub consensus: Consensus,
    pub summary: &'a Summary,
    pub converted: &'a Converted,
    /// Addresses of this peer that other peers must be able to reach, in addition to that of consensus-svc.
    pub ports: Vec<String>,
    /// Settings that are kept although they have no effect yet, with the reason for each.
    pub ignored: Vec<String>,
}

impl Report<'_> {
    pub fn text(&self) -> String {
        let Report { peer, summary, converted, ports, ignored, consensus: _ } = self;
        let mut differences = converted.differences.clone();
        differences.push(format!("Other peers must also reach this one at {} over TCP.", ports.join(" and ")));
        differences.extend(ignored.iter().cloned());
        if !converted.without_effect.is_empty() {
            let names = converted.without_effect.join(", ");
            differences.push(format!("These settings were removed, because they have no effect: {names}."));
        }
        let pins = count(summary.pins, "pin");
        let here = number_text(summary.here);
        let mut text = format!("{peer}\n{pins}, {here} of them on this peer\n");
        add_list(&mut text, "What will be different", &differences);
        add_list(&mut text, "Please check", &self.expiries());
        text
    }

    /// Describes pins that may expire by mistake.
    fn expiries(&self) -> Vec<String> {
        let Summary { expired, shared_expiries, .. } = self.summary;
        let mut items = Vec::new();
        if *expired > 0 {
            let have = if *expired == 1 { "has" } else { "have" };
            items.push(format!(
                "{} {have} expired. The cluster will remove expired pins when it starts.",
                count(*expired, "pin")
            ));
        }
        match self.consensus {
            Consensus::Raft => items.extend(shared_expiries.iter().map(shared_expiry)),
            Consensus::Crdt => {}
        }
        items
    }
}

fn shared_expiry((time, pins): &(Timestamp, u64)) -> String {
    format!(
        "{} pins expire at {time}, although they were made at different times. IPFS Cluster sometimes copies the \
         expiry of one pin to later ones by mistake. To keep these pins, add --never-expire {time}",
        number_text(pins)
    )
}

fn add_list(text: &mut String, title: &str, items: &[String]) {
    if !items.is_empty() {
        text.push_str(&format!("\n{title}:\n"));
        items.iter().for_each(|item| text.push_str(&format!("- {item}\n")));
    }
}
