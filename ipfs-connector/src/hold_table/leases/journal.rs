//! The file in which leases begin and end. Uploads that end at the same time share one sync of it.
//!
//! Each line has a checksum, so a crash or a bad sector costs only its own lines. The file ends with empty lines, which
//! later ones overwrite: a sync is much cheaper if the size of the file stays the same.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ipfs_blockstore::ReadablePages;
use pinfold_common::files::{PRIVATE, sync_folder, write_atomically};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

const FILE: &str = "journal";
/// Maximum number of writes that wait.
const MAX_WAITING: usize = 1024;
const GROWTH_BYTES: usize = 64 * 1024;
/// The file is written anew when it has this size, and twice the size that it had after the last time.
const MIN_REWRITE_BYTES: u64 = 1024 * 1024;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub id: u64,
    /// Unix time in seconds.
    pub began_at: i64,
    /// The binary CIDs one after the other, in hexadecimal.
    pub roots: String,
    /// A user, and a number of bytes.
    pub charge: Option<(String, u64)>,
    /// The log index at which the pinset contains the roots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pinned_at: Option<u64>,
    /// For an upload without a pin: the number of its stage, and its record in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub record: Option<(usize, String)>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Line {
    Begin(Entry),
    Pinned { id: u64, index: u64 },
    End(Vec<u64>),
}

impl Line {
    fn encode(&self) -> String {
        let json = serde_json::to_string(self).unwrap_or_default();
        format!("{:08x} {json}\n", crc32fast::hash(json.as_bytes()))
    }

    fn decode(line: &[u8]) -> Option<Line> {
        let (checksum, json) = std::str::from_utf8(line).ok()?.split_once(' ')?;
        let is_intact = u32::from_str_radix(checksum, 16) == Ok(crc32fast::hash(json.as_bytes()));
        serde_json::from_str(json).ok().filter(|_| is_intact)
    }
}

struct Write {
    line: Line,
    done: oneshot::Sender<Result<(), Arc<io::Error>>>,
}

/// All clones write to the same file.
#[derive(Clone)]
pub struct Journal(mpsc::Sender<Write>);

impl Journal {
    /// Also returns the leases that have not ended. Writes nothing, so that it succeeds on a full disk.
    pub fn open(folder: &Path) -> io::Result<(Journal, Vec<Entry>)> {
        let content = read(folder)?;
        let used_bytes = content.iter().rposition(|byte| *byte != b'\n').map_or(0, |last| last as u64 + 1);
        let writer = Writer { folder: folder.to_owned(), file: None, used_bytes, rewrite_at: MIN_REWRITE_BYTES };
        let (sender, queue) = mpsc::channel(MAX_WAITING);
        std::thread::Builder::new().name("leases".to_owned()).spawn(move || writer.run(queue))?;
        Ok((Journal(sender), running(&content)))
    }

    /// Returns once the lease is on disk. It replaces an earlier one with the same ID.
    pub async fn begin(&self, entry: Entry) -> Result<(), Arc<io::Error>> {
        self.write(Line::Begin(entry)).await
    }

    /// Does not wait for the disk. If the line is lost, the lease lasts until it expires.
    pub fn pinned(&self, id: u64, index: u64) {
        let _ = self.0.try_send(Write { line: Line::Pinned { id, index }, done: oneshot::channel().0 });
    }

    /// A lease whose end does not reach the disk begins again at the next start, and then expires.
    pub async fn end(&self, ids: Vec<u64>) {
        let _ = self.write(Line::End(ids)).await;
    }

    async fn write(&self, line: Line) -> Result<(), Arc<io::Error>> {
        let stopped = || Arc::new(io::Error::other("the writer has stopped"));
        let (done, outcome) = oneshot::channel();
        self.0.send(Write { line, done }).await.map_err(|_| stopped())?;
        outcome.await.map_err(|_| stopped())?
    }
}

fn read(folder: &Path) -> io::Result<Vec<u8>> {
    let file = match File::open(folder.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        file => file?,
    };
    // A bad sector reads as zeros, so new lines are written after it.
    let mut content = Vec::new();
    ReadablePages::of(file, "the journal of leases")?.read_to_end(&mut content)?;
    Ok(content)
}

/// The leases that have begun but not ended.
fn running(content: &[u8]) -> Vec<Entry> {
    let mut entries = BTreeMap::new();
    for line in content.split(|byte| matches!(byte, b'\n' | 0)).filter_map(Line::decode) {
        match line {
            Line::Begin(entry) => drop(entries.insert(entry.id, entry)),
            Line::Pinned { id, index } => {
                if let Some(entry) = entries.get_mut(&id) {
                    entry.pinned_at = Some(index);
                }
            }
            Line::End(ids) => ids.iter().for_each(|id| drop(entries.remove(id))),
        }
    }
    entries.into_values().collect()
}

struct Writer {
    folder: PathBuf,
    /// The open file, and its size.
    file: Option<(File, u64)>,
    /// The size without the empty lines at the end.
    used_bytes: u64,
    rewrite_at: u64,
}

impl Writer {
    fn run(mut self, mut queue: mpsc::Receiver<Write>) {
        let mut writes = Vec::new();
        while queue.blocking_recv_many(&mut writes, MAX_WAITING) > 0 {
            let outcome = self.append(&writes).map_err(Arc::new);
            for write in writes.drain(..) {
                let _ = write.done.send(outcome.clone());
            }
            if self.used_bytes >= self.rewrite_at {
                if let Err(error) = self.rewrite() {
                    tracing::debug!(%error, "cannot shorten the journal of leases");
                }
                self.rewrite_at = MIN_REWRITE_BYTES.max(2 * self.used_bytes);
            }
        }
    }

    fn append(&mut self, writes: &[Write]) -> io::Result<()> {
        // The previous line may be incomplete.
        let mut text = "\n".to_owned();
        text.extend(writes.iter().map(|write| write.line.encode()));
        let used_bytes = self.used_bytes + text.len() as u64 - 1;

        let (file, mut size) = self.file.take().map_or_else(|| self.open_file(), Ok)?;
        if used_bytes >= size {
            text.push_str(&"\n".repeat(GROWTH_BYTES));
            size = self.used_bytes + text.len() as u64;
        }
        file.write_all_at(text.as_bytes(), self.used_bytes)?;
        if writes.iter().any(|write| matches!(write.line, Line::Begin(_))) {
            file.sync_data()?;
        }
        self.file = Some((file, size));
        self.used_bytes = used_bytes;
        Ok(())
    }

    fn open_file(&self) -> io::Result<(File, u64)> {
        fs::create_dir_all(&self.folder)?;
        let file =
            File::options().write(true).create(true).truncate(false).mode(PRIVATE).open(self.folder.join(FILE))?;
        self.folder.ancestors().take(2).try_for_each(sync_folder)?;
        let size = file.metadata()?.len();
        Ok((file, size))
    }

    fn rewrite(&mut self) -> io::Result<()> {
        let text: String = running(&read(&self.folder)?).into_iter().map(|entry| Line::Begin(entry).encode()).collect();
        self.file = None;
        let path = self.folder.join(FILE);
        let written = write_atomically(&path, text.as_bytes(), PRIVATE);
        // After a failure, either of the two files may be there.
        self.used_bytes = path.metadata().map_or(self.used_bytes, |file| file.len());
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(id: u64) -> Entry {
        Entry {
            id,
            began_at: 5,
            roots: "ab".repeat(5000),
            charge: Some(("a b\n".to_owned(), 7)),
            pinned_at: None,
            record: None,
        }
    }

    #[tokio::test]
    async fn the_file_stays_small_and_keeps_what_has_not_ended() {
        let folder = tempfile::tempdir().unwrap();
        let (journal, _) = Journal::open(folder.path()).unwrap();
        for id in 0..300 {
            journal.begin(entry(id)).await.unwrap();
            journal.end(if id % 100 == 0 { Vec::new() } else { vec![id] }).await;
        }
        assert_eq!(Journal::open(folder.path()).unwrap().1, [0, 100, 200].map(entry));
        assert!(read(folder.path()).unwrap().len() < 2 * MIN_REWRITE_BYTES as usize);
    }

    #[test]
    fn an_unreadable_page_costs_only_its_lines() {
        const PAGE_BYTES: usize = 4096;

        let mut content = [1, 2, 3].map(|id| Line::Begin(entry(id)).encode()).concat().into_bytes();
        content[3 * PAGE_BYTES..4 * PAGE_BYTES].fill(0);
        assert_eq!(running(&content), [1, 3].map(entry));
    }

    #[tokio::test]
    async fn a_damaged_or_incomplete_line_costs_no_other_one() {
        let folder = tempfile::tempdir().unwrap();
        let [first, second, third] = [1, 2, 3].map(|id| Line::Begin(entry(id)).encode());
        let wrong_end = Line::End(vec![9]).encode().replace("[9]", "[2]");
        let content = [&first.replace("abab", "abba"), &second, &wrong_end, &third[..100]].concat();
        fs::write(folder.path().join(FILE), content).unwrap();

        Journal::open(folder.path()).unwrap().0.begin(entry(4)).await.unwrap();
        assert_eq!(Journal::open(folder.path()).unwrap().1, [2, 4].map(entry));
    }
}
