//! Reads uploads in `multipart/form-data`, the format in which Kubo's clients send files and directories. File names
//! become names in a DAG, and are never used as paths on this machine.

mod disposition;
mod form;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use bstr::BString;
use bytes::Bytes;
use futures::{TryFutureExt as _, TryStreamExt as _};
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName};
use ipfs_unixfs::{Attributes, MAX_NANOSECONDS, Mtime};
use multer::{Field, Multipart};
use pinfold_common::ids::shorten;
use pinfold_common::query::{Plus, unescape_bytes};
use pinfold_common::{Error, Result};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::operations::add::{Input, MAX_TARGET_BYTES, clean_name};

pub use form::{Form, feed_form};

/// Timeout for a client that sends no data.
const STALL_DEADLINE: Duration = Duration::from_secs(120);
/// Maximum number of files, directories and symlinks in one upload.
const MAX_PARTS: u64 = 1_000_000;
/// Maximum size of the boundary and the headers before the content of a part. This is enough even if two headers
/// contain the longest allowed path with every byte escaped.
const MAX_HEAD_BYTES: usize = 32 * 1024;
/// Maximum length of a boundary, from RFC 2046.
const MAX_BOUNDARY_BYTES: usize = 70;

/// The media types with which Kubo's clients mark the parts that are not files.
const DIRECTORY: &str = "application/x-directory";
const SYMLINK: &str = "application/symlink";

const ABSOLUTE_PATHS: [HeaderName; 2] =
    [HeaderName::from_static("abspath"), HeaderName::from_static("abspath-encoded")];

/// Returns the multipart boundary from the `Content-Type` header.
pub fn boundary(headers: &HeaderMap) -> Result<String> {
    let refused = || Error::invalid("request Content-Type isn't multipart/form-data");
    let text = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).ok_or_else(refused)?;
    let kind = text.split(';').next().unwrap_or_default().trim();
    let rest = &text[text.find(';').unwrap_or(text.len())..];
    if !["multipart/form-data", "multipart/mixed"].iter().any(|allowed| kind.eq_ignore_ascii_case(allowed)) {
        return Err(refused());
    }
    // multer accepts only `multipart/form-data`, but the format of `multipart/mixed` is the same.
    let boundary = multer::parse_boundary(format!("multipart/form-data{rest}")).unwrap_or_default();
    if boundary.is_empty() {
        return Err(Error::invalid("no multipart boundary param in Content-Type"));
    }
    if boundary.len() > MAX_BOUNDARY_BYTES {
        return Err(Error::invalid(format!("multipart boundary longer than {MAX_BOUNDARY_BYTES} bytes")));
    }
    Ok(boundary)
}

/// How a client escapes the names of its files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Escaping {
    /// As Kubo expects it: a plus sign stands for a space.
    Kubo,
    /// Browsers and curl send a plus sign as it is. Only Kubo's client for Go means a space by it.
    ByClient,
}

impl Escaping {
    fn plus(self, part: &Field<'_>, media_type: &str) -> Plus {
        let is_from_kubo = ABSOLUTE_PATHS.iter().any(|name| part.headers().contains_key(name))
            || [DIRECTORY, SYMLINK].contains(&media_type);
        if self == Escaping::Kubo || is_from_kubo { Plus::IsSpace } else { Plus::IsPlus }
    }
}

/// Reads an upload and sends it to the importer. If reading fails, sends the error and stops.
pub async fn feed(body: Body, boundary: String, escaping: Escaping, inputs: mpsc::Sender<Result<Input>>) {
    let mut body = body.into_data_stream();
    let read = read(&mut Parts::new(&mut body, boundary), escaping, &inputs).await;
    conclude(read, inputs).await;
}

/// Reports an error to the importer.
async fn conclude(read: Result<(), ReadError>, inputs: mpsc::Sender<Result<Input>>) {
    if let Err(ReadError::Malformed(error)) = read {
        // Ignore errors of `send`: they mean that the importer has failed, and it reports the reason itself.
        let _ = inputs.send(Err(error)).await;
    }
}

/// Reads the parts of an upload, and limits the size of their headers.
///
/// Without a limit, multer would keep all headers in memory, and would search them again whenever more data arrives.
struct Parts<'a> {
    multipart: Multipart<'a>,
    /// Number of bytes that multer has received.
    received: Arc<AtomicUsize>,
}

impl<'a> Parts<'a> {
    fn new(body: &'a mut BodyDataStream, boundary: String) -> Parts<'a> {
        let received = Arc::new(AtomicUsize::new(0));
        let counter = received.clone();
        let counted = body.inspect_ok(move |data| {
            counter.fetch_add(data.len(), Ordering::Relaxed);
        });
        Parts { multipart: Multipart::new(counted, boundary), received }
    }

    /// Returns the next part, or `None` at the end. The content of the previous part must have been read.
    async fn next(&mut self) -> Result<Option<Field<'a>>, ReadError> {
        let before = self.received.load(Ordering::Relaxed);
        let next = poll_fn(|context| match self.multipart.poll_next_field(context) {
            Poll::Ready(next) => Poll::Ready(next.map_err(unreadable)),
            // multer is still looking for the end of the headers, so everything that it has received precedes the
            // content of the part.
            Poll::Pending if self.received.load(Ordering::Relaxed) - before > MAX_HEAD_BYTES => {
                let message = format!("read the upload: more than {MAX_HEAD_BYTES} bytes before the content of a part");
                Poll::Ready(Err(Error::invalid(message)))
            }
            Poll::Pending => Poll::Pending,
        });
        with_deadline(next).await
    }
}

/// Why reading an upload stopped early.
enum ReadError {
    Malformed(Error),
    /// The importer has stopped because of an error, which it reports itself.
    ImportFailed,
}

impl From<Error> for ReadError {
    fn from(error: Error) -> ReadError {
        ReadError::Malformed(error)
    }
}

async fn read(
    parts: &mut Parts<'_>,
    escaping: Escaping,
    inputs: &mpsc::Sender<Result<Input>>,
) -> Result<(), ReadError> {
    let mut count = 0;
    loop {
        let Some(mut field) = parts.next().await? else { return Ok(()) };
        count += 1;
        check_count(count)?;
        if ABSOLUTE_PATHS.iter().any(|name| field.headers().contains_key(name)) {
            tracing::debug!("ignoring the source path of a part, because local files are never read");
        }
        let kind = field.content_type().map_or("", |kind| kind.essence_str()).to_owned();
        let path = path_of(&field, escaping.plus(&field, &kind))?;
        let attributes = attributes_of(field.name().unwrap_or_default())?;
        match kind.as_str() {
            DIRECTORY => {
                while next_data(&mut field).await?.is_some() {}
                send(inputs, Input::Directory { path, attributes }).await?;
            }
            SYMLINK => {
                let target = read_target(&mut field).await?;
                send(inputs, Input::Symlink { path, target, attributes }).await?;
            }
            kind if kind.starts_with("multipart/") => {
                return Err(Error::invalid("nested multipart content is not supported").into());
            }
            _ => send_file(field, path, attributes, inputs).await?,
        }
    }
}

fn check_count(parts: u64) -> Result<()> {
    if parts > MAX_PARTS {
        return Err(Error::invalid(format!("more than {MAX_PARTS} parts")));
    }
    Ok(())
}

async fn send_file(
    mut field: Field<'_>,
    path: BString,
    attributes: Attributes,
    inputs: &mpsc::Sender<Result<Input>>,
) -> Result<(), ReadError> {
    send(inputs, Input::File { path, attributes }).await?;
    while let Some(data) = next_data(&mut field).await? {
        send(inputs, Input::Data(data)).await?;
    }
    send(inputs, Input::EndOfFile).await
}

async fn send(inputs: &mpsc::Sender<Result<Input>>, input: Input) -> Result<(), ReadError> {
    inputs.send(Ok(input)).await.map_err(|_| ReadError::ImportFailed)
}

async fn next_data(field: &mut Field<'_>) -> Result<Option<Bytes>, ReadError> {
    with_deadline(field.chunk().map_err(unreadable)).await
}

fn unreadable(error: multer::Error) -> Error {
    let reason = match error {
        // Shorten the name, because the client can choose any length.
        multer::Error::IncompleteFieldData { field_name: Some(name) } => {
            format!("the part {:?} is incomplete", shorten(&name))
        }
        multer::Error::StreamReadFailed(cause) => cause.to_string(),
        error => error.to_string(),
    };
    Error::invalid(format!("read the upload: {reason}"))
}

/// Waits for the next piece of the upload, at most for [`STALL_DEADLINE`].
async fn with_deadline<T>(next: impl Future<Output = Result<T>>) -> Result<T, ReadError> {
    match timeout(STALL_DEADLINE, next).await {
        Ok(next) => Ok(next?),
        Err(_) => {
            let seconds = STALL_DEADLINE.as_secs();
            Err(Error::invalid(format!("read the upload: no data received for {seconds}s")).into())
        }
    }
}

async fn read_target(field: &mut Field<'_>) -> Result<BString, ReadError> {
    let mut target = Vec::new();
    while let Some(data) = next_data(field).await? {
        target.extend_from_slice(&data);
        if target.len() > MAX_TARGET_BYTES {
            return Err(Error::invalid(format!("target of a symlink: longer than {MAX_TARGET_BYTES} bytes")).into());
        }
    }
    Ok(target.into())
}

fn file_name(part: &Field<'_>) -> Option<Vec<u8>> {
    disposition::file_name(part.headers().get(CONTENT_DISPOSITION)?.as_bytes())
}

/// Converts the file name of a part to a clean path. Percent escapes are decoded if all of them are valid.
fn path_of(part: &Field<'_>, plus: Plus) -> Result<BString> {
    let name = file_name(part).unwrap_or_default();
    clean_name(unescape_bytes(&name, plus).unwrap_or(name))
}

/// Parses the attributes that Kubo's clients append to the name of a part, as in
/// `file?mode=0644&mtime=1700000000&mtime-nsecs=5`.
fn attributes_of(field_name: &str) -> Result<Attributes> {
    let mut attributes = Attributes::default();
    let Some((_, query)) = field_name.split_once('?') else { return Ok(attributes) };
    let mut seconds = None;
    let mut nanoseconds = 0;
    for (key, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
        let bad = |_| Error::invalid(format!("{key} of a part: {:?} is invalid", shorten(value)));
        match key {
            "mode" => attributes.mode = Some(unix_mode(u32::from_str_radix(value, 8).map_err(bad)?)),
            "mtime" => seconds = Some(value.parse::<i64>().map_err(bad)?),
            "mtime-nsecs" => nanoseconds = value.parse::<u32>().map_err(bad)?,
            _ => {}
        }
    }
    if nanoseconds > MAX_NANOSECONDS {
        return Err(Error::invalid(format!("mtime-nsecs of a part: {nanoseconds}, at most {MAX_NANOSECONDS} allowed")));
    }
    attributes.mtime = seconds.map(|seconds| Mtime { seconds, nanoseconds });
    Ok(attributes)
}

/// The bits for setuid, setgid and sticky, in Go and in Unix.
const SPECIAL_BITS: [(u32, u32); 3] = [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];

/// Converts a file mode from Go to Unix.
pub fn unix_mode(go_mode: u32) -> u32 {
    let mut mode = go_mode & 0o777;
    for (go_bit, unix_bit) in SPECIAL_BITS {
        if go_mode & go_bit != 0 {
            mode |= unix_bit;
        }
    }
    mode
}

/// Converts a file mode from Unix to Go.
pub fn go_mode(unix_mode: u32) -> u32 {
    let mut mode = unix_mode & 0o777;
    for (go_bit, unix_bit) in SPECIAL_BITS {
        if unix_mode & unix_bit != 0 {
            mode |= go_bit;
        }
    }
    mode
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::{StreamExt as _, stream};

    use super::*;

    async fn inputs_of(body: &'static str) -> Vec<Result<Input, String>> {
        let (sender, mut receiver) = mpsc::channel(100);
        feed(Body::from(body.replace('\n', "\r\n")), "B".to_owned(), Escaping::Kubo, sender).await;
        let mut inputs = Vec::new();
        while let Some(input) = receiver.recv().await {
            inputs.push(input.map_err(|error| error.message));
        }
        inputs
    }

    #[test]
    fn the_error_for_an_incomplete_part_with_a_long_name_is_short() {
        let error = unreadable(multer::Error::IncompleteFieldData { field_name: Some("x".repeat(500)) });
        assert!(error.message.contains("is incomplete") && error.message.len() < 200, "{error}");
    }

    #[tokio::test]
    async fn files_directories_and_symlinks_are_read_with_unescaped_names() {
        let inputs = inputs_of(
            "--B\nContent-Disposition: form-data; name=\"file?mode=0644&mtime=-5&mtime-nsecs=7\"; filename=\"a%2Fb+c.txt\"\n\nhello\n\
             --B\nContent-Disposition: form-data; name=\"file\"; filename=\"d/./e/\"\nContent-Type: application/x-directory\n\n\n\
             --B\nContent-Disposition: form-data; name=\"file\"; filename=\"100%\"\nContent-Type: application/symlink\n\n../x\n\
             --B--\n",
        )
        .await;
        let attributes = Attributes::default();
        let attributes_of_file = Attributes { mode: Some(0o644), mtime: Some(Mtime { seconds: -5, nanoseconds: 7 }) };
        let expected = [
            Input::File { path: "a/b c.txt".into(), attributes: attributes_of_file },
            Input::Data("hello".into()),
            Input::EndOfFile,
            Input::Directory { path: "d/e".into(), attributes },
            Input::Symlink { path: "100%".into(), target: "../x".into(), attributes },
        ];
        assert_eq!(inputs, expected.map(Ok));
    }

    #[tokio::test]
    async fn malformed_uploads_end_with_an_error() {
        for body in [
            "--B\nContent-Disposition: form-data; name=\"file\"; filename=\"../../etc/passwd\"\n\nx\n--B--\n",
            "--B\nContent-Disposition: form-data; name=\"file\"; filename=\"a%00b\"\n\nx\n--B--\n",
            "--B\nContent-Disposition: form-data; name=\"file\"; filename=\"%2F..%2Fpasswd\"\n\nx\n--B--\n",
            "--B\nContent-Disposition: form-data; name=\"file\"; filename=\"a\"\n\nno end",
            "--B\nContent-Disposition: form-data; name=\"file\"; filename=\"a\"\nContent-Type: multipart/mixed; boundary=C\n\nx\n--B--\n",
            "--B\nContent-Disposition: form-data; name=\"file?mode=9\"; filename=\"a\"\n\nx\n--B--\n",
            "--B\nContent-Disposition: form-data; name=\"file?mtime=x\"; filename=\"a\"\n\nx\n--B--\n",
            "--B\nContent-Disposition: form-data; name=\"file?mtime=1&mtime-nsecs=1000000000\"; filename=\"a\"\n\nx\n--B--\n",
            "nothing like it",
        ] {
            assert!(inputs_of(body).await.pop().is_none_or(|last| last.is_err()), "{body}");
        }
        assert!(clean_name("a/".repeat(300)).is_err());
        assert!(clean_name("a".repeat(5000)).is_err());
    }

    /// An endless body: `start`, followed by repetitions of `filler`.
    fn endless(start: &'static str, filler: &'static str) -> (Body, Arc<AtomicUsize>) {
        let sent = Arc::new(AtomicUsize::new(0));
        let counter = sent.clone();
        let pieces = stream::once(async move { Bytes::from(start) }).chain(stream::repeat(Bytes::from(filler)));
        let pieces = pieces.then(move |piece| {
            let counter = counter.clone();
            async move {
                counter.fetch_add(piece.len(), Ordering::Relaxed);
                tokio::task::yield_now().await; // so that the parser handles each piece separately
                Ok::<_, Infallible>(piece)
            }
        });
        (Body::from_stream(pieces), sent)
    }

    #[tokio::test(start_paused = true)]
    async fn endless_headers_preambles_and_padding_are_refused_early() {
        for (start, filler) in [
            ("--B\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a\"\r\nX: ", "xxxxxxxxxxxxxxxx"),
            ("--B\r\n", "X-Header: another one\r\n"),
            ("", "a preamble without end"),
            ("--B", "                "),
        ] {
            let (body, sent) = endless(start, filler);
            let (sender, mut receiver) = mpsc::channel(1);
            let feeding = tokio::spawn(feed(body, "B".to_owned(), Escaping::Kubo, sender));
            let error = receiver.recv().await.unwrap().unwrap_err();
            assert!(error.message.contains("before the content of a part"), "{start:?}: {error}");
            assert!(sent.load(Ordering::Relaxed) < 2 * MAX_HEAD_BYTES, "{start:?}");
            feeding.abort();
        }
    }

    #[test]
    fn go_file_modes_are_converted_to_unix() {
        assert_eq!(unix_mode(0o644), 0o644);
        assert_eq!(unix_mode(1 << 31 | 1 << 22 | 0o750), 0o2750);
        assert_eq!(unix_mode(1 << 23 | 1 << 20 | 0o711), 0o5711);
        assert_eq!(unix_mode(0o4755), 0o755, "Kubo also ignores the Unix bit for setuid");
    }

    #[test]
    fn only_multipart_requests_with_a_valid_boundary_are_uploads() {
        let of = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_TYPE, value.parse().unwrap());
            boundary(&headers).map_err(|error| error.message)
        };
        assert_eq!(of("multipart/form-data; boundary=abc"), Ok("abc".into()));
        assert_eq!(of("Multipart/Mixed; boundary=\"a b\""), Ok("a b".into()));
        assert_eq!(of("application/json"), Err("request Content-Type isn't multipart/form-data".into()));
        assert!(of("multipart/form-data").is_err());
        assert!(of("multipart/form-data; boundary=").is_err());
        assert!(
            of(
                "multipart/form-data; boundary=aaaaaaaaaabbbbbbbbbbccccccccccddddddddddeeeeeeeeeeffffffffffgggggggggghh"
            )
            .is_err()
        );
        assert!(boundary(&HeaderMap::new()).is_err());
    }
}
