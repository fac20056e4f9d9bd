//! A copy of the list of uploads without a pin, outside of the database. After a rebuild, pins come back from the pinset,
//! but nobody else knows these uploads.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::sync::atomic::Ordering;

use pinfold_base::Cid;
use pinfold_base::files::sync_folder;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use super::{KeptUpload, Store, Unpinned};
use crate::files::{is_unreadable, present};
use crate::graph::{self, Node};
use crate::lookup::block_id;
use crate::readable_pages::ReadablePages;
use crate::{Result, StoreError};

const FILE: &str = "unpinned.jsonl";
const LINES_AT_ONCE: usize = 256;

type Lines = io::Split<BufReader<ReadablePages<File>>>;

#[derive(Deserialize, Serialize)]
struct Line {
    user: String,
    is_charged: bool,
    bytes: u64,
    tops: Vec<String>,
}

impl Store {
    /// Writes the list again if it has changed. A rebuild still needs the old list.
    pub async fn save_unpinned_list(&self) -> Result<()> {
        let mut saved = self.shared.saved_unpinned_changes.lock().await;
        let changes = self.shared.unpinned_changes.load(Ordering::Relaxed);
        if *saved == Some(changes) || self.is_rebuilding() {
            return Ok(());
        }
        if self.shared.has_unpinned() {
            self.write_list().await?;
        } else {
            let path = self.shared.options.folder.join(FILE);
            self.with_list(move || present(fs::remove_file(path))).await?;
        }
        *saved = Some(changes);
        Ok(())
    }

    async fn write_list(&self) -> Result<()> {
        let scratch = self.scratch().to_owned();
        let mut file = self.with_list(move || NamedTempFile::new_in(scratch)).await?;
        let mut after = 0;
        loop {
            let page = self.unpinned_after(after, None).await?;
            let Some(last) = page.last() else { break };
            after = last.id;
            file = self.with_list(move || append(file, page)).await?;
        }
        let folder = self.shared.options.folder.clone();
        let replace = move || {
            file.as_file().sync_data()?;
            file.persist(folder.join(FILE))?;
            sync_folder(&folder)
        };
        self.with_list(replace).await
    }

    /// Fails while uploads are only in the list, so that nobody takes them for released.
    pub(super) fn check_unpinned_restored(&self) -> Result<()> {
        if self.is_rebuilding() && self.shared.options.folder.join(FILE).exists() {
            return Err(StoreError::Refused("the index of the blocks is being rebuilt; see `ctl workers`".to_owned()));
        }
        Ok(())
    }

    /// Keeps the uploads of the list again. The rebuild must have found all blocks.
    pub(super) async fn restore_unpinned(&self) -> Result<()> {
        let path = self.shared.options.folder.join(FILE);
        let opening = move || match File::open(path) {
            Err(error) if is_unreadable(&error) => {
                tracing::error!(%error, "cannot open {FILE}, so the uploads without a pin become garbage");
                Ok(None)
            }
            opened => present(opened),
        };
        let Some(file) = self.with_list(opening).await? else { return Ok(()) };
        let pages = self.with_list(move || ReadablePages::of(file, FILE)).await?;
        let mut rest = Some(BufReader::new(pages).split(b'\n'));
        while let Some(lines) = rest {
            let batch;
            (batch, rest) = self.with_list(move || next_batch(lines)).await?;
            self.restore_batch(batch).await?;
        }
        Ok(())
    }

    async fn restore_batch(&self, batch: Vec<Vec<u8>>) -> Result<()> {
        let mut uploads = Vec::new();
        let mut roots = Vec::new();
        // Zeros stand for a bad sector.
        for text in batch.iter().flat_map(|line| line.split(|byte| *byte == 0)).filter(|text| !text.is_empty()) {
            let Ok(Line { user, is_charged, bytes, tops }) = serde_json::from_slice(text) else {
                tracing::error!("a line of {FILE} is damaged, so an upload without a pin becomes garbage");
                continue;
            };
            let cids: Vec<Cid> = tops.iter().filter_map(|top| top.parse().ok()).collect();
            if !self.has_any(&cids).await? {
                tracing::warn!(user, root = tops.first(), "an upload without a pin is no longer on the disk");
            } else if !self.is_kept(&user, &cids).await? {
                uploads.push(Unpinned { user, is_charged, bytes });
                roots.push(cids.iter().map(Node::of).collect::<Vec<_>>());
            }
        }

        let work = async {
            let mut writing = self.shared.begin().await?;
            let mut links = Vec::new();
            for (upload, nodes) in uploads.iter().zip(&roots) {
                self.shared.create_unpinned_table(&mut writing).await?;
                let id = upload.insert(&mut writing).await?;
                for node in nodes {
                    links.push((-id, node));
                }
            }
            graph::link(&mut writing, &links).await?;
            self.shared.commit_unpinned(writing, &uploads, &[]).await
        };
        self.shared.run("restore the uploads without a pin", work).await
    }

    async fn has_any(&self, cids: &[Cid]) -> Result<bool> {
        const QUERY: &str =
            concat!("SELECT EXISTS (SELECT 1 FROM blocks WHERE size IS NOT NULL AND id = ", block_id!("?1"), ")");
        for cid in cids {
            let query = sqlx::query_scalar::<_, bool>(QUERY).bind(Node::of(cid).key.for_lookup());
            if self.shared.run("look up blocks", query.fetch_one(&self.shared.database.readers)).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether these roots have been restored before an interruption, or uploaded again during the rebuild.
    async fn is_kept(&self, user: &str, tops: &[Cid]) -> Result<bool> {
        const QUERY: &str = concat!(
            "SELECT EXISTS (SELECT 1 FROM links INDEXED BY parents CROSS JOIN unpinned u ON u.id = -parent
            WHERE user = ?1 AND child = ?2 + 8 * ",
            block_id!("?3"),
            ")"
        );
        if !self.shared.has_unpinned() {
            return Ok(false);
        }
        for top in tops {
            let Node { key, codec } = Node::of(top);
            let query = sqlx::query_scalar::<_, bool>(QUERY).bind(user).bind(codec).bind(key.for_lookup());
            if !self.shared.run("find uploads", query.fetch_one(&self.shared.database.readers)).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn with_list<T: Send + 'static>(&self, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T> {
        self.shared.run("use the list of uploads without a pin", self.shared.blocking(move |_| work())).await
    }
}

fn append(mut file: NamedTempFile, page: Vec<KeptUpload>) -> io::Result<NamedTempFile> {
    let mut text = Vec::new();
    for kept in page {
        let Unpinned { user, is_charged, bytes } = kept.upload;
        let tops = kept.tops.iter().map(Cid::to_string).collect();
        serde_json::to_writer(&mut text, &Line { user, is_charged, bytes, tops })?;
        text.push(b'\n');
    }
    file.write_all(&text)?;
    Ok(file)
}

/// Returns some lines, and the reader unless it has ended.
fn next_batch(mut lines: Lines) -> io::Result<(Vec<Vec<u8>>, Option<Lines>)> {
    let mut batch = Vec::new();
    while batch.len() < LINES_AT_ONCE {
        let Some(line) = lines.next().transpose()? else { return Ok((batch, None)) };
        batch.push(line);
    }
    Ok((batch, Some(lines)))
}
