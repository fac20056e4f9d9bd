//! `pinfold.consensus.v1.PinObjects`: the pin objects of the Pinning Service API, for this peer's own gateway.

use pinfold_common::Error;
use pinfold_common::model::progress::Progress;
use pinfold_proto::consensus::pin_objects_server::PinObjects;
use pinfold_proto::consensus::unfinished_pins_reply::Item;
use pinfold_proto::consensus::{
    Consistency, FindObjectsCall, FindObjectsReply, FoundObject, UnfinishedPinsCall, UnfinishedPinsReply,
};
use pinfold_proto::ids::CidBytes;
use pinfold_sqlite::lists::owned_pieces;
use prost::Message as _;
use tonic::{Request, Response, Status};

use super::Services;
use crate::cluster::unreadable;

const MAX_OBJECTS: u32 = 1000;
/// Maximum number of CIDs in one call. A search reads the index once for each CID.
const MAX_CIDS: usize = 10_000;
/// If a reply would exceed this size in bytes, the remaining objects and pins are left out.
const REPLY_BYTES: usize = 6 << 20;

#[tonic::async_trait]
impl PinObjects for Services {
    async fn find(&self, request: Request<FindObjectsCall>) -> Result<Response<FindObjectsReply>, Status> {
        let call = request.into_inner();
        if !(1..=MAX_OBJECTS).contains(&call.limit) {
            return Err(Error::invalid(format!("limit: {} is not between 1 and {MAX_OBJECTS}", call.limit)).into());
        }
        if call.cids.len() > MAX_CIDS {
            return Err(Error::invalid(format!("cids: {} given, at most {MAX_CIDS} allowed", call.cids.len())).into());
        }
        self.wait_for(call.consistency(), call.min_index).await?;
        let found = self.cluster.state.find_objects(&call).await.map_err(unreadable)?;
        let mut reply = FindObjectsReply { objects: Vec::new(), count: found.count, more: found.more };
        let mut bytes = 0;
        for objects in owned_pieces(found.objects) {
            let cids: Vec<CidBytes> = objects.iter().map(|object| object.cid().clone()).collect();
            let pins = self.cluster.state.get_many(&cids).await.map_err(unreadable)?;
            for object in objects {
                // If the pin is missing, the object was removed after it was read.
                let Some(pin) = pins.get(object.cid()) else { continue };
                bytes += object.encoded_len() + pin.encoded_len();
                if bytes > REPLY_BYTES && !reply.objects.is_empty() {
                    reply.more = true;
                    return Ok(Response::new(reply));
                }
                reply.objects.push(FoundObject { object: Some(object), pin: Some(pin.clone()) });
            }
        }
        Ok(Response::new(reply))
    }

    async fn unfinished(&self, request: Request<UnfinishedPinsCall>) -> Result<Response<UnfinishedPinsReply>, Status> {
        let min_index = request.into_inner().min_index;
        self.wait_for(Consistency::Local, min_index).await?;
        let listed = self.unfinished.list(&self.cluster, min_index).await.map_err(unreadable)?;
        let mut reply = UnfinishedPinsReply { pins: Vec::new(), more: listed.is_none() };
        for (cid, progress) in listed.iter().flat_map(|pins| pins.iter()) {
            let progress = progress.map(Progress::to_proto).unwrap_or_default();
            reply.pins.push(Item { cid: cid.to_vec(), progress: progress.into() });
        }
        Ok(Response::new(reply))
    }
}
