//! The inputs of an upload: standard input, files, folders and URLs.

use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use pinfold_base::error::root_cause;
use pinfold_base::http_client;
use pinfold_base::query::{Plus, unescape_bytes};
use tokio::runtime::Handle;

use super::folders::Walk;
use crate::failure::{Failure, Outcome};

/// Timeout for connecting to a server, and for each read from it.
const URL_DEADLINE: Duration = Duration::from_secs(60);

/// Something to upload, with the name that it gets in a wrapping folder.
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    #[doc(hidden)]
    Stdin { name: String },
    #[doc(hidden)]
    Path { path: PathBuf, name: PathBuf },
    #[doc(hidden)]
    Url { url: reqwest::Url, name: String },
}

impl Input {
    /// Empty for standard input without a name.
    #[doc(hidden)]
    pub fn name(&self) -> &[u8] {
        match self {
            Input::Stdin { name } | Input::Url { name, .. } => name.as_bytes(),
            Input::Path { name, .. } => name.as_os_str().as_bytes(),
        }
    }

    /// What the list of unfinished uploads shows. A URL may contain a secret, so only its name is used.
    pub(super) fn description(&self) -> String {
        match self.name() {
            [] => "standard input".to_owned(),
            name => String::from_utf8_lossy(name).into_owned(),
        }
    }

    #[doc(hidden)]
    pub fn is_on_disk(&self) -> bool {
        matches!(self, Input::Path { path, .. } if path.is_file() || path.is_dir())
    }

    /// A file, a folder or a pipe, under its own name.
    pub fn path(path: &Path) -> Outcome<Input> {
        let action = || format!("adding {}", path.display());
        std::fs::metadata(path).map_err(|error| Failure::local(action(), error))?;
        // The pipe of a shell's `<(…)` has no canonical path.
        let name = path.file_name().map(PathBuf::from).or_else(|| Some(path.canonicalize().ok()?.file_name()?.into()));
        let name = name.ok_or_else(|| Failure::local(action(), "the path has no file name"))?;
        Ok(Input::Path { path: path.to_owned(), name })
    }

    /// What a web server has at this URL. It is named after the last segment of the path, or else after the host.
    pub fn url(text: &str) -> Outcome<Input> {
        let url: reqwest::Url = text.parse().map_err(|error| Failure::local(format!("adding {text}"), error))?;
        let last = url.path_segments().and_then(|mut parts| parts.rfind(|part| !part.is_empty()));
        let name = file_name(last.or_else(|| url.host_str()).unwrap_or("url"));
        Ok(Input::Url { url, name })
    }
}

/// Unescapes a segment of a URL, unless the result cannot be the name of a file.
fn file_name(segment: &str) -> String {
    match unescape_bytes(segment.as_bytes(), Plus::IsPlus).and_then(|name| String::from_utf8(name).ok()) {
        Some(name) if !name.contains(['/', '\0']) => name,
        Some(_) | None => segment.to_owned(),
    }
}

/// The total size of the inputs in bytes. `None` if they include a pipe or a URL, whose size is unknown.
pub fn total_size(inputs: &[Input], walk: &Walk) -> Outcome<Option<u64>> {
    let mut total = 0;
    for input in inputs {
        match input {
            Input::Path { path, .. } if input.is_on_disk() => {
                walk.visit(path, |found| {
                    if found.metadata.is_file() {
                        total += found.metadata.len();
                    }
                    Ok(())
                })?;
            }
            Input::Stdin { .. } | Input::Url { .. } | Input::Path { .. } => return Ok(None),
        }
    }
    Ok(Some(total))
}

/// Starts a download. It blocks, and needs a runtime that another thread drives.
pub fn open_url(url: &reqwest::Url) -> Outcome<impl Read + use<>> {
    let action = format!("fetching {url}");
    let failed = |error: reqwest::Error| Failure::local(&action, root_cause(&error));
    let client = http_client::builder().connect_timeout(URL_DEADLINE).read_timeout(URL_DEADLINE).build();
    let answer = Handle::current().block_on(client.map_err(failed)?.get(url.clone()).send()).map_err(failed)?;
    if !answer.status().is_success() {
        return Err(Failure::local(action, format!("the server answered {}", answer.status())));
    }
    Ok(Download { answer, unread: Bytes::new() })
}

struct Download {
    answer: reqwest::Response,
    unread: Bytes,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let piece = Handle::current().block_on(self.answer.chunk());
            let Some(piece) = piece.map_err(|error| io::Error::other(root_cause(&error).to_string()))? else {
                return Ok(0);
            };
            self.unread = piece;
        }
        let length = buffer.len().min(self.unread.len());
        self.unread.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::super::folders::Selection;
    use super::*;

    #[test]
    fn urls_are_named_after_the_last_segment_of_their_path() {
        let name = |text: &str| match Input::url(text) {
            Ok(Input::Url { name, .. }) => Some(name),
            Ok(Input::Path { .. } | Input::Stdin { .. }) | Err(_) => None,
        };
        assert_eq!(name("https://example.org/a/b.txt?x=1#y").as_deref(), Some("b.txt"));
        assert_eq!(name("http://example.org/a/").as_deref(), Some("a"));
        assert_eq!(name("http://example.org").as_deref(), Some("example.org"));
        assert_eq!(name("http://example.org/a%20b+%C3%A9.txt").as_deref(), Some("a b+é.txt"));
        for no_file_name in ["a%2Fb", "a%00", "%ff", "100%"] {
            assert_eq!(name(&format!("http://example.org/{no_file_name}")).as_deref(), Some(no_file_name));
        }
        assert_eq!(name("http://"), None);
    }

    #[test]
    fn the_total_size_includes_links_on_the_command_line_but_not_in_folders() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("file"), [0_u8; 100]).unwrap();
        let link = folder.path().join("link");
        std::os::unix::fs::symlink("file", &link).unwrap();
        let size = |path: &Path| {
            let input = Input::Path { path: path.to_owned(), name: PathBuf::new() };
            total_size(&[input], &Walk::new(&Selection::default()).unwrap()).map_err(|_| "cannot read the file")
        };
        assert_eq!(size(&link), Ok(Some(100)));
        assert_eq!(size(folder.path()), Ok(Some(100)));
    }
}
