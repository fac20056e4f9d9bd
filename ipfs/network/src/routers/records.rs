//! Splits the answer of a delegated router into records. Memory does not grow with the length of the answer, which can
//! be several megabytes for popular content. This module does no I/O.

use serde::Deserialize;

/// Maximum size of a record. The addresses of larger ones are ignored.
const MAX_RECORD_BYTES: usize = 64 * 1024;

/// Format of a router's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// One JSON document: `{"Providers": [record, …]}`.
    Document,
    /// One record per line (NDJSON).
    Lines,
}

/// A provider, with its multiaddresses in text form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Record {
    #[serde(rename = "ID", default)]
    pub id: Option<String>,
    #[serde(rename = "Addrs", default)]
    pub addresses: Option<Vec<String>>,
    #[serde(rename = "Protocols", default)]
    pub protocols: Option<Vec<String>>,
}

impl Record {
    /// Records from the DHT name no protocol.
    pub fn may_speak_bitswap(&self) -> bool {
        let protocols = self.protocols.as_deref().unwrap_or_default();
        protocols.is_empty() || protocols.iter().any(|name| name == "transport-bitswap" || name == "unknown")
    }
}

/// Parser state between two pieces of an answer.
pub struct Records {
    /// Nesting depth of the records.
    level: usize,
    /// Nesting depth of the current position.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
    /// The beginning of an incomplete record.
    record: Vec<u8>,
}

impl Records {
    pub fn new(layout: Layout) -> Records {
        let level = match layout {
            Layout::Document => 2,
            Layout::Lines => 0,
        };
        Records { level, depth: 0, is_in_string: false, is_escaped: false, record: Vec::new() }
    }

    /// Reads the next piece of the answer, and returns the records that it completes. An invalid record is returned
    /// without addresses.
    pub fn read(&mut self, data: &[u8]) -> Vec<Record> {
        let mut records = Vec::new();
        for byte in data {
            let was_inside = self.depth > self.level;
            self.follow(*byte);
            let is_inside = self.depth > self.level;
            if (was_inside || is_inside) && self.record.len() < MAX_RECORD_BYTES {
                self.record.push(*byte);
            }
            if was_inside && !is_inside {
                records.push(serde_json::from_slice(&self.record).unwrap_or_default());
                self.record.clear();
            }
        }
        records
    }

    /// Updates the position in the structure of the document.
    fn follow(&mut self, byte: u8) {
        if self.is_escaped {
            self.is_escaped = false;
        } else if self.is_in_string {
            match byte {
                b'\\' => self.is_escaped = true,
                b'"' => self.is_in_string = false,
                _ => {}
            }
        } else {
            match byte {
                b'"' => self.is_in_string = true,
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(addresses: &[&str]) -> Record {
        Record {
            id: None,
            addresses: Some(addresses.iter().map(|address| (*address).to_owned()).collect()),
            protocols: None,
        }
    }

    #[test]
    fn records_do_not_depend_on_how_the_answer_is_split() {
        let first = r#"{"Schema":"peer","ID":"12D3","Addrs":["/ip4/1.2.3.4/tcp/80/http"],"x":{"y":["}\"{"]}}"#;
        let second = r#"{"Addrs":null,"Protocols":[]}"#;
        let invalid = r#"{"Addrs":[1]}"#;
        let document = format!(r#"{{"Providers":[{first}, {second},{invalid}]}}"#);
        let lines = format!("{first}\n{second}\n\n{invalid}\n");
        let expected = [
            Record { id: Some("12D3".to_owned()), ..record(&["/ip4/1.2.3.4/tcp/80/http"]) },
            Record { protocols: Some(Vec::new()), ..Record::default() },
            Record::default(),
        ];
        for (layout, text) in [(Layout::Document, &document), (Layout::Lines, &lines)] {
            for size in [1, 2, 7, 50, text.len()] {
                let mut records = Records::new(layout);
                let found: Vec<Record> = text.as_bytes().chunks(size).flat_map(|piece| records.read(piece)).collect();
                assert_eq!(found, expected, "{layout:?} in pieces of {size} bytes");
            }
        }
        for empty in ["", "{}", r#"{"Providers":null}"#, r#"{"Providers":[]}"#, "]]}}", "not JSON"] {
            assert!(Records::new(Layout::Document).read(empty.as_bytes()).is_empty(), "{empty}");
        }
    }

    #[test]
    fn a_huge_record_is_counted_but_not_kept() {
        let huge = format!(r#"{{"Addrs":["{}"]}}"#, "x".repeat(10 * MAX_RECORD_BYTES));
        let mut records = Records::new(Layout::Lines);
        assert_eq!(records.read(&huge.as_bytes()[..huge.len() - 3]), []);
        assert!(records.record.len() <= MAX_RECORD_BYTES);
        assert_eq!(records.read(&huge.as_bytes()[huge.len() - 3..]), [Record::default()]);
        assert_eq!(records.read(br#"{"Addrs":["a"]}"#), [record(&["a"])]);
    }
}
