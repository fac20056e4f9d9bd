//! Implements the gRPC service `pinfold.api.v1.Content`.

use futures::StreamExt as _;
use futures::stream::BoxStream;
use pinfold_common::{Cid, Error, Result, ids};
use pinfold_proto::api::{self, content_server};
use pinfold_proto::types;
use tonic::{Request, Response, Status};

use super::user_of;
use crate::operations::Operations;

/// Maximum number of CIDs per request.
const MAX_CIDS: usize = 256;

pub struct ContentApi(pub Operations);

#[tonic::async_trait]
impl content_server::Content for ContentApi {
    type ReadBlocksStream = BoxStream<'static, Result<api::ReadBlocksReply, Status>>;

    async fn read_blocks(
        &self,
        request: Request<api::ReadBlocksRequest>,
    ) -> Result<Response<Self::ReadBlocksStream>, Status> {
        let user = user_of(&request)?;
        let api::ReadBlocksRequest { cids, first_peer, root } = request.into_inner();
        if !(1..=MAX_CIDS).contains(&cids.len()) {
            let message = format!("cids: {} given, but 1 to {MAX_CIDS} are allowed", cids.len());
            return Err(Error::invalid(message).into());
        }
        let cids = cids.iter().map(|cid| ids::cid_from_bytes(cid)).collect::<Result<Vec<Cid>>>()?;
        let first_peer = match first_peer.as_slice() {
            [] => None,
            peer => Some(ids::peer_from_bytes(peer).map_err(|error| error.context("first_peer"))?),
        };
        let root = ids::optional_cid(&root).map_err(|error| error.context("root"))?;
        let blocks = self.0.read_blocks(&user, cids, first_peer, root).await?.map(|found| {
            let (peer, block) = found?;
            let peer = peer.map(|peer| peer.to_bytes()).unwrap_or_default();
            Ok(api::ReadBlocksReply { cid: block.cid().to_bytes(), peer, data: block.into_data() })
        });
        Ok(Response::new(blocks.boxed()))
    }

    async fn create_download_link(
        &self,
        request: Request<api::CreateDownloadLinkRequest>,
    ) -> Result<Response<api::DownloadLink>, Status> {
        Ok(Response::new(self.0.create_download_link(&user_of(&request)?, request.into_inner()).await?))
    }

    async fn end_links(&self, request: Request<api::EndLinksRequest>) -> Result<Response<api::EndLinksReply>, Status> {
        self.0.end_links(&user_of(&request)?, request.into_inner().user).await?;
        Ok(Response::new(api::EndLinksReply {}))
    }

    async fn find_providers(
        &self,
        request: Request<api::FindProvidersRequest>,
    ) -> Result<Response<types::Providers>, Status> {
        let user = user_of(&request)?;
        let cid = ids::cid_from_bytes(&request.into_inner().cid)?;
        Ok(Response::new(self.0.find_providers(&user, &cid, true).await?))
    }
}
