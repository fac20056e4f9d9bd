//! Attempts to repair damaged copies. Unlike a pin, a repair continues after a block that nobody has, so two copies with
//! different gaps complete each other. It hashes the whole copy, and is therefore repeated only if a gap can be closed.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use moka::sync::Cache;
use pinfold_common::Cid;
use pinfold_common::model::phrases::count;
use pinfold_common::model::pin::PinMode;

use super::wanted::WantedBlocks;
use crate::node::{Check, Findings, IpfsNode, NodeError, PinEvent, PinEvents, VerifyEvent};

/// Maximum number of pins whose gaps are remembered.
const MAX_PINS: u64 = 1000;
/// After this time, a copy is hashed again in any case.
const LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// Number of missing blocks that are tried at the same time.
const PARALLEL_TRIES: usize = 8;

/// Clones share their state.
#[derive(Clone)]
pub struct RepairAttempts {
    node: Arc<dyn IpfsNode>,
    wanted: WantedBlocks,
    /// The result of the last attempt for each copy that it could not repair.
    failed: Cache<(Cid, PinMode), Arc<Findings>>,
}

impl RepairAttempts {
    pub fn new(node: Arc<dyn IpfsNode>, wanted: WantedBlocks) -> RepairAttempts {
        RepairAttempts { node, wanted, failed: Cache::builder().max_capacity(MAX_PINS).time_to_live(LIFETIME).build() }
    }

    pub fn start(&self, pin: Cid, mode: PinMode) -> PinEvents {
        let attempts = self.clone();
        let events = async move {
            if let Some(last) = attempts.failed.get(&(pin, mode))
                && !attempts.can_get_any(&last.some_missing).await
            {
                return stream::iter([attempts.result(pin, &last)]).boxed();
            }
            attempts.failed.invalidate(&(pin, mode));
            attempts.hash_all(pin, mode)
        };
        stream::once(events).flatten().boxed()
    }

    async fn can_get_any(&self, blocks: &[Cid]) -> bool {
        let node = self.node.clone();
        let tries = stream::iter(blocks.to_vec()).map(move |block| node.verify(block, PinMode::Direct, Check::Repair));
        let mut events = tries.flatten_unordered(PARALLEL_TRIES).boxed();
        while let Some(event) = events.next().await {
            match event {
                Ok(VerifyEvent::Progress(_)) => {}
                Ok(VerifyEvent::Done(findings)) if findings.missing > 0 => {}
                // The whole attempt reports an error better.
                Ok(VerifyEvent::Done(_)) | Err(_) => return true,
            }
        }
        false
    }

    fn hash_all(self, pin: Cid, mode: PinMode) -> PinEvents {
        let events = self.node.verify(pin, mode, Check::Repair).map(move |event| match event? {
            VerifyEvent::Progress(findings) => Ok(PinEvent::Progress(findings.progress)),
            VerifyEvent::Done(findings) => {
                let result = self.result(pin, &findings);
                if !findings.some_missing.is_empty() {
                    self.failed.insert((pin, mode), Arc::new(findings));
                }
                result
            }
        });
        events.boxed()
    }

    fn result(&self, pin: Cid, findings: &Findings) -> Result<PinEvent, NodeError> {
        let Some(block) = &findings.first_missing else { return Ok(PinEvent::Done(findings.progress)) };
        self.wanted.add(&block.cid, &pin.to_bytes().into());
        let missing = count(findings.missing, "block");
        Err(NodeError::Damaged(format!("{missing} of this copy cannot be repaired: {}", block.why)))
    }
}
