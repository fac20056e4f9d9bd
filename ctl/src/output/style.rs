//! The layout of the output, which the flag `-o` selects.

use std::io::IsTerminal as _;
use std::sync::OnceLock;

use pinfold_common::formats::json::{indent, to_go_json};
use serde_json::Value;

use crate::cli::Format;

/// Keys that Pinfold adds to the JSON of IPFS Cluster.
const ADDED_KEYS: [&str; 11] = [
    "leaving",
    "reason",
    "next_try",
    "departure",
    "resolved_at",
    "what",
    "disk",
    "witness",
    "zone",
    "owners",
    "file_name",
];
/// Users choose the keys in this JSON object, so none of them is removed.
const METADATA: &str = "metadata";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// Lists are tables.
    Tables,
    /// Lists have the text of `ipfs-cluster-ctl` with some additions, and JSON is indented.
    Plain,
    /// Each JSON document is one line.
    JsonLines,
    /// Text and JSON contain only what `ipfs-cluster-ctl` prints.
    Original,
}

/// Set once, before the command runs.
static STYLE: OnceLock<Style> = OnceLock::new();

/// Returns the output style of this process.
pub fn style() -> Style {
    STYLE.get().copied().unwrap_or(Style::Plain)
}

/// Sets the output style of this process. Only the first call has an effect.
pub fn set_style(style: Style) {
    let _ = STYLE.set(style);
}

impl Style {
    /// If no format is given, the output is a table on a terminal, and otherwise text in a stable format for scripts.
    pub fn of(format: Option<Format>) -> Style {
        match format {
            Some(Format::Table) => Style::Tables,
            Some(Format::Text | Format::Json) => Style::Plain,
            Some(Format::Jsonl) => Style::JsonLines,
            None if std::io::stdout().is_terminal() => Style::Tables,
            None => Style::Plain,
        }
    }

    /// Formats a JSON document, which must be compact and end with a newline.
    pub fn json(self, document: &[u8]) -> String {
        match self {
            Style::Tables | Style::Plain => indent(document),
            Style::JsonLines => String::from_utf8_lossy(document).into_owned(),
            Style::Original => match serde_json::from_slice(document) {
                Ok(value) => indent(&to_go_json(&without_additions(value))),
                Err(_) => indent(document),
            },
        }
    }
}

fn without_additions(value: Value) -> Value {
    match value {
        Value::Object(map) => {
            // IPFS Cluster gives the size of an added file, but not that of a pin.
            let is_pin = map.contains_key("max_depth");
            let is_added = |key: &str| ADDED_KEYS.contains(&key) || is_pin && key == "size";
            let kept = map.into_iter().filter(|(key, _)| !is_added(key));
            let kept = kept.map(|(key, value)| match key.as_str() {
                METADATA => (key, value),
                _ => (key, without_additions(value)),
            });
            Value::Object(kept.collect())
        }
        Value::Array(list) => Value::Array(list.into_iter().map(without_additions).collect()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_for_ipfs_cluster_get_its_keys_and_all_metadata() {
        let document = br#"{"cid":"a","metadata":{"reason":"tax"},"peers":[{"status":"x","reason":"stalled"}]}"#;
        let original = Style::Original.json(document);
        assert!(original.contains("\"reason\": \"tax\"") && !original.contains("stalled"), "{original}");
        assert!(Style::Plain.json(document).contains("stalled"));
        assert_eq!(Style::JsonLines.json(b"{\"a\":1}\n"), "{\"a\":1}\n");
    }

    #[test]
    fn scripts_for_ipfs_cluster_get_the_sizes_of_added_files_but_not_of_pins_and_disks() {
        let original =
            Style::Original.json(br#"[{"max_depth":0,"size":11},{"disk":{"used":22}},{"name":"a","size":33}]"#);
        assert_eq!(["11", "22", "33"].map(|size| original.contains(size)), [false, false, true], "{original}");
    }
}
