//! Finds the members that the words of `ctl health --without` stand for. Contains only pure functions.

use std::collections::BTreeSet;

use pinfold_common::ids::{parse_peer_id, shorten};
use pinfold_common::{Error, Result};

use super::outages::Member;

/// Maximum number of words in one request.
const MAX_WORDS: usize = 1000;
/// Maximum number of names that an error lists.
const MAX_LISTED: usize = 20;

/// Returns positions in `members`. A word stands for all that it matches, as peer, machine or zone, because leaving
/// one of them out could make a stop look safe.
pub fn select(members: &[Member], words: &[String]) -> Result<Vec<usize>> {
    if words.len() > MAX_WORDS {
        return Err(Error::invalid(format!("without: {} names given, at most {MAX_WORDS} allowed", words.len())));
    }
    let mut selected = BTreeSet::new();
    for word in words.iter().map(|word| word.trim()) {
        let id = parse_peer_id(word).map(|peer| peer.to_bytes()).ok();
        let is_meant = |Member { placed, .. }: &Member| {
            let names = [&placed.peername, &placed.machine, &placed.zone];
            !word.is_empty() && names.iter().any(|name| *name == word) || id.as_ref() == Some(&placed.peer_id)
        };
        let meant: Vec<usize> = (0..members.len()).filter(|at| is_meant(&members[*at])).collect();
        if meant.is_empty() {
            return Err(unknown(members, word));
        }
        selected.extend(meant);
    }
    Ok(selected.into_iter().collect())
}

fn unknown(members: &[Member], word: &str) -> Error {
    let names =
        members.iter().flat_map(|member| [&member.placed.peername, &member.placed.machine, &member.placed.zone]);
    let names: BTreeSet<&String> = names.filter(|name| !name.is_empty()).collect();
    let mut listed: Vec<String> = names.iter().take(MAX_LISTED).map(|name| shorten(name)).collect();
    if names.len() > MAX_LISTED {
        listed.push("…".to_owned());
    }
    let word = shorten(word);
    Error::invalid(format!(
        "without: {word:?} is no peer, machine or zone of this cluster, which has {}",
        listed.join(", ")
    ))
}
