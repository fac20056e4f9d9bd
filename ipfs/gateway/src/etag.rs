//! The headers for caches: `ETag`, `If-None-Match` and `Cache-Control`. This module does no I/O.

use std::time::Duration;

use pinfold_base::{Cid, VERSION};

use super::format::Format;

/// How long caches may keep a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The path contains the CID of the content, which therefore never changes.
    Immutable,
    /// The path contains a name, which can refer to other content later. `None` if the lifetime of the name is unknown.
    Named(Option<Duration>),
}

impl Freshness {
    /// The value of the header `Cache-Control`, as in the specification.
    pub fn of_content(self) -> Option<String> {
        match self {
            Freshness::Immutable => Some("public, max-age=29030400, immutable".to_owned()),
            Freshness::Named(ttl) => ttl.map(|ttl| format!("public, max-age={}", ttl.as_secs())),
        }
    }

    /// The value of `Cache-Control` for generated pages, which may look different after an update of Pinfold.
    pub fn of_page(self) -> Option<String> {
        match self {
            Freshness::Immutable => Some("public, max-age=604800, stale-while-revalidate=2678400".to_owned()),
            Freshness::Named(_) => self.of_content(),
        }
    }
}

/// Returns the `ETag` of a block, a file or a document. `format` is `None` for files.
pub fn content(cid: &Cid, format: Option<Format>) -> String {
    match format {
        None => format!("\"{cid}\""),
        Some(Format::Tar) => format!("W/\"{cid}.x-tar\""),
        Some(format) => format!("\"{cid}.{}\"", format.name()),
    }
}

/// Returns the `ETag` of the page that lists a directory.
pub fn directory_page(cid: &Cid) -> String {
    format!("\"DirIndex-{VERSION}_CID-{cid}\"")
}

/// Returns the `ETag` of the page that shows a dag-json or dag-cbor document.
pub fn document_page(cid: &Cid) -> String {
    format!("\"DagIndex-{VERSION}_CID-{cid}\"")
}

/// Whether the header `If-None-Match` contains this `ETag`. Weak and strong tags count as equal.
pub fn matches(if_none_match: &str, tag: &str) -> bool {
    let opaque = |tag: &str| tag.trim().trim_start_matches("W/").to_owned();
    if_none_match.split(',').any(|candidate| candidate.trim() == "*" || opaque(candidate) == opaque(tag))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_match_if_they_are_equal_or_anything_matches() {
        for header in ["\"a\"", "W/\"a\"", "\"x\", \"a\"", "*"] {
            assert!(matches(header, "\"a\"") && matches(header, "W/\"a\""), "{header}");
        }
        for header in ["", "a", "\"b\"", "\"a"] {
            assert!(!matches(header, "\"a\""), "{header}");
        }
    }
}
