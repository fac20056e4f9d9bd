//! The service `Node` gives this peer's other services access to the IPFS node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::{self, BoxStream};
use ipfs_network::swarm::{Connection, Traffic, identify};
use ipfs_network::{Mode, Network};
use ipfs_node::Reach;
use pinfold_common::Error;
use pinfold_common::address::parse_multiaddr;
use pinfold_common::ids::parse_cid;
use pinfold_common::ids::{MAX_PATH_BYTES, cid_from_bytes, shorten};
use pinfold_proto::connector::node_server::Node;
use pinfold_proto::connector::{
    DialCall, DialReply, FindProvidersCall, ForwardCall, ForwardReply, ForwardReplyHead, NewDiskCall, NewDiskReply,
    NodeIdentity, NodeStatusCall, NodeStatusReply, ResolveCall, ResolveReply, SwarmCall, SwarmConnection, SwarmReply,
    forward_call, forward_reply,
};
use pinfold_proto::types::{KeyValue, NetworkStep, NetworkTrialCall, Providers, Resolution};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::Shared;
use crate::error::ConnectorError;
use crate::network::trial::Trial;
use crate::node::{ForwardedCall, NodeError};
use crate::privacy;
use crate::providers;

const MAX_DIALED_ADDRESSES: usize = 32;
const IDENTIFY_DEADLINE: Duration = Duration::from_secs(2);

pub(super) struct NodeService(pub Arc<Shared>);

impl NodeService {
    fn network(&self) -> Option<&Network> {
        self.0.node.embedded()?.network()
    }
}

#[tonic::async_trait]
impl Node for NodeService {
    type ForwardStream = BoxStream<'static, Result<ForwardReply, Status>>;
    type TryNetworkStream = BoxStream<'static, Result<NetworkStep, Status>>;

    /// Returns the result of the last health probe, without a call to the node.
    async fn status(&self, _: Request<NodeStatusCall>) -> Result<Response<NodeStatusReply>, Status> {
        let state = self.0.health.current();
        let ipfs = state.to_proto();
        Ok(Response::new(NodeStatusReply {
            ready: state.is_up(),
            not_ready_reason: ipfs.error.clone(),
            ipfs: Some(ipfs),
            backend: self.0.node.name().to_owned(),
        }))
    }

    async fn resolve(&self, request: Request<ResolveCall>) -> Result<Response<ResolveReply>, Status> {
        let path = request.into_inner().path;
        if path.is_empty() || path.len() > MAX_PATH_BYTES {
            let what = format!("path {:?}: must have 1 to {MAX_PATH_BYTES} bytes", shorten(&path));
            return Err(ConnectorError::Invalid(what).into());
        }
        let root = path.split('/').take(3).find_map(|segment| parse_cid(segment).ok());
        let resolved = match self.0.node.embedded().zip(root) {
            Some((node, root)) if privacy::is_private(&self.0.tracker, &root).await? => {
                node.resolve_within(&path, Reach::Cluster).await
            }
            Some(_) | None => self.0.node.resolve(&path).await,
        };
        Ok(Response::new(ResolveReply { cid: resolved.map_err(ConnectorError::from)?.to_bytes() }))
    }

    async fn look_up(&self, request: Request<ResolveCall>) -> Result<Response<Resolution>, Status> {
        Ok(Response::new(crate::names::look_up(&self.0.resolver, &request.into_inner().path).await?))
    }

    async fn find_providers(&self, request: Request<FindProvidersCall>) -> Result<Response<Providers>, Status> {
        let FindProvidersCall { cid: key, discreet } = request.into_inner();
        let cid = cid_from_bytes(&key)?;
        let is_secret = discreet && !self.0.tracker.store.get(&[key.into()]).await?.is_empty();
        let network = self.network().filter(|network| !is_secret || network.config().mode == Mode::Public);
        Ok(Response::new(providers::find(self.0.routers.as_ref(), network, &cid).await))
    }

    async fn swarm(&self, request: Request<SwarmCall>) -> Result<Response<SwarmReply>, Status> {
        let Some(swarm) = self.network().map(Network::swarm) else { return Ok(Response::new(SwarmReply::default())) };
        let identifies = request.get_ref().identifies;
        let connections = join_all(swarm.connections().into_iter().map(|one| describe(one, identifies))).await;
        let Traffic { received, sent } = &*swarm.traffic;
        Ok(Response::new(SwarmReply {
            connections,
            protocols: Network::PROTOCOLS.map(str::to_owned).to_vec(),
            received_bytes: received.total(),
            sent_bytes: sent.total(),
            received_per_second: received.per_second(),
            sent_per_second: sent.per_second(),
        }))
    }

    async fn try_network(
        &self,
        request: Request<NetworkTrialCall>,
    ) -> Result<Response<Self::TryNetworkStream>, Status> {
        let Some(node) = self.0.node.embedded().cloned() else {
            return Err(
                Error::rejected("this peer uses Kubo, which has its own connections; try `ipfs swarm peers`").into()
            );
        };
        let cid =
            Some(&request.get_ref().cid).filter(|cid| !cid.is_empty()).map(|cid| cid_from_bytes(cid)).transpose()?;
        if cid
            .is_some_and(|cid| ipfs_unixfs::inline_data(&cid).is_some() || ipfs_unixfs::Verified::empty(&cid).is_some())
        {
            return Err(Error::invalid("no node has to be asked for the block of this CID; choose another one").into());
        }
        let (steps, ended) = mpsc::channel(1);
        let trial = Trial { node, routers: self.0.routers.clone(), cid, steps };
        // The trial is part of the stream, so it ends with the call.
        let running = stream::once(async move { trial.run().await });
        let failure = running.filter_map(async |outcome| outcome.err().map(|error| Err(error.into())));
        Ok(Response::new(stream::select(ReceiverStream::new(ended).map(Ok), failure).boxed()))
    }

    async fn dial(&self, request: Request<DialCall>) -> Result<Response<DialReply>, Status> {
        let texts = request.into_inner().addresses;
        if !self.0.node.capabilities().dials_peers {
            return Err(Error::rejected("the embedded node uses no libp2p; set ipfs.embedded.network to fetch").into());
        }
        if texts.len() > MAX_DIALED_ADDRESSES {
            let why = format!("{} addresses given, at most {MAX_DIALED_ADDRESSES} allowed", texts.len());
            return Err(Error::invalid(why).into());
        }
        let addresses: Vec<_> = texts.iter().map(|text| parse_multiaddr(text)).collect::<Result<_, _>>()?;
        self.0.node.swarm_connect(&addresses).await.map_err(ConnectorError::from)?;
        Ok(Response::new(DialReply {}))
    }

    async fn new_disk(&self, request: Request<NewDiskCall>) -> Result<Response<NewDiskReply>, Status> {
        let NewDiskCall { folder, is_local } = request.into_inner();
        let Some((data_folder, layout)) = self.0.data_folder.as_ref().zip(self.0.layout.as_ref()) else {
            return Ok(Response::new(NewDiskReply::default()));
        };
        if let Some(node) = self.0.node.embedded()
            && layout.replace(node, &folder, is_local).await?
        {
            let effect = format!("the peer stores blocks in {folder} again, and has given up the old disk");
            return Ok(Response::new(NewDiskReply { was_absent: true, effect }));
        }
        let has_disks = layout.disks().iter().any(|disk| *disk != layout.index());
        let unmounted = data_folder.empty_mount_point().filter(|_| data_folder.is_meant_by(&folder));
        let effect = match unmounted.as_deref().map(Path::display) {
            Some(point) if has_disks => {
                let advice = "mount the new disk there, or choose another folder with `ctl disks move-index --force`";
                return Err(pinfold_common::Error::rejected(format!("{point} is not mounted; {advice}")).into());
            }
            None if has_disks => format!("the peer rebuilds its index in {folder} from its disks"),
            // A peer with one disk may go on without it.
            Some(point) => format!(
                "the peer begins a new block store in {folder}, and refills it from the other peers\n\
                 Warning: {point} is not mounted, so this fills the file system around it"
            ),
            None => String::new(),
        };
        Ok(Response::new(NewDiskReply { was_absent: data_folder.accept_new_disk(&folder)?, effect }))
    }

    async fn forward(&self, request: Request<Streaming<ForwardCall>>) -> Result<Response<Self::ForwardStream>, Status> {
        let mut parts = request.into_inner();
        let Some(forward_call::Part::Head(head)) = parts.message().await?.and_then(|first| first.part) else {
            return Err(ConnectorError::Invalid("the first message must contain the command".to_owned()).into());
        };
        let call = ForwardedCall {
            command: head.command,
            query: head.query,
            body: (!head.content_type.is_empty()).then(|| (head.content_type, body_of(parts))),
        };
        let reply = self.0.node.forward(call).await.map_err(ConnectorError::from)?;
        let headers = reply.headers.into_iter().map(|(key, value)| KeyValue { key, value }).collect();
        let head = forward_reply::Part::Head(ForwardReplyHead { status: reply.status.into(), headers });
        let data = reply.body.map(|data| data.map(forward_reply::Part::Data));
        let parts = stream::iter([Ok(head)]).chain(data);
        let messages = parts.map(|part| match part {
            Ok(part) => Ok(ForwardReply { part: Some(part) }),
            Err(error) => Err(ConnectorError::from(error).into()),
        });
        Ok(Response::new(messages.boxed()))
    }
}

async fn describe(connection: Arc<Connection>, identifies: bool) -> SwarmConnection {
    SwarmConnection {
        peer: connection.peer.to_bytes(),
        address: connection.address.to_string(),
        incoming: connection.is_incoming,
        identity: if identifies { identity_of(&connection).await } else { None },
    }
}

async fn identity_of(connection: &Connection) -> Option<NodeIdentity> {
    let introduction = tokio::time::timeout(IDENTIFY_DEADLINE, identify::ask(connection)).await.ok()?.ok()?;
    Some(NodeIdentity {
        agent: introduction.agent.clone(),
        protocols: introduction.protocols.clone(),
        addresses: introduction.addresses().map(|address| format!("{address}/p2p/{}", connection.peer)).collect(),
    })
}

/// The body of a forwarded call. It ends with an error if the last message is missing, because Kubo must not process
/// an incomplete body.
fn body_of(parts: Streaming<ForwardCall>) -> BoxStream<'static, Result<Bytes, NodeError>> {
    let incomplete = |why: &str| NodeError::Other(format!("the request is incomplete: {why}"));
    let body = stream::try_unfold(parts, move |mut parts| async move {
        match parts.message().await {
            Ok(Some(ForwardCall { part: Some(forward_call::Part::Data(data)) })) => Ok(Some((data, parts))),
            Ok(Some(ForwardCall { part: Some(forward_call::Part::End(_)) })) => Ok(None),
            Ok(Some(ForwardCall { part: Some(forward_call::Part::Head(_)) | None }) | None) => {
                Err(incomplete("it was cancelled"))
            }
            Err(status) => Err(incomplete(status.message())),
        }
    });
    body.boxed()
}
