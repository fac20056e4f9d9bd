//! Sends files and directories as a TAR archive.

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use http::StatusCode;
use ipfs_unixfs::EntityKind;
use ipfs_unixfs::content::Resolved;
use ipfs_unixfs::content::{load, write_tar};

use super::call::{Call, roots};
use super::escape::{Disposition, content_disposition};
use super::etag;
use super::format::Format;
use super::reply::{Failure, Reply};

/// Size of the part of an archive that is created before the response begins, so that most errors lead to an error
/// status.
const CHECKED_BYTES: usize = 64 * 1024;

/// `top` is the name of the topmost entry in the archive.
pub async fn archive(call: &Call<'_>, resolved: &Resolved, top: String) -> Result<Reply, Failure> {
    let tag = etag::content(&resolved.cid, Some(Format::Tar));
    if let Some(reply) = call.not_modified(std::slice::from_ref(&tag)) {
        return Ok(reply);
    }
    if let EntityKind::Other(_) = load(&call.blocks, &resolved.cid).await?.kind {
        return Err(Failure::new(StatusCode::NOT_ACCEPTABLE, "only files and directories can be sent as tar"));
    }

    let mut archive = write_tar(call.blocks.clone(), top.clone(), resolved.cid).boxed();
    let mut checked = Vec::new();
    let mut bytes = 0;
    while bytes < CHECKED_BYTES
        && let Some(data) = archive.try_next().await?
    {
        bytes += data.len();
        checked.push(Ok(data));
    }

    let name = call.filename().unwrap_or_else(|| format!("{top}.tar"));
    let reply = Reply::new(StatusCode::OK)
        .with("content-type", Format::Tar.media_type())
        .with("content-disposition", &content_disposition(Disposition::Attachment, &name))
        .with("x-content-type-options", "nosniff")
        .with("etag", &tag)
        .with("x-ipfs-roots", &roots(resolved));
    Ok(call.cached(reply).stream(stream::iter(checked).chain(archive).boxed(), None))
}
