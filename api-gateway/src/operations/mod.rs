//! The use cases of the public APIs, one function each. Every function checks the user's permission first.

mod accounts;
pub mod add;
mod audit;
mod content;
mod health;
mod invitation;
mod ipfs_path;
mod maintenance;
mod node;
mod objects;
mod peers;
mod pins;
mod removals;
mod search;
mod status;
mod wait;
mod workers;

use std::sync::Arc;

use pinfold_doctor::Doctor;
use pinfold_proto::Permission;
use pinfold_proto::types::KeyValue;

use crate::auth::Accounts;
use crate::cluster::Cluster;
use crate::index::Index;

pub use crate::index::{NameMatch, Query as SearchQuery};
pub use content::{ClusterBlocks, follow};
pub use health::{Shortage, report_readiness};
pub use ipfs_path::check_path;
pub use objects::{ListObjects, ObjectList, ObjectStatus};
pub use pins::{ListRequest, PinChunk};
pub use search::SearchPage;
pub use wait::MAX_WAIT;

#[derive(Clone)]
pub struct Operations {
    pub(crate) cluster: Arc<Cluster>,
    index: Index,
    accounts: Arc<Accounts>,
    uploads: add::AddContext,
    /// Settings that must be equal on all peers. New peers get them with their invitation.
    shared_settings: Arc<[KeyValue]>,
    doctor: Doctor,
}

impl Operations {
    pub fn new(
        cluster: Arc<Cluster>,
        index: Index,
        accounts: Arc<Accounts>,
        shared_settings: Arc<[KeyValue]>,
        doctor: Doctor,
    ) -> Operations {
        Operations { uploads: add::AddContext::new(cluster.clone()), cluster, index, accounts, shared_settings, doctor }
    }
}
