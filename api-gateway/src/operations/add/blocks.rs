//! The use case of uploading ready blocks, and what all uploads do to find their predecessors.

use std::time::Duration;

use futures::Stream;
use pinfold_common::Result;
use pinfold_common::ids::peers_from_bytes;
use pinfold_proto::Permission;
use pinfold_proto::types::{Name, PublishName};
use tokio::sync::mpsc;

use super::offered::{self, Notice, Part};
use super::{AddParams, Done, shown};
use crate::auth::User;
use crate::operations::{Operations, audit};

/// Maximum time for which an upload looks for its predecessor.
const SEARCH_DEADLINE: Duration = Duration::from_secs(4);

pub struct BlockUpload {
    pub params: AddParams,
    /// Chosen by the client. Empty if the upload cannot be continued.
    pub key: Vec<u8>,
    pub publish: Option<PublishName>,
    /// Stands for the name of the pin, if there is none.
    pub folder_name: String,
}

pub enum Uploaded {
    Pinned(Box<Done>),
    Published(Box<Name>),
}

impl Operations {
    pub async fn upload_blocks(
        &self,
        user: &User,
        request: BlockUpload,
        parts: impl Stream<Item = Result<Part>> + Unpin,
        notices: mpsc::Sender<Notice>,
    ) -> Result<Uploaded> {
        let BlockUpload { params: asked, key, publish, folder_name } = request;
        let is_restore = !asked.saved.is_empty();
        match &publish {
            _ if is_restore => user.require(Permission::Admin)?,
            Some(publish) => user.require_publisher(&publish.name)?,
            None => drop(user.require_own(Permission::Pin)?),
        }
        let mut params = match &publish {
            Some(publish) => {
                let mut params = self.version_params(user, publish).await?;
                params.placing.expected_bytes = asked.placing.expected_bytes;
                params.description = asked.description;
                params
            }
            None => AddParams { request_key: user.own_key(asked.request_key.clone()), ..asked },
        };
        self.prefer_predecessor(user, &mut params, &folder_name).await;
        if !key.is_empty() {
            let own = [&user.name().len().to_be_bytes(), user.name().as_bytes(), &key].concat();
            params.upload_key = ring::digest::digest(&ring::digest::SHA256, &own).as_ref().to_vec();
        }

        let added = offered::receive(&self.upload_context(user), &params, parts, notices).await;
        let root = added.as_ref().map(|done| done.root.to_string()).unwrap_or_default();
        audit::record(user, if is_restore { "restore from a backup" } else { "add" }, &root, &added);
        let added = shown(user, added);
        match publish {
            Some(publish) => {
                self.publish_root(user, publish, &added?.root).await.map(Box::new).map(Uploaded::Published)
            }
            None => added.map(Box::new).map(Uploaded::Pinned),
        }
    }

    /// Sends an upload to the peers of the user's newest pin with the same name, because they have most of its blocks.
    pub(super) async fn prefer_predecessor(&self, user: &User, params: &mut AddParams, folder_name: &str) {
        let name = if params.pin.name.is_empty() { folder_name } else { &params.pin.name };
        if name.is_empty() || params.holder.is_some() || !params.placing.user_allocations.is_empty() {
            return;
        }
        let Ok(Ok(found)) = tokio::time::timeout(SEARCH_DEADLINE, self.own_pins(user, name, 1)).await else { return };
        if let Some(pin) = found.pins.first() {
            params.placing.preferred_peers = peers_from_bytes(&pin.allocations).unwrap_or_default();
            params.placing.present_bytes = pin.size_bytes;
        }
    }
}
