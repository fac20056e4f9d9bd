//! Conditions that select pins, such as `name=backup-*`.

use pinfold_proto::types::Pin;

use crate::model::requests::Requests;
use crate::model::viewer::parts_by_user;

/// A condition that a pin must meet. `*` in a pattern stands for any characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    Name(String),
    /// The name of the uploaded file or folder.
    File(String),
    /// A user who has asked for the pin, also through a name or the Pinning Service API.
    Owner(String),
    Metadata {
        key: String,
        value: String,
    },
}

impl std::str::FromStr for Condition {
    type Err = String;

    fn from_str(text: &str) -> Result<Condition, String> {
        match text.split_once('=') {
            Some(("name", pattern)) => Ok(Condition::Name(pattern.to_owned())),
            Some(("file", pattern)) => Ok(Condition::File(pattern.to_owned())),
            Some(("owner", pattern)) => Ok(Condition::Owner(pattern.to_owned())),
            Some((field, pattern)) => match field.strip_prefix("meta.") {
                Some(key) if !key.is_empty() => {
                    Ok(Condition::Metadata { key: key.to_owned(), value: pattern.to_owned() })
                }
                Some(_) | None => Err(format!("{field:?} is neither name, file, owner nor meta.<key>")),
            },
            None => Err("must be name=PATTERN, file=PATTERN, owner=PATTERN or meta.<key>=PATTERN".to_owned()),
        }
    }
}

impl Condition {
    pub fn matches(&self, pin: &Pin) -> bool {
        let Some(options) = &pin.options else { return false };
        match self {
            Condition::Name(pattern) => matches(pattern, &options.name),
            Condition::File(pattern) => !pin.file_name.is_empty() && matches(pattern, &pin.file_name),
            Condition::Owner(pattern) => Requests::without_labels(pin).users().any(|user| matches(pattern, user)),
            Condition::Metadata { key, value } => {
                options.metadata.iter().any(|entry| entry.key == *key && matches(value, &entry.value))
            }
        }
    }
}

/// Whether the conditions select the requests of certain users, and not whole pins.
pub fn names_owners(conditions: &[Condition]) -> bool {
    conditions.iter().any(|condition| matches!(condition, Condition::Owner(_)))
}

/// Returns the users whose own part of a pin meets all conditions, each with that part.
pub fn matching_parts(conditions: &[Condition], pin: &Pin) -> Vec<(String, Pin)> {
    let is_selected = |(_, part): &(String, Pin)| conditions.iter().all(|condition| condition.matches(part));
    parts_by_user(pin).into_iter().filter(is_selected).collect()
}

/// With a condition for the owner, the other conditions apply to the labels of that owner.
pub fn selects(conditions: &[Condition], pin: &Pin) -> bool {
    if names_owners(conditions) {
        return !matching_parts(conditions, pin).is_empty();
    }
    conditions.iter().all(|condition| condition.matches(pin))
}

fn matches(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(mut rest) = text.strip_prefix(parts.next().unwrap_or_default()) else { return false };
    let Some(end) = parts.next_back() else { return rest.is_empty() };
    for part in parts {
        match rest.find(part) {
            Some(at) => rest = &rest[at + part.len()..],
            None => return false,
        }
    }
    rest.ends_with(end)
}

#[cfg(test)]
mod tests {
    use pinfold_proto::types::{KeyValue, PinOptions};

    use super::*;

    #[test]
    fn a_star_stands_for_any_characters() {
        for (pattern, matching, other) in [
            ("backup-*", "backup-2026", "old-backup-1"),
            ("backup", "backup", "backup-1"),
            ("*-a-*-b", "x-a-y-b", "x-a-b"),
            ("a*a", "aa", "a"),
            ("", "", "a"),
        ] {
            assert!(matches(pattern, matching), "{pattern} {matching}");
            assert!(!matches(pattern, other), "{pattern} {other}");
        }
        assert!(matches("*", "") && matches("*", "anything"));
    }

    #[test]
    fn an_owner_matches_through_its_names_too() {
        let owners = vec!["ann".to_owned(), "bob:blog".to_owned()];
        let pin = Pin { options: Some(PinOptions::default()), owners, ..Pin::default() };
        let matches = |text: &str| text.parse::<Condition>().unwrap().matches(&pin);
        assert!(matches("owner=ann") && matches("owner=bob") && matches("owner=a*"));
        assert!(!matches("owner=eve") && !matches("owner=blog"));
    }

    #[test]
    fn conditions_compare_the_name_or_one_key_of_the_metadata() {
        let metadata = vec![KeyValue { key: "app".to_owned(), value: "photos".to_owned() }];
        let options = PinOptions { name: "holiday".to_owned(), metadata, ..PinOptions::default() };
        let pin = Pin { options: Some(options), ..Pin::default() };
        let matches = |text: &str| text.parse::<Condition>().unwrap().matches(&pin);
        assert!(matches("name=holi*") && matches("meta.app=photos"));
        assert!(!matches("name=photos") && !matches("meta.app=holiday") && !matches("meta.other=*"));
        for bad in ["name", "size=3", "meta.=x"] {
            assert!(bad.parse::<Condition>().is_err(), "{bad}");
        }
    }
}
