//! Zones: the rooms or sites whose peers may fail together. The zone of a peer is the value of one of its tags, over
//! which the allocator spreads the copies of a pin.

use pinfold_proto::types::KeyValue;
use serde_json::{Value, json};

use crate::config::File;
use crate::{Error, Result};

/// The value of the tag in a new configuration. A peer with this value has no zone.
const NO_ZONE: &str = "default";
pub const DEFAULT_TAG: &str = "group";
pub const TAGS_KEY: &str = "informer.tags.tags";
const MAX_BYTES: usize = 64;

/// The name of the tag that holds the zones.
pub fn tag(file: &File) -> Result<String> {
    Ok(tag_or_default(&file.string("repin.failure_domain")?).to_owned())
}

/// The same, given the value of `repin.failure_domain`.
pub fn tag_or_default(failure_domain: &str) -> &str {
    if failure_domain.is_empty() { DEFAULT_TAG } else { failure_domain }
}

/// The zone of a peer that has published these tags.
pub fn in_tags<'a>(tags: &'a [KeyValue], tag: &str) -> Option<&'a str> {
    let value = tags.iter().find(|entry| entry.key == tag)?.value.as_str();
    is_zone(value).then_some(value)
}

/// The zone of the peer with this configuration.
pub fn configured(file: &File) -> Result<Option<String>> {
    Ok(file.map(TAGS_KEY)?.remove(&tag(file)?).filter(|value| is_zone(value)))
}

/// Whether the value of the tag names a zone.
pub fn is_zone(value: &str) -> bool {
    !value.is_empty() && value != NO_ZONE
}

/// The setting that moves a peer into a zone, and keeps its other tags.
pub fn setting(file: &File, zone: &str) -> Result<(&'static str, Value)> {
    let zone = zone.trim();
    if zone.is_empty() || zone.len() > MAX_BYTES || zone.contains(char::is_control) {
        return Err(Error::invalid(format!("a zone is one line of 1 to {MAX_BYTES} bytes, such as attic or berlin")));
    }
    let mut tags = file.map(TAGS_KEY)?;
    tags.insert(tag(file)?, zone.to_owned());
    Ok((TAGS_KEY, json!(tags)))
}

/// The tags that a peer must publish to get pins.
pub fn required_tags(file: &File) -> Result<Vec<String>> {
    if !file.is_present("allocator.balanced") {
        return Ok(Vec::new());
    }
    let metrics = file.strings("allocator.balanced.allocate_by")?;
    Ok(metrics.iter().filter_map(|metric| metric.strip_prefix("tag:")).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_is_the_tag_of_the_failure_domains() {
        let file = File::defaults();
        assert_eq!(configured(&file).unwrap(), None);
        assert_eq!(setting(&file, "attic").unwrap().1, json!({"group": "attic"}));

        let file = file.with("repin.failure_domain", json!("room")).with(TAGS_KEY, json!({"disk": "ssd"}));
        let (key, tags) = setting(&file, " cellar ").unwrap();
        assert_eq!(tags, json!({"disk": "ssd", "room": "cellar"}));
        assert!(setting(&file, "").is_err() && setting(&file, "a\nb").is_err());
        assert_eq!(configured(&file.with(key, tags)).unwrap().as_deref(), Some("cellar"));
    }
}
