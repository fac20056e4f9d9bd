//! Serves content to somebody whom the caller has admitted, in an origin that also has other pages. Nothing of the content
//! runs there, no other origin may read it, and no shared cache keeps it.

use axum::body::Body;
use bstr::BString;
use http::request::Parts;
use http::{Response, StatusCode};
use ipfs_unixfs::EntityKind;
use ipfs_unixfs::content::load;
use pinfold_base::Cid;
use pinfold_base::query::Query;

use crate::address::{Mount, Namespace, Resource};
use crate::call::{Call, Hosting};
use crate::escape::{Disposition, content_disposition};
use crate::etag::Freshness;
use crate::file::File;
use crate::format::{Format, negotiate};
use crate::pages::shared_folder_page;
use crate::reply::{Failure, Reply};
use crate::{AnyBlockSource, Denylist, etag, file, listing, media_type, tar, trustless};

/// Browsers show a picture or a film as a page, which must be able to load it.
const POLICY: &str =
    "sandbox allow-downloads; default-src 'none'; img-src 'self'; media-src 'self'; style-src 'unsafe-inline'";
/// With `allow-same-origin`, a player may fetch its film with the cookie. No script runs in either case.
const MEDIA_POLICY: &str = "sandbox allow-same-origin; default-src 'none'; media-src 'self'";

/// A request for a file or a folder, which is called the top, or for something within it.
pub struct Download<'a> {
    pub blocks: AnyBlockSource,
    pub top: Cid,
    /// The file name of the top.
    pub name: &'a str,
    /// The escaped path of the top in URLs.
    pub url: &'a str,
    /// What the links on a page need as their query. It may be empty.
    pub query: &'a str,
    pub path: Vec<BString>,
}

impl Download<'_> {
    pub async fn answer(self, head: &Parts) -> Response<Body> {
        let reply = self.reply(head).await.unwrap_or_else(|failure| failure.into_reply(&head.headers));
        let reply = reply.with("cache-control", "private, no-cache").with("x-content-type-options", "nosniff");
        reply.with("referrer-policy", "no-referrer").with("x-robots-tag", "noindex").into_response(&head.method)
    }

    async fn reply(self, head: &Parts) -> Result<Reply, Failure> {
        let Download { blocks, top, name: top_name, url, query: link_query, path } = self;
        let query = Query::parse(head.uri.query());
        let name = path.last().map_or_else(|| top_name.to_owned(), BString::to_string);
        let denylist = Denylist::default();
        let call = Call {
            headers: &head.headers,
            host: "",
            requested: negotiate(&query, ""),
            query,
            resource: Resource {
                namespace: Namespace::Ipfs,
                root: top.to_string(),
                segments: path,
                has_slash: false,
                mount: Mount::Path,
            },
            root: top,
            base: Vec::new(),
            hosting: Hosting::Specification,
            freshness: Freshness::Named(None),
            blocks: denylist.filter(blocks),
            raw_path: head.uri.path(),
            raw_query: head.uri.query(),
        };
        let resolved = call.resolve(&denylist).await?;
        match call.requested.format {
            Some(Format::Tar) => return tar::archive(&call, &resolved, name).await,
            Some(Format::Car) => return trustless::car(&denylist, &call).await,
            None if call.query.get("format").is_empty() => {}
            Some(_) | None => return Err(Failure::invalid("format: choose tar or car")),
        }

        let tag = etag::content(&resolved.cid, None);
        if let Some(reply) = call.not_modified(std::slice::from_ref(&tag)) {
            return Ok(reply);
        }
        let reply = Reply::new(StatusCode::OK).with("etag", &tag);
        let entity = load(&call.blocks, &resolved.cid).await?;
        match entity.kind {
            EntityKind::File(node) => {
                let file = File { cid: resolved.cid, node, mtime: entity.attributes.mtime, name: Some(name.clone()) };
                let reply = file::send(None, &call, reply, file).await?;
                // A browser would replace the headers of its copy.
                if reply.status_code() == StatusCode::NOT_MODIFIED {
                    return Ok(reply);
                }
                Ok(without_code(reply, &name, call.is_download()))
            }
            kind @ (EntityKind::Directory(_) | EntityKind::Shard(_)) => {
                let link_bytes = head.uri.path().len() + link_query.len();
                let listing = listing::read(&call, resolved.cid, kind, link_bytes).await?;
                let page = shared_folder_page(top_name, url, &call.resource.segments, link_query, &listing);
                Ok(Reply::html(StatusCode::OK, call.hold(page)))
            }
            EntityKind::Symlink { target } => {
                let reply = reply.with("content-type", "inode/symlink").body(call.hold(Vec::from(target)));
                Ok(without_code(reply, &name, true))
            }
            EntityKind::Other(_) => {
                Err(Failure::new(StatusCode::NOT_ACCEPTABLE, "this is neither a file nor a folder; try format=car"))
            }
        }
    }
}

/// Browsers may show pictures, sound, films and plain text. They must save everything else, and no page can load it as a
/// script or a style sheet.
fn without_code(reply: Reply, name: &str, is_saved: bool) -> Reply {
    let media_type = reply.media_type().to_owned();
    let is_media = media_type.starts_with("audio/") || media_type.starts_with("video/");
    let is_code = media_type::is_code(&media_type) || media_type.starts_with("text/css");
    let is_shown = !is_code && (is_media || media_type.starts_with("image/") || media_type.starts_with("text/plain"));
    let disposition = if is_shown && !is_saved { Disposition::Inline } else { Disposition::Attachment };
    let reply = if is_code { reply.with("content-type", "application/octet-stream") } else { reply };
    reply
        .with("content-disposition", &content_disposition(disposition, name))
        .with("content-security-policy", if is_media { MEDIA_POLICY } else { POLICY })
}
