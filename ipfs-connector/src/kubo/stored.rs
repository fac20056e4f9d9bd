//! Reads a block from Kubo's disk, and hashes it.

use bytes::Bytes;
use ipfs_unixfs::{Verified, check_bounds};
use pinfold_common::Cid;

use super::rpc::Call;
use super::{Shared, classify};
use crate::node::Result;

/// What Kubo has on its disk for a CID.
pub enum Stored {
    Intact(Bytes),
    Damaged,
    Missing,
}

/// Reads and hashes a block. A block that the connector cannot hash counts as intact.
pub async fn read(shared: &Shared, cid: &Cid, max_bytes: usize) -> Result<Stored> {
    let call = Call::new("block/get").arg(cid).option("offline", true);
    match shared.rpc.ask_bytes(call, max_bytes, shared.config.request_timeout).await {
        Ok(data) if check_bounds(cid, &data).is_err() => Ok(Stored::Intact(data)),
        Ok(data) => Ok(Verified::check(*cid, data).map_or(Stored::Damaged, |block| Stored::Intact(block.into_data()))),
        Err(error) if classify::is_not_local(&error) => Ok(Stored::Missing),
        Err(error) if classify::is_damaged(&error) => Ok(Stored::Damaged),
        Err(error) => Err(error),
    }
}
