//! Writes files and directories as a TAR archive.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::time::{SystemTime, UNIX_EPOCH};

use bstr::{BStr, BString, ByteSlice as _};
use bytes::Bytes;
use futures::stream::{self, BoxStream, Stream, StreamExt as _, TryStreamExt as _};
use pinfold_base::Cid;
use pinfold_base::ids::MAX_PATH_BYTES;
use tar::{Builder, EntryType, Header};

use super::ReadError;
use super::directory::list;
use super::file::{load, read_file};
use super::read_ahead::ReadAhead;
use super::resolve::MAX_SEGMENTS;
use super::source::BlockSource;
use super::visited::Duplicates;
use crate::{Attributes, EntityKind, Link, Mtime};

/// Size of the blocks of an archive. The data of each file is padded to a multiple of this size.
const BLOCK_BYTES: u64 = 512;
const DIRECTORY_MODE: u32 = 0o755;
const FILE_MODE: u32 = 0o644;
const NANOSECONDS_PER_SECOND: i128 = 1_000_000_000;

/// Returns an archive with a single top-level entry called `name`.
pub fn write_tar<S: BlockSource>(
    source: S,
    name: String,
    root: Cid,
) -> impl Stream<Item = Result<Bytes, ReadError>> + Send + use<S> {
    let source = ReadAhead::new(source, Some(root), Duplicates::Send);
    let writer = Writer { source, next: Some((vec![name.into()], root)), open: Vec::new(), file: None, is_over: false };
    stream::try_unfold(writer, |mut writer| async move { Ok(writer.next().await?.map(|data| (data, writer))) })
}

/// A directory whose entries are being written.
struct OpenDirectory {
    path: Vec<BString>,
    remaining: BoxStream<'static, Result<Link, ReadError>>,
}

struct Writer<S> {
    source: S,
    /// The next entry.
    next: Option<(Vec<BString>, Cid)>,
    /// The directories on the path to the current entry, with their remaining entries.
    open: Vec<OpenDirectory>,
    /// The content of the current file, and the padding after it.
    file: Option<(BoxStream<'static, Result<Bytes, ReadError>>, usize)>,
    is_over: bool,
}

impl<S: BlockSource> Writer<S> {
    async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        if let Some((content, padding)) = &mut self.file {
            if let Some(data) = content.try_next().await? {
                return Ok(Some(data));
            }
            let padding = std::mem::take(padding);
            self.file = None;
            if padding > 0 {
                return Ok(Some(Bytes::from(vec![0; padding])));
            }
        }

        while self.next.is_none() {
            let Some(directory) = self.open.last_mut() else { return Ok(self.end()) };
            match directory.remaining.try_next().await? {
                Some(link) => self.next = Some((join(&directory.path, &link.name)?, link.cid)),
                None => {
                    self.open.pop();
                }
            }
        }
        match self.next.take() {
            Some((path, cid)) => self.begin(path, cid).await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns the end of the archive, which consists of two empty blocks. `None` if it was returned before.
    fn end(&mut self) -> Option<Bytes> {
        if self.is_over {
            return None;
        }
        self.is_over = true;
        Some(Bytes::from(vec![0; 2 * BLOCK_BYTES as usize]))
    }

    /// Starts an entry, and returns its header.
    async fn begin(&mut self, path: Vec<BString>, cid: Cid) -> Result<Bytes, ReadError> {
        let entity = load(&self.source, &cid).await?;
        let name = BString::from(bstr::join("/", &path));
        match entity.kind {
            EntityKind::File(node) => {
                let size = node.size_bytes();
                // `wrapping_neg` cannot overflow, even if a file claims to have 2^64 - 1 bytes.
                let padding = (size.wrapping_neg() % BLOCK_BYTES) as usize;
                self.file = Some((read_file(self.source.clone(), &node, 0..size).boxed(), padding));
                encode(name.as_bstr(), None, entity.attributes, EntryType::Regular, size)
            }
            kind @ (EntityKind::Directory(_) | EntityKind::Shard(_)) => {
                self.open.push(OpenDirectory { path, remaining: list(self.source.clone(), kind).boxed() });
                encode(name.as_bstr(), None, entity.attributes, EntryType::Directory, 0)
            }
            EntityKind::Symlink { target } => {
                encode(name.as_bstr(), Some(&target), entity.attributes, EntryType::Symlink, 0)
            }
            EntityKind::Other(_) => Err(ReadError::Unsupported(format!("{name}: neither a file nor a directory"))),
        }
    }
}

/// Appends the name of an entry to the path of its directory. Fails if the result is outside the top-level entry,
/// because careless programs would then extract files to arbitrary places. Also fails if the path is too long, because
/// the writer keeps the paths of all open directories in memory.
fn join(directory: &[BString], name: &[u8]) -> Result<Vec<BString>, ReadError> {
    let mut path = directory.to_vec();
    for segment in name.split_str("/") {
        match segment {
            b"" | b"." => {}
            b".." => {
                path.pop();
            }
            segment => path.push(segment.into()),
        }
        if path.first() != directory.first() {
            return Err(ReadError::Unsupported("relative UnixFS paths outside the root are not allowed".to_owned()));
        }
    }

    let bytes: usize = path.iter().map(|segment| segment.len() + 1).sum();
    if path.len() > MAX_SEGMENTS || bytes > MAX_PATH_BYTES {
        return Err(ReadError::Unsupported(format!(
            "the directories are nested too deeply: an entry has a path of {} segments and {bytes} bytes",
            path.len()
        )));
    }
    Ok(path)
}

fn encode(
    name: &BStr,
    target: Option<&[u8]>,
    attributes: Attributes,
    kind: EntryType,
    size: u64,
) -> Result<Bytes, ReadError> {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(attributes.mode.unwrap_or(if kind.is_dir() { DIRECTORY_MODE } else { FILE_MODE }));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    header.set_mtime(attributes.mtime.and_then(|time| u64::try_from(time.seconds).ok()).unwrap_or(now));

    build_headers(header, name, target, attributes.mtime)
        .map_err(|error| ReadError::Unsupported(format!("{name:?} cannot be in a tar file: {error}")))
}

/// Encodes a header together with the additional ones that long names and exact times need.
fn build_headers(mut header: Header, name: &BStr, target: Option<&[u8]>, mtime: Option<Mtime>) -> io::Result<Bytes> {
    let mut archive = Builder::new(Vec::new());
    // The header has only whole seconds since 1970.
    let exact = mtime.filter(|time| time.nanoseconds > 0 || time.seconds < 0).map(decimal_seconds);
    archive.append_pax_extensions(exact.iter().map(|time| ("mtime", time.as_bytes())))?;

    let path = OsStr::from_bytes(name);
    // `append_link` would remove repeated slashes and `.` from a short target.
    if let Some(target) = target
        && header.set_link_name_literal(target).is_err()
    {
        archive.append_link(&mut header, path, OsStr::from_bytes(target))?;
    } else {
        archive.append_data(&mut header, path, io::empty())?;
    }
    Ok(std::mem::take(archive.get_mut()).into())
}

fn decimal_seconds(time: Mtime) -> String {
    let nanoseconds = i128::from(time.seconds) * NANOSECONDS_PER_SECOND + i128::from(time.nanoseconds);
    let sign = if nanoseconds < 0 { "-" } else { "" };
    format!("{sign}{}.{:09}", nanoseconds.abs() / NANOSECONDS_PER_SECOND, nanoseconds.abs() % NANOSECONDS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_stay_below_the_root() {
        let directory = ["root".into(), "a".into()];
        let join = |name: &str| join(&directory, name.as_bytes()).map(|path| BString::from(bstr::join("/", path)));
        assert_eq!(join("b").unwrap(), "root/a/b");
        assert_eq!(join("../b").unwrap(), "root/b");
        assert!(join("../../b").is_err() && join("../../root/b").is_err() && join("x/../../../root/b").is_err());
    }

    #[test]
    fn paths_have_a_limited_length() {
        let deepest = vec!["a".into(); MAX_SEGMENTS];
        assert!(join(&deepest[1..], b"b").is_ok() && join(&deepest, b"b").is_err());
        assert!(join(&deepest[..1], &b"b".repeat(MAX_PATH_BYTES)).is_err());
    }
}
