//! Changes and reads the pinset.

use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use pinfold_common::model::pin::PinRequest;
use pinfold_common::model::privacy::FIRST_PRIVATE;
use pinfold_common::model::viewer::{Viewer, part_of_user};
use pinfold_common::rpc::channel::{call, explain_call};
use pinfold_common::{Cid, Error, Result, ids};
use pinfold_proto::connector::ResolveCall;
use pinfold_proto::consensus::{
    Consistency, Failure, GetReply, ListCall, PinCall, PinManyCall, PinManyReply, PinReply, UnpinCall, pin_result,
};
use pinfold_proto::types;
use tokio::time::timeout;

use super::audit::{self, CidList};
use super::ipfs_path::{IpfsPath, parse};
use super::{ListRequest, Operations, Permission, PinChunk, privacy};
use crate::auth::User;
use crate::cluster::{PEER_DEADLINE, READ_DEADLINE, RESOLVE_DEADLINE, pins_of};

/// Maximum time that an update waits for the new content, so that the old pin is usually gone when it returns.
const SUCCESSOR_DEADLINE: Duration = Duration::from_secs(3);

/// Number of items of one request whose privacy is looked up at the same time.
const PARALLEL_LOOK_UPS: usize = 16;

impl Operations {
    pub async fn pin(&self, user: &User, request: PinRequest, request_key: Vec<u8>) -> Result<PinReply> {
        let viewer = user.require_own(Permission::Pin)?;
        let cid = request.cid;
        let request = PinRequest { requester: user.acting_for(request.requester.as_ref())?, ..request };
        let request_key = user.own_key(request_key);
        let send = |request: PinRequest| {
            self.cluster.pin(PinCall { request: Some(request.into()), request_key: request_key.clone() })
        };
        let request = self.inherit_privacy(request, self.has_had_private().await?).await?;
        let mut pinned = send(request.clone()).await;
        if pinned.as_ref().is_err_and(|error| error.message.contains(FIRST_PRIVATE)) {
            pinned = send(self.inherit_privacy(request, true).await?).await;
        }
        audit::record(user, "pin", &cid, &pinned);
        pinned.map(|reply| privacy::reply(&viewer, reply)).map_err(|error| privacy::error(&viewer, error))
    }

    pub async fn pin_many(
        &self,
        user: &User,
        mut requests: Vec<types::PinRequest>,
        request_key: Vec<u8>,
    ) -> Result<PinManyReply> {
        let viewer = user.require_own(Permission::Pin)?;
        for request in &mut requests {
            request.requester = user.acting_for(request.requester.as_ref())?;
        }
        // One question for the whole batch spares its items the leader's refusal for an outdated assumption.
        if requests.iter().any(states_no_privacy) {
            self.cluster.confirm_had_private().await?;
        }
        let requests = stream::iter(requests).map(|request| self.inherit_privacy_of_item(request));
        let requests: Vec<types::PinRequest> = requests.buffered(PARALLEL_LOOK_UPS).try_collect().await?;
        let cids: Vec<Vec<u8>> = requests.iter().map(|request| request.cid.clone()).collect();
        let reply = self.cluster.pin_many(PinManyCall { requests, request_key: user.own_key(request_key) }).await;
        record_each(user, &cids, &reply);
        let mut reply = reply?;
        for outcome in &mut reply.results {
            outcome.result = outcome.result.take().map(|result| shown_result(&viewer, result));
        }
        Ok(reply)
    }

    /// An invalid item stays as it is, and fails by itself.
    async fn inherit_privacy_of_item(&self, mut item: types::PinRequest) -> Result<types::PinRequest> {
        let user = item.requester.as_ref().map_or("", |requester| &requester.user);
        item.private_by_default = self.default_privacy(user).is_private();
        if !self.has_had_private().await? {
            item.assumes_no_private = states_no_privacy(&item) && self.cluster.knows_privacy();
        } else if let Ok(request) = PinRequest::try_from(item.clone()) {
            return Ok(self.inherit_privacy(request, true).await?.into());
        }
        Ok(item)
    }

    pub async fn unpin(&self, user: &User, cid: &Cid, request_key: Vec<u8>) -> Result<PinReply> {
        self.unpin_with(user, cid, UnpinCall { request_key, ..UnpinCall::default() }).await
    }

    /// Unpins `old` once the pin `new` has enough copies. If that takes more than a moment, this call returns, and the
    /// leader unpins it later.
    pub async fn unpin_when_replaced(&self, user: &User, old: &Cid, new: &Cid) -> Result<PinReply> {
        let (is_complete, _) = self.wait(user, new, SUCCESSOR_DEADLINE).await?;
        let successor = self.cluster.get(new.to_bytes(), Consistency::Local).await?.pin;
        let is_pinned = successor.is_some_and(|pin| user.is_admin() || part_of_user(&pin, user.name()).is_some());
        if !is_pinned {
            return Err(Error::rejected(format!("{new} has been unpinned in the meantime, so {old} stays pinned")));
        }
        let successor = if is_complete { Vec::new() } else { new.to_bytes() };
        // An administrator who updates an own pin takes nothing from others.
        let current = self.cluster.get(old.to_bytes(), Consistency::Local).await?.pin;
        let is_own =
            current.is_some_and(|pin| pin.owners.len() > 1 && pin.owners.iter().any(|owner| owner == user.name()));
        let owner = (is_own && user.is_admin() && !user.name().is_empty()).then(|| user.name().to_owned());
        self.unpin_with(user, old, UnpinCall { successor, owner, ..UnpinCall::default() }).await
    }

    pub(super) async fn unpin_with(&self, user: &User, cid: &Cid, call: UnpinCall) -> Result<PinReply> {
        let viewer = user.require_own(Permission::Pin)?;
        let request_key = user.own_key(call.request_key);
        let action = if call.purge { "purge" } else { "unpin" };
        let object = call.owner.as_ref().map_or_else(|| cid.to_string(), |owner| format!("{cid} of {owner}"));
        let request = UnpinCall { cid: cid.to_bytes(), request_key, requester: user.requester(), ..call };
        // A tenant gets its pin as it was, whether others keep it or not.
        let before = match viewer.tenant() {
            Some(_) => Some(self.get(user, cid, Consistency::Local).await?.pin),
            None => None,
        };
        let unpinned = self.cluster.unpin(request).await;
        audit::record(user, action, &object, &unpinned);
        let reply = unpinned?;
        let Some(before) = before else { return Ok(privacy::reply(&viewer, reply)) };
        // As for other users, the revision of the reply shows that something is left.
        let left = reply.pin.clone().filter(|pin| pin.revision == reply.index).and_then(|pin| viewer.show(pin));
        let left = left.map(|pin| types::Pin { revision: reply.index, ..pin });
        Ok(PinReply { pin: left.or(before).or_else(|| Some(privacy::blank_pin(cid.to_bytes()))), ..reply })
    }

    pub async fn get(&self, user: &User, cid: &Cid, consistency: Consistency) -> Result<GetReply> {
        let viewer = user.require_own(Permission::Read)?;
        let reply = self.cluster.get(cid.to_bytes(), consistency).await?;
        Ok(GetReply { pin: reply.pin.and_then(|pin| viewer.show(pin)), ..reply })
    }

    /// Lists the pinset. If it cannot be read, returns an error instead of a stream.
    pub async fn list(&self, user: &User, request: ListRequest) -> Result<BoxStream<'static, Result<PinChunk>>> {
        let viewer = user.require_own(Permission::Read)?;
        if let Some(tenant) = viewer.tenant() {
            return self.list_own(tenant, request).await;
        }
        let shown = move |PinChunk { pins, stale }| PinChunk {
            pins: pins.into_iter().filter_map(|pin| viewer.show(pin)).collect(),
            stale,
        };
        Ok(self.list_all(request).await?.map_ok(shown).boxed())
    }

    pub(super) async fn list_all(&self, request: ListRequest) -> Result<BoxStream<'static, Result<PinChunk>>> {
        const WHAT: &str = "list the pinset";
        let ListRequest { after, limit, types, consistency } = request;
        let request =
            ListCall { after, limit, types, consistency: consistency as i32, min_index: self.cluster.min_index() };
        let replies = call(WHAT, READ_DEADLINE, self.cluster.streams().pins().list(request)).await?;
        let chunks = stream::unfold(replies, async |mut replies| {
            let chunk = match timeout(PEER_DEADLINE, replies.message()).await {
                Ok(Ok(Some(reply))) => {
                    let stale = reply.stale;
                    pins_of(reply).map(|pins| PinChunk { pins, stale })
                }
                Ok(Ok(None)) => return None,
                Ok(Err(status)) => Err(explain_call(WHAT, status)),
                Err(_) => Err(Error::outcome_unknown(format!("{WHAT}: the stream stalled"))),
            };
            Some((chunk, replies))
        });
        Ok(chunks.fuse().boxed())
    }

    /// Resolves an IPFS path to a CID. The IPFS node is needed unless the path is just a CID.
    pub async fn resolve(&self, user: &User, path: &str) -> Result<Cid> {
        user.require_own(Permission::Read)?;
        match parse(path)? {
            IpfsPath::Root(cid) => Ok(cid),
            IpfsPath::Unresolved(path) => {
                let mut node = self.cluster.node();
                let reply = call("resolve the path", RESOLVE_DEADLINE, node.resolve(ResolveCall { path })).await?;
                ids::cid_from_bytes(&reply.cid)
            }
        }
    }
}

fn states_no_privacy(request: &types::PinRequest) -> bool {
    request.options.as_ref().is_none_or(|options| options.private.is_none())
}

fn shown_result(viewer: &Viewer, result: pin_result::Result) -> pin_result::Result {
    match result {
        pin_result::Result::Pin(pin) => pin_result::Result::Pin(privacy::changed_pin(viewer, pin)),
        pin_result::Result::Failure(failure) => {
            let message = privacy::error(viewer, failure.clone().into()).message;
            pin_result::Result::Failure(Failure { message, ..failure })
        }
    }
}

/// Writes the results of several pins to the audit log: one line for those that succeeded, and one for each failure.
fn record_each(user: &User, cids: &[Vec<u8>], reply: &Result<PinManyReply>) {
    let results = match reply {
        Ok(reply) => &reply.results,
        Err(_) => return audit::record(user, "pin", &CidList(cids), reply),
    };
    let mut pinned = Vec::with_capacity(cids.len());
    for (cid, result) in cids.iter().zip(results) {
        match &result.result {
            Some(pin_result::Result::Failure(failure)) => {
                audit::record(
                    user,
                    "pin",
                    &CidList(std::slice::from_ref(cid)),
                    &Err::<(), _>(Error::internal(&failure.message)),
                );
            }
            Some(pin_result::Result::Pin(_)) | None => pinned.push(cid.clone()),
        }
    }
    if !pinned.is_empty() {
        audit::record(user, "pin", &CidList(&pinned), &Ok(()));
    }
}
