//! Implements the gRPC service `pinfold.api.v1.Names`.

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::{Block, Verified};
use pinfold_common::ids::{cid_from_bytes, optional_cid};
use pinfold_common::rpc::channel::explain;
use pinfold_common::{Error, Result};
use pinfold_proto::api::{self, names_server};
use pinfold_proto::types::{ConfigureName, Name, PublishName};
use tonic::{Request, Response, Status, Streaming};
use tracing::Instrument as _;

use super::user_of;
use crate::operations::Operations;
use crate::operations::add::version::Piece;

/// Maximum time to wait for the next message of an upload.
const INPUT_DEADLINE: Duration = Duration::from_secs(300);

pub struct NamesApi(pub Operations);

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl names_server::Names for NamesApi {
    async fn list(&self, request: Request<api::ListNamesRequest>) -> Reply<api::ListNamesReply> {
        let user = user_of(&request)?;
        let names = if request.get_ref().with_trees {
            self.0.names_and_trees(&user).await?
        } else {
            self.0.names(&user).await?
        };
        Ok(Response::new(api::ListNamesReply { names }))
    }

    async fn get(&self, request: Request<api::NameRequest>) -> Reply<Name> {
        Ok(Response::new(self.0.name(&user_of(&request)?, &request.get_ref().name).await?))
    }

    async fn prepare(&self, request: Request<PublishName>) -> Reply<Name> {
        Ok(Response::new(self.0.prepare(&user_of(&request)?, request.get_ref()).await?))
    }

    async fn publish(&self, request: Request<PublishName>) -> Reply<Name> {
        Ok(Response::new(self.0.publish(&user_of(&request)?, request.into_inner()).await?))
    }

    async fn edit(&self, request: Request<api::EditRequest>) -> Reply<Name> {
        Ok(Response::new(self.0.edit_by_request(&user_of(&request)?, request.into_inner()).await?))
    }

    async fn upload(&self, request: Request<Streaming<api::UploadVersionRequest>>) -> Reply<Name> {
        let user = user_of(&request)?;
        let mut messages = request.into_inner();
        let mut first = next(&mut messages).await?.unwrap_or_default();
        let publish = first.publish.take().ok_or_else(|| Error::invalid("the first message must have `publish`"))?;
        let others = stream::try_unfold(messages, |mut messages| async {
            Ok(next(&mut messages).await?.map(|message| (message, messages)))
        });
        let pieces = stream::iter([Ok::<_, Error>(first)])
            .chain(others)
            .map_ok(|message| stream::iter(pieces(message)))
            .try_flatten();
        // A client that disconnects after its root must not leave a pin that the name does not list.
        let operations = self.0.clone();
        let uploading = async move { operations.upload_version(&user, publish, pieces.boxed()).await };
        let uploaded = tokio::spawn(uploading.in_current_span()).await;
        Ok(Response::new(uploaded.map_err(|error| Error::internal(format!("publish: {error}")))??))
    }

    async fn rollback(&self, request: Request<api::RollbackRequest>) -> Reply<Name> {
        let api::RollbackRequest { name, version } = request.get_ref();
        Ok(Response::new(self.0.roll_back(&user_of(&request)?, name, *version).await?))
    }

    async fn promote(&self, request: Request<api::PromoteRequest>) -> Reply<Name> {
        let api::PromoteRequest { name, cid, if_current } = request.get_ref();
        Ok(Response::new(self.0.promote(&user_of(&request)?, name, cid, if_current.clone()).await?))
    }

    async fn configure(&self, request: Request<ConfigureName>) -> Reply<Name> {
        Ok(Response::new(self.0.configure_name(&user_of(&request)?, request.into_inner()).await?))
    }

    async fn remove(&self, request: Request<api::NameRequest>) -> Reply<api::RemoveNameReply> {
        self.0.remove_name(&user_of(&request)?, &request.get_ref().name).await?;
        Ok(Response::new(api::RemoveNameReply {}))
    }

    async fn export_key(&self, request: Request<api::NameRequest>) -> Reply<api::NameKey> {
        let key = self.0.export_key(&user_of(&request)?, &request.get_ref().name).await?;
        Ok(Response::new(api::NameKey { key }))
    }
}

async fn next(messages: &mut Streaming<api::UploadVersionRequest>) -> Result<Option<api::UploadVersionRequest>> {
    let silent = |_| Error::unavailable(format!("the client sent nothing for {INPUT_DEADLINE:?}"));
    tokio::time::timeout(INPUT_DEADLINE, messages.message()).await.map_err(silent)?.map_err(explain)
}

fn pieces(message: api::UploadVersionRequest) -> impl Iterator<Item = Result<Piece>> {
    let block = |block: api::VersionBlock| {
        let cid = cid_from_bytes(&block.cid)?;
        let verified = Verified::check(cid, block.data).map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Piece::Block(Block { cid, data: verified.into_data() }))
    };
    let root = optional_cid(&message.root).transpose().map(|root| root.map(Piece::Root));
    message.blocks.into_iter().map(block).chain(root)
}
