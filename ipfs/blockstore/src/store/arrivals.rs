//! Blocks on their way into the store.

use std::sync::Arc;

use bytes::Bytes;
use ipfs_unixfs::Verified;
use pinfold_base::Cid;
use pinfold_base::Privacy;
use tokio::sync::oneshot;

use super::OpenHold;
use crate::Result;
use crate::files::MAX_SMALL_BYTES;
use crate::graph::Node;
use crate::key::{Checksum, Key};

/// Where blocks come from.
#[derive(Clone, Debug)]
pub(super) enum Origin {
    Upload(Arc<OpenHold>),
    /// They are all blocks of an upload, which gets the hold with this ID and waits for the pin of its root.
    Finished {
        hold: u64,
        root: Box<Cid>,
        privacy: Privacy,
    },
    /// A pin needs them already. It may be known by the key of its root.
    Fetched(Option<Key>),
    /// They have just been read from this store.
    Disk,
    /// The same, for an upload.
    Vouched(Arc<OpenHold>),
    /// They were found on the disk outside of the index, and count as garbage since this time until a pin needs them.
    Adopted(i64),
}

impl Origin {
    /// Whether the blocks are not on this disk yet.
    pub fn is_new(&self) -> bool {
        match self {
            Origin::Upload(_) | Origin::Finished { .. } | Origin::Fetched(_) => true,
            Origin::Disk | Origin::Vouched(_) | Origin::Adopted(_) => false,
        }
    }

    /// Equal for blocks that will be read together.
    pub fn source(&self) -> (u64, Option<&Key>) {
        match self {
            Origin::Upload(hold) | Origin::Vouched(hold) => (hold.id(), None),
            Origin::Finished { hold, .. } => (*hold, None),
            Origin::Fetched(pin) => (0, pin.as_ref()),
            Origin::Disk | Origin::Adopted(_) => (0, None),
        }
    }
}

/// A block that is ready to be written.
pub(super) struct Arrival {
    pub node: Node,
    pub data: Bytes,
    /// `None` if the links cannot be read.
    pub children: Option<Vec<Node>>,
    pub checksum: Checksum,
}

/// Blocks that are stored together or not at all.
pub(super) struct Group {
    pub arrivals: Arc<[Arrival]>,
    pub origin: Origin,
    pub answer: oneshot::Sender<Result<()>>,
    pub rows: usize,
}

impl Arrival {
    pub fn of(block: Verified) -> Arrival {
        let cid = *block.cid();
        let data = block.into_data();
        let children = Node::children(&cid, &data);
        let node = Node::of(&cid);
        Arrival { checksum: node.key.checksum(&data), node, data, children }
    }

    pub fn is_small(&self) -> bool {
        self.data.len() <= MAX_SMALL_BYTES
    }
}

impl Group {
    pub fn bytes(&self) -> usize {
        self.arrivals.iter().map(|arrival| arrival.data.len()).sum()
    }

    pub fn end(self, outcome: Result<()>) {
        drop(self.origin);
        let _ = self.answer.send(outcome);
    }
}
