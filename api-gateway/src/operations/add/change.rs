//! Finds out what an upload changes of the pins that its user already has.

use futures::{StreamExt as _, stream};
use pinfold_common::Cid;
use pinfold_common::model::requests::Requests;
use pinfold_proto::api::RootChange;
use pinfold_proto::types::{OwnerOptions, Pin};

use super::target::Target;

/// Maximum number of other roots in a report.
const MAX_OTHER_ROOTS: usize = 10;
const PARALLEL_READS: usize = 16;

/// What the user asks for of the roots after an upload, and before it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Change {
    pub request: Option<OwnerOptions>,
    pub earlier_request: Option<OwnerOptions>,
    /// The first of the other roots that the user had pinned.
    pub other_roots: Vec<RootChange>,
    pub more_pinned_roots: u64,
}

/// Reads the requests of one user. A pin that cannot be read only goes without a warning.
pub struct OwnRequests<'a> {
    pub target: &'a dyn Target,
    pub owner: &'a str,
}

impl OwnRequests<'_> {
    /// Call this before the roots are pinned.
    pub async fn before(&self, root: Cid, others: Vec<Cid>) -> Change {
        let mut change = Change { earlier_request: self.read(root).await, ..Change::default() };
        let reads = stream::iter(others).map(|root| async move { (root, self.read(root).await) });
        let mut reads = reads.buffered(PARALLEL_READS);
        while let Some((root, earlier_request)) = reads.next().await {
            match earlier_request {
                None => {}
                Some(_) if change.other_roots.len() == MAX_OTHER_ROOTS => change.more_pinned_roots += 1,
                Some(_) => {
                    change.other_roots.push(RootChange { root: root.to_bytes(), request: None, earlier_request })
                }
            }
        }
        change
    }

    /// `pin` is the new pin of the last root.
    pub async fn after(&self, mut change: Change, pin: &Pin) -> Change {
        change.request = self.of(pin);
        for other in &mut change.other_roots {
            if let Ok(root) = Cid::try_from(other.root.as_slice()) {
                other.request = self.read(root).await;
            }
        }
        change
    }

    async fn read(&self, root: Cid) -> Option<OwnerOptions> {
        self.of(&self.target.find_pin(&root).await.ok()??)
    }

    fn of(&self, pin: &Pin) -> Option<OwnerOptions> {
        Requests::of(pin).of_owner(self.owner).map(|request| request.to_entry())
    }
}
