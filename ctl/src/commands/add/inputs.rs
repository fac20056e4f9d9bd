//! Reads the inputs of `ctl add` (standard input, files, folders and URLs) and turns them into upload messages.

use std::io::Read;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures::StreamExt as _;
use indicatif::ProgressBar;
use pinfold_common::error::root_cause;
use pinfold_common::http_client;
use pinfold_proto::api::{self, add_request, entry};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::arguments::{Add, Files};
use super::folders::{Found, Walk, failed};
use crate::client::{Failure, Outcome};
use crate::output;

/// Maximum size of the file data in one message. A batch of messages is sent when it has reached this size.
const CHUNK_BYTES: usize = 256 * 1024;
/// Approximate size of an entry.
const ENTRY_BYTES: usize = 128;

/// Timeout for connecting to a server, and for each read from it.
const URL_DEADLINE: Duration = Duration::from_secs(60);

#[derive(Debug, PartialEq)]
pub(super) enum Input {
    Stdin { name: String },
    Path { path: PathBuf, name: PathBuf },
    Url { url: reqwest::Url, name: String },
}

pub(super) fn inputs(arguments: &Add) -> Outcome<Vec<Input>> {
    arguments.paths.iter().map(|path| input(path, arguments.recursive, arguments.stdin_name.as_deref())).collect()
}

fn input(path: &Path, recursive: bool, stdin_name: Option<&str>) -> Outcome<Input> {
    if path == Path::new("-") {
        return Ok(Input::Stdin { name: stdin_name.unwrap_or_default().to_owned() });
    }
    if let Some(url) = path.to_str().filter(|text| text.starts_with("http://") || text.starts_with("https://")) {
        return input_of_url(url);
    }
    let action = || format!("adding {}", path.display());
    let kind = std::fs::metadata(path).map_err(|error| Failure::local(action(), error))?;
    if kind.is_dir() && !recursive {
        let message = "is a directory, but Recursive option is not set: use --recursive";
        return Err(Failure::local(action(), message));
    }
    // The pipe of a shell's `<(…)` has no canonical path.
    let name = path.file_name().map(PathBuf::from).or_else(|| Some(path.canonicalize().ok()?.file_name()?.into()));
    let name = name.ok_or_else(|| Failure::local(action(), "the path has no file name"))?;
    Ok(Input::Path { path: path.to_owned(), name })
}

/// Names a URL after the last segment of the URL's path, or after the host if the path is empty.
fn input_of_url(text: &str) -> Outcome<Input> {
    let url: reqwest::Url = text.parse().map_err(|error| Failure::local(format!("adding {text}"), error))?;
    let last = url.path_segments().and_then(|mut parts| parts.rfind(|part| !part.is_empty()));
    let name = last.or_else(|| url.host_str()).unwrap_or("url").to_owned();
    Ok(Input::Url { url, name })
}

/// The total size of the inputs in bytes. `None` if they include a pipe or a URL, whose size is unknown.
pub(super) fn total_size(inputs: &[Input], walk: &Walk) -> Outcome<Option<u64>> {
    let mut total = 0;
    for input in inputs {
        match input {
            Input::Path { path, .. } if path.is_file() || path.is_dir() => walk.visit(path, |found| {
                if found.metadata.is_file() {
                    total += found.metadata.len();
                }
                Ok(())
            })?,
            Input::Stdin { .. } | Input::Url { .. } | Input::Path { .. } => return Ok(None),
        }
    }
    Ok(Some(total))
}

pub(super) type Sender = mpsc::Sender<Vec<api::AddRequest>>;

/// Reads and sends all inputs. On failure, also returns the sender. The caller must cancel the upload before dropping
/// this sender: otherwise, the gateway would take the upload for complete.
///
/// Uses a single blocking thread, because asynchronous I/O would switch threads several times for each small file.
pub(super) async fn read_all(
    inputs: Vec<Input>,
    walk: Walk,
    first: api::AddRequest,
    sender: Sender,
    bar: ProgressBar,
) -> Result<(), (Failure, Sender)> {
    let outbox = Outbox { sender: sender.clone(), batch: vec![first], batch_bytes: 0, bar, read_bytes: 0 };
    match spawn_blocking(move || read_inputs(inputs, &walk, outbox)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(failure)) => Err((failure, sender)),
        Err(error) => Err((Failure::local("reading the files", error), sender)),
    }
}

fn read_inputs(inputs: Vec<Input>, walk: &Walk, mut outbox: Outbox) -> Outcome {
    for input in inputs {
        match input {
            Input::Stdin { name } => {
                // Without a name, the CID is printed instead, as with `ipfs add`.
                outbox.push_entry(api::Entry {
                    path: name,
                    kind: entry::Kind::File as i32,
                    ..api::Entry::default()
                })?;
                read_data(std::io::stdin().lock(), CHUNK_BYTES, &mut outbox, || "reading standard input".to_owned())?;
            }
            Input::Path { path, name } => {
                walk.visit(&path, |found| read_found(found, &name, &walk.options, &mut outbox))?
            }
            Input::Url { url, name } => read_url(url, name, &mut outbox)?,
        }
    }
    outbox.flush()
}

/// Sends messages in batches, because waking the receiving thread for each message would be slow.
struct Outbox {
    sender: Sender,
    batch: Vec<api::AddRequest>,
    batch_bytes: usize,
    /// Progress bar. Its message shows how much data has been read.
    bar: ProgressBar,
    read_bytes: u64,
}

impl Outbox {
    fn push_entry(&mut self, entry: api::Entry) -> Outcome {
        self.push(add_request::Part::Entry(entry), ENTRY_BYTES)
    }

    fn push_data(&mut self, data: Bytes) -> Outcome {
        let bytes = data.len();
        self.read_bytes += bytes as u64;
        self.push(add_request::Part::Data(data), bytes)
    }

    fn push(&mut self, part: add_request::Part, bytes: usize) -> Outcome {
        self.batch.push(api::AddRequest { part: Some(part) });
        self.batch_bytes += bytes;
        if self.batch_bytes >= CHUNK_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Outcome {
        self.bar.set_message(format!("sent, {} read", indicatif::HumanBytes(self.read_bytes)));
        self.batch_bytes = 0;
        let sent = self.sender.blocking_send(std::mem::take(&mut self.batch));
        sent.map_err(|_| Failure::Network("the gateway ended the upload".to_owned()))
    }
}

fn read_url(url: reqwest::Url, name: String, outbox: &mut Outbox) -> Outcome {
    let action = format!("fetching {url}");
    let failed = |error: reqwest::Error| Failure::local(&action, root_cause(&error));
    let client = http_client::builder().connect_timeout(URL_DEADLINE).read_timeout(URL_DEADLINE).build();
    let runtime = Handle::current();
    let answer = runtime.block_on(client.map_err(failed)?.get(url).send()).map_err(failed)?;
    if !answer.status().is_success() {
        return Err(Failure::local(action, format!("the server answered {}", answer.status())));
    }
    let kind = entry::Kind::File as i32;
    let size_bytes = answer.content_length().unwrap_or_default();
    outbox.push_entry(api::Entry { path: name, kind, size_bytes, ..api::Entry::default() })?;
    let mut body = answer.bytes_stream();
    while let Some(piece) = runtime.block_on(body.next()) {
        let mut piece = piece.map_err(failed)?;
        while !piece.is_empty() {
            outbox.push_data(piece.split_to(piece.len().min(CHUNK_BYTES)))?;
        }
        // Send the data at once, because the gateway ends an upload that pauses for too long.
        outbox.flush()?;
    }
    Ok(())
}

/// Sends a file, folder or link. `top` is the name of the argument that contains it.
fn read_found(found: &Found, top: &Path, options: &Files, outbox: &mut Outbox) -> Outcome {
    let Found { path, below, metadata } = found;
    let is_argument = below.as_os_str().is_empty();
    let name = if is_argument { top.to_owned() } else { top.join(below) };
    let entry = |kind| entry_of(&name, kind, metadata, options);
    if metadata.is_symlink() {
        let target = std::fs::read_link(path).map_err(|error| failed(path, error))?;
        let (symlink_target, raw_symlink_target) = text_and_bytes(&target);
        outbox.push_entry(api::Entry { symlink_target, raw_symlink_target, ..entry(entry::Kind::Symlink) })
    } else if metadata.is_dir() {
        outbox.push_entry(entry(entry::Kind::Directory))
    } else if metadata.is_file() || is_argument {
        let file = std::fs::File::open(path).map_err(|error| failed(path, error))?;
        let size_bytes = metadata.len();
        outbox.push_entry(api::Entry { size_bytes, ..entry(entry::Kind::File) })?;
        // Request one byte more than the size of the file, so that a single read reaches the end of a small file.
        let first_bytes = size_bytes.saturating_add(1).min(CHUNK_BYTES as u64) as usize;
        read_data(file, first_bytes, outbox, || format!("reading {}", path.display()))
    } else {
        output::note(format_args!(
            "warning: skipping {}, which is neither a file, a folder nor a link",
            path.display()
        ));
        Ok(())
    }
}

/// Returns a path as text, and also its bytes if the text is not exact.
fn text_and_bytes(path: &Path) -> (String, Vec<u8>) {
    let bytes = if path.to_str().is_some() { &[] } else { path.as_os_str().as_bytes() };
    (path.to_string_lossy().into_owned(), bytes.to_vec())
}

/// Sends the content of one file. The first buffer has only `first_bytes`, which saves memory for small files.
fn read_data(mut from: impl Read, first_bytes: usize, outbox: &mut Outbox, action: impl Fn() -> String) -> Outcome {
    let mut max_bytes = first_bytes;
    loop {
        let mut piece = Vec::with_capacity(max_bytes);
        let read = (&mut from).take(max_bytes as u64).read_to_end(&mut piece);
        let is_last = read.map_err(|error| Failure::local(action(), error))? < max_bytes;
        if !piece.is_empty() {
            outbox.push_data(piece.into())?;
        }
        if is_last {
            return Ok(());
        }
        max_bytes = CHUNK_BYTES;
    }
}

fn entry_of(path: &Path, kind: entry::Kind, metadata: &std::fs::Metadata, options: &Files) -> api::Entry {
    let (path, raw_path) = text_and_bytes(path);
    api::Entry {
        path,
        raw_path,
        kind: kind as i32,
        mode: if options.preserve_mode { metadata.permissions().mode() & 0o7777 } else { 0 },
        mtime: metadata.modified().ok().filter(|_| options.preserve_mtime).map(mtime),
        ..api::Entry::default()
    }
}

/// Converts a modification time. Before 1970, the seconds are negative, but the nanoseconds are not.
fn mtime(time: SystemTime) -> api::Mtime {
    match time.duration_since(UNIX_EPOCH) {
        Ok(after) => api::Mtime { seconds: after.as_secs().cast_signed(), nanoseconds: after.subsec_nanos() },
        Err(before) => {
            let before = before.duration();
            let seconds = before.as_secs().cast_signed();
            let nanoseconds = before.subsec_nanos();
            match nanoseconds {
                0 => api::Mtime { seconds: -seconds, nanoseconds },
                1.. => api::Mtime { seconds: -seconds - 1, nanoseconds: 1_000_000_000 - nanoseconds },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_named_after_the_last_segment_of_their_path() {
        let name = |text: &str| match input(Path::new(text), false, None) {
            Ok(Input::Url { name, .. }) => Some(name),
            Ok(Input::Path { .. } | Input::Stdin { .. }) | Err(_) => None,
        };
        assert_eq!(name("https://example.org/a/b.txt?x=1#y").as_deref(), Some("b.txt"));
        assert_eq!(name("http://example.org/a/").as_deref(), Some("a"));
        assert_eq!(name("http://example.org").as_deref(), Some("example.org"));
        assert_eq!(name("http://"), None);
        assert_eq!(name("ftp://example.org/x"), None);
    }

    #[test]
    fn the_total_size_includes_links_on_the_command_line_but_not_in_folders() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("file"), [0_u8; 100]).unwrap();
        let link = folder.path().join("link");
        std::os::unix::fs::symlink("file", &link).unwrap();
        let size = |path: &Path| {
            let input = Input::Path { path: path.to_owned(), name: PathBuf::new() };
            total_size(&[input], &Walk::new(&Files::default()).unwrap()).map_err(|_| "cannot read the file")
        };
        assert_eq!(size(&link), Ok(Some(100)));
        assert_eq!(size(folder.path()), Ok(Some(100)));
    }

    #[test]
    fn nanoseconds_count_forwards_before_1970_too() {
        let converted = |time| {
            let mtime = mtime(time);
            (mtime.seconds, mtime.nanoseconds)
        };
        assert_eq!(converted(UNIX_EPOCH + Duration::new(5, 7)), (5, 7));
        assert_eq!(converted(UNIX_EPOCH - Duration::new(5, 0)), (-5, 0));
        assert_eq!(converted(UNIX_EPOCH - Duration::new(5, 1)), (-6, 999_999_999));
    }
}
