//! Creates, reads and removes the pin objects of the Pinning Service API. Users see only their own objects;
//! administrators see all.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use pinfold_common::address::has_public_host;
use pinfold_common::formats::pin_object;
use pinfold_common::model::pin::PinRequest;
use pinfold_common::model::progress::Progress;
use pinfold_common::model::viewer::part_of_user;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Cid, Code, Error, PeerId, Result, ids};
use pinfold_proto::connector::DescribeCall;
use pinfold_proto::consensus::{
    CidFilter, Consistency, FindObjectsCall, FindObjectsReply, FoundObject, PinReply, UnfinishedPinsCall, UnpinCall,
};
use pinfold_proto::types::{ObjectRequest, Pin, PinObject};

use super::{Operations, Permission, audit, privacy};
use crate::auth::User;
use crate::cluster::fanout::{Copies, Patience, copies};
use crate::cluster::{Directory, READ_DEADLINE};

/// Maximum number of objects that are examined together.
const MAX_EXAMINED_AT_ONCE: u32 = 1000;
/// Maximum number of objects that one request examines.
const MAX_EXAMINED: usize = 100_000;
/// Time after which a request examines no further objects. The client can continue with the next page.
const EXAMINE_DEADLINE: Duration = Duration::from_secs(30);
/// Maximum number of addresses in `delegates`, from the specification of the Pinning Service API.
const MAX_DELEGATES: usize = 20;

/// A pin object and the state of its pin.
pub struct ObjectStatus {
    pub object: PinObject,
    pub copies: Copies,
    /// Addresses of IPFS nodes that have the pin or will fetch it.
    pub delegates: Vec<String>,
}

/// Selects pin objects.
pub struct ListObjects {
    /// Conditions and the maximum number of results.
    pub filter: FindObjectsCall,
    /// Only objects whose pin is in one of these states.
    pub progress: Vec<Progress>,
}

/// The newest matching objects, newest first.
pub struct ObjectList {
    /// Number of all matching objects. If it is greater than the number of results, it may be an estimate.
    pub count: u64,
    pub results: Vec<ObjectStatus>,
}

/// An object with its pin and the state of this pin.
struct Examined {
    object: PinObject,
    pin: Pin,
    copies: Copies,
}

impl Operations {
    /// Pins a CID and creates an object for it. If `replaced` is given, the same change removes the object with that
    /// ID.
    pub async fn create_object(
        &self,
        user: &User,
        request: PinRequest,
        replaced: Option<i64>,
        request_key: Vec<u8>,
    ) -> Result<ObjectStatus> {
        user.require_own(Permission::Pin)?;
        let object = match replaced {
            Some(replaced_id) => {
                let replaced_cid = self.cid_to_remove(user, replaced_id, &request_key).await?;
                ObjectRequest { replaced_id, replaced_cid, ..ObjectRequest::default() }
            }
            None => ObjectRequest::default(),
        };
        let reply = self.pin(user, PinRequest { object: Some(object), ..request }, request_key).await;
        if let Some(id) = replaced {
            audit::record(user, "replace pin object", &pin_object::id_text(id), &reply);
        }
        let reply = reply?;
        let pin = reply.pin.map(|pin| Pin { revision: reply.index, ..pin });
        self.status_of(FoundObject { object: reply.object, pin }, Patience::Short).await
    }

    pub async fn object(&self, user: &User, id: i64) -> Result<ObjectStatus> {
        user.require_own(Permission::Read)?;
        let found = self.find_one(user, id).await?;
        self.status_of(found, Patience::Full).await
    }

    pub async fn remove_object(&self, user: &User, id: i64, request_key: Vec<u8>) -> Result<()> {
        user.require_own(Permission::Pin)?;
        let cid = self.cid_to_remove(user, id, &request_key).await?;
        let request_key = user.own_key(request_key);
        let requester = user.requester();
        let removed =
            self.cluster.unpin(UnpinCall { cid, request_key, requester, object: id, ..UnpinCall::default() }).await;
        audit::record(user, "remove pin object", &pin_object::id_text(id), &removed);
        removed.map(drop)
    }

    /// Removes the objects of one user for a CID. Returns the result for the last one, if there were any.
    pub(super) async fn remove_objects_of(&self, user: &User, cid: &Cid, owner: &str) -> Result<Option<PinReply>> {
        user.require_own(Permission::Pin)?;
        if owner != user.name() {
            user.require(Permission::Admin)?;
        }
        let filter = FindObjectsCall {
            user: Some(owner.to_owned()),
            cid_filter: CidFilter::Only.into(),
            cids: vec![cid.to_bytes()],
            limit: MAX_EXAMINED_AT_ONCE,
            ..FindObjectsCall::default()
        };
        let mut last = None;
        loop {
            let found = self.find(filter.clone()).await?.objects;
            if found.is_empty() {
                return Ok(last);
            }
            for object in found.into_iter().filter_map(|found| found.object) {
                let call = UnpinCall {
                    cid: object.cid,
                    requester: user.requester(),
                    object: object.id,
                    ..UnpinCall::default()
                };
                let removed = self.cluster.unpin(call).await;
                audit::record(user, "remove pin object", &pin_object::id_text(object.id), &removed);
                last = Some(removed?);
            }
        }
    }

    pub async fn list_objects(&self, user: &User, request: ListObjects) -> Result<ObjectList> {
        user.require_own(Permission::Read)?;
        let ListObjects { filter, progress } = request;
        let filter = FindObjectsCall { user: visible_user(user), count: true, ..filter };
        if Progress::ALL.iter().all(|one| progress.contains(one)) {
            let reply = self.find(filter).await?;
            let count = reply.count;
            return self.list_of(self.examine(reply.objects, Patience::Short).await, count).await;
        }
        // If pinned objects are wanted, `unfinished` only says which pins to skip. This list may be slightly outdated,
        // because all other pins are examined anyway. If no pinned objects are wanted, the search finds only pins in
        // `unfinished`, so the list must include the latest pins of this gateway's clients.
        let min_index = if progress.contains(&Progress::Pinned) { 0 } else { self.cluster.min_index() };
        let filter = match self.unfinished(min_index).await {
            Some(pins) => with_progress(filter, &progress, &pins),
            // There are too many unfinished pins. Examine the objects one after another, starting with the newest.
            None => filter,
        };
        self.examine_all(filter, &progress).await
    }

    /// The progress of the pins that may lack copies. `None` if they cannot be listed.
    async fn unfinished(&self, min_index: u64) -> Option<HashMap<Vec<u8>, Option<Progress>>> {
        let mut objects = self.cluster.objects();
        let asking = call("list unfinished pins", READ_DEADLINE, objects.unfinished(UnfinishedPinsCall { min_index }));
        let reply = asking.await.inspect_err(|error| tracing::debug!(%error, "cannot list unfinished pins")).ok()?;
        let pins = reply.pins.into_iter().map(|pin| (pin.cid.clone(), Progress::from_proto(pin.progress())));
        (!reply.more).then(|| pins.collect())
    }

    /// Examines objects from the newest to the oldest, until the page is full.
    async fn examine_all(&self, filter: FindObjectsCall, progress: &[Progress]) -> Result<ObjectList> {
        let limit = filter.limit as usize;
        let mut next = filter;
        let mut found = Vec::new();
        let mut number = 0;
        let deadline = Instant::now() + EXAMINE_DEADLINE;
        while number < MAX_EXAMINED && Instant::now() < deadline {
            let reply = self.find(next.clone()).await?;
            let oldest = reply.objects.last().and_then(|found| found.object.as_ref()).map(|object| object.id);
            let further = reply.count.saturating_sub(reply.objects.len() as u64);
            number += reply.objects.len();
            let examined = self.examine(reply.objects, Patience::Short).await;
            found.extend(examined.into_iter().filter(|examined| progress.contains(&examined.copies.progress)));
            let Some(oldest) = oldest.filter(|_| reply.more && found.len() < limit) else {
                let count = found.len() as u64 + further;
                found.truncate(limit);
                return self.list_of(found, count).await;
            };
            next.before = oldest;
            next.limit = (8 * next.limit).min(MAX_EXAMINED_AT_ONCE);
        }
        match found.len() as u64 {
            0 => Err(Error::unavailable(format!(
                "none of the newest {number} pin objects has this status; use \"before\" to continue, or add a filter"
            ))),
            // The number of remaining results is unknown. Report one more than this page contains, so that the client
            // requests the next page.
            count => self.list_of(found, count + 1).await,
        }
    }

    async fn find(&self, filter: FindObjectsCall) -> Result<FindObjectsReply> {
        let request = FindObjectsCall { min_index: self.cluster.min_index(), ..filter };
        call("read the pin objects", READ_DEADLINE, self.cluster.objects().find(request)).await
    }

    /// Returns an object that the user may see. If this peer does not know the object, asks the leader, because the
    /// object may be new.
    async fn find_one(&self, user: &User, id: i64) -> Result<FoundObject> {
        for consistency in [Consistency::Local, Consistency::Linearizable] {
            let filter = FindObjectsCall {
                user: visible_user(user),
                before: id.saturating_add(1),
                after: id - 1,
                limit: 1,
                consistency: consistency as i32,
                ..FindObjectsCall::default()
            };
            if let Some(found) = self.find(filter).await?.objects.pop() {
                return Ok(found);
            }
        }
        Err(Error::not_found("there is no such pin object"))
    }

    /// Returns the CID of the object that a request removes. If there is no such object, an earlier attempt of the same
    /// request may have removed it. The CID is then empty, and the leader returns the result of that attempt.
    async fn cid_to_remove(&self, user: &User, id: i64, request_key: &[u8]) -> Result<Vec<u8>> {
        match self.find_one(user, id).await {
            Ok(found) => Ok(found.object.ok_or_else(incomplete)?.cid),
            Err(error) if error.code == Code::NotFound && !request_key.is_empty() => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    async fn status_of(&self, found: FoundObject, patience: Patience) -> Result<ObjectStatus> {
        let list = self.list_of(self.examine(vec![found], patience).await, 1).await?;
        list.results.into_iter().next().ok_or_else(incomplete)
    }

    async fn examine(&self, found: Vec<FoundObject>, patience: Patience) -> Vec<Examined> {
        let (objects, pins): (Vec<PinObject>, Vec<Pin>) =
            found.into_iter().filter_map(|found| found.object.zip(found.pin)).unzip();
        // An object is pinned when it has the copies that its own user has asked for.
        let own_part = |(object, pin): (&PinObject, Pin)| part_of_user(&pin, &object.user).unwrap_or(pin);
        let pins: Vec<Pin> = objects.iter().zip(pins).map(own_part).collect();
        let mut copies = copies(&self.cluster, &pins, patience).await;
        for (copies, object) in copies.iter_mut().zip(&objects) {
            copies.explanation = privacy::without_other_users(&copies.explanation, &object.user);
        }
        let examined = objects.into_iter().zip(pins).zip(copies);
        examined.map(|((object, pin), copies)| Examined { object, pin, copies }).collect()
    }

    async fn list_of(&self, found: Vec<Examined>, count: u64) -> Result<ObjectList> {
        let directory = self.cluster.directory().await;
        let mut results = Vec::with_capacity(found.len());
        let mut fallback = None;
        for Examined { object, pin, copies } in found {
            let mut delegates = delegates(&pin, &directory);
            if delegates.is_empty() {
                let own = match fallback.take() {
                    Some(own) => own,
                    None => self.own_addresses().await,
                };
                delegates.clone_from(&own);
                fallback = Some(own);
            }
            results.push(ObjectStatus { object, copies, delegates });
        }
        Ok(ObjectList { count, results })
    }

    /// Returns addresses of this peer's IPFS node for clients on the same host. If there are none, returns an address
    /// with only the peer ID, because the specification requires at least one address.
    async fn own_addresses(&self) -> Vec<String> {
        let mut tracker = self.cluster.own_tracker();
        let described = call("describe the IPFS node", READ_DEADLINE, tracker.describe(DescribeCall {})).await;
        let node = described.ok().and_then(|described| described.ipfs).unwrap_or_default();
        let addresses = with_peer(&node.id, node.addresses.iter(), MAX_DELEGATES);
        if !addresses.is_empty() {
            return addresses;
        }
        let own = self.cluster.own;
        let peer = self.cluster.view().peerset.get(&own).map(|peer| peer.multiaddresses.clone()).unwrap_or_default();
        let addresses = with_peer(&own.to_bytes(), peer.iter(), MAX_DELEGATES);
        if addresses.is_empty() { vec![format!("/p2p/{own}")] } else { addresses }
    }
}

/// Restricts a search to objects whose pins can be in one of the wanted states. `unfinished` contains the pins without
/// enough copies, and those whose progress must still be examined.
fn with_progress(
    filter: FindObjectsCall,
    wanted: &[Progress],
    unfinished: &HashMap<Vec<u8>, Option<Progress>>,
) -> FindObjectsCall {
    let wants_pinned = wanted.contains(&Progress::Pinned);
    let may_match = |progress: &Option<Progress>| progress.is_none_or(|progress| wanted.contains(&progress));
    // Whether a CID is in the list for the search. If pinned objects are wanted, the search skips the listed CIDs.
    // Otherwise, it finds only these.
    let listed = |cid: &Vec<u8>| unfinished.get(cid).is_some_and(|progress| may_match(progress) != wants_pinned);
    let (cid_filter, cids) = match filter.cid_filter() {
        CidFilter::Only => {
            let cids = filter.cids.iter().filter(|cid| listed(cid) != wants_pinned);
            (CidFilter::Only, cids.cloned().collect())
        }
        CidFilter::Any | CidFilter::Except => {
            let cids = unfinished.keys().filter(|cid| listed(cid)).cloned().collect();
            (if wants_pinned { CidFilter::Except } else { CidFilter::Only }, cids)
        }
    };
    FindObjectsCall { cid_filter: cid_filter.into(), cids, ..filter }
}

fn incomplete() -> Error {
    Error::internal("the reply of consensus-svc contains no pin object")
}

/// The user whose objects a request may see. `None`: the objects of all users.
fn visible_user(user: &User) -> Option<String> {
    user.requester().filter(|requester| !requester.is_admin).map(|requester| requester.user)
}

/// The addresses of the IPFS nodes that hold a pin. If some are public, the others are left out.
fn delegates(pin: &Pin, directory: &Directory) -> Vec<String> {
    let holders: Vec<PeerId> = match pin.allocations.as_slice() {
        [] => directory.keys().copied().collect(),
        allocations => allocations.iter().filter_map(|peer| ids::peer_from_bytes(peer).ok()).collect(),
    };
    let nodes: Vec<_> = holders.iter().filter_map(|peer| directory.get(peer)).map(|peer| &peer.ipfs).collect();
    let per_node = (MAX_DELEGATES / nodes.len().max(1)).max(1);
    let all: fn(&str) -> bool = |_| true;
    for is_wanted in [has_public_host, all] {
        let addresses = nodes
            .iter()
            .flat_map(|node| with_peer(&node.id, node.addresses.iter().filter(|address| is_wanted(address)), per_node));
        let addresses: BTreeSet<String> = addresses.collect();
        if !addresses.is_empty() {
            return addresses.into_iter().take(MAX_DELEGATES).collect();
        }
    }
    Vec::new()
}

/// Appends the peer ID of a node to its addresses.
fn with_peer<'a>(id: &[u8], addresses: impl Iterator<Item = &'a String>, max: usize) -> Vec<String> {
    let Ok(id) = ids::peer_from_bytes(id) else { return Vec::new() };
    let suffix = format!("/p2p/{id}");
    let complete = |address: &String| match address.ends_with(&suffix) {
        true => address.clone(),
        false => format!("{address}{suffix}"),
    };
    addresses.take(max).map(complete).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_selected_by_the_cids_of_unfinished_pins() {
        use Progress::{Failed, Pinned, Queued};
        let cid = |name: &str| name.as_bytes().to_vec();
        let selected = |given: &[&str], wanted: &[Progress]| {
            let cid_filter = if given.is_empty() { CidFilter::Any } else { CidFilter::Only };
            let cids = given.iter().map(|name| cid(name)).collect();
            let filter = FindObjectsCall { cid_filter: cid_filter.into(), cids, ..FindObjectsCall::default() };
            let unfinished =
                HashMap::from([(cid("queued"), Some(Queued)), (cid("failed"), Some(Failed)), (cid("unknown"), None)]);
            let narrowed = with_progress(filter, wanted, &unfinished);
            let mut cids: Vec<String> =
                narrowed.cids.iter().map(|cid| String::from_utf8(cid.clone()).unwrap()).collect();
            cids.sort_unstable();
            (narrowed.cid_filter(), cids.join(" "))
        };
        assert_eq!(selected(&[], &[Failed]), (CidFilter::Only, "failed unknown".to_owned()));
        assert_eq!(selected(&[], &[Pinned, Queued]), (CidFilter::Except, "failed".to_owned()));
        assert_eq!(selected(&["queued", "other"], &[Queued]), (CidFilter::Only, "queued".to_owned()));
        assert_eq!(selected(&["queued", "other"], &[Pinned]), (CidFilter::Only, "other".to_owned()));
        assert_eq!(selected(&["unknown"], &[Pinned]), (CidFilter::Only, "unknown".to_owned()));
    }
}
