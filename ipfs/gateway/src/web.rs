//! Responses for browsers: files, websites, directory pages, and documents in JSON or CBOR.

use std::fmt::Display;

use bstr::BString;
use http::StatusCode;
use ipfs_site::pages::{INDEX, choose, segments};
use ipfs_site::redirects::{self, Action, Dialect, Matching, Redirects};
use ipfs_site::{RuleFileError, read_rule_file};
use ipfs_unixfs::content::{ReadError, Resolved, load, read_block, resolve};
use ipfs_unixfs::path::decode_value;
use ipfs_unixfs::{EntityKind, codec};
use pinfold_base::Cid;

use super::call::{Call, Hosting, add_slash, header, redirect, roots};
use super::escape::{Disposition, content_disposition};
use super::file::{self, File};
use super::format::Format;
use super::pages::{document_page, listing_page};
use super::reply::{Failure, Reply};
use super::trustless::part_of;
use super::{Shared, etag, listing};

pub async fn answer(shared: &Shared, call: &Call<'_>) -> Result<Reply, Failure> {
    match call.find(&call.resource.segments).await {
        Ok(resolved) => serve(shared, call, resolved, StatusCode::OK).await,
        Err(error @ ReadError::NoSuchLink { .. })
            if call.resource.has_own_origin() && call.requested.is_for_website() =>
        {
            match apply_redirects(shared, call).await? {
                Some(reply) => Ok(reply),
                None => Err(error.into()),
            }
        }
        Err(error) => Err(error.into()),
    }
}

async fn serve(shared: &Shared, call: &Call<'_>, resolved: Resolved, status: StatusCode) -> Result<Reply, Failure> {
    shared.denylist.check_cids(&resolved.roots)?;
    if let Some(format) = Format::of_codec(resolved.cid.codec()) {
        return document(call, &resolved, format).await;
    }
    if !resolved.remainder.is_empty() {
        return Err(inside_a_block());
    }
    match call.requested.format {
        None | Some(Format::Json | Format::Cbor) => {}
        Some(format) => return Err(not_acceptable(format)),
    }

    let tags = [etag::content(&resolved.cid, None), etag::directory_page(&resolved.cid)];
    if let Some(reply) = call.not_modified(&tags) {
        // The client's copy may be the index page of a directory. This page may be blocked even if the directory is
        // not. URLs without a final slash have no index page.
        let may_have_index = call.resource.has_slash && resolved.cid.codec() == codec::DAG_PB;
        if may_have_index && !shared.config.denylists.is_empty() {
            find_index(shared, call, &call.resource.segments, resolved.cid).await?;
        }
        return Ok(reply);
    }

    let reply = call.cached(Reply::new(status).with("etag", &tags[0]).with("x-ipfs-roots", &roots(&resolved)));
    let entity = load(&call.blocks, &resolved.cid).await?;
    match entity.kind {
        EntityKind::File(node) => {
            let name = call.name_for_type().or_else(|| call.resource.segments.last().map(BString::to_string));
            let file = File { cid: resolved.cid, node, mtime: entity.attributes.mtime, name };
            file::send(Some(&shared.compressor), call, reply, file).await
        }
        kind @ (EntityKind::Directory(_) | EntityKind::Shard(_)) => {
            directory(shared, call, reply, resolved, kind).await
        }
        EntityKind::Symlink { target } => {
            Ok(reply.with("content-type", "inode/symlink").body(call.hold(Vec::from(target))))
        }
        EntityKind::Other(_) => {
            let message = format!("{} is neither a file nor a directory; try ?format=raw", resolved.cid);
            Err(Failure::new(StatusCode::NOT_IMPLEMENTED, message))
        }
    }
}

fn inside_a_block() -> Failure {
    let message = "the path ends inside a document, which can only be read as a whole";
    Failure::new(StatusCode::NOT_IMPLEMENTED, message)
}

fn not_acceptable(format: Format) -> Failure {
    let message = format!("this content cannot be sent as {}; fetch the block with ?format=raw", format.name());
    Failure::new(StatusCode::NOT_ACCEPTABLE, message)
}

/// Finds the file `index.html` of a directory. Fails if this file is blocked.
async fn find_index(
    shared: &Shared,
    call: &Call<'_>,
    path: &[BString],
    directory: Cid,
) -> Result<Option<Cid>, Failure> {
    match resolve(&call.blocks, directory, &[INDEX]).await {
        Ok(index) => {
            let path = [path, &[INDEX.into()]].concat();
            call.check_path(shared, &path)?;
            shared.denylist.check_cids(&index.roots)?;
            Ok(Some(index.cid))
        }
        Err(ReadError::NoSuchLink { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Sends `index.html`, or a page that lists the directory.
async fn directory(
    shared: &Shared,
    call: &Call<'_>,
    reply: Reply,
    resolved: Resolved,
    kind: EntityKind,
) -> Result<Reply, Failure> {
    if !call.requested.is_for_website() {
        return Err(Failure::new(StatusCode::NOT_ACCEPTABLE, "a directory can only be sent as HTML, tar, car or raw"));
    }
    if !call.resource.has_slash {
        return add_slash(call);
    }
    if let Some(index) = find_index(shared, call, &call.resource.segments, resolved.cid).await? {
        let entity = load(&call.blocks, &index).await?;
        return match entity.kind {
            EntityKind::File(node) => {
                let file = File { cid: index, node, mtime: entity.attributes.mtime, name: Some(INDEX.to_owned()) };
                file::send(Some(&shared.compressor), call, reply, file).await
            }
            EntityKind::Directory(_) | EntityKind::Shard(_) | EntityKind::Symlink { .. } | EntityKind::Other(_) => {
                Err(Failure::new(StatusCode::UNPROCESSABLE_ENTITY, "index.html is not a file"))
            }
        };
    }
    directory_page(call, &resolved, kind).await
}

async fn directory_page(call: &Call<'_>, resolved: &Resolved, kind: EntityKind) -> Result<Reply, Failure> {
    let listing = listing::read(call, resolved.cid, kind, call.resource.url().len()).await?;
    let page = call.hold(listing_page(&call.resource, &listing));
    let reply = Reply::html(StatusCode::OK, page).with("x-ipfs-roots", &roots(resolved));
    if listing.is_provisional {
        return Ok(reply.with("cache-control", "no-store"));
    }
    Ok(call.cached_page(reply.with("etag", &etag::directory_page(&resolved.cid))))
}

/// Sends a dag-json, dag-cbor, json or cbor block, or a page that shows it.
async fn document(call: &Call<'_>, resolved: &Resolved, own: Format) -> Result<Reply, Failure> {
    if !resolved.remainder.is_empty() {
        return Err(inside_a_block());
    }
    let cid = &resolved.cid;
    let format = call.requested.format.unwrap_or(own);
    if !format.accepts(cid.codec()) {
        return Err(not_acceptable(format));
    }

    let accepts_html = header(call.headers, "accept").contains("text/html");
    let is_dag = matches!(cid.codec(), codec::DAG_JSON | codec::DAG_CBOR);
    let wants_page = call.requested.format.is_none() && accepts_html && is_dag && !call.is_download();
    let tag = if wants_page { etag::document_page(cid) } else { etag::content(cid, Some(format)) };
    if let Some(reply) = call.not_modified(std::slice::from_ref(&tag)) {
        return Ok(reply);
    }

    let block = read_block(&call.blocks, cid).await?;
    if wants_page {
        if !call.resource.has_slash {
            return add_slash(call);
        }
        let value = decode_value(&block).map_err(ReadError::from)?;
        let page = document_page(&call.resource, cid, own, &value);
        let reply = Reply::html(StatusCode::OK, call.hold(page)).with("etag", &tag);
        return Ok(call.cached_page(reply.with("x-ipfs-roots", &roots(resolved))));
    }

    let (disposition, extension) = match format {
        Format::DagJson | Format::Json => (Disposition::Inline, "json"),
        Format::DagCbor | Format::Cbor | Format::Raw | Format::Car | Format::Tar | Format::IpnsRecord => {
            (Disposition::Attachment, "cbor")
        }
    };
    let disposition = if call.is_download() { Disposition::Attachment } else { disposition };
    let name = call.filename().unwrap_or_else(|| format!("{cid}.{extension}"));
    let reply = Reply::new(StatusCode::OK)
        .with("content-type", format.media_type())
        .with("content-disposition", &content_disposition(disposition, &name))
        .with("x-content-type-options", "nosniff")
        .with("etag", &tag)
        .with("x-ipfs-roots", &roots(resolved));
    Ok(part_of(call.cached(reply), block.into_data(), call))
}

fn unreadable_redirects(reason: impl Display) -> Failure {
    Failure::new(StatusCode::INTERNAL_SERVER_ERROR, format!("could not parse _redirects: {reason}"))
}

/// Returns the rules in the website's file `_redirects`, if it has one.
async fn read_redirects(call: &Call<'_>) -> Result<Option<Redirects>, Failure> {
    let file = match call.find(&[redirects::FILE_NAME.into()]).await {
        Ok(file) => load(&call.blocks, &file.cid).await?,
        Err(ReadError::NoSuchLink { .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let dialect = if call.hosting == Hosting::Specification { Dialect::Specification } else { Dialect::Kubo };
    let rules = match read_rule_file(&call.blocks, &file.kind).await {
        Ok(text) => Redirects::parse(&text, dialect),
        Err(RuleFileError::Unusable(why)) => return Err(unreadable_redirects(format!("redirects {why}"))),
        Err(RuleFileError::Read(error)) => return Err(error.into()),
    };
    match rules.problems.first() {
        Some(problem) => Err(unreadable_redirects(problem)),
        None => Ok(Some(rules)),
    }
}

/// Applies the rules of the website to a path that does not exist. Returns `None` if no rule matches.
async fn apply_redirects(shared: &Shared, call: &Call<'_>) -> Result<Option<Reply>, Failure> {
    let Some(rules) = read_redirects(call).await? else { return Ok(None) };
    let matching = if call.hosting == Hosting::Specification { Matching::Exact } else { Matching::EmptySplat };
    let matches = rules.find_widely(call.host, &call.resource.path(), call.raw_query, matching);
    let exists = |path: Vec<BString>| async move { call.find(&path).await.is_ok() };
    let reply = match choose(matches.map_err(unreadable_redirects)?, exists).await {
        None => return Ok(None),
        Some(Action::Redirect { to, status }) => redirect(&to, status)?,
        Some(Action::Serve { path, status }) => {
            let status = StatusCode::from_u16(status).unwrap_or(StatusCode::OK);
            serve_rewritten(shared, call, &path, status).await?
        }
    };
    Ok(Some(reply))
}

/// Sends the file that a rule in `_redirects` names, with the status of the rule.
async fn serve_rewritten(shared: &Shared, call: &Call<'_>, path: &str, status: StatusCode) -> Result<Reply, Failure> {
    let mut segments = segments(path);
    call.check_path(shared, &segments)?;
    let resolved = call.find(&segments).await?;
    shared.denylist.check_cids(&resolved.roots)?;

    let mut cid = resolved.cid;
    let mut entity = load(&call.blocks, &resolved.cid).await?;
    if let EntityKind::Directory(_) | EntityKind::Shard(_) = entity.kind
        && let Some(index) = find_index(shared, call, &segments, cid).await?
    {
        cid = index;
        entity = load(&call.blocks, &index).await?;
        segments.push(INDEX.into());
    }

    let tag = etag::content(&cid, None);
    if status == StatusCode::OK
        && let Some(reply) = call.not_modified(std::slice::from_ref(&tag))
    {
        return Ok(reply);
    }
    let EntityKind::File(node) = entity.kind else {
        let message = format!("a rule in _redirects names {path}, which is neither a file nor a folder with {INDEX}");
        return Err(Failure::new(StatusCode::NOT_FOUND, message));
    };
    let reply = Reply::new(status).with("etag", &tag).with("x-ipfs-roots", &roots(&resolved));
    let name = segments.last().map(BString::to_string);
    let file = File { cid, node, mtime: entity.attributes.mtime, name };
    file::send(Some(&shared.compressor), call, call.cached(reply), file).await
}
