//! Describes names to people and programs, in the same way in `ctl`, the REST API and the web page.

use pinfold_proto::types::{Following, MirrorPart, Name, NameVersion, Time};
use serde_json::{Value, json};

use crate::ids::{cid_from_bytes, peer_from_bytes, peer_id_base36};
use crate::model::phrases::{count, relative_text};
use crate::size::{number_text, size_text};
use crate::time::Timestamp;

pub fn cid(bytes: &[u8]) -> String {
    cid_from_bytes(bytes).map(|cid| cid.to_string()).unwrap_or_default()
}

/// Returns `/ipns/<key>`. `None` if the name follows another one.
pub fn link(name: &Name) -> Option<String> {
    Some(format!("/ipns/{}", peer_id_base36(&peer_from_bytes(&name.id).ok()?)))
}

/// The URL of a name at a gateway. `None` if it is private, or if the gateway is reached by an IP address, which has
/// no subdomains.
pub fn url(name: &Name, gateway: &str) -> Option<String> {
    let (scheme, authority) = gateway.split_once("://").filter(|_| !name.private && !super::is_tree(&name.name))?;
    let (host, port) = authority.rfind(':').map_or((authority, ""), |at| authority.split_at(at));
    match (host, name.domains.first(), link(name)) {
        ("localhost", ..) => Some(format!("{scheme}://{}.localhost{port}/", name.name)),
        (_, Some(domain), _) => Some(format!("{scheme}://{domain}{port}/")),
        (_, None, link) => link.map(|link| format!("{gateway}{link}/")),
    }
}

/// The URL of a preview. At a gateway without subdomains, it is served as plain content.
pub fn preview_url(name: &Name, preview: &[u8], gateway: &str, has_subdomains: bool) -> String {
    match gateway.split_once("://") {
        Some((scheme, host)) if has_subdomains || host.split(':').next() == Some("localhost") => {
            format!("{scheme}://{}.{host}/", super::preview_label(&name.name, preview))
        }
        _ => format!("{gateway}/ipfs/{}/", cid(preview)),
    }
}

pub fn kind(name: &Name) -> &'static str {
    match (&name.mirroring, &name.following, &name.sharing) {
        (Some(_), ..) => "mirror",
        (None, Some(_), _) => "followed",
        (None, None, Some(_)) => "shared list",
        (None, None, None) if super::is_tree(&name.name) => "mutable files",
        (None, None, None) => "published",
    }
}

pub fn ago(time: Option<Time>, now: Timestamp) -> String {
    let Some(time) = time else { return "never".to_owned() };
    // The time is shown as past, even if the clocks differ.
    let offset_seconds = (time.seconds - now.seconds).min(-1);
    relative_text(offset_seconds.saturating_mul(1000))
}

/// Says when a followed name was last checked, and what came of it.
pub fn following(following: &Following, now: Timestamp) -> String {
    let path = &following.path;
    let checked = ago(following.checked, now);
    match (following.checked, following.problem.as_str()) {
        (None, _) => format!("Follows {path}, which has not been checked yet."),
        (Some(_), "") => format!("Follows {path}, last checked {checked}."),
        (Some(_), problem) => format!("Follows {path}, last checked {checked}: {problem}. Nothing was unpinned."),
    }
}

pub fn part(part: &MirrorPart) -> String {
    let own = size_text(part.bytes);
    let all = size_text(part.list_bytes);
    let pins = count(part.list_pins, "pin");
    let whole = if part.list_parts == 0 { pins } else { format!("{} of {pins}", count(part.list_parts, "part")) };
    let mut text = if part.pins > part.list_pins.max(part.list_parts) {
        format!(
            "Keeps {} of an earlier list, with {own}. The new list has {whole}, with {all}.",
            count(part.pins, "part")
        )
    } else {
        format!("Keeps {} of {whole}, with {own} of {all}.", number_text(part.pins))
    };
    if part.held_removals > 0 {
        text.push_str(&format!(" Also keeps {} of earlier lists.", count(part.held_removals, "pin")));
    }
    if part.unread_folders > 0 {
        let large = count(part.unread_folders, "large item");
        text.push_str(&format!(" Waits for the first blocks of {large}, to split folders into parts."));
    }
    if part.too_large > 0 {
        let large = count(part.too_large, "item");
        text.push_str(&format!(" The space is too small for {large} that cannot be split, such as a file."));
    }
    text
}

pub fn has_problem(name: &Name) -> bool {
    !warnings(name).is_empty() || name.following.as_ref().is_some_and(|following| !following.problem.is_empty())
}

/// What the owner of a name should know or do, in sentences.
pub fn warnings(name: &Name) -> Vec<String> {
    let label = &name.name;
    let mut warnings = Vec::new();
    if name.orphaned {
        warnings.push(format!(
            "Its owner has been removed, so it gets no new versions by itself. Run `ctl name rm {label}`, or `ctl name \
             set {label} --give-back` for a new user {}.",
            name.owner
        ));
    } else if name.paused {
        warnings.push("It is not looked up while its owner is suspended.".to_owned());
    }
    if !name.id.is_empty() && !name.has_key {
        warnings.push(format!(
            "The IPNS key is missing, because the backup had no keys. Run `ctl name key import {label} <file>`, or `ctl \
             name key renew {label}` for a new IPNS name."
        ));
    }
    if let Some(problem) = share_problem(name) {
        warnings.push(format!(
            "The link keeps its old list for now: {problem}. `ctl import mirror {}` brings its pins back, and `ctl \
             share {label} --force` replaces it.",
            link(name).unwrap_or_default()
        ));
    }
    let Some(part) = name.mirroring.as_ref().and_then(|mirroring| mirroring.part.as_ref()) else { return warnings };
    if part.held_removals > 0 {
        let pins = count(part.held_removals, "pin");
        let why = if part.lacks_room { ", and what is new does not fit beside the old" } else { "" };
        let until = format!("They stay until you run `ctl name approve {label}`");
        let otherwise = if part.lacks_room { ", or give the mirror more space" } else { "" };
        warnings.push(format!("The list would remove {pins}{why}. {until}{otherwise}."));
    }
    if !part.problem.is_empty() {
        warnings.push(format!("The list is not mirrored in full: {}.", part.problem.trim_end_matches('.')));
    }
    warnings
}

fn share_problem(name: &Name) -> Option<&str> {
    let sharing = name.sharing.as_ref().filter(|sharing| sharing.is_taking_over)?;
    Some(if sharing.problem.is_empty() { "the cluster is looking for it" } else { &sharing.problem })
}

/// The JSON never contains the key.
pub fn to_json(name: &Name) -> Value {
    let time = |time: Option<Time>| time.map(|time| Timestamp::from(time).truncated());
    let version = |version: &NameVersion| {
        json!({
            "version": version.number, "cid": cid(&version.cid), "time": time(version.time), "user": version.user,
            "size": version.size_bytes, "kept": version.kept, "message": version.message,
            "restores": (version.restores != 0).then_some(version.restores), "edited": version.burst.is_some(),
        })
    };
    let following = name.following.as_ref().map(|following| {
        json!({
            "path": following.path, "max_size": following.max_size_bytes, "interval": following.interval_seconds,
            "checked": time(following.checked), "resolved": time(following.resolved), "problem": following.problem,
        })
    });
    let mirror = name.mirroring.as_ref().map(|mirroring| {
        let part = mirroring.part.clone().unwrap_or_default();
        json!({
            "space": mirroring.space_bytes, "list_pins": part.list_pins, "list_size": part.list_bytes, "pins": part.pins,
            "size": part.bytes, "held_removals": part.held_removals, "problem": part.problem,
            "list_parts": part.list_parts, "too_large": part.too_large,
        })
    });
    json!({
        "name": name.name, "owner": name.owner, "cid": name.versions.first().map(|current| cid(&current.cid)),
        "pending": name.pending.as_ref().map(version), "versions": name.versions.iter().map(version).collect::<Vec<_>>(),
        "keep": name.keep, "replication_factor_min": name.replication_factor_min,
        "replication_factor_max": name.replication_factor_max, "domains": name.domains, "ipns": link(name),
        "has_key": name.has_key, "sequence": name.sequence, "ttl": name.ttl_seconds, "following": following,
        "filters": name.sharing.as_ref().map(|sharing| &sharing.filters), "mirror": mirror, "site": name.site,
        "previews": name.previews.iter().map(version).collect::<Vec<_>>(), "warnings": name.warnings,
        "share_problem": share_problem(name), "private": name.private,
    })
}
