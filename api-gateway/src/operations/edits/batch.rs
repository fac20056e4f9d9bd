//! Commits the edits that wait for the same name together, so that they share their blocks and their log entries.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ipfs_unixfs::edit::{Change, EditError, Edited, Editor, Effect};
use ipfs_unixfs::{Block, CidFormat, HashFunction, Profile, Verified};
use parking_lot::Mutex;
use pinfold_common::ids::{optional_cid, peers_to_bytes};
use pinfold_common::model::names::{current, holder, is_tree};
use pinfold_common::model::pin::Privacy;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::consensus::change_name_call::Change as NameChange;
use pinfold_proto::consensus::{CommitEdit, UnpinCall};
use pinfold_proto::types::{Name, PublishName, Shape};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::Instrument as _;

use super::{Edit, StoredBlocks};
use crate::auth::User;
use crate::operations::Operations;
use crate::operations::add::for_edits::{Destinations, Held};

/// Maximum number of edits that wait for one name, and that are committed together.
const MAX_WAITING: usize = 1024;
const MAX_BATCH: usize = 128;
/// Maximum time for reading, writing and storing the folder blocks of one batch.
const STORING_DEADLINE: Duration = Duration::from_secs(20);
/// Number of attempts if the name changes while a batch is being stored.
const ATTEMPTS: usize = 5;

/// The waiting edits of each name that has a running task.
#[derive(Clone, Default)]
pub struct Queues(Arc<Mutex<HashMap<String, VecDeque<Job>>>>);

struct Job {
    user: User,
    changes: Vec<Change>,
    blocks: Vec<Block>,
    linked_bytes: u64,
    /// For the first version.
    shape: Option<Shape>,
    done: oneshot::Sender<Result<Name, EditError>>,
}

/// A batch whose blocks are stored.
struct Stored {
    /// One for each job.
    results: Vec<Result<(), EditError>>,
    commit: CommitEdit,
    /// `None` if nothing changes.
    held: Option<Held>,
}

impl Queues {
    pub async fn submit(
        &self,
        operations: &Operations,
        user: &User,
        edit: Edit,
        linked_bytes: u64,
        shape: Option<Shape>,
    ) -> Result<Name, EditError> {
        let (done, result) = oneshot::channel();
        let job = Job { user: user.clone(), changes: edit.changes, blocks: edit.blocks, linked_bytes, shape, done };
        {
            let mut queues = self.0.lock();
            match queues.get_mut(&edit.name) {
                Some(queue) if queue.len() >= MAX_WAITING => {
                    let why = "too many edits wait for this name; try again in a moment";
                    return Err(Error::new(Code::Exhausted, why).into());
                }
                Some(queue) => queue.push_back(job),
                None => {
                    queues.insert(edit.name.clone(), VecDeque::from([job]));
                    tokio::spawn(self.clone().work(operations.clone(), edit.name).in_current_span());
                }
            }
        }
        result.await.map_err(|_| Error::outcome_unknown("the edit was interrupted"))?
    }

    async fn work(self, operations: Operations, label: String) {
        while let Some(batch) = self.next_batch(&label) {
            // A task of its own, so that a panic does not leave the queue without a worker.
            let (operations, label) = (operations.clone(), label.clone());
            let _ = tokio::spawn(async move { operations.finish_batch(&label, batch).await }.in_current_span()).await;
        }
    }

    /// Takes edits of the user who has waited longest, or removes an empty queue.
    fn next_batch(&self, label: &str) -> Option<Vec<Job>> {
        let mut queues = self.0.lock();
        let queue = queues.get_mut(label)?;
        let Some(requester) = queue.front().map(|first| first.user.requester()) else {
            queues.remove(label);
            return None;
        };
        let mut batch = Vec::new();
        for job in std::mem::take(queue) {
            if batch.len() < MAX_BATCH && job.user.requester() == requester {
                batch.push(job);
            } else {
                queue.push_back(job);
            }
        }
        Some(batch)
    }
}

impl Operations {
    async fn finish_batch(&self, label: &str, batch: Vec<Job>) {
        let mut pending = vec![batch];
        while let Some(mut jobs) = pending.pop() {
            let results: Vec<Result<Name, EditError>> = match self.commit_batch(label, &jobs).await {
                Ok((name, results)) => results.into_iter().map(|result| result.map(|()| name.clone())).collect(),
                // The quota, full peers or the check of a site may refuse only some of the edits.
                Err(error)
                    if jobs.len() > 1
                        && matches!(
                            error.code,
                            Code::OverQuota | Code::StorageFull | Code::Rejected | Code::InvalidArgument
                        ) =>
                {
                    let later = jobs.split_off(jobs.len() / 2);
                    pending.extend([later, jobs]);
                    continue;
                }
                Err(error) => vec![Err(error.into()); jobs.len()],
            };
            for (job, result) in jobs.into_iter().zip(results) {
                let _ = job.done.send(result);
            }
        }
    }

    async fn commit_batch(&self, label: &str, jobs: &[Job]) -> Result<(Name, Vec<Result<(), EditError>>)> {
        let requester = jobs.first().and_then(|job| job.user.requester());
        let change = async |change| self.cluster.change_name(requester.clone(), change, Privacy::Public).await;
        for _ in 0..ATTEMPTS {
            let name = change(NameChange::BeginEdit(label.to_owned())).await?;
            let stored = self.store_batch(&name, jobs).await;
            // Even an empty commit ends the turn of this gateway.
            let nothing = || CommitEdit { name: label.to_owned(), ..CommitEdit::default() };
            let commit = stored.as_ref().map_or_else(|_| nothing(), |stored| stored.commit.clone());
            let committed = change(NameChange::CommitEdit(commit)).await;

            let Stored { results, commit, held } = stored?;
            let Some(held) = held else { return Ok((name, results)) };
            let error = match committed {
                Ok(name) => {
                    held.keep();
                    return Ok((name, results));
                }
                Err(error) => error,
            };
            // The leader may have pinned the result. It refuses to unpin what the name needs.
            let unpin =
                UnpinCall { cid: commit.cid, requester: Some(holder(&name)), is_passing: true, ..Default::default() };
            let _ = self.cluster.unpin(unpin).await;
            if error.code == Code::OutcomeUnknown {
                held.keep();
            }
            if error.code != Code::Unavailable {
                return Err(error);
            }
        }
        Err(Error::unavailable(format!("nothing was changed, because the name {label} keeps changing; try again")))
    }

    async fn store_batch(&self, name: &Name, jobs: &[Job]) -> Result<Stored> {
        let slow = |_| Error::unavailable(format!("nothing was changed: the peers of {} are too slow", name.name));
        let stored = timeout(STORING_DEADLINE, self.apply_and_store(name, jobs)).await.map_err(slow)??;
        if name.site && stored.held.is_some() {
            let was_empty = name.versions.first().is_none_or(|version| version.is_empty);
            let request = PublishName {
                cid: stored.commit.cid.clone(),
                force: was_empty && stored.commit.is_empty,
                ..Default::default()
            };
            self.check_version(name, &request).await?;
        }
        Ok(stored)
    }

    async fn apply_and_store(&self, name: &Name, jobs: &[Job]) -> Result<Stored> {
        let root = optional_cid(current(name))?;
        let shape = name.versions.first().and_then(|version| version.shape.clone());
        let shape = shape.or_else(|| jobs.iter().find_map(|job| job.shape.clone()).filter(|_| root.is_none()));
        let carried = jobs.iter().flat_map(|job| &job.blocks);
        let new = carried.map(|block| (block.cid, Verified::unchanged(block.cid, block.data.clone()))).collect();
        let source = StoredBlocks { new: Arc::new(new), ..self.stored_blocks() };
        let mut editor =
            Editor::new(self.recent_blocks.below(root, source), format(name, shape.as_ref())?, root).await?;

        let mut commit = CommitEdit { name: name.name.clone(), only_removes: true, ..CommitEdit::default() };
        let mut may_be_empty = name.versions.first().is_none_or(|version| version.is_empty);
        let mut results = Vec::new();
        let mut blocks = Vec::new();
        for job in jobs {
            let applied = editor.apply(&job.changes).await;
            if let Ok(effect) = applied {
                let removes = |change: &Change| matches!(change, Change::Remove { .. });
                commit.destroys |= effect == Effect::Destroys;
                commit.only_removes &=
                    job.changes.iter().all(|one| removes(one) || matches!(one, Change::Expect { .. }));
                commit.linked_bytes = commit.linked_bytes.saturating_add(job.linked_bytes);
                may_be_empty |= job.changes.iter().any(removes);
                blocks.extend_from_slice(&job.blocks);
            }
            results.push(applied.map(drop));
        }
        let Edited { root: result, blocks: folder_blocks } = editor.finish().await?;
        blocks.extend(folder_blocks);
        if Some(result.cid) == root || results.iter().all(Result::is_err) {
            return Ok(Stored { results, commit, held: None });
        }

        let written_bytes = blocks.iter().map(|block| block.data.len() as u64).sum();
        let blocks = &blocks;
        let adds_files = commit.linked_bytes > 0 || jobs.iter().any(|job| !job.blocks.is_empty());
        let held = match self.store_on_available(name, blocks, result.cid).await {
            // Full peers get no uploads, but removing files is how a user makes room on them.
            Err(error) if !adds_files && matches!(error.code, Code::StorageFull | Code::Unavailable) => {
                let Some(holders) = Destinations::holders_of(&self.uploads, &self.cluster, name).await? else {
                    return Err(error);
                };
                holders.edit(blocks.clone(), result.cid).await.map_err(|_| error)?
            }
            held => held?,
        };
        self.recent_blocks.replace(root, result.cid, blocks);
        let commit = CommitEdit {
            edited: current(name).to_vec(),
            cid: result.cid.to_bytes(),
            revision: name.revision,
            complete: peers_to_bytes(&held.complete()),
            written_bytes,
            is_empty: may_be_empty && self.has_no_files(result.cid).await,
            was_private: name.private,
            shape,
            ..commit
        };
        Ok(Stored { results, commit, held: Some(held) })
    }

    async fn store_on_available(&self, name: &Name, blocks: &[Block], root: Cid) -> Result<Held> {
        let store = |destinations: Destinations| async move { destinations.edit(blocks.to_vec(), root).await };
        Destinations::of(&self.uploads, &self.cluster, name).await?.with(&self.cluster, name, store).await
    }
}

/// How folder blocks are written: as in the last `publish`, or else like the root.
pub(super) fn format(name: &Name, shape: Option<&Shape>) -> Result<CidFormat> {
    let usual = Profile::V1Of2025.format();
    Ok(match (shape, optional_cid(current(name))?) {
        (Some(shape), _) => Profile::parse(&shape.profile)?.format(),
        (None, Some(root)) if root.version() == CidFormat::V0.version => CidFormat::V0,
        (None, Some(root)) if !ipfs_unixfs::is_identity(&root) => {
            CidFormat { hash: HashFunction::of_hash(root.hash()).unwrap_or(usual.hash), ..usual }
        }
        (None, None) if is_tree(&name.name) => CidFormat::V0,
        (None, Some(_) | None) => usual,
    })
}
