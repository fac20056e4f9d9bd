//! The JSON of `GET /usage` and `ctl usage`.

use pinfold_proto::types;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Result;
use crate::ids::{cid_from_bytes, peer_from_bytes};
use crate::model::pin::label;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DiskJson {
    pub capacity: u64,
    pub used: u64,
    pub full: bool,
}

impl From<types::Disk> for DiskJson {
    fn from(disk: types::Disk) -> DiskJson {
        DiskJson { capacity: disk.capacity_bytes, used: disk.used_bytes, full: disk.full }
    }
}

pub fn usage_json(usage: &types::UsageReply) -> Result<Value> {
    let user = |user: &types::UserUsage| {
        json!({
            "name": user.name, "pins": user.pins, "size": user.content_bytes, "charged": user.charged_bytes,
            "unpinned": user.unpinned_bytes, "quota": user.quota_bytes, "max_pins": user.max_pins,
        })
    };
    let peer = |peer: &types::PeerUsage| {
        Ok(json!({
            "peer": peer_from_bytes(&peer.peer_id)?.to_string(), "peername": peer.peername, "pins": peer.pins,
            "size": peer.pinned_bytes, "disk": peer.disk.map(DiskJson::from), "witness": peer.witness,
        }))
    };
    let pin = |pin: &types::Pin| {
        let cid = cid_from_bytes(&pin.cid)?.to_string();
        Ok(json!({"cid": cid, "name": label(pin), "size": pin.size_bytes, "owners": pin.owners}))
    };
    let growth = |growth: types::Growth| {
        json!({
            "bytes_per_day": growth.bytes_per_day, "observed_seconds": growth.observed_seconds,
            "full_in_seconds": growth.full_in_seconds,
        })
    };
    Ok(json!({
        "pins": usage.pins,
        "unmeasured": usage.unmeasured,
        "size": usage.content_bytes,
        "size_of_copies": usage.copy_bytes,
        "users": usage.users.iter().map(user).collect::<Value>(),
        "peers": usage.peers.iter().map(peer).collect::<Result<Value>>()?,
        "largest": usage.largest.iter().map(pin).collect::<Result<Value>>()?,
        "growth": usage.growth.map(growth),
    }))
}
