//! Parses query strings and percent escapes like Go's `net/url`, for compatibility with IPFS Cluster.

use std::borrow::Cow;

use crate::ids::shorten;
use crate::{Error, Result};

/// A parsed query string. If a name occurs several times, the first value counts. Pairs with invalid escapes are
/// ignored. Unlike in Go, semicolons are allowed.
#[derive(Debug, Default)]
pub struct Query<'a> {
    pairs: Vec<(Cow<'a, str>, Cow<'a, str>)>,
}

impl<'a> Query<'a> {
    pub fn parse(raw: Option<&'a str>) -> Query<'a> {
        let pairs = raw.unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        let pairs = pairs.filter_map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Some((unescape(name, Plus::IsSpace)?, unescape(value, Plus::IsSpace)?))
        });
        Query { pairs: pairs.collect() }
    }

    /// Like [`parse`](Query::parse), but fails on an invalid escape. For calls in which a lost parameter does harm.
    pub fn parse_strictly(raw: Option<&'a str>) -> Result<Query<'a>> {
        let mut pairs = raw.unwrap_or_default().split('&');
        match pairs.find(|pair| unescape(pair, Plus::IsSpace).is_none()) {
            Some(pair) => {
                let name = shorten(pair.split('=').next().unwrap_or_default());
                Err(Error::invalid(format!("parameter {name:?}: invalid escape; write % as %25")))
            }
            None => Ok(Query::parse(raw)),
        }
    }

    /// Creates a query from names and values that are not escaped.
    pub fn of_pairs(pairs: impl IntoIterator<Item = (String, String)>) -> Query<'a> {
        Query { pairs: pairs.into_iter().map(|(name, value)| (name.into(), value.into())).collect() }
    }

    /// Removes all parameters whose names are not accepted.
    pub fn retain(&mut self, is_accepted: impl Fn(&str) -> bool) {
        self.pairs.retain(|(name, _)| is_accepted(name.as_ref()));
    }

    /// Returns the value of the parameter `name`, or an empty string if it is missing.
    pub fn get(&self, name: &str) -> &str {
        self.pairs.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// Returns all names with their values, in the order of the query string. Names may repeat.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs.iter().map(|(name, value)| (name.as_ref(), value.as_ref()))
    }

    /// Returns the value of the Boolean parameter `name`, or `default` if it is missing.
    pub fn flag(&self, name: &str, default: bool) -> Result<bool> {
        match self.get(name) {
            "" => Ok(default),
            text => parse_bool(text).ok_or_else(|| Error::invalid(format!("parameter {name} invalid"))),
        }
    }

    /// Whether the value of `name` is exactly `true`. IPFS Cluster parses the parameter `local` this way.
    pub fn is_true(&self, name: &str) -> bool {
        self.get(name) == "true"
    }

    pub fn integer(&self, name: &str) -> Result<i32> {
        match self.get(name) {
            "" => Ok(0),
            text => text.parse().map_err(|_| Error::invalid(format!("parameter {name} invalid"))),
        }
    }

    pub fn count(&self, name: &str) -> Result<u64> {
        match self.get(name) {
            "" => Ok(0),
            text => text.parse().map_err(|_| Error::invalid(format!("parameter {name} invalid"))),
        }
    }
}

/// Parses a Boolean like Go's `strconv.ParseBool`.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
        _ => None,
    }
}

/// Parses a Boolean that a person has typed.
pub fn parse_switch(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "yes" | "on" => Some(true),
        "no" | "off" => Some(false),
        other => parse_bool(other),
    }
}

/// Meaning of a plus sign.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Plus {
    IsSpace,
    IsPlus,
}

/// Decodes percent escapes. Returns `None` if one is invalid. Bytes that are not valid UTF-8 become U+FFFD.
pub fn unescape(text: &str, plus: Plus) -> Option<Cow<'_, str>> {
    let is_plain = |byte: u8| byte != b'%' && (byte != b'+' || plus == Plus::IsPlus);
    if text.bytes().all(is_plain) {
        return Some(Cow::Borrowed(text));
    }
    Some(Cow::Owned(String::from_utf8_lossy(&unescape_bytes(text.as_bytes(), plus)?).into_owned()))
}

/// Like [`unescape`], for names that need not be UTF-8.
pub fn unescape_bytes(text: &[u8], plus: Plus) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let [first, tail @ ..] = rest {
        rest = tail;
        match (first, tail) {
            (b'%', [high, low, tail @ ..]) => {
                let digit = |byte: &u8| (*byte as char).to_digit(16);
                bytes.push((digit(high)? << 4 | digit(low)?) as u8);
                rest = tail;
            }
            (b'%', _) => return None,
            (b'+', _) if plus == Plus::IsSpace => bytes.push(b' '),
            (byte, _) => bytes.push(*byte),
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_parsed_as_in_go() {
        let query = Query::parse(Some("name=a+b%2Bc&name=second&empty=&bad=%zz&x=a;y=1&flag&meta-=&%6dode=direct"));
        assert_eq!(query.get("name"), "a b+c");
        assert_eq!(query.get("empty"), "");
        assert_eq!(query.get("bad"), "");
        assert_eq!(query.get("x"), "a;y=1");
        assert_eq!(query.get("mode"), "direct");
        let names: Vec<_> = query.pairs().filter(|(name, _)| *name == "name").collect();
        assert_eq!(names, [("name", "a b+c"), ("name", "second")]);
        assert!(!Query::parse(Some("local=True")).is_true("local"));
        assert!(Query::parse(Some("local=true")).is_true("local"));
        assert!(Query::parse(Some("shard=T")).flag("shard", false).unwrap());
        assert_eq!(
            Query::parse(Some("shard=yes")).flag("shard", false).unwrap_err().message,
            "parameter shard invalid"
        );
        assert_eq!(Query::parse(None).integer("replication-min").unwrap(), 0);
        assert_eq!(Query::parse(Some("n=%2B3")).integer("n").unwrap(), 3);
    }
}
