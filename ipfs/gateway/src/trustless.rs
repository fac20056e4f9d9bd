//! Responses that the client can verify: single blocks and CAR files.

use futures::StreamExt as _;
use http::{HeaderMap, StatusCode};
use ipfs_unixfs::content::write_car;
use pinfold_base::time::Timestamp;

use super::address::Resource;
use super::call::{Call, header, roots};
use super::escape::{Disposition, content_disposition};
use super::format::{CarOptions, Format};
use super::range::Part;
use super::reply::{Failure, Reply};
use super::{Shared, etag};
use crate::Denylist;

/// Sends the data of a block.
pub async fn block(shared: &Shared, call: &Call<'_>) -> Result<Reply, Failure> {
    let resolved = call.resolve(&shared.denylist).await?;
    if !resolved.remainder.is_empty() {
        return Err(Failure::new(StatusCode::NOT_IMPLEMENTED, "the path ends inside a block, not at a link"));
    }
    let tag = etag::content(&resolved.cid, Some(Format::Raw));
    if let Some(reply) = call.not_modified(std::slice::from_ref(&tag)) {
        return Ok(reply);
    }

    let data = ipfs_unixfs::content::read_block(&call.blocks, &resolved.cid).await?.into_data();
    let name = call.filename().unwrap_or_else(|| format!("{}.bin", resolved.cid));
    let reply = Reply::new(StatusCode::OK)
        .with("content-type", Format::Raw.media_type())
        .with("content-disposition", &content_disposition(Disposition::Attachment, &name))
        .with("x-content-type-options", "nosniff")
        .with("etag", &tag)
        .with("x-ipfs-roots", &roots(&resolved));
    Ok(part_of(call.cached(reply), data, call))
}

/// Sends `data`, or the range of it that the client has requested.
pub fn part_of(reply: Reply, data: bytes::Bytes, call: &Call<'_>) -> Reply {
    let size = data.len() as u64;
    let reply = reply.with("accept-ranges", "bytes");
    match call.part(&reply, size) {
        Part::Whole => reply.body(data),
        Part::Unsatisfiable => {
            reply.status(StatusCode::RANGE_NOT_SATISFIABLE).with("content-range", &format!("bytes */{size}"))
        }
        // The range lies within the data, so its start and end fit into a `usize`.
        Part::Bytes(range) => reply
            .status(StatusCode::PARTIAL_CONTENT)
            .with("content-range", &format!("bytes {}-{}/{size}", range.start, range.end - 1))
            .body(data.slice(range.start as usize..range.end as usize)),
    }
}

/// Sends a CAR file with the blocks that prove the path, and the requested blocks at the end of the path.
pub async fn car(denylist: &Denylist, call: &Call<'_>) -> Result<Reply, Failure> {
    let options = CarOptions::parse(&call.query, &call.requested).map_err(Failure::invalid)?;
    let resolved = call.resolve(denylist).await?;
    // The file also contains the blocks on the path from the root to the content, so its `ETag` must depend on the
    // root.
    let path = if resolved.cid == call.root { String::new() } else { format!(".{}", call.root) };
    let tag = format!("W/\"{}.car{path}{}\"", resolved.cid, options.tag());
    if let Some(reply) = call.not_modified(std::slice::from_ref(&tag)) {
        return Ok(reply);
    }

    call.require(&resolved.cid).await?;
    let name = call.filename().unwrap_or_else(|| match call.resource.segments.last() {
        Some(last) => format!("{}_{last}.car", call.root),
        None => format!("{}.car", call.root),
    });
    let file = write_car(call.blocks.clone(), &resolved, options.scope, options.duplicates);
    let reply = Reply::new(StatusCode::OK)
        .with("content-type", options.media_type())
        .with("content-disposition", &content_disposition(Disposition::Attachment, &name))
        .with("x-content-type-options", "nosniff")
        .with("accept-ranges", "none")
        .with("etag", &tag)
        .with("x-ipfs-roots", &roots(&resolved));
    Ok(call.cached(reply).stream(file.boxed(), None))
}

/// Sends the signed record of an IPNS name.
pub async fn name_record(
    shared: &Shared,
    headers: &HeaderMap,
    resource: &Resource,
    filename: Option<String>,
) -> Result<Reply, Failure> {
    if !resource.segments.is_empty() {
        return Err(Failure::invalid("format=ipns-record: the path must end after the name"));
    }
    let record = shared.names.record_of(&resource.root).await?;
    let tag = format!("\"{}.{}.ipns-record\"", resource.root, record.sequence);
    let if_none_match = header(headers, "if-none-match");
    if !if_none_match.is_empty() && etag::matches(if_none_match, &tag) {
        return Ok(Reply::new(StatusCode::NOT_MODIFIED).with("etag", &tag));
    }

    let name = filename.unwrap_or_else(|| format!("{}.ipns-record", resource.root));
    Ok(Reply::new(StatusCode::OK)
        .with("content-type", Format::IpnsRecord.media_type())
        .with("content-disposition", &content_disposition(Disposition::Attachment, &name))
        .with("x-content-type-options", "nosniff")
        .with("x-ipfs-path", &resource.content_path())
        .with("etag", &tag)
        .with("cache-control", &format!("public, max-age={}", record.max_age(Timestamp::now()).as_secs()))
        .body(record.bytes.clone().into()))
}
