//! Sends a file, or a range of it.

use std::ops::Range;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use http::StatusCode;
use ipfs_unixfs::content::{ReadError, read_file};
use ipfs_unixfs::{FileNode, Mtime};
use pinfold_base::Cid;
use pinfold_base::time::Timestamp;

use crate::compression::Compressor;

use super::call::{Call, Hosting, header};
use super::compression::{accepts_gzip, is_worthwhile};
use super::conditions::{self, Validators, Verdict};
use super::escape::{Disposition, content_disposition};
use super::http_date;
use super::media_type::{self, SNIFF_BYTES};
use super::range::Part;
use super::reply::{Failure, Reply};

/// Content security policy of pages that share their origin with other content. Their scripts run in an isolated
/// origin, without access to browser storage or to other pages.
const SANDBOX: &str = "sandbox allow-scripts allow-forms allow-popups allow-modals allow-downloads";

pub struct File {
    pub cid: Cid,
    pub node: FileNode,
    pub mtime: Option<Mtime>,
    /// Determines the media type. Without a known extension, the content does.
    pub name: Option<String>,
}

/// `reply` has the status and the headers for caches. A page that reports an error is always sent whole.
pub async fn send(
    compressor: Option<&Compressor>,
    call: &Call<'_>,
    reply: Reply,
    file: File,
) -> Result<Reply, Failure> {
    if reply.status_code() != StatusCode::OK {
        return send_part(compressor, call, reply, file, Part::Whole).await;
    }
    let modified_at = conditions::modified_at(file.mtime, Timestamp::now().seconds);
    match conditions::judge(call.headers, &Validators { tag: reply.etag(), modified_at, freshness: call.freshness }) {
        Verdict::Send => {}
        Verdict::NotModified => return Ok(reply.status(StatusCode::NOT_MODIFIED)),
        Verdict::Failed => {
            let message = "the file is not the version that If-Match or If-Unmodified-Since asks for";
            return Err(Failure::new(StatusCode::PRECONDITION_FAILED, message));
        }
    }
    let reply = match modified_at {
        Some(seconds) => reply.with("last-modified", &http_date::format(seconds)),
        None => reply,
    };
    let part = call.part(&reply, file.node.size_bytes());
    send_part(compressor, call, reply, file, part).await
}

async fn send_part(
    compressor: Option<&Compressor>,
    call: &Call<'_>,
    reply: Reply,
    file: File,
    part: Part,
) -> Result<Reply, Failure> {
    let size = file.node.size_bytes();
    let (reply, range) = match part {
        Part::Whole => (reply, 0..size),
        Part::Bytes(range) => {
            let header = format!("bytes {}-{}/{size}", range.start, range.end - 1);
            (reply.status(StatusCode::PARTIAL_CONTENT).with("content-range", &header), range)
        }
        Part::Unsatisfiable => {
            let reply = reply.status(StatusCode::RANGE_NOT_SATISFIABLE);
            return Ok(reply.with("content-range", &format!("bytes */{size}")));
        }
    };

    // Read the first block before the headers are sent, so that a missing block leads to an error status.
    let mut rest = read_file(call.blocks.clone(), &file.node, range.clone()).boxed();
    let first = rest.try_next().await?.unwrap_or_default();
    let mut media_type = media_type_of(&file, &range, &first);
    // Generators rely on the host to name the encoding. An older page in another one still names it by itself.
    if call.hosting == Hosting::Site && media_type == "text/html" && may_be_utf8(&first) {
        media_type.push_str("; charset=utf-8");
    }
    let reply = with_file_headers(call, reply, &media_type);

    let length = range.end - range.start;
    let whole = (first.len() as u64 == length).then(|| first.clone());
    let mut body = stream::iter([Ok::<Bytes, ReadError>(first)]).chain(rest).boxed();
    let is_compressed = call.hosting != Hosting::Specification
        && reply.status_code() != StatusCode::PARTIAL_CONTENT
        && is_worthwhile(&media_type, size)
        && accepts_gzip(header(call.headers, "accept-encoding"));
    if let Some(compressor) = compressor.filter(|_| is_compressed) {
        if let Some(compressed) = compressor.gzip(file.cid, body).await? {
            let tag = format!("W/{}", reply.etag());
            return Ok(reply.with("content-encoding", "gzip").with("etag", &tag).body(call.hold(compressed)));
        }
        body = read_file(call.blocks.clone(), &file.node, range).boxed();
    }
    Ok(match whole {
        Some(data) => reply.body(data),
        None => reply.stream(body, Some(length)),
    })
}

fn media_type_of(file: &File, range: &Range<u64>, first: &[u8]) -> String {
    match file.name.as_deref().and_then(media_type::by_name) {
        Some(media_type) => media_type,
        None if range.start == 0 => {
            let is_whole = first.len() as u64 == file.node.size_bytes() && first.len() <= SNIFF_BYTES;
            media_type::by_content(first, is_whole).to_owned()
        }
        None => "application/octet-stream".to_owned(),
    }
}

/// `start` may end in the middle of a character.
fn may_be_utf8(start: &[u8]) -> bool {
    std::str::from_utf8(start).err().is_none_or(|error| error.error_len().is_none())
}

fn with_file_headers(call: &Call<'_>, mut reply: Reply, media_type: &str) -> Reply {
    reply = reply.with("accept-ranges", "bytes").with("content-type", media_type);
    if let Some(name) = call.filename() {
        let disposition = if call.is_download() { Disposition::Attachment } else { Disposition::Inline };
        reply = reply.with("content-disposition", &content_disposition(disposition, &name));
    } else if call.is_download() {
        reply = reply.with("content-disposition", "attachment");
    }
    if media_type::is_active(media_type) && !call.resource.has_own_origin() {
        reply = reply.with("content-security-policy", SANDBOX);
    }
    reply
}
