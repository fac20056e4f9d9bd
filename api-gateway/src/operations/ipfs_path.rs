//! Parses the IPFS paths of pin and unpin requests: `/ipfs/<cid>[/…]`, `/ipns/<name>[/…]` and `/ipld/<cid>[/…]`.

use pinfold_common::ids::{MAX_PATH_BYTES, parse_cid, shorten};
use pinfold_common::{Cid, Error, Result};

/// Maximum number of segments, because an IPFS node resolves them one by one.
const MAX_SEGMENTS: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IpfsPath {
    /// A path that consists only of a CID, and needs no resolving.
    Root(Cid),
    /// A path that the IPFS node has to resolve.
    Unresolved(String),
}

/// Fails if a path is malformed.
pub fn check_path(path: &str) -> Result<()> {
    parse(path).map(drop)
}

/// Parses a path. A path without a leading slash is relative to `/ipfs/`.
pub fn parse(path: &str) -> Result<IpfsPath> {
    let invalid = |why: &str| Error::invalid(format!("error parsing path: invalid path {:?}: {why}", shorten(path)));
    let full = if path.starts_with('/') { path.to_owned() } else { format!("/ipfs/{path}") };
    // The limit applies to the full path, because that is what the IPFS node receives.
    if full.len() > MAX_PATH_BYTES {
        return Err(invalid("too long"));
    }
    let segments: Vec<&str> = full.split('/').filter(|segment| !segment.is_empty()).collect();
    if segments.len() > MAX_SEGMENTS {
        return Err(invalid("too many segments"));
    }
    if segments.iter().any(|segment| matches!(*segment, "." | "..") || segment.contains('\0')) {
        return Err(invalid("segments must not be '.' or '..' or contain a NUL"));
    }
    match segments.as_slice() {
        ["ipfs" | "ipld", root, rest @ ..] => {
            let cid = parse_cid(root).map_err(|error| {
                let why = error.message.strip_prefix("error decoding Cid: ").unwrap_or(&error.message);
                invalid(&format!("invalid cid: {why}"))
            })?;
            if rest.is_empty() && segments[0] == "ipfs" {
                Ok(IpfsPath::Root(cid))
            } else {
                Ok(IpfsPath::Unresolved(full))
            }
        }
        ["ipns", _, ..] => Ok(IpfsPath::Unresolved(full)),
        ["ipfs" | "ipld" | "ipns"] => Err(invalid("not enough path components")),
        _ => Err(invalid("unknown namespace")),
    }
}

/// Returns the plain form of any path that Kubo accepts: with its namespace, and without `.`, `..` and empty segments.
pub fn clean_path(path: &str) -> Result<String> {
    let full = match path.split_once("://") {
        Some((namespace @ ("ipfs" | "ipns"), rest)) => format!("/{namespace}/{rest}"),
        Some(_) | None if path.starts_with('/') => path.to_owned(),
        Some(_) | None => format!("/ipfs/{path}"),
    };
    let mut segments = Vec::new();
    for segment in full.split('/').filter(|segment| !matches!(*segment, "" | ".")) {
        if segment == ".." {
            segments.pop();
        } else {
            segments.push(segment);
        }
    }
    let cleaned = format!("/{}", segments.join("/"));
    // The error quotes what the client has sent.
    check_path(&cleaned).map_err(|error| check_path(path).err().unwrap_or(error))?;
    Ok(cleaned)
}

/// Splits a path without a name into its root and the segments below it.
pub fn content_path(path: &str) -> Result<(Cid, Vec<String>)> {
    let full = match parse(path)? {
        IpfsPath::Root(cid) => return Ok((cid, Vec::new())),
        IpfsPath::Unresolved(full) => full,
    };
    let mut segments = full.split('/').filter(|segment| !segment.is_empty()).skip(1);
    let root = parse_cid(segments.next().unwrap_or_default())?;
    Ok((root, segments.map(str::to_owned).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bare_cids_need_no_resolving_and_malformed_paths_are_rejected() {
        assert!(matches!(parse("/ipfs/bafkqaaa").unwrap(), IpfsPath::Root(_)));
        assert!(matches!(parse("bafkqaaa").unwrap(), IpfsPath::Root(_)));
        assert_eq!(parse("/ipfs/bafkqaaa/a/b").unwrap(), IpfsPath::Unresolved("/ipfs/bafkqaaa/a/b".into()));
        assert_eq!(parse("/ipns/docs.ipfs.tech").unwrap(), IpfsPath::Unresolved("/ipns/docs.ipfs.tech".into()));
        let error = parse("/ipfs/nope/x").unwrap_err();
        assert!(
            error.message.starts_with("error parsing path: invalid path \"/ipfs/nope/x\": invalid cid: "),
            "{error}"
        );
        for bad in ["/ipfs", "/ipns/", "/other/bafkqaaa", "/ipfs/bafkqaaa/../x", "", "/ipfs/bafkqaaa/\0"] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
        assert!(parse(&format!("/ipfs/bafkqaaa{}", "/a".repeat(300))).is_err());
        // Test the longest path that the connector accepts, with and without the optional prefix, and one byte more.
        let name = "n".repeat(MAX_PATH_BYTES - "/ipfs/bafkqaaa/".len());
        for prefix in ["/ipfs/", ""] {
            let longest = format!("{prefix}bafkqaaa/{name}");
            assert!(
                matches!(parse(&longest), Ok(IpfsPath::Unresolved(full)) if full.len() == MAX_PATH_BYTES),
                "{prefix}"
            );
            assert!(parse(&format!("{longest}n")).is_err(), "{prefix}");
        }
    }
}
