//! Sources of blocks: providers on the public IPFS network that can be reached over HTTP, and configured gateways. The
//! owner of a node can add further sources.

mod directory;
mod endpoint;
mod gateways;
mod providers;

use async_trait::async_trait;
use futures::stream::{self, BoxStream, StreamExt as _};
use ipfs_unixfs::Verified;
use pinfold_base::Cid;

use crate::Result;

pub(crate) use directory::Interest;
pub use gateways::Gateways;
pub use providers::Providers;

/// A block to fetch, and the root of its DAG. A peer that had one block of a DAG probably has the other blocks too.
#[derive(Clone, Copy, Debug)]
pub struct Want {
    pub cid: Cid,
    pub root: Cid,
}

/// A part of the answer to a request for many blocks.
pub enum Streamed {
    Block(Verified),
    /// The source is sending, but no further block of this request is complete yet.
    Waiting,
    /// Blocks are left out because of a problem that may pass, so it is worth asking again.
    Interrupted,
}

/// A source of blocks. All requests can be cancelled by dropping them.
#[async_trait]
pub trait BlockExchange: Send + Sync + 'static {
    /// Name for error messages, such as "other peers".
    fn name(&self) -> &'static str;

    /// Returns the verified block, or `None` if no queried node has it. The error `NoProviders` has the same meaning as
    /// `None`, but lists the queried nodes. After any other error, nodes that could not be queried may have the block.
    /// `Busy` means that such a node is worth waiting for.
    async fn fetch(&self, want: Want) -> Result<Option<Verified>>;

    /// Like `fetch`, but a client waits for the block.
    async fn fetch_for_member(&self, want: Want) -> Result<Option<Verified>> {
        self.fetch(want).await
    }

    /// Like `fetch`, but for the public. A source may hold back what it keeps only so that a removal can be undone.
    async fn fetch_for_stranger(&self, want: Want) -> Result<Option<Verified>> {
        self.fetch(want).await
    }

    /// Streams many blocks of one DAG, if the source can do that faster than one by one. It may leave out any of them.
    fn fetch_many(&self, _root: Cid, _cids: Vec<Cid>) -> BoxStream<'static, Streamed> {
        stream::empty().boxed()
    }
}
