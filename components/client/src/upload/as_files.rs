//! Sends the inputs as files, so that the peer builds the blocks. This is for proxies without HTTP/2,
//! for CAR files that the peer must complete, and for inputs whose names make it merge folders.

use std::io::Read;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use pinfold_proto::api::{self, add_reply, add_request, entry};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;

use super::content::Content;
use super::folders::{Found, LeftOut, Walk, failed};
use super::folders::{has_changed, has_vanished};
use super::inputs::{Input, open_url};
use crate::connection::Client;
use crate::failure::{Failure, Outcome};
use crate::progress::{Activity, Progress};

/// Maximum size of the file data in one message. A batch of messages is sent when it has reached this size.
const CHUNK_BYTES: usize = 256 * 1024;
/// Approximate size of an entry.
const ENTRY_BYTES: usize = 128;
/// Maximum number of batches of messages waiting to be sent.
const QUEUED_BATCHES: usize = 8;
/// Maximum number of replies that are reported together.
const REPLIES_AT_ONCE: usize = 256;

pub async fn run(
    client: &Client,
    options: api::AddOptions,
    content: Arc<Content>,
    progress: &Arc<dyn Progress>,
    show: impl FnMut(&[api::Added]) -> Outcome,
) -> Outcome<(api::Done, LeftOut)> {
    let (sender, receiver) = mpsc::channel(QUEUED_BATCHES);
    let preserved = Preserved { mode: options.preserve_mode, mtime: options.preserve_mtime };
    let first = api::AddRequest {
        part: Some(add_request::Part::Options(api::AddOptions {
            progress: progress.is_watched() && client.has_http2(),
            ..options
        })),
    };
    let outbox = Outbox {
        sender: sender.clone(),
        batch: vec![first],
        batch_bytes: 0,
        progress: progress.clone(),
        read_bytes: 0,
        sets_position: !client.has_http2(),
    };

    let mut left_out = LeftOut::default();
    // One thread reads all inputs, because asynchronous I/O would switch threads several times for each small file.
    let reading = async {
        let read = spawn_blocking(move || read_inputs(content.inputs.clone(), &content.walk, preserved, outbox)).await;
        let read = read.unwrap_or_else(|error| Err(Failure::local("reading the files", error)));
        read.map(|found| left_out = found).map_err(|failure| (failure, sender))
    };
    let done = send_and_receive(reading, receive(client, receiver, progress.as_ref(), show)).await?;
    Ok((done, left_out))
}

/// Sends the upload and receives the replies concurrently. If an input cannot be read, the call is cancelled before its
/// request stream ends. Otherwise, the gateway would take the truncated content for a complete upload, and pin it.
pub async fn send_and_receive<S>(
    reading: impl Future<Output = Result<(), (Failure, S)>>,
    receiving: impl Future<Output = Outcome<api::Done>>,
) -> Outcome<api::Done> {
    let mut reading = std::pin::pin!(reading);
    let mut receiving = Box::pin(receiving);
    tokio::select! {
        read = &mut reading => match read {
            Ok(()) => receiving.await,
            // The gateway ended the upload. Its reply contains the reason.
            Err((Failure::Network(_), _)) => receiving.await,
            Err((failure, sender)) => {
                drop(receiving);
                drop(sender);
                Err(failure)
            }
        },
        done = &mut receiving => done,
    }
}

async fn receive(
    client: &Client,
    requests: mpsc::Receiver<Vec<api::AddRequest>>,
    progress: &dyn Progress,
    mut show: impl FnMut(&[api::Added]) -> Outcome,
) -> Outcome<api::Done> {
    let requests = ReceiverStream::new(requests).flat_map(stream::iter);
    let mut replies = client.add().add(requests).await?.into_inner().ready_chunks(REPLIES_AT_ONCE);
    let mut processed = UploadProgress { file: String::new(), finished_bytes: 0, file_bytes: 0 };
    while let Some(batch) = replies.next().await {
        let mut results = Vec::new();
        let mut end = None;
        for reply in batch {
            match reply.map(|reply| reply.reply) {
                Ok(Some(add_reply::Reply::Added(added))) => {
                    processed.finish_file();
                    results.push(added);
                }
                Ok(Some(add_reply::Reply::Progress(event))) => processed.update(&event),
                Ok(Some(add_reply::Reply::Done(done))) => end = Some(Ok(done)),
                Ok(None) => {}
                Err(status) => end = Some(Err(status.into())),
            }
        }
        if client.has_http2() {
            progress.set_position(processed.finished_bytes + processed.file_bytes);
        }
        if !results.is_empty() {
            show(&results)?;
        }
        if let Some(end) = end {
            return end;
        }
    }
    Err(Failure::Network("the connection was lost: the content may or may not have been added".to_owned()))
}

/// Counts how many bytes the gateway has processed.
struct UploadProgress {
    file: String,
    /// Total size of the completed files.
    finished_bytes: u64,
    /// Processed bytes of the current file.
    file_bytes: u64,
}

impl UploadProgress {
    fn update(&mut self, event: &api::Progress) {
        if self.file != event.name || event.bytes < self.file_bytes {
            self.finish_file();
            self.file.clone_from(&event.name);
        }
        self.file_bytes = event.bytes;
    }

    fn finish_file(&mut self) {
        self.finished_bytes += std::mem::take(&mut self.file_bytes);
    }
}

/// The attributes of files that are sent.
#[derive(Clone, Copy)]
struct Preserved {
    mode: bool,
    mtime: bool,
}

type Sender = mpsc::Sender<Vec<api::AddRequest>>;

fn read_inputs(inputs: Vec<Input>, walk: &Walk, preserved: Preserved, mut outbox: Outbox) -> Outcome<LeftOut> {
    let mut left_out = LeftOut::default();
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
                let unvisited =
                    walk.visit(&path, |found| read_found(found, &name, preserved, &mut outbox, &mut left_out))?;
                left_out.add(unvisited);
            }
            Input::Url { url, name } => {
                let download = open_url(&url)?;
                outbox.push_entry(api::Entry { path: name, ..api::Entry::default() })?;
                read_data(download, CHUNK_BYTES, &mut outbox, || format!("fetching {url}"))?;
            }
        }
    }
    outbox.flush()?;
    Ok(left_out)
}

/// Sends messages in batches, because waking the receiving thread for each message would be slow.
struct Outbox {
    sender: Sender,
    batch: Vec<api::AddRequest>,
    batch_bytes: usize,
    progress: Arc<dyn Progress>,
    read_bytes: u64,
    /// Whether no progress arrives from the peer.
    sets_position: bool,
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
        self.progress.set_activity(Activity::SendingFiles(self.read_bytes));
        if self.sets_position {
            self.progress.set_position(self.read_bytes);
        }
        self.batch_bytes = 0;
        let sent = self.sender.blocking_send(std::mem::take(&mut self.batch));
        sent.map_err(|_| Failure::Network("the gateway ended the upload".to_owned()))
    }
}

/// Sends a file, folder or link. `top` is the name of the argument that contains it. What has been sent cannot be read
/// again, so a file that changes meanwhile is only named.
fn read_found(found: &Found, top: &Path, preserved: Preserved, outbox: &mut Outbox, left_out: &mut LeftOut) -> Outcome {
    let Found { path, below, metadata, .. } = found;
    let is_argument = below.as_os_str().is_empty();
    let name = if is_argument { top.to_owned() } else { top.join(below) };
    let entry = |kind| entry_of(&name, kind, metadata, preserved);
    if metadata.is_symlink() {
        let Some(target) = unless_vanished(std::fs::read_link(path), found, left_out)? else { return Ok(()) };
        let (symlink_target, raw_symlink_target) = text_and_bytes(&target);
        outbox.push_entry(api::Entry { symlink_target, raw_symlink_target, ..entry(entry::Kind::Symlink) })
    } else if metadata.is_dir() {
        outbox.push_entry(entry(entry::Kind::Directory))
    } else {
        let Some(file) = unless_vanished(std::fs::File::open(path), found, left_out)? else { return Ok(()) };
        let before = file.metadata().map_err(|error| failed(path, error))?;
        let size_bytes = before.len();
        outbox.push_entry(api::Entry { size_bytes, ..entry(entry::Kind::File) })?;
        // Request one byte more than the size of the file, so that a single read reaches the end of a small file.
        let first_bytes = size_bytes.saturating_add(1).min(CHUNK_BYTES as u64) as usize;
        read_data(&file, first_bytes, outbox, || format!("reading {}", path.display()))?;
        if has_changed(&before, &file.metadata().map_err(|error| failed(path, error))?) {
            left_out.changed.push(path);
        }
        Ok(())
    }
}

fn unless_vanished<T>(read: std::io::Result<T>, found: &Found, left_out: &mut LeftOut) -> Outcome<Option<T>> {
    match read {
        Ok(value) => Ok(Some(value)),
        Err(error) if has_vanished(found, &error) => {
            left_out.vanished.push(&found.path);
            Ok(None)
        }
        Err(error) => Err(failed(&found.path, error)),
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

fn entry_of(path: &Path, kind: entry::Kind, metadata: &std::fs::Metadata, preserved: Preserved) -> api::Entry {
    let (path, raw_path) = text_and_bytes(path);
    api::Entry {
        path,
        raw_path,
        kind: kind as i32,
        mode: if preserved.mode { metadata.permissions().mode() & 0o7777 } else { 0 },
        mtime: metadata.modified().ok().filter(|_| preserved.mtime).map(mtime),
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
    use std::time::Duration;

    use super::*;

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
