//! Serves files on the port of the REST API and the web page.

use axum::body::Body;
use bstr::BString;
use http::Response;
use http::request::Parts;
use ipfs_gateway::Download;
use pinfold_common::query::{Plus, unescape_bytes};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Error, Result};
use pinfold_http::CloseConnection;

use crate::operations::FileSource;

/// A path of a request that names a file or a folder, which is the top, and perhaps something within it.
pub struct FilePath<'a> {
    /// Up to the end of the top, as it was sent.
    url: &'a str,
    /// The last segment of `url`.
    pub top: String,
    below: Vec<BString>,
}

impl<'a> FilePath<'a> {
    /// The top is the segment with this number, counted from 1.
    pub fn parse(path: &'a str, top: usize) -> Result<FilePath<'a>> {
        let end = path.match_indices('/').nth(top).map_or(path.len(), |(at, _)| at);
        let (url, rest) = path.split_at(end);
        let unescaped = |segment: &str| {
            let bytes = unescape_bytes(segment.as_bytes(), Plus::IsPlus);
            bytes.map(BString::from).ok_or_else(|| Error::invalid("the path has a broken percent escape"))
        };
        let below = rest.split('/').filter(|segment| !segment.is_empty()).map(unescaped).collect::<Result<_>>()?;
        let top = unescaped(url.rsplit('/').next().unwrap_or_default())?.to_string();
        Ok(FilePath { url, top, below })
    }

    /// `query` is what the links on the page of a folder need.
    pub async fn answer(self, head: &Parts, source: FileSource, query: &str) -> Response<Body> {
        let FileSource { cid, blocks } = source;
        Download { blocks, top: cid, name: &self.top, url: self.url, query, path: self.below }.answer(head).await
    }
}

/// Closes the connection of a request when it is triggered.
pub fn disconnect(head: &Parts) -> Shutdown {
    CloseConnection::signal_of(&head.extensions)
}
