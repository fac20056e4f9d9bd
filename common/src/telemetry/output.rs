//! Where log lines go: to standard error, which can be a terminal or the journal, or to a file.

use std::io::{self, IsTerminal as _, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::format::Style;
use crate::files::{PRIVATE, create_private_folder};
use crate::machine::rotating_file::{Limits, RotatingFile};
use crate::{Error, Result};

/// Set by systemd if standard error is the journal: the device and inode number of the stream.
pub const JOURNAL_STREAM: &str = "JOURNAL_STREAM";
const JOURNAL_SOCKET: &str = "/run/systemd/journal/stdout";

/// The format of log lines. The names are the same as in IPFS Cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Text if the log goes to a terminal, to the systemd journal or to a file. JSON in all other cases, for example
    /// for a pipe.
    #[default]
    Auto,
    Color,
    NoColor,
    Json,
}

impl Format {
    pub fn parse(name: &str) -> Result<Format> {
        match name {
            "auto" => Ok(Format::Auto),
            "color" => Ok(Format::Color),
            "nocolor" => Ok(Format::NoColor),
            "json" => Ok(Format::Json),
            _ => Err(Error::invalid(format!(
                "{:?} is not one of auto, color, nocolor and json",
                crate::ids::shorten(name)
            ))),
        }
    }

    /// Returns the format from the environment variables of IPFS Cluster. As in IPFS Cluster, unknown values have no
    /// effect.
    pub fn from_environment() -> Option<Format> {
        let formats = ["GOLOG_LOG_FMT", "IPFS_LOGGING_FMT"].into_iter().filter_map(|name| std::env::var(name).ok());
        formats.filter(|format| !format.is_empty()).find_map(|format| Format::parse(&format).ok())
    }
}

/// A log file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFile {
    pub path: PathBuf,
    pub limits: Limits,
}

/// An open output.
#[derive(Clone, Debug)]
pub enum Output {
    Stderr,
    File(Arc<Mutex<RotatingFile>>),
}

impl Output {
    pub fn open(file: Option<&LogFile>) -> Result<Output> {
        let Some(LogFile { path, limits }) = file else { return Ok(Output::Stderr) };
        let opened = create_private_folder(path.parent().unwrap_or(Path::new(".")))
            .and_then(|()| RotatingFile::open(path, PRIVATE, *limits));
        let opened =
            opened.map_err(|error| Error::invalid(format!("logging.folder: open {}: {error}", path.display())))?;
        Ok(Output::File(Arc::new(Mutex::new(opened))))
    }

    pub fn is_journal(&self) -> bool {
        match self {
            Output::Stderr => is_journal(io::stderr()),
            Output::File(_) => false,
        }
    }

    pub fn style(&self, format: Format) -> Style {
        let is_read_by_people = match self {
            Output::Stderr => io::stderr().is_terminal() || self.is_journal(),
            Output::File(_) => true,
        };
        match format {
            Format::Json => Style::Json,
            Format::Auto if !is_read_by_people => Style::Json,
            Format::Auto | Format::Color | Format::NoColor => Style::Text,
        }
    }

    pub fn is_coloured(&self, format: Format) -> bool {
        match (format, self) {
            (Format::Color, _) => true,
            (Format::Auto, Output::Stderr) => {
                let refuses = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
                !refuses && io::stderr().is_terminal()
            }
            (Format::Auto | Format::NoColor | Format::Json, _) => false,
        }
    }
}

/// Whether a stream is connected to the journal.
fn is_journal(stream: impl AsFd) -> bool {
    std::env::var(JOURNAL_STREAM).is_ok_and(|expected| stream_id(stream).is_ok_and(|id| id == expected))
}

/// Opens another stream to the journal, whose lines appear under the name of a child process. Returns `None` if this
/// process does not log to the journal.
pub fn journal_stream_for(child: &str) -> io::Result<Option<UnixStream>> {
    if !is_journal(io::stderr()) {
        return Ok(None);
    }
    let mut stream = UnixStream::connect(JOURNAL_SOCKET)?;
    // The header of sd_journal_stream_fd(3): the name, an empty line for the unit, the default priority (info), whether
    // lines begin with their priority, and whether to forward them to syslog, the kernel log and the console.
    stream.write_all(format!("{child}\n\n6\n1\n0\n0\n0\n").as_bytes())?;
    Ok(Some(stream))
}

/// Identifies a stream in the same way as `JOURNAL_STREAM`.
pub fn stream_id(stream: impl AsFd) -> io::Result<String> {
    let stat = rustix::fs::fstat(stream)?;
    Ok(format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// Writes a line. Errors are ignored, because there is no place left to report them.
impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let written = match self {
            Output::Stderr => None,
            Output::File(file) => file.lock().write_all(line).ok(),
        };
        if written.is_none() {
            let _ = io::stderr().write_all(line);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_streams_of_the_journal_count_as_such() {
        let (one, other) = UnixStream::pair().unwrap();
        assert_ne!(stream_id(&one).unwrap(), stream_id(&other).unwrap());
        assert!(!is_journal(&one), "the tests do not run under systemd");
    }

    #[test]
    fn a_full_disk_does_not_lose_the_service() {
        let full = LogFile { path: "/dev/full".into(), limits: Limits { max_bytes: 0, keep: 0 } };
        let mut output = Output::open(Some(&full)).unwrap();
        output.write_all(b"this line goes to standard error\n").unwrap();
        let missing = LogFile { path: "/dev/null/a.log".into(), ..full };
        assert!(Output::open(Some(&missing)).unwrap_err().message.contains("logging.folder"));
    }
}
