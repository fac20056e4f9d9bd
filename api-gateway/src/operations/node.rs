//! The repositories of the IPFS nodes, the connections of this peer's node, and the RPC API of its Kubo node.

use std::future::ready;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use pinfold_common::rpc::channel::{call, explain_call};
use pinfold_common::{Error, Result};
use pinfold_proto::connector::forward_call::Part as CallPart;
use pinfold_proto::connector::forward_reply::Part as ReplyPart;
use pinfold_proto::connector::{
    DialCall, ForwardCall, ForwardHead, ForwardReplyHead, NodeStatusCall, SwarmCall, SwarmReply,
};

use super::{Operations, Permission, audit};
use crate::auth::User;
use crate::cluster::fanout::{self, RepoStat};
use crate::cluster::{READ_DEADLINE, RESOLVE_DEADLINE};

/// The body of a forwarded request or response.
pub type Data = BoxStream<'static, Result<bytes::Bytes>>;

impl Operations {
    /// Returns the total size of the repositories of all peers.
    pub async fn repo_stat(&self, user: &User) -> Result<RepoStat> {
        user.require(Permission::Read)?;
        fanout::repo_stat(&self.cluster).await
    }

    /// Fails unless this peer's node works.
    pub async fn check_node(&self, user: &User) -> Result<()> {
        user.require(Permission::Read)?;
        let status = call("check the IPFS node", READ_DEADLINE, self.cluster.node().status(NodeStatusCall {})).await?;
        if status.ready { Ok(()) } else { Err(Error::unavailable(status.not_ready_reason)) }
    }

    pub async fn swarm(&self, user: &User, request: SwarmCall) -> Result<SwarmReply> {
        user.require(Permission::Read)?;
        call("list the connections", READ_DEADLINE, self.cluster.node().swarm(request)).await
    }

    /// Only administrators may make the node dial, because it accepts private addresses from them.
    pub async fn dial(&self, user: &User, addresses: Vec<String>) -> Result<()> {
        user.require(Permission::Admin)?;
        audit::started(user, "connect the IPFS node", &addresses.join(" "));
        call("connect", RESOLVE_DEADLINE, self.cluster.node().dial(DialCall { addresses })).await?;
        Ok(())
    }

    /// Forwards a call to the RPC API of this peer's Kubo node, if the user has `permission`. ipfs-connector applies
    /// the timeouts.
    pub async fn forward(
        &self,
        user: &User,
        permission: Permission,
        head: ForwardHead,
        body: Data,
    ) -> Result<(ForwardReplyHead, Data)> {
        const WHAT: &str = "forward the call to the IPFS node";
        user.require(permission)?;
        if permission == Permission::Admin {
            audit::started(user, "call Kubo", &head.command);
        }
        let failed = |status| explain_call(WHAT, status);
        let mut replies =
            self.cluster.streams().node().forward(messages(head, body)).await.map_err(failed)?.into_inner();
        let Some(ReplyPart::Head(head)) = replies.message().await.map_err(failed)?.and_then(|reply| reply.part) else {
            return Err(Error::internal(format!("{WHAT}: the reply of ipfs-connector does not begin with a status")));
        };
        let data = replies.map(move |reply| match reply.map_err(failed)?.part {
            Some(ReplyPart::Data(data)) => Ok(data),
            Some(ReplyPart::Head(_)) | None => Err(Error::internal(format!("{WHAT}: an unexpected reply"))),
        });
        Ok((head, data.boxed()))
    }
}

/// The messages that forward a call. This is a named type, because the compiler cannot prove that a future with a boxed
/// stream is `Send`.
struct Messages(BoxStream<'static, ForwardCall>);

impl Stream for Messages {
    type Item = ForwardCall;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ForwardCall>> {
        self.0.poll_next_unpin(context)
    }
}

/// Creates the messages that forward a call. If reading the body fails, the final message `End` is missing, so that
/// Kubo does not process an incomplete body.
fn messages(head: ForwardHead, body: Data) -> Messages {
    let has_body = !head.content_type.is_empty();
    let body = body.map_ok(CallPart::Data).chain(stream::iter([Ok(CallPart::End(true))]));
    let body = body.take_while(move |part| ready(has_body && part.is_ok()));
    let parts = stream::iter([Ok(CallPart::Head(head))]).chain(body);
    Messages(parts.filter_map(|part| ready(part.ok().map(|part| ForwardCall { part: Some(part) }))).boxed())
}
