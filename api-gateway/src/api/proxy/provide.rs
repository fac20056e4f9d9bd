//! Handles the calls that announce blocks on the IPFS network: `routing/provide`, and its successor `provide/once`.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::{Traversal, Visited};
use ipfs_unixfs::is_identity;
use pinfold_common::content_address::to_cid;
use pinfold_common::formats::json::to_go_json;
use pinfold_common::ids::shorten;
use pinfold_common::{Cid, Result};
use serde_json::json;

use super::Call;
use super::respond::{self, Answer};
use crate::operations::{Announced, PathReader};

const PARALLEL_ANNOUNCEMENTS: usize = 16;

impl Call<'_> {
    pub(super) async fn routing_provide(&self) -> Result<Answer> {
        let mut announced = self.announce()?;
        while announced.try_next().await?.is_some() {}
        respond::lines(stream::empty().boxed()).await
    }

    pub(super) async fn provide_once(&self) -> Result<Answer> {
        let lines = self.announce()?.map_ok(|cid| Bytes::from(to_go_json(&json!({"Queued": cid.to_string()}))));
        respond::lines(lines.boxed()).await
    }

    /// Announces the blocks of this call while the result is being read.
    fn announce(&self) -> Result<BoxStream<'static, Result<Cid>>> {
        let parse = |text: &String| to_cid(text).map_err(|error| error.context(format!("{:?}", shorten(text))));
        let selection = Selection {
            roots: self.arguments()?.iter().map(parse).collect::<Result<_>>()?,
            blocks: if self.query.flag("recursive", false)? { Some(self.blocks()?.offline()) } else { None },
            traversal: None,
            seen: Visited::default(),
        };
        let selected = stream::try_unfold(selection, |mut selection| async move {
            Result::Ok(selection.next().await?.map(|block| (block, selection)))
        });
        let operations = self.operations.clone();
        let user = self.user.clone();
        let announcements = selected.map(move |selected: Result<(Cid, Announced)>| {
            let operations = operations.clone();
            let user = user.clone();
            async move {
                let (cid, role) = selected?;
                operations.announce_block(&user, &cid, role).await?;
                Ok(cid)
            }
        });
        Ok(announcements.buffered(PARALLEL_ANNOUNCEMENTS).boxed())
    }
}

/// Finds the blocks to announce, each of them once.
struct Selection {
    roots: VecDeque<Cid>,
    /// `None` if only the roots are announced.
    blocks: Option<PathReader>,
    /// The blocks below the last root.
    traversal: Option<Traversal<PathReader>>,
    seen: Visited,
}

impl Selection {
    async fn next(&mut self) -> Result<Option<(Cid, Announced)>> {
        if let Some(traversal) = &mut self.traversal {
            while let Some((edge, block)) = traversal.next().await? {
                traversal.descend(&edge, &block, |child| self.seen.add_cid(child, 0))?;
                traversal.set_caller_bytes(self.seen.size_bytes());
                // An identity CID contains its block, so nobody looks for providers.
                if edge.parent.is_some() && !is_identity(block.cid()) {
                    return Ok(Some((*block.cid(), Announced::BelowRoot)));
                }
            }
            self.traversal = None;
        }
        while let Some(root) = self.roots.pop_front() {
            if !self.seen.add_cid(&root, 0)? {
                continue;
            }
            if let Some(blocks) = &self.blocks {
                blocks.follow(&root.to_string()).await?;
                self.traversal = Some(Traversal::new(blocks.clone(), root));
            }
            return Ok(Some((root, Announced::Root)));
        }
        Ok(None)
    }
}
