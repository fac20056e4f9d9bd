//! Reads the node's list of pins.

use futures::StreamExt as _;
use pinfold_common::model::pin::PinMode;

use crate::error::Result;
use crate::node::{IpfsNode, NodeError};
use crate::tracker::plan::listing::Listing;

/// Reads all pins of the node. Fails if the list is incomplete or has more than `max_pins` entries.
pub async fn read(node: &dyn IpfsNode, max_pins: usize) -> Result<Listing> {
    let mut listing = Listing::default();
    // List recursive pins last. Otherwise, a direct pin that becomes recursive meanwhile would be in neither list.
    for mode in [PinMode::Direct, PinMode::Recursive] {
        let mut pins = node.pin_ls(mode);
        while let Some(pin) = pins.next().await {
            let (cid, mode) = pin?;
            if listing.len() >= max_pins {
                return Err(NodeError::Other(format!("the node lists more than {max_pins} pins")).into());
            }
            listing.add(&cid.into(), mode);
        }
    }
    listing.sort();
    Ok(listing)
}
