//! `ctl pin verify` for many pins, and its report with a row for each copy.

use std::path::Path;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use pinfold_common::ids::{cid_from_bytes, peer_from_bytes};
use pinfold_common::machine::partial_file::PartialFile;
use pinfold_common::model::phrases::count;
use pinfold_common::model::pin::{known_size, label};
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code};
use pinfold_proto::api::{PeerStatus, StatusRequest, VerifyReply, VerifyRequest};
use pinfold_proto::types::{Pin, TrackerStatus};
use serde::Serialize;

use super::bulk::CidFile;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output::{self, one_line};
use crate::progress;

const PARALLEL_PINS: usize = 4;
const COLUMNS: [&str; 7] = ["pin", "name", "size", "peer", "result", "last_hashed", "detail"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Verdict {
    Complete,
    /// Complete after a repair.
    Repaired,
    Incomplete,
    NotVerified,
    /// The pin has fewer holders than its minimum.
    Missing,
}

/// One copy. The fields are the columns of the report.
#[derive(Clone, Debug, Serialize)]
struct Row {
    pin: String,
    name: String,
    size: Option<u64>,
    peer: String,
    result: Verdict,
    /// Every block has been hashed since then.
    last_hashed: Option<String>,
    detail: String,
}

impl Row {
    fn is_good(&self) -> bool {
        matches!(self.result, Verdict::Complete | Verdict::Repaired)
    }
}

pub struct Audit<'a> {
    pub client: &'a Client,
    pub encoding: Encoding,
    /// A pin is not read again if all its copies have been hashed since then.
    pub hashed_since: Option<Timestamp>,
    pub report: Option<&'a Path>,
}

impl Audit<'_> {
    pub async fn run(&self, selected: CidFile) -> Outcome {
        let unwritable = |error: &dyn std::fmt::Display| Failure::local("writing the report", error);
        let file = self.report.map(PartialFile::create).transpose().map_err(|error| unwritable(&error))?;
        let mut report = file.map(|file| csv::WriterBuilder::new().has_headers(false).from_writer(file));
        report.iter_mut().try_for_each(|report| report.write_record(COLUMNS)).map_err(|error| unwritable(&error))?;

        let bar = progress::pins(self.encoding, Some(selected.count()));
        let mut pins = 0_u64;
        let mut copies = 0_u64;
        let mut good_copies = 0_u64;
        let mut batches = selected.read()?;
        while let Some(cids) = batches.next_batch()? {
            let mut checked = stream::iter(cids).map(|cid| self.rows(cid)).buffered(PARALLEL_PINS);
            while let Some(rows) = checked.try_next().await? {
                bar.inc(1);
                pins += u64::from(!rows.is_empty());
                for row in rows {
                    copies += 1;
                    good_copies += u64::from(row.is_good());
                    bar.suspend(|| self.print(&row))?;
                    let row =
                        Row { name: as_text(row.name), peer: as_text(row.peer), detail: as_text(row.detail), ..row };
                    report
                        .iter_mut()
                        .try_for_each(|report| report.serialize(&row))
                        .map_err(|error| unwritable(&error))?;
                }
            }
        }
        bar.finish_and_clear();

        if let Some(report) = report {
            report
                .into_inner()
                .map_err(|error| unwritable(error.error()))?
                .finish()
                .map_err(|error| unwritable(&error))?;
        }
        if self.encoding == Encoding::Text {
            output::print(&format!("Complete copies: {good_copies} of {copies}, for {}.\n", count(pins, "pin")))?;
        }
        if good_copies == copies { Ok(()) } else { Err(Failure::Exit(1)) }
    }

    fn print(&self, row: &Row) -> Outcome {
        match self.encoding {
            Encoding::Json => output::print_json(row),
            Encoding::Text if row.result == Verdict::Complete => Ok(()),
            Encoding::Text => {
                output::print(&(one_line(&format!("{} {} {}: {}", row.pin, row.name, row.peer, row.detail)) + "\n"))
            }
        }
    }

    /// There are none if the pin has been removed in the meantime.
    async fn rows(&self, cid: Vec<u8>) -> Outcome<Vec<Row>> {
        let cid = cid_from_bytes(&cid)?;
        let Some(pin) = super::find(self.client, &cid).await? else { return Ok(Vec::new()) };
        let unverified = Row {
            pin: cid.to_string(),
            name: label(&pin).to_owned(),
            size: known_size(&pin),
            peer: String::new(),
            result: Verdict::NotVerified,
            last_hashed: None,
            detail: "no peer has a copy".to_owned(),
        };
        let checked = match self.hashed_earlier(&pin, &unverified).await {
            Ok(None) => self.hash(&cid, &unverified).await,
            found => found.map(Option::unwrap_or_default),
        };
        match checked {
            Ok(rows) if rows.is_empty() => Ok(vec![unverified]),
            Ok(mut rows) => {
                rows.sort_by(|one, other| one.peer.cmp(&other.peer));
                let minimum = pin.options.as_ref().map_or(0, |options| options.replication_factor_min);
                let minimum = usize::try_from(minimum).unwrap_or(0);
                let detail = format!("missing: the pin needs at least {}; see `ctl health`", count(minimum, "copy"));
                rows.resize(minimum.max(rows.len()), Row { result: Verdict::Missing, detail, ..unverified });
                Ok(rows)
            }
            Err(Failure::Api(error)) if error.code != Code::Unauthenticated => {
                Ok(vec![Row { detail: error.message, ..unverified }])
            }
            Err(failure) => Err(failure),
        }
    }

    /// Returns `None` unless all copies are complete, and were hashed recently enough.
    async fn hashed_earlier(&self, pin: &Pin, unverified: &Row) -> Outcome<Option<Vec<Row>>> {
        let Some(since) = self.hashed_since else { return Ok(None) };
        let request = StatusRequest { cid: pin.cid.clone(), local: false, former_holders: true };
        let peers = self.client.pins().status(request).await?.into_inner().peers;
        let is_holder = |peer: &&PeerStatus| {
            pin.allocations.contains(&peer.peer)
                || (pin.allocations.is_empty() && peer.status() != TrackerStatus::Remote)
        };
        let row = |peer: &PeerStatus| {
            let at = Timestamp::from(peer.verified?);
            (peer.status() == TrackerStatus::Pinned && at >= since).then(|| Row {
                peer: peer_label(&peer.peer, &peer.peername),
                result: Verdict::Complete,
                last_hashed: Some(at.to_string()),
                detail: "not read again".to_owned(),
                ..unverified.clone()
            })
        };
        let rows: Option<Vec<Row>> = peers.iter().filter(is_holder).map(row).collect();
        Ok(rows.filter(|rows| rows.len() >= pin.allocations.len().max(1)))
    }

    async fn hash(&self, cid: &Cid, unverified: &Row) -> Outcome<Vec<Row>> {
        let began = Timestamp::from_seconds(Timestamp::now().seconds);
        let mut replies = self.client.pins().verify(VerifyRequest { cid: cid.to_bytes() }).await?.into_inner();
        let mut latest = std::collections::HashMap::new();
        while let Some(reply) = replies.message().await? {
            latest.insert(reply.peer.clone(), reply);
        }

        let row = |reply: VerifyReply| {
            let copy = reply.verification.unwrap_or_default();
            let (result, detail) = match (copy.done, copy.missing, copy.repaired) {
                (false, ..) => (Verdict::NotVerified, format!("not verified: {}", reply.error)),
                (true, 0, 0) => (Verdict::Complete, String::new()),
                (true, 0, repaired) => (Verdict::Repaired, format!("{} repaired", count(repaired, "block"))),
                (true, missing, _) => (Verdict::Incomplete, format!("{} missing or damaged", count(missing, "block"))),
            };
            Row {
                size: unverified.size.or((copy.done && copy.missing == 0).then_some(copy.bytes)),
                peer: peer_label(&reply.peer, &reply.peername),
                result,
                last_hashed: copy.done.then(|| began.to_string()),
                detail,
                ..unverified.clone()
            }
        };
        Ok(latest.into_values().map(row).collect())
    }
}

fn peer_label(id: &[u8], name: &str) -> String {
    if name.is_empty() { peer_from_bytes(id).map(|id| id.to_string()).unwrap_or_default() } else { name.to_owned() }
}

/// Puts an apostrophe before what a spreadsheet would take for a formula, a number or a date.
fn as_text(text: String) -> String {
    let is_formula = text.trim_start().starts_with(['=', '+', '-', '@']) || text.starts_with(['\t', '\r']);
    let is_number = text.contains(|letter: char| letter.is_ascii_digit())
        && text.chars().all(|letter| letter.is_ascii_digit() || " .,:/-+eE%$".contains(letter));
    if is_formula || is_number { format!("'{text}") } else { text }
}
