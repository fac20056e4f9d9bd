//! Handles the call `refs`, which lists the links below some roots.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use ipfs_unixfs::content::{Edge, Traversal, Visited};
use pinfold_common::formats::json::to_go_json;
use pinfold_common::{Cid, Error, Result};
use serde::Serialize;

use super::Call;
use super::cid_text::CidText;
use super::files::end_of;
use super::respond::{self, Answer};
use crate::operations::PathReader;

const DEFAULT_FORMAT: &str = "<dst>";
/// Maximum length of the parameter `format`, whose placeholders are replaced by much longer text.
const MAX_FORMAT_BYTES: usize = 256;

/// The tags of blocks that were listed, and of those whose links were followed.
const LISTED: u64 = 0;
const FOLLOWED: u64 = 1;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RefObject {
    r#ref: String,
    /// Always empty, because an error ends the response.
    err: &'static str,
}

struct Refs {
    pending: VecDeque<Traversal<PathReader>>,
    format: String,
    cids: CidText,
    max_depth: Option<u64>,
    /// The blocks that were listed, and those whose links were followed. `None` if blocks may repeat.
    seen: Option<Visited>,
}

impl Call<'_> {
    pub(super) async fn refs(&self) -> Result<Answer> {
        let format = match (self.query.get("format"), self.query.flag("edges", false)?) {
            ("" | DEFAULT_FORMAT, true) => "<src> -> <dst>",
            (_, true) => return Err(Error::invalid("using format argument with edges is not allowed")),
            (format, false) if format.len() > MAX_FORMAT_BYTES => {
                return Err(Error::invalid(format!("parameter format invalid: longer than {MAX_FORMAT_BYTES} bytes")));
            }
            ("", false) => DEFAULT_FORMAT,
            (format, false) => format,
        };
        let max_depth = if self.query.flag("recursive", false)? {
            self.integer::<i64>("max-depth")?.and_then(|depth| u64::try_from(depth).ok())
        } else {
            Some(1)
        };
        let mut pending = VecDeque::new();
        for path in self.arguments()? {
            let blocks = self.blocks()?;
            let root = end_of(&blocks, path).await?;
            pending.push_back(Traversal::new(blocks, root));
        }
        let seen = self.query.flag("unique", false)?.then(Visited::default);
        let refs = Refs { pending, format: format.to_owned(), cids: self.cids, max_depth, seen };
        let lines = stream::try_unfold(refs, |mut refs| async move { Ok(refs.next().await?.map(|line| (line, refs))) });
        respond::lines(lines.boxed()).await
    }
}

impl Refs {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        while let Some(traversal) = self.pending.front_mut() {
            let Some((edge, block)) = traversal.next().await? else {
                self.pending.pop_front();
                continue;
            };
            let mut is_new = |tag| self.seen.as_mut().map_or(Ok(true), |seen| seen.add_cid(block.cid(), tag));
            let is_listed = edge.parent.is_some() && is_new(LISTED)?;
            // With a limit, a block that was reached at another depth can lead to further blocks.
            let tag = if self.max_depth.is_some() { FOLLOWED + edge.depth } else { FOLLOWED };
            if self.max_depth.is_none_or(|max_depth| edge.depth < max_depth) && is_new(tag)? {
                traversal.descend(&edge, &block, |_| Ok(true))?;
            }
            traversal.set_caller_bytes(self.seen.as_ref().map_or(0, Visited::size_bytes));
            if is_listed {
                return Ok(Some(self.line(&edge, block.cid())));
            }
        }
        Ok(None)
    }

    fn line(&self, edge: &Edge, cid: &Cid) -> Bytes {
        let parent = edge.parent.as_ref().map(|parent| self.cids.write(parent)).unwrap_or_default();
        let text = self.format.replace("<src>", &parent).replace("<dst>", &self.cids.write(cid));
        let text = text.replace("<linkname>", &String::from_utf8_lossy(&edge.name));
        to_go_json(&RefObject { r#ref: text, err: "" }).into()
    }
}
