//! Says whose disks a store may take over. Their content becomes its garbage, unless its own pins need it.

use std::fmt;
use std::sync::Arc;

/// A test for the ID of a peer. Its answers may change while the store runs.
#[derive(Clone)]
pub struct Predecessors(Arc<dyn Fn(&str) -> bool + Send + Sync>);

impl Predecessors {
    pub fn new(test: impl Fn(&str) -> bool + Send + Sync + 'static) -> Predecessors {
        Predecessors(Arc::new(test))
    }

    pub fn nobody() -> Predecessors {
        Predecessors::new(|_| false)
    }

    pub fn includes(&self, peer: &str) -> bool {
        (self.0)(peer)
    }
}

impl fmt::Debug for Predecessors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Predecessors").finish_non_exhaustive()
    }
}
