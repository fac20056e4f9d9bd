//! Builds the tree of blocks for a file, in the two layouts of Kubo. Memory use is constant: only the incomplete nodes
//! on the path from the root to the next leaf are kept.

use bytes::Bytes;

use super::Attributes;
use super::dag::{Block, Links, Node, UnixFs, UnixFsKind, raw_block};
use super::{CidFormat, Layout};
use crate::many;

/// In the trickle layout, a node has this many subtrees of depth 1, then the same number of depth 2, and so on.
const TRICKLE_REPEAT: usize = 4;

/// Converts the chunks of a file to blocks. Children are created before their parents.
#[derive(Debug)]
pub struct FileBuilder {
    format: CidFormat,
    /// Metadata of the file, which only the root node contains.
    attributes: Attributes,
    tree: Tree,
}

#[derive(Debug)]
enum Tree {
    /// The file has at most one chunk so far. If no more chunks follow, its leaf becomes the root.
    BalancedStart { first: Option<Bytes> },
    /// Incomplete nodes, starting with the deepest. The children of level 0 are leaves.
    Balanced { levels: Vec<OpenNode> },
    /// Incomplete nodes, starting with the root. The next leaf goes into the last one.
    Trickle { path: Vec<TrickleNode> },
}

impl FileBuilder {
    pub fn new(format: CidFormat, layout: Layout, attributes: Attributes) -> FileBuilder {
        let tree = match layout {
            Layout::Balanced => Tree::BalancedStart { first: None },
            Layout::Trickle => Tree::Trickle { path: vec![TrickleNode::root()] },
        };
        FileBuilder { format, attributes, tree }
    }

    pub fn push(&mut self, chunk: Bytes, blocks: &mut Vec<Block>) {
        match &mut self.tree {
            Tree::BalancedStart { first } => match first.take() {
                None => *first = Some(chunk),
                Some(earlier) => {
                    self.tree = Tree::Balanced { levels: vec![OpenNode::default()] };
                    self.push(earlier, blocks);
                    self.push(chunk, blocks);
                }
            },
            Tree::Balanced { .. } | Tree::Trickle { .. } => self.push_leaf(self.inner_leaf(chunk), blocks),
        }
    }

    /// Like [`push`](FileBuilder::push) for each chunk, but hashes them on all cores.
    pub fn push_all(&mut self, mut chunks: &[Bytes], blocks: &mut Vec<Block>) {
        while let (Tree::BalancedStart { .. }, [chunk, rest @ ..]) = (&self.tree, chunks) {
            self.push(chunk.clone(), blocks);
            chunks = rest;
        }
        let bytes = chunks.iter().map(Bytes::len).sum();
        let leaves = many::on_all_cores(chunks, bytes, many::THREAD_BYTES, |part| {
            part.iter().map(|chunk| self.inner_leaf(chunk.clone())).collect()
        });
        for leaf in leaves {
            self.push_leaf(leaf, blocks);
        }
    }

    /// A leaf that is not the root.
    fn inner_leaf(&self, chunk: Bytes) -> (Block, Node) {
        let kind = if matches!(self.tree, Tree::Trickle { .. }) { UnixFsKind::Raw } else { UnixFsKind::File };
        leaf(self.format, kind, chunk, Attributes::default())
    }

    fn push_leaf(&mut self, (block, leaf): (Block, Node), blocks: &mut Vec<Block>) {
        match &mut self.tree {
            Tree::BalancedStart { .. } => unreachable!("the first chunk may be the root"),
            Tree::Balanced { levels } => {
                ensure_capacity(self.format, levels, 0, blocks);
                blocks.push(block);
                levels[0].push(leaf);
            }
            Tree::Trickle { path } => {
                blocks.push(block);
                ensure_trickle_capacity(self.format, path, blocks);
                let last = path.last_mut().unwrap_or_else(|| unreachable!("a trickle tree has a root"));
                last.node.push(leaf);
                last.leaves += 1;
            }
        }
    }

    /// Completes the tree and returns its root. An empty file consists of one empty block.
    pub fn finish(self, blocks: &mut Vec<Block>) -> Node {
        let FileBuilder { format, attributes, tree } = self;
        match tree {
            Tree::BalancedStart { first } => {
                let (block, root) = leaf(format, UnixFsKind::File, first.unwrap_or_default(), attributes);
                blocks.push(block);
                root
            }
            Tree::Balanced { levels } => finish_balanced(format, levels, attributes, blocks),
            Tree::Trickle { mut path } => {
                while path.len() > 1 {
                    close_trickle(format, &mut path, blocks);
                }
                let mut root = path.pop().unwrap_or_else(|| unreachable!("a trickle tree has a root"));
                root.node.close(format, attributes, blocks)
            }
        }
    }
}

/// A node to which children can be added.
#[derive(Debug, Default)]
struct OpenNode {
    links: Links,
    /// Size of the file content below each child.
    content_sizes: Vec<u64>,
}

impl OpenNode {
    fn push(&mut self, child: Node) {
        self.links.push(b"", &child.cid.to_bytes(), child.dag_bytes);
        self.content_sizes.push(child.content_bytes);
    }

    fn is_full(&self, format: CidFormat) -> bool {
        self.content_sizes.len() == format.max_file_links
    }

    fn close(&mut self, format: CidFormat, attributes: Attributes, blocks: &mut Vec<Block>) -> Node {
        let links = std::mem::take(&mut self.links);
        let block_sizes = std::mem::take(&mut self.content_sizes);
        let content_bytes = block_sizes.iter().sum();
        let unixfs = UnixFs { file_size: Some(content_bytes), block_sizes, ..UnixFs::new(UnixFsKind::File) };
        let (block, node) = links.close(format, &unixfs.with(attributes), content_bytes);
        blocks.push(block);
        node
    }
}

/// Creates a leaf: a raw block, or a UnixFS node of type `kind`. Kubo uses `File` in the balanced layout and `Raw` in
/// the trickle layout.
fn leaf(format: CidFormat, kind: UnixFsKind, chunk: Bytes, attributes: Attributes) -> (Block, Node) {
    let content_bytes = chunk.len() as u64;
    if format.raw_leaves {
        let block = raw_block(format, chunk);
        let node = Node { cid: block.cid, content_bytes, dag_bytes: content_bytes };
        (block, node)
    } else {
        let data = Some(chunk).filter(|data| !data.is_empty());
        let unixfs = UnixFs { data, file_size: Some(content_bytes), ..UnixFs::new(kind) };
        Links::default().close(format, &unixfs.with(attributes), content_bytes)
    }
}

/// Makes sure that the open node at `depth` can take another child. A full node is completed and added to the level
/// above. Call this only if another child follows. Otherwise, the full node may be the root of the file.
fn ensure_capacity(format: CidFormat, levels: &mut Vec<OpenNode>, depth: usize, blocks: &mut Vec<Block>) {
    if depth == levels.len() {
        levels.push(OpenNode::default());
    }
    if !levels[depth].is_full(format) {
        return;
    }
    ensure_capacity(format, levels, depth + 1, blocks);
    let node = levels[depth].close(format, Attributes::default(), blocks);
    levels[depth + 1].push(node);
}

/// Completes all levels, starting with the lowest one, and returns the root.
fn finish_balanced(
    format: CidFormat,
    mut levels: Vec<OpenNode>,
    attributes: Attributes,
    blocks: &mut Vec<Block>,
) -> Node {
    let mut depth = 0;
    while depth + 1 < levels.len() {
        ensure_capacity(format, &mut levels, depth + 1, blocks);
        let node = levels[depth].close(format, Attributes::default(), blocks);
        levels[depth + 1].push(node);
        depth += 1;
    }
    levels[depth].close(format, attributes, blocks)
}

/// An incomplete node in the trickle layout. Its first children are leaves, and the others are subtrees (see
/// [`TRICKLE_REPEAT`]).
#[derive(Debug)]
struct TrickleNode {
    node: OpenNode,
    leaves: usize,
    subtrees: usize,
    /// Subtrees of this node must have a smaller depth than this. The root has no limit.
    max_depth: usize,
}

impl TrickleNode {
    fn root() -> TrickleNode {
        TrickleNode::of_depth(usize::MAX)
    }

    fn of_depth(max_depth: usize) -> TrickleNode {
        TrickleNode { node: OpenNode::default(), leaves: 0, subtrees: 0, max_depth }
    }

    /// Depth of the next subtree.
    fn next_depth(&self) -> usize {
        1 + self.subtrees / TRICKLE_REPEAT
    }
}

/// Completes and opens nodes until the last one in `path` can take a leaf.
fn ensure_trickle_capacity(format: CidFormat, path: &mut Vec<TrickleNode>, blocks: &mut Vec<Block>) {
    while let Some(last) = path.last() {
        if last.leaves < format.max_file_links {
            return;
        }
        if last.next_depth() < last.max_depth {
            path.push(TrickleNode::of_depth(last.next_depth()));
            return;
        }
        close_trickle(format, path, blocks);
    }
}

/// Completes the last node in `path` and adds it to its parent. The node must not be the root.
fn close_trickle(format: CidFormat, path: &mut Vec<TrickleNode>, blocks: &mut Vec<Block>) {
    let (Some(mut closing), Some(parent)) = (path.pop(), path.last_mut()) else {
        unreachable!("the root of a trickle tree has no depth limit");
    };
    parent.node.push(closing.node.close(format, Attributes::default(), blocks));
    parent.subtrees += 1;
}
