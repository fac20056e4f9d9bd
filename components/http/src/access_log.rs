//! Access log in Apache's common log format (`http_log_file`). On SIGHUP, the file is opened again. Requests never wait
//! for the log: if the disk is too slow, lines are dropped.

use std::borrow::Cow;
use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::{Method, StatusCode, Uri, Version};
use pinfold_common::machine::rotating_file::RotatingFile;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::finite;
use pinfold_common::telemetry::output::LogFile;
use pinfold_common::{Error, Result};
use time::OffsetDateTime;
use time::format_description::FormatItem;
use time::macros::format_description;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// Maximum number of lines that wait to be written.
const MAX_QUEUED_LINES: usize = 4096;
const TIME: &[FormatItem<'_>] = format_description!("[day]/[month repr:short]/[year]:[hour]:[minute]:[second] +0000");

#[derive(Clone)]
pub struct AccessLog {
    lines: mpsc::Sender<String>,
    /// Number of dropped lines since the last warning.
    dropped: Arc<AtomicU64>,
}

/// A request and its response, for one line of the log.
pub struct Access<'a> {
    pub client: SocketAddr,
    pub method: &'a Method,
    pub uri: &'a Uri,
    pub version: Version,
    pub status: StatusCode,
    /// Length of the body. `None` for streams.
    pub bytes: Option<u64>,
}

impl AccessLog {
    /// Opens the log file for appending. As in IPFS Cluster, all users can read the file. Also returns the task that
    /// writes the lines. The task ends when all clones of the log have been dropped and all lines are written.
    pub fn open(section: &str, file: &LogFile, shutdown: Shutdown) -> Result<(AccessLog, JoinHandle<()>)> {
        let LogFile { path, limits } = file;
        let file = RotatingFile::open(path, 0o644, *limits);
        let file =
            file.map_err(|error| Error::invalid(format!("{section}.http_log_file: open {}: {error}", path.display())))?;
        let (lines, queued) = mpsc::channel(MAX_QUEUED_LINES);
        let dropped = Arc::new(AtomicU64::new(0));
        let writing = write(file, queued, dropped.clone());
        let writer = tokio::spawn(finite("access log", writing, shutdown));
        Ok((AccessLog { lines, dropped }, writer))
    }

    pub fn record(&self, access: &Access<'_>) {
        if self.lines.try_send(line(access, OffsetDateTime::now_utc())).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn line(access: &Access<'_>, now: OffsetDateTime) -> String {
    let time = now.format(TIME).unwrap_or_default();
    let bytes = access.bytes.map_or_else(|| "-".to_owned(), |bytes| bytes.to_string());
    format!(
        "{} - - [{time}] \"{} {} {:?}\" {} {bytes}\n",
        access.client.ip(),
        access.method,
        // In HTTP/2, the URI also contains the host, which is omitted here.
        without_credentials(access.uri.path_and_query().map_or("", |path| path.as_str())),
        access.version,
        access.status.as_u16()
    )
}

/// Removes upload links and download links from a URL, and the credentials that Kubo's command line sends in `api-auth`.
fn without_credentials(target: &str) -> Cow<'_, str> {
    const NAMES: [&str; 3] = ["api-auth", "upload-link", "download-link"];
    let end_of_name = |text: &str| {
        let starts = NAMES.iter().flat_map(|name| ["=", "%3D", "%3d"].map(|sign| format!("{name}{sign}")));
        starts.filter_map(|start| Some(text.find(&start)? + start.len())).min()
    };
    if !NAMES.iter().any(|name| target.contains(name)) {
        return Cow::Borrowed(target);
    }
    let hide = |pair: &str| end_of_name(pair).map_or_else(|| pair.to_owned(), |end| format!("{}-", &pair[..end]));
    Cow::Owned(target.split('&').map(hide).collect::<Vec<_>>().join("&"))
}

/// Writes lines until all senders have been dropped.
async fn write(mut file: RotatingFile, mut queued: mpsc::Receiver<String>, dropped: Arc<AtomicU64>) -> Result<()> {
    let failed = |error: &dyn std::fmt::Display| Error::internal(error.to_string());
    let mut hangups = signal(SignalKind::hangup()).map_err(|error| failed(&error))?;
    loop {
        let mut lines = String::new();
        let is_renamed = tokio::select! {
            _ = hangups.recv() => true,
            line = queued.recv() => match line {
                Some(line) => {
                    lines = line;
                    false
                }
                None => return Ok(()),
            }
        };
        while let Ok(line) = queued.try_recv() {
            lines.push_str(&line);
        }
        let writing = tokio::task::spawn_blocking(move || {
            let reopened = if is_renamed { file.reopen() } else { Ok(()) };
            // If the file cannot be opened again, continue to write to the renamed file.
            let written = file.write_all(lines.as_bytes());
            (file, reopened.and(written))
        });
        let written;
        (file, written) = writing.await.map_err(|error| failed(&error))?;
        if let Err(error) = written {
            tracing::warn!(%error, "cannot write to the access log");
        }
        let dropped = dropped.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            tracing::warn!(dropped, "dropped lines of the access log because the disk is too slow");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_have_the_common_log_format() {
        let access = Access {
            client: "10.1.2.3:5".parse().unwrap(),
            method: &Method::GET,
            uri: &Uri::from_static("/pins?local=true"),
            version: Version::HTTP_11,
            status: StatusCode::OK,
            bytes: Some(12),
        };
        let now = OffsetDateTime::from_unix_timestamp(1_795_432_062).unwrap();
        let expected = "10.1.2.3 - - [23/Nov/2026:11:07:42 +0000] \"GET /pins?local=true HTTP/1.1\" 200 12\n";
        assert_eq!(line(&access, now), expected);
        let target = Uri::from_static("/api/v0/pin/ls?api-auth=bearer%3Asecret&type=all");
        let with_token = line(&Access { uri: &target, ..access }, now);
        assert!(with_token.contains("/api/v0/pin/ls?api-auth=-&type=all HTTP"), "{with_token}");
        assert_eq!(
            without_credentials("/upload?upload-link=a&upload-link%3Db"),
            "/upload?upload-link=-&upload-link%3D-"
        );
    }
}
