//! The settings of names, with their defaults and limits. Contains only pure functions.

use pinfold_common::ids::{cid_from_bytes, optional_cid, peer_from_bytes};
use pinfold_common::model::factors::Factors;
use pinfold_common::model::names::{self, DEFAULT_KEEP, current, key, parse_followed, pinned, text};
use pinfold_common::model::pin::MAX_USER_BYTES;
use pinfold_common::model::pin_filter::Condition;
use pinfold_common::{Code, Error, Result, domain};
use pinfold_proto::types::{ConfigureName, Following, Name, PublishSettings, Requester, Sharing};
use prost::Message as _;

use crate::pinset::names::Names;
use crate::pinset::owners::restricted_user;

/// Number of versions in the history.
pub const MAX_VERSIONS: u32 = 50;

/// Lists change often, and a mirror must still find the one that it has resolved.
const KEPT_LISTS: u32 = 10;
const DEFAULT_TTL_SECONDS: u32 = 60;
const DEFAULT_INTERVAL_SECONDS: u32 = 300;
const MAX_SECONDS: u32 = 24 * 3600;
/// For all names together. Each domain needs a certificate.
const MAX_DOMAINS: usize = 100;
const MAX_FILTER_BYTES: usize = 1024;
/// Maximum size of a name from a backup.
const MAX_SAVED_BYTES: usize = 256 * 1024;

pub fn new_name(name: &str, owner: &str, key: &[u8]) -> Result<Name> {
    Ok(Name {
        name: name.to_owned(),
        owner: owner.to_owned(),
        keep: DEFAULT_KEEP,
        ttl_seconds: DEFAULT_TTL_SECONDS,
        id: key::id(key)?.to_bytes(),
        key: key.to_vec(),
        ..Name::default()
    })
}

pub fn configure(
    name: &mut Name,
    request: &ConfigureName,
    others: &Names,
    requester: Option<&Requester>,
    new_key: &[u8],
) -> Result<()> {
    let adds_domain = request.add_domains.iter().any(|added| !name.domains.contains(&domain::canonical(added.trim())));
    let needs_admin = adds_domain || request.sharing.is_some() || request.mirror_space_bytes.is_some();
    if needs_admin && restricted_user(requester).is_some() {
        return Err(Error::new(
            Code::PermissionDenied,
            "only administrators can add domains, share pins and mirror them",
        ));
    }

    // Only administrators can change an orphan.
    if name.orphaned && request.give_back {
        name.orphaned = false;
        avoid_taken_key_name(name, others);
    }
    set_source(name, request)?;
    name.keep = request.keep.unwrap_or(name.keep);
    // Any other number shows by itself that it was chosen.
    name.is_keep_chosen = request.keep.map_or(name.is_keep_chosen, |keep| keep == DEFAULT_KEEP);
    name.site = request.site.unwrap_or(name.site);
    name.private = request.private.unwrap_or(name.private);
    if let Some(waiting) =
        name.pending.as_mut().and_then(|pending| pending.settings.as_mut()).filter(|_| request.private.is_some())
    {
        waiting.private = None;
    }
    if request.remove_previews {
        name.previews.clear();
    }
    if request.remove_versions || request.purge {
        names::check_published(name)?;
        name.versions.truncate(1);
    }
    name.ttl_seconds = request.ttl_seconds.unwrap_or(name.ttl_seconds);
    name.replication_factor_min = request.replication_factor_min.unwrap_or(name.replication_factor_min);
    name.replication_factor_max = request.replication_factor_max.unwrap_or(name.replication_factor_max);

    for domain in &request.remove_domains {
        let domain = domain::parse(domain)?;
        name.domains.retain(|own| *own != domain);
    }
    for domain in &request.add_domains {
        name.domains.push(domain::parse(domain)?);
    }
    name.domains.sort();
    name.domains.dedup();

    if let Some(key_name) = &request.key_name {
        set_key_name(name, key_name, others)?;
    }
    if let Some(key) = &request.key {
        if name.following.is_some() {
            return Err(Error::rejected(format!("{} follows another name, so it has no key", name.name)));
        }
        let had_key = !name.key.is_empty();
        name.key = if key.is_empty() { new_key.to_vec() } else { key.clone() };
        let old_id = std::mem::replace(&mut name.id, key::id(&name.key)?.to_bytes());
        // The lists so far must not appear under the link of an imported key.
        if let Some(sharing) = name.sharing.as_mut().filter(|_| !key.is_empty() && (old_id != name.id || !had_key)) {
            sharing.is_taking_over = true;
            name.versions.clear();
            name.pending = None;
        }
    }
    if let Some(sharing) = name.sharing.as_mut().filter(|_| request.replace_list && request.sharing.is_some()) {
        sharing.is_taking_over = false;
        sharing.problem.clear();
        name.pending = None;
    }
    if optional_cid(&request.approve_list)?.is_some() {
        let no_mirror = Error::rejected(format!("{} is no mirror", name.name));
        name.mirroring.as_mut().ok_or(no_mirror)?.approved.clone_from(&request.approve_list);
    }
    check(name, others)
}

fn set_key_name(name: &mut Name, key_name: &str, all: &Names) -> Result<()> {
    key::check_name(key_name)?;
    if other_keys(name, all).any(|other| other.owner == name.owner && key::name_of(other) == key_name) {
        return Err(key::exists(key_name));
    }
    // Without a key name, such a label would make this the default key.
    let is_label = key_name == name.name && !key_name.starts_with(&key::default_label(&name.owner));
    name.key_name = if is_label { String::new() } else { key_name.to_owned() };
    Ok(())
}

/// For a key that is new, or comes back to its owner. It must not take the place of another key, so it may have to go by
/// its label instead of its key name, or by its label with a number.
pub fn avoid_taken_key_name(name: &mut Name, all: &Names) {
    let displaces = |name: &Name| {
        other_keys(name, all).any(|other| {
            // Keys without an owner are listed beside those of each user.
            let is_beside = other.owner == name.owner || other.owner.is_empty() || name.owner.is_empty();
            if key::is_default(name) {
                other.owner == name.owner && key::is_default(other)
            } else {
                is_beside && key::name_of(other) == key::name_of(name)
            }
        })
    };
    if displaces(name) {
        name.key_name.clear();
    }
    let mut number = 1;
    while displaces(name) {
        number += 1;
        name.key_name = format!("{}-{number}", name.name);
    }
}

fn other_keys<'a>(name: &'a Name, all: &'a Names) -> impl Iterator<Item = &'a Name> {
    let has_key = |other: &&Name| !other.removed && !other.orphaned && !names::is_tree(&other.name);
    all.values().map(AsRef::as_ref).filter(|other: &&Name| other.name != name.name).filter(has_key)
}

/// Applies the settings that have waited for a version. Leaves out domains that have become unavailable since.
pub fn apply_accepted(name: &mut Name, asked: &PublishSettings, others: &Names) {
    let without_domains = PublishSettings { add_domains: Vec::new(), ..asked.clone() };
    for settings in [asked, &without_domains] {
        let mut configured = name.clone();
        if configure(&mut configured, &names::configuration(&name.name, settings), others, None, &[]).is_ok() {
            *name = configured;
            return;
        }
    }
}

/// Sets where the versions come from. A name keeps its kind, so that nobody replaces a website by mistake.
fn set_source(name: &mut Name, request: &ConfigureName) -> Result<()> {
    let follows = request.following.is_some();
    let shares = request.sharing.is_some();
    let mirrors = request.mirror_space_bytes.is_some();
    if !follows && !shares && !mirrors {
        return Ok(());
    }
    let is_valid = if follows { !shares } else { !mirrors };
    if !is_valid {
        return Err(Error::invalid("a name can either follow another one, also as a mirror, or share pins"));
    }

    let is_new = name.revision == 0;
    let is_same_kind =
        follows == name.following.is_some() && shares == name.sharing.is_some() && mirrors == name.mirroring.is_some();
    // `ctl name key import` creates such a name.
    let has_only_key = names::check_published(name).is_ok() && pinned(name).next().is_none();
    let becomes_share = shares && !is_new && has_only_key;
    if !is_new && !is_same_kind && !becomes_share {
        return Err(Error::rejected(format!(
            "{} exists already ({}); choose another name",
            name.name,
            text::kind(name)
        )));
    }
    if let Some(asked) = &request.sharing {
        let old = name.sharing.take().unwrap_or(Sharing { is_taking_over: becomes_share, ..Sharing::default() });
        name.sharing = Some(Sharing { filters: asked.filters.clone(), with_names: asked.with_names, ..old });
    }
    if is_new || becomes_share {
        name.keep = if request.sharing.is_some() { KEPT_LISTS } else { 1 };
    }

    let Some(asked) = &request.following else { return Ok(()) };
    let path = parse_followed(&asked.path)?;
    let old = name.following.take().unwrap_or_default();
    if !is_new && old.path != path {
        return Err(Error::rejected(format!("{} follows {} already; choose another name", name.name, old.path)));
    }
    let interval_seconds = if asked.interval_seconds == 0 { DEFAULT_INTERVAL_SECONDS } else { asked.interval_seconds };
    let max_size_bytes = asked.max_size_bytes;
    // Without `resolved`, the next look-up is due.
    name.following =
        Some(Following { path, interval_seconds, max_size_bytes, resolved: None, too_large: Vec::new(), ..old });
    name.id = Vec::new();
    name.key = Vec::new();

    if let Some(space_bytes) = request.mirror_space_bytes {
        let list = current(name).to_vec();
        let mirroring = name.mirroring.get_or_insert_default();
        // The operator wants the removals that less space demands.
        if space_bytes < mirroring.space_bytes && mirroring.part.as_ref().is_some_and(|part| part.held_removals == 0) {
            mirroring.approved = list;
        }
        mirroring.space_bytes = space_bytes;
        mirroring.slice = request.mirror_slice;
    }
    Ok(())
}

fn check_range(what: &str, value: u32, max: u32) -> Result<()> {
    if !(1..=max).contains(&value) {
        return Err(Error::invalid(format!("{what}: {value} is not between 1 and {max}")));
    }
    Ok(())
}

fn check(name: &Name, all: &Names) -> Result<()> {
    check_range("keep", name.keep, MAX_VERSIONS)?;
    check_range("the TTL in seconds", name.ttl_seconds, MAX_SECONDS)?;
    if let Some(following) = &name.following {
        check_range("the interval in seconds", following.interval_seconds, MAX_SECONDS)?;
    }
    if let Some(slice) = name.mirroring.as_ref().and_then(|mirroring| mirroring.slice) {
        check_range("the number of the slice", slice.number, slice.count)?;
    }
    if name.replication_factor_min != 0 && name.replication_factor_max != 0 {
        Factors::new(name.replication_factor_min, name.replication_factor_max, Factors { min: -1, max: -1 })?;
    }
    check_tree(name)?;
    check_privacy(name)?;
    check_filters(name)?;
    check_against_others(name, all)
}

fn check_tree(name: &Name) -> Result<()> {
    let is_plain = name.id.is_empty() && name.domains.is_empty() && !name.site && names::check_published(name).is_ok();
    if names::is_tree(&name.name) && !is_plain {
        let label = &name.name;
        return Err(Error::rejected(format!(
            "{label} has mutable files, so it has no key, no domain and no other source, and is no site"
        )));
    }
    Ok(())
}

pub fn check_privacy(name: &Name) -> Result<()> {
    let label = &name.name;
    let why = match name.domains.first() {
        _ if !name.private => return Ok(()),
        Some(domain) => {
            format!("have the domain {domain}; use `ctl name set {label}` with --public or --remove-domain")
        }
        None if name.sharing.is_some() || name.mirroring.is_some() => "share or mirror pins".to_owned(),
        None => return Ok(()),
    };
    Err(Error::rejected(format!("{label} cannot be private and {why}")))
}

fn check_filters(name: &Name) -> Result<()> {
    let filters = name.sharing.iter().flat_map(|sharing| &sharing.filters);
    let filter_bytes: usize = filters.clone().map(|filter| filter.len() + 1).sum();
    if filter_bytes > MAX_FILTER_BYTES {
        return Err(Error::invalid(format!("filters: more than {MAX_FILTER_BYTES} bytes")));
    }
    for filter in filters {
        filter.parse::<Condition>().map_err(|why| Error::invalid(why).context("filters"))?;
    }
    Ok(())
}

/// Checks that no other name has the same domain or key, and that the cluster does not have too many domains.
fn check_against_others(name: &Name, all: &Names) -> Result<()> {
    let others = all.values().filter(|other| other.name != name.name);
    let other_domains: usize = others.clone().map(|other| other.domains.len()).sum();
    if other_domains + name.domains.len() > MAX_DOMAINS {
        return Err(Error::rejected(format!("all names together can have at most {MAX_DOMAINS} domains")));
    }
    for other in others {
        if let Some(domain) = other.domains.iter().find(|domain| name.domains.contains(domain)) {
            return Err(Error::rejected(format!("the name {} has the domain {domain} already", other.name)));
        }
        if !name.id.is_empty() && other.id == name.id {
            let label = if other.owner == name.owner { &other.name } else { "of another user" };
            return Err(Error::rejected(format!("the name {label} has this key already")));
        }
    }
    Ok(())
}

/// Checks a name from a backup.
pub fn restored(saved: &Name, others: &Names) -> Result<Name> {
    let mut name = Name {
        revision: 0,
        purged_index: 0,
        removed: false,
        has_key: false,
        paused: false,
        is_foreign: false,
        warnings: Vec::new(),
        records: Vec::new(),
        ..saved.clone()
    };
    avoid_taken_key_name(&mut name, others);
    if name.encoded_len() > MAX_SAVED_BYTES || name.owner.len() > MAX_USER_BYTES || name.owner.contains(':') {
        return Err(Error::invalid(format!("the name {} is too large, or has an invalid owner", name.name)));
    }
    for version in name.versions.iter().chain(&name.pending).chain(&name.previews) {
        cid_from_bytes(&version.cid)?;
    }
    for released in &name.released {
        cid_from_bytes(&released.cid)?;
    }
    if !name.key.is_empty() && key::id(&name.key)? != peer_from_bytes(&name.id)? {
        return Err(Error::invalid(format!("the name {} has the key of another one", name.name)));
    }
    if let Some(domain) = name.domains.iter().find(|domain| domain::parse(domain).as_ref() != Ok(domain)) {
        return Err(Error::invalid(format!("{domain:?} is no domain in lower case")));
    }
    check(&name, others)?;
    Ok(name)
}
