//! Edits: changes some entries of the folder to which a name points. All ways to change files lead here.
//!
//! [`linking`] first brings the content that an edit links to the peers of the name, if [`consent`] allows it. The edit
//! then joins the queue of its name, from which [`batch`] commits many edits together. [`files`] makes an edit out of the
//! bytes of a file, and [`recent`] saves reads.

mod batch;
mod consent;
mod files;
mod linking;
mod recent;
mod request;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use ipfs_unixfs::content::{BlockSource, ReadError};
use ipfs_unixfs::edit::{self, Change, EditError, Editor};
use ipfs_unixfs::{Block, Profile, Verified};
use pinfold_common::model::names;
use pinfold_common::model::pin::Privacy;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::api::EditRequest;
use pinfold_proto::consensus::change_name_call::Change as NameChange;
use pinfold_proto::types::configure_name::Existence;
use pinfold_proto::types::{ConfigureName, Name, Shape};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

pub(super) use self::batch::Queues;
pub use self::files::NewFile;
pub(super) use self::recent::RecentBlocks;
use super::{Operations, audit, privacy};
use crate::auth::User;

/// One edit.
#[derive(Default)]
pub struct Edit {
    pub name: String,
    /// The size in a [`Change::Put`] is ignored, unless its content is in `blocks`.
    pub changes: Vec<Change>,
    pub creates_name: bool,
    /// Whether private content may be put into a public name, and whether a created name is public.
    pub is_public: bool,
    /// Whether the same request has added the linked content. All entries are public then, unless the root is private.
    follows_add: bool,
    /// All blocks of small files, which are stored together with the folder blocks.
    blocks: Vec<Block>,
}

impl Edit {
    pub fn of(name: &str, changes: Vec<Change>) -> Edit {
        Edit { name: name.to_owned(), changes, ..Edit::default() }
    }

    /// For content whose bytes have come with the request. It has the privacy of the name, whoever else keeps the same.
    pub fn of_sent(name: &str, changes: Vec<Change>) -> Edit {
        Edit { is_public: true, ..Edit::of(name, changes) }
    }

    pub fn of_added(name: &str, changes: Vec<Change>) -> Edit {
        Edit { follows_add: true, ..Edit::of(name, changes) }
    }

    /// Makes a private name that keeps times, unless it exists.
    pub fn creating(name: &str) -> Edit {
        Edit { creates_name: true, ..Edit::of(name, Vec::new()) }
    }

    fn linked_cids(&self) -> BTreeSet<Cid> {
        let target = |change: &Change| if let Change::Put { target, .. } = change { Some(target.cid) } else { None };
        let is_linked = |cid: &Cid| self.blocks.iter().all(|block| block.cid != *cid);
        self.changes.iter().filter_map(target).filter(is_linked).collect()
    }
}

/// Reads the blocks that the peers have, and neither waits for a pin nor asks outside.
#[derive(Clone)]
struct StoredBlocks {
    target: Arc<dyn super::add::Target>,
    /// Blocks that are not stored yet.
    new: Arc<HashMap<Cid, Verified>>,
}

impl BlockSource for StoredBlocks {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        match cids.first().and_then(|first| self.new.get(first).cloned().or_else(|| Verified::empty(first))) {
            Some(block) => Ok(vec![block]),
            None => self.target.read_blocks(cids).await,
        }
    }
}

impl Operations {
    pub async fn edit_by_request(&self, user: &User, mut request: EditRequest) -> Result<Name> {
        if request.is_own_tree {
            request.name = self.tree_to_edit(user).await?.name.name;
        }
        user.require_publisher(&request.name)?;
        Ok(self.edit(user, request::parse(request)?).await?)
    }

    /// Returns the name after the edit, which may include later edits. Failures that do not concern a path are
    /// [`EditError::Read`].
    pub async fn edit(&self, user: &User, edit: Edit) -> Result<Name, EditError> {
        user.require_publisher(&edit.name)?;
        names::check_name(&edit.name)?;
        edit::check(&edit.changes)?;

        // A client that disconnects ends the fetching, but must not leave the pins for it.
        let abandoned = CancellationToken::new();
        let _waiting = abandoned.clone().drop_guard();
        let (operations, user) = (self.clone(), user.clone());
        let editing = async move {
            let (label, linked) = (edit.name.clone(), edit.linked_cids());
            let edited = operations.run_edit(&user, edit, &abandoned).await;
            let outcome = edited.as_ref().map(drop).map_err(|error| Error::from(error.clone()));
            if !outcome.as_ref().is_err_and(|error| error.code.is_retryable()) {
                operations.end_uploads_for(&user, linked).await;
            }
            audit::record(&user, "edit", &label, &outcome);
            let viewer = user.viewer();
            match edited {
                Ok(name) => Ok(privacy::name(&viewer, name).unwrap_or_default()),
                Err(EditError::Read(ReadError::Source(error))) => Err(privacy::error(&viewer, error).into()),
                Err(error) => Err(error),
            }
        };
        tokio::spawn(editing.in_current_span()).await.map_err(|error| Error::internal(format!("edit: {error}")))?
    }

    async fn run_edit(&self, user: &User, mut edit: Edit, abandoned: &CancellationToken) -> Result<Name, EditError> {
        // Listing the keys has not decided the privacy of the default key, so its first edit treats the name as new.
        let is_new = edit.creates_name || (!edit.changes.is_empty() && self.is_only_listed(user, &edit.name).await?);
        if is_new && !edit.creates_name {
            self.check_first_changes(&edit.changes).await?;
        }
        let shape = if is_new { self.create_folder_name(user, &edit).await? } else { None };
        if edit.changes.is_empty() && shape.is_none() {
            return Ok(self.rehearse_edit(user, &edit.name).await?);
        }
        let links = self.link(user, &mut edit, abandoned).await?;
        let linked_bytes = links.iter().map(|link| link.bytes).fold(0, u64::saturating_add);
        self.edits.submit(self, user, edit, linked_bytes, shape).await
    }

    /// Fails with the reason unless the user can edit the name now.
    pub async fn check_editable(&self, user: &User, label: &str) -> Result<()> {
        user.require_publisher(label)?;
        self.rehearse_edit(user, label).await.map(drop).map_err(|error| privacy::error(&user.viewer(), error))
    }

    async fn is_only_listed(&self, user: &User, label: &str) -> Result<bool> {
        // The label spares all other names a call to the leader.
        Ok(label.starts_with(names::key::DEFAULT) && self.rehearse_edit(user, label).await?.is_only_listed)
    }

    /// Fails if the paths of these changes do not fit an empty folder. Such an edit must not decide the privacy of a name.
    async fn check_first_changes(&self, changes: &[Change]) -> Result<(), EditError> {
        let mut editor = Editor::new(self.stored_blocks(), Profile::V1Of2025.format(), None).await?;
        match editor.apply(changes).await {
            // The peers may not have the linked content yet.
            Ok(_) | Err(EditError::Read(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the options of a name that has been created.
    async fn create_folder_name(&self, user: &User, edit: &Edit) -> Result<Option<Shape>> {
        // Nothing is created in a cluster that cannot edit it.
        let existence = match self.rehearse_edit(user, &edit.name).await {
            Err(error) if error.code == Code::NotFound => Existence::MustBeNew,
            Ok(name) if name.is_only_listed => Existence::MustExist,
            existing => return existing.map(|_| None),
        };
        let request = ConfigureName {
            name: edit.name.clone(),
            existence: existence.into(),
            private: Some(!(edit.creates_name && edit.is_public)),
            ..ConfigureName::default()
        };
        match self.configure_name(user, request).await {
            // Another request may have created it at the same time.
            Err(error) => match self.rehearse_edit(user, &edit.name).await {
                Ok(name) if !name.is_only_listed => Ok(None),
                Ok(_) | Err(_) => Err(error),
            },
            Ok(_) => Ok(Some(Shape { profile: "unixfs-v1-2025".to_owned(), preserve_mtime: true, ..Shape::default() })),
        }
    }

    /// Fails unless the user can edit the name now.
    async fn rehearse_edit(&self, user: &User, label: &str) -> Result<Name> {
        self.cluster.rehearse_name(user.requester(), NameChange::BeginEdit(label.to_owned()), Privacy::Public).await
    }

    fn stored_blocks(&self) -> StoredBlocks {
        StoredBlocks { target: self.uploads.target.clone(), new: Arc::default() }
    }
}
