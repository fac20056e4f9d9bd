//! Formats the output of the commands as JSON, or as text like `ipfs-cluster-ctl`. Data goes to stdout, everything else
//! to stderr.
//!
//! Names and error messages may come from other users and peers, and contain control characters that hide or forge
//! output. On a terminal, `ctl` therefore shows these characters as escapes such as `\u{1b}`, or `\u001b` in JSON.

mod failure;
mod lists;
mod style;
mod table;

use std::borrow::Cow;
use std::fmt::{Display, Write as _};
use std::io::{IsTerminal as _, Write as _};

use pinfold_common::formats::departure::{self, DepartureJson};
use pinfold_common::formats::json::{ErrorJson, IdJson, PinSource, PinWriter, StatusWriter, to_go_json};
use pinfold_common::ids;
use pinfold_common::machine::terminal::is_harmful;
use pinfold_common::model::pin::{Pin, PinMode};
use pinfold_common::model::privacy::is_private;
use pinfold_common::model::status::{TrackerStatus, reason_name};
use pinfold_common::time::Timestamp;
use pinfold_proto::{api, types};
use serde::Serialize;

use crate::cli::Encoding;
use crate::client::{Failure, Outcome};

pub use lists::{List, Peers, Pins, Statuses, disk_cell, disk_text};
pub use pinfold_common::model::phrases::{copies, count, needs_approval, relative_text};
pub use pinfold_common::size::{number_text, size_text};
pub use style::{Style, set_style, style};
pub use table::{Cell, Table, Tone};

/// Writes text to stdout.
pub fn print(text: &str) -> Outcome {
    print_exactly(&if std::io::stdout().is_terminal() { visible(text) } else { Cow::Borrowed(text) })
}

/// Writes a message for the user to stderr, as a line of its own. Ignores errors, because a command can do its work
/// even if nobody reads its messages.
pub fn note(message: impl Display) {
    let message = message.to_string();
    let text = if std::io::stderr().is_terminal() { visible(&message) } else { Cow::Borrowed(message.as_str()) };
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Escapes all control characters except line breaks, and the characters that reverse the direction of text.
pub fn visible(text: &str) -> Cow<'_, str> {
    escape(text, |letter| letter.escape_default().collect())
}

/// Like [`visible`], but with the escapes of JSON. They do not change the values in a document.
fn visible_json(documents: &str) -> Cow<'_, str> {
    escape(documents, |letter| format!("\\u{:04x}", u32::from(letter)))
}

fn escape(text: &str, escaped_form: impl Fn(char) -> String) -> Cow<'_, str> {
    let is_harmful = |letter: char| letter != '\n' && is_harmful(letter);
    if !text.contains(is_harmful) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for letter in text.chars() {
        match is_harmful(letter) {
            true => escaped.push_str(&escaped_form(letter)),
            false => escaped.push(letter),
        }
    }
    Cow::Owned(escaped)
}

/// Escapes line breaks, so that a name cannot look like several lines of output.
pub fn one_line(name: &str) -> String {
    name.replace('\n', "\\n")
}

/// Writes to stdout. A closed pipe, as in `ctl pin ls | head`, ends the command without an error.
fn print_exactly(text: &str) -> Outcome {
    match std::io::stdout().lock().write_all(text.as_bytes()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Err(Failure::Exit(0)),
        Err(error) => Err(Failure::local("writing output", error)),
        Ok(()) => Ok(()),
    }
}

pub fn print_json(value: &impl Serialize) -> Outcome {
    print_document(&to_go_json(value))
}

/// Prints one document for each value.
pub fn print_all_json(values: &[impl Serialize]) -> Outcome {
    let style = style();
    print_json_text(&values.iter().map(|value| style.json(&to_go_json(value))).collect::<String>())
}

/// Prints a JSON document, which must be compact and end with a newline.
fn print_document(document: &[u8]) -> Outcome {
    print_json_text(&style().json(document))
}

/// Writes formatted JSON documents to stdout.
pub fn print_json_text(documents: &str) -> Outcome {
    let is_terminal = std::io::stdout().is_terminal();
    print_exactly(&if is_terminal { visible_json(documents) } else { Cow::Borrowed(documents) })
}

/// Prints the result of `drain` and `undrain`.
pub fn print_departure(encoding: Encoding, peer: &str, departure: &types::Departure) -> Outcome {
    match encoding {
        Encoding::Json => print_json(&DepartureJson::new(departure)),
        Encoding::Text => print(&format!("{peer} | {}\n", departure::text(departure))),
    }
}

/// Prints the progress of a removal. JSON goes to stdout, and text to stderr, because `ipfs-cluster-ctl peers rm`
/// prints nothing to stdout.
pub fn print_removal(encoding: Encoding, peer: &str, departure: &types::Departure) -> Outcome {
    match encoding {
        Encoding::Json => print_json(&DepartureJson::new(departure)),
        Encoding::Text => {
            note(format_args!("{peer} | {}", departure::text(departure)));
            Ok(())
        }
    }
}

pub fn print_peer(encoding: Encoding, peer: &api::PeerId) -> Outcome {
    let json = IdJson::try_from(peer)?;
    match encoding {
        Encoding::Json => print_json(&json),
        Encoding::Text => print(&peer_text(&json, peer, style())),
    }
}

fn peer_text(peer: &IdJson, record: &api::PeerId, style: Style) -> String {
    let nothing = api::PeerId::default();
    // `record` has additional fields, which `ipfs-cluster-ctl` does not print.
    let record = if style == Style::Original { &nothing } else { record };
    let departure = match &record.departure {
        None => String::new(),
        Some(departure) if departure.removing => format!("  > Being removed: {}\n", departure::text(departure)),
        Some(departure) => format!("  > Draining: {}\n", departure::text(departure)),
    };
    if !peer.error.is_empty() {
        let name = if record.peername.is_empty() { String::new() } else { format!("  > Name: {}\n", record.peername) };
        return format!("{} | ERROR: {}\n{name}{departure}", peer.id, peer.error);
    }
    let others = peer.cluster_peers.as_ref().map_or(0, |peers| peers.len().saturating_sub(1));
    let mut text = format!("{} | {} | Sees {others} other peers\n", peer.id, peer.peername);
    if !record.role.is_empty() {
        let _ = writeln!(text, "  > Role: {}", record.role);
    }
    if !record.zone.is_empty() {
        let _ = writeln!(text, "  > Zone: {}", one_line(&record.zone));
    }
    if record.disk.is_some() || record.witness {
        let _ = writeln!(text, "  > Disk: {}", disk_text(record.disk, record.witness));
    }
    text.push_str(&departure);
    let _ = writeln!(text, "  > Addresses:");
    for address in sorted(&peer.addresses) {
        let _ = writeln!(text, "    - {address}");
    }
    if peer.ipfs.error.is_empty() {
        let _ = writeln!(text, "  > IPFS: {}", peer.ipfs.id.as_deref().unwrap_or_default());
        for address in sorted(&peer.ipfs.addresses) {
            let _ = writeln!(text, "    - {address}");
        }
    } else {
        let _ = writeln!(text, "  > IPFS ERROR: {}", peer.ipfs.error);
    }
    if !record.gateway.is_empty() {
        let _ = writeln!(text, "  > IPFS gateway: {}", record.gateway);
    }
    text
}

fn sorted(list: &Option<Vec<String>>) -> Vec<&String> {
    let mut list: Vec<&String> = list.iter().flatten().collect();
    list.sort();
    list
}

pub fn print_status(encoding: Encoding, info: &api::GlobalPinInfo) -> Outcome {
    match encoding {
        Encoding::Json => {
            let mut json = Vec::new();
            StatusWriter::default().append(&mut json, info)?;
            print_document(&json)
        }
        Encoding::Text => print(&status_text(info, style())?),
    }
}

fn status_text(info: &api::GlobalPinInfo, style: Style) -> Outcome<String> {
    let cid = ids::cid_from_bytes(&info.cid)?.to_string();
    let mut text = cid.clone();
    let name = if info.name.is_empty() && style != Style::Original { &info.file_name } else { &info.name };
    if !name.is_empty() {
        let _ = write!(text, " | {}", one_line(name));
    }
    text.push_str(":\n");
    for peer in &info.peers {
        let name = match peer.peername.as_str() {
            "" => ids::peer_from_bytes(&peer.peer)?.to_string(),
            name => name.to_owned(),
        };
        let status = TrackerStatus::from_proto(peer.status);
        let _ = write!(text, "    > {name:<20} : {}", status.name().to_uppercase());
        if !peer.error.is_empty() {
            let _ = write!(text, ": {}", one_line(&peer.error));
        }
        let time = peer.timestamp.map(Timestamp::from).unwrap_or_default();
        let _ = write!(text, " | {time} | Attempts: {} | Priority: {}", peer.attempt_count, peer.priority);
        if style == Style::Original {
            text.push('\n');
            continue;
        }
        let reason = reason_name(types::Reason::try_from(peer.reason).unwrap_or_default());
        if !reason.is_empty() {
            let _ = write!(text, " | Reason: {reason}");
        }
        if peer.blocks > 0 && status == TrackerStatus::Pinning {
            let _ = write!(text, " | {}", count(peer.blocks, "block"));
        }
        if needs_approval(peer) {
            let _ = write!(text, " | To unpin it: ctl approve {cid}");
        }
        text.push('\n');
    }
    Ok(text)
}

pub fn print_pin(encoding: Encoding, pin: types::Pin, source: PinSource<'_>) -> Outcome {
    print_pin_as_versions(encoding, pin, source, &[])
}

fn print_pin_as_versions(encoding: Encoding, pin: types::Pin, source: PinSource<'_>, versions: &[String]) -> Outcome {
    match encoding {
        Encoding::Json => {
            let mut json = Vec::new();
            PinWriter::default().append(&mut json, &pin, source)?;
            if !versions.is_empty() {
                json.truncate(json.len() - b"}\n".len());
                json.extend_from_slice(format!(",\"versions\":{}}}\n", serde_json::json!(versions)).as_bytes());
            }
            print_document(&json)
        }
        Encoding::Text if is_original() => print(&pin_text(&Pin::try_from(pin)?, Style::Original)),
        Encoding::Text => {
            let size = pinfold_common::model::phrases::pin_size(&pin);
            let owners = pinfold_common::model::phrases::owners(&pin);
            let owners = if owners.is_empty() { owners } else { format!(" | Owners: {owners}") };
            let privacy = if is_private(&pin) { " | Private" } else { "" };
            let versions =
                if versions.is_empty() { String::new() } else { format!(" | Versions: {}", versions.join(", ")) };
            let line = pin_text(&Pin::try_from(pin)?, Style::Plain);
            print(&format!("{} | Size: {size}{owners}{privacy}{versions}\n", line.trim_end()))
        }
    }
}

/// The line that `pin ls` prints for a pin.
fn pin_text(pin: &Pin, style: Style) -> String {
    let options = &pin.options;
    let direct = if pin.mode() == PinMode::Direct { "-DIRECT" } else { "" };
    let name = one_line(&options.name);
    let kind = pin.kind.name().to_uppercase();
    let mut text = format!("{} | {name} | {kind}{direct} | ", pin.cid);
    if options.is_everywhere() {
        text.push_str("Repl. Factor: -1 | Allocations: [everywhere] | ");
    } else {
        let mut peers: Vec<String> = pin.allocations.iter().map(ToString::to_string).collect();
        peers.sort();
        let min = options.replication_factor_min;
        let max = options.replication_factor_max;
        let _ = write!(text, "Repl. Factor: {min}--{max} | Allocations: [{}] | ", peers.join(" "));
    }
    match pin.max_depth {
        -1 => text.push_str("Recursive"),
        0 => text.push_str("Direct"),
        depth => {
            let _ = write!(text, "Recursive-{depth}");
        }
    }
    let metadata = if options.metadata.is_empty() { "no" } else { "yes" };
    let zone = if style == Style::Original { "" } else { " UTC" };
    let date = |time: Timestamp, unset: &str| match time.is_unset() {
        true => unset.to_owned(),
        false => time.truncated().to_string().replace('T', " ").replace('Z', zone),
    };
    let expires = date(options.expire_at, "∞");
    let added = date(pin.timestamp, "unknown");
    let _ = writeln!(text, " | Metadata: {metadata} | Exp: {expires} | Added: {added}");
    text
}

/// Prints a failure, and returns the exit code.
///
/// Errors go to standard error. Those of the API have the form of `ipfs-cluster-ctl`, on standard output, only where
/// programs expect that: in JSON, and under the names of IPFS Cluster's programs.
pub fn report(encoding: Encoding, stdout: Stdout, failure: &Failure) -> u8 {
    let print_api_error = |code: u16, message: &str, sentences: String| {
        let text = format!("An error occurred:\n  Code: {code}\n  Message: {message}");
        let json = ErrorJson { code, message: message.to_owned() };
        // Ignore errors while printing, because the command has already failed.
        match (encoding, stdout) {
            (Encoding::Text, Stdout::Results) if is_original() => {
                let _ = print(&format!("{text}\n"));
            }
            (Encoding::Text, Stdout::Content) if is_original() => note(text),
            (Encoding::Text, Stdout::Results | Stdout::Content) => note(sentences),
            (Encoding::Json, Stdout::Results) => {
                let _ = print_json(&json);
            }
            (Encoding::Json, Stdout::Content) => note(String::from_utf8_lossy(&to_go_json(&json)).trim_end()),
        }
    };
    match failure {
        Failure::Local { .. } => {
            note(failure);
            1
        }
        Failure::Network(message) => {
            print_api_error(0, message, failure::unreachable(message));
            1
        }
        Failure::Api(error) | Failure::Broken(error) => {
            print_api_error(error.code.http(), &error.message, failure::refused(error));
            2
        }
        Failure::WaitTimedOut => {
            note(failure);
            62
        }
        Failure::Exit(code) => *code,
    }
}

/// What a command writes to standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stdout {
    Results,
    /// A file or an export, which an error message would damage.
    Content,
}

/// Whether the program runs under the name of one of IPFS Cluster's programs.
pub fn is_original() -> bool {
    style() == Style::Original
}

/// Returns the beginning of a sentence about unpin operations that need an operator's approval, such as "2 unpins
/// wait".
pub fn waiting_unpins(number: u64) -> String {
    format!("{} {}", count(number, "unpin"), if number == 1 { "waits" } else { "wait" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pinfold_common::model::pin::{PinOptions, PinType};

    #[test]
    fn pin_ls_prints_the_line_of_ipfs_cluster_ctl() {
        let pin = Pin {
            cid: ids::parse_cid("QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG").unwrap(),
            kind: PinType::Data,
            max_depth: -1,
            options: PinOptions {
                replication_factor_min: -1,
                replication_factor_max: -1,
                name: "n".to_owned(),
                ..PinOptions::default()
            },
            allocations: Vec::new(),
            leaving: Vec::new(),
            reference: None,
            timestamp: Timestamp::parse("2026-01-02T03:04:05Z").unwrap(),
            revision: 1,
            owners: Vec::new(),
            owner_options: Vec::new(),
            stored: false,
            file_name: String::new(),
            measured: false,
            size_bytes: 0,
            asks_network: false,
        };
        assert_eq!(
            pin_text(&pin, Style::Original),
            "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG | n | PIN | Repl. Factor: -1 | Allocations: [everywhere] | \
             Recursive | Metadata: no | Exp: ∞ | Added: 2026-01-02 03:04:05\n"
        );
        assert!(pin_text(&pin, Style::Plain).ends_with("| Exp: ∞ | Added: 2026-01-02 03:04:05 UTC\n"));
    }

    #[test]
    fn control_characters_are_escaped_except_line_breaks() {
        assert_eq!(visible("a\u{1b}[2Jb\r\u{7}\u{9b}\u{202e}\n"), "a\\u{1b}[2Jb\\r\\u{7}\\u{9b}\\u{202e}\n");
        assert!(matches!(visible("Grüße, \u{4e16}\u{754c} ∞\n"), Cow::Borrowed(_)));
        assert_eq!(visible_json("{\"a\":\"\u{9b}\u{202e}\"}\n"), "{\"a\":\"\\u009b\\u202e\"}\n");
        assert_eq!(one_line("a\nb"), "a\\nb");
    }
}
