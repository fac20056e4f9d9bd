//! Implements the gRPC service `pinfold.api.v1.Pins`.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use multiaddr::{Multiaddr, Protocol};
use pinfold_common::ids::{cid_from_bytes, peer_from_bytes};
use pinfold_common::model::pin::PinRequest;
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::status::Filter;
use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_common::{Cid, Error};
use pinfold_proto::api::pins_server;
use pinfold_proto::consensus::{Consistency, PinReply};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::{api, consensus, types};
use tonic::{Request, Response, Status};

use super::{check_key, user_of};
use crate::auth::User;
use crate::cluster::fanout::{Asked, ListingRequest, Scope};
use crate::cluster::found;
use crate::operations::Subject;
use crate::operations::{
    ChangedPin, IfGone, ListRequest, Listed, NameMatch, Objects, Operations, PinChunk, SearchPage, SearchQuery,
    Statuses,
};

/// Maximum number of pins or CIDs in one request.
const MAX_ITEMS: usize = 1000;
/// Maximum size of the data that the services add to each pin of a request, such as the user and the trace.
const ADDED_BYTES: usize = 256;
/// Maximum size of a request. The services add data to each pin, and the result must still fit into one message to the
/// leader.
pub const MAX_REQUEST_BYTES: usize = MAX_MESSAGE_BYTES - MAX_ITEMS * ADDED_BYTES;
/// Maximum number of concurrent status lookups for one request.
const MAX_CONCURRENT_LOOKUPS: usize = 16;

pub struct PinsApi(pub Operations);

type Stream<T> = BoxStream<'static, Result<T, Status>>;

impl PinsApi {
    async fn submit(
        &self,
        user: &User,
        request: PinRequest,
        request_key: Vec<u8>,
    ) -> Result<Response<api::PinnedItem>, Status> {
        check_key(&request_key)?;
        Ok(pinned(self.0.pin(user, request, request_key).await?))
    }

    async fn remove(
        &self,
        user: &User,
        cid: Cid,
        request_key: Vec<u8>,
        purge: bool,
    ) -> Result<Response<api::PinnedItem>, Status> {
        check_key(&request_key)?;
        if purge {
            return Ok(with_warning(self.0.purge(user, &cid, None, request_key).await?));
        }
        Ok(pinned(self.0.unpin(user, &cid, request_key).await?))
    }
}

fn pinned(reply: PinReply) -> Response<api::PinnedItem> {
    Response::new(api::PinnedItem { pin: reply.pin, index: reply.index, stale: false, warning: String::new() })
}

fn with_warning(changed: ChangedPin) -> Response<api::PinnedItem> {
    pinned(changed.reply).map(|item| api::PinnedItem { warning: changed.warning, ..item })
}

/// Parses a pin request. Fails if no IPFS node could carry it out.
fn check_request(request: Option<api::PinRequest>) -> Result<PinRequest, Error> {
    let request = PinRequest::try_from(request.ok_or_else(|| Error::invalid("request: missing"))?)?;
    let has_peer = |origin: &Multiaddr| origin.iter().any(|part| matches!(part, Protocol::P2p(_)));
    if !request.options.origins.iter().all(has_peer) {
        return Err(Error::invalid("origins: multiaddress does not contain peer ID"));
    }
    if !matches!(request.max_depth, -1 | 0) {
        return Err(Error::invalid(format!("max_depth: {} is neither -1 nor 0", request.max_depth)));
    }
    Ok(request)
}

#[tonic::async_trait]
impl pins_server::Pins for PinsApi {
    type ListStream = Stream<api::ListReply>;
    type StatusAllStream = Stream<api::StatusAllReply>;
    type WatchStream = Stream<api::WatchReply>;
    type RecoverAllStream = Stream<api::StatusAllReply>;
    type VerifyStream = Stream<api::VerifyReply>;
    type HeldStream = Stream<api::HeldReply>;
    type ApproveStream = Stream<api::ApproveReply>;

    async fn pin(&self, request: Request<api::PinItem>) -> Result<Response<api::PinnedItem>, Status> {
        let user = user_of(&request)?;
        let item = request.into_inner();
        self.submit(&user, check_request(item.request)?, item.request_key).await
    }

    async fn check_privacy(
        &self,
        request: Request<api::CheckPrivacyRequest>,
    ) -> Result<Response<api::PrivacyReport>, Status> {
        let user = user_of(&request)?;
        let api::CheckPrivacyRequest { cids, name } = request.into_inner();
        let subject = if !name.is_empty() {
            Subject::Name(&name)
        } else if !cids.is_empty() {
            Subject::Pins(cids.iter().map(|cid| pinfold_common::ids::cid_from_bytes(cid)).collect::<Result<_, _>>()?)
        } else {
            let obstacle = self.0.obstacle_to_privacy(&user).await?.unwrap_or_default();
            return Ok(Response::new(api::PrivacyReport { obstacle, ..api::PrivacyReport::default() }));
        };
        Ok(Response::new(self.0.privacy_report(&user, &subject).await?))
    }

    async fn pin_many(&self, request: Request<api::PinManyRequest>) -> Result<Response<api::PinManyReply>, Status> {
        use api::pin_many_reply::{Result as Item, result};
        use consensus::pin_result;
        let user = user_of(&request)?;
        let api::PinManyRequest { requests, request_key } = request.into_inner();
        check_key(&request_key)?;
        if requests.len() > MAX_ITEMS {
            return Err(
                Error::invalid(format!("requests: {} given, at most {MAX_ITEMS} allowed", requests.len())).into()
            );
        }
        let checked = requests.into_iter().enumerate().map(|(at, request)| {
            let checked = check_request(Some(request)).map_err(|error| error.context(format!("requests[{at}]")));
            checked.map(types::PinRequest::from)
        });
        let requests = checked.collect::<Result<Vec<_>, Error>>()?;
        let reply = self.0.pin_many(&user, requests, request_key).await?;
        let results = reply.results.into_iter().map(|item| Item {
            result: item.result.map(|result| match result {
                pin_result::Result::Pin(pin) => result::Result::Pin(pin),
                pin_result::Result::Failure(consensus::Failure { code, message }) => {
                    result::Result::Failure(api::Failure { code, message })
                }
            }),
        });
        Ok(Response::new(api::PinManyReply { results: results.collect() }))
    }

    async fn pin_path(&self, request: Request<api::PinPathRequest>) -> Result<Response<api::PinnedItem>, Status> {
        let user = user_of(&request)?;
        let api::PinPathRequest { path, request, request_key } = request.into_inner();
        let cid = self.0.resolve(&user, &path).await?;
        let request = api::PinRequest { cid: cid.to_bytes(), ..request.unwrap_or_default() };
        self.submit(&user, check_request(Some(request))?, request_key).await
    }

    async fn unpin(&self, request: Request<api::UnpinRequest>) -> Result<Response<api::PinnedItem>, Status> {
        let user = user_of(&request)?;
        let api::UnpinRequest { cid, request_key, purge } = request.into_inner();
        self.remove(&user, cid_from_bytes(&cid)?, request_key, purge).await
    }

    async fn unpin_path(&self, request: Request<api::UnpinPathRequest>) -> Result<Response<api::PinnedItem>, Status> {
        let user = user_of(&request)?;
        let api::UnpinPathRequest { path, request_key, purge } = request.into_inner();
        self.remove(&user, self.0.resolve(&user, &path).await?, request_key, purge).await
    }

    async fn unpin_for(&self, request: Request<api::UnpinForRequest>) -> Result<Response<api::PinnedItem>, Status> {
        let user = user_of(&request)?;
        let api::UnpinForRequest { cid, owner, request_key, purge, with_objects } = request.into_inner();
        check_key(&request_key)?;
        let call = consensus::UnpinCall { request_key, purge, ..consensus::UnpinCall::default() };
        let objects = if with_objects { Objects::Remove } else { Objects::Keep };
        Ok(with_warning(self.0.unpin_for(&user, &cid_from_bytes(&cid)?, &owner, objects, call).await?))
    }

    async fn removed(&self, request: Request<api::RemovedRequest>) -> Result<Response<api::RemovedReply>, Status> {
        let user = user_of(&request)?;
        let api::RemovedRequest { after, with_content, only_restorable } = request.into_inner();
        let listed = if only_restorable { Listed::Restorable } else { Listed::All };
        let page = if with_content {
            self.0.removed_with_content(&user, listed, &after).await?
        } else {
            self.0.removed(&user, listed, &after).await?
        };
        Ok(Response::new(page))
    }

    async fn restore(&self, request: Request<api::RestoreRequest>) -> Result<Response<api::PinnedItem>, Status> {
        let user = user_of(&request)?;
        let api::RestoreRequest { cid, force, owner, give_back } = request.into_inner();
        let if_gone = if force { IfGone::Restore } else { IfGone::Refuse };
        Ok(with_warning(self.0.restore(&user, &cid_from_bytes(&cid)?, owner.as_deref(), if_gone, &give_back).await?))
    }

    async fn get(&self, request: Request<api::GetRequest>) -> Result<Response<api::PinnedItem>, Status> {
        let user = user_of(&request)?;
        let api::GetRequest { cid, consistent } = request.into_inner();
        let reply = self.0.get(&user, &cid_from_bytes(&cid)?, consistency(consistent)).await?;
        let index = reply.index;
        let stale = reply.stale;
        Ok(Response::new(api::PinnedItem { pin: Some(found(reply)?), index, stale, warning: String::new() }))
    }

    async fn list(&self, request: Request<api::ListRequest>) -> Result<Response<Self::ListStream>, Status> {
        let user = user_of(&request)?;
        let request = request.into_inner();
        check_after(&request.after)?;
        let request = ListRequest {
            after: request.after,
            limit: request.limit,
            types: request.types,
            consistency: consistency(request.consistent),
        };
        let replies = self.0.list(&user, request).await?.map(|chunk| {
            let PinChunk { pins, stale } = chunk?;
            Ok(api::ListReply { stale, pins })
        });
        Ok(Response::new(replies.boxed()))
    }

    async fn status(&self, request: Request<api::StatusRequest>) -> Result<Response<api::GlobalPinInfo>, Status> {
        let user = user_of(&request)?;
        let api::StatusRequest { cid, local, former_holders } = request.into_inner();
        let asked = if former_holders { Asked::Everyone } else { Asked::Holders };
        Ok(Response::new(self.0.status(&user, &cid_from_bytes(&cid)?, Scope::of(local), asked).await?))
    }

    async fn status_all(
        &self,
        request: Request<api::StatusAllRequest>,
    ) -> Result<Response<Self::StatusAllStream>, Status> {
        let user = user_of(&request)?;
        let request = request.into_inner();
        check_after(&request.after)?;
        let scope = Scope::of(request.local);
        if !request.cids.is_empty() {
            return self.status_of_each(user, &request.cids, scope);
        }
        let listing =
            ListingRequest { scope, filter: Filter(request.filter), after: request.after, limit: request.limit };
        Ok(Response::new(replies(self.0.status_all(&user, listing).await?)))
    }

    async fn search(&self, request: Request<api::SearchRequest>) -> Result<Response<api::SearchReply>, Status> {
        let user = user_of(&request)?;
        let request = request.into_inner();
        let page = SearchPage { after: request.after.clone(), limit: request.limit.into() };
        Ok(Response::new(self.0.search(&user, &search_query(request)?, page).await?))
    }

    async fn named(&self, request: Request<api::NamedRequest>) -> Result<Response<api::NamedReply>, Status> {
        let user = user_of(&request)?;
        let pins = self.0.named(&user, &request.get_ref().name).await?;
        Ok(Response::new(api::NamedReply { pins, user: user.name().to_owned() }))
    }

    async fn watch(&self, request: Request<api::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let user = user_of(&request)?;
        let replies = self.0.watch(&user, &request.into_inner().after).await?;
        Ok(Response::new(replies.map(|reply| reply.map_err(Status::from)).boxed()))
    }

    async fn wait(&self, request: Request<api::WaitRequest>) -> Result<Response<api::WaitReply>, Status> {
        let user = user_of(&request)?;
        let api::WaitRequest { cid, seconds } = request.into_inner();
        let limit = Duration::from_secs(seconds.into());
        let (complete, status) = self.0.wait(&user, &cid_from_bytes(&cid)?, limit).await?;
        Ok(Response::new(api::WaitReply { complete, status: Some(status) }))
    }

    async fn recover(&self, request: Request<api::RecoverRequest>) -> Result<Response<api::GlobalPinInfo>, Status> {
        let user = user_of(&request)?;
        let api::RecoverRequest { cid, local } = request.into_inner();
        Ok(Response::new(self.0.recover(&user, &cid_from_bytes(&cid)?, Scope::of(local)).await?))
    }

    async fn recover_all(
        &self,
        request: Request<api::RecoverAllRequest>,
    ) -> Result<Response<Self::RecoverAllStream>, Status> {
        let user = user_of(&request)?;
        let scope = Scope::of(request.into_inner().local);
        Ok(Response::new(replies(self.0.recover_all(&user, scope).await?)))
    }

    async fn verify(&self, request: Request<api::VerifyRequest>) -> Result<Response<Self::VerifyStream>, Status> {
        let user = user_of(&request)?;
        let cid = cid_from_bytes(&request.into_inner().cid)?;
        Ok(Response::new(self.0.verify(&user, &cid).await?.map(Ok).boxed()))
    }

    async fn held(&self, request: Request<api::HeldRequest>) -> Result<Response<Self::HeldStream>, Status> {
        let user = user_of(&request)?;
        Ok(Response::new(self.0.held(&user, &request.into_inner())?.map(Ok).boxed()))
    }

    async fn approve(&self, request: Request<api::ApproveRequest>) -> Result<Response<Self::ApproveStream>, Status> {
        let user = user_of(&request)?;
        Ok(Response::new(self.0.approve(&user, request.into_inner())?.map(Ok).boxed()))
    }
}

impl PinsApi {
    /// Streams the status of each CID, in the order of the request.
    fn status_of_each(
        &self,
        user: User,
        cids: &[Vec<u8>],
        scope: Scope,
    ) -> Result<Response<Stream<api::StatusAllReply>>, Status> {
        if cids.len() > MAX_ITEMS {
            return Err(Error::invalid(format!("cids: {} given, at most {MAX_ITEMS} allowed", cids.len())).into());
        }
        let cids = cids.iter().map(|cid| cid_from_bytes(cid)).collect::<Result<Vec<Cid>, Error>>()?;
        let operations = self.0.clone();
        let items = stream::iter(cids).map(move |cid| {
            let operations = operations.clone();
            let user = user.clone();
            async move {
                let item = operations.status(&user, &cid, scope, Asked::ResponsiveHolders).await?;
                Ok(api::StatusAllReply { items: vec![item] })
            }
        });
        Ok(Response::new(items.buffered(MAX_CONCURRENT_LOOKUPS).boxed()))
    }
}

fn search_query(request: api::SearchRequest) -> Result<SearchQuery, Error> {
    if !request.peer.is_empty() {
        peer_from_bytes(&request.peer).map_err(|error| error.context("peer"))?;
    }
    Ok(SearchQuery {
        names: NameMatch::all(request.name, request.name_prefix, request.name_contains),
        metadata: request.metadata,
        statuses: Filter(request.statuses),
        peer: Some(request.peer).filter(|peer| !peer.is_empty()).map(PeerBytes::from),
        since: request.since_seconds,
        until: request.until_seconds,
        owner: request.owner,
        min_bytes: request.min_size_bytes,
        max_bytes: request.max_size_bytes,
        privacy: request.private.map(Privacy::of),
        order: request.order.try_into().map_err(|_| Error::invalid("order: unknown"))?,
        ..SearchQuery::default()
    })
}

fn consistency(is_consistent: bool) -> Consistency {
    if is_consistent { Consistency::Linearizable } else { Consistency::Local }
}

fn check_after(after: &[u8]) -> Result<(), Error> {
    pinfold_common::ids::optional_cid(after).map(drop).map_err(|error| error.context("after"))
}

fn replies(statuses: Statuses) -> Stream<api::StatusAllReply> {
    statuses.map(|items| Ok(api::StatusAllReply { items: items? })).boxed()
}

#[cfg(test)]
mod tests {
    use pinfold_common::model::pin::MAX_USER_BYTES;
    use prost::Message as _;

    use super::*;

    #[test]
    fn requests_that_no_ipfs_node_can_carry_out_are_rejected() {
        let cid = pinfold_common::ids::parse_cid("bafkqaaa").unwrap().to_bytes();
        let plain = api::PinRequest { cid, ..api::PinRequest::default() };
        assert!(check_request(Some(plain.clone())).is_ok());
        assert!(check_request(Some(api::PinRequest { max_depth: Some(0), ..plain.clone() })).is_ok());
        let without_peer = api::Origins { addresses: vec![vec![4, 1, 2, 3, 4]] };
        for bad in [
            api::PinRequest { max_depth: Some(-5), ..plain.clone() },
            api::PinRequest { cid: vec![1], ..plain.clone() },
            api::PinRequest { origins: Some(without_peer), ..plain.clone() },
        ] {
            assert!(check_request(Some(bad)).is_err());
        }
        assert!(check_request(None).is_err());
    }

    #[test]
    fn a_request_of_the_maximum_size_can_be_forwarded() {
        let cid = pinfold_common::ids::parse_cid("bafkqaaa").unwrap().to_bytes();
        let received = api::PinRequest { cid, ..api::PinRequest::default() };
        let forwarded = types::PinRequest {
            requester: Some(types::Requester { user: "u".repeat(MAX_USER_BYTES), is_admin: true, is_tenant: false }),
            cause: vec![1; 24],
            ..types::PinRequest::from(check_request(Some(received.clone())).unwrap())
        };
        assert!(forwarded.encoded_len() - received.encoded_len() <= ADDED_BYTES, "{forwarded:?}");
    }
}
