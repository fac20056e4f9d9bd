//! `ctl pin verify <cid>`: hashes every block on every holder, repairs what it can, and names the files that are
//! affected by the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::PathBuf;

use serde::Serialize;

use pinfold_common::model::phrases::count;
use pinfold_common::model::pin_filter::Condition;
use pinfold_common::size::size_text;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, ids};
use pinfold_proto::api::{VerifyReply, VerifyRequest};

use super::audit::Audit;
use super::bulk::{CidFile, Selection};
use crate::cli::{self, Encoding};
use crate::client::{Client, Failure, Outcome};
use crate::named::PinArg;
use crate::output::{self, one_line};
use crate::progress;

#[derive(Clone, Debug, clap::Args)]
pub struct PinVerify {
    /// CID or label of the pin
    #[arg(required_unless_present_any = ["all", "filter"], conflicts_with_all = ["all", "filter"])]
    pub cid: Option<PinArg>,
    /// Verify all pins
    #[arg(long, conflicts_with = "filter")]
    pub all: bool,
    /// Verify all pins that match name=PATTERN, file=PATTERN, owner=PATTERN or meta.<key>=PATTERN; repeatable
    #[arg(long, value_name = "FIELD=PATTERN")]
    pub filter: Vec<Condition>,
    /// Write a CSV file with a row for each copy
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Do not read a pin again if the scrub or an earlier check has hashed all its copies since this time, such as
    /// 2026-01-31, or 30d for 30 days ago
    #[arg(long, value_parser = cli::start_time, value_name = "TIME")]
    pub hashed_since: Option<Timestamp>,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: PinVerify) -> Outcome {
    let PinVerify { cid, filter, report, hashed_since, all: _ } = arguments;
    let mut selected = CidFile::new()?;
    if let Some(named) = cid {
        let cid = named.to_read(client).await?;
        if (report.is_none() && hashed_since.is_none()) || super::find(client, &cid).await?.is_none() {
            return verify_one(client, encoding, cid).await;
        }
        selected.add(&cid.to_bytes())?;
    } else {
        let mut selection = Selection::new(client, &filter).await?;
        while let Some(pins) = selection.next().await? {
            pins.iter().try_for_each(|pin| selected.add(&pin.cid))?;
        }
        if selected.count() == 0 && !filter.is_empty() {
            return Err(Failure::local(
                "verifying",
                "no pin matches --filter; a pin without a name needs file=PATTERN",
            ));
        }
    }
    Audit { client, encoding, hashed_since, report: report.as_deref() }.run(selected).await
}

async fn verify_one(client: &Client, encoding: Encoding, cid: Cid) -> Outcome {
    let mut replies = client.pins().verify(VerifyRequest { cid: cid.to_bytes() }).await?.into_inner();
    let bar = progress::bytes(encoding, None);
    let mut latest: BTreeMap<Vec<u8>, VerifyReply> = BTreeMap::new();
    while let Some(reply) = replies.message().await.inspect_err(|_| bar.finish_and_clear())? {
        latest.insert(reply.peer.clone(), reply);
        let copies = || latest.values().filter_map(|reply| reply.verification.as_ref());
        bar.set_position(copies().map(|copy| copy.bytes).sum());
        bar.set_message(format!("hashed on {}", count(latest.len(), "peer")));
    }
    bar.finish_and_clear();
    let options = super::find(client, &cid).await?.and_then(|pin| pin.options);
    let minimum = options.and_then(|options| usize::try_from(options.replication_factor_min).ok());
    let report = Report::new(cid, minimum.unwrap_or(0), latest.into_values())?;
    match encoding {
        Encoding::Json => output::print_json(&report)?,
        Encoding::Text => output::print(&report.text())?,
    }
    if report.ok { Ok(()) } else { Err(Failure::Exit(1)) }
}

#[derive(Debug, Serialize)]
struct Report {
    cid: String,
    /// Whether all wanted copies are complete now.
    ok: bool,
    complete_copies: usize,
    /// One for each holder, but at least the minimum of the pin.
    wanted_copies: usize,
    peers: Vec<PeerReport>,
}

#[derive(Debug, Serialize)]
struct PeerReport {
    peer: String,
    peername: String,
    complete: bool,
    blocks: u64,
    bytes: u64,
    repaired: u64,
    missing: u64,
    files: Vec<String>,
    more_files: bool,
    error: String,
}

impl Report {
    fn new(cid: Cid, minimum: usize, replies: impl Iterator<Item = VerifyReply>) -> Outcome<Report> {
        let mut peers = Vec::new();
        for reply in replies {
            let copy = reply.verification.unwrap_or_default();
            peers.push(PeerReport {
                peer: ids::peer_from_bytes(&reply.peer)?.to_string(),
                peername: reply.peername,
                complete: copy.done && copy.missing == 0,
                blocks: copy.blocks,
                bytes: copy.bytes,
                repaired: copy.repaired,
                missing: copy.missing,
                files: copy.files,
                more_files: copy.more_files,
                error: reply.error,
            });
        }
        peers.sort_by(|one, other| one.peername.cmp(&other.peername));
        let complete_copies = peers.iter().filter(|peer| peer.complete).count();
        let wanted_copies = peers.len().max(minimum);
        Ok(Report {
            cid: cid.to_string(),
            ok: complete_copies > 0 && complete_copies == wanted_copies,
            wanted_copies,
            complete_copies,
            peers,
        })
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for peer in &self.peers {
            let name = if peer.peername.is_empty() { &peer.peer } else { &peer.peername };
            let _ = writeln!(text, "{}: {}", one_line(name), peer.text());
        }
        let files: BTreeSet<&String> = self.peers.iter().flat_map(|peer| &peer.files).collect();
        if !files.is_empty() {
            text.push_str("\nAffected files and folders:\n");
        }
        for file in files {
            let _ = writeln!(text, "  {}", one_line(file));
        }
        if self.peers.iter().any(|peer| peer.more_files) {
            text.push_str("  and possibly more\n");
        }
        let _ = writeln!(text, "\n{}", self.conclusion());
        text
    }

    fn conclusion(&self) -> String {
        let complete = self.complete_copies;
        let all = self.wanted_copies;
        if self.ok {
            format!("Complete copies: {complete} of {all}.")
        } else if complete > 0 {
            format!(
                "Complete copies: {complete} of {all}. `ctl pin explain {}` says what to do about the others.",
                self.cid
            )
        } else if self.peers.is_empty() || self.peers.iter().any(|peer| !peer.error.is_empty()) {
            "No complete copy was found, but not every holder could be checked. Bring them back, and try again."
                .to_owned()
        } else {
            "No peer has a complete copy. To repair the pin, upload the content again with the same options.".to_owned()
        }
    }
}

impl PeerReport {
    fn text(&self) -> String {
        if !self.error.is_empty() {
            return format!("not verified: {}", one_line(&self.error));
        }
        let mut text = match self.missing {
            0 => "complete".to_owned(),
            missing => format!("incomplete, {} missing or damaged", count(missing, "block")),
        };
        let _ = write!(text, "; {} intact ({})", count(self.blocks, "block"), size_text(self.bytes));
        if self.repaired > 0 {
            let _ = write!(text, ", {} of them repaired", self.repaired);
        }
        text
    }
}
