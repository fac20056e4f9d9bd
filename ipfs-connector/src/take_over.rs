//! `ipfs-connector take-over`: marks the pins that IPFS Cluster created on this peer's IPFS node. Pinfold may then
//! unpin them when they are no longer needed.
//!
//! The command runs once, before the first start after a migration. It marks the pins that IPFS Cluster had allocated
//! to this peer, according to the export. All other pins on the node belong to the users who created them.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use pinfold_common::formats::export::Pins;
use pinfold_common::model::factors::Factors;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Error, PeerId, Result, files};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types;

use crate::tracker::adoption::{BATCH_PINS, inherit};
use crate::tracker::plan::item::{Assignment, PinsetEntry};
use crate::tracker::store::Store;
use crate::{Config, FOLDER};

/// Marks the pins in the file `export` that are allocated to this peer, and returns their number.
pub async fn run(config: &Config, export: &Path, defaults: Factors) -> Result<u64> {
    let folder = config.folder.join(FOLDER);
    let _lock = files::lock_folder(&folder)?;
    let store = Store::open(&folder, config.tracker.policy, Shutdown::new()).await?;
    let taken = fill(&store, &config.tls.own(), export, defaults).await;
    store.close().await;
    taken
}

async fn fill(store: &Store, own: &PeerId, export: &Path, defaults: Factors) -> Result<u64> {
    if store.cursor().is_some() {
        return Err(Error::rejected(
            "take over pins: this peer has already been a member of a Pinfold cluster; its IPFS node may have pins that \
             the cluster did not make",
        ));
    }
    let name = export.display().to_string();
    let file = File::open(export).map_err(|error| Error::invalid(format!("open {name}: {error}")))?;
    let own = own.to_bytes();
    let mut batch = Vec::with_capacity(BATCH_PINS);
    let mut taken = 0;
    for pin in Pins::new(BufReader::new(file), defaults) {
        let entry = PinsetEntry::of(&types::Pin::from(pin.map_err(|error| error.context(&name))?), PeerBytes::of(&own));
        match entry.assignment {
            Assignment::Local => batch.push(entry),
            Assignment::Removed | Assignment::Leaving | Assignment::Remote | Assignment::Meta => {}
        }
        if batch.len() == BATCH_PINS {
            taken += inherit(store, std::mem::take(&mut batch)).await?;
        }
    }
    Ok(taken + inherit(store, batch).await?)
}
