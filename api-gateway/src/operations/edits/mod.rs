//! Edits: changes some entries of the folder to which a name points. All ways to change files lead here.
//!
//! [`linking`] first brings the content that an edit links to the peers of the name. The edit then joins the queue of its
//! name, from which [`batch`] commits many edits together.

mod batch;
mod linking;
mod request;

use std::collections::BTreeSet;

use ipfs_unixfs::Verified;
use ipfs_unixfs::content::BlockSource;
use ipfs_unixfs::edit::{self, Change};
use pinfold_common::model::names;
use pinfold_common::model::pin::Privacy;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::api::EditRequest;

use pinfold_proto::consensus::change_name_call::Change as NameChange;
use pinfold_proto::types::configure_name::Existence;
use pinfold_proto::types::{ConfigureName, Name, Shape};
use tracing::Instrument as _;

pub(super) use self::batch::Queues;
use super::{Operations, audit, privacy};
use crate::auth::User;

/// One edit.
pub struct Edit {
    pub name: String,
    /// The size in a [`Change::Put`] is ignored.
    pub changes: Vec<Change>,
    pub creates_name: bool,
    /// Whether private content may be put into a public name, and whether a created name is public.
    pub is_public: bool,
}

impl Edit {
    fn linked_cids(&self) -> BTreeSet<Cid> {
        let target = |change: &Change| if let Change::Put { target, .. } = change { Some(target.cid) } else { None };
        self.changes.iter().filter_map(target).collect()
    }
}

/// Reads the blocks that the peers have, and neither waits for a pin nor asks outside.
#[derive(Clone)]
struct StoredBlocks(std::sync::Arc<dyn super::add::Target>);

impl BlockSource for StoredBlocks {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        self.0.read_blocks(cids).await
    }
}

impl Operations {
    /// Returns the name after the edit, which may include later edits.
    pub async fn edit(&self, user: &User, request: EditRequest) -> Result<Name> {
        user.require_publisher(&request.name)?;
        let edit = request::parse(request)?;
        names::check_name(&edit.name)?;
        edit::check(&edit.changes)?;

        // A client that disconnects must not leave the pins with which content was fetched.
        let (operations, user) = (self.clone(), user.clone());
        let editing = async move {
            let (label, linked) = (edit.name.clone(), edit.linked_cids());
            let edited = operations.run_edit(&user, edit).await;
            if !edited.as_ref().is_err_and(|error| error.code.is_retryable()) {
                operations.end_uploads_for(&user, linked).await;
            }
            audit::record(&user, "edit", &label, &edited);
            let viewer = user.viewer();
            let name = edited.map_err(|error| privacy::error(&viewer, error))?;
            Ok(privacy::name(&viewer, name).unwrap_or_default())
        };
        tokio::spawn(editing.in_current_span()).await.map_err(|error| Error::internal(format!("edit: {error}")))?
    }

    async fn run_edit(&self, user: &User, mut edit: Edit) -> Result<Name> {
        let shape = if edit.creates_name { self.create_folder_name(user, &edit).await? } else { None };
        if edit.changes.is_empty() && shape.is_none() {
            return self.rehearse_edit(user, &edit.name).await;
        }
        let links = self.link(user, &mut edit).await?;
        let linked_bytes = links.iter().map(|link| link.bytes).fold(0, u64::saturating_add);
        self.edits.submit(self, user, edit, linked_bytes, shape).await
    }

    /// Returns the options of a name that has been created.
    async fn create_folder_name(&self, user: &User, edit: &Edit) -> Result<Option<Shape>> {
        // Nothing is created in a cluster that cannot edit it.
        match self.rehearse_edit(user, &edit.name).await {
            Err(error) if error.code == Code::NotFound => {}
            existing => return existing.map(|_| None),
        }
        let request = ConfigureName {
            name: edit.name.clone(),
            existence: Existence::MustBeNew.into(),
            private: Some(!edit.is_public),
            ..ConfigureName::default()
        };
        match self.configure_name(user, request).await {
            // Another request may have created it at the same time.
            Err(error) => self.rehearse_edit(user, &edit.name).await.map(|_| None).map_err(|_| error),
            Ok(_) => Ok(Some(Shape { profile: "unixfs-v1-2025".to_owned(), preserve_mtime: true, ..Shape::default() })),
        }
    }

    /// Fails unless the user can edit the name now.
    async fn rehearse_edit(&self, user: &User, label: &str) -> Result<Name> {
        self.cluster.rehearse_name(user.requester(), NameChange::BeginEdit(label.to_owned()), Privacy::Public).await
    }

    fn stored_blocks(&self) -> StoredBlocks {
        StoredBlocks(self.uploads.target.clone())
    }
}
