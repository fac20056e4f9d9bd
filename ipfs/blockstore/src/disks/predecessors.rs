//! Says whose disks a store may take over. Their content becomes its garbage, unless its own pins need it.

use std::fmt;
use std::sync::Arc;

/// The peer that the label of a disk names.
#[derive(Clone, Copy, Debug)]
pub struct DiskOwner<'a> {
    pub peer: &'a str,
    /// Whether its store and this one have a common origin. It may then be an earlier owner of this store, or a later one.
    pub is_related: bool,
}

/// A test for the owner of a disk. Its answers may change while the store runs.
#[derive(Clone)]
pub struct Predecessors(Arc<dyn Fn(DiskOwner) -> bool + Send + Sync>);

impl Predecessors {
    pub fn new(test: impl Fn(DiskOwner) -> bool + Send + Sync + 'static) -> Predecessors {
        Predecessors(Arc::new(test))
    }

    pub fn nobody() -> Predecessors {
        Predecessors::new(|_| false)
    }

    pub fn includes(&self, owner: DiskOwner) -> bool {
        (self.0)(owner)
    }
}

impl fmt::Debug for Predecessors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Predecessors").finish_non_exhaustive()
    }
}
