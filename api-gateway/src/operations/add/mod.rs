//! Adds content: splits an upload into blocks like Kubo, sends the blocks to the peers that will hold them, and pins
//! each top-level entry. consensus-svc chooses the peers.

mod blocks;
mod car;
mod change;
mod confirm;
pub(super) mod for_edits;
mod hash_only;
mod importer;
pub mod link;
mod measure;
mod memory;
mod offered;
mod params;
mod pinning;
mod placement;
mod record;
mod repeats;
mod reservation;
mod secrecy;
mod silence;
mod sink;
mod target;
mod tree;
mod upload;
pub mod version;

use std::sync::Arc;
use std::time::Duration;

use bstr::BString;
use bytes::Bytes;
use futures::{Stream, TryStreamExt as _};
use ipfs_unixfs::{Attributes, Block, is_leaf};
use pinfold_common::model::pin::Pin;
use pinfold_common::model::reservation::account_of;
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::{Permission, types};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

pub use blocks::{BlockUpload, Uploaded};
pub use importer::MAX_TARGET_BYTES;
pub use ipfs_unixfs::LinkLimits;
pub use memory::{Budget, MemoryLimits, Reservation};
pub use offered::{Notice, Part};
pub use params::{AddParams, Format, Placing, Reports, Shape, WithoutRoots};
pub use reservation::{compare_holds, recount_unpinned};
pub use target::{Allocation, Pinned, Target};
pub use tree::clean_name;

use self::reservation::Unreserved;
use self::silence::Silences;
use self::upload::{Dag, Upload};
use super::{Operations, audit, privacy};
use crate::auth::Accounts;
use crate::auth::User;
use crate::cluster::Cluster;

/// A destination may accept no data for this many times the length of an outage that a connection survives.
const STALL_FACTOR: u32 = 3;
/// Maximum number of inputs waiting for the importer. Each holds at most 1 MiB, and usually much less.
const INPUT_QUEUE_SIZE: usize = 4;
/// Maximum number of events waiting for the client.
const EVENT_QUEUE_SIZE: usize = 64;

/// One element of an upload. Entries arrive depth first. Each file entry is followed by the file's data and
/// [`Input::EndOfFile`]. Paths are relative and need not be UTF-8. Parent directories may be omitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    Directory {
        path: BString,
        attributes: Attributes,
    },
    File {
        path: BString,
        attributes: Attributes,
    },
    /// A symlink. As in Kubo, its modification time is stored, but not its mode.
    Symlink {
        path: BString,
        target: BString,
        attributes: Attributes,
    },
    /// Data of the current file.
    Data(Bytes),
    EndOfFile,
}

/// Progress of an upload, for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A file, symlink or directory is complete. `size` is the cumulative size of its DAG. For a CAR, `size` is the
    /// UnixFS size (0 if unknown), and `bytes` is the total size of its blocks.
    Added { name: String, cid: Cid, bytes: Option<u64>, size: u64, allocations: Vec<PeerId> },
    /// Number of bytes that have been read of one file.
    Progress { name: String, bytes: u64 },
}

/// The result of a successful upload.
#[derive(Clone, Debug, PartialEq)]
pub struct Done {
    /// The last top-level entry.
    pub root: Cid,
    /// Its committed pin; `None` with `no_pin`.
    pub pin: Option<Pin>,
    /// Log index at which the pin was committed; 0 with `no_pin`.
    pub index: u64,
    /// Peers that failed to store or keep all blocks, with the reason.
    pub failed: Vec<(PeerId, String)>,
    /// What the CAR files have contained. Zero for other uploads.
    pub car: CarStats,
    /// Empty unless `reports_change` is set.
    pub change: change::Change,
}

/// The number and the total size of blocks, including repeated ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CarStats {
    pub blocks: u64,
    pub bytes: u64,
}

/// The cluster to which an upload goes, and the settings of the upload.
#[derive(Clone)]
pub struct AddContext {
    pub target: Arc<dyn Target>,
    /// The ID of this peer.
    pub own: PeerId,
    /// Timeout for a destination that accepts no data.
    pub stall_deadline: Duration,
    pub silences: Silences,
    /// The user who owns the pins; `None` without authentication.
    pub requester: Option<types::Requester>,
    pub budget: Budget,
    /// Knows who has a quota. `None` for the uploads of the cluster itself.
    pub accounts: Option<Arc<Accounts>>,
    pub unreserved: Unreserved,
    /// Knows what privacy an upload inherits. `None` for the uploads of the cluster itself.
    pub operations: Option<Arc<Operations>>,
}

impl AddContext {
    pub(super) fn has_quota(&self, user: &str) -> bool {
        let Some(directory) = self.accounts.as_ref().and_then(|accounts| accounts.current()) else { return false };
        directory.accounts.users.iter().any(|account| account.name == user && account.quota_bytes.is_some())
    }

    pub(super) fn account_of(&self, user: &str) -> u64 {
        match self.accounts.as_ref().and_then(|accounts| accounts.current()) {
            Some(directory) => account_of(&directory.accounts, user),
            None => account_of(&types::Accounts::default(), user),
        }
    }

    pub fn new(cluster: Arc<Cluster>) -> AddContext {
        let own = cluster.own;
        AddContext::with_target(cluster, own)
    }

    pub fn with_target(target: Arc<dyn Target>, own: PeerId) -> AddContext {
        let budget = Budget::new(MemoryLimits::default());
        AddContext {
            target,
            own,
            stall_deadline: pinfold_common::rpc::line::timeout().saturating_mul(STALL_FACTOR),
            silences: Silences::default(),
            requester: None,
            budget,
            accounts: None,
            unreserved: Unreserved::default(),
            operations: None,
        }
    }
}

/// An upload that runs in the background. Dropping this value cancels the upload, unless its input has ended.
pub struct RunningUpload {
    pub events: mpsc::Receiver<Event>,
    pub budget: Budget,
    work: AbortOnDropHandle<Result<Done>>,
}

impl RunningUpload {
    /// Waits for the result. Read all events first.
    pub async fn finish(self) -> Result<Done> {
        self.work.await.unwrap_or_else(|error| Err(Error::internal(format!("add: {error}"))))
    }

    /// Waits for the root, and ignores the events.
    pub async fn root(mut self) -> Result<Cid> {
        while self.events.recv().await.is_some() {}
        Ok(self.finish().await?.root)
    }
}

impl Operations {
    pub(super) fn upload_context(&self, user: &User) -> AddContext {
        let operations = Some(Arc::new(self.clone()));
        AddContext { requester: user.requester(), budget: self.upload_budget(), operations, ..self.uploads.clone() }
    }

    /// Starts an upload in the background; see [`add`]. `read` reads the client's data and sends the elements of the
    /// upload. `params` may depend on the beginning of this data, so its errors are reported only after reading has
    /// started.
    pub fn start_add<F>(
        &self,
        user: User,
        params: impl Future<Output = Result<AddParams>> + Send + 'static,
        read: impl FnOnce(mpsc::Sender<Result<Input>>) -> F,
    ) -> RunningUpload
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let context = self.upload_context(&user);
        let operations = self.clone();
        start(context, read, |context, input, output| async move {
            user.require_role(Permission::Pin)?;
            let mut params = params.await?;
            // The options of a version come from `version_params`, which has checked the name.
            if params.holder.is_none() && !params.is_name_checked {
                user.require_own(Permission::Pin)?;
            }
            if params.only_hash {
                let context = AddContext { target: Arc::new(hash_only::HashOnly), operations: None, ..context };
                return add(&context, AddParams { no_pin: true, ..params }, input, output).await;
            }
            params.request_key = user.own_key(params.request_key);
            operations.prefer_predecessor(&user, &mut params, "").await;
            let added = add(&context, params, input, output).await;
            let root = added.as_ref().map(|done| done.root.to_string()).unwrap_or_default();
            audit::record(&user, "add", &root, &added);
            shown(&user, added)
        })
    }

    /// Returns the memory budget of a new upload.
    pub fn upload_budget(&self) -> Budget {
        self.uploads.budget.of_next_upload()
    }

    /// Stores one block, and pins it unless `params.no_pin` is set. The blocks that it links to may be missing.
    pub async fn add_block(&self, user: &User, params: AddParams, block: Block) -> Result<Done> {
        user.require_own(Permission::Pin)?;
        let context = self.upload_context(user);
        // Nobody has to read the events, because a single block causes none.
        let (output, _) = mpsc::channel(1);
        let root = block.cid;
        let stored = async {
            let mut upload = Upload::new(&context, &params, output);
            let dag = if is_leaf(&root) { Dag::Complete } else { Dag::Unknown };
            upload.put(block).await?;
            upload.finish(vec![root], dag).await
        };
        let stored = stored.await;
        audit::record(user, "add block", &root, &stored);
        shown(user, stored)
    }
}

/// The result of an upload as its user may see it.
fn shown(user: &User, added: Result<Done>) -> Result<Done> {
    let viewer = user.viewer();
    let done = added.map_err(|error| privacy::error(&viewer, error))?;
    let pin = done.pin.map(|pin| privacy::changed_pin(&viewer, pin.into()).try_into()).transpose()?;
    Ok(Done { pin, ..done })
}

/// Reads an upload and processes it, in the background.
fn start<R, A>(
    context: AddContext,
    read: impl FnOnce(mpsc::Sender<Result<Input>>) -> R,
    add: impl FnOnce(AddContext, ReceiverStream<Result<Input>>, mpsc::Sender<Event>) -> A,
) -> RunningUpload
where
    R: Future<Output = ()> + Send + 'static,
    A: Future<Output = Result<Done>> + Send + 'static,
{
    let (sender, input) = mpsc::channel(INPUT_QUEUE_SIZE);
    let (output, events) = mpsc::channel(EVENT_QUEUE_SIZE);
    let budget = context.budget.clone();
    let adding = add(context, ReceiverStream::new(input), output);
    let reading = read(sender);
    let work = tokio::spawn(async move { tokio::join!(adding, reading).0 });
    RunningUpload { events, budget, work: AbortOnDropHandle::new(work) }
}

/// Runs one upload.
///
/// The roots are pinned only after the whole input has been read and stored. If the input fails or the client
/// disconnects, the pinset does not change. The last event names the root, and must not be sent before the root is
/// pinned. Each event is therefore sent only when the next event is known.
pub async fn add<S: Stream<Item = Result<Input>> + Send + Unpin>(
    context: &AddContext,
    params: AddParams,
    mut input: S,
    output: mpsc::Sender<Event>,
) -> Result<Done> {
    let mut upload = Upload::new(context, &params, output);
    let roots = match params.format {
        Format::Unixfs => importer::import(&params, params.shape.cid_format()?, &mut input, &mut upload).await?,
        Format::Car if params.shape.wrap_with_directory => return Err(Error::invalid("cannot wrap a CAR file upload")),
        Format::Car => return car::import(&params, &mut input, upload).await,
    };
    upload.finish(roots, Dag::Complete).await
}

pub enum Restored {
    Pinned,
    /// There were no blocks, so nothing has been pinned. These peers should get the pins.
    WithoutBlocks(Vec<PeerId>),
}

/// Stores blocks from a backup, and pins `params.saved`.
pub async fn restore(
    context: &AddContext,
    params: &AddParams,
    blocks: impl Stream<Item = Result<Block>>,
) -> Result<Restored> {
    // Nobody has to read the events, because there are none.
    let mut upload = Upload::new(context, params, mpsc::channel(1).0);
    let mut blocks = std::pin::pin!(blocks);
    while let Some(block) = blocks.try_next().await? {
        upload.put(block).await?;
    }
    if upload.allocations().is_empty() {
        return Ok(Restored::WithoutBlocks(placement::choose_peers(context, params, &[]).await?.peers));
    }
    let roots = params.saved.keys().copied().collect();
    upload.finish(roots, Dag::Unknown).await?;
    Ok(Restored::Pinned)
}

#[cfg(test)]
mod tests;
