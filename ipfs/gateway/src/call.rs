//! A request for content, and the helpers that all kinds of responses need.

use std::borrow::Cow;

use bstr::BString;
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use ipfs_unixfs::content::{BlockSource as _, ReadError, Resolved, resolve};
use pinfold_base::Cid;
use pinfold_base::query::{Plus, Query, unescape};

use super::address::{Namespace, Resource};
use super::denylist::AllowedBlocks;
use super::etag::{self, Freshness};
use super::format::RequestedFormat;
use super::range::Part;
use super::reply::{Failure, Reply};
use super::{Shared, media_type};
use crate::Denylist;

/// By which rules content is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hosting {
    Specification,
    /// A name of this gateway's owner.
    Name,
    /// Such a name, if it is a site.
    Site,
}

/// A request for content.
pub struct Call<'a> {
    pub headers: &'a HeaderMap,
    /// The host that the client has used.
    pub host: &'a str,
    pub query: Query<'a>,
    pub resource: Resource,
    pub root: Cid,
    /// Path from `root` to the content. Empty unless an IPNS name or a domain refers to a path inside a DAG.
    pub base: Vec<BString>,
    pub hosting: Hosting,
    pub freshness: Freshness,
    pub requested: RequestedFormat,
    pub blocks: AllowedBlocks,
    /// The escaped path and the query, as the client sent them.
    pub raw_path: &'a str,
    pub raw_query: Option<&'a str>,
}

pub fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

impl Call<'_> {
    /// Resolves a path below the root of the request, which is a CID, an IPNS name or a domain.
    pub async fn find(&self, path: &[BString]) -> Result<Resolved, ReadError> {
        resolve(&self.blocks, self.root, &[self.base.as_slice(), path].concat()).await
    }

    /// Fails if a denylist blocks this path below the root of the request. If the root is a name, a rule for the CID to
    /// which the name refers also applies.
    pub fn check_path(&self, shared: &Shared, path: &[BString]) -> Result<(), Failure> {
        shared.denylist.check_path(self.resource.namespace, &self.resource.root, path)?;
        let path = [self.base.as_slice(), path].concat();
        shared.denylist.check_path(Namespace::Ipfs, &self.root.to_string(), &path)
    }

    /// Resolves the path of the request, and checks the CIDs on the way against the denylist.
    pub async fn resolve(&self, denylist: &Denylist) -> Result<Resolved, Failure> {
        let resolved = self.find(&self.resource.segments).await?;
        denylist.check_cids(&resolved.roots)?;
        Ok(resolved)
    }

    /// Fails if a block is not available. Call this before a response starts, because its status cannot change
    /// afterwards.
    pub async fn require(&self, cid: &Cid) -> Result<(), Failure> {
        if ipfs_unixfs::is_identity(cid) {
            return Ok(());
        }
        self.blocks.blocks(vec![*cid]).await.map_err(ReadError::from)?;
        Ok(())
    }

    /// Counts a generated body towards the client's memory limit. Blocks from `self.blocks` are counted already.
    pub fn hold(&self, body: impl Into<Bytes>) -> Bytes {
        self.blocks.memory().hold(body.into())
    }

    /// Returns a response with status 304 if the client already has a copy with one of these `ETag` values.
    pub fn not_modified(&self, tags: &[String]) -> Option<Reply> {
        let header = header(self.headers, "if-none-match");
        if header.is_empty() {
            return None;
        }
        let tag = tags.iter().find(|tag| etag::matches(header, tag))?;
        // A compressed file has a weak tag.
        let weak = format!("W/{tag}");
        let tag = if self.hosting != Hosting::Specification && header.contains(&weak) { &weak } else { tag };
        Some(self.cached(Reply::new(StatusCode::NOT_MODIFIED).with("etag", tag)))
    }

    /// Returns the part of the content that the client has requested. A client that continues a download names the
    /// `ETag` or the time of its first part in the header `If-Range`. If the content has changed since then, the client
    /// gets all of it.
    pub fn part(&self, reply: &Reply, size: u64) -> Part {
        let first_part = header(self.headers, "if-range");
        // Two versions of a name may have the same time, and the client would join their parts.
        let has_same_time = self.freshness == Freshness::Immutable && first_part == reply.last_modified();
        if !first_part.is_empty() && first_part != reply.etag() && !has_same_time {
            return Part::Whole;
        }
        Part::parse(Some(header(self.headers, "range")), size)
    }

    /// Adds the header that tells caches how long they may keep the content.
    pub fn cached(&self, reply: Reply) -> Reply {
        with_lifetime(reply, self.freshness.of_content())
    }

    /// Adds the header that tells caches how long they may keep a generated page.
    pub fn cached_page(&self, reply: Reply) -> Reply {
        with_lifetime(reply, self.freshness.of_page())
    }

    pub fn filename(&self) -> Option<String> {
        filename(&self.query)
    }

    /// The name that the client has chosen to determine the media type. It must not turn a file of a name into code
    /// that runs in the name's origin.
    pub fn name_for_type(&self) -> Option<String> {
        let is_harmless = |name: &String| media_type::by_name(name).is_some_and(|kind| !media_type::is_code(&kind));
        self.filename().filter(|name| self.hosting == Hosting::Specification || is_harmless(name))
    }

    /// The query with its question mark, or an empty string.
    pub fn query_suffix(&self) -> String {
        self.raw_query.map(|query| format!("?{query}")).unwrap_or_default()
    }

    pub fn is_download(&self) -> bool {
        self.query.is_true("download")
    }
}

fn with_lifetime(reply: Reply, lifetime: Option<String>) -> Reply {
    match lifetime {
        Some(lifetime) => reply.with("cache-control", &lifetime),
        None => reply,
    }
}

/// Returns the query parameter `filename`. It is unescaped twice, because links on directory pages escape it twice.
pub fn filename(query: &Query<'_>) -> Option<String> {
    let name = query.get("filename");
    if name.is_empty() {
        return None;
    }
    Some(unescape(name, Plus::IsPlus).map_or_else(|| name.to_owned(), Cow::into_owned))
}

pub fn redirect(to: &str, status: u16) -> Result<Reply, Failure> {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::MOVED_PERMANENTLY);
    Ok(Reply::new(status).with("location", to))
}

/// Redirects to the path with a final slash, because relative links on a page depend on the slash.
pub fn add_slash(call: &Call<'_>) -> Result<Reply, Failure> {
    redirect(&format!("{}/{}", call.resource.url(), call.query_suffix()), 301)
}

/// Returns the value of the header `X-Ipfs-Roots`: the CIDs on the path, separated by commas.
pub fn roots(resolved: &Resolved) -> String {
    resolved.roots.iter().map(Cid::to_string).collect::<Vec<_>>().join(",")
}
