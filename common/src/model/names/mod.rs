//! What all programs know about names: their syntax, and how they own pins. See `docs/reference/names.md`.

mod follow;
pub mod key;
pub mod text;

pub use follow::{NamesView, follow};
use pinfold_proto::ids::CidBytes;
pub use pinfold_proto::labels::{MAX_NAME_BYTES, is_tree};
use pinfold_proto::labels::{TREE, is_label};
use pinfold_proto::types::{ConfigureName, Name, NameVersion, PublishSettings, Requester};

use crate::ids::{parse_peer_id, peer_id_base36, shorten};
use crate::model::pin_owner::{PART_SUFFIX, of_name};
pub use crate::model::pin_owner::{holding_name, payer};
use crate::time::Timestamp;
use crate::{Error, Result, content_address, domain};

/// The number of versions that a new name keeps.
pub const DEFAULT_KEEP: u32 = 3;
/// Minor wire version from which on peers know edits.
pub const EDITS_VERSION: u32 = 7;
/// A burst of edits ends after this time without one.
const BURST_QUIET_SECONDS: u64 = 600;
const TREE_HASH_BYTES: usize = 8;
const PREVIEW: &str = "preview-";
const PREVIEW_HASH_BYTES: usize = 12;
const MAX_FOLLOWED_BYTES: usize = 512;

pub fn check_name(name: &str) -> Result<()> {
    let why = match name {
        "ipfs" | "ipns" => "is reserved, because gateways use this subdomain".to_owned(),
        _ if is_label(name) || is_tree(name) => return Ok(()),
        _ => format!(
            "must consist of 1 to {MAX_NAME_BYTES} lower-case letters, digits and inner dashes, such as my-blog"
        ),
    };
    Err(Error::invalid(format!("the name {:?} {why}", shorten(name))))
}

/// The label of the name that has a user's mutable files. Such a *tree* has no host and no key, and is in no list of names.
pub fn tree_label(user: &str) -> String {
    if user.is_empty() || is_label(user) {
        return format!("{TREE}{user}");
    }
    let hash = ring::digest::digest(&ring::digest::SHA256, user.as_bytes());
    format!("{TREE}{TREE}{}", hex::encode(&hash.as_ref()[..TREE_HASH_BYTES]))
}

/// Parses what a name is to follow: an IPNS key or a domain, alone or in any kind of address. Returns `/ipns/…`.
pub fn parse_followed(text: &str) -> Result<String> {
    let text = text.trim();
    let help = "write /ipns/<key or domain>";
    let invalid = |why: &str| Error::invalid(format!("{:?} {why}; {help}", shorten(text)));

    let is_bare_key = parse_peer_id(text).is_ok() && !text.starts_with("Qm");
    let is_bare = is_bare_key || domain::parse(text).is_ok();
    let path = match content_address::to_path(text) {
        Ok(path) if path.starts_with("/ipns/") => Some(path),
        Ok(_) | Err(_) => is_bare.then(|| format!("/ipns/{text}")),
    };
    let Some(path) = path.filter(|path| path.len() <= MAX_FOLLOWED_BYTES) else {
        return Err(invalid("is no name that can change"));
    };

    let mut segments = path.split('/').filter(|segment| !segment.is_empty()).skip(1);
    let first = segments.next().unwrap_or_default();
    let root = match parse_peer_id(first) {
        Ok(key) => peer_id_base36(&key),
        Err(_) => domain::parse(first).map_err(|_| invalid("has neither a key nor a domain"))?,
    };
    Ok(segments.fold(format!("/ipns/{root}"), |path, segment| format!("{path}/{segment}")))
}

/// Derives a name from the result of [`parse_followed`]: `/ipns/docs.ipfs.tech` becomes `docs-ipfs-tech`.
pub fn name_for(followed: &str) -> String {
    let letters = followed.trim_start_matches("/ipns/").chars().take(MAX_NAME_BYTES);
    let name: String = letters.map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '-' }).collect();
    name.trim_matches('-').to_ascii_lowercase()
}

/// The subdomain at which gateways serve a preview of a name.
pub fn preview_label(name: &str, cid: &[u8]) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, &[name.as_bytes(), b"/", cid].concat());
    format!("{PREVIEW}{}", hex::encode(&hash.as_ref()[..PREVIEW_HASH_BYTES]))
}

/// No new name has such a label, so that nobody can put other content at the address of a preview.
pub fn is_preview_label(label: &str) -> bool {
    label.strip_prefix(PREVIEW).is_some_and(|hash| hex::decode(hash).is_ok_and(|hash| hash.len() == PREVIEW_HASH_BYTES))
}

/// Whether a version that comes with these settings is served as a site.
pub fn is_site_with(name: &Name, settings: Option<&PublishSettings>) -> bool {
    settings.and_then(|settings| settings.site).unwrap_or(name.site)
}

/// The owner of the pins of a name's versions.
pub fn holder(name: &Name) -> Requester {
    Requester { user: of_name(&name.owner, &name.name), ..Requester::default() }
}

pub fn no_such_name(name: &str) -> Error {
    Error::not_found(format!("there is no name {:?}; see `ctl name ls`", crate::ids::shorten(name)))
}

/// The owner of the pins that a mirror has chosen.
pub fn part_holder(name: &Name) -> Requester {
    Requester { user: holder(name).user + PART_SUFFIX, ..Requester::default() }
}

pub fn is_part_holder(owner: &str) -> bool {
    holding_name(owner).is_some() && owner.ends_with(PART_SUFFIX)
}

/// The CIDs that a name keeps pinned. Some may be listed twice.
pub fn pinned(name: &Name) -> impl Iterator<Item = &CidBytes> {
    let kept = name.versions.iter().filter(|version| version.kept);
    name.pending.iter().chain(kept).chain(&name.previews).map(|version| version.cid())
}

/// Whether the next edit may replace the current version, instead of following it.
pub fn has_open_burst(name: &Name, now: Timestamp) -> bool {
    name.versions.first().is_some_and(|version| {
        let quiet_seconds = now.seconds.abs_diff(version.time.unwrap_or_default().seconds);
        version.burst.is_some_and(|burst| !burst.is_closed) && quiet_seconds < BURST_QUIET_SECONDS
    })
}

/// Whether the versions of a name stay for some days, even if there are more than `keep`.
pub fn keeps_by_time(name: &Name) -> bool {
    !name.is_keep_chosen && name.keep == DEFAULT_KEEP && name.versions.iter().any(|version| version.burst.is_some())
}

/// The request that changes these settings by itself.
pub fn configuration(name: &str, settings: &PublishSettings) -> ConfigureName {
    ConfigureName {
        name: name.to_owned(),
        keep: settings.keep,
        replication_factor_min: settings.replication_factor_min,
        replication_factor_max: settings.replication_factor_max,
        ttl_seconds: settings.ttl_seconds,
        add_domains: settings.add_domains.clone(),
        site: settings.site,
        private: settings.private,
        ..ConfigureName::default()
    }
}

/// Fails unless users choose the versions of the name.
pub fn check_published(name: &Name) -> Result<()> {
    if name.following.is_none() && name.sharing.is_none() {
        return Ok(());
    }
    Err(Error::rejected(format!("the cluster itself chooses the versions of {} ({})", name.name, text::kind(name))))
}

/// Whether a version that was pending has become current. Fails if it never will.
pub fn has_moved(name: &Name, awaited: &NameVersion) -> Result<bool> {
    if name.versions.iter().any(|version| version.number >= awaited.number && version.cid == awaited.cid) {
        return Ok(true);
    }
    if name.pending.as_ref().is_some_and(|pending| pending.cid == awaited.cid) {
        return Ok(false);
    }
    Err(Error::rejected(format!(
        "another version of {0} has replaced this one before it was complete; see `ctl name history {0}`",
        name.name
    )))
}

/// Parses the condition of a deployment: a CID, or `none` for a name without a version.
pub fn parse_condition(text: &str) -> Result<Vec<u8>> {
    if text.trim().eq_ignore_ascii_case("none") {
        Ok(Vec::new())
    } else {
        Ok(content_address::to_cid(text)?.to_bytes())
    }
}

/// The CID of the current version. Empty if there is none.
pub fn current(name: &Name) -> &[u8] {
    name.versions.first().map_or(&[], |version| &version.cid)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "k51qzi5uqu5dlvj2baxnqndepeb86cbk3ng7n3i46uzyxzyqj2xjonzllnv0v8";

    #[test]
    fn names_are_dns_labels() {
        for good in ["blog", "my-blog2", KEY] {
            assert_eq!(check_name(good), Ok(()));
        }
        for bad in ["", "Blog", "a.b", "a:b", "-a", "a-", "ipfs", "blög", &"a".repeat(64)] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn each_user_has_a_tree_that_is_no_host() {
        let labels = ["", "ann", "Ann", "a.part", "ann@example.com"].map(tree_label);
        assert_eq!(labels[..2], ["_", "_ann"]);
        assert_eq!(std::collections::HashSet::<&String>::from_iter(&labels).len(), labels.len());
        for label in &labels {
            assert!(is_tree(label) && !is_label(label) && check_name(label).is_ok(), "{label}");
            assert_eq!(holding_name(&of_name("ann", label)), Some(label.as_str()));
        }
        assert!(!is_tree("ann") && !is_tree("_a/b") && !is_tree("__"));
    }

    #[test]
    fn a_followed_name_may_be_written_in_any_form() {
        let id = parse_peer_id(KEY).unwrap();
        for text in [KEY.to_owned(), id.to_string(), format!("ipns://{KEY}/"), format!("https://{KEY}.ipns.dweb.link")]
        {
            assert_eq!(parse_followed(&text), Ok(format!("/ipns/{KEY}")), "{text}");
        }
        assert_eq!(parse_followed("Docs.IPFS.tech.").unwrap(), "/ipns/docs.ipfs.tech");
        assert_eq!(name_for(&parse_followed("/ipns/docs.ipfs.tech/How To/").unwrap()), "docs-ipfs-tech-how-to");
        for bad in ["", "/ipns/", "/ipns/blog", "bafkqaaa", "QmekUAwXHJ7EjqUEe6gG8AkG5UHv9qACaa3UL7vt841ZZA", "1.2.3.4"]
        {
            assert!(parse_followed(bad).is_err(), "{bad}");
        }
    }
}
