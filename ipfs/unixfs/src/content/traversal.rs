//! Visits the blocks of DAGs in depth-first order, for callers that list or count them.

use bytes::Bytes;
use pinfold_base::Cid;

use super::ReadError;
use super::source::BlockSource;
use super::walk::{Visit, Walk};
use crate::{Link, MAX_BLOCK_BYTES, Verified, codec, dag_pb_links, links};

pub use super::visited::Visited;

/// How a block was reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edge {
    /// `None` for a root.
    pub parent: Option<Box<Cid>>,
    /// The name of the link, if the parent is a dag-pb node.
    pub name: Bytes,
    /// Number of links from the root.
    pub depth: u64,
}

/// The caller decides for each block whether the traversal continues below it.
pub struct Traversal<S>(Walk<S, Edge>);

impl<S: BlockSource> Traversal<S> {
    pub fn new(source: S, root: Cid) -> Traversal<S> {
        let mut walk = Walk::new(source);
        walk.push([Visit { cid: root, expected_bytes: 0, tag: Edge::default() }].into_iter());
        Traversal(walk)
    }

    /// Returns the next block. After an error, the traversal continues with the block after it.
    pub async fn next(&mut self) -> Result<Option<(Edge, Verified)>, ReadError> {
        self.0.next().await
    }

    /// Visits those children of a block next for which `is_wanted` returns true.
    pub fn descend(
        &mut self,
        edge: &Edge,
        block: &Verified,
        mut is_wanted: impl FnMut(&Cid) -> Result<bool, ReadError>,
    ) -> Result<(), ReadError> {
        let parent = block.cid();
        let mut visits = Vec::new();
        for Link { cid, name, dag_bytes } in children(block)? {
            if is_wanted(&cid)? {
                // The name is copied, because a reference would keep the whole block in memory.
                let name = Bytes::copy_from_slice(&name);
                let tag = Edge { parent: Some(Box::new(*parent)), name, depth: edge.depth + 1 };
                visits.push(Visit { cid, expected_bytes: dag_bytes, tag });
            }
        }
        self.0.push(visits.into_iter());
        Ok(())
    }

    /// Counts memory of the caller towards the limit of the source.
    pub fn set_caller_bytes(&mut self, bytes: usize) {
        self.0.set_caller_bytes(bytes);
    }
}

/// Returns the links of a block. Only those of dag-pb have names and sizes; the others get the maximum block size.
pub(super) fn children(block: &Verified) -> Result<Vec<Link>, ReadError> {
    if block.cid().codec() == codec::DAG_PB
        && let Ok(named) = dag_pb_links(block.cid(), block.data())
    {
        return Ok(named);
    }
    let unnamed = |cid| Link { name: Bytes::new(), cid, dag_bytes: MAX_BLOCK_BYTES as u64 };
    Ok(links(block.cid(), block.data())?.into_iter().map(unnamed).collect())
}
