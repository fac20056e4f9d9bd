//! Keeps the blocks that a denylist names from being fetched from outside of the cluster. Other peers are still asked, so
//! that the copies of existing content are repaired.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use futures::stream::BoxStream;
use ipfs_network::exchange::{BlockExchange, Streamed, Want};
use ipfs_network::{FetchError, Result};
use ipfs_unixfs::Verified;
use pinfold_base::Cid;

use crate::{EmbeddedNode, NodeError};

const DENIED: &str = "a denylist forbids fetching it from outside of the cluster";

type Rule = Box<dyn Fn(&Cid) -> bool + Send + Sync>;

/// Clones share their rule.
#[derive(Clone, Default)]
pub struct Denied(Arc<OnceLock<Rule>>);

impl Denied {
    pub fn contains(&self, cid: &Cid) -> bool {
        self.0.get().is_some_and(|rule| rule(cid))
    }

    /// Returns a source that is never asked for denied blocks.
    pub fn screen(&self, source: Arc<dyn BlockExchange>) -> Arc<dyn BlockExchange> {
        Arc::new(Screened { source, denied: self.clone() })
    }
}

impl EmbeddedNode {
    /// Says which blocks are denied. Call this once, before the first pin.
    pub fn deny(&self, rule: impl Fn(&Cid) -> bool + Send + Sync + 'static) {
        self.0.denied.0.get_or_init(|| Box::new(rule));
    }
}

impl NodeError {
    /// Whether a block is missing because no peer has sent it, and a denylist forbids the other sources.
    pub fn is_denied(&self) -> bool {
        matches!(self, NodeError::NoProviders(text) if text.contains(DENIED))
    }
}

struct Screened {
    source: Arc<dyn BlockExchange>,
    denied: Denied,
}

#[async_trait]
impl BlockExchange for Screened {
    fn name(&self) -> &'static str {
        self.source.name()
    }

    async fn fetch(&self, want: Want) -> Result<Option<Verified>> {
        if self.denied.contains(&want.cid) {
            return Err(FetchError::NoProviders(DENIED.to_owned()));
        }
        self.source.fetch(want).await
    }

    fn fetch_many(&self, root: Cid, mut cids: Vec<Cid>) -> BoxStream<'static, Streamed> {
        cids.retain(|cid| !self.denied.contains(cid));
        self.source.fetch_many(root, cids)
    }
}
