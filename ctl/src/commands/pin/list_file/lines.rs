//! Lists with one pin on each line: plain ones, and the output of programs.

use std::fs::File;
use std::io;

use pinfold_common::content_address::{Content, to_cid};
use pinfold_common::model::pin::PinMode;

use super::{Entries, Entry, problem, significant_lines};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    /// `<address> <name>`
    Plain,
    /// `<cid> recursive <name>`
    KuboPins,
    /// `<cid> | <name> | PIN | Repl. Factor: …`
    ClusterPins,
    /// `<cid> | <name>:`, followed by a line for each peer.
    Statuses,
    /// A table for terminals, whose names may be shortened.
    Columns,
    /// `added <cid> <path>`. Contains the number of the last line with a folder that wraps the lines before it.
    Added { wrapped_until: u64 },
}

impl Listing {
    /// Recognises the output of a program.
    pub fn recognise(sample: &[(u64, String)], copy: &File) -> io::Result<Option<Listing>> {
        let Some((first_number, first)) = sample.first() else { return Ok(None) };
        let first_words: Vec<&str> = first.split_whitespace().take(2).collect();
        if first_words == ["CID", "COPIES"] {
            return Ok(Some(Listing::Columns));
        }
        if matches!(first_words[..], ["added", _]) {
            return Ok(Some(Listing::Added { wrapped_until: last_wrapper(copy)? }));
        }
        if cluster_pin(first).is_some() {
            return Ok(Some(Listing::ClusterPins));
        }
        if first.ends_with(':') && sample.get(1).is_some_and(|(_, line)| is_peer(line)) {
            return Ok(Some(Listing::Statuses));
        }

        let kubo_pins: Option<Vec<PinLine<'_>>> = sample.iter().map(|(_, line)| kubo_pin(line)).collect();
        let Some(kubo_pins) = kubo_pins else { return Ok(None) };
        let is_certain = kubo_pins.iter().any(|pin| pin.kind != "direct" || pin.name.is_empty());
        if !is_certain {
            let why = "\"direct\" may begin the name, or be the pin mode in the output of `ipfs pin ls`; use CSV \
                       with the first line cid,name";
            return Err(problem(*first_number, why));
        }
        Ok(Some(Listing::KuboPins))
    }

    pub fn description(self) -> &'static str {
        match self {
            Listing::Plain => "a list of CIDs with optional names",
            Listing::KuboPins => "the output of `ipfs pin ls`; indirect pins are left out",
            Listing::ClusterPins => "the output of a cluster's `pin ls`; only CIDs, names and modes are used",
            Listing::Statuses => "the output of a cluster's `status`; only CIDs and names are used",
            Listing::Columns => "a table of `ctl`; only CIDs are used, because tables shorten names",
            Listing::Added { .. } => "the output of `add`; only the roots are pinned",
        }
    }

    pub fn entries(self, copy: &File) -> io::Result<Entries<'_>> {
        let entry = move |line: io::Result<(u64, String)>| line.and_then(|(number, line)| self.entry(number, &line));
        Ok(Box::new(significant_lines(copy)?.map(entry).filter_map(Result::transpose)))
    }

    /// Returns `None` for a line that names nothing to pin.
    fn entry(self, number: u64, line: &str) -> io::Result<Option<Entry>> {
        let entry = |address: &str, name: &str, mode| Some(Entry { mode, ..Entry::new(number, address, name) });
        let unlike = |what: &str| problem(number, format!("unlike the first line, this is not a line of `{what}`"));
        let (first, rest) = first_word(line);
        Ok(match self {
            Listing::Plain if first.eq_ignore_ascii_case("cid") && rest.eq_ignore_ascii_case("name") => None,
            Listing::Plain if is_other_form(line) => {
                return Err(problem(number, "this line has another form than the first ones; use one file for each"));
            }
            Listing::Plain if names_other_content(first, rest) => {
                let why = "more than one CID; put each on its own line, or use CSV with the first line cid,name";
                return Err(problem(number, why));
            }
            Listing::Plain => entry(first, rest, None),
            Listing::KuboPins => match kubo_pin(line).ok_or_else(|| unlike("ipfs pin ls"))? {
                PinLine { kind: "indirect", .. } => None,
                PinLine { cid, kind, name } => entry(cid, name, (kind == "direct").then_some(PinMode::Direct)),
            },
            Listing::ClusterPins => match cluster_pin(line).ok_or_else(|| unlike("pin ls"))? {
                // The internal pins of sharded content.
                PinLine { kind: "SHARD-PIN" | "CLUSTERDAG-PIN" | "CLUSTERDAG-PIN-DIRECT", .. } => None,
                PinLine { cid, kind, name } => entry(cid, name, (kind == "PIN-DIRECT").then_some(PinMode::Direct)),
            },
            Listing::Statuses if is_peer(line) => None,
            Listing::Statuses => {
                let pin = line.strip_suffix(':').ok_or_else(|| unlike("status"))?;
                let (cid, name) = pin.split_once(" | ").unwrap_or((pin, ""));
                entry(cid.trim(), name, None)
            }
            Listing::Columns if first == "CID" => None,
            Listing::Columns => entry(first, "", None),
            Listing::Added { wrapped_until } => match added(line).ok_or_else(|| unlike("add"))? {
                (_, path) if !path.is_empty() && (path.contains('/') || number < wrapped_until) => None,
                // Standard input is named after its CID.
                (cid, path) => entry(cid, if path == cid { "" } else { path }, None),
            },
        })
    }
}

/// Splits a line after its first word, and trims both parts.
fn first_word(line: &str) -> (&str, &str) {
    let line = line.trim();
    line.split_once(char::is_whitespace).map_or((line, ""), |(first, rest)| (first, rest.trim_start()))
}

/// Whether a name in a plain list is more likely something else.
fn is_other_form(line: &str) -> bool {
    let name = first_word(line).1;
    name.contains("Repl. Factor:") || ["recursive", "indirect"].contains(&name) || name.contains('\t')
}

/// Whether the name consists only of CIDs, and not just of that of its own pin.
fn names_other_content(address: &str, name: &str) -> bool {
    let cids: Result<Vec<_>, _> = name.split_whitespace().map(to_cid).collect();
    cids.is_ok_and(|cids| cids.into_iter().any(|cid| to_cid(address).ok() != Some(cid)))
}

/// A line in the output of `pin ls`.
struct PinLine<'a> {
    cid: &'a str,
    /// The type of the pin, as the program writes it.
    kind: &'a str,
    name: &'a str,
}

fn kubo_pin(line: &str) -> Option<PinLine<'_>> {
    let (cid, rest) = line.trim().split_once(' ')?;
    let (kind, name) = rest.split_once(' ').unwrap_or((rest, ""));
    let is_pin = ["recursive", "direct", "indirect"].contains(&kind) && Content::parse(cid).is_ok();
    is_pin.then_some(PinLine { cid, kind, name })
}

/// The name may contain bars too.
fn cluster_pin(line: &str) -> Option<PinLine<'_>> {
    let (start, _) = line.rsplit_once(" | Repl. Factor: ")?;
    let (cid, rest) = start.split_once(" | ")?;
    let (name, kind) = rest.rsplit_once(" | ")?;
    Some(PinLine { cid: cid.trim(), kind, name })
}

fn is_peer(line: &str) -> bool {
    line.trim_start().starts_with("> ")
}

/// Returns the CID and the path.
fn added(line: &str) -> Option<(&str, &str)> {
    line.trim().strip_prefix("added ").map(first_word)
}

/// Returns the number of the last line without a path. Fails if the output ends before its root.
fn last_wrapper(copy: &File) -> io::Result<u64> {
    let mut wrapper = 0;
    let mut unfinished = None;
    for line in significant_lines(copy)? {
        let (number, line) = line?;
        let Some((_, path)) = added(&line) else { continue };
        if path.is_empty() {
            wrapper = number;
        }
        unfinished = path.contains('/').then_some(number);
    }
    match unfinished {
        Some(number) => Err(problem(number, "this output of `add` ends before its root")),
        None => Ok(wrapper),
    }
}
