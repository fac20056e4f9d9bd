//! Records which purges are done: in a file of the peer, and in the block store, which may outlive its peer.

use std::collections::HashSet;
use std::path::Path;

use ipfs_node::EmbeddedNode;
use pinfold_common::files::{PRIVATE, write_atomically};
use pinfold_common::{Cid, Error};
use pinfold_proto::consensus::Cursor;

use crate::error::Result;
use crate::tracker::currency::log_name;

/// The marks in the block store: a checksum of the name of the log, and the index up to which its purges are known.
const LOG_MARK: &str = "purges_log";
const INDEX_MARK: &str = "purges_known";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The log to which the indexes belong.
    pub log: String,
    /// The purges up to this log index are done or postponed.
    pub done: u64,
    /// Later purges are newer than every pin that the block store has from another log or another time.
    pub news_after: u64,
    /// The roots whose unpin is held up.
    pub postponed: HashSet<Cid>,
}

impl Progress {
    pub fn at(cursor: &Cursor) -> Progress {
        Progress { log: log_name(cursor), done: cursor.index, news_after: cursor.index, postponed: HashSet::new() }
    }

    /// Without any record, the purges before `cursor` count as done. If they are not, their content goes like other garbage.
    pub async fn load(file: &Path, node: &EmbeddedNode, cursor: &Cursor) -> Progress {
        let new = Progress::at(cursor);
        let known = known_index(node, &new.log).await.unwrap_or(cursor.index);
        let saved = std::fs::read_to_string(file).ok().and_then(|text| Progress::parse(&text, known));
        saved.unwrap_or(Progress { done: known.min(cursor.index), news_after: known, ..new })
    }

    pub async fn save(&self, file: &Path, node: &EmbeddedNode) -> Result<()> {
        let postponed: String = self.postponed.iter().map(|cid| format!("{cid}\n")).collect();
        let text = format!("{}\n{}\n{postponed}", self.log, self.done);
        write_atomically(file, text.as_bytes(), PRIVATE).map_err(|error| Error::internal(error.to_string()))?;

        let store = node.store();
        let is_new_log = store.mark(LOG_MARK).await? != checksum(&self.log);
        if is_new_log {
            // The index must never stand beside the name of another log.
            store.set_mark(LOG_MARK, 0).await?;
        }
        store.set_mark(INDEX_MARK, self.done.max(self.news_after).cast_signed()).await?;
        if is_new_log {
            store.set_mark(LOG_MARK, checksum(&self.log)).await?;
        }
        Ok(())
    }

    fn parse(text: &str, news_after: u64) -> Option<Progress> {
        let mut lines = text.lines();
        let log = lines.next()?.to_owned();
        let done = lines.next()?.parse().ok()?;
        let postponed = lines.map(|line| line.parse().ok()).collect::<Option<_>>()?;
        Some(Progress { log, done, news_after, postponed })
    }
}

/// `None` unless the block store has last followed this log.
async fn known_index(node: &EmbeddedNode, log: &str) -> Option<u64> {
    let is_same_log = node.store().mark(LOG_MARK).await.ok()? == checksum(log);
    let index = node.store().mark(INDEX_MARK).await.ok()?;
    is_same_log.then_some(index.cast_unsigned())
}

/// Never 0, which is the value of a missing mark.
fn checksum(log: &str) -> i64 {
    i64::from(crc32fast::hash(log.as_bytes())) + 1
}
