//! The use cases of the public APIs, one function each. Every function checks the user's permission first.
//!
//! `User::require` refuses tenants. A function that serves them calls `User::require_own` instead, and passes its results
//! through the viewer that this returns; see [`privacy`].

mod accounts;
pub mod add;
mod audit;
mod content;
mod disks;
mod downloads;
mod edits;
mod fetching;
mod folders;
mod health;
mod inheritance;
mod invitation;
mod ipfs_path;
mod keys;
mod maintenance;
mod named;
mod names;
mod node;
mod objects;
mod own_pins;
mod peers;
mod pin_list;
mod pins;
mod privacy;
mod private_content;
mod pruning;
mod publishing;
mod purges;
mod reading;
mod removals;
mod restore;
mod search;
mod silence;
mod single_blocks;
mod site_check;
mod status;
mod summary;
mod trees;
mod uploads;
mod usage;
mod wait;
mod watch;
mod workers;

use std::sync::Arc;

use pinfold_common::memory::MemoryLimit;
use pinfold_common::model::pin::Privacy;
use pinfold_common::program::workers::Worker;
use pinfold_doctor::Doctor;
use pinfold_proto::Permission;
use pinfold_proto::types::KeyValue;

use crate::auth::Accounts;
use crate::cluster::Cluster;
use crate::index::Index;
use crate::webhook::Webhook;

pub use crate::index::{NameMatch, Query as SearchQuery};
pub use content::ClusterBlocks;
pub use disks::Entrance;
pub use downloads::{DOWNLOAD_PARAMETER, DOWNLOAD_PATH, FileSource};
pub use edits::{Edit, NewFile};
pub use fetching::Fetched;
pub use folders::{Folder, Found};
pub use health::{Shortage, report_readiness};
pub use ipfs_path::{check_path, clean_path};
pub use objects::{ListObjects, ObjectList, ObjectStatus};
pub use pin_list::{ListRequest, PinChunk};
pub use private_content::Subject;
pub use reading::{NameLookUp, PathReader, Search};
pub use removals::{ChangedPin, IfGone, Listed, Objects};
pub use search::SearchPage;
pub use single_blocks::Announced;
pub use status::Statuses;
pub use wait::MAX_WAIT;

#[derive(Clone)]
pub struct Operations {
    pub(crate) cluster: Arc<Cluster>,
    index: Index,
    accounts: Arc<Accounts>,
    uploads: add::AddContext,
    awaited_pins: fetching::AwaitedPins,
    edits: edits::Queues,
    recent_blocks: edits::RecentBlocks,
    link_attempts: add::link::Attempts,
    /// Settings that must be equal on all peers. New peers get them with their invitation.
    shared_settings: Arc<[KeyValue]>,
    doctor: Doctor,
    /// The workers of this process.
    workers: Vec<Worker>,
    webhook: Option<Webhook>,
    default_privacy: Privacy,
    last_outage: Arc<tokio::sync::Mutex<Option<inheritance::CheckedOutage>>>,
    /// Limits the memory for the content of all downloads.
    download_memory: MemoryLimit,
}

impl Operations {
    pub fn new(
        cluster: Arc<Cluster>,
        index: Index,
        accounts: Arc<Accounts>,
        shared_settings: Arc<[KeyValue]>,
        doctor: Doctor,
    ) -> Operations {
        let uploads = add::AddContext { accounts: Some(accounts.clone()), ..add::AddContext::new(cluster.clone()) };
        let workers = vec![index.worker.clone()];
        Operations {
            uploads,
            awaited_pins: Default::default(),
            edits: Default::default(),
            recent_blocks: Default::default(),
            link_attempts: Default::default(),
            cluster,
            index,
            accounts,
            shared_settings,
            doctor,
            workers,
            webhook: None,
            default_privacy: Privacy::Public,
            last_outage: Arc::default(),
            download_memory: MemoryLimit::default(),
        }
    }

    pub fn with_webhook(self, webhook: Option<Webhook>) -> Operations {
        Operations { webhook, ..self }
    }

    pub fn with_default_privacy(self, default_privacy: Privacy) -> Operations {
        Operations { default_privacy, ..self }
    }

    pub fn with_workers(mut self, workers: impl IntoIterator<Item = Worker>) -> Operations {
        self.workers.extend(workers);
        self
    }
}
