//! Finds keys that appear twice in one object of a configuration. A JSON parser silently keeps the last value, so a
//! section that is appended to the file replaces the earlier one.

use std::collections::HashMap;
use std::fmt;

use serde_json::Value;

use super::tree::find;

/// Endings of the keys whose values keep strangers out.
const PROTECTIONS: [&str; 5] =
    [".basic_auth_credentials", ".ssl_cert_file", ".ssl_key_file", "tls.acme_domains", "cluster.secret"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repeated {
    /// The file or URL.
    pub source: String,
    pub key: String,
    pub first_line: usize,
    pub second_line: usize,
    /// A key with credentials or TLS settings that only the first value has.
    pub dropped_protection: Option<String>,
}

impl fmt::Display for Repeated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Repeated { source, key, first_line, second_line, .. } = self;
        write!(f, "{source}: {key} appears twice, in line {first_line} and in line {second_line}")
    }
}

/// An object or an array that has not ended yet.
#[derive(Default)]
struct Open {
    /// The latest key. Always `None` in an array.
    key: Option<String>,
    /// The latest occurrence of each key so far.
    seen: HashMap<String, Occurrence>,
}

struct Occurrence {
    line: usize,
    /// Where the value of the key begins in the text.
    value_offset: usize,
}

/// `text` must be valid JSON. `effective` is the configuration that results from it and from the environment.
pub fn keys(source: &str, text: &str, effective: &Value) -> Vec<Repeated> {
    let mut open = Vec::<Open>::new();
    let mut found = Vec::new();
    let mut offset = 0;
    let mut line = 1;
    while let Some(byte) = text.as_bytes().get(offset) {
        match byte {
            b'\n' => line += 1,
            b'{' | b'[' => open.push(Open::default()),
            b'}' | b']' => {
                open.pop();
            }
            b'"' => {
                let Some((Value::String(name), length)) = value_at(text, offset) else { break };
                offset += length;
                // A string is a key only if a colon follows it.
                let Some(value) = text[offset..].trim_start().strip_prefix(':') else { continue };
                let Some(object) = open.last_mut() else { continue };

                object.key = Some(name.clone());
                let occurrence = Occurrence { line, value_offset: text.len() - value.len() };
                if let Some(first) = object.seen.insert(name, occurrence) {
                    let path: Vec<&str> = open.iter().filter_map(|level| level.key.as_deref()).collect();
                    let key = path.join(".");
                    let dropped_protection =
                        value_at(text, first.value_offset).and_then(|(value, _)| dropped(&key, &value, effective));
                    found.push(Repeated {
                        source: source.to_owned(),
                        key,
                        first_line: first.line,
                        second_line: line,
                        dropped_protection,
                    });
                }
                continue;
            }
            _ => {}
        }
        offset += 1;
    }
    found
}

/// Returns the JSON value at an offset, and its length.
fn value_at(text: &str, offset: usize) -> Option<(Value, usize)> {
    let mut values = serde_json::Deserializer::from_str(&text[offset..]).into_iter::<Value>();
    Some((values.next()?.ok()?, values.byte_offset()))
}

/// Returns a protection that `value` sets at or below `key`, but that has no effect.
fn dropped(key: &str, value: &Value, effective: &Value) -> Option<String> {
    if !PROTECTIONS.iter().any(|ending| key.ends_with(ending)) {
        let mut below = value.as_object()?.iter();
        return below.find_map(|(name, value)| dropped(&format!("{key}.{name}"), value, effective));
    }
    let now = find(effective, key).unwrap_or(&Value::Null);
    let is_dropped = match value.as_object() {
        Some(users) => users.keys().any(|user| now.get(user).is_none()),
        None => !is_empty(value) && is_empty(now),
    };
    is_dropped.then(|| key.to_owned())
}

fn is_empty(value: &Value) -> bool {
    value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(text: &str) -> Vec<(String, usize, usize, Option<String>)> {
        let repeated = keys("service.json", text, &serde_json::from_str(text).unwrap()).into_iter();
        repeated.map(|found| (found.key, found.first_line, found.second_line, found.dropped_protection)).collect()
    }

    #[test]
    fn a_key_is_repeated_only_within_its_own_object() {
        assert_eq!(found(r#"{"a": {"b": "b", "c": ["b", "b", {"b": "{\"b\":"}]}, "b": {"a": 1}}"#), []);
        let text = "{\"a\": {\"b\"\n: 1,\n\"c\": [],\n\"\\u0062\": 2}}";
        assert_eq!(found(text), [("a.b".to_owned(), 1, 4, None)]);
    }

    #[test]
    fn credentials_and_tls_settings_of_the_first_value_must_not_vanish() {
        let dropped = |first: &str, second: &str| {
            found(&format!(r#"{{"api": {{"restapi": {first}}}, "api": {{"restapi": {second}}}}}"#)).remove(0).3
        };
        let (users, tls) = (r#"{"basic_auth_credentials": {"ann": "x"}}"#, r#"{"ssl_cert_file": "a.pem"}"#);
        assert_eq!(dropped(users, "{}").unwrap(), "api.restapi.basic_auth_credentials");
        assert_eq!(dropped(tls, r#"{"ssl_cert_file": ""}"#).unwrap(), "api.restapi.ssl_cert_file");
        assert_eq!(dropped(users, users), None);
        assert_eq!(dropped(tls, r#"{"ssl_cert_file": "b.pem"}"#), None);
        assert_eq!(dropped(r#"{"basic_auth_credentials": null, "ssl_key_file": ""}"#, "{}"), None);
    }
}
