//! The service `Outside` lets the IPFS proxy of this peer reach the IPFS network.

use std::sync::Arc;

use futures::stream::{self, BoxStream, StreamExt as _};
use ipfs_gateway::AnyBlockSource;
use ipfs_node::{Caching, EmbeddedNode, Reach};
use ipfs_unixfs::Verified;
use ipfs_unixfs::content::BlockSource as _;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::memory::MemoryLimit;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::connector::outside_server::Outside;
use pinfold_proto::connector::{BlockReply, ReadCall, ResolveNameCall, ResolveNameReply};
use pinfold_transfer::MAX_CIDS;
use tonic::{Request, Response, Status};

use super::Shared;
use crate::names;
use crate::privacy;

pub(super) struct OutsideService {
    pub shared: Arc<Shared>,
    /// Limits the memory for the blocks of all calls.
    pub memory: MemoryLimit,
}

impl OutsideService {
    fn node(&self) -> Result<&EmbeddedNode> {
        self.shared
            .node
            .embedded()
            .ok_or_else(|| Error::unavailable("the embedded node does not run; see `ctl health`"))
    }
}

#[tonic::async_trait]
impl Outside for OutsideService {
    type ReadStream = BoxStream<'static, Result<BlockReply, Status>>;

    async fn read(&self, request: Request<ReadCall>) -> Result<Response<Self::ReadStream>, Status> {
        let ReadCall { cids, root, paths, offline, fills_cache } = request.into_inner();
        if !(1..=MAX_CIDS).contains(&cids.len()) {
            return Err(Error::invalid(format!("cids: 1 to {MAX_CIDS} are allowed")).into());
        }
        let cids = cids.iter().map(|cid| cid_from_bytes(cid)).collect::<Result<Vec<Cid>>>()?;
        let denylist = &self.shared.denylist;
        paths.iter().try_for_each(|path| denylist.check_content_path(path))?;

        let root = cid_from_bytes(&root)?;
        let stays_home = offline || privacy::is_private(&self.shared.tracker, &root).await?;
        let reach = if stays_home { Reach::Cluster } else { Reach::UNLIMITED };
        let caching = if fills_cache { Caching::ReadAndFill } else { Caching::Read };
        let displaced = Shutdown::new();
        let source = self.node()?.blocks(root, reach, self.memory.reader(displaced.clone()));
        let allowed = denylist.filter(AnyBlockSource::new(source.for_member().with_caching(caching)));
        let too_many = || Error::new(Code::Exhausted, "too much content is being read; try again");
        let blocks = displaced.race(allowed.blocks(cids)).await.ok_or_else(too_many)??;

        let reply =
            |block: Verified| Ok(BlockReply { cid: block.cid().to_bytes(), found: true, data: block.into_data() });
        Ok(Response::new(stream::iter(blocks).map(reply).boxed()))
    }

    async fn resolve_name(&self, request: Request<ResolveNameCall>) -> Result<Response<ResolveNameReply>, Status> {
        let ResolveNameCall { name, one_step, fresh } = request.into_inner();
        let resolver = if fresh { self.shared.resolver.as_ref() } else { &self.shared.caching_resolver };
        let path = if one_step {
            resolver.value_of(&name).await.map_err(names::error_of)?
        } else {
            names::look_up(resolver, &format!("/ipns/{name}")).await?.path
        };
        Ok(Response::new(ResolveNameReply { path }))
    }
}
