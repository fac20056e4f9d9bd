//! The conditions of a request for a file (RFC 9110, section 13), except for `If-None-Match`, which needs no block and is
//! therefore decided earlier. This module does no I/O.

use http::HeaderMap;
use ipfs_unixfs::Mtime;

use super::call::header;
use super::etag::{self, Freshness};
use super::http_date;

/// What tells one version of a file from another.
pub struct Validators<'a> {
    pub tag: &'a str,
    /// In Unix seconds.
    pub modified_at: Option<i64>,
    pub freshness: Freshness,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Send,
    NotModified,
    /// The client wants only another version.
    Failed,
}

/// The time for the header `Last-Modified`, which must not lie in the future. As in Kubo, 0 means no time.
pub fn modified_at(mtime: Option<Mtime>, now_seconds: i64) -> Option<i64> {
    mtime.map(|time| time.seconds).filter(|seconds| *seconds != 0 && *seconds <= now_seconds)
}

/// A condition about the `ETag` replaces the corresponding condition about the time.
pub fn judge(headers: &HeaderMap, file: &Validators<'_>) -> Verdict {
    let times = |name| file.modified_at.zip(http_date::parse(header(headers, name)));
    let is_other_version = match header(headers, "if-match") {
        "" => times("if-unmodified-since").is_some_and(|(own, latest)| own > latest),
        tags => !etag::matches(tags, file.tag),
    };
    if is_other_version {
        return Verdict::Failed;
    }
    if !header(headers, "if-none-match").is_empty() {
        return Verdict::Send;
    }
    let is_known = times("if-modified-since").is_some_and(|(own, known)| match file.freshness {
        Freshness::Immutable => own <= known,
        // After a rollback, the new file is older than the client's.
        Freshness::Named(_) => own == known,
    });
    if is_known { Verdict::NotModified } else { Verdict::Send }
}
